//! Changes the OIDC provider and its mappings, and opens the sessions of people. The role of a person's account always
//! follows from the mappings, and an account without one is removed.

use std::sync::Arc;

use super::{Done, Outcome, Rejected, Step, invalid, wrong_state};
use crate::event::Event;
use crate::model::access::{
    ACCOUNTS_MAX, Account, AccountRole, AccountToken, OIDC_SESSION, SESSION_LASTS, SESSIONS_MAX, TOKENS_MAX, token_id,
};
use crate::model::ids::{Name, SecretHash};
use crate::model::oidc::{Oidc, OidcClaim, OidcCommand, OidcMapping, OidcProvider, Person};
use crate::model::time::{Span, WallTime};

/// Maximum number of mappings. A person's account can store as many groups.
const MAPPINGS_MAX: usize = 200;
/// Maximum size of each value of the provider, a mapping or a person, in bytes.
const TEXT_MAX: usize = 1_000;
const SCOPES_MAX: usize = 20;
/// Maximum size of the provider's CA certificates, in bytes.
const CA_MAX: usize = 32 << 10;
/// Time after a person's last login for which their account keeps its name.
const IDLE_MAX: Span = Span::seconds(30 * 24 * 3_600);
/// Maximum length of the name of a person's account, before a number is added.
const NAME_MAX: usize = 58;

impl Step<'_> {
    pub(super) fn change_oidc(&mut self, command: &OidcCommand) -> Outcome {
        match command {
            OidcCommand::SetProvider(provider) => self.set_provider(provider)?,
            OidcCommand::TurnOff => self.replace_oidc(None, "OIDC is off".to_owned()),
            OidcCommand::Map(mapping) => self.map(mapping)?,
            OidcCommand::Unmap { claim, value } => self.unmap(*claim, value)?,
            OidcCommand::LogIn { issuer, person, session } => self.log_in(issuer, person, *session)?,
        }
        Ok(Done::Nothing)
    }

    fn set_provider(&mut self, provider: &OidcProvider) -> Result<(), Rejected> {
        check_provider(provider)?;
        if self.state.authorities().accepts_plain {
            return Err(wrong_state(
                "this cluster accepts calls without encryption, which need no login; `quoratectl cluster secure` ends that",
            ));
        }
        let now = self.state.clock();
        let is_local_admin = |account: &Arc<Account>| {
            account.person.is_none()
                && account.role == AccountRole::Admin
                && account.tokens.iter().any(|token| !token.has_expired(now))
        };
        if !self.state.accounts().any(is_local_admin) {
            return Err(wrong_state(
                "no local admin has a token for times when the provider is down; \
                 create one with `quoratectl account create NAME --role admin`",
            ));
        }
        // The same group or subject means somebody else at another provider.
        let same = self.state.oidc().filter(|old| old.provider.issuer == provider.issuer);
        let mappings = same.map(|old| Arc::clone(&old.mappings)).unwrap_or_default();
        let what = format!("the OIDC provider is {}, with the client {}", provider.issuer, provider.client_id);
        self.replace_oidc(Some(Oidc { provider: provider.clone(), mappings }), what);
        Ok(())
    }

    fn map(&mut self, mapping: &OidcMapping) -> Result<(), Rejected> {
        let OidcMapping { claim, value, role } = mapping;
        let oidc = self.oidc()?;
        check_required("mapping.value", value)?;
        let mut mappings = oidc.mappings.to_vec();
        match mappings.iter().position(|known| known.is_for(*claim, value)) {
            Some(place) => mappings[place] = mapping.clone(),
            None if mappings.len() < MAPPINGS_MAX => mappings.push(mapping.clone()),
            None => return Err(wrong_state(format!("there are {MAPPINGS_MAX} mappings; remove one first"))),
        }
        let what = format!("the OIDC {claim} {value} gives the role {role}");
        self.replace_oidc(Some(Oidc { mappings: mappings.into(), ..oidc }), what);
        Ok(())
    }

    fn unmap(&mut self, claim: OidcClaim, value: &str) -> Result<(), Rejected> {
        let oidc = self.oidc()?;
        check_required("value", value)?;
        let mappings: Arc<[_]> = oidc.mappings.iter().filter(|known| !known.is_for(claim, value)).cloned().collect();
        if mappings.len() == oidc.mappings.len() {
            return Err(wrong_state(format!("the {claim} {value} has no mapping; `quoratectl oidc show` lists them")));
        }
        self.replace_oidc(Some(Oidc { mappings, ..oidc }), format!("the OIDC {claim} {value} gives no role"));
        Ok(())
    }

    /// Stores `oidc`, and gives each person's account the role that follows from it.
    fn replace_oidc(&mut self, oidc: Option<Oidc>, what: String) {
        self.events.push(Event::OidcChanged { what: what.into() });
        for account in self.people() {
            let name = account.name.clone();
            match oidc.as_ref().zip(account.person.as_ref()).and_then(|(oidc, person)| oidc.role_of(person)) {
                Some(role) if role == account.role => {}
                Some(role) => {
                    self.state.put_account(Account { role, ..Account::clone(&account) });
                    self.events.push(Event::AccountChanged { account: name, role, is_new: false });
                }
                None => self.drop_account(name),
            }
        }
        self.state.set_oidc(oidc);
    }

    fn log_in(&mut self, issuer: &str, person: &Person, session: SecretHash) -> Result<(), Rejected> {
        let oidc = self.oidc()?;
        check_required("subject", &person.subject)?;
        check_text("name", &person.name)?;
        check_text("email", &person.email)?;
        let role = oidc.role_of(person).filter(|_| *oidc.provider.issuer == *issuer);
        let role = role.ok_or_else(|| wrong_state("the OIDC settings have changed during the login; log in again"))?;
        if self.state.account_with(session).is_some() {
            return Err(invalid("secret_hash", "belongs to a token already"));
        }
        let now = self.state.clock();
        let known = self.state.account_of(&person.subject).cloned();
        if known.is_none() {
            self.make_room_for_account()?;
        }
        let name = known.as_ref().map_or_else(|| self.free_name(&person.name), |known| known.name.clone());
        let mut tokens: Vec<AccountToken> = known
            .iter()
            .flat_map(|known| known.tokens.iter())
            .filter(|token| !token.has_expired(now))
            .cloned()
            .collect();
        // The oldest token is a session, because a token is younger than the session that it ends with.
        let sessions = |tokens: &[AccountToken]| tokens.iter().filter(|token| token.ends_with.is_none()).count();
        while sessions(&tokens) >= SESSIONS_MAX || tokens.len() >= TOKENS_MAX {
            let oldest = tokens.remove(0).secret;
            tokens.retain(|token| token.ends_with != Some(oldest));
        }
        tokens.push(AccountToken {
            secret: session,
            label: OIDC_SESSION.into(),
            created: person.logged_in,
            expires: Some(WallTime(person.logged_in.0.saturating_add(SESSION_LASTS.as_millis()))),
            ends_with: None,
        });
        let (token, person) = (token_id(session).into(), Arc::new(person.clone()));
        self.events.push(Event::LoggedIn { account: name.clone(), role, person: Arc::clone(&person), token });
        self.state.put_account(Account { name, role, tokens: tokens.into(), person: Some(person) });
        Ok(())
    }

    /// Removes the accounts of people who have long been idle, or of all who are logged out if no room is left.
    fn make_room_for_account(&mut self) -> Result<(), Rejected> {
        let (now, is_full) = (self.state.clock(), self.state.accounts().count() >= ACCOUNTS_MAX);
        let is_idle = |person: &Arc<Person>| now.0.saturating_sub(person.logged_in.0) > IDLE_MAX.as_millis();
        let mut unused = self.people();
        unused.retain(|account| account.tokens.iter().all(|token| token.has_expired(now)));
        unused.retain(|account| is_full || account.person.as_ref().is_some_and(is_idle));
        if is_full && unused.is_empty() {
            return Err(wrong_state(format!("there are {ACCOUNTS_MAX} accounts; an admin must remove one first")));
        }
        unused.into_iter().for_each(|account| self.drop_account(account.name.clone()));
        Ok(())
    }

    /// Returns a name that resembles `wanted` and that no account has: `ada-example-org` for `Ada@example.org`.
    fn free_name(&self, wanted: &str) -> Name {
        let words = wanted.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let mut stem = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        stem.truncate(NAME_MAX);
        let stem = Some(stem.trim_end_matches('-')).filter(|stem| !stem.is_empty()).unwrap_or("person");
        let names = std::iter::once(stem.to_owned()).chain((2..).map(|number: u32| format!("{stem}-{number}")));
        let mut names = names.map(|name| Name::new(&name).expect("it has letters, digits and inner hyphens"));
        names.find(|name| self.state.account(name).is_none()).expect("there are more numbers than accounts")
    }

    fn people(&self) -> Vec<Arc<Account>> {
        self.state.accounts().filter(|account| account.person.is_some()).cloned().collect()
    }

    fn oidc(&self) -> Result<Oidc, Rejected> {
        let oidc = self.state.oidc().map(|oidc| Oidc::clone(oidc));
        oidc.ok_or_else(|| wrong_state("OIDC is off; `quoratectl oidc set` turns it on"))
    }
}

