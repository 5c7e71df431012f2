//! Why a container is where it is, complete enough to explain the choice without the state of that time.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, Name, NodeId, Revision};
use crate::level::Level;
use crate::model::digest::StableHash;
use crate::model::names::{Ids, Names, Tell};
use crate::model::reason::{StoredReason, Wording, Words};
use crate::model::rejection::Rejection;
use crate::model::score::Score;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(container, chosen, feasible, based_on)]
pub struct Decision {
    pub container: ContainerId,
    #[level(inside)]
    pub trigger: Trigger,
    /// `None` if no node fitted.
    pub chosen: Option<NodeId>,
    /// The best candidates with their scores, best first, at most three; the first is `chosen`.
    #[level(inside)]
    pub candidates: Arc<[(NodeId, Score)]>,
    /// How many nodes could take it.
    pub feasible: u32,
    /// For each rule, how many nodes it rejected, with at most three examples.
    #[level(inside)]
    pub rejections: Arc<[RejectionCount]>,
    /// The revision that the decision is based on.
    pub based_on: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(nodes, examples)]
pub struct RejectionCount {
    #[level(inside)]
    pub reason: Rejection,
    pub nodes: u32,
    pub examples: Arc<[NodeId]>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Trigger {
    Created,
    Started,
    /// Its node was fenced.
    Failover {
        from: NodeId,
    },
    Restart,
    Moved {
        by_request: bool,
    },
    Drain {
        from: NodeId,
    },
    /// Room or a node became available for a container without a place.
    Retry,
    /// Its node has lost its storage.
    StorageLost {
        from: NodeId,
        storage: Name,
    },
    /// Its node could not keep it running.
    GivenUp {
        on: NodeId,
    },
    /// An operator requested a failover.
    FailoverAsked,
    /// It ended or became unhealthy, and is started again.
    Failed {
        on: NodeId,
        what: StoredReason,
    },
    /// There is work to do on its volume.
    Job,
    /// Its node has lost one of its networks.
    NetworkLost {
        from: NodeId,
        network: Name,
    },
    /// Its group returns to its home.
    Failback,
    /// A repair of placement, or a move that evens out load.
    Rebalance {
        why: StoredReason,
    },
    /// It returns to the node that it left for an update.
    Updated,
}

impl Decision {
    pub(crate) fn reasons(&self) -> impl Iterator<Item = &StoredReason> {
        let of_trigger = match &self.trigger {
            Trigger::Failed { what: reason, .. } | Trigger::Rebalance { why: reason } => Some(reason),
            _ => None,
        };
        let of_rejections = self.rejections.iter().filter_map(|count| match &count.reason {
            Rejection::StartFailedHere { reason } | Rejection::NoCopy { reason } => Some(reason),
            _ => None,
        });
        of_trigger.into_iter().chain(of_rejections)
    }
}

/// One line: each rejection with its count.
impl Words for [RejectionCount] {
    fn words(&self, wording: Wording) -> String {
        if self.is_empty() {
            return "there is no other node".to_owned();
        }
        let each = |count: &RejectionCount| {
            let noun = if count.nodes == 1 { "node" } else { "nodes" };
            format!("{} {noun}: {}", count.nodes, count.reason.words(wording))
        };
        self.iter().map(each).collect::<Vec<_>>().join("; ")
    }
}

impl Tell for Trigger {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trigger::Created => f.write_str("created"),
            Trigger::Started => f.write_str("started"),
            Trigger::Failover { from } => write!(f, "failover from {}", names.node_name(*from)),
            Trigger::Restart => f.write_str("restart"),
            Trigger::Moved { by_request: true } => f.write_str("moved on request"),
            Trigger::Moved { by_request: false } => f.write_str("moved"),
            Trigger::Drain { from } => write!(f, "drain of {}", names.node_name(*from)),
            Trigger::Retry => f.write_str("a suitable node became available"),
            Trigger::StorageLost { from, storage } => {
                write!(f, "{} has lost storage {storage}", names.node_name(*from))
            }
            Trigger::NetworkLost { from, network } => {
                write!(f, "{} has lost network {network}", names.node_name(*from))
            }
            Trigger::GivenUp { on } => write!(f, "{} could not keep it running", names.node_name(*on)),
            Trigger::FailoverAsked => f.write_str("failover on request"),
            Trigger::Failed { on, what } => write!(f, "restart after it failed on {}: {what}", names.node_name(*on)),
            Trigger::Job => f.write_str("work on its files"),
            Trigger::Failback => f.write_str("failback to its home"),
            Trigger::Rebalance { why } => write!(f, "rebalance: {why}"),
            Trigger::Updated => f.write_str("return after the update of its node"),
        }
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tell(&Ids, f)
    }
}
