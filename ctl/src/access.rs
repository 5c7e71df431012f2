//! How this program reaches the cluster: which members it asks, what it shows them, and how it recognizes them.
//!
//! A token that is given names its cluster and members. Root on a member's machine uses the socket of the member, others
//! their last login. What is left is a cluster without encryption, as all versions before tokens knew it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use tls::{Connector, PublicKey, Token, TokenKind, Trust};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::errors::CliError;

/// Socket of the member on this machine, as `quorated` makes it.
pub const SOCKET: &str = "/run/quorate/member/api.sock";
const DEFAULT: &str = "127.0.0.1:7440";

#[derive(Clone, Debug)]
pub struct Access {
    pub servers: Vec<String>,
    pub connector: Connector,
    pub authorization: Authorization,
    /// Through the socket of the member on this machine.
    pub is_local: bool,
    /// The token, if it is that of an earlier login.
    pub login: Option<Token>,
}

/// Adds the token to each call.
#[derive(Clone, Debug, Default)]
pub struct Authorization(Option<MetadataValue<Ascii>>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// A connection whose calls show the token.
pub type Line = InterceptedService<Channel, Authorization>;

impl From<Vec<String>> for Access {
    fn from(servers: Vec<String>) -> Access {
        Access::plain(servers)
    }
}

impl Access {
    /// Without encryption.
    pub fn plain(servers: Vec<String>) -> Access {
        let (connector, authorization) = (Connector::default(), Authorization::default());
        Access { servers, connector, authorization, is_local: false, login: None }
    }

    /// Through the socket of the member on this machine.
    pub fn local(socket: PathBuf) -> Access {
        // The name has no meaning: whatever is asked for, the socket answers.
        Access { connector: Connector::local(socket), is_local: true, ..Access::plain(vec![DEFAULT.to_owned()]) }
    }

    pub fn with(token: Token, servers: Vec<String>) -> Access {
        let mut value: MetadataValue<Ascii> = format!("Bearer {token}").parse().expect("a token is plain text");
        value.set_sensitive(true);
        let servers = if servers.is_empty() { token.addresses.clone() } else { servers };
        let connector = Connector::new(Trust::of(vec![token.authority]));
        Access { servers, connector, authorization: Authorization(Some(value)), is_local: false, login: None }
    }

    /// Decides by what is `given` on the command line and in the environment, by earlier logins, and by the member on
    /// this machine.
    pub fn find(given: Vec<String>, token: Option<&str>) -> Result<Access> {
        if let Some(text) = token.filter(|text| !text.trim().is_empty()) {
            let token = Token::of_kind(TokenKind::Account, text).map_err(|error| CliError::usage(error.to_string()))?;
            return Ok(Access::with(token, given));
        }
        // Root on the machine of a member needs no login, and must not be kept out by one that has ended.
        if let Some(socket) = socket().filter(|_| given.is_empty()) {
            return Ok(Access::local(socket));
        }
        let logins = logins()?;
        // A login counts for its own cluster, so that commands for other clusters work as before.
        let fits = |token: &&Token| given.is_empty() || token.addresses.iter().any(|address| given.contains(address));
        if let Some(token) = logins.iter().find(fits) {
            let authorities = logins.iter().filter(|it| it.secret == token.secret).map(|it| it.authority).collect();
            let (connector, login) = (Connector::new(Trust::of(authorities)), Some(token.clone()));
            return Ok(Access { connector, login, ..Access::with(token.clone(), given) });
        }
        Ok(Access::plain(if given.is_empty() { vec![DEFAULT.to_owned()] } else { given }))
    }
}

/// Returns the socket of the member on this machine, if there is one that this user may open.
pub fn socket() -> Option<PathBuf> {
    let socket = std::env::var_os("QUORATE_SOCKET").map_or_else(|| SOCKET.into(), PathBuf::from);
    rustix::fs::access(&socket, rustix::fs::Access::READ_OK | rustix::fs::Access::WRITE_OK).is_ok().then_some(socket)
}

/// File with the tokens of earlier logins, one a line, the newest first. While a cluster moves to a new authority, its
/// login has a line for each authority.
fn file() -> Option<PathBuf> {
    let given = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let folder = given("XDG_CONFIG_HOME").or_else(|| given("HOME").map(|home| home.join(".config")))?;
    Some(folder.join("quorate/tokens"))
}

/// Returns the tokens of earlier logins, the newest first.
pub fn logins() -> Result<Vec<Token>> {
    let Some(path) = file() else { return Ok(Vec::new()) };
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(|| format!("read the logins in {}", path.display()))?,
    };
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let read = |line: &str| Token::of_kind(TokenKind::Account, line);
    lines
        .map(read)
        .collect::<Result<_, _>>()
        .with_context(|| format!("read the logins in {}; `quoratectl logout --all` removes them", path.display()))
}

/// Lets `login` recognize members by these authorities from now on.
pub fn follow(login: &Token, authorities: &[PublicKey]) -> Result<()> {
    let before = logins()?;
    let Some(place) = before.iter().position(|it| it.secret == login.secret) else { return Ok(()) };
    let mut now: Vec<Token> = before.iter().filter(|it| it.secret != login.secret).cloned().collect();
    now.splice(place..place, authorities.iter().map(|authority| Token { authority: *authority, ..login.clone() }));
    if authorities.is_empty() || now == before { Ok(()) } else { keep(&now) }
}

/// Replaces the logins. Only their owner can read the file.
pub fn keep(logins: &[Token]) -> Result<()> {
    let path = file().context("there is no home directory in which a login could be kept; use QUORATE_TOKEN")?;
    let what = || format!("write the logins to {}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).with_context(what)?;
    }
    let partial = path.with_extension("partial");
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial);
    let text: String = logins.iter().map(|token| format!("{token}\n")).collect();
    let mut file = file.with_context(what)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).with_context(what)?;
    fs::rename(&partial, &path).with_context(what)
}

#[cfg(test)]
mod tests {
    use tls::{Authority, Secret};

    use super::*;

    #[test]
    fn a_token_brings_its_members_and_others_may_be_given() {
        let authority = Authority::create().key();
        let addresses = vec!["10.0.0.1:7440".to_owned()];
        let token = Token { kind: TokenKind::Account, authority, secret: Secret::draw(), addresses };
        let found = |given: &[&str]| {
            let given = given.iter().map(|it| (*it).to_owned()).collect();
            Access::find(given, Some(&token.to_string())).expect("a good token")
        };
        assert_eq!(found(&[]).servers, ["10.0.0.1:7440"]);
        assert_eq!(found(&["m4:7440"]).servers, ["m4:7440"]);
        assert!(!format!("{:?}", found(&[])).contains("qt1_"), "the token shows");
        let join = Token { kind: TokenKind::Join, ..token.clone() };
        let refused = Access::find(Vec::new(), Some(&join.to_string())).expect_err("for machines").to_string();
        assert!(refused.contains("quoratectl join"), "{refused}");
    }
}
