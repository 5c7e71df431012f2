//! Tasks that agents carry out for streaming calls: chooses the node and passes its messages to the caller, through
//! whichever member the call came. Cancelling the call cancels the task. A change of leader ends the stream with an
//! error that may be repeated.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cluster::{Name, Node, NodeId, State};
use prost::Message;
use proto::Problem;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Response, Status};

use crate::agent_sessions::{Awaited, DispatchError};
use crate::clock;
use crate::member::ActiveMember;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, leader, onward_refused, without_leader};

/// Maximum number of messages that wait for a slow caller.
pub const QUEUE: usize = 16;
/// Time within which all live agents connect to a new leader.
const MEETING: Duration = Duration::from_secs(3);
/// Time within which an agent reconnects after its session broke.
const RETURN: Duration = Duration::from_millis(500);

pub type Replies<R> = Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>;

/// Serves a call by `here` if this member leads, else passes it on to the one that does.
pub async fn lasting<Q, R, Here>(
    gateway: &Gateway,
    context: CallContext,
    path: &'static str,
    request: Q,
    here: impl FnOnce(Arc<ActiveMember>, Q, OwnedSemaphorePermit) -> Here,
) -> Result<Response<Replies<R>>, Status>
where
    Q: Message,
    R: Message + Default + Send + 'static,
    Here: Future<Output = Result<Replies<R>, Failure>>,
{
    let place = gateway.streams().enter().map_err(status)?;
    let active = gateway.active().map_err(status)?;
    let view = active.handle.view();
    if view.leads {
        let asked = Arc::clone(&active);
        let begun = tokio::time::timeout_at(context.deadline, here(active, request, place)).await;
        let begun =
            begun.map_err(|_| error::deadline()).and_then(|begun| begun.map_err(|failure| told(&asked, failure)));
        return begun.map(Response::new).map_err(status);
    }
    let Some(leader) = leader(&view).filter(|_| !context.passed_on) else {
        return Err(status(without_leader(&view)));
    };
    let channel = gateway.connection(&leader.api_address).map_err(status)?;
    let replies = context.server_streaming(channel, path, &request).await.map_err(onward_refused)?;
    let held = replies.into_inner().map(move |reply| {
        let _held = &place;
        reply
    });
    Ok(Response::new(Box::pin(held) as Replies<R>))
}

/// Converts a failure for a caller whose call is not repeated here, and names the leader to ask instead.
pub fn told(active: &ActiveMember, failure: Failure) -> Problem {
    match failure {
        Failure::Final(problem) => problem,
        Failure::Moved => without_leader(&active.handle.view()),
        Failure::Unknown => error::failed(&replica::ProposeError::Lost, None),
    }
}

/// Waits for the agent of one of `nodes`, if one should be connected: a new leader must not report agents as gone that
/// have yet to connect. Errs if this member stops leading. If no agent came in time, the caller notices that when it
/// asks.
pub async fn meet<'n>(active: &ActiveMember, nodes: impl IntoIterator<Item = &'n Node>) -> Result<(), Problem> {
    let mut views = active.handle.views();
    let view = Arc::clone(&views.borrow());
    let is_up = |node: NodeId| view.state.as_ref().and_then(|state| state.node(node)?.up()).is_some();
    let living: Vec<NodeId> = nodes.into_iter().map(|node| node.id).filter(|node| is_up(*node)).collect();
    if living.is_empty() {
        return Ok(());
    }
    let led_for = view.led_since.map_or(MEETING, |since| Duration::from_nanos(clock::lease_clock().since(since).0));
    let patience = MEETING.saturating_sub(led_for).max(RETURN);
    // Drop the returned value at once: it would block the next update of the view.
    let leads_no_more = async { drop(views.wait_for(|view| !view.leads).await) };
    tokio::select! {
        biased;
        _ = timeout(patience, active.sessions.one_of(&living)) => Ok(()),
        () = leads_no_more => Err(error::not_leader(leader(&active.handle.view()))),
    }
}

/// Gives a task to the agent of `node`.
pub async fn ask_one(active: &ActiveMember, node: &Node, what: agent_task::What) -> Result<Awaited, Problem> {
    meet(active, [node]).await?;
    active.sessions.send_task(node.id, what).map_err(|why| dispatch_failed(why, &node.name))
}

