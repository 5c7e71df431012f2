//! What a container remembers about nodes. Its last decision cannot hold that, because every restart replaces it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::{Assignment, Container};
use super::ids::{BootId, Name, NodeId};
use super::time::WallTime;
use crate::model::digest::StableHash;
use crate::model::reason::StoredReason;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct NodeHistory {
    /// The node to which an operator has last moved it.
    pub requested: Option<NodeId>,
    /// The node to which planned work has moved it, until it has run well there. Leaving that costs no failover.
    pub planned: Option<NodeId>,
    /// Oldest first, one for each node, at most [`NodeFailure::KEPT`].
    pub failures: Vec<NodeFailure>,
    /// The epoch that a fence has ended, while its node may hold the container frozen and nothing has touched its
    /// files or its definition.
    pub frozen: Option<FrozenEpoch>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct FrozenEpoch {
    pub assignment: Assignment,
    /// The name with which it was started.
    pub name: Name,
}

/// A node that could not start a container, or could not keep it running. Planned moves avoid it.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct NodeFailure {
    pub node: NodeId,
    /// The failure counts only during this boot of the node.
    pub boot: BootId,
    pub at: WallTime,
    /// The container has spent its restarts there. Otherwise its start has failed.
    pub has_run: bool,
    pub reason: StoredReason,
}

impl NodeFailure {
    /// Maximum number of nodes in a history. A container that more nodes fail is held.
    pub const KEPT: usize = 8;
}

impl Container {
    pub fn node_history(&self) -> &NodeHistory {
        static NONE: NodeHistory = NodeHistory { requested: None, planned: None, failures: Vec::new(), frozen: None };
        self.node_history.as_deref().unwrap_or(&NONE)
    }

    pub fn with_node_history(mut self, change: impl FnOnce(&mut NodeHistory)) -> Container {
        let mut history = self.node_history().clone();
        change(&mut history);
        self.node_history = (history != NodeHistory::default()).then(|| Arc::new(history));
        self
    }
}
