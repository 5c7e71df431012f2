//! Checks Availability in a cluster where one thing happens at a time, also while planned work is under way: no container
//! that has a failover left stays down or cut off from its network for a minute while a node that no operator has closed could run it.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::query::placement;
use cluster::{Command, Container, Entry, NodeId, Placement, Revision, State, Trigger, Unplaced, UpdateCommand};

use super::clock::SECOND;
use super::harm::node_for;
use super::world::World;

const DOWN_MAX: u64 = 60 * SECOND;

impl World {
    pub(crate) fn judge_availability(&mut self) {
        if self.episode.is_none() {
            return;
        }
        let mut down = Vec::new();
        let has_trouble = self.newest.unplaced().next().is_some() || cut_off(&self.newest).next().is_some();
        if has_trouble && !self.newest.is_going_off() && self.leader().is_some() {
            let state = without_the_update(&self.newest);
            let lives = |node: &NodeId| self.machines[&self.node_site(*node)].lives();
            down.extend(state.unplaced().filter_map(|it| Some((Arc::clone(it), free_node(&state, it).filter(lives)?))));
            down.extend(cut_off(&state).filter_map(|(it, from)| {
                let other = placement::decide(&state, it, Trigger::Retry, Some(from), &BTreeSet::new()).chosen;
                Some((Arc::clone(it), other.filter(lives)?))
            }));
        }
        let Some(episode) = &mut self.episode else { return };
        episode.down_since.retain(|id, _| down.iter().any(|(container, _)| container.id == *id));
        for (container, node) in down {
            if *episode.down_since.entry(container.id).or_insert(self.now) + DOWN_MAX <= self.now {
                let what = format!("{} has been down for a minute although {node} could run it", container.spec.name);
                self.checks.violate(self.now, "Availability", what);
            }
        }
    }
}

/// Returns the containers that run alone on a node that has lost their network, with that node.
fn cut_off(state: &State) -> impl Iterator<Item = (&Arc<Container>, NodeId)> {
    let has_lost = |node: &NodeId| state.node_report(*node).is_some_and(|kept| !kept.report.networks_lost.is_empty());
    let owned = state.nodes().map(|node| node.id).filter(has_lost).flat_map(|node| state.claims(node));
    owned.filter_map(|(container, _)| {
        let runs = container.assignment().is_some_and(|held| held.order == cluster::Order::Run);
        let may_leave = runs && !container.stays_with_its_node() && state.shared_group_of(container).is_none();
        match cluster::query::losses::loss(state, container).filter(|_| may_leave)? {
            (Trigger::NetworkLost { from, .. }, _) => Some((container, from)),
            _ => None,
        }
    })
}

/// Returns the state in which only operators have closed nodes.
fn without_the_update(state: &State) -> State {
    let (mut open, command) = (state.clone(), Command::Update(UpdateCommand::Abort));
    let entry = Entry { at: state.clock(), request: None, actor: None, command };
    cluster::apply(&mut open, Revision(state.revision().0 + 1), &entry);
    open
}

/// Returns a node that could run `container`. A held one counts if it has not failed over yet.
fn free_node(state: &State, container: &Container) -> Option<NodeId> {
    if !matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. }) {
        return node_for(state, container).filter(|_| container.is_due(state.clock()));
    }
    let has_failover = !container.stays_with_its_node()
        && container.failure_history().failovers.is_empty()
        && state.settings().budgets.failovers(&container.spec).max != Some(0)
        && state.shared_group_of(container).is_none();
    let failed_on = state.status(container.id).filter(|_| has_failover)?.node;
    placement::decide(state, container, Trigger::Retry, Some(failed_on), &BTreeSet::new()).chosen
}
