//! Ends handovers that take too long: aborts them before `Handoff`, and marks them as blocked after it *(b14)*. If a
//! container is moved because its storage is lost on the node, the node is fenced instead. Plain stops have the same
//! time limit.
//! The times are known to the leader only; a new leader counts from its own beginning.

use std::collections::{BTreeMap, BTreeSet};

use cluster::command::{Command, TARGET_WAS_LATE};
use cluster::query::moves::{pause_max, pre_copy_max};
use cluster::query::volumes::awaited_copies;
use cluster::{
    Assignment, Container, ContainerId, Epoch, FenceCause, Health, Incarnation, Moment, NodeId, OnQuorumLoss, Order,
    Placement, Revision, Span, State,
};
use planted::planted;

use super::disks::RELEASE_BUDGET;
use super::{Draft, Pending};
use crate::proposals::Origin;

/// Time from `Prepare` until the target must be ready. Templates and storage are there already, so this is generous.
const PREPARE_BUDGET: Span = Span::seconds(30);
/// Time for killing and reporting, beyond the container's stop grace and the budget, before an alarm is raised.
const REPORT_BUDGET: Span = Span::seconds(5);

#[derive(Default)]
pub struct Overdue {
    /// Keyed by container: the phase it is in, identified by the entry that began it, and when this leader first saw
    /// that.
    seen: BTreeMap<ContainerId, (Revision, Moment)>,
    /// When this leader first saw the order to stop each epoch.
    stopping: BTreeMap<(ContainerId, Epoch), Moment>,
    late_stops: Vec<ContainerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherFencing {
    Soon,
    AwaitsOperator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Prepare,
    Handoff,
}

/// The node that runs it is being fenced because it could not stop a container. The proof will settle this handover
/// too.
fn is_ending(state: &State, assignment: &Assignment) -> bool {
    let node = state.node(assignment.node);
    node.is_some_and(|node| matches!(node.health, Health::Fencing { cause: FenceCause::StopOverdue, .. }))
}

/// Another node that is being fenced, or about to be. A storage that is lost everywhere must not end the nodes one
/// beside the other. Where an operator is needed, nobody knows how long that takes.
pub fn other_fencing(state: &State, pending: &BTreeSet<Pending>, node: NodeId) -> Option<OtherFencing> {
    let ending = |health: &Health| matches!(health, Health::Fencing { cause: FenceCause::StopOverdue, .. });
    let mut others = state.nodes().filter(|other| other.id != node && ending(&other.health)).peekable();
    let about_to = pending.iter().any(|duty| matches!(duty, Pending::Fencing(other, _) if *other != node));
    let began = others.peek().is_some();
    let stuck = others.any(|other| other.awaits_operator());
    (began || about_to).then_some(if stuck { OtherFencing::AwaitsOperator } else { OtherFencing::Soon })
}

/// Returns the node that still runs `container` after its storage or a disk was lost there, if the end of the node's lease would
/// end the container.
pub fn node_with_lost_storage(
    state: &State,
    container: &Container,
    assignment: &Assignment,
) -> Option<(NodeId, Incarnation)> {
    if assignment.on_quorum_loss == OnQuorumLoss::Keep {
        return None;
    }
    let node = state.node(assignment.node).filter(|node| node.class().lease_proves_end())?;
    let found = state.node_report(node.id)?.report.storages.get(&container.spec.storage);
    let mut disks = container.spec_in_force().disks.iter().filter_map(|part| state.disk(&part.disk));
    let is_lost = found.is_some_and(|found| !found.is_usable())
        || disks.any(|disk| cluster::query::disks::loss_on(state, disk, node.id).is_some());
    (is_lost && node.up() == Some(assignment.incarnation)).then_some((node.id, assignment.incarnation))
}

/// Returns the time from the order to stop `container` until its node must have reported the end.
fn stop_budget(state: &State, container: &Container) -> Span {
    let spec = container.spec_in_force();
    let grace = spec.stop_grace.max(container.spec.stop_grace);
    // It lets go of its disks before it gets the stop signal.
    let release = if spec.disks.is_empty() { Span::ZERO } else { grace + RELEASE_BUDGET };
    release + grace + state.settings().handover_budget + REPORT_BUDGET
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

    /// A member that hangs with its storage holds up the move of its whole group, so its node is fenced. Every other
    /// late stop raises an alarm.
    fn watch_stops(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let (state, before) = (draft.state, std::mem::take(&mut self.stopping));
        self.late_stops.clear();
        for container in state.stopping().filter(|it| !cluster::query::services::is_draining(state, it)) {
            let is_up = |held: &&Assignment| state.node(held.node).and_then(|node| node.up()) == Some(held.incarnation);
            let Some(held) = container.assignment().filter(is_up) else { continue };
            let since = before.get(&(container.id, held.epoch)).copied().unwrap_or(draft.now);
            self.stopping.insert((container.id, held.epoch), since);
            if draft.now.since(since) < stop_budget(state, container) {
                continue;
            }
            self.late_stops.push(container.id);
            let moves = state.shared_group_of(container).is_some_and(|it| it.node.is_some_and(|to| to != held.node));
            if let Some((node, incarnation)) = node_with_lost_storage(state, container, held).filter(|_| moves)
                && other_fencing(state, pending, node).is_none()
                && pending.insert(Pending::Fencing(node, incarnation))
            {
                let command = Command::BeginFencing { node, incarnation, cause: FenceCause::StopOverdue };
                draft.propose.push((Origin::Duty, Some(Pending::Fencing(node, incarnation)), command));
            }
        }
    }

    fn watch_handovers(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let mut seen = BTreeMap::new();
        for container in draft.state.handovers() {
            let Placement::Assigned(assignment) = &container.placement else { continue };
            let (phase, begun, budget) = match assignment.order {
                // The budget begins when the target has the files.
                Order::Prepare { target, .. } if awaited_copies(draft.state, container, target).next().is_some() => {
                    continue;
                }
                Order::Prepare { since, .. } => (Phase::Prepare, since, PREPARE_BUDGET),
                // The budget begins when the node is told to stop it.
                Order::Handoff { .. } if cluster::query::services::is_draining(draft.state, container) => continue,
                Order::Handoff { since, .. } => {
                    // A live migration that fails may go on by restart.
                    let live = |_| pre_copy_max(draft.state, container) + pause_max(draft.state, container);
                    let pause = assignment.live.as_ref().map_or(Span::ZERO, live);
                    (Phase::Handoff, since, pause + stop_budget(draft.state, container))
                }
                _ => continue,
            };
            let since = match self.seen.get(&container.id) {
                Some((known, since)) if *known == begun => *since,
                _ => draft.now,
            };
            seen.insert(container.id, (begun, since));
            if draft.now.since(since) < budget || !pending.insert(Pending::Handover(container.id)) {
                continue;
            }
            let node_with_loss =
                node_with_lost_storage(draft.state, container, assignment).filter(|_| phase == Phase::Handoff);
            let another = node_with_loss.and_then(|(node, _)| other_fencing(draft.state, pending, node));
            let node_with_loss = node_with_loss.filter(|_| another != Some(OtherFencing::AwaitsOperator));
            let waits = another == Some(OtherFencing::Soon);
            if phase == Phase::Handoff && (waits || is_ending(draft.state, assignment)) {
                pending.remove(&Pending::Handover(container.id));
                continue;
            }
            let (container, epoch) = (container.id, assignment.epoch);
            let mut duty = Pending::Handover(container);
            let command = match phase {
                Phase::Prepare => Command::AbortHandover { container, epoch, reason: TARGET_WAS_LATE.into() },
                Phase::Handoff if planted!("handoff-goes-back") => {
                    let reason = "the source node did not stop it in time".into();
                    Command::AbortHandover { container, epoch, reason }
                }
                // A container that hangs with its storage ends only with its node, where the end of the lease proves
                // anything.
                Phase::Handoff if let Some((node, incarnation)) = node_with_loss => {
                    pending.remove(&duty);
                    duty = Pending::Fencing(node, incarnation);
                    if !pending.insert(duty.clone()) {
                        continue;
                    }
                    Command::BeginFencing { node, incarnation, cause: FenceCause::StopOverdue }
                }
                Phase::Handoff => Command::BlockHandover { container, epoch },
            };
            draft.propose.push((Origin::Duty, Some(duty), command));
        }
        self.seen = seen;
    }
}
