//! Tells the outage of a storage from its loss on one node. Nodes notice an outage, and its end, at different times,
//! and a move in between would restart a container for nothing. The times are known to the leader only; a new leader
//! counts from its own beginning.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Event, Moment, Name, NodeId, Span, State};

/// Time for other nodes to report the same loss: the interval of their checks, and that of their reports. A node that
/// has not done so by then has written to the storage since the loss began.
const OTHERS_REPORT_WITHIN: Span = Span::seconds(6);
/// Time for a node to notice that a storage is back, after another one has. TCP and NFS try again ever more rarely, up to
/// once a minute.
const ALL_RETURN_WITHIN: Span = Span::seconds(90);
/// Time for a node to report a storage that hangs now: the limit of a check, and [`OTHERS_REPORT_WITHIN`].
const HANG_IS_REPORTED_WITHIN: Span = Span::seconds(16);

#[derive(Default)]
pub struct Outages {
    /// The time until which each lost storage is waited for, keyed by storage and node. `None` once that has passed.
    losses: BTreeMap<Name, BTreeMap<NodeId, Option<Moment>>>,
    /// When each node registered, if it brought containers that had outlived its lease. It was cut off until then, and
    /// its storages return later than its heartbeats. Other nodes may have theirs back before they can report a loss.
    reconnected: BTreeMap<NodeId, Moment>,
    /// The losses from before this leader are among them.
    has_looked: bool,
}

impl Outages {
    pub fn applied(&mut self, now: Moment, state: &State, event: &Event) {
        match event {
            Event::NodeRegistered { node, .. } if runs_containers(state, *node) => {
                self.reconnected.insert(*node, now);
                let waits = self.losses.values_mut().filter_map(|nodes| nodes.get_mut(node));
                waits.for_each(|until| *until = Some(now + ALL_RETURN_WITHIN));
            }
            Event::StorageLost { node, storage, .. } => self.lost(now, *node, storage),
            Event::StorageBack { node, storage, .. } => {
                let Some(nodes) = self.losses.get_mut(storage) else { return };
                nodes.remove(node);
                // While another node had the storage all along, its server was not the cause.
                let mut others = state.nodes().filter(|other| other.id != *node && other.up().is_some());
                if others.all(|other| nodes.contains_key(&other.id) || state.node_report(other.id).is_none()) {
                    nodes.values_mut().for_each(|until| *until = Some(now + ALL_RETURN_WITHIN));
                }
            }
            _ => {}
        }
    }

    /// Ends the waits whose time is over. Returns whether there were any.
    pub fn watch(&mut self, now: Moment, state: &State) -> bool {
        if !std::mem::replace(&mut self.has_looked, true) {
            for (node, kept) in state.nodes().filter_map(|node| Some((node.id, state.node_report(node.id)?))) {
                let lost = kept.report.storages.iter().filter(|(_, finding)| !finding.is_usable());
                lost.for_each(|(storage, _)| self.lost(now, node, storage));
            }
        }
        self.reconnected.retain(|_, at| now.since(*at) <= HANG_IS_REPORTED_WITHIN);
        let waits = self.losses.values_mut().flat_map(BTreeMap::values_mut);
        waits.filter_map(|until| until.take_if(|until| *until <= now)).count() > 0
    }

    pub fn awaited(&self) -> BTreeSet<(NodeId, Name)> {
        let all = self
            .losses
            .iter()
            .flat_map(|(storage, nodes)| nodes.iter().map(move |(node, until)| (node, storage, until)));
        all.filter(|(.., until)| until.is_some()).map(|(node, storage, _)| (*node, storage.clone())).collect()
    }

    fn lost(&mut self, now: Moment, node: NodeId, storage: &Name) {
        let until = self.reconnected.get(&node).map_or(now + OTHERS_REPORT_WITHIN, |at| *at + ALL_RETURN_WITHIN);
        self.losses.entry(storage.clone()).or_default().insert(node, Some(until));
    }
}

fn runs_containers(state: &State, node: NodeId) -> bool {
    let incarnation = state.node(node).and_then(|node| node.up());
    let mut assignments = state.claims(node).filter_map(|(container, _)| container.assignment());
    assignments.any(|assignment| assignment.node == node && Some(assignment.incarnation) == incarnation)
}
