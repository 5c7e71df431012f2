//! Says what an update does next. The leader asks again and again and carries the answer out, so a new leader goes on
//! where the last one was. See docs/operate/maintenance.md.

use std::sync::Arc;

use planted::planted;

use crate::level::READINESS;
use crate::model::container::Container;
use crate::model::ids::{BootId, Name, NodeId, Revision};
use crate::model::mirror::{Mirror, MirrorCopy};
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node};
use crate::model::reason::Reason;
use crate::model::time::{Span, WallTime};
use crate::model::update::{NodeUpdate, Update, UpdateCommand, UpdateStatus, UpdateStep};
use crate::planner::{drain_blockers, kept_down, next_return, node_failures};
use crate::query::failures::unused_failover;
use crate::query::readiness::rechecks;
use crate::query::updates::{
    container_fault, dependencies, is_draining, is_held, is_in_repair, is_tried_again, unproven, watched,
};
use crate::state::State;

/// Time for which a drain waits although nothing can move, or a container needs its node. Another may be about to report.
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
        let wait = || update.status.is_active().then(|| Next::Wait("the cluster to resume".to_owned()));
        return step_to_finish(state).or_else(wait);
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
        Some(node) if part.step == UpdateStep::Waiting && is_in_repair(node) && state.has_level(READINESS) => {
            advance(part, UpdateStep::Done)
        }
        Some(_)
            if !matches!(part.step, UpdateStep::Program | UpdateStep::Rebooting)
                && let Some(fault) = damage(state, update) =>
        {
            fail(state, part, fault)
        }
        Some(node) => match step(state, update, part, node, view, now) {
            Next::Propose(_) if part.step == UpdateStep::Waiting && leads(part) => Next::HandOverLeadership,
            next => next,
        },
    };
    if matches!(next, Next::Propose(_)) {
        return Some(next);
    }
    if let Some(container) = needs_the_node(state, update, part, now) {
        let (container, node) = (container.spec.name.clone(), state.node_name(part.node));
        return Some(fail(state, part, Reason::NeedsNode { container, node }));
    }
    if update.since.is_within(update.options.step_max, now) {
        return Some(next);
    }
    let awaited = Reason::reported(&next.awaited(state)).into();
    Some(fail(state, part, Reason::StepOverdue { limit: update.options.step_max, awaited }))
}

/// Returns the program or reboot that was under way when the cluster was told to shut down, which waits for it.
fn step_to_finish(state: &State) -> Option<Next> {
    let (part, shutdown) = (state.node_update()?, state.shutdown()?);
    let (node, run) = (state.node(part.node).filter(|node| node.up().is_some())?.id, part.entered);
    match part.step {
        UpdateStep::Rebooting if shutdown.rebooting.contains(&node) => {
            Some(Next::Reboot { node, run, boot: part.boot? })
        }
        _ => (crate::query::shutdown::updating_node(state) == Some(node)).then_some(Next::RunProgram { node, run }),
    }
}

/// Returns a container that is down only because the update keeps work away from the node of `part`.
fn needs_the_node<'s>(state: &'s State, update: &Update, part: &NodeUpdate, now: WallTime) -> Option<&'s Container> {
    let is_closed = matches!(part.step, UpdateStep::Draining | UpdateStep::Rebooting);
    let stays_up = state.node(part.node).is_some_and(|node| node.up().is_some() && !state.is_leaving(node));
    if !is_closed || !stays_up || update.since.is_within(BLOCKED_FOR, now) || planted!("update-keeps-its-node") {
        return None;
    }
    // The reboot may repair a container that has failed there all along, and the operator has accepted its stop.
    let may_stop = |it: &Container| {
        update.options.stop_blocked
            && update.unwell.binary_search(&it.id).is_ok()
            && state.status(it.id).is_some_and(|status| status.node == part.node)
    };
    let is_spent = |it: &Container| is_held(it) && unused_failover(state, it).is_none();
    let down = kept_down(state, part, now).into_iter().filter_map(|id| state.container(id));
    down.map(|it| &**it).find(|it| it.job.is_none() && !it.spec.backup.is_drill && !is_spent(it) && !may_stop(it))
}

