//! `join`: makes this machine a member and a node of a cluster. Every step can be repeated: the machine draws its secrets
//! once, keeps them until it has joined, and gets the same answer whenever it asks again.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use proto::wire::agents_client::AgentsClient;
use proto::{Problem, v1, wire};
use serde::{Deserialize, Serialize};
use tls::{Connector, Secret, Token, TokenKind, Trust};
use tonic::Code;
use tonic::transport::Endpoint;

use crate::access::{Access, SOCKET};
use crate::client::{Client, Failure};
use crate::commands::joining::Joining;
use crate::commands::pauses::NeverPaused;
use crate::commands::validate::{self, Local};
use crate::errors::CliError;
use crate::session::Session;
use crate::{args, identity, output};

/// Path at which an agent looks for its identity by default.
const IDENTITY: &str = "/var/lib/quorate/agent/identity.json";
/// Time for one member to answer.
const ATTEMPT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Only {
    /// Votes, and runs no containers: a witness
    Member,
    /// Runs containers, and does not vote
    Node,
}

#[derive(Args)]
#[command(
    after_help = "`quoratectl cluster init` and `quoratectl cluster join-token` print tokens. Run this as root. A second run \
                        changes nothing and succeeds."
)]
pub struct Join {
    /// Token that admits this machine; without it, it is read from standard input, which keeps it out of logs
    token: Option<String>,
    /// File with the token, which is deleted once the machine has joined
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Join only as a member, or only as a node
    #[arg(long, value_enum)]
    only: Option<Only>,
    /// Join although a check of this machine fails, as `quoratectl validate --local` shows them, or its clock is wrong
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    machine: Machine,
}

/// How a machine is known in the cluster.
#[derive(Args, Clone)]
pub struct Machine {
    /// Name in the cluster [default: the host name]
    #[arg(long = "as", id = "machine_name", value_name = "NAME")]
    name: Option<String>,
    /// Host name or address at which the others reach this machine [default: that of its default route; else that
    /// of its route to the cluster, or its only one]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Role of the node
    #[arg(long, value_enum, default_value = "active")]
    role: args::Role,
    /// Name shared by machines that fail together, for example a rack or a site [default: a domain of its own]
    #[arg(long, default_value = "", hide_default_value = true)]
    failure_domain: String,
    #[command(flatten)]
    pauses: NeverPaused,
    /// Generate a new secret for the node, because somebody else may have seen the old one; needs a token made with
    /// `--for`
    #[arg(long)]
    new_secret: bool,
    /// Identity file of the agent on this machine
    #[arg(long, value_name = "FILE", default_value = IDENTITY, hide = true)]
    identity: PathBuf,
    /// Socket of the member on this machine
    #[arg(long, value_name = "PATH", env = "QUORATE_SOCKET", default_value = SOCKET, hide = true)]
    socket: PathBuf,
    /// Do not start the agent
    #[arg(long, hide = true)]
    no_start: bool,
}

/// The secrets that this machine drew, kept until it has joined.
#[derive(Serialize, Deserialize)]
struct JoinSecrets {
    member: String,
    node: String,
}

/// What was done, for programs.
#[derive(Default, Serialize)]
struct Outcome {
    name: String,
    cluster: String,
    member: u64,
    node: u64,
    /// Nothing was left to do.
    already: bool,
}

pub async fn run(session: &Session, mut asked: Join) -> Result<()> {
    let text = match (&asked.token, &asked.token_file) {
        (_, Some(path)) => match crate::text::read(path) {
            // It is deleted after the machine has joined, and a second run must succeed.
            Err(_) if !path.exists() && asked.machine.identity.exists() => {
                return told(session, Outcome { already: true, ..Outcome::default() });
            }
            text => text?,
        },
        (Some(token), None) if token != "-" => token.clone(),
        (_, None) => {
            if io::stdin().is_terminal() {
                eprintln!("Paste the join token, then press Enter and Ctrl-D:");
            }
            io::read_to_string(io::stdin()).context("read the token")?
        }
    };
    let token = Token::of_kind(TokenKind::Join, &text).map_err(|error| CliError::usage(error.to_string()))?;
    if !asked.force && !asked.machine.is_node() {
        check(&asked.machine, asked.only != Some(Only::Member)).await?;
    }
    if asked.only != Some(Only::Member) {
        asked.machine.ask_about_pauses()?;
    }
    let outcome = asked.machine.join(session, &token, &asked).await?;
    if let Some(path) = &asked.token_file {
        fs::remove_file(path).with_context(|| format!("delete the used token in {}", path.display()))?;
    }
    told(session, outcome)
}

