//! Says what an update does next. The leader asks again and again and carries the answer out, so a new leader goes on
//! where the last one was. See docs/updates.md.

use std::sync::Arc;

use crate::groups::is_ready;
use crate::model::alarm::{Alarm, AlarmKind};
use crate::model::container::{Container, Desired, Observed, Order};
use crate::model::ids::{BootId, Name, NodeId, Revision};
use crate::model::node::{Intent, Node};
use crate::model::time::{Span, WallTime};
use crate::model::update::{NodeUpdate, Update, UpdateCommand, UpdateStatus, UpdateStep};
use crate::names::Names as _;
use crate::planner::{drain_blockers, next_return};
use crate::services::{BackendStatus, backend_status};
use crate::state::State;

/// Time for which a drain waits although nothing can move. A node may be about to report.
const BLOCKED_FOR: Span = Span::seconds(10);
/// Least time after a program or reboot. A program that restarts a service may end before the service does.
const SETTLES_FOR: Span = Span::seconds(2);

/// Facts about an update that only the leader has.
#[derive(Clone, Debug, Default)]
pub struct LeaderView {
    /// The member that leads, if another voter could. Its node has the same name.
    pub leader: Option<Name>,
    /// A voter that is out of reach, or lacks entries.
    pub member_behind: Option<Name>,
    /// A node that is silent.
    pub suspect: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    Propose(UpdateCommand),
    /// Ask the node about this run of its program, which starts it if it is new. See [`after_program`].
    RunProgram {
        node: NodeId,
        run: Revision,
    },
    /// Ask the node to end this boot.
    Reboot {
        node: NodeId,
        run: Revision,
        boot: BootId,
    },
    HandOverLeadership,
    /// Words after "waits for".
    Wait(String),
}

impl Next {
    /// Returns the words after "waits for".
    pub fn awaited(&self, state: &State) -> String {
        match self {
            Next::Propose(_) => String::new(),
            Next::RunProgram { node, .. } => format!("the end of the update program on {}", state.node_name(*node)),
            Next::Reboot { node, .. } => format!("the reboot of {}", state.node_name(*node)),
            Next::HandOverLeadership => "another member to take over the leadership".to_owned(),
            Next::Wait(what) => what.clone(),
        }
    }
}

/// Returns the next step; `None` if no update takes steps.
pub fn next(state: &State, view: &LeaderView, now: WallTime) -> Option<Next> {
    let update = state.updates().current.as_ref()?;
    if state.shutdown().is_some_and(|it| it.cause != crate::ShutdownCause::AllNodesLeave) {
        return update.status.is_active().then(|| Next::Wait("the cluster to resume".to_owned()));
    }
    let leads = |part: &NodeUpdate| state.node(part.node).is_some_and(|node| Some(&node.name) == view.leader.as_ref());
    let waiting = state.updates().nodes.values().filter(|it| it.step == UpdateStep::Waiting);
    // A node that has failed before comes first, because its containers may be elsewhere.
    let first = waiting
        .filter(|_| update.status == UpdateStatus::Running)
        .min_by_key(|it| (it.entered == update.begun, leads(it)));
    let part = state.node_update().or(first)?;
    let next = match state.node(part.node) {
        None => advance(part, UpdateStep::Done),
        Some(node) => match step(state, update, part, node, view, now) {
            Next::Propose(_) if part.step == UpdateStep::Waiting && leads(part) => Next::HandOverLeadership,
            next => next,
        },
    };
    if matches!(next, Next::Propose(_)) || update.since.is_within(update.options.step_max, now) {
        return Some(next);
    }
    Some(fail(part, format!("after {} it still waits for {}", update.options.step_max, next.awaited(state))))
}

fn step(state: &State, update: &Update, part: &NodeUpdate, node: &Node, view: &LeaderView, now: WallTime) -> Next {
    let when_well = |to| unsettled(state, update, view).map_or_else(|| advance(part, to), Next::Wait);
    let name = &node.name;
    match part.step {
        UpdateStep::Waiting => when_well(UpdateStep::Program),
        UpdateStep::Program => Next::RunProgram { node: node.id, run: part.entered },
        // The program may have ended a member or an agent, and a reboot takes another away.
        UpdateStep::Draining => {
            drain(state, update, part, node, now).unwrap_or_else(|| when_well(UpdateStep::Rebooting))
        }
        UpdateStep::Rebooting => match part.boot.filter(|boot| node.health.boot() == Some(*boot)) {
            Some(boot) if node.up().is_some() => Next::Reboot { node: node.id, run: part.entered, boot },
            None if node.up().is_some() => advance(part, UpdateStep::Settling),
            _ => Next::Wait(format!("{name} to come back with a new boot id")),
        },
        UpdateStep::Settling if update.since.is_within(SETTLES_FOR, now) => Next::Wait(format!("{name} to settle")),
        UpdateStep::Settling if part.had.is_empty() => when_well(UpdateStep::Done),
        UpdateStep::Settling => when_well(UpdateStep::Returning),
        UpdateStep::Returning | UpdateStep::Done | UpdateStep::Failed => match next_return(state, now) {
            Some(container) => Next::Wait(format!("{container} to return to {name}")),
            None => when_well(UpdateStep::Done),
        },
    }
}

