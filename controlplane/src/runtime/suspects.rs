//! Logs the nodes that the leader begins or ceases to suspect. That is no event, because it is not in the Raft log.
//! It runs when the status is published, because a task of its own would wake an idle member ten times a second.

use std::collections::BTreeSet;

use cluster::{Names as _, NodeId, State};
use replica::Status;
use tracing::{info, warn};

#[derive(Default)]
pub(super) struct Suspects(BTreeSet<NodeId>);

impl Suspects {
    pub fn log_changes(&mut self, status: &Status, state: &State) {
        let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| node.up().is_some());
        // Only the leader has a view of nodes, and it has none of a node that is fenced.
        self.0.retain(|id| status.nodes.contains_key(id) && is_up(id));
        for (id, seen) in &status.nodes {
            if seen.suspect && is_up(id) && self.0.insert(*id) {
                let node = state.node_name(*id);
                warn!(node, "{node}: heard -> suspect, no heartbeat for {}", seen.silent_for);
            } else if !seen.suspect && self.0.remove(id) {
                let node = state.node_name(*id);
                info!(node, "{node}: suspect -> heard");
            }
        }
    }
}
