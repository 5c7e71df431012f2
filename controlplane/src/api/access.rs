//! Accounts, tokens and CAs. Tokens are shown once; the cluster keeps their hashes.

use std::sync::Arc;
use std::time::Duration;

use cluster::{
    Account, AccountRole, AccountToken, Authorities, Command, JoinToken, State, WallTime, addresses, token_id,
};
use prost::Message as _;
use proto::convert::request::{account, node, role, said_as, secret_hash};
use proto::v1::access_service_server::AccessService;
use proto::{Problem, chain, methods, v1};
use tls::{Caller, Connector, PublicKey, Token, TokenKind, Trust, Way};
use tonic::{Code, Request, Response, Status};

use super::change;
use crate::encryption::EncryptionError;
use crate::member::ActiveMember;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat, secret_already_issued};
use crate::secret::Secret;
use crate::{acting, clock};

/// Time until a join token ends, if the request gives none.
const JOIN_WITHIN: Duration = Duration::from_secs(3_600);
/// Time for another member to show its certificate.
const LOOK: Duration = Duration::from_millis(700);

#[derive(Clone)]
pub struct AccessApi(pub Gateway);

#[tonic::async_trait]
impl AccessService for AccessApi {
    async fn who_am_i(&self, call: Request<v1::WhoAmIRequest>) -> Result<Response<v1::WhoAmIReply>, Status> {
        let way = call.extensions().get::<Caller>().map(|caller| caller.way);
        let view = self.0.active().map_err(status)?.handle.view();
        let encrypted = way == Some(Way::Encrypted);
        let person = |token| Some(v1::Person::from(&**view.state.as_ref()?.account_with(token)?.person.as_ref()?));
        Ok(Response::new(match acting::actor() {
            Some(actor) => v1::WhoAmIReply {
                account: actor.name.to_string(),
                role: v1::AccountRole::from(actor.role).into(),
                token_id: actor.token.map(token_id).unwrap_or_default(),
                encrypted,
                person: actor.token.and_then(person),
            },
            None => v1::WhoAmIReply { role: v1::AccountRole::Admin.into(), encrypted, ..Default::default() },
        }))
    }

