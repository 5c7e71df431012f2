//! How a cluster begins, how machines get in, and how it moves to encryption.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use proto::v1;

use crate::args::{self, Profile};
use crate::client::Failure;
use crate::commands::join::Machine;
use crate::output::{count, dash, table, utc};
use crate::session::Session;

/// Number of machines that the token of a new cluster admits: with the first one they are three.
const OTHERS: u32 = 2;

#[derive(Args)]
pub struct JoinToken {
    /// How many machines may join as members and nodes [default: 1]
    #[arg(long, value_name = "NUMBER")]
    members: Option<u32>,
    /// How many machines may join as nodes only
    #[arg(long, value_name = "NUMBER")]
    nodes: Option<u32>,
    /// Time until the token expires
    #[arg(long, value_name = "TIME", value_parser = args::span, default_value = "1h")]
    expires: Duration,
    /// Let this node join again with its copies of mirrors, after a reinstallation or a CA rotation that it has missed.
    /// With --members 1 it becomes a member too
    #[arg(long = "for", value_name = "NODE", conflicts_with = "nodes")]
    for_node: Option<String>,
}

#[derive(Args)]
pub struct Secure {
    /// Refuse unencrypted connections and older CAs from now on
    #[arg(long)]
    finish: bool,
    /// Only list the members and nodes that have not moved to the new CA yet
    #[arg(long, alias = "plan", conflicts_with = "finish")]
    dry_run: bool,
}

pub async fn init(
    session: &Session,
    name: String,
    profile: Profile,
    member_only: bool,
    machine: &Machine,
) -> Result<()> {
    session.ensure_one_server("the first member")?;
    let lease_profile = profile.message() as i32;
    // Elsewhere the member is named by its configuration.
    let member = if session.is_local() { machine.name() } else { String::new() };
    let request =
        v1::InitRequest { request_id: String::new(), name: name.clone(), lease_profile, host: machine.host(), member };
    let reply = match session.client.ask(request).await {
        Ok(reply) => reply,
        // A second run on the machine of a member, as tools for many machines do it, changes nothing.
        Err(failure) if session.is_local() && &*failure.problem().reason == "has-cluster" => {
            if !member_only && !machine.is_node() {
                // The first run was interrupted.
                become_node(session, machine).await?;
            }
            let status = session.client.ask(v1::StatusRequest {}).await.context("ask for the status")?;
            session.print("StatusReply", &status, || {
                format!(
                    "this machine is in cluster {} already; `quoratectl cluster join-token` prints the line for others",
                    status.cluster_name
                )
            });
            return Ok(());
        }
        Err(failure) => return Err(failure).context("create a cluster"),
    };
    let token = if session.is_local() { begin_encrypted(session, member_only, machine).await? } else { None };
    session.print("InitReply", &reply, || match &token {
        Some(token) => format!(
            "cluster {name} ({}) has its first member\nnext: on each of the other machines, within an hour:\n\n  sudo quoratectl join \
             {token}\n",
            reply.cluster_id
        ),
        None => format!(
            "cluster {name} ({}) has its first member @m{}\nnext: add two more members with `quoratectl cluster add-member … --enrol`, so that the \
             cluster survives the loss of one",
            reply.cluster_id, reply.member
        ),
    });
    Ok(())
}

/// Makes this machine a node, and returns the token for the others. `None` in a cluster without encryption.
async fn begin_encrypted(session: &Session, member_only: bool, machine: &Machine) -> Result<Option<String>> {
    let authorities = session.client.ask(v1::AuthoritiesRequest {}).await.context("ask for the CA certificates")?;
    if authorities.authorities.is_empty() {
        return Ok(None);
    }
    if !member_only {
        become_node(session, machine).await?;
    }
    let request = v1::CreateJoinTokenRequest { members: OTHERS, ..v1::CreateJoinTokenRequest::default() };
    let made = session.client.ask(request).await.context("create the token for the other machines")?;
    Ok(Some(made.token))
}

async fn become_node(session: &Session, machine: &Machine) -> Result<()> {
    let name = machine.name();
    let joined = session.client.ask(machine.node(&name)).await.with_context(|| format!("make {name} a node"))?;
    machine.write_identity(&name, &joined)?;
    Ok(())
}

pub async fn join_token(session: &Session, asked: JoinToken) -> Result<()> {
    let JoinToken { members, nodes, expires, for_node } = asked;
    let only_nodes = nodes.is_some() || for_node.is_some();
    let request = v1::CreateJoinTokenRequest {
        request_id: String::new(),
        members: members.unwrap_or(u32::from(!only_nodes)),
        nodes: nodes.unwrap_or(0),
        expires_ms: u64::try_from(expires.as_millis()).unwrap_or(u64::MAX),
        for_node: for_node.unwrap_or_default(),
    };
    let reply = session.client.ask(request).await.context("create a join token")?;
    // The token alone, so that scripts can pass it on.
    session.print("CreateJoinTokenReply", &reply, || reply.token.clone());
    Ok(())
}

pub async fn join_tokens(session: &Session) -> Result<()> {
    let reply = session.client.ask(v1::ListJoinTokensRequest::default()).await.context("list the join tokens")?;
    session.print("ListJoinTokensReply", &reply, || {
        let rows = reply.tokens.iter().map(|token| {
            let (members, nodes) = (token.members.to_string(), token.nodes.to_string());
            vec![token.id.clone(), members, nodes, dash(&token.for_node), utc(token.expires_unix_ms)]
        });
        table(&["token", "members", "nodes", "for", "expires"], rows)
    });
    Ok(())
}

pub async fn ca(session: &Session) -> Result<()> {
    let reply = session.client.ask(v1::AuthoritiesRequest {}).await.context("ask for the certificates")?;
    session.print("AuthoritiesReply", &reply, || match reply.authorities.is_empty() {
        true => "this cluster has no encryption; `quoratectl cluster secure` turns it on".to_owned(),
        false => {
            reply.authorities.iter().map(|authority| &*authority.certificate).collect::<String>().trim_end().to_owned()
        }
    });
    Ok(())
}

pub async fn secure(session: &Session, asked: Secure) -> Result<()> {
    let Secure { finish, dry_run } = asked;
    let request = v1::SecureRequest { request_id: String::new(), finish, dry_run };
    let reply: Result<v1::SecureReply, Failure> = session.client.ask(request).await;
    let reply = reply.context("move the cluster to encryption")?;
    session.print("SecureReply", &reply, || moved(&reply));
    Ok(())
}

fn moved(reply: &v1::SecureReply) -> String {
    if reply.authority.is_empty() {
        return "this cluster has no encryption; `quoratectl cluster secure` turns it on".to_owned();
    }
    if reply.finished {
        return "only encrypted connections are accepted".to_owned();
    }
    let mut text = String::new();
    let mut say = |names: &[String], what: &str| {
        if !names.is_empty() {
            let many = count(u32::try_from(names.len()).unwrap_or(u32::MAX), what);
            text.push_str(&format!("{many} not moved yet: {}\n", names.join(", ")));
        }
    };
    say(&reply.members, "member");
    say(&reply.nodes, "node");
    say(&reply.plain_clients, "client");
    match text.is_empty() {
        true => "everybody has moved\nnext: `quoratectl cluster secure --finish` ends connections without encryption"
            .to_owned(),
        false => text + "next: run this again in a moment, until nobody is left",
    }
}
