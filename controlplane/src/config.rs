//! The configuration of a member: the command line wins over `QUORATE_*` variables, and those win over the TOML file.
//! Errors name the key at fault and suggest the right one.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use cluster::{Name, Profile};
use serde::Deserialize;

use crate::rpc::limits::Limits;
use crate::runtime::fencing::Method;
use crate::store::Backend;

pub const API_PORT: u16 = 7440;
pub const PEER_PORT: u16 = 7441;
/// Socket for root on the machine of a member.
pub const SOCKET: &str = "/run/quorate/member/api.sock";

/// A checked configuration, with defaults for everything that was not given.
#[derive(Clone, Debug)]
pub struct Config {
    /// Created if it is missing.
    pub data_dir: PathBuf,
    /// Name of this member if it begins a cluster of its own.
    pub name: Name,
    /// Address of the public API, gRPC and REST.
    pub listen: SocketAddr,
    /// Address for other members and for agents.
    pub peer_listen: SocketAddr,
    /// Addresses at which others reach these two ports, as `host:port`; the bound ones if not given.
    pub advertise_api: Option<String>,
    pub advertise_peer: Option<String>,
    pub store: Backend,
    pub limits: Limits,
    /// Fence methods in the order in which they are tried.
    pub fence: Vec<Method>,
    /// Folder of the programs that notification targets may name.
    pub notify_programs: PathBuf,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    /// Begins a cluster of this name at once if the data folder is empty, instead of waiting for `Init`.
    pub bootstrap: Option<Bootstrap>,
    /// File with an admission (JSON, as `AddMember` answered) that an empty member takes, instead of waiting for
    /// `Enrol`.
    pub join: Option<PathBuf>,
    /// A new cluster is encrypted from the start, and a member without a cluster obeys its socket alone.
    pub secure: bool,
    /// Socket for root on this machine.
    pub socket: Option<PathBuf>,
    /// Further names in the certificate for browsers.
    pub tls_names: Vec<String>,
    /// A certificate for browsers from elsewhere, and its private key.
    pub tls_files: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    pub cluster_name: String,
    pub profile: Profile,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}")]
    Read { path: String, source: std::io::Error },
    #[error("{path}: {problem}")]
    Syntax { path: String, problem: String },
    #[error("{path}: there is no key `{key}`{}", suggestion.as_ref().map_or_else(String::new, |known| format!("; did you mean `{known}`?")))]
    UnknownKey { path: String, key: String, suggestion: Option<String> },
    #[error("{key}: {problem}")]
    Value { key: &'static str, problem: String },
    #[error(
        "{key}: {address} is not a loopback address, and this member does not ask for encryption; give --secure, or \
         --insecure if the network is yours alone, or bind to 127.0.0.1"
    )]
    NotLoopback { key: &'static str, address: SocketAddr },
}

/// One source of settings: the file, or the command line with the environment. Every key may be absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layer {
    pub data_dir: Option<PathBuf>,
    pub name: Option<String>,
    pub listen: Option<String>,
    pub peer_listen: Option<String>,
    pub advertise_api: Option<String>,
    pub advertise_peer: Option<String>,
    pub store: Option<Backend>,
    pub log: Option<String>,
    pub log_format: Option<LogFormat>,
    pub insecure: Option<bool>,
    pub secure: Option<bool>,
    pub socket: Option<PathBuf>,
    pub tls_name: Option<OneOrMore>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub notify_programs: Option<PathBuf>,
    pub snapshot_every: Option<u64>,
    pub bootstrap: Option<String>,
    pub profile: Option<String>,
    pub join: Option<PathBuf>,
    pub limits: Option<Limits>,
    #[serde(default)]
    pub fence: Vec<Method>,
}

