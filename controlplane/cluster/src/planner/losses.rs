//! Moves containers away from nodes that have lost a storage or network that they need, by handover. The source stops
//! the container and closes its epoch; the node and its other containers stay as they are. All of them move at once,
//! because they do not work anyway. If a container cannot be stopped, the leader ends the handover after some time.

use std::sync::Arc;

use planted::planted;

use super::drain::movable;
use super::{Dependency, Draft, groups};
use crate::command::Command;
use crate::level::{BUDGETS, LATE_WRITES};
use crate::model::container::Container;
use crate::model::decision::Trigger;
use crate::model::ids::NodeId;
use crate::model::report::NodeReport;
use crate::query::failures::has_failed_on;
use crate::query::losses::{lacks, losses_on};
use crate::query::placement;
use crate::state::State;

/// Returns the running nodes that have lost something.
pub(super) fn nodes_with_losses(state: &State) -> Vec<NodeId> {
    let has_lost = |node: &NodeId| state.node_report(*node).is_some_and(|kept| lacks_something(&kept.report));
    state.nodes().filter(|node| node.up().is_some()).map(|node| node.id).filter(has_lost).collect()
}

pub(super) fn shelter_from_losses(draft: &mut Draft) {
    for from in nodes_with_losses(&draft.scratch) {
        for container in movable(&draft.scratch, from) {
            if draft.is_full() {
                return;
            }
            let is_awaited = |loss: &Trigger| match loss {
                Trigger::StorageLost { storage, .. } => {
                    // A full pool is full for every node.
                    let found = draft.scratch.node_report(from).and_then(|kept| kept.report.storages.get(storage));
                    found.is_some_and(|it| it.is_pool_full())
                        || draft.observed.awaits(from, Dependency::Storage(storage.clone()))
                }
                Trigger::NetworkLost { network, .. } => {
                    draft.observed.awaits(from, Dependency::Network(network.clone()))
                        && !planted!("lost-network-is-not-awaited")
                }
                _ => false,
            };
            let Some((lost, _)) = losses_on(&draft.scratch, &container, from).find(|(it, _)| !is_awaited(it)) else {
                continue;
            };
            if let Some(group) = draft.scratch.shared_group_of(&container).cloned() {
                if group.node == Some(from) {
                    groups::send_away(draft, &group, lost);
                }
                continue;
            }
            let is_arriving = container.assignment().is_some_and(|held| held.stage().is_arriving());
            if is_arriving && !draft.observed.reads(LATE_WRITES) {
                continue;
            }
            let mut decision = Box::new(draft.decide(&container, |_, _| lost.clone()));
            // The stall of one volume does not rule out its node.
            if decision.chosen == Some(from) {
                *decision = placement::decide(&draft.scratch, &container, lost, Some(from), &draft.observed.suspects);
            }
            let Some(target) = decision.chosen else { continue };
            let (id, epoch) = (container.id, container.epoch);
            draft.propose(Command::BeginHandover { container: id, epoch, target, decision }, Some(target));
        }
    }
}

/// A node reports a loss some time after it happened. Failures caused by it do not count.
pub(super) fn excuse_failures(draft: &mut Draft) {
    let nodes_with_losses = nodes_with_losses(&draft.scratch);
    if nodes_with_losses.is_empty() || !draft.observed.reads(BUDGETS) {
        return;
    }
    let scratch = &draft.scratch;
    let excused = |container: &Arc<Container>| {
        let there = |node: &NodeId| has_failed_on(scratch, container, *node) && lacks(scratch, container, *node);
        nodes_with_losses.iter().copied().find(there).map(|node| (container.id, node))
    };
    let excused: Vec<_> = scratch.containers().filter(|it| it.has_failed()).filter_map(excused).collect();
    for (container, node) in excused {
        if draft.is_full() {
            return;
        }
        draft.propose(Command::Excuse { container, node }, None);
    }
}

fn lacks_something(report: &NodeReport) -> bool {
    report.storages.values().any(|found| !found.is_usable())
        || !report.networks_lost.is_empty()
        || !report.stalls.is_empty()
}
