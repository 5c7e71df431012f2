//! `account`, `login`, `logout`, `whoami`: who may use the cluster, and as whom this program does.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Read};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Subcommand, ValueEnum};
use proto::v1;
use serde_json::json;
use tls::{Secret, Token, TokenKind};

use crate::access::{self, Access};
use crate::args;
use crate::client::{Client, Failure};
use crate::errors::CliError;
use crate::output::{self, dash, table, utc, word};
use crate::session::Session;

/// What an account may do; each role includes those before it
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Reads the metrics
    Metrics,
    /// Reads everything but logs and values of environment variables
    Viewer,
    /// Manages containers, and takes nodes out of service and back
    Operator,
    /// Does everything
    Admin,
}

impl Role {
    pub(super) fn message(self) -> v1::AccountRole {
        match self {
            Role::Metrics => v1::AccountRole::Metrics,
            Role::Viewer => v1::AccountRole::Viewer,
            Role::Operator => v1::AccountRole::Operator,
            Role::Admin => v1::AccountRole::Admin,
        }
    }
}

#[derive(Subcommand)]
pub enum Account {
    /// Creates an account and prints its token, or changes the role of an existing one
    #[command(alias = "add")]
    Create {
        /// Name of the account
        account: String,
        /// Role of the account
        #[arg(long, value_enum, default_value = "viewer")]
        role: Role,
    },
    /// Lists the accounts and their tokens
    #[command(alias = "ls")]
    List,
    /// Prints a further token for an account, for a program or after the old one was lost
    Token {
        /// Name of the account
        account: String,
        /// Where the token will be kept, for example the name of the program
        #[arg(long, default_value = "", hide_default_value = true)]
        label: String,
        /// Time until the token expires [default: never]
        #[arg(long, value_name = "TIME", value_parser = args::long_span)]
        expires: Option<Duration>,
    },
    /// Revokes a token, effective immediately
    RemoveToken {
        /// Name of the account
        account: String,
        /// Token, as `account list` shows it
        token: String,
    },
    /// Removes an account and revokes its tokens, effective immediately; for a person of OIDC, ends all their logins
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the account
        account: String,
    },
}

#[derive(Args)]
#[command(
    after_help = "The token that you were given is replaced by one that only this machine knows. Programs use theirs in \
                        QUORATE_TOKEN instead, without a login."
)]
pub struct Login {
    /// Token of your account; without it, it is read from standard input, which keeps it out of the shell's history
    token: Option<String>,
}

#[derive(Args)]
pub struct Logout {
    /// Forget the logins to all clusters
    #[arg(long)]
    all: bool,
}

pub async fn run(session: &Session, command: Account) -> Result<()> {
    let request_id = String::new();
    match command {
        Account::Create { account, role } => {
            let request = v1::SetAccountRequest { request_id, account: account.clone(), role: role.message().into() };
            let reply = session.client.ask(request).await.with_context(|| format!("create account {account}"))?;
            session.print("SetAccountReply", &reply, || match &*reply.token {
                "" => format!("{account} existed and is now {}", role_word(role.message())),
                token => format!(
                    "{token}\n\n{account} is {}. The token is shown this once; whoever has it is {account}. Log in with `quoratectl login`.",
                    role_word(role.message())
                ),
            });
            Ok(())
        }
        Account::List => {
            let reply = session.client.ask(v1::ListAccountsRequest::default()).await.context("list the accounts")?;
            session.print("ListAccountsReply", &reply, || listed(&reply.accounts));
            Ok(())
        }
        Account::Token { account, label, expires } => {
            let expires_ms = expires.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            let request = v1::CreateTokenRequest { request_id, account: account.clone(), label, expires_ms };
            let reply = session.client.ask(request).await.with_context(|| format!("create a token for {account}"))?;
            session.print("CreateTokenReply", &reply, || reply.token.clone());
            Ok(())
        }
        Account::RemoveToken { account, token } => {
            let (doing, done) = (format!("remove token {token} of {account}"), format!("token {token} is revoked"));
            session.change(v1::RemoveTokenRequest { request_id, account, token_id: token }, &doing, &done).await
        }
        Account::Remove { account } => {
            let doing = format!("remove account {account}");
            let known = session.client.ask(v1::ListAccountsRequest::default()).await.context(doing.clone())?.accounts;
            let done = match known.iter().any(|it| it.name == account && it.person.is_some()) {
                true => {
                    format!("the logins of {account} have ended; only the provider or `oidc unmap` prevents new ones")
                }
                false => format!("{account} can no longer use the cluster"),
            };
            session.change(v1::RemoveAccountRequest { request_id, account }, &doing, &done).await
        }
    }
}