/// A list in the file, or names with commas between them on the command line.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl OneOrMore {
    fn into_list(self) -> Vec<String> {
        let all = match self {
            OneOrMore::One(text) => text.split(',').map(str::to_owned).collect(),
            OneOrMore::More(all) => all,
        };
        all.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

impl Layer {
    /// Reads a configuration file. Errors name the key at fault.
    pub fn read(path: &Path) -> Result<Layer, ConfigError> {
        let shown = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: shown.clone(), source })?;
        Layer::parse(&text, &shown)
    }

    fn parse(text: &str, path: &str) -> Result<Layer, ConfigError> {
        toml::from_str(text).map_err(|error| match unknown_key(error.message()) {
            Some((key, known)) => {
                let suggestion = proto::nearest(&key, known.iter().map(String::as_str)).map(str::to_owned);
                ConfigError::UnknownKey { path: path.to_owned(), key, suggestion }
            }
            None => ConfigError::Syntax { path: path.to_owned(), problem: error.to_string().trim_end().to_owned() },
        })
    }

    /// Takes each setting from `self`, or from `beneath` where `self` has none.
    pub fn over(self, beneath: Layer) -> Layer {
        Layer {
            data_dir: self.data_dir.or(beneath.data_dir),
            name: self.name.or(beneath.name),
            listen: self.listen.or(beneath.listen),
            peer_listen: self.peer_listen.or(beneath.peer_listen),
            advertise_api: self.advertise_api.or(beneath.advertise_api),
            advertise_peer: self.advertise_peer.or(beneath.advertise_peer),
            store: self.store.or(beneath.store),
            log: self.log.or(beneath.log),
            log_format: self.log_format.or(beneath.log_format),
            insecure: self.insecure.or(beneath.insecure),
            secure: self.secure.or(beneath.secure),
            socket: self.socket.or(beneath.socket),
            tls_name: self.tls_name.or(beneath.tls_name),
            tls_cert: self.tls_cert.or(beneath.tls_cert),
            tls_key: self.tls_key.or(beneath.tls_key),
            notify_programs: self.notify_programs.or(beneath.notify_programs),
            snapshot_every: self.snapshot_every.or(beneath.snapshot_every),
            bootstrap: self.bootstrap.or(beneath.bootstrap),
            profile: self.profile.or(beneath.profile),
            join: self.join.or(beneath.join),
            limits: self.limits.or(beneath.limits),
            fence: if self.fence.is_empty() { beneath.fence } else { self.fence },
        }
    }

    pub fn checked(self) -> Result<Config, ConfigError> {
        let secure = self.secure.unwrap_or(false);
        let insecure = self.insecure.unwrap_or(false) || secure;
        let listen = |key: &'static str, given: Option<String>, port: u16| {
            let address = match given {
                None if secure => SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
                None => SocketAddr::from(([127, 0, 0, 1], port)),
                Some(given) => address(key, &given)?,
            };
            if !insecure && !address.ip().is_loopback() {
                return Err(ConfigError::NotLoopback { key, address });
            }
            Ok(address)
        };
        let profile = match self.profile.as_deref() {
            None => Profile::Default,
            Some(given) => {
                Profile::ALL.into_iter().find(|profile| profile.name() == given).ok_or_else(|| ConfigError::Value {
                    key: "profile",
                    problem: format!("{given:?} is not a profile; use fast, default or relaxed"),
                })?
            }
        };
        let name = self.name.unwrap_or_else(|| "member-1".to_owned());
        let name = Name::new(&name).map_err(|error| ConfigError::Value { key: "name", problem: error.to_string() })?;
        let snapshot_every = self.snapshot_every.unwrap_or(replica::SNAPSHOT_EVERY);
        if snapshot_every == 0 {
            return Err(ConfigError::Value { key: "snapshot_every", problem: "must be at least 1".into() });
        }
        for method in &self.fence {
            if let Some(node) = method.nodes.iter().find(|node| cluster::Name::new(node).is_err()) {
                let problem =
                    format!("{}: {node:?} is not a name of a node; write nodes = [\"a\", \"b\"]", method.name);
                return Err(ConfigError::Value { key: "fence", problem });
            }
        }
        let tls_files = match (self.tls_cert, self.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                return Err(ConfigError::Value {
                    key: "tls_cert",
                    problem: "must be given together with tls_key".into(),
                });
            }
        };
        Ok(Config {
            data_dir: self.data_dir.ok_or_else(|| ConfigError::Value {
                key: "data_dir",
                problem: "is required: give --data-dir, QUORATE_DATA_DIR or `data_dir` in the configuration file"
                    .into(),
            })?,
            name,
            listen: listen("listen", self.listen, API_PORT)?,
            peer_listen: listen("peer_listen", self.peer_listen, PEER_PORT)?,
            advertise_api: self.advertise_api,
            advertise_peer: self.advertise_peer,
            store: self.store.unwrap_or_default(),
            limits: self.limits.unwrap_or_default(),
            fence: self.fence,
            notify_programs: self.notify_programs.unwrap_or_else(|| "/etc/quorate/notify".into()),
            snapshot_every,
            bootstrap: self.bootstrap.map(|cluster_name| Bootstrap { cluster_name, profile }),
            join: self.join,
            secure,
            socket: self.socket.or_else(|| secure.then(|| SOCKET.into())),
            tls_names: self.tls_name.map(OneOrMore::into_list).unwrap_or_default(),
            tls_files,
        })
    }
}