/// Errs if this machine is not fit for a cluster.
async fn check(machine: &Machine, runs_containers: bool) -> Result<()> {
    let data = machine.identity.parent().unwrap_or(Path::new("/")).to_owned();
    // The member has its ports already.
    let checks = validate::local(Local { data, ports: Vec::new(), runs_containers, ..Local::default() }).await;
    let failed = checks.iter().filter(|check| check.result() == v1::CheckResult::Fail);
    let text: Vec<String> = failed.map(|check| format!("{}: {}; {}", check.id, check.measured, check.remedy)).collect();
    if text.is_empty() {
        return Ok(());
    }
    let next = "fix that, or join anyway with --force";
    Err(CliError::refused(format!("this machine is not fit for a cluster: {}", text.join("; ")), next).into())
}

fn told(session: &Session, outcome: Outcome) -> Result<()> {
    let programs = || serde_json::to_value(&outcome).expect("names and numbers are JSON");
    output::answer(session.format, programs, || {
        let Outcome { name, cluster, member, node, already } = &outcome;
        let does = match (member, node) {
            _ if name.is_empty() => return "this machine has joined already".to_owned(),
            (0, _) => "runs containers",
            (_, 0) => "votes",
            _ => "votes and runs containers",
        };
        let word = if *already { "is in" } else { "has joined" };
        format!("{name} {word} {cluster}: it {does}")
    });
    Ok(())
}

impl Machine {
    pub fn name(&self) -> String {
        self.name.clone().unwrap_or_else(args::host_name)
    }

    /// Whether this machine is a node already.
    pub fn is_node(&self) -> bool {
        self.identity.exists()
    }

    /// A machine that is a node already has answered before.
    pub fn ask_about_pauses(&mut self) -> Result<()> {
        if !self.is_node() {
            return self.pauses.ask(&self.name());
        }
        if let Some(is_never_paused) = self.pauses.never_paused.take() {
            let node = name_in(&self.identity).unwrap_or_else(|| self.name());
            let revoke = if is_never_paused { "" } else { " --revoke" };
            eprintln!(
                "note: this machine is a node already, and keeps its first answer to --never-paused; to change that, run \
                 `quoratectl node confirm-never-paused {node}{revoke}`"
            );
        }
        Ok(())
    }

    pub fn host(&self) -> String {
        self.address.clone().unwrap_or_default()
    }

    /// Returns the request that makes this machine a node.
    pub fn node(&self, name: &str) -> v1::JoinRequest {
        v1::JoinRequest {
            name: name.to_owned(),
            role: self.role.message() as i32,
            failure_domain: self.failure_domain.clone(),
            never_paused: self.pauses.never_paused == Some(true),
            ..v1::JoinRequest::default()
        }
    }

    /// Returns a client of the member on this machine.
    pub fn member(&self, session: &Session) -> Client {
        Client::new(Access::local(self.socket.clone()), session.client.within())
    }