/// `None` once the node may reboot.
fn drain(state: &State, update: &Update, part: &NodeUpdate, node: &Node, now: WallTime) -> Option<Next> {
    let (name, left) = (&node.name, state.claim_count(node.id));
    if matches!(node.intent, Intent::Schedulable | Intent::Cordoned) {
        return Some(fail(part, format!("an operator has ended the drain of {name}")));
    }
    let blockers: Vec<_> = drain_blockers(state, node.id).into_iter().filter(|it| !it.remedy.is_empty()).collect();
    match blockers.first() {
        _ if left == 0 => None,
        Some(_)
            if blockers.len() >= left && update.options.stop_blocked && !update.since.is_within(BLOCKED_FOR, now) =>
        {
            None
        }
        Some(first) if blockers.len() >= left && !update.since.is_within(BLOCKED_FOR, now) => Some(fail(
            part,
            format!("{} cannot leave: {}; `--stop-blocked` stops it for the reboot", first.container, first.text),
        )),
        _ => Some(Next::Wait(format!("the drain of {name}, which has {left} left"))),
    }
}

/// Returns what the cluster lacks to be as well as before the update, as words after "waits for".
fn unsettled(state: &State, update: &Update, view: &LeaderView) -> Option<String> {
    let member = || view.member_behind.as_ref().map(|member| format!("member {member}"));
    let is_away = |node: &&Arc<Node>| {
        let has_reported = state.node_report(node.id).is_some_and(|kept| node.up() == Some(kept.incarnation));
        !has_reported || view.suspect == Some(node.id)
    };
    let nodes = || state.updates().nodes.keys().filter_map(|node| state.node(*node));
    let node = || nodes().find(is_away).map(|node| format!("node {}", node.name));
    let mirror = || state.mirrors().find(|it| !it.is_whole()).map(|it| format!("the copies on storage {}", it.storage));
    let was_well = |it: &&Arc<Container>| it.created < update.begun && update.unwell.binary_search(&it.id).is_err();
    let container =
        || state.containers().filter(was_well).find_map(|it| container_fault(state, it, Some(update.begun)));
    member().or_else(node).or_else(mirror).or_else(container)
}

/// Returns what `container` lacks, as words after "waits for". If it was started `after` that revision, its probes must
/// have passed.
pub(crate) fn container_fault(state: &State, container: &Container, after: Option<Revision>) -> Option<String> {
    if container.desired != Desired::Running || container.spec.backup.is_drill {
        return None;
    }
    let name = &container.spec.name;
    let status =
        state.status(container.id).filter(|it| it.epoch == container.epoch && it.observed == Observed::Running);
    let is_placed = |held: &&crate::Assignment| {
        held.order == Order::Run && state.shared_group_of(container).is_none_or(|group| group.node == Some(held.node))
    };
    let Some((held, status)) = container.assignment().filter(is_placed).zip(status) else {
        return Some(format!("{name} to run"));
    };
    let tells = state.node_report(held.node).is_some_and(|kept| kept.report.feature_level >= crate::level::UPDATES);
    let is_new = after.is_some_and(|after| held.since > after) && tells;
    if status.unready.is_some() || is_new && !is_ready(state, container) {
        return Some(format!("the probes of {name}"));
    }
    let mut services = container.spec.services.iter().filter_map(|part| state.service(&part.service));
    let missed =
        services.find(|service| matches!(backend_status(state, service, container), BackendStatus::Unready(_)));
    missed.map(|service| format!("{name} to answer for service {}", service.name))
}

/// The end of an update program.
#[derive(Clone, Debug)]
pub struct ProgramEnd {
    /// Empty if it has succeeded.
    pub fault: String,
    pub output: String,
    pub is_reboot_due: bool,
}

/// Returns the command that follows the run of a program.
pub fn after_program(state: &State, node: NodeId, run: Revision, end: &ProgramEnd) -> UpdateCommand {
    let start = end.output.ceil_char_boundary(end.output.len().saturating_sub(NodeUpdate::OUTPUT_MAX));
    let output = Some(end.output[start..].into());
    if !end.fault.is_empty() {
        return UpdateCommand::Fail { node, entered: run, fault: one_line(&end.fault), output };
    }
    let reboots = end.is_reboot_due || state.updates().current.as_ref().is_some_and(|it| it.options.always_reboot);
    let to = if reboots { UpdateStep::Draining } else { UpdateStep::Settling };
    UpdateCommand::Advance { node, entered: run, to, output }
}

/// Makes `text` fit a reason in the log.
pub fn one_line(text: &str) -> Arc<str> {
    let line = text.replace(char::is_control, " ");
    line[..line.floor_char_boundary(1_000)].into()
}

fn advance(part: &NodeUpdate, to: UpdateStep) -> Next {
    Next::Propose(UpdateCommand::Advance { node: part.node, entered: part.entered, to, output: None })
}

fn fail(part: &NodeUpdate, fault: String) -> Next {
    Next::Propose(UpdateCommand::Fail { node: part.node, entered: part.entered, fault: one_line(&fault), output: None })
}

/// Returns the alarm of an update that has failed, until it is resumed or aborted.
pub fn alarm(state: &State) -> Option<Alarm> {
    let update = state.updates().current.as_ref().filter(|update| update.status == UpdateStatus::Failed)?;
    let failed = state.updates().nodes.values().find(|it| it.step == UpdateStep::Failed)?;
    Some(AlarmKind::UPDATE_FAILED.in_general(format!(
        "the update has failed at {}: {}; `quoratectl cluster update --resume` tries again, `--abort` gives up",
        state.node_name(failed.node),
        update.fault
    )))
}
