//! Tells the outage of a storage or network from its loss on one node. Nodes notice an outage, and its end, at different
//! times, and a move in between would restart a container for nothing. The times are known to the leader only, so a new
//! leader takes every loss that it finds for the end of an outage.

use std::collections::{BTreeMap, BTreeSet};

use cluster::planner::Dependency;
use cluster::{Event, Moment, NodeId, Span, State};

use super::silence::Silence;

/// Time for other nodes to report the same loss: the interval of their checks, and that of their reports. A node that
/// has not done so by then has written to the storage since the loss began.
const OTHERS_REPORT_WITHIN: Span = Span::seconds(6);
/// Time for a node to notice that a storage is back, after another one has. TCP and NFS try again ever more rarely, up to
/// once a minute. Spanning tree blocks the port of a switch for up to 50 s.
const ALL_RETURN_WITHIN: Span = Span::seconds(90);

#[derive(Default)]
pub struct Outages {
    /// The time until which each loss is waited for. `None` once that has passed.
    losses: BTreeMap<Dependency, BTreeMap<NodeId, Option<Moment>>>,
    /// When each node registered, if it brought containers that had outlived its lease. It was cut off until then, and
    /// its storages return later than its heartbeats. Other nodes may have theirs back before they can report a loss.
    reconnected: BTreeMap<NodeId, Moment>,
    /// The losses from before this leader are among them.
    has_looked: bool,
}

impl Outages {
    pub fn applied(&mut self, now: Moment, state: &State, silence: &Silence, event: &Event) {
        match event {
            Event::NodeRegistered { node, .. } if runs_containers(state, *node) => {
                self.reconnected.insert(*node, now);
                let waits = self.losses.values_mut().filter_map(|nodes| nodes.get_mut(node));
                waits.for_each(|until| *until = Some(now + ALL_RETURN_WITHIN));
            }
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

    /// Ends the waits whose time is over. Returns whether there were any.
    pub fn watch(&mut self, now: Moment, state: &State) -> bool {
        self.inherit(now, state);
        // A storage that hangs now is reported after the limit of its check.
        let limit = || state.storages().map(|storage| storage.kind.hangs_after()).max().unwrap_or(Span::ZERO);
        self.reconnected.retain(|_, at| now.since(*at) <= limit() + OTHERS_REPORT_WITHIN);
        let waits = self.losses.values_mut().flat_map(BTreeMap::values_mut);
        waits.filter_map(|until| until.take_if(|until| *until <= now)).count() > 0
    }

    pub fn awaited(&self) -> BTreeSet<(NodeId, Dependency)> {
        let all =
            self.losses.iter().flat_map(|(lost, nodes)| nodes.iter().map(move |(node, until)| (node, lost, until)));
        all.filter(|(.., until)| until.is_some()).map(|(node, lost, _)| (*node, lost.clone())).collect()
    }

    /// Notes the losses from before this leadership, once.
    fn inherit(&mut self, now: Moment, state: &State) {
        if std::mem::replace(&mut self.has_looked, true) {
            return;
        }
        for (node, kept) in state.nodes().filter_map(|node| Some((node.id, state.node_report(node.id)?))) {
            let storages = kept.report.storages.iter().filter(|(_, finding)| !finding.is_usable());
            let networks = kept.report.networks.iter().filter(|(_, fault)| !fault.is_empty());
            let storages = storages.map(|(name, _)| Dependency::Storage(name.clone()));
            for lost in storages.chain(networks.map(|(name, _)| Dependency::Network(name.clone()))) {
                self.losses.entry(lost).or_default().insert(node, Some(now + ALL_RETURN_WITHIN));
            }
        }
    }

    /// A node reports the fault of a network at once, and again when it has lasted. Its containers leave only then, so the
    /// other nodes have had their time to report, and the second report must not shorten a wait.
    fn lost(&mut self, now: Moment, node: NodeId, lost: Dependency) {
        let is_storage = matches!(lost, Dependency::Storage(_));
        let nodes = self.losses.entry(lost).or_default();
        let is_first = is_storage || !nodes.contains_key(&node);
        let after_cut = self.reconnected.get(&node).map(|at| *at + ALL_RETURN_WITHIN);
        let until = nodes.entry(node).or_default();
        *until = after_cut.or(is_first.then_some(now + OTHERS_REPORT_WITHIN)).max(*until);
    }

    fn back(&mut self, now: Moment, state: &State, silence: &Silence, node: NodeId, lost: &Dependency) {
        let Some(nodes) = self.losses.get_mut(lost) else { return };
        nodes.remove(&node);
        // While another node had it all along, its server or switch was not the cause. The report of a silent node is old.
        let mut others = state.nodes().filter(|it| it.id != node && it.up().is_some() && !silence.is_suspect(it.id));
        if others.all(|other| nodes.contains_key(&other.id) || state.node_report(other.id).is_none()) {
            nodes.values_mut().for_each(|until| *until = Some(now + ALL_RETURN_WITHIN));
        }
    }
}

fn runs_containers(state: &State, node: NodeId) -> bool {
    let incarnation = state.node(node).and_then(|node| node.up());
    let mut assignments = state.claims(node).filter_map(|(container, _)| container.assignment());
    assignments.any(|assignment| assignment.node == node && Some(assignment.incarnation) == incarnation)
}
