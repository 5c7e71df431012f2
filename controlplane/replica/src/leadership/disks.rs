//! The leader's part in shared disks: turns the reports of nodes into commands, and acts when a holder does not let go.
//! If its storage is lost on its node, the node is fenced; otherwise an alarm is raised. The times are known to the
//! leader only; a new leader counts from its own beginning.

use std::collections::{BTreeMap, BTreeSet};

use cluster::apply::check_disk_finding;
use cluster::command::{Command, DiskCommand, Done};
use cluster::query::disks::is_news;
use cluster::{DiskFinding, DiskId, FenceCause, Incarnation, Moment, Name, NodeId, Outcome, Span, State};

use super::handovers::{OtherFencing, node_with_lost_storage, other_fencing};
use super::{Draft, Pending};
use crate::proposals::Origin;

/// Time beyond a container's stop grace in which its node kills the users of a disk, then the container, and reports.
pub const RELEASE_BUDGET: Span = Span::seconds(30);

/// The moment at which this leader first saw the order to release each reservation.
#[derive(Default)]
pub struct Releases(BTreeMap<(DiskId, u64), Moment>);

impl Releases {
    pub fn watch(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let (state, before) = (draft.state, std::mem::take(&mut self.0));
        let all = state.disks().flat_map(|disk| disk.reservations.iter().map(move |(id, held)| (disk, *id, held)));
        for (disk, id, held) in all {
            let Some((release, member)) = held.release.as_ref().zip(state.container(id)) else { continue };
            let since = before.get(&(disk.id, held.number)).copied().unwrap_or(draft.now);
            self.0.insert((disk.id, held.number), since);
            let is_up = |it: &&cluster::Assignment| state.node(it.node).is_some_and(|node| node.up().is_some());
            let Some(assignment) = member.assignment().filter(is_up) else { continue };
            if draft.now.since(since) < member.spec_in_force().stop_grace + RELEASE_BUDGET {
                continue;
            }
            let node_with_loss = node_with_lost_storage(state, member, assignment);
            let (duty, command) =
                match node_with_loss.map(|(node, _)| other_fencing(state, pending, node)).zip(node_with_loss) {
                    Some((Some(OtherFencing::Soon), _)) => continue,
                    Some((None, (node, incarnation))) => {
                        let cause = FenceCause::StopOverdue;
                        (Pending::Fencing(node, incarnation), Command::BeginFencing { node, incarnation, cause })
                    }
                    _ if release.is_blocked => continue,
                    _ => {
                        let command = DiskCommand::Block { number: held.number };
                        (Pending::Release(disk.id), Command::Disk { disk: disk.name.clone(), command })
                    }
                };
            if pending.insert(duty.clone()) {
                draft.propose.push((Origin::Duty, Some(duty), command));
            }
        }
    }
}

/// Whether an entry without an event may change the plan for a disk: a member has become ready, or a node sees a device.
pub fn are_concerned(state: &State, outcome: &Outcome) -> bool {
    matches!(outcome, Ok(Done::Disk(_) | Done::Node(_))) && state.disks().next().is_some()
}

/// Returns the nodes on which the members of a disk run.
pub fn nodes_of(state: &State, disk: &Name) -> Vec<NodeId> {
    state.disk_members(disk).filter_map(|member| Some(member.assignment()?.node)).collect()
}

/// Proposes what is new in the report of `node`.
pub fn reported(node: NodeId, incarnation: Incarnation, findings: Vec<(Name, DiskFinding)>, draft: &mut Draft<'_>) {
    for (disk, finding) in findings {
        let is_news = draft.state.disk(&disk).is_some_and(|it| is_news(draft.state, it, (node, incarnation), &finding));
        if is_news && check_disk_finding(&finding).is_ok() {
            let command = DiskCommand::Report { node, incarnation, finding: Box::new(finding) };
            draft.propose.push((Origin::Duty, None, Command::Disk { disk, command }));
        }
    }
}