fn step(state: &State, update: &Update, part: &NodeUpdate, node: &Node, view: &LeaderView, now: WallTime) -> Next {
    let when_well = |to| unsettled(state, update, view, now).map_or_else(|| advance(part, to), Next::Wait);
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
        UpdateStep::Settling if let Some(lack) = node_lack(state, part) => Next::Wait(lack),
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
        return Some(fail(state, part, Reason::DrainEnded { node: name.clone() }));
    }
    let blockers: Vec<_> =
        drain_blockers(&state.at(now), node.id).into_iter().filter(|it| !it.remedy.is_empty()).collect();
    match blockers.first() {
        _ if left == 0 => None,
        Some(first) if blockers.iter().all(|it| it.awaits_sibling) => {
            Some(Next::Wait(format!("the drain of {name}: {}", first.text)))
        }
        Some(_)
            if blockers.len() >= left && update.options.stop_blocked && !update.since.is_within(BLOCKED_FOR, now) =>
        {
            None
        }
        Some(first) if blockers.len() >= left && !update.since.is_within(BLOCKED_FOR, now) => {
            let blocker = Reason::reported(&first.text).into();
            Some(fail(state, part, Reason::CannotLeave { container: first.container.clone(), blocker }))
        }
        _ => Some(Next::Wait(format!("the drain of {name}, which has {left} left"))),
    }
}

/// Returns what the cluster lacks to be as well as before the update, as words after "waits for".
fn unsettled(state: &State, update: &Update, view: &LeaderView, now: WallTime) -> Option<String> {
    let member = || view.member_behind.as_ref().map(|member| format!("member {member}"));
    let is_away = |node: &&Arc<Node>| {
        let has_reported = state.node_report(node.id).is_some_and(|kept| node.up() == Some(kept.incarnation));
        !is_in_repair(node) && (!has_reported || view.suspect == Some(node.id))
    };
    let nodes = || state.updates().nodes.keys().filter_map(|node| state.node(*node));
    let node = || {
        nodes().find(is_away).map(|node| match node.up() {
            None if state.node_update().is_none_or(|it| it.node != node.id) && state.has_level(READINESS) => {
                format!("node {0}, which is down (`quoratectl node maintain {0}` leaves it out)", node.name)
            }
            _ => format!("node {}", node.name),
        })
    };
    // A copy that is stale already loses nothing by its node's program or reboot, and may need them to catch up.
    let may_get_repaired =
        |copy: &MirrorCopy| is_tried_again(state, update, copy.node) || is_draining(state, copy.node);
    let is_awaited =
        |it: &&Arc<Mirror>| !it.is_whole() && !it.copies.iter().any(|copy| !copy.is_current && may_get_repaired(copy));
    let mirror = || state.mirrors().find(is_awaited).map(|it| format!("the copies on storage {}", it.storage));
    let container =
        || watched(state, update).find_map(|it| container_fault(state, it).or_else(|| unproven(state, it, now)));
    member().or_else(node).or_else(mirror).or_else(container)
}

/// Returns harm that no wait repairs. A container that has left an updated node is well only until the others are updated.
fn damage(state: &State, update: &Update) -> Option<Reason> {
    let is_updated = |node| state.updates().nodes.get(&node).is_some_and(|it| it.step != UpdateStep::Waiting);
    watched(state, update).find_map(|container| {
        let name = &container.spec.name;
        let is_retried = container.wants_place() && container.is_due(state.clock());
        if is_held(container) && !is_retried {
            return Some(Reason::HeldInUpdate { container: name.clone() });
        }
        let failure =
            node_failures(state, container).find(|it| is_updated(it.node) && !planted!("update-ignores-failovers"))?;
        Some(Reason::FailedInUpdate { container: name.clone(), node: state.node_name(failure.node) })
    })
}

/// Returns what the node of `part` could use before its update, and has not shown to work since.
fn node_lack(state: &State, part: &NodeUpdate) -> Option<String> {
    let name = state.node_name(part.node);
    let is_fresh = !rechecks(state, part.node)
        || state.node_report(part.node).is_some_and(|kept| kept.report.rechecked == part.entered);
    let mut needed = dependencies(state, part.node)
        .filter(|(what, _)| part.usable.binary_search(what).is_ok() && !planted!("update-ignores-the-node"));
    needed.find_map(|(what, fault)| match fault {
        Some(fault) if !fault.is_empty() => Some(format!("{what} on {name}: {fault}")),
        Some(_) if is_fresh => None,
        _ => Some(format!("a new check of {what} on {name}")),
    })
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
        return UpdateCommand::Fail {
            node,
            entered: run,
            fault: state.storable(&Reason::reported(&end.fault)),
            output,
        };
    }
    let reboots = end.is_reboot_due || state.updates().current.as_ref().is_some_and(|it| it.options.always_reboot);
    let to = if reboots { UpdateStep::Draining } else { UpdateStep::Settling };
    UpdateCommand::Advance { node, entered: run, to, output }
}

fn advance(part: &NodeUpdate, to: UpdateStep) -> Next {
    Next::Propose(UpdateCommand::Advance { node: part.node, entered: part.entered, to, output: None })
}

fn fail(state: &State, part: &NodeUpdate, fault: Reason) -> Next {
    Next::Propose(UpdateCommand::Fail {
        node: part.node,
        entered: part.entered,
        fault: state.storable(&fault),
        output: None,
    })
}
