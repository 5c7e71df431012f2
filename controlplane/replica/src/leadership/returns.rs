//! Gives nodes a moment to come back. After a cold start, or after a time without a majority, nodes register one after
//! another. Without a wait, the first node would get all containers. Only the leader keeps the timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::{Incarnation, Moment, Node, NodeId, NodeReport, RETURN_AWAITED, Span, State};
use planted::planted;

use super::Draft;
use super::silence::Silence;

/// Time from the registration of a node to its first report, unless its agent hangs.
const REPORTS_WITHIN: Span = Span::seconds(3);
/// Time from the registration of a node to its report on whether CRIU, the tool for live migration, works there.
const PROVES_WITHIN: Span = Span::seconds(10);

#[derive(Default)]
pub struct Returns {
    start: Option<LeadershipStart>,
    /// Nodes that were still away when the first one came back, and the end of the wait for each.
    awaited: BTreeMap<NodeId, Moment>,
    /// Nodes that have registered and not reported since, and the end of the wait for each.
    unreported: BTreeMap<NodeId, Moment>,
    /// Nodes that have not yet reported whether they can receive a live migration, and the end of the wait for each.
    unproven: BTreeMap<NodeId, Moment>,
}

#[derive(Clone, Copy)]
struct LeadershipStart {
    at: Moment,
    /// No incarnation that began before this leadership has a higher number.
    last_incarnation: Incarnation,
}

impl Returns {
    /// Begins the waits that follow the registration of `node`.
    pub fn registered(&mut self, draft: &Draft<'_>, silence: &Silence, node: NodeId) {
        let state = draft.state;

        // The first node that is back starts a wait for all other nodes. Otherwise it would get all of their
        // containers.
        let is_first_back = other_nodes(state, node).all(|other| is_away(other, silence));
        if is_first_back && !planted!("cold-start-piles-up") {
            let wait_end = draft.now + RETURN_AWAITED;
            self.awaited = other_nodes(state, node).map(|other| (other.id, wait_end)).collect();
        }
        self.awaited.remove(&node);

        self.unreported.insert(node, draft.now + REPORTS_WITHIN);

        // Wait for this node's report on CRIU only if another node could live-migrate a container to it.
        let has_live_peer = other_nodes(state, node).any(|other| can_migrate_live(state, other.id));
        if has_live_peer {
            self.unproven.insert(node, draft.now + PROVES_WITHIN);
        }
    }

    /// Ends the waits whose time is over or whose report has come. Returns whether there were any.
    pub fn end_waits(&mut self, now: Moment, state: &State) -> bool {
        if self.start.is_none() {
            // An incarnation is numbered by the revision of its registration.
            self.start = Some(LeadershipStart { at: now, last_incarnation: Incarnation(state.revision().0) });
        }
        let waits_before = self.wait_count();
        self.awaited.retain(|_, wait_end| now < *wait_end);
        self.unreported.retain(|node, wait_end| now < *wait_end && current_report(state, *node).is_none());
        self.unproven.retain(|node, wait_end| now < *wait_end && !has_reported_on_criu(state, *node));
        self.wait_count() < waits_before
    }

    fn wait_count(&self) -> usize {
        self.awaited.len() + self.unreported.len() + self.unproven.len()
    }

    /// Whether the leader still waits for any node to report whether it can receive a live migration.
    pub fn awaits_proof(&self) -> bool {
        !self.unproven.is_empty()
    }

    /// Returns how long ago the members regained their majority, if that was less than [`RETURN_AWAITED`] ago. The
    /// silence of a node during that outage is not the node's fault.
    ///
    /// The leader infers such an outage if no node has kept its lease from before this leadership. The result is then
    /// the age of this leadership.
    pub fn time_since_majority_returned(&self, draft: &Draft<'_>, silence: &Silence) -> Option<Span> {
        let start = self.start?;
        if planted!("cold-start-piles-up") {
            return None;
        }
        let leadership_age = draft.now.since(start.at);
        if leadership_age >= RETURN_AWAITED {
            return None;
        }
        // With a single node, an outage of the members cannot be distinguished from a failure of that node.
        if draft.state.node_count() <= 1 {
            return None;
        }
        for node in draft.state.nodes() {
            let is_from_before = node.up().is_some_and(|incarnation| incarnation <= start.last_incarnation);
            let has_kept_lease = is_from_before && !silence.is_suspect(node.id);
            if has_kept_lease {
                return None;
            }
        }
        Some(leadership_age)
    }

    pub fn awaited(&self) -> BTreeSet<NodeId> {
        self.awaited.keys().copied().collect()
    }

    pub fn unreported(&self) -> BTreeSet<NodeId> {
        self.unreported.keys().copied().collect()
    }
}

/// Returns the nodes besides `node` that have ever registered.
fn other_nodes(state: &State, node: NodeId) -> impl Iterator<Item = &Arc<Node>> {
    state.nodes().filter(move |other| other.id != node && other.facts.is_some())
}

fn is_away(node: &Node, silence: &Silence) -> bool {
    node.up().is_none() || silence.is_suspect(node.id)
}

fn can_migrate_live(state: &State, node: NodeId) -> bool {
    state.node_report(node).is_some_and(|stored| stored.report.live.works)
}

/// Returns the node's report, but only if it comes from the incarnation that is up. The state may still hold the report
/// of an earlier incarnation.
fn current_report(state: &State, node: NodeId) -> Option<&NodeReport> {
    let stored = state.node_report(node)?;
    let incarnation = state.node(node)?.up()?;
    if stored.incarnation == incarnation { Some(&stored.report) } else { None }
}

/// Whether the node has said that its CRIU works, or why it does not.
fn has_reported_on_criu(state: &State, node: NodeId) -> bool {
    let Some(report) = current_report(state, node) else { return false };
    report.live.works || !report.machine.checkpoint_fault.is_empty()
}
