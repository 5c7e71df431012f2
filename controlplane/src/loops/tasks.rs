//! Carries out one task of the leader's loops. Nothing here decides what comes next.

use std::sync::Arc;
use std::time::Duration;

use cluster::leader::update_steps::ProgramEnd;
use cluster::leader::{Failure, Reply, Task, TaskResult};
use cluster::{Command, ContainerId, Epoch, Name, Names as _, NodeId, Span, State, Tell as _};
use proto::convert::view::definitions;
use proto::wire::agent_task::What;
use proto::wire::task_report::Report;
use proto::{v1, wire};
use replica::{Change, ProposeError};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::agents::usage;
use crate::leader::backups::{attempts, text_of};
use crate::leader::{dhcp, templates};
use crate::member::ActiveMember;
use crate::{clock, notify};

/// Time for an agent to answer an order.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
/// Time for the copy of a template, so that a storage that hangs does not block other copies.
const COPIES_WITHIN: Duration = Duration::from_secs(30 * 60);

/// `state` is the one from which the task was made.
pub(super) async fn carry_out(active: Arc<ActiveMember>, state: State, task: Task) -> TaskResult {
    match task {
        Task::Propose(command) => propose(&active, &state, command).await,
        Task::AddLearner(member) => change_membership(&active, Change::AddLearner(member)).await,
        Task::Promote(member) => change_membership(&active, Change::Promote(member)).await,
        Task::HandOverLeadership => active.handle.transfer_leader(None).await.map(|()| Reply::Done).map_err(failure),
        Task::CopyTemplate { template, storage, node } => {
            copy_template(active, &template, &storage, state.node_name(node)).await
        }
        Task::MeasureCpu(node) => measure_cpu(&active, &state, node).await,
        Task::Lease(request) => dhcp::lease(&active, &state, &request).await.map_err(Failure::Refused),
        Task::Attempt { run, losses, is_new, .. } => {
            let end = attempts::follow(&active, (run, losses), !is_new).await;
            Ok(end.map_or(Reply::Done, |command| Reply::Ended(Box::new(command))))
        }
        Task::EndAttempt { run, losses, node } => {
            attempts::end(&active, (run, losses), node);
            Ok(Reply::Done)
        }
        Task::WriteDefinitions { node, storage, batch } => {
            ask(&active, node, definitions(&state, &storage, &batch)).await
        }
        // The revisions of a recovered cluster may repeat those of the one before.
        Task::RunProgram { node, run } => {
            ask(&active, node, What::RunUpdate(format!("{}-{}", state.generation().number, run.0))).await
        }
        Task::Reboot { node, boot } => {
            ask(&active, node, What::RebootForUpdate(boot.0.to_be_bytes().to_vec().into())).await
        }
        Task::Deliver { channel, message, may_skip } => {
            active.handle.read().await.map_err(failure)?;
            let sent = notify::deliver(&active, &channel, message.as_deref(), may_skip).await;
            sent.map(|()| Reply::Done).map_err(Failure::Refused)
        }
    }
}

async fn propose(active: &ActiveMember, state: &State, command: Command) -> TaskResult {
    let command = match command {
        Command::Notification(command) => Command::Notification(notify::with_reserve(state, command).await),
        command => command,
    };
    let applied = active.handle.propose(None, command).await.map_err(failure)?;
    applied
        .outcome
        .map(|_| Reply::Applied(applied.revision))
        .map_err(|refusal| Failure::Refused(refusal.told(state).to_string()))
}

fn failure(error: ProposeError) -> Failure {
    match error {
        ProposeError::Uncovered(gap) => Failure::Refused(format!("it would use reserved failover capacity: {gap}")),
        ProposeError::Refused(_) | ProposeError::Rejected(_) => Failure::Refused(error.to_string()),
        _ => Failure::Unanswered(error.to_string()),
    }
}

async fn change_membership(active: &ActiveMember, change: Change) -> TaskResult {
    let (Change::AddLearner(member) | Change::Promote(member) | Change::Remove(member)) = change;
    let _coming =
        active.pending_changes.come(member).ok_or_else(|| Failure::Refused("it is being removed".to_owned()))?;
    active.handle.change_membership(change).await.map_err(failure)?;
    info!(replica = %active.handle.id, ?change, "membership changed");
    Ok(Reply::Done)
}

async fn copy_template(active: Arc<ActiveMember>, template: &Name, storage: &Name, node: String) -> TaskResult {
    let claim = format!("supply/{}/{node}/{}", active.handle.id, clock::lease_clock().0);
    let late = |_| Err(format!("not done within {}", Span::seconds(COPIES_WITHIN.as_secs())));
    let copied = timeout(COPIES_WITHIN, templates::replicate(active, claim, template, storage, node.clone())).await;
    let copied = copied
        .unwrap_or_else(late)
        .inspect_err(|error| warn!(%template, %storage, node, error, "could not copy a missing template"));
    copied.map(|was_there| Reply::Copied { was_there }).map_err(Failure::Refused)
}

async fn measure_cpu(active: &ActiveMember, state: &State, node: NodeId) -> TaskResult {
    let node = state.node(node).ok_or_else(|| Failure::Refused("the node was removed".to_owned()))?;
    let used = usage::gather(active, state, Some(node), wire::Measure::default()).await;
    let counter = |used: v1::ContainerUsage| {
        let id = state.container_named(&Name::new(&used.container).ok()?)?.id;
        Some(((id, Epoch(used.epoch)), Span(used.cpu_us) * 1_000))
    };
    Ok(Reply::Cpu(used.containers.into_iter().filter_map(counter).collect()))
}

fn definitions(state: &State, storage: &Name, batch: &[(ContainerId, Option<u128>)]) -> What {
    let text = |id, hash: Option<u128>| {
        hash.and(state.container(id)).map(|it| text_of(&definitions::of_container(state, it, &it.spec)))
    };
    let definitions = batch.iter().map(|(id, hash)| (id.0, text(*id, *hash).unwrap_or_default())).collect();
    What::WriteDefinitions(wire::Definitions { storage: state.storage(storage).map(|it| (&**it).into()), definitions })
}

async fn ask(active: &ActiveMember, node: NodeId, what: What) -> TaskResult {
    let silent = || Failure::Unanswered("the node does not answer".to_owned());
    let mut awaited = active.sessions.send_task(node, what).map_err(|_| silent())?;
    match timeout(ANSWERS_WITHIN, awaited.next()).await.ok().flatten().ok_or_else(silent)? {
        Report::Failed(failed) => Err(Failure::Refused(failed.text)),
        Report::UpdateRun(run) if run.is_over => Ok(Reply::ProgramEnded(ProgramEnd {
            fault: run.fault,
            output: run.output,
            is_reboot_due: run.is_reboot_due,
        })),
        _ => Ok(Reply::Done),
    }
}
