//! Why a node is fenced, and what proves that it is over. A receipt is stored proof that nothing of one incarnation
//! runs any more. Without one no container moves.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{BootId, Incarnation, MemberId, NodeId, Revision};
use super::time::Span;
use crate::model::digest::StableHash;

/// How reliably a node can be fenced, from the weakest class to the strongest. docs/reference/guarantees.md states the promise for
/// each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum FencingClass {
    /// Only an agent: time proves nothing, and containers do not fail over on time alone.
    F0,
    /// A guard, and workloads that the kernel ends with it.
    F1,
    /// Storage-enforced fence.
    F2,
    /// Power or hypervisor fence that confirms "off".
    F3,
}

impl FencingClass {
    /// Whether waiting for the end of a lease proves that the node's `stop` containers have ended.
    pub fn lease_proves_end(self) -> bool {
        self >= FencingClass::F1
    }
}

impl fmt::Display for FencingClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            FencingClass::F0 => "F0",
            FencingClass::F1 => "F1",
            FencingClass::F2 => "F2",
            FencingClass::F3 => "F3",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum FenceCause {
    /// A majority of voters reported an age above the lease.
    Silence,
    /// An operator asked for it.
    Operator { reason: Arc<str> },
    /// The node came back with another boot id while its old incarnation was still current.
    RebootSeen { boot: BootId },
    /// A container could not be stopped within its handover budget.
    StopOverdue,
    /// Evidence from outside, such as a power switch that reports off.
    OutsideFact { evidence: Arc<str> },
    /// The cluster was recovered to a new generation: nothing it granted before counts any more.
    Recovered { logs: LogsRead },
}

/// Which logs a recovery was based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogsRead {
    /// The logs of a majority of the newest membership, none of which starts again. Everything that was ever committed
    /// is known, and no lease of the old generation can begin.
    Majority,
    /// Fewer logs. The other members may have continued without this one, and may still continue.
    Fewer,
}

/// What a receipt covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum ReceiptScope {
    /// Containers whose epoch says `on_quorum_loss: stop`.
    Stop,
    /// Everything on the node.
    Node,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Proof {
    /// For one majority the latest possible lease is over, K and μ included.
    LeaseOver {
        /// The majority that answered, ascending.
        voters: Arc<[MemberId]>,
        /// Time from the commit of `Fencing` to the receipt, by the leader's clock.
        waited: Span,
    },
    /// A fence method confirmed exactly this incarnation and boot.
    Confirmed { method: Arc<str>, evidence: Arc<str> },
    /// An operator confirms that the machine is off.
    Operator { reason: Arc<str> },
    /// The node left gracefully: it latched the incarnation and then stopped everything.
    Left,
    /// The guard recorded that it ended the incarnation.
    Guard,
    /// The machine has not rebooted, and its agent proved at registration that nothing of the old incarnation is left.
    Empty,
}

impl Proof {
    pub fn scope(&self) -> ReceiptScope {
        match self {
            Proof::LeaseOver { .. } | Proof::Guard => ReceiptScope::Stop,
            Proof::Confirmed { .. } | Proof::Operator { .. } | Proof::Left | Proof::Empty => ReceiptScope::Node,
        }
    }

    /// Whether this proof needs an open, committed `Fencing`. The others end the incarnation by themselves, because the
    /// node latched it before it reported.
    pub fn needs_open_fencing(&self) -> bool {
        matches!(self, Proof::LeaseOver { .. } | Proof::Confirmed { .. } | Proof::Operator { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Receipt {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub boot: BootId,
    pub proof: Proof,
    pub recorded: Revision,
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Proof::LeaseOver { voters, waited } => {
                write!(f, "lease over at {} voters, waited {waited}", voters.len())
            }
            Proof::Confirmed { method, evidence } if evidence.is_empty() => {
                write!(f, "{method} confirmed that it is off")
            }
            Proof::Confirmed { method, evidence } => write!(f, "{method} confirmed: {evidence}"),
            Proof::Operator { reason } => write!(f, "confirmed by an operator: {reason}"),
            Proof::Left => f.write_str("left gracefully"),
            Proof::Guard => f.write_str("ended by its guard"),
            Proof::Empty => f.write_str("same boot, shown empty"),
        }
    }
}

impl fmt::Display for FenceCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FenceCause::Silence => f.write_str("a majority has not heard from it for longer than its lease"),
            FenceCause::Operator { reason } => write!(f, "operator: {reason}"),
            FenceCause::RebootSeen { .. } => f.write_str("came back under another boot id"),
            FenceCause::StopOverdue => f.write_str("could not stop a container within its budget"),
            FenceCause::OutsideFact { evidence } => write!(f, "outside fact: {evidence}"),
            FenceCause::Recovered { logs: LogsRead::Majority } => {
                f.write_str("the cluster was recovered, from the logs of a majority")
            }
            FenceCause::Recovered { logs: LogsRead::Fewer } => {
                f.write_str("the cluster was recovered, from fewer logs than a majority")
            }
        }
    }
}
