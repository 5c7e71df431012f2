//! The leader's part in shared disks. Turns the reports of nodes into commands, and acts when a container does not
//! release a disk in time. If the container's node has lost the storage, the node is fenced; otherwise an alarm is
//! raised. Only the leader keeps the timers, so a new leader restarts them.

use std::collections::{BTreeMap, BTreeSet};

use cluster::apply::check_disk_finding;
use cluster::command::{Command, DiskCommand, Done};
use cluster::query::disks::is_news;
use cluster::{
    Container, Disk, DiskFinding, DiskId, Incarnation, Moment, Name, NodeId, Outcome, Reservation, Span, State,
};

use super::handovers::{Remedy, choose_remedy, fence_for_overdue_stop};
use super::{Draft, Pending};

/// Time allowed for releasing a disk, in addition to the container's stop grace. In this time the node kills the
/// processes that use the disk, then the container, and reports the result.
pub const RELEASE_BUDGET: Span = Span::seconds(30);

#[derive(Default)]
pub struct Releases {
    /// Keyed by disk and number of the reservation: when this leader first saw the order to release it.
    seen_at: BTreeMap<(DiskId, u64), Moment>,
}

impl Releases {
    /// Times every order to release a disk, and acts on those that are late.
    pub fn watch(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let state = draft.state;
        // The map is built anew, so that it forgets the releases that are over.
        let seen_before = std::mem::take(&mut self.seen_at);
        for disk in state.disks() {
            for (holder_id, reservation) in &disk.reservations {
                if reservation.release.is_none() {
                    continue;
                }
                let Some(holder) = state.container(*holder_id) else { continue };
                let key = (disk.id, reservation.number);
                let seen_at = seen_before.get(&key).copied().unwrap_or(draft.now);
                self.seen_at.insert(key, seen_at);

                let budget = holder.spec_in_force().stop_grace + RELEASE_BUDGET;
                if draft.now.since(seen_at) >= budget {
                    escalate_release(draft, pending, disk, reservation, holder);
                }
            }
        }
    }
}

/// Fences the node of a holder that has not released `disk` in time, or marks the release as blocked. The disk cannot
/// simply go to another container, because the holder may still write to it.
fn escalate_release(
    draft: &mut Draft<'_>,
    pending: &mut BTreeSet<Pending>,
    disk: &Disk,
    reservation: &Reservation,
    holder: &Container,
) {
    let Some(assignment) = holder.assignment() else { return };
    let is_node_up = draft.state.node(assignment.node).is_some_and(|node| node.up().is_some());
    if !is_node_up {
        return;
    }
    match choose_remedy(draft.state, pending, holder, assignment) {
        Remedy::FenceNode(node, incarnation) => fence_for_overdue_stop(draft, pending, node, incarnation),
        Remedy::Wait => {}
        Remedy::Alarm => {
            let is_blocked = reservation.release.as_ref().is_some_and(|release| release.is_blocked);
            if !is_blocked {
                let block = DiskCommand::Block { number: reservation.number };
                let command = Command::Disk { disk: disk.name.clone(), command: block };
                draft.propose_once(pending, Pending::Release(disk.id), command);
            }
        }
    }
}

/// Whether an applied entry may change the plan for a shared disk, even if it has no event. For example, a container
/// that shares the disk has become ready, or a node has found a device.
pub fn may_change_disk_plan(state: &State, outcome: &Outcome) -> bool {
    let is_about_disk_or_node = matches!(outcome, Ok(Done::Disk(_) | Done::Node(_)));
    is_about_disk_or_node && state.disks().next().is_some()
}

/// Returns the nodes of the containers that share `disk`.
pub fn nodes_of(state: &State, disk: &Name) -> Vec<NodeId> {
    let assignments = state.disk_members(disk).filter_map(|member| member.assignment());
    assignments.map(|assignment| assignment.node).collect()
}

/// Proposes the findings of `node` that are new and valid.
pub fn reported(node: NodeId, incarnation: Incarnation, findings: Vec<(Name, DiskFinding)>, draft: &mut Draft<'_>) {
    for (name, finding) in findings {
        let Some(disk) = draft.state.disk(&name) else { continue };
        if is_news(draft.state, disk, (node, incarnation), &finding) && check_disk_finding(&finding).is_ok() {
            let command = DiskCommand::Report { node, incarnation, finding: Box::new(finding) };
            draft.propose(Command::Disk { disk: name, command });
        }
    }
}