fn address(key: &'static str, given: &str) -> Result<SocketAddr, ConfigError> {
    let wrong = |problem: String| ConfigError::Value { key, problem };
    let mut found = given.to_socket_addrs().map_err(|error| wrong(format!("{given:?} is not host:port ({error})")))?;
    found.next().ok_or_else(|| wrong(format!("{given:?} has no address")))
}

/// Extracts the key and the known keys from serde's "unknown field" error.
fn unknown_key(message: &str) -> Option<(String, Vec<String>)> {
    let rest = message.strip_prefix("unknown field `")?;
    let (key, rest) = rest.split_once('`')?;
    let known = rest.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    Some((key.to_owned(), known))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Layer, String> {
        Layer::parse(text, "quorate.toml").map_err(|error| error.to_string())
    }

    #[test]
    fn a_typo_is_named_with_the_right_key() {
        assert_eq!(
            parse("data_dir = \"/d\"\nadvertize_api = \"a:1\"\n"),
            Err("quorate.toml: there is no key `advertize_api`; did you mean `advertise_api`?".into())
        );
        assert_eq!(
            parse("[limits]\nstreems = 3\n"),
            Err("quorate.toml: there is no key `streems`; did you mean `streams`?".into())
        );
        for (typo, meant) in
            [("listen_peer", "peer_listen"), ("Data-Dir", "data_dir"), ("api_advertise", "advertise_api")]
        {
            let said = parse(&format!("{typo} = 1\n")).expect_err("a typo");
            assert!(said.ends_with(&format!("did you mean `{meant}`?")), "{said}");
        }
        assert_eq!(parse("zzzzzzzzzz = 1\n"), Err("quorate.toml: there is no key `zzzzzzzzzz`".into()));
        assert!(parse("data_dir = 3\n").expect_err("a number is no path").contains("data_dir = 3"));
    }

    #[test]
    fn the_command_line_wins_over_the_file() {
        let file = parse(
            "data_dir = \"/d\"\nname = \"one\"\n[[fence]]\nname = \"ipmi\"\ncommand = [\"ipmi-off\"]\ntimeout_ms = 9\n",
        );
        let line = Layer { name: Some("two".into()), ..Layer::default() };
        let config = line.over(file.expect("parses")).checked().expect("is right");
        assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("two", Some("/d")));
        assert_eq!((config.listen.port(), config.peer_listen.port(), config.fence.len()), (API_PORT, PEER_PORT, 1));
    }

    #[test]
    fn other_addresses_than_loopback_want_a_word() {
        let open = Layer { data_dir: Some("/d".into()), listen: Some("0.0.0.0:7440".into()), ..Layer::default() };
        let error = open.clone().checked().expect_err("not loopback").to_string();
        assert!(error.contains("0.0.0.0:7440") && error.contains("--insecure"), "{error}");
        assert!(Layer { insecure: Some(true), ..open }.checked().is_ok());
        for bad in ["localhost", "127.0.0.1:99999", ""] {
            let layer = Layer { data_dir: Some("/d".into()), peer_listen: Some(bad.into()), ..Layer::default() };
            assert!(layer.checked().is_err(), "{bad:?} was taken");
        }
    }
}
