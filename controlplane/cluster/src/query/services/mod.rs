//! Balanced services: their commands and events, the standing of their members, and the orders for nodes. The data is
//! in `model::service`, the rules in `apply::services`, and the choices in `planner::services`.

mod orders;
mod backend_status;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use backend_status::{BackendStatus, backend_status, explain, is_draining, member_finding, nodes_of};
pub use orders::{Endpoint, Routing, WantedAddress, WantedMember, WantedService, wanted_services};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::{Names, Tell};
use crate::model::network::Address;
use crate::model::service::{Backend, Bucket, MemberOf, ServiceFinding, ServiceSpec};

/// A command of the log about one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceCommand {
    /// Creates the service. Refused if the name is taken.
    Create(Arc<ServiceSpec>),
    /// Creates the service, or changes the rules and the drain time of the existing one.
    Apply(Arc<ServiceSpec>),
    Remove,
    /// Makes a container a member, or changes its part. What is `None` stays, or gets its default.
    SetMember {
        container: ContainerId,
        weight: Option<u8>,
        rank: Option<u8>,
        out: Option<bool>,
        may_join: bool,
    },
    RemoveMember {
        container: ContainerId,
    },
    /// Ends the wait for the connections of a member that is to stop or has left.
    EndDrain {
        container: ContainerId,
    },
    /// Gives the address at `place` to `node`, or to none. `after` is the term that this ends.
    Direct {
        place: u8,
        after: u64,
        node: Option<NodeId>,
        reason: Arc<str>,
    },
    /// Gives members a new table. `after` is the number of changes that it was planned from.
    StageTable {
        after: u64,
        backends: Vec<Backend>,
        buckets: Arc<[Bucket]>,
    },
    /// Gives directors the staged table.
    ReleaseTable {
        version: u64,
    },
    Report {
        node: NodeId,
        finding: Arc<ServiceFinding>,
    },
    /// Drops the report of a node that confirms no table. Its members are not ready until it reports again.
    Forget {
        node: NodeId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ServiceEvent {
    Added,
    Changed,
    Removed,
    AddressMoved { address: Address, to: Option<NodeId>, reason: Arc<str> },
    AddressFailed { address: Address, on: NodeId, fault: Arc<str> },
    MemberChanged { container: ContainerId, name: Name, part: Option<MemberOf> },
    MemberIn { container: ContainerId, name: Name },
    MemberOut { container: ContainerId, name: Name, reason: Arc<str> },
}

impl ServiceEvent {
    pub fn kind(&self) -> &'static str {
        match self {
            ServiceEvent::Added => "service-added",
            ServiceEvent::Changed => "service-changed",
            ServiceEvent::Removed => "service-removed",
            ServiceEvent::AddressMoved { .. } => "address-moved",
            ServiceEvent::AddressFailed { .. } => "address-failed",
            ServiceEvent::MemberChanged { .. } => "service-member-changed",
            ServiceEvent::MemberIn { .. } => "service-member-in",
            ServiceEvent::MemberOut { .. } => "service-member-out",
        }
    }

    pub fn node(&self) -> Option<NodeId> {
        match self {
            ServiceEvent::AddressMoved { to, .. } => *to,
            ServiceEvent::AddressFailed { on, .. } => Some(*on),
            _ => None,
        }
    }

    pub fn container(&self) -> Option<ContainerId> {
        match self {
            ServiceEvent::MemberChanged { container, .. }
            | ServiceEvent::MemberIn { container, .. }
            | ServiceEvent::MemberOut { container, .. } => Some(*container),
            _ => None,
        }
    }
}

/// The text continues "service web".
impl Tell for ServiceEvent {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServiceEvent::Added => f.write_str("added"),
            ServiceEvent::Changed => f.write_str("has new rules or a new drain time"),
            ServiceEvent::Removed => f.write_str("removed"),
            ServiceEvent::AddressMoved { address, to: Some(to), reason } => {
                write!(f, "receives {address} on {}: {reason}", names.node_name(*to))
            }
            ServiceEvent::AddressMoved { address, to: None, reason } => {
                write!(f, "has no node that can receive {address}: {reason}")
            }
            ServiceEvent::AddressFailed { address, on, fault } => {
                write!(f, "cannot receive {address} on {}: {fault}", names.node_name(*on))
            }
            ServiceEvent::MemberChanged { name, part: Some(MemberOf { weight, rank, out, .. }), .. } => {
                let out = if *out { ", drained" } else { "" };
                write!(f, "has backend {name} with weight {weight}, rank {rank}{out}")
            }
            ServiceEvent::MemberChanged { name, part: None, .. } => write!(f, "no longer has backend {name}"),
            ServiceEvent::MemberIn { name, .. } => write!(f, "sends new connections to {name}"),
            ServiceEvent::MemberOut { name, reason, .. } => write!(f, "sends no new connections to {name}: {reason}"),
        }
    }
}
