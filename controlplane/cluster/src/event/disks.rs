//! Events of shared disks.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::disk::DiskOperation;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::{Names, Tell};
use crate::model::reason::Reason;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum DiskEvent {
    Added,
    Changed,
    Removed,
    KeptFree,
    /// Something happened to the reservation or the job of a member.
    Member {
        container: ContainerId,
        name: Name,
        node: NodeId,
        number: u64,
        what: MemberEvent,
    },
    /// Every member that could have it has failed with it.
    GivenUp,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum MemberEvent {
    Granted { reason: Arc<Reason> },
    Held,
    Releasing { reason: Arc<Reason>, ends_container: bool },
    Blocked,
    Released { reason: Arc<Reason> },
    Failed { fault: Arc<str> },
    JobBegun { operation: DiskOperation, snapshot: Name },
    JobOver { operation: DiskOperation, snapshot: Name, fault: Option<Arc<Reason>> },
}

impl DiskEvent {
    pub fn kind(&self) -> &'static str {
        match self {
            DiskEvent::Added => "disk-added",
            DiskEvent::Changed => "disk-changed",
            DiskEvent::Removed => "disk-removed",
            DiskEvent::KeptFree => "disk-kept-free",
            DiskEvent::GivenUp => "disk-given-up",
            DiskEvent::Member { what, .. } => match what {
                MemberEvent::Granted { .. } => "disk-granted",
                MemberEvent::Held => "disk-held",
                MemberEvent::Releasing { .. } => "disk-releasing",
                MemberEvent::Blocked => "disk-blocked",
                MemberEvent::Released { .. } => "disk-released",
                MemberEvent::Failed { .. } => "disk-failed",
                MemberEvent::JobBegun { .. } => "disk-job-begun",
                MemberEvent::JobOver { fault: None, .. } => "disk-job-done",
                MemberEvent::JobOver { fault: Some(_), .. } => "disk-job-failed",
            },
        }
    }

    pub fn node(&self) -> Option<NodeId> {
        if let DiskEvent::Member { node, .. } = self { Some(*node) } else { None }
    }

    pub fn container(&self) -> Option<ContainerId> {
        if let DiskEvent::Member { container, .. } = self { Some(*container) } else { None }
    }
}

/// An event with the name of its disk.
pub(crate) struct OfDisk<'a>(pub &'a Name, pub &'a DiskEvent);

impl Tell for OfDisk<'_> {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let disk = self.0;
        write!(f, "disk {disk} ")?;
        let (name, node, number, what) = match self.1 {
            DiskEvent::Added => return f.write_str("added"),
            DiskEvent::Changed => return f.write_str("has a new definition"),
            DiskEvent::Removed => return f.write_str("removed; its data are left where they are"),
            DiskEvent::KeptFree => return write!(f, "is kept free until `quoratectl disk move {disk}`"),
            DiskEvent::GivenUp => {
                return write!(
                    f,
                    "stays free: every member has failed with it; `quoratectl disk move {disk}` tries again"
                );
            }
            DiskEvent::Member { name, node, number, what, .. } => (name, names.node_name(*node), number, what),
        };
        match what {
            MemberEvent::Granted { reason } => write!(f, "goes to {name} on {node}, reservation {number}: {reason}"),
            MemberEvent::Held => write!(f, "is held by {name} on {node}"),
            MemberEvent::Releasing { reason, ends_container: false } => write!(f, "is taken from {name}: {reason}"),
            MemberEvent::Releasing { reason, .. } => write!(f, "is taken from {name}, which is killed: {reason}"),
            MemberEvent::Blocked => {
                write!(
                    f,
                    "is stuck: {name} does not let go; switch {node} off and run `quoratectl node confirm-down {node} --i-verified --reason \"…\"`"
                )
            }
            MemberEvent::Released { reason } => write!(f, "is no longer held by {name}: {reason}"),
            MemberEvent::Failed { fault } => write!(f, "failed in {name} on {node}: {fault}"),
            MemberEvent::JobBegun { operation, snapshot } => write!(f, "is {} {snapshot} on {node}", operation.doing()),
            MemberEvent::JobOver { operation, snapshot, fault: None } => {
                write!(f, "is done {} {snapshot}", operation.doing())
            }
            MemberEvent::JobOver { operation, snapshot, fault: Some(fault) } => {
                write!(f, "failed in {} {snapshot} on {node}: {fault}", operation.doing())
            }
        }
    }
}