fn check_provider(provider: &OidcProvider) -> Result<(), Rejected> {
    let OidcProvider { issuer, client_id, client_secret, redirect_url, scopes, groups_claim, ca } = provider;
    for (field, url) in [("provider.issuer", issuer), ("provider.redirect_url", redirect_url)] {
        check_text(field, url)?;
        if !url.starts_with("https://") {
            return Err(invalid(field, "must begin with https://"));
        }
    }
    check_required("provider.client_id", client_id)?;
    check_text("provider.client_secret", client_secret)?;
    check_required("provider.groups_claim", groups_claim)?;
    scopes.iter().try_for_each(|scope| check_required("provider.scopes", scope))?;
    if scopes.len() > SCOPES_MAX {
        return Err(invalid("provider.scopes", format!("must be at most {SCOPES_MAX}")));
    }
    if ca.len() > CA_MAX {
        return Err(invalid("provider.ca", format!("must have at most {CA_MAX} bytes; give only the provider's CA")));
    }
    Ok(())
}

fn check_required(field: &'static str, text: &str) -> Result<(), Rejected> {
    if text.is_empty() { Err(invalid(field, "is required")) } else { check_text(field, text) }
}

fn check_text(field: &'static str, text: &str) -> Result<(), Rejected> {
    let is_line = text.len() <= TEXT_MAX && !text.chars().any(char::is_control);
    if is_line { Ok(()) } else { Err(invalid(field, format!("must be one line of at most {TEXT_MAX} bytes"))) }
}
