//! Events of balanced services.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::{Names, Tell};
use crate::model::network::Address;
use crate::model::reason::Reason;
use crate::model::service::MemberOf;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ServiceEvent {
    Added,
    Changed,
    Removed,
    AddressMoved { address: Address, to: Option<NodeId>, reason: Arc<str> },
    AddressFailed { address: Address, on: NodeId, fault: Arc<str> },
    MemberChanged { container: ContainerId, name: Name, part: Option<MemberOf> },
    MemberIn { container: ContainerId, name: Name },
    MemberOut { container: ContainerId, name: Name, reason: Arc<Reason> },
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
