//! Acts on handovers and stops that take too long. A handover that is late in `Prepare` is aborted. A handover that is
//! late in `Handoff` is marked as blocked *(b14)*, or its source node is fenced if that node has lost the container's
//! storage. A plain stop has the same time limit as a handoff.
//!
//! Only the leader keeps the timers, so a new leader restarts them.

use std::collections::{BTreeMap, BTreeSet};

use cluster::command::Command;
use cluster::query::moves::{pause_max, pre_copy_max};
use cluster::query::volumes::awaited_copies;
use cluster::{
    Assignment, Container, ContainerId, Epoch, FenceCause, Health, Incarnation, Moment, Node, NodeId, OnQuorumLoss,
    Order, Reason, Revision, Span, State,
};
use planted::planted;

use super::disks::RELEASE_BUDGET;
use super::{Draft, Pending};

/// Time from `Prepare` until the target must be ready. Templates and storage are there already, so this is generous.
const PREPARE_BUDGET: Span = Span::seconds(30);
/// Time for the node to kill a container and report that. It is added to the stop grace and to the setting
/// `handover_budget`.
const REPORT_BUDGET: Span = Span::seconds(5);

#[derive(Default)]
pub struct Overdue {
    /// When this leader first saw each phase of a handover, which is identified by the entry that began it.
    phase_seen_at: BTreeMap<(ContainerId, Revision), Moment>,
    /// When this leader first saw the order to stop each epoch.
    stop_seen_at: BTreeMap<(ContainerId, Epoch), Moment>,
    late_stops: Vec<ContainerId>,
}

/// A phase of a handover whose time is being counted.
struct TimedPhase {
    phase: Phase,
    /// The entry that began it.
    begun: Revision,
    budget: Span,
}

enum Phase {
    Prepare,
    Handoff,
}

/// The leader's answer to a container that does not stop, or does not release a disk, in time.
#[derive(PartialEq)]
pub enum Remedy {
    /// The container hangs on a lost storage, and ends only with its node.
    FenceNode(NodeId, Incarnation),
    /// The container's node should be fenced, but another node is being fenced first.
    Wait,
    /// The leader cannot end the container, so an operator must be told.
    Alarm,
}

impl Overdue {
    pub fn stalled(&mut self) {
        *self = Overdue::default();
    }

    pub fn stops(&self) -> &[ContainerId] {
        &self.late_stops
    }

    pub fn watch(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        self.watch_handovers(draft, pending);
        self.watch_stops(draft, pending);
    }

    fn watch_handovers(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        // The map is built anew, so that it forgets the phases that are over.
        let seen_before = std::mem::take(&mut self.phase_seen_at);
        for container in draft.state.handovers() {
            let Some(assignment) = container.assignment() else { continue };
            let Some(timed) = timed_phase(draft.state, container, assignment) else { continue };
            let key = (container.id, timed.begun);
            let seen_at = seen_before.get(&key).copied().unwrap_or(draft.now);
            self.phase_seen_at.insert(key, seen_at);

            let is_late = draft.now.since(seen_at) >= timed.budget;
            if !is_late || pending.contains(&Pending::Handover(container.id)) {
                continue;
            }
            match timed.phase {
                // The source has not been told to stop yet, so the container can simply stay there.
                Phase::Prepare => {
                    abort_handover(draft, pending, container.id, assignment.epoch, &Reason::TargetWasLate)
                }
                Phase::Handoff => escalate_handoff(draft, pending, container, assignment),
            }
        }
    }

    /// Lists the late stops, which raise an alarm, and fences a node whose hung container holds up a group.
    fn watch_stops(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let state = draft.state;
        // The map is built anew, so that it forgets the stops that are over.
        let seen_before = std::mem::take(&mut self.stop_seen_at);
        self.late_stops.clear();
        for container in state.stopping() {
            // The budget begins when the node is told to stop it, which is after its connections have drained.
            if cluster::query::services::is_draining(state, container) {
                continue;
            }
            let Some(assignment) = container.assignment() else { continue };
            if !is_incarnation_up(state, assignment) {
                continue;
            }
            let key = (container.id, assignment.epoch);
            let seen_at = seen_before.get(&key).copied().unwrap_or(draft.now);
            self.stop_seen_at.insert(key, seen_at);
            if draft.now.since(seen_at) < stop_budget(state, container) {
                continue;
            }
            self.late_stops.push(container.id);

            // Fencing also ends the healthy containers of the node. So it is used only if the late container keeps its
            // group from moving.
            if is_group_moving_away(state, container, assignment)
                && let Remedy::FenceNode(node, incarnation) = choose_remedy(state, pending, container, assignment)
            {
                fence_for_overdue_stop(draft, pending, node, incarnation);
            }
        }
    }
}

/// Returns the phase of the handover with its budget; `None` while no time is counted.
fn timed_phase(state: &State, container: &Container, assignment: &Assignment) -> Option<TimedPhase> {
    match assignment.order {
        Order::Prepare { target, since, .. } => {
            // The budget begins when the target has the files.
            let is_copying = awaited_copies(state, container, target).next().is_some();
            if is_copying {
                return None;
            }
            Some(TimedPhase { phase: Phase::Prepare, begun: since, budget: PREPARE_BUDGET })
        }
        Order::Handoff { since, .. } => {
            // The budget begins when the node is told to stop it, which is after its connections have drained.
            if cluster::query::services::is_draining(state, container) {
                return None;
            }
            let mut budget = stop_budget(state, container);
            // A failed live migration may fall back to a restart, so the budget covers both.
            if assignment.live.is_some() {
                budget = budget + pre_copy_max(state, container) + pause_max(state, container);
            }
            Some(TimedPhase { phase: Phase::Handoff, begun: since, budget })
        }
        _ => None,
    }
}

