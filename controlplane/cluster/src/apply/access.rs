//! Changes who may use the cluster, and admits machines that show a join token.

use std::sync::Arc;

use super::{Done, Outcome, Rejected, Step, invalid, wrong_state};
use crate::event::Event;
use crate::level;
use crate::model::access::{
    ACCOUNTS_MAX, Account, AccountRole, AccountToken, Authorities, JOIN_TOKENS_MAX, JoinRequest, JoinToken, NewNode,
    TOKENS_MAX, token_id,
};
use crate::model::ids::{Name, SecretHash};
use crate::model::node::Node;

/// Maximum size of a token's label, in bytes.
const LABEL_MAX: usize = 200;
/// Maximum number of certificates and size of each, in bytes.
const AUTHORITIES_MAX: usize = 8;
const CERTIFICATE_MAX: usize = 4 << 10;

impl Step<'_> {
    /// Changes the role of an account, or creates it with its first token.
    pub(super) fn set_account(&mut self, name: &Name, role: AccountRole, token: &AccountToken) -> Outcome {
        let known = self.state.account(name).map(|account| Account::clone(account));
        let is_new = known.is_none();
        let account = match known {
            Some(Account { person: Some(_), .. }) => {
                return Err(wrong_state(format!("{name} logs in by OIDC; `quoratectl oidc map` sets the role")));
            }
            Some(account) => Account { role, ..account },
            None => {
                if self.state.accounts().count() >= ACCOUNTS_MAX {
                    return Err(wrong_state(format!("there are {ACCOUNTS_MAX} accounts; remove one first")));
                }
                check_label(&token.label)?;
                Account { name: name.clone(), role, tokens: [token.clone()].into(), person: None }
            }
        };
        self.state.put_account(account);
        self.events.push(Event::AccountChanged { account: name.clone(), role, is_new });
        Ok(Done::Nothing)
    }

    pub(super) fn remove_account(&mut self, name: &Name) -> Outcome {
        self.account(name)?;
        self.drop_account(name.clone());
        Ok(Done::Nothing)
    }

    pub(super) fn drop_account(&mut self, name: Name) {
        self.state.drop_account(&name);
        self.events.push(Event::AccountRemoved { account: name });
    }

    /// Gives an account a further token, or one in place of `replaces`.
    pub(super) fn add_token(&mut self, name: &Name, token: &AccountToken, replaces: Option<SecretHash>) -> Outcome {
        let account = self.account(name)?;
        check_label(&token.label)?;
        if replaces.is_some_and(|old| account.tokens.iter().all(|known| known.secret != old)) {
            return Err(wrong_state("the token that should be replaced has ended"));
        }
        let now = self.state.clock();
        let stays = |known: &&AccountToken| Some(known.secret) != replaces && !known.has_expired(now);
        let mut tokens: Vec<AccountToken> = account.tokens.iter().filter(stays).cloned().collect();
        if tokens.iter().any(|known| known.secret == token.secret) {
            return Err(invalid("secret_hash", "belongs to a token of this account already"));
        }
        let is_its_session = |session: &AccountToken| {
            token.ends_with == Some(session.secret)
                && session.ends_with.is_none()
                && token.expires.is_some_and(|end| Some(end) <= session.expires)
        };
        if account.person.is_some() && !tokens.iter().any(is_its_session) {
            return Err(wrong_state(format!(
                "{name} logs in by OIDC, and gets only tokens that end with a login, from the web UI"
            )));
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(wrong_state(format!("{name} has {TOKENS_MAX} tokens; remove one first")));
        }
        tokens.push(token.clone());
        self.state.put_account(Account { tokens: tokens.into(), ..account });
        let (token, replaces) = (token_id(token.secret).into(), replaces.map(|old| token_id(old).into()));
        self.events.push(Event::TokenAdded { account: name.clone(), token, replaces });
        Ok(Done::Nothing)
    }

    pub(super) fn remove_token(&mut self, name: &Name, secret: SecretHash) -> Outcome {
        let account = self.account(name)?;
        let stays = |known: &&AccountToken| known.secret != secret && known.ends_with != Some(secret);
        let tokens: Arc<[_]> = account.tokens.iter().filter(stays).cloned().collect();
        if tokens.len() == account.tokens.len() {
            return Err(no_token(secret));
        }
        self.state.put_account(Account { tokens, ..account });
        self.events.push(Event::TokenRemoved { account: name.clone(), token: token_id(secret).into() });
        Ok(Done::Nothing)
    }

    pub(super) fn add_join_token(&mut self, token: &JoinToken) -> Outcome {
        if let Some(node) = token.for_node {
            self.node(node)?;
        } else if token.members == 0 && token.nodes == 0 {
            return Err(invalid("nodes", "must be at least 1, or the token admits nobody"));
        }
        // Those that nobody can use any more make room.
        let now = self.state.clock();
        let ended: Vec<SecretHash> =
            self.state.join_tokens().filter(|known| known.expires <= now).map(|known| known.secret).collect();
        if self.state.join_tokens().count() - ended.len() >= JOIN_TOKENS_MAX {
            return Err(wrong_state(format!("there are {JOIN_TOKENS_MAX} join tokens; remove one first")));
        }
        ended.into_iter().for_each(|secret| self.state.drop_join_token(secret));
        self.state.put_join_token(token.clone());
        let id = token_id(token.secret).into();
        self.events.push(Event::JoinTokenAdded { token: id, members: token.members, nodes: token.nodes });
        Ok(Done::Nothing)
    }

    pub(super) fn remove_join_token(&mut self, secret: SecretHash) -> Outcome {
        if self.state.join_token(secret).is_none() {
            return Err(no_token(secret));
        }
        self.state.drop_join_token(secret);
        self.events.push(Event::JoinTokenRemoved { token: token_id(secret).into() });
        Ok(Done::Nothing)
    }

    pub(super) fn set_authorities(&mut self, authorities: &Authorities) -> Outcome {
        let Authorities { certificates, accepts_plain } = authorities;
        let fits = |certificate: &Arc<[u8]>| (1..=CERTIFICATE_MAX).contains(&certificate.len());
        if certificates.len() > AUTHORITIES_MAX || !certificates.iter().all(fits) {
            return Err(invalid("certificates", format!("must be at most {AUTHORITIES_MAX}, none empty or large")));
        }
        if certificates.is_empty() && !accepts_plain {
            return Err(invalid("certificates", "is required where plain connections are refused"));
        }
        self.state.set_authorities(authorities.clone());
        let count = u32::try_from(certificates.len()).unwrap_or(u32::MAX);
        self.events.push(Event::EncryptionChanged { authorities: count, accepts_plain: *accepts_plain });
        Ok(Done::Nothing)
    }

    /// Admits a machine. One that asks again with the same secrets changes nothing.
    pub(super) fn join(&mut self, join_request: &JoinRequest) -> Outcome {
        let is_for_known = self.state.join_token(join_request.token).is_some_and(|token| token.for_node.is_some());
        if !is_for_known && self.has_joined(join_request) {
            return Ok(Done::Nothing);
        }
        let mut token =
            self.state.join_token(join_request.token).map(|token| JoinToken::clone(token)).ok_or_else(|| {
                wrong_state("the join token was used up or removed; `quoratectl cluster join-token` makes another")
            })?;
        if token.expires <= self.state.clock() {
            return Err(wrong_state("the join token has expired; `quoratectl cluster join-token` makes another"));
        }
        if token.for_node.is_some() {
            return self.renew_secret(&token, join_request);
        }
        let left = match &join_request.member {
            Some(_) => &mut token.members,
            None if token.nodes > 0 => &mut token.nodes,
            None => &mut token.members,
        };
        if *left == 0 {
            let text = "the join token admits nodes only; join with `--only node`, or make one with `--members`";
            return Err(wrong_state(text));
        }
        *left -= 1;

        // Either both are admitted or neither is.
        let before = self.state.clone();
        let mut outcome = Ok(Done::Nothing);
        if let Some(member) = &join_request.member {
            outcome = self.add_member(&join_request.name, &member.peer_address, &member.api_address, member.secret);
        }
        // A machine whose member was removed is still a node, and proves that with its secret.
        let known = self.state.node_named(&join_request.name).filter(|_| self.state.has_level(level::SHUTDOWN));
        let new_node = join_request.node.as_ref().filter(|new| known.is_none_or(|known| known.secret != new.secret));
        if let (Ok(_), Some(node)) = (&outcome, new_node) {
            let NewNode { role, labels, failure_domain, secret, is_never_paused } = node;
            let is_never_paused = is_never_paused.unwrap_or(false);
            outcome = self.join_node(&join_request.name, *role, labels, failure_domain, *secret, is_never_paused);
        }
        if let Err(refusal) = outcome {
            *self.state = before;
            self.events.clear();
            return Err(refusal);
        }
        match token.members + token.nodes {
            0 => self.state.drop_join_token(token.secret),
            _ => self.state.put_join_token(token),
        }
        Ok(Done::Nothing)
    }

    /// Whether everything that `join_request` asks for was granted before.
    fn has_joined(&self, join_request: &JoinRequest) -> bool {
        let JoinRequest { token: _, name, member, node } = join_request;
        let is_member = |new| self.state.members().any(|known| known.name == *name && known.secret == new);
        let is_node = |new| self.state.node_named(name).is_some_and(|known| known.secret == new);
        (member.is_some() || node.is_some())
            && member.as_ref().is_none_or(|new| is_member(new.secret))
            && node.as_ref().is_none_or(|new| is_node(new.secret))
    }

    fn renew_secret(&mut self, token: &JoinToken, join_request: &JoinRequest) -> Outcome {
        let node = token.for_node.ok_or_else(|| wrong_state("the token is not for a node"))?;
        let node = self.node(node)?;
        let admits_member = token.members > 0 && self.state.has_level(level::WAYS_BACK);
        let member = join_request.member.as_ref().filter(|_| admits_member);
        let new = match (join_request.member.as_ref().filter(|_| !admits_member), &join_request.node) {
            (None, Some(new)) if join_request.name == node.name => new,
            (None, Some(_)) => {
                return Err(invalid("name", format!("must be {}, for which the token was made", node.name)));
            }
            _ => {
                let or = if self.state.has_level(level::WAYS_BACK) { ", or make one with `--members 1`" } else { "" };
                let name = &node.name;
                let why =
                    format!("must be absent: the token only renews the secret of {name}; join with `--only node`{or}");
                return Err(invalid("member", why));
            }
        };
        let (id, name) = (node.id, node.name.clone());
        if let Some(member) = member {
            self.add_member(&name, &member.peer_address, &member.api_address, member.secret)?;
        }
        let is_never_paused = new.is_never_paused.unwrap_or(node.is_never_paused);
        self.state.put_node(Node { secret: new.secret, is_never_paused, ..node });
        self.state.drop_join_token(token.secret);
        self.events.push(Event::NodeSecretRenewed { node: id, name });
        Ok(Done::Nothing)
    }

    fn account(&self, name: &Name) -> Result<Account, Rejected> {
        let found = self.state.account(name).map(|account| Account::clone(account));
        found.ok_or_else(|| wrong_state(format!("there is no account {name}")))
    }
}

fn no_token(secret: SecretHash) -> Rejected {
    wrong_state(format!("there is no token {}", token_id(secret)))
}

fn check_label(label: &str) -> Result<(), Rejected> {
    let is_shown = label.len() <= LABEL_MAX && !label.chars().any(char::is_control);
    if is_shown { Ok(()) } else { Err(invalid("label", format!("must be one line of at most {LABEL_MAX} bytes"))) }
}