/// Replaces the token by one that is drawn here, and keeps it.
pub async fn login(session: &Session, asked: Login) -> Result<()> {
    let text = match asked.token {
        Some(token) => token,
        None => {
            if std::io::stdin().is_terminal() {
                eprintln!("Paste the token of your account, then press Enter and Ctrl-D:");
            }
            let mut text = String::new();
            std::io::stdin().read_to_string(&mut text).context("read the token")?;
            text
        }
    };
    let old = Token::of_kind(TokenKind::Account, &text).map_err(|error| CliError::usage(error.to_string()))?;
    let new = Token { secret: Secret::draw(), ..old.clone() };
    let client = Client::new(Access::with(old.clone(), Vec::new()), session.client.within());
    let request = v1::ReplaceTokenRequest {
        request_id: client.request_id(),
        secret_hash: format!("{:032x}", new.secret.hash()),
        label: format!("login on {}", args::host_name()),
        token_id: String::new(),
    };
    // Kept first: a token that nobody knows any more would lock its owner out.
    let before = access::logins()?;
    access::keep(&[&[new.clone(), old.clone()], &before[..]].concat())?;
    if let Err(failure) = client.ask(request).await {
        // With an unknown outcome both stay.
        if !matches!(failure, Failure::Unreachable { .. }) {
            access::keep(&before)?;
        }
        return Err(failure).context("log in");
    }
    let others: Vec<Token> = before.into_iter().filter(|it| it.authority != old.authority).collect();
    access::keep(&[std::slice::from_ref(&new), &others[..]].concat())?;
    let client = Client::new(Access::with(new, Vec::new()), session.client.within());
    let who = client.ask(v1::WhoAmIRequest {}).await.context("ask who you are")?;
    session.print("WhoAmIReply", &who, || format!("logged in as {}, {}", who.account, role_word(who.role())));
    Ok(())
}

pub fn logout(session: &Session, asked: &Logout) -> Result<()> {
    let mut logins = access::logins().or_else(|error| if asked.all { Ok(Vec::new()) } else { Err(error) })?;
    let newest = logins.first().map(|token| token.secret.0);
    let ended = logins.extract_if(.., |token| asked.all || Some(token.secret.0) == newest);
    let forgotten = ended.map(|token| token.secret.0).collect::<BTreeSet<_>>().len();
    access::keep(&logins)?;
    output::answer(
        session.format,
        || json!({ "forgotten": forgotten }),
        || match forgotten {
            0 => "there was no login".to_owned(),
            _ => "the token is forgotten here; `quoratectl account remove-token` revokes it everywhere".to_owned(),
        },
    );
    Ok(())
}

pub async fn who_am_i(session: &Session) -> Result<()> {
    let who = session.client.ask(v1::WhoAmIRequest {}).await.context("ask who you are")?;
    session.print("WhoAmIReply", &who, || match &*who.account {
        "" => "nobody in particular: this cluster has no accounts, and everybody who reaches it may do everything"
            .to_owned(),
        account => format!("{account}, {}", role_word(who.role())),
    });
    Ok(())
}

pub(super) fn role_word(role: v1::AccountRole) -> String {
    word(role.as_str_name(), "ACCOUNT_ROLE_")
}

fn listed(accounts: &[v1::Account]) -> String {
    let rows = accounts.iter().flat_map(|account| {
        let row = |token: Option<&v1::AccountToken>| {
            let time = |value: Option<i64>| value.filter(|it| *it != 0).map_or_else(|| "-".to_owned(), utc);
            vec![
                account.name.clone(),
                role_word(account.role()),
                token.map_or_else(|| "-".to_owned(), |token| token.id.clone()),
                time(token.map(|token| token.created_unix_ms)),
                time(token.map(|token| token.expires_unix_ms)),
                dash(token.map_or("", |token| &token.label)),
            ]
        };
        match account.tokens.is_empty() {
            true => vec![row(None)],
            false => account.tokens.iter().map(|token| row(Some(token))).collect(),
        }
    });
    table(&["account", "role", "token", "created", "expires", "kept by"], rows)
}
