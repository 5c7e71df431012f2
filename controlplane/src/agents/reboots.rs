//! Reboots and shutdowns of nodes: asks an agent to reboot its machine, and answers one whose machine is going down.

use std::sync::Arc;
use std::time::Duration;

use cluster::planner::{self, Leave};
use cluster::{NodeId, Span, State};
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, v1};
use tonic::Code;

use super::tasks;
use crate::clock;
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;

/// Interval at which the drain of a shutdown is looked at.
const LOOK: Duration = Duration::from_millis(200);

pub async fn reboot(active: Arc<ActiveMember>, asked: v1::RebootRequest) -> Result<v1::Change, Failure> {
    let state = active.handle.read().await?;
    let node = request::node(&state, "node", &asked.node).map_err(Problem::from)?;
    let name = &node.name;
    if node.work.reboot_until.is_none() {
        let problem = Problem::new(Code::FailedPrecondition, "wrong-state", format!("no reboot of {name} is expected"));
        return Err(problem.hint("call `ExpectReboot` first").into());
    }
    crate::rpc::audit::record(&active, None, &format!("reboot of {name}")).await?;
    let mut awaited = tasks::ask_one(&active, node, agent_task::What::Reboot(wire::Nothing {})).await?;
    match awaited.next().await {
        Some(Report::Rebooting(_)) => Ok(v1::Change { revision: state.revision().0, ..Default::default() }),
        Some(Report::Failed(failed)) => {
            Err(Problem::new(Code::FailedPrecondition, failed.reason, format!("{name}: {}", failed.text)).into())
        }
        Some(_) => Err(tasks::off_topic(name).into()),
        None => Err(tasks::session_over(name).into()),
    }
}

/// Notes that `node` leaves, drains it or keeps its places, as its agent asks, and tells it when to go. It is also told if
/// that is refused: a shutdown does not wait. After a change of leader the agent asks the next one.
pub async fn shutting_down(active: Arc<ActiveMember>, node: NodeId, asked: wire::ShuttingDown) {
    let (began, view) = (clock::lease_clock(), active.handle.view());
    let is_ours = || active.sessions.has(node) && active.handle.view().leads;
    let millis = |millis: u64| (millis > 0).then_some(Span(millis.saturating_mul(1_000_000)));
    let leave = match millis(asked.back_within_ms) {
        _ if asked.at_once => Leave::AtOnce,
        Some(within) => Leave::Stay { within },
        None => Leave::Drain,
    };
    for command in view.state.iter().flat_map(|state| planner::begin_leaving(state, node, leave)).collect::<Vec<_>>() {
        // A leader takes no proposals while it hands its leadership over, and that may fail.
        while active.handle.propose(None, command.clone()).await.is_err() && is_ours() {
            tokio::time::sleep(LOOK).await;
        }
    }
    tracing::info!(%node, ?leave, "a node is being shut down");
    let drain_max = millis(asked.drain_within_ms).unwrap_or(Span(u64::MAX));
    while is_ours() && !asked.at_once {
        let (view, waited) = (active.handle.view(), clock::lease_clock().since(began));
        let may_leave = |it: &State| planner::may_leave(it, node, (waited, drain_max), clock::cluster_time(it));
        if view.state.as_ref().is_none_or(may_leave) && active.sessions.ask_to_leave(node) {
            return;
        }
        tokio::time::sleep(LOOK).await;
    }
}