    async fn replace_token(&self, call: Request<v1::ReplaceTokenRequest>) -> Result<Response<v1::Change>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        if let Some(shown) = acting::actor().and_then(|actor| actor.token) {
            // The leader does not see the token of a call that was passed on. Nobody else may choose another one.
            asked.token_id = token_id(shown);
            let only_token = v1::ReplaceTokenRequest { token_id: asked.token_id.clone(), ..Default::default() };
            context.add(&only_token.encode_to_vec());
        }
        let replaced = move |active: Arc<ActiveMember>, asked: v1::ReplaceTokenRequest| async move {
            let state = active.handle.read().await?;
            let old = acting::actor().and_then(|actor| {
                let account = cluster::Name::new(&actor.name).ok().and_then(|name| state.account(&name).cloned())?;
                let old = account.tokens.iter().find(|token| token_id(token.secret) == asked.token_id).cloned()?;
                Some((account.name.clone(), old))
            });
            let (account, old) = old.ok_or_else(no_own_token)?;
            // Its successor would not end with the token that opened the session.
            if crate::rpc::cookies::is_session(&old) {
                let problem = Problem::new(
                    Code::FailedPrecondition,
                    "no-own-token",
                    "a session of the web UI cannot be replaced by a token",
                );
                return Err(problem.hint("make this call with the token that opened the session").into());
            }
            let secret = secret_hash(&asked.secret_hash).map_err(Problem::from)?;
            let token = AccountToken { secret, label: asked.label.into(), created: clock::cluster_time(&state), ..old };
            let command = Command::AddToken { account, token, replaces: Some(old.secret) };
            Ok(v1::Change { revision: propose(&active, id, command).await?, ..Default::default() })
        };
        identity
            .said(self.0.on_leader(context, methods::access::REPLACE_TOKEN, Repeat::Harmless, asked, replaced).await)
    }

    async fn list_accounts(
        &self,
        call: Request<v1::ListAccountsRequest>,
    ) -> Result<Response<v1::ListAccountsReply>, Status> {
        self.0
            .look(call, methods::access::LIST_ACCOUNTS, |_, state, _| {
                let accounts = state.accounts().map(|account| shown(state, account)).collect();
                Ok(v1::ListAccountsReply { accounts, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn set_account(&self, call: Request<v1::SetAccountRequest>) -> Result<Response<v1::SetAccountReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let set = move |active: Arc<ActiveMember>, asked: v1::SetAccountRequest| async move {
            let state = active.handle.read().await?;
            let secret = active.secrets.for_request(id);
            let token = AccountToken {
                secret: secret.hash(),
                label: "first token".into(),
                created: clock::cluster_time(&state),
                expires: None,
                ends_with: None,
            };
            let key = authority(&state)?;
            let command = Command::SetAccount {
                name: name("account", &asked.account)?,
                role: role(asked.role).map_err(Problem::from)?,
                token,
            };
            let revision = propose(&active, id, command).await?;
            let view = active.handle.view();
            let is_new = view.state.as_ref().is_some_and(|state| state.account_with(secret.hash()).is_some());
            let token = if is_new { account_token(&state, key, &secret) } else { String::new() };
            Ok(v1::SetAccountReply { token, revision })
        };
        identity.said(self.0.on_leader(context, methods::access::SET_ACCOUNT, Repeat::Harmless, asked, set).await)
    }

    async fn remove_account(&self, call: Request<v1::RemoveAccountRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::access::REMOVE_ACCOUNT, change).await
    }

    async fn create_token(
        &self,
        call: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let created = move |active: Arc<ActiveMember>, asked: v1::CreateTokenRequest| async move {
            let state = active.handle.read().await?;
            let (key, secret) = (authority(&state)?, active.secrets.for_request(id));
            let expires = (asked.expires_ms > 0).then(|| after(&state, Duration::from_millis(asked.expires_ms)));
            let account = account(&state, "account", &asked.account).map_err(Problem::from)?.name.clone();
            let token = AccountToken {
                secret: secret.hash(),
                label: asked.label.into(),
                created: clock::cluster_time(&state),
                expires,
                ends_with: None,
            };
            let command = Command::AddToken { account: account.clone(), token, replaces: None };
            let revision = propose(&active, id, command).await?;
            let view = active.handle.view();
            let made = view.state.as_ref().is_some_and(|state| state.account_with(secret.hash()).is_some());
            if !made {
                return Err(secret_already_issued("a token of", Some(&account), "account remove-token", "make"));
            }
            Ok(v1::CreateTokenReply { token: account_token(&state, key, &secret), revision })
        };
        identity.said(self.0.on_leader(context, methods::access::CREATE_TOKEN, Repeat::Harmless, asked, created).await)
    }

    async fn remove_token(&self, call: Request<v1::RemoveTokenRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::access::REMOVE_TOKEN, change).await
    }

    async fn create_join_token(
        &self,
        call: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let created = move |active: Arc<ActiveMember>, asked: v1::CreateJoinTokenRequest| async move {
            let state = active.handle.read().await?;
            let (key, secret) = (authority(&state)?, active.secrets.for_request(id));
            let for_node = match &*asked.for_node {
                "" => None,
                text => Some(node(&state, "for_node", text).map_err(Problem::from)?.id),
            };
            let within = if asked.expires_ms == 0 { JOIN_WITHIN } else { Duration::from_millis(asked.expires_ms) };
            let members_max = match for_node {
                Some(_) => u32::from(state.has_level(cluster::level::WAYS_BACK)),
                None => u32::MAX,
            };
            let token = JoinToken {
                secret: secret.hash(),
                members: asked.members.min(members_max),
                nodes: if for_node.is_some() { 0 } else { asked.nodes },
                expires: after(&state, within),
                for_node,
            };
            let revision = propose(&active, id, Command::AddJoinToken(token)).await?;
            let view = active.handle.view();
            if view.state.as_ref().is_none_or(|state| state.join_token(secret.hash()).is_none()) {
                return Err(secret_already_issued("join token", None, "cluster remove-join-token", "make"));
            }
            let addresses =
                state.members().flat_map(|member| addresses(&member.peer_address)).map(str::to_owned).collect();
            let token = Token { kind: TokenKind::Join, authority: key, secret: tls::Secret(secret.bytes()), addresses };
            Ok(v1::CreateJoinTokenReply { token: token.to_string(), revision })
        };
        identity
            .said(self.0.on_leader(context, methods::access::CREATE_JOIN_TOKEN, Repeat::Harmless, asked, created).await)
    }

    async fn list_join_tokens(
        &self,
        call: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensReply>, Status> {
        self.0
            .look(call, methods::access::LIST_JOIN_TOKENS, |_, state, _| {
                let usable = state.join_tokens().filter(|token| token.expires > state.clock());
                let token = |token: &Arc<JoinToken>| v1::JoinToken {
                    id: token_id(token.secret),
                    members: token.members,
                    nodes: token.nodes,
                    expires_unix_ms: state.unix_ms(token.expires),
                    for_node: token
                        .for_node
                        .and_then(|id| state.node(id))
                        .map(|node| node.name.to_string())
                        .unwrap_or_default(),
                };
                let tokens = usable.map(token).collect();
                Ok(v1::ListJoinTokensReply { tokens, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn remove_join_token(
        &self,
        call: Request<v1::RemoveJoinTokenRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::access::REMOVE_JOIN_TOKEN, change).await
    }

    async fn authorities(&self, _: Request<v1::AuthoritiesRequest>) -> Result<Response<v1::AuthoritiesReply>, Status> {
        let active = self.0.active().map_err(status)?;
        let view = active.handle.view();
        let state = view.state.as_ref().ok_or_else(|| status(error::no_state()))?;
        let Authorities { certificates, accepts_plain } = &**state.authorities();
        let shown = |certificate: &Arc<[u8]>| {
            let id = PublicKey::of_certificate(certificate).ok()?.id().to_string();
            Some(v1::Authority { id, certificate: tls::certificate_pem(certificate) })
        };
        let authorities = certificates.iter().filter_map(shown).collect();
        Ok(Response::new(v1::AuthoritiesReply { authorities, accepts_plain: *accepts_plain }))
    }

    async fn secure(&self, call: Request<v1::SecureRequest>) -> Result<Response<v1::SecureReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let gateway = self.0.clone();
        let secured = move |active: Arc<ActiveMember>, asked| {
            let gateway = gateway.clone();
            async move {
                let mut reply = secure(&active, id, asked).await?;
                reply.plain_clients = if reply.finished { Vec::new() } else { gateway.plain_clients() };
                Ok(reply)
            }
        };
        identity.said(self.0.on_leader(context, methods::access::SECURE, Repeat::Harmless, asked, secured).await)
    }
}

fn no_own_token() -> Problem {
    let text = "this call came without a token of an account, so there is none to replace";
    Problem::new(Code::FailedPrecondition, "no-own-token", text)
        .hint("`quoratectl account create` creates an account with a token")
}

async fn propose(active: &ActiveMember, id: cluster::RequestId, command: Command) -> Result<u64, Failure> {
    let applied = active.handle.propose(Some(id), command).await?;
    match applied.outcome {
        Ok(_) => Ok(applied.revision.0),
        Err(refusal) => Err(Failure::Final(error::refused(&refusal, said_as, &active.handle.view()))),
    }
}

/// Returns the key that new tokens name. Without encryption a token would be readable by everybody on the way.
pub(super) fn authority(state: &State) -> Result<PublicKey, Problem> {
    let newest = state.authorities().certificates.first();
    newest.and_then(|certificate| PublicKey::of_certificate(certificate).ok()).ok_or_else(|| {
        Problem::new(Code::FailedPrecondition, "not-encrypted", "this cluster has no encryption, so it has no tokens")
            .hint("`quoratectl cluster secure` turns it on")
    })
}

pub(super) fn account_token(state: &State, authority: PublicKey, secret: &Secret) -> String {
    let addresses = state.members().map(|member| member.api_address.to_string()).collect();
    Token { kind: TokenKind::Account, authority, secret: tls::Secret(secret.bytes()), addresses }.to_string()
}

fn name(field: &str, text: &str) -> Result<cluster::Name, Problem> {
    cluster::Name::new(text).map_err(|error| Problem::invalid(field, error.to_string()))
}

fn after(state: &State, within: Duration) -> WallTime {
    WallTime(clock::cluster_time(state).0.saturating_add(u64::try_from(within.as_millis()).unwrap_or(u64::MAX)))
}

fn shown(state: &State, account: &Account) -> v1::Account {
    let token = |token: &AccountToken| v1::AccountToken {
        id: token_id(token.secret),
        label: token.label.to_string(),
        created_unix_ms: state.unix_ms(token.created),
        expires_unix_ms: token.expires.map_or(0, |time| state.unix_ms(time)),
    };
    v1::Account {
        name: account.name.to_string(),
        role: v1::AccountRole::from(account.role).into(),
        tokens: account.tokens.iter().map(token).collect(),
        person: account.person.as_deref().map(Into::into),
    }
}

/// Begins or ends the move to a new CA, and reports who has not moved.
async fn secure(
    active: &ActiveMember,
    id: cluster::RequestId,
    asked: v1::SecureRequest,
) -> Result<v1::SecureReply, Failure> {
    let state = active.handle.read().await?;
    let now = Arc::clone(state.authorities());
    let is_moving = now.accepts_plain != now.certificates.is_empty() || now.certificates.len() > 1;
    let mut revision = state.revision().0;
    let mut authorities = Authorities::clone(&now);
    let not_kept = |error: EncryptionError| {
        Failure::Final(Problem::new(Code::Internal, "internal", format!("cannot save the new key: {}", chain(&error))))
    };
    let begins = !asked.dry_run && !asked.finish;
    // Nobody could ever move to a CA whose key is lost, so another takes its place.
    let is_lost = begins && is_moving && crate::ca_sync::has_lost_newest(active, &state).await.map_err(not_kept)?;
    if begins && (!is_moving || is_lost) {
        active.handle.levels().ensure(&state, proto::level::ACCESS)?;
        let made = active.credentials.encryption.create().map_err(not_kept)?;
        let kept = now.certificates.iter().skip(usize::from(is_lost)).cloned();
        authorities.certificates = [made].into_iter().chain(kept).collect();
        revision = propose(active, id, Command::SetAuthorities(authorities.clone())).await?;
    }
    let newest = authorities.certificates.first().and_then(|newest| PublicKey::of_certificate(newest).ok());
    let Some(newest) = newest else { return Ok(v1::SecureReply { revision, ..Default::default() }) };
    let members = not_moved(active, &state, newest).await;
    let behind = active.sessions.not_reached_as(&newest.id().server_name());
    let nodes: Vec<String> =
        state.nodes().filter(|node| node.up().is_some() && behind(node.id)).map(|node| node.name.to_string()).collect();
    let waits = !members.is_empty() || !nodes.is_empty();
    if asked.finish && !asked.dry_run && is_moving {
        let time = clock::cluster_time(&state);
        let is_good = |token: &AccountToken| !token.has_expired(time);
        let admin = |account: &Arc<Account>| account.role == AccountRole::Admin && account.tokens.iter().any(is_good);
        if !state.accounts().any(admin) {
            let text = "no administrator has a token, so nobody could use the cluster afterwards";
            let problem = Problem::new(Code::FailedPrecondition, "no-administrator", text);
            return Err(Failure::Final(problem.hint("create one with `quoratectl account create NAME --role admin`")));
        }
        if waits {
            let text =
                format!("these have not moved yet to the new CA: {}", [&members[..], &nodes[..]].concat().join(", "));
            return Err(Failure::Final(
                Problem::new(Code::FailedPrecondition, "not-moved", text)
                    .hint("wait a moment, or upgrade them; remove members that are off for good; then finish again"),
            ));
        }
        let certificates = authorities.certificates.first().cloned().into_iter().collect();
        authorities = Authorities { certificates, accepts_plain: false };
        revision = propose(active, id, Command::SetAuthorities(authorities.clone())).await?;
    }
    Ok(v1::SecureReply {
        authority: newest.id().to_string(),
        members,
        nodes,
        plain_clients: Vec::new(),
        finished: !authorities.accepts_plain && authorities.certificates.len() == 1,
        revision,
    })
}

/// Returns the members that do not show a certificate of `newest`.
async fn not_moved(active: &ActiveMember, state: &State, newest: PublicKey) -> Vec<String> {
    let connector = Connector::new(Trust::of(vec![newest]));
    let mut behind = Vec::new();
    for member in state.members() {
        let address = addresses(&member.peer_address).next().unwrap_or_default();
        let shows = tokio::time::timeout(LOOK, connector.connect(address)).await.is_ok_and(|found| found.is_ok());
        if !shows || (member.id != active.handle.id && !active.handle.reaches(member.id)) {
            behind.push(member.name.to_string());
        }
    }
    behind
}