    async fn join(&self, session: &Session, token: &Token, asked: &Join) -> Result<Outcome> {
        let (votes, runs) = (asked.only != Some(Only::Node), asked.only != Some(Only::Member));
        let own = self.member(session);
        let status = match votes {
            true => Some(own.ask(v1::StatusRequest {}).await.with_context(|| {
                format!(
                    "ask the member on this machine at {}; is `quorated` running with --secure? For a machine that only runs \
                     containers, give `--only node`",
                    self.socket.display()
                )
            })?),
            false => None,
        };
        let (name, membership) = match status.as_ref().filter(|status| !status.cluster_id.is_empty()) {
            Some(status) => {
                is_of(&own, token, status).await?;
                let known = status.members.iter().find(|member| member.id == status.member);
                (known.map_or_else(|| self.name(), |member| member.name.clone()), Some(status))
            }
            None => (self.name(), None),
        };
        // A node keeps its name, which may differ from that of its host and from that of the cluster's first member.
        let is_returning = self.name.is_none() && trusts(&self.identity, token);
        let name = name_in(&self.identity).filter(|_| membership.is_some() || !votes || is_returning).unwrap_or(name);
        if let (Some(status), false) = (membership, runs) {
            let (cluster, member) = (status.cluster_name.clone(), status.member);
            return Ok(Outcome { name, cluster, member, node: 0, already: true });
        }
        let secrets = self.draw()?;
        let address = status.as_ref().and_then(|status| status.address.clone()).unwrap_or_default();
        let hash = |secret: &str| secret_of(secret).map(|secret| secret.hash().to_be_bytes().to_vec());
        let member = wire::join::Member {
            peer_address: self.reached(&address.peer, token),
            api_address: self.reached(&address.api, token),
            secret: hash(&secrets.member)?.into(),
        };
        let node = wire::join::Node {
            role: self.role.message() as i32,
            failure_domain: self.failure_domain.clone(),
            secret: hash(&secrets.node)?.into(),
            is_never_paused: self.pauses.never_paused,
            ..wire::join::Node::default()
        };
        let join = wire::Join {
            name: name.clone(),
            member: (votes && membership.is_none()).then_some(member),
            node: runs.then_some(node),
            ..wire::Join::default()
        };
        let clock_ms = if asked.force { 0 } else { clock_ms() };
        let entering = wire::Entering { secret: token.secret.0.to_vec().into(), join: Some(join), clock_ms };
        let entered = enter(token, entering).await.with_context(|| format!("join as {name}"))?;
        let mut already = membership.is_some() || !votes;
        if votes && membership.is_none() {
            let admission = proto::convert::admission(&entered, &name, secrets.member, false);
            let request = v1::EnrolRequest { request_id: own.request_id(), admission: Some(admission) };
            own.ask(request).await.context("start the member on this machine")?;
        }
        if runs {
            already &= self.become_node(&name, &entered, &secrets.node)?;
        }
        let member = membership.map_or(entered.member, |status| status.member);
        if votes {
            let joining = Joining { name: &name, id: member, learner: false, admitted: 1 };
            joining.wait(session, &own).await?;
        }
        // Kept until everything is done, so that an interrupted run can go on.
        let _ = fs::remove_file(self.secrets_file());
        Ok(Outcome { name, cluster: entered.cluster_name, member, node: entered.node, already })
    }

    /// Writes the identity of the agent and starts it. Returns whether it had that identity already.
    fn become_node(&self, name: &str, entered: &wire::Entered, secret: &str) -> Result<bool> {
        let members = entered.members.iter().flat_map(|member| member.peer_address.split(','));
        let identity = v1::JoinReply {
            node: format!("n{}", entered.node),
            secret: secret.to_owned(),
            cluster_id: hex::encode(&entered.cluster),
            generation: entered.generation,
            generation_id: hex::encode(&entered.generation_id),
            members: members.map(str::to_owned).collect(),
            authorities: entered.authorities.iter().map(|it| it.to_vec()).collect(),
            ..v1::JoinReply::default()
        };
        self.write_identity(name, &identity)
    }

    /// Writes the identity of the agent and starts it. Returns whether it had that identity already.
    pub fn write_identity(&self, name: &str, identity: &v1::JoinReply) -> Result<bool> {
        let before = without_members(&self.identity);
        identity::write(&self.identity, name, identity)?;
        let same = before.is_some() && before == without_members(&self.identity);
        if !self.no_start {
            start_agent(!same)?;
        }
        Ok(same)
    }

    /// Returns the address of the member with the host that was given.
    fn reached(&self, address: &str, token: &Token) -> String {
        match (&self.address, address.rsplit_once(':')) {
            (Some(host), Some((_, port))) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
            (Some(host), Some((_, port))) => format!("{host}:{port}"),
            _ => instead_of_loopback(address, token).map_or_else(|| address.to_owned(), |found| found.to_string()),
        }
    }

    fn secrets_file(&self) -> PathBuf {
        self.identity.with_extension("joining")
    }

    /// Returns the secrets of this machine. They are on the disk before anybody hears of them.
    fn draw(&self) -> Result<JoinSecrets> {
        let path = self.secrets_file();
        if let Ok(text) = fs::read_to_string(&path)
            && let Ok(secrets) = serde_json::from_str(&text)
        {
            return Ok(secrets);
        }
        let known = secret_in(&self.identity).filter(|_| !self.new_secret);
        let hex = || format!("{:032x}", u128::from_be_bytes(Secret::draw().0));
        let secrets = JoinSecrets { member: hex(), node: known.unwrap_or_else(hex) };
        write_private(&path, &serde_json::to_string(&secrets)?).with_context(|| format!("write {}", path.display()))?;
        Ok(secrets)
    }
}

/// Replaces the loopback address of a member that started without a default route. Returns the address from which this
/// machine reaches the cluster, if the member listens there too.
fn instead_of_loopback(address: &str, token: &Token) -> Option<SocketAddr> {
    let port = address.parse::<SocketAddr>().ok().filter(|it| it.ip().is_loopback())?.port();
    let members = token.addresses.iter().filter_map(|member| member.to_socket_addrs().ok()).flatten();
    let own = members.filter_map(tls::source_address).find(|own| !own.is_loopback())?;
    Some(SocketAddr::new(own, port)).filter(|own| TcpStream::connect_timeout(own, Duration::from_secs(1)).is_ok())
}

