//! Distinguishes an *outage* of a storage or network, which hits all nodes, from its *loss* on one node. Nodes notice
//! an outage, and its end, at different times. Moving a container in between would restart it for nothing, so the
//! leader waits before it acts on a loss.
//!
//! Only the leader keeps the timers. A new leader treats every existing loss as an outage that is just ending.

use std::collections::{BTreeMap, BTreeSet};

use cluster::planner::Dependency;
use cluster::{Event, Moment, NodeId, NodeReport, Span, State};

use super::silence::Silence;

/// Time for other nodes to report the same loss: the interval of their checks plus the interval of their reports. A
/// node that has reported no loss by then has written to the storage since the loss began.
const OTHERS_REPORT_WITHIN: Span = Span::seconds(6);
/// Time for all nodes to notice that a storage is back, after the first node has. TCP and NFS back off to one retry a
/// minute. Spanning tree blocks the port of a switch for up to 50 s.
const ALL_RETURN_WITHIN: Span = Span::seconds(90);

#[derive(Default)]
pub struct Outages {
    /// For each storage or network, the nodes that have lost it, each with the end of its wait. `None` once the wait is
    /// over.
    losses: BTreeMap<Dependency, BTreeMap<NodeId, Option<Moment>>>,
    /// The time of registration of each node that came back with containers that had outlived its lease. Such a node
    /// was cut off, and its storages return later than its heartbeats. It needs a wait even if no other node reports a
    /// loss, because the others may have their storages back before they can report.
    reconnected: BTreeMap<NodeId, Moment>,
    /// Whether the losses from before this leadership have been added to `losses`.
    has_inherited_losses: bool,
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
        if !self.has_inherited_losses {
            self.has_inherited_losses = true;
            self.inherit_losses(now, state);
        }

        // Remember a reconnection until the node has had time to report its losses. A storage that hangs is reported
        // only when its check times out.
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

    /// Returns the losses whose wait is still running. No container may be moved because of them yet.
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
            let Some(stored) = state.node_report(node.id) else { continue };
            for dependency in lost_dependencies(&stored.report) {
                let waits = self.losses.entry(dependency).or_default();
                waits.insert(node.id, Some(now + ALL_RETURN_WITHIN));
            }
        }
    }

    /// Restarts the wait for each loss of `node`, because its storages return later than its heartbeats.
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
        // A node reports a network fault twice: at once, and again when the fault has lasted. Containers leave only
        // after the second report. The other nodes have had time to report by then, so the second report starts no new
        // wait.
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

    /// Notes that `node` has `dependency` back. If all other nodes had lost it too, an outage is ending, and they get
    /// time to notice that.
    fn back(&mut self, now: Moment, state: &State, silence: &Silence, node: NodeId, dependency: &Dependency) {
        let Some(waits) = self.losses.get_mut(dependency) else { return };
        waits.remove(&node);

        for other in state.nodes() {
            // The report of a silent node is old, and says nothing about the outage.
            if other.id == node || other.up().is_none() || silence.is_suspect(other.id) {
                continue;
            }
            // If another node has not lost the dependency, this is no general outage, and no wait is extended.
            let other_has_dependency = !waits.contains_key(&other.id) && state.node_report(other.id).is_some();
            if other_has_dependency {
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
