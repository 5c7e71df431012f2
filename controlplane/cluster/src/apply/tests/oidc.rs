//! A person's account has the role that the mappings give, and only tokens that end with a login.

use std::sync::Arc;

use crate::test_cluster::*;
use crate::{
    ACCOUNTS_MAX, AccountRole, AccountToken, Authorities, Command, OidcClaim, OidcCommand, OidcMapping, OidcProvider,
    Person, SESSION_LASTS, SESSIONS_MAX, SecretHash, Span, TOKENS_MAX, WallTime,
};

const ISSUER: &str = "https://id.example.org";
const LOCAL: SecretHash = SecretHash(1);
const SESSION: SecretHash = SecretHash(2);

fn token(secret: SecretHash) -> AccountToken {
    AccountToken { secret, label: "laptop".into(), created: WallTime(0), expires: None, ends_with: None }
}

fn local(role: AccountRole) -> Command {
    Command::SetAccount { name: name("ada"), role, token: token(LOCAL) }
}

fn encrypt(accepts_plain: bool) -> Command {
    Command::SetAuthorities(Authorities { certificates: [Arc::from([1])].into(), accepts_plain })
}

fn set(issuer: &str) -> Command {
    Command::Oidc(OidcCommand::SetProvider(Box::new(OidcProvider {
        issuer: issuer.into(),
        client_id: "quorate".into(),
        client_secret: "".into(),
        redirect_url: "https://cluster.example.org/".into(),
        scopes: Arc::default(),
        groups_claim: "groups".into(),
        ca: "".into(),
    })))
}

fn map(claim: OidcClaim, value: &str, role: AccountRole) -> Command {
    Command::Oidc(OidcCommand::Map(OidcMapping { claim, value: value.into(), role }))
}

fn log_in(story: &TestCluster, subject: &str, called: &str, session: SecretHash) -> Command {
    let (subject, name, groups) = (subject.into(), called.into(), ["staff".into()].into());
    let person = Person { subject, name, email: "Ada@example.org".into(), groups, logged_in: story.now };
    Command::Oidc(OidcCommand::LogIn { issuer: ISSUER.into(), person: Box::new(person), session })
}

/// Returns a cluster with the local admin `ada`, and the viewer `ada-2` who has logged in.
fn logged_in() -> TestCluster {
    let mut story = TestCluster::bare();
    for command in
        [local(AccountRole::Admin), encrypt(false), set(ISSUER), map(OidcClaim::Group, "staff", AccountRole::Viewer)]
    {
        story.done(command);
    }
    story.done(log_in(&story, "u1", "Ada", SESSION));
    story
}

fn session_token(story: &TestCluster, secret: SecretHash) -> AccountToken {
    let expires = Some(WallTime(story.now.0 + 1_000));
    AccountToken { expires, ends_with: Some(SESSION), ..token(secret) }
}

fn add(token: AccountToken) -> Command {
    Command::AddToken { account: name("ada-2"), token, replaces: None }
}

fn role(story: &TestCluster) -> Option<AccountRole> {
    story.state.account_with(SESSION).map(|account| account.role)
}

#[test]
fn oidc_needs_encryption_a_local_admin_and_https() {
    let mut story = TestCluster::bare();
    let refused = |story: &mut TestCluster, issuer, why| {
        let refusal = story.refused(set(issuer)).to_string();
        assert!(refusal.contains(why), "{refusal}");
    };
    refused(&mut story, ISSUER, "without encryption");
    story.done(encrypt(true));
    refused(&mut story, ISSUER, "without encryption");
    story.done(encrypt(false));
    story.done(local(AccountRole::Operator));
    refused(&mut story, ISSUER, "no local admin");
    story.done(local(AccountRole::Admin));
    refused(&mut story, "http://id.example.org", "must begin with https://");
    story.done(set(ISSUER));
    story.refused(log_in(&story, "u1", "Ada", SESSION));
}

#[test]
fn a_person_is_found_by_subject_and_never_gets_a_local_account() {
    let mut story = logged_in();
    let local = story.state.account(&name("ada")).expect("it stays");
    assert_eq!((local.role, local.tokens.len(), &local.person), (AccountRole::Admin, 1, &None));
    let long = "a".repeat(57) + ".b";
    for (number, subject, called, account) in [
        (10, "u1", "Renamed", "ada-2"),
        (11, "u2", "ada", "ada-3"),
        (12, "u3", "Zoë.O'Neil@Example.org", "zo-o-neil-example-org"),
        (13, "u4", "李", "person"),
        (14, "u5", &long, &long[..57]),
    ] {
        story.done(log_in(&story, subject, called, SecretHash(number)));
        assert_eq!(story.state.account_with(SecretHash(number)).expect("a session").name, name(account));
    }
    story.refused(log_in(&story, "u6", "Eve", LOCAL));
    story.refused(Command::SetAccount { name: name("ada-2"), role: AccountRole::Admin, token: token(SecretHash(9)) });
}