/// Returns the time from the order to stop `container` until its node must have reported the end.
fn stop_budget(state: &State, container: &Container) -> Span {
    let spec = container.spec_in_force();
    let grace = spec.stop_grace.max(container.spec.stop_grace);
    // A container releases its disks before it gets the stop signal.
    let release = if spec.disks.is_empty() { Span::ZERO } else { grace + RELEASE_BUDGET };
    release + grace + state.settings().handover_budget + REPORT_BUDGET
}

fn abort_handover(
    draft: &mut Draft<'_>,
    pending: &mut BTreeSet<Pending>,
    container: ContainerId,
    epoch: Epoch,
    reason: &Reason,
) {
    let command = Command::AbortHandover { container, epoch, reason: draft.state.storable(reason) };
    draft.propose_once(pending, Pending::Handover(container), command);
}

/// Fences the source of a late handoff, or marks the handover as blocked. It cannot be aborted: the source was told to
/// stop, and may be closing the epoch at this moment *(b14)*.
fn escalate_handoff(
    draft: &mut Draft<'_>,
    pending: &mut BTreeSet<Pending>,
    container: &Container,
    assignment: &Assignment,
) {
    let remedy = choose_remedy(draft.state, pending, container, assignment);
    // If the source is being fenced already, the proof will settle this handover too.
    let is_source_being_fenced = draft.state.node(assignment.node).is_some_and(|node| is_fencing_for_stop(node));
    if remedy == Remedy::Wait || is_source_being_fenced {
        return;
    }
    if planted!("handoff-goes-back") {
        abort_handover(draft, pending, container.id, assignment.epoch, &Reason::SourceWasLate);
        return;
    }
    if let Remedy::FenceNode(node, incarnation) = remedy {
        fence_for_overdue_stop(draft, pending, node, incarnation);
        return;
    }
    let command = Command::BlockHandover { container: container.id, epoch: assignment.epoch };
    draft.propose_once(pending, Pending::Handover(container.id), command);
}

/// Whether the incarnation that was given the assignment is still up.
fn is_incarnation_up(state: &State, assignment: &Assignment) -> bool {
    state.node(assignment.node).is_some_and(|node| node.up() == Some(assignment.incarnation))
}

/// Whether `container` is in a group with other containers, and that group is to run on another node.
fn is_group_moving_away(state: &State, container: &Container, assignment: &Assignment) -> bool {
    let Some(group) = state.shared_group_of(container) else { return false };
    group.node.is_some_and(|group_node| group_node != assignment.node)
}

/// Decides how to deal with `container`, which has not stopped or released a disk in time.
pub fn choose_remedy(
    state: &State,
    pending: &BTreeSet<Pending>,
    container: &Container,
    assignment: &Assignment,
) -> Remedy {
    if !would_fencing_end_container(state, assignment)
        || cluster::query::late_writes::exposure(state, container).is_some()
        || !has_lost_storage(state, container, assignment.node)
    {
        return Remedy::Alarm;
    }

    // Nodes are fenced one at a time. Otherwise a storage that is lost everywhere would end all of them at once.
    let mut is_other_being_fenced = false;
    for other in state.nodes() {
        if other.id == assignment.node || !is_fencing_for_stop(other) {
            continue;
        }
        // The other fencing waits for an operator, which may take any time. So raise an alarm instead of waiting.
        if state.awaits_operator(other) {
            return Remedy::Alarm;
        }
        is_other_being_fenced = true;
    }
    let is_other_proposed =
        pending.iter().any(|key| matches!(key, Pending::Fencing(node, _) if *node != assignment.node));
    if is_other_being_fenced || is_other_proposed {
        return Remedy::Wait;
    }
    Remedy::FenceNode(assignment.node, assignment.incarnation)
}

/// Whether the end of its node's lease would prove that the container has ended.
fn would_fencing_end_container(state: &State, assignment: &Assignment) -> bool {
    // A `keep` container runs on without a lease.
    if assignment.on_quorum_loss == OnQuorumLoss::Keep {
        return false;
    }
    let Some(node) = state.node(assignment.node) else { return false };
    state.fencing_class(node).lease_proves_end() && node.up() == Some(assignment.incarnation)
}

/// Whether `node` has reported the loss of the container's storage, or of one of its shared disks.
fn has_lost_storage(state: &State, container: &Container, node: NodeId) -> bool {
    let Some(stored) = state.node_report(node) else { return false };
    if let Some(finding) = stored.report.storages.get(&container.spec.storage)
        && !finding.is_usable()
    {
        return true;
    }
    let mut disks = container.spec_in_force().disks.iter().filter_map(|part| state.disk(&part.disk));
    disks.any(|disk| cluster::query::disks::loss_on(state, disk, node).is_some())
}

/// Whether `node` is being fenced because it could not stop a container.
fn is_fencing_for_stop(node: &Node) -> bool {
    matches!(node.health, Health::Fencing { cause: FenceCause::StopOverdue, .. })
}

pub fn fence_for_overdue_stop(
    draft: &mut Draft<'_>,
    pending: &mut BTreeSet<Pending>,
    node: NodeId,
    incarnation: Incarnation,
) {
    let command = Command::BeginFencing { node, incarnation, cause: FenceCause::StopOverdue };
    draft.propose_once(pending, Pending::Fencing(node, incarnation), command);
}
