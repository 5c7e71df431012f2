//! Admits a machine that shows a join token. The machine draws its own secrets and sends their hashes, so that it can
//! ask again, and any leader gives the same answer.

use std::net::IpAddr;

use cluster::command::Done;
use cluster::query::validation::clock_of_new_member;
use cluster::{Command, Generation, JoinRequest, RequestId, WallTime, addresses};
use proto::convert::generation_id;
use proto::convert::request::{join_node, said_as};
use proto::{Problem, v1, wire};
use tonic::Code;

use crate::clock;
use crate::encryption::hosts_of;
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::gateway::{Failure, secret_already_issued, wrong_answer};
use crate::secret::Secret;

/// Works only on the leader.
pub async fn enter(active: &ActiveMember, asked: wire::Entering) -> Result<wire::Entered, Failure> {
    let secret = Secret::from_bytes(&asked.secret).ok_or_else(|| Problem::invalid("secret", "must have 16 bytes"))?;
    let mut join = asked.join.ok_or_else(|| Problem::invalid("join", "is required"))?;
    join.token = secret.hash().0.to_be_bytes().to_vec().into();
    let join_request = JoinRequest::try_from(join).map_err(Problem::from)?;
    if join_request.member.is_none() && join_request.node.is_none() {
        return Err(Failure::Final(Problem::invalid("join", "asks for neither a member nor a node")));
    }
    let date = active.handle.status().agreed_date.map(|reading| reading.at(clock::lease_clock()));
    if let Some(date) = date.filter(|_| join_request.member.is_some() && asked.clock_ms > 0) {
        clock_of_new_member(WallTime(asked.clock_ms), date).map_err(|apart| {
            let text = format!("the clock of this machine is {apart} that of the cluster");
            Problem::new(Code::FailedPrecondition, "wrong-clock", text).hint(
                "correct the wrong clock, for example with `timedatectl set-ntp true`, or join anyway with --force",
            )
        })?;
    }
    if let Some(state) = &active.handle.view().state
        && let Some(new) = join_request.member.as_ref().filter(|new| is_loopback(&new.peer_address))
        && !state.members().any(|member| is_loopback(&member.peer_address))
    {
        let text = format!("the other members cannot reach this machine at {}", new.peer_address);
        let hint = "name its address with --address, and let `quorated` listen there";
        return Err(Problem::new(Code::FailedPrecondition, "loopback-address", text).hint(hint).into());
    }
    let applied = active.handle.propose(None, Command::Join(Box::new(join_request.clone()))).await?;
    if let Err(refusal) = applied.outcome {
        let problem = error::refused(&refusal, said_as, &active.handle.view());
        return Err(Failure::Final(match problem.code {
            Code::AlreadyExists => problem.hint(remedy_for_name(active, &join_request)),
            _ => problem,
        }));
    }
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or(Failure::Moved)?;
    let member = join_request.member.and_then(|new| state.members().find(|member| member.secret == new.secret));
    let node = join_request.node.and_then(|new| state.nodes().find(|node| node.secret == new.secret));
    Ok(wire::Entered {
        cluster: active.credentials.cluster.0.to_be_bytes().to_vec().into(),
        generation: state.generation().number,
        generation_id: generation_id(state.generation()),
        cluster_name: active.admission.cluster_name.clone(),
        member: member.map_or(0, |member| member.id.0),
        node: node.map_or(0, |node| node.id.0),
        members: state
            .members()
            .map(|member| wire::Member { secret: Default::default(), ..(&**member).into() })
            .collect(),
        authorities: state.authorities().certificates.iter().map(|it| it.to_vec().into()).collect(),
    })
}

/// Says what to do about a name that is taken. It never advises removing the node that asks.
fn remedy_for_name(active: &ActiveMember, asked: &JoinRequest) -> String {
    let (view, name) = (active.handle.view(), &asked.name);
    let node = view.state.as_ref().and_then(|state| state.node_named(name));
    let has_member = view.state.iter().any(|state| state.members().any(|member| member.name == *name));
    let is_other_node = node.zip(asked.node.as_ref()).is_some_and(|(known, new)| known.secret != new.secret);
    let remove_member = format!("run `quoratectl cluster remove-member {name}`");
    let if_it_was = match (has_member, is_other_node) {
        (false, false) => return format!("this machine is the node {name} already; join with `--only member`"),
        (true, false) => format!("first {remove_member}"),
        (_, true) => {
            let first = if has_member { format!("{remove_member}, and ") } else { String::new() };
            let admits_members = view.state.iter().any(|state| state.has_level(cluster::level::WAYS_BACK));
            let (only, members) = match (asked.member.is_some(), admits_members) {
                (false, _) => ("", ""),
                (true, true) => ("", " --members 1"),
                (true, false) => ("`--only node` and ", ""),
            };
            format!(
                "{first}join with {only}a token from `quoratectl cluster join-token --for {name}{members}`, which keeps its data"
            )
        }
    };
    format!("if this machine was {name} before, {if_it_was}; otherwise give another name with `--as`")
}

fn is_loopback(address: &str) -> bool {
    hosts_of(address).all(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

/// Registers a machine. Works only on the leader.
pub async fn join(active: &ActiveMember, id: RequestId, asked: v1::JoinRequest) -> Result<v1::JoinReply, Failure> {
    let secret = active.secrets.for_request(id);
    let command: Command = join_node(asked, secret.hash()).map_err(Problem::from)?;
    let applied = active.handle.propose(Some(id), command).await?;
    let node = match applied.outcome {
        Ok(Done::Node(node)) => node,
        Ok(_) => return Err(wrong_answer()),
        Err(refusal) => return Err(Failure::Final(error::refused(&refusal, said_as, &active.handle.view()))),
    };
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or(Failure::Moved)?;
    let secret = match state.node(node) {
        Some(known) if known.secret == secret.hash() => secret,
        known => return Err(secret_already_issued("node", known.map(|known| &known.name), "node remove", "join")),
    };
    Ok(v1::JoinReply {
        node: node.to_string(),
        secret: secret.hex(),
        cluster_id: state.cluster().to_string(),
        generation: state.generation().number,
        generation_id: generation_text(state.generation()),
        members: state.members().flat_map(|member| addresses(&member.peer_address)).map(str::to_owned).collect(),
        revision: applied.revision.0,
        authorities: state.authorities().certificates.iter().map(|it| it.to_vec()).collect(),
    })
}

/// Formats the id of a generation; empty if none was drawn.
pub fn generation_text(generation: Generation) -> String {
    if generation.id == 0 { String::new() } else { format!("{:032x}", generation.id) }
}
