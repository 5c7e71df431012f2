//! Tells the outage of a storage or network from its loss on one node. Nodes notice an outage, and its end, at
//! different times, and a move in between would restart a container for nothing. The times are known to the leader
//! only, so a new leader takes every loss that it finds for the end of an outage.

use std::collections::{BTreeMap, BTreeSet};

use cluster::planner::Dependency;
use cluster::{Event, Moment, NodeId, NodeReport, Span, State};

use super::silence::Silence;

/// Time for other nodes to report the same loss: the interval of their checks, and that of their reports. A node that
/// has not done so by then has written to the storage since the loss began.
const OTHERS_REPORT_WITHIN: Span = Span::seconds(6);
/// Time for a node to notice that a storage is back, after another one has. TCP and NFS try again ever more rarely, up
/// to once a minute. Spanning tree blocks the port of a switch for up to 50 s.
const ALL_RETURN_WITHIN: Span = Span::seconds(90);

#[derive(Default)]
pub struct Outages {
    /// The time until which each loss is waited for. `None` once that has passed.
    losses: BTreeMap<Dependency, BTreeMap<NodeId, Option<Moment>>>,
    /// When each node registered, if it brought containers that had outlived its lease. It was cut off until then, and
    /// its storages return later than its heartbeats. Other nodes may have theirs back before they can report a loss.
    reconnected: BTreeMap<NodeId, Moment>,
    /// `losses` includes those from before this leadership.
    has_inherited: bool,
}

impl Outages {
    pub fn applied(&mut self, now: Moment, state: &State, silence: &Silence, event: &Event) {
        match event {
            Event::NodeRegistered { node, .. } if runs_containers(state, *node) => self.node_reconnected(now, *node),
            Event::StorageLost { node, storage, .. } => self.lost(now, *node, Dependency::Storage(storage.clone())),
            Event::NetworkLost { node, network, .. } => self.lost(now, *node, Dependency::Network(network.clone())),
            Event::StorageBack { node, storage, .. } => {
                self.back(now, state, silence, *node, &Dependency::Storage(storage.clone()))
            }
            Event::NetworkBack { node, network, .. } => {
                self.back(now, state, silence, *node, &Dependency::Network(network.clone()))
            }
            _ => {}
        }
    }

    /// Ends the waits whose time is over, and returns whether there were any. The first call also begins a wait for
    /// each loss from before this leadership.
    pub fn end_waits(&mut self, now: Moment, state: &State) -> bool {
        if !self.has_inherited {
            self.has_inherited = true;
            self.inherit_losses(now, state);
        }

        // A storage that hung when its node reconnected is reported only after the time limit of its check.
        self.reconnected.retain(|_, at| now.since(*at) <= longest_storage_check(state) + OTHERS_REPORT_WITHIN);

        let mut has_wait_ended = false;
        for waits in self.losses.values_mut() {
            for wait_end in waits.values_mut() {
                if wait_end.is_some_and(|end| end <= now) {
                    *wait_end = None;
                    has_wait_ended = true;
                }
            }
        }
        has_wait_ended
    }

    /// Returns the losses because of which no container may leave its node yet.
    pub fn awaited(&self) -> BTreeSet<(NodeId, Dependency)> {
        let mut awaited = BTreeSet::new();
        for (dependency, waits) in &self.losses {
            for (node, wait_end) in waits {
                if wait_end.is_some() {
                    awaited.insert((*node, dependency.clone()));
                }
            }
        }
        awaited
    }

    /// Begins a wait for every loss in the state. This leader cannot know how old a loss is, so it assumes an outage
    /// that is just ending.
    fn inherit_losses(&mut self, now: Moment, state: &State) {
        for node in state.nodes() {
            let Some(kept) = state.node_report(node.id) else { continue };
            for dependency in lost_dependencies(&kept.report) {
                let waits = self.losses.entry(dependency).or_default();
                waits.insert(node.id, Some(now + ALL_RETURN_WITHIN));
            }
        }
    }

    /// Waits anew for everything that `node` has lost, because its storages return later than its heartbeats.
    fn node_reconnected(&mut self, now: Moment, node: NodeId) {
        self.reconnected.insert(node, now);
        for waits in self.losses.values_mut() {
            if let Some(wait_end) = waits.get_mut(&node) {
                *wait_end = Some(now + ALL_RETURN_WITHIN);
            }
        }
    }

    /// Begins the wait for a loss that `node` has reported.
    fn lost(&mut self, now: Moment, node: NodeId, dependency: Dependency) {
        let is_storage = matches!(dependency, Dependency::Storage(_));
        let waits = self.losses.entry(dependency).or_default();
        // A node reports the fault of a network at once, and again when it has lasted. Its containers leave only then,
        // so the other nodes have had their time to report, and the second report needs no wait of its own.
        let is_second_report = !is_storage && waits.contains_key(&node);

        let new_end = match self.reconnected.get(&node) {
            Some(reconnected_at) => Some(*reconnected_at + ALL_RETURN_WITHIN),
            None if is_second_report => None,
            None => Some(now + OTHERS_REPORT_WITHIN),
        };
        // A report never shortens a wait. `None` sorts before every moment.
        let wait_end = waits.entry(node).or_default();
        *wait_end = new_end.max(*wait_end);
    }

    /// Ends the loss of `node`. If all nodes had that loss, an outage is ending, and the others get time to notice.
    fn back(&mut self, now: Moment, state: &State, silence: &Silence, node: NodeId, dependency: &Dependency) {
        let Some(waits) = self.losses.get_mut(dependency) else { return };
        waits.remove(&node);

        for other in state.nodes() {
            // The report of a silent node is old, and says nothing about the outage.
            if other.id == node || other.up().is_none() || silence.is_suspect(other.id) {
                continue;
            }
            // If another node had it all along, its server or switch was not the cause.
            let still_has_it = !waits.contains_key(&other.id) && state.node_report(other.id).is_some();
            if still_has_it {
                return;
            }
        }
        for wait_end in waits.values_mut() {
            *wait_end = Some(now + ALL_RETURN_WITHIN);
        }
    }
}

/// Whether containers are assigned to the incarnation of `node` that is up.
fn runs_containers(state: &State, node: NodeId) -> bool {
    let Some(incarnation) = state.node(node).and_then(|node| node.up()) else { return false };
    let mut assignments = state.claims(node).filter_map(|(container, _)| container.assignment());
    assignments.any(|assignment| assignment.node == node && assignment.incarnation == incarnation)
}

fn longest_storage_check(state: &State) -> Span {
    state.storages().map(|storage| storage.kind.hangs_after()).max().unwrap_or(Span::ZERO)
}

fn lost_dependencies(report: &NodeReport) -> Vec<Dependency> {
    let mut lost = Vec::new();
    for (name, finding) in report.storages.iter() {
        if !finding.is_usable() {
            lost.push(Dependency::Storage(name.clone()));
        }
    }
    for (name, fault) in report.networks.iter() {
        if !fault.is_empty() {
            lost.push(Dependency::Network(name.clone()));
        }
    }
    lost
}
