//! `reconnect`: tells the member and the agent of this machine where the members are, after their addresses have changed.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use proto::v1;

use crate::access::{Access, SOCKET};
use crate::args;
use crate::client::Client;
use crate::errors::CliError;
use crate::session::Session;

const AGENT_SOCKET: &str = "/run/quorate/agent/agent.sock";
const PEER_PORT: u16 = 7441;
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(
    after_help = "Run this as root on each machine. It needs no majority and loses nothing, and a second run does no \
                        harm.\n\nExample:\n  quoratectl reconnect 10.5.0.1 10.5.0.2 10.5.0.3"
)]
pub struct Reconnect {
    /// Present addresses of the members, in any order [default port: 7441]
    #[arg(value_name = "HOST[:PORT]", value_parser = member_address, value_delimiter = ',')]
    addresses: Vec<String>,
    /// Host name or address at which the others reach this machine [default: that of its route to them]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// This machine has other network cards than the one that joined, and replaces it. Never give this on a clone
    #[arg(long)]
    new_hardware: bool,
    /// Socket of the member on this machine
    #[arg(long, value_name = "PATH", env = "QUORATE_SOCKET", default_value = SOCKET, hide = true)]
    socket: PathBuf,
    /// Socket of the agent on this machine
    #[arg(long, value_name = "PATH", default_value = AGENT_SOCKET, hide = true)]
    agent_socket: PathBuf,
}

pub async fn run(session: &Session, asked: Reconnect) -> Result<()> {
    let reply = tell_member(session, &asked).await?;
    let own = reply.iter().flat_map(|reply| reply.peer_address.split(','));
    let addresses: Vec<&str> = asked.addresses.iter().map(String::as_str).chain(own).collect();
    let has_agent = tell_agent(&asked.agent_socket, &addresses, asked.new_hardware)?;
    if reply.is_none() && !has_agent {
        let next = "run this as root; if the services are stopped, start `quorated` and `quorate-agent` first";
        return Err(CliError::refused("no member and no agent of a cluster answers on this machine", next).into());
    }
    let reply = reply.unwrap_or_default();
    session.print("ReconnectReply", &reply, || {
        let own = match &*reply.member {
            "" => "no member runs on this machine; if it has one, start `quorated` and run this again".to_owned(),
            member => format!("member {member} is at {}", reply.peer_address),
        };
        let others = reply.answers.iter().filter(|it| it.member != reply.member).map(|it| match &*it.fault {
            "" => format!("found member {} at {}", it.member, it.address),
            fault => format!("no member answers at {} yet ({fault}); run this command there too, and give the port for members, not that of the API", it.address),
        });
        let agent = has_agent.then(|| "the agent looks for the members at these addresses".to_owned());
        let next = "`quoratectl status` shows when the cluster is back".to_owned();
        [own].into_iter().chain(others).chain(agent).chain([next]).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}

/// Returns `None` on a machine that is no member.
async fn tell_member(session: &Session, asked: &Reconnect) -> Result<Option<v1::ReconnectReply>> {
    if UnixStream::connect(&asked.socket).is_err() {
        return Ok(None);
    }
    let member = Client::new(Access::local(asked.socket.clone()), session.client.within());
    let status = member.ask(v1::StatusRequest {}).await.context("ask the member on this machine")?;
    if matches!(status.standing(), v1::MemberStanding::Empty | v1::MemberStanding::Removed) {
        return Ok(None);
    }
    let request = v1::ReconnectRequest {
        request_id: String::new(),
        addresses: asked.addresses.clone(),
        host: asked.address.clone().unwrap_or_default(),
        new_hardware: asked.new_hardware,
    };
    member.ask(request).await.map(Some).context("reconnect the member on this machine")
}

/// Returns whether an agent runs on this machine.
fn tell_agent(socket: &Path, addresses: &[&str], is_new_hardware: bool) -> Result<bool> {
    let Ok(mut stream) = UnixStream::connect(socket) else { return Ok(false) };
    let option = if is_new_hardware { " new-hardware" } else { "" };
    let mut answer = String::new();
    (stream.set_read_timeout(Some(ANSWER_WITHIN)))
        .and_then(|()| writeln!(stream, "reconnect{option} {}", addresses.join(" ")))
        .and_then(|()| BufReader::new(stream).read_line(&mut answer))
        .context("reconnect the agent on this machine")?;
    match answer.trim() {
        "done" => Ok(true),
        "not-saved" => {
            let problem = "the agent uses the addresses, but cannot save them for its next start";
            Err(CliError::refused(problem, "free some space in /var/lib/quorate, and run this command again").into())
        }
        "copy" => {
            Err(CliError::refused(tls::Fingerprint::text_of_a_copy(), "a clone needs an empty /var/lib/quorate").into())
        }
        _ => {
            let next = "restart it with `systemctl restart quorate-agent`; its containers keep running";
            Err(CliError::refused("the agent on this machine is of an older version", next).into())
        }
    }
}

fn member_address(text: &str) -> Result<String, String> {
    match text.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Ok(SocketAddr::new(address, PEER_PORT).to_string()),
        Err(_) if text.contains(':') => args::address(text.trim()),
        Err(_) => args::address(&format!("{}:{PEER_PORT}", text.trim())),
    }
}
