//! Gives nodes a moment to come back. After a cold start or a time without a majority they register one after another,
//! and without a wait the first would get all containers. The times are known to the leader only.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Incarnation, Moment, NodeId, RETURN_AWAITED, Span, State};
use planted::planted;

use super::Draft;
use super::silence::Silence;

/// Time from the registration of a node to its first report, unless its agent hangs.
const REPORTS_WITHIN: Span = Span::seconds(3);
/// Time from the registration of a node to its report on whether its CRIU works.
const PROVES_WITHIN: Span = Span::seconds(10);

#[derive(Default)]
pub struct Returns {
    /// The first tick of this leadership, and the last incarnation that can have begun before it.
    begun: Option<(Moment, Incarnation)>,
    /// Nodes that were still away when the first one came back, and the end of the wait for each.
    awaited: BTreeMap<NodeId, Moment>,
    /// Nodes that have registered and not reported since, and the end of the wait for each.
    unreported: BTreeMap<NodeId, Moment>,
    /// The same for the report on live migrations, which comes later.
    unproven: BTreeMap<NodeId, Moment>,
}

impl Returns {
    pub fn registered(&mut self, draft: &Draft<'_>, silence: &Silence, node: NodeId) {
        let others = || draft.state.nodes().filter(|other| other.id != node && other.facts.is_some());
        if others().all(|other| other.up().is_none() || silence.is_suspect(other.id))
            && !planted!("cold-start-piles-up")
        {
            self.awaited = others().map(|other| (other.id, draft.now + RETURN_AWAITED)).collect();
        }
        self.awaited.remove(&node);
        self.unreported.insert(node, draft.now + REPORTS_WITHIN);
        if others().any(|other| draft.state.node_report(other.id).is_some_and(|kept| kept.report.live.works)) {
            self.unproven.insert(node, draft.now + PROVES_WITHIN);
        }
    }

    /// Ends the waits that are over. Returns whether there were any.
    pub fn watch(&mut self, now: Moment, state: &State) -> bool {
        self.begun.get_or_insert((now, Incarnation(state.revision().0)));
        let waits = self.waits();
        let report = |node: NodeId| {
            state.node_report(node).filter(|kept| state.node(node).and_then(|it| it.up()) == Some(kept.incarnation))
        };
        let has_proven = |node| {
            report(node).is_some_and(|it| it.report.live.works || !it.report.machine.checkpoint_fault.is_empty())
        };
        self.awaited.retain(|_, until| now < *until);
        self.unreported.retain(|node, until| now < *until && report(*node).is_none());
        self.unproven.retain(|node, until| now < *until && !has_proven(*node));
        self.waits() < waits
    }

    fn waits(&self) -> usize {
        self.awaited.len() + self.unreported.len() + self.unproven.len()
    }

    pub fn awaits_proof(&self) -> bool {
        !self.unproven.is_empty()
    }

    /// Returns the age of this leadership, if it is young and no node has kept its lease from before it. Then the
    /// majority was away, and the silence of a node says nothing about the node.
    pub fn outage(&self, draft: &Draft<'_>, silence: &Silence) -> Option<Span> {
        let (since, last) = self.begun.filter(|_| !planted!("cold-start-piles-up"))?;
        let age = Some(draft.now.since(since)).filter(|age| *age < RETURN_AWAITED)?;
        let mut earlier = draft.state.nodes().filter(|node| node.up().is_some_and(|incarnation| incarnation <= last));
        (draft.state.node_count() > 1 && earlier.all(|node| silence.is_suspect(node.id))).then_some(age)
    }

    pub fn awaited(&self) -> BTreeSet<NodeId> {
        self.awaited.keys().copied().collect()
    }

    pub fn unreported(&self) -> BTreeSet<NodeId> {
        self.unreported.keys().copied().collect()
    }
}