#[test]
fn a_change_of_the_mappings_reaches_people_who_are_logged_in() {
    let mut story = logged_in();
    story.done(map(OidcClaim::Subject, "staff", AccountRole::Admin));
    assert_eq!(role(&story), Some(AccountRole::Viewer), "a subject is not a group");
    story.done(map(OidcClaim::Email, "ada@example.org", AccountRole::Operator));
    story.done(set(ISSUER));
    assert_eq!(role(&story), Some(AccountRole::Operator));
    story.done(Command::Oidc(OidcCommand::Unmap { claim: OidcClaim::Email, value: "ADA@example.org".into() }));
    assert_eq!(role(&story), Some(AccountRole::Viewer));

    let unmap = Command::Oidc(OidcCommand::Unmap { claim: OidcClaim::Group, value: "staff".into() });
    for ending in [unmap, set("https://other.example.org"), Command::Oidc(OidcCommand::TurnOff)] {
        let mut story = logged_in();
        story.done(ending);
        assert_eq!((role(&story), story.state.accounts().count()), (None, 1));
    }
}

#[test]
fn a_login_at_the_previous_provider_is_refused() {
    let mut story = logged_in();
    story.done(set("https://other.example.org"));
    story.done(map(OidcClaim::Group, "staff", AccountRole::Admin));
    story.refused(log_in(&story, "u1", "Ada", SESSION));
}

#[test]
fn the_tokens_of_a_person_end_with_their_session() {
    let mut story = logged_in();
    let good = session_token(&story, SecretHash(3));
    let too_late = Some(WallTime(story.now.0 + 2 * SESSION_LASTS.as_millis()));
    story.refused(add(AccountToken { expires: None, ..good.clone() }));
    story.refused(add(AccountToken { expires: too_late, ..good.clone() }));
    story.refused(add(AccountToken { ends_with: None, ..good.clone() }));
    story.done(add(good));
    story.done(log_in(&story, "u1", "Ada", SecretHash(4)));
    story.done(Command::RemoveToken { account: name("ada-2"), secret: SESSION });
    assert!(story.state.account_with(SecretHash(3)).is_none() && story.state.account_with(SecretHash(4)).is_some());
}

#[test]
fn many_tokens_or_sessions_prevent_no_login() {
    let mut story = logged_in();
    for number in 1..TOKENS_MAX as u128 {
        story.done(add(session_token(&story, SecretHash(100 + number))));
    }
    for number in 1..=2 * SESSIONS_MAX {
        story.done(log_in(&story, "u1", "Ada", SecretHash(1_000 + number as u128)));
        assert_eq!(story.state.account_of("u1").expect("it stays").tokens.len(), number.min(SESSIONS_MAX));
    }
}

#[test]
fn accounts_of_people_make_room_when_they_are_idle_or_the_table_is_full() {
    let mut story = logged_in();
    let wait = |story: &mut TestCluster, days: u64| story.now.0 += Span::seconds(days * 24 * 3_600).as_millis();
    wait(&mut story, 29);
    story.done(log_in(&story, "u2", "Bob", SecretHash(3)));
    assert!(story.state.account_of("u1").is_some());
    wait(&mut story, 2);
    story.done(log_in(&story, "u3", "Cyd", SecretHash(4)));
    assert!(story.state.account_of("u1").is_none() && story.state.account_of("u2").is_some());

    for number in story.state.accounts().count()..ACCOUNTS_MAX {
        let account = crate::Account {
            name: name(&format!("a{number}")),
            role: AccountRole::Viewer,
            tokens: Arc::default(),
            person: None,
        };
        story.state.put_account(account);
    }
    story.done(log_in(&story, "u4", "Dan", SecretHash(5)));
    assert!(story.state.account_of("u2").is_none() && story.state.account_of("u3").is_some());
    story.refused(log_in(&story, "u5", "Eve", SecretHash(6)));
    story.done(log_in(&story, "u3", "Cyd", SecretHash(7)));
}