/// Gives a task to `node`, or to the first connected node that accepts new work. Returns the node.
pub async fn ask(
    active: &ActiveMember,
    state: &State,
    node: Option<&Arc<Node>>,
    what: impl Fn() -> agent_task::What,
) -> Result<(Arc<Node>, Awaited), Problem> {
    if let Some(node) = node {
        return Ok((Arc::clone(node), ask_one(active, node, what()).await?));
    }
    let mut candidates: Vec<&Arc<Node>> = state.nodes().filter(|node| node.accepts_new_work()).collect();
    candidates.sort_by_key(|node| node.id);
    meet(active, candidates.iter().map(|node| &***node)).await?;
    let mut last = None;
    for node in candidates {
        match active.sessions.send_task(node.id, what()) {
            Ok(awaited) => return Ok((Arc::clone(node), awaited)),
            Err(DispatchError::NoSession) => {}
            Err(why) => last = Some(dispatch_failed(why, &node.name)),
        }
    }
    Err(last.unwrap_or_else(|| {
        Problem::new(Code::FailedPrecondition, "no-node", "no node is up, schedulable and connected to the leader")
            .hint("`quoratectl node list` shows the nodes")
    }))
}

/// As [`ask`], for a task with one answer. Returns the name of the node with it.
pub async fn answer(
    active: &ActiveMember,
    state: &State,
    node: Option<&Arc<Node>>,
    what: impl Fn() -> agent_task::What,
) -> Result<(Name, Report), Problem> {
    let (node, awaited) = ask(active, state, node, what).await?;
    Ok((node.name.clone(), last_report(&node.name, awaited, drop).await?))
}

/// Waits for the result of a task, and passes its progress on. Dropping the future cancels the task.
pub async fn last_report(
    node: &Name,
    awaited: Awaited,
    on_progress: impl Fn(wire::TaskProgress),
) -> Result<Report, Problem> {
    match last_word(node, awaited, on_progress).await? {
        Report::Failed(failed) => Err(failed_there(node, failed)),
        report => Ok(report),
    }
}

/// The same, but a failure on the node is a report like any other.
pub async fn last_word(
    node: &Name,
    mut awaited: Awaited,
    on_progress: impl Fn(wire::TaskProgress),
) -> Result<Report, Problem> {
    loop {
        match awaited.next().await.ok_or_else(|| session_over(node))? {
            Report::Progress(progress) => on_progress(progress),
            report => return Ok(report),
        }
    }
}

/// Error for a node that could not be given the task.
pub fn dispatch_failed(why: DispatchError, node: &Name) -> Problem {
    match why {
        DispatchError::NoSession => {
            let text = format!("the agent of {node} is not connected to the leader");
            Problem::new(Code::FailedPrecondition, "no-session", text).at("node")
        }
        DispatchError::Busy => {
            let text = format!("too many tasks wait for the agent of {node}");
            Problem::new(Code::ResourceExhausted, "overloaded", text)
        }
        DispatchError::TooOld => {
            let text = format!("the agent of {node} runs an older version that does not know this task");
            Problem::new(Code::FailedPrecondition, "agent-too-old", text).at("node").hint("upgrade that agent first")
        }
    }
}

/// Error for a task whose session ended first.
pub fn session_over(node: &Name) -> Problem {
    let text = format!("the session with {node} ended before the task was done");
    Problem::new(Code::Unavailable, "errand-lost", text).hint("repeat the command; finished work is not done again")
}

/// Error for an answer that does not fit the task.
pub fn off_topic(node: &Name) -> Problem {
    Problem::new(Code::Internal, "internal", format!("{node} sent an answer that does not fit the task"))
}

/// Converts the failure that a node reported.
pub fn failed_there(node: &Name, failed: wire::TaskFailed) -> Problem {
    let code = match failed.reason.as_str() {
        "called-off" => Code::Aborted,
        "no-such-backup" | "no-such-alias" => Code::NotFound,
        "backup-failed" | "interrupted" => Code::FailedPrecondition,
        "busy" => Code::ResourceExhausted,
        "download-failed" | "dhcp-failed" | "storage-failed" | "registry-failed" | "no-room" | "not-running"
        | "no-console" => Code::FailedPrecondition,
        _ => Code::InvalidArgument,
    };
    let without_console = failed.reason == "no-console";
    let problem = Problem::new(code, failed.reason, format!("{node}: {}", failed.text));
    let problem = if failed.field.is_empty() { problem } else { problem.at(failed.field) };
    match without_console {
        true => {
            problem.hint("use `quoratectl container exec` for a shell and `quoratectl container logs` for its output")
        }
        false => problem,
    }
}
