//! The OIDC provider and its people.

use cluster::{
    Account, AccountRole, AccountToken, Command, Oidc, OidcClaim, OidcCommand, OidcMapping, OidcProvider, Person,
    SecretHash, WallTime,
};

use super::{name, token};

pub fn oidc() -> Oidc {
    let provider = OidcProvider {
        issuer: "https://id.example.org".into(),
        client_id: "quorate".into(),
        client_secret: "secret".into(),
        redirect_url: "https://cluster.example.org:7440/".into(),
        scopes: ["email".into()].into(),
        groups_claim: "groups".into(),
        ca: "PEM".into(),
    };
    let mapping = |claim| OidcMapping { claim, value: "ops".into(), role: AccountRole::Operator };
    Oidc { provider, mappings: [OidcClaim::Group, OidcClaim::Email, OidcClaim::Subject].map(mapping).into() }
}

pub fn account() -> Account {
    let tokens = [session_token()].into();
    Account { name: name("ada"), role: AccountRole::Operator, tokens, person: Some(person().into()) }
}

pub fn commands() -> Vec<Command> {
    let Oidc { provider, mappings } = oidc();
    let log_in =
        OidcCommand::LogIn { issuer: provider.issuer.clone(), person: person().into(), session: SecretHash(9) };
    let unmap = OidcCommand::Unmap { claim: OidcClaim::Group, value: "ops".into() };
    let commands = [OidcCommand::SetProvider(provider.into()), OidcCommand::TurnOff, unmap, log_in].into_iter();
    let commands = commands.chain(mappings.iter().cloned().map(OidcCommand::Map)).map(Command::Oidc);
    commands.chain([Command::AddToken { account: name("ada"), token: session_token(), replaces: None }]).collect()
}

fn session_token() -> AccountToken {
    AccountToken { secret: SecretHash(10), ends_with: Some(SecretHash(9)), ..token(Some(SecretHash(9))) }
}

fn person() -> Person {
    Person {
        subject: "u1".into(),
        name: "Ada".into(),
        email: "ada@example.org".into(),
        groups: ["ops".into()].into(),
        logged_in: WallTime(1_790_000_000_000),
    }
}