/// Errs unless the member on this machine is in the cluster that the token is for.
async fn is_of(own: &Client, token: &Token, status: &v1::StatusReply) -> Result<()> {
    let reply = own.ask(v1::AuthoritiesRequest {}).await.context("ask the member on this machine for its cluster")?;
    if reply.authorities.iter().any(|authority| authority.id == token.authority.id().as_str()) {
        return Ok(());
    }
    let text = format!("this machine is a member of another cluster already: {}", status.cluster_name);
    let problem = Problem::new(Code::FailedPrecondition, "has-cluster", text).hint(
        "remove it there with `quoratectl cluster remove-member`, then stop `quorated` and empty its data directory",
    );
    Err(Failure::from(problem).into())
}

/// Returns an identity without its list of members. That list grows as others join, and a running agent knows it anyway.
fn without_members(identity: &Path) -> Option<serde_json::Value> {
    let mut read: serde_json::Value = serde_json::from_slice(&fs::read(identity).ok()?).ok()?;
    read.as_object_mut()?.remove("members");
    Some(read)
}

/// Whether this machine is a node of the cluster that the token is for.
fn trusts(identity: &Path, token: &Token) -> bool {
    let authority = hex::encode(token.authority.0).into();
    without_members(identity).is_some_and(|it| it["authorities"].as_array().is_some_and(|all| all.contains(&authority)))
}

/// Returns the name of the node that this machine is already.
fn name_in(identity: &Path) -> Option<String> {
    let read: serde_json::Value = serde_json::from_slice(&fs::read(identity).ok()?).ok()?;
    read["name"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
}

/// Returns the secret of the node that this machine is already.
fn secret_in(identity: &Path) -> Option<String> {
    let read: serde_json::Value = serde_json::from_slice(&fs::read(identity).ok()?).ok()?;
    read["secret"].as_str().filter(|secret| secret.len() == 32).map(str::to_owned)
}

fn secret_of(hex: &str) -> Result<Secret> {
    let number = u128::from_str_radix(hex, 16).context("read the secret of this machine")?;
    Ok(Secret(number.to_be_bytes()))
}

fn write_private(path: &Path, text: &str) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Returns the wall clock for the leader to compare. It is never 0, which would skip the comparison.
fn clock_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)).max(1)
}

/// Asks the members that the token names, one after another.
async fn enter(token: &Token, asked: wire::Entering) -> Result<wire::Entered, Failure> {
    let connector = Connector::new(Trust::of(vec![token.authority])).reach_within(Duration::from_secs(2));
    let mut last = Problem::invalid("token", "names no member");
    for address in &token.addresses {
        let unreachable = |error: &dyn std::error::Error| {
            let text = format!("cannot reach {address}: {}", proto::chain(error));
            Problem::new(Code::Unavailable, "unreachable", text)
                .hint("is port 7441 open between the machines, and `quorated` running there? With firewalld, allow the service `quorate`")
        };
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|error| unreachable(&error))?.timeout(ATTEMPT);
        let channel = match endpoint.connect_with_connector(connector.clone()).await {
            Ok(channel) => channel,
            Err(error) => {
                last = unreachable(&error);
                continue;
            }
        };
        match AgentsClient::new(channel).enter(asked.clone()).await {
            Ok(entered) => return Ok(entered.into_inner()),
            Err(refusal) => last = Problem::from(&refusal),
        }
        // Another member would say the same.
        if !matches!(last.code, Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled) {
            break;
        }
    }
    Err(last.into())
}

/// Starts the agent where systemd runs. One that runs with an older identity is started again; its containers run on.
fn start_agent(is_new: bool) -> Result<()> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    let units = ["quorate-agent", "quorate-leave", "quorate-awake"];
    let systemctl = |words: &[&str], units: &[&str]| {
        let ended = std::process::Command::new("systemctl").args(words).args(units).status();
        ended.map(|ended| ended.success()).context("start the agent with systemctl")
    };
    let restarted = !is_new || systemctl(&["try-restart"], &units[..1])?;
    if restarted && systemctl(&["enable", "--now", "--quiet"], &units)? {
        return Ok(());
    }
    Err(Problem::new(Code::Internal, "agent-not-started", "systemctl could not start the agent")
        .hint("`journalctl -u quorate-agent` shows why")
        .into())
}
