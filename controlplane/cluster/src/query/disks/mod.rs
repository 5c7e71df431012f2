//! Shared disks: their commands and events, the standing of their members, and the orders for nodes. The data is in
//! `model::disk`, the rules in `apply::disks`, and the choices in `planner::disks`.

mod orders;
mod eligibility;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use eligibility::{
    DiskEligibility, best_member, drains, eligibility, explain, fault_on, is_news, loss_on, next_member, summary,
};
pub use orders::{JobOrder, MountOrder, Source, WantedDisk, WatchedDevice};
pub(crate) use orders::{wanted_disks, watched_devices};

use crate::model::digest::StableHash;
use crate::model::disk::{DiskFinding, DiskOperation, DiskSpec, Urgency};
use crate::model::ids::{ContainerId, Epoch, Incarnation, Name, NodeId};
use crate::model::names::{Names, Tell};

/// A command of the log about one disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskCommand {
    /// Creates the disk. With `format` its first holder makes a file system on its device.
    Create {
        spec: Arc<DiskSpec>,
        format: bool,
    },
    /// Creates the disk, or changes the existing one.
    Apply(Arc<DiskSpec>),
    Remove,
    /// Gives it to that member, or to the best other one. Members that have failed with it get a new try.
    Move {
        to: Option<ContainerId>,
        now: bool,
    },
    /// Makes all holders let go, and keeps it free until it is moved.
    Free {
        now: bool,
    },
    BeginJob {
        operation: DiskOperation,
        snapshot: Name,
    },
    /// Makes the reservation that follows number `after`.
    Grant {
        after: u64,
        container: ContainerId,
        epoch: Epoch,
        reason: Arc<str>,
    },
    /// Makes the holder of reservation `number` let go, so that `to` gets the disk.
    HandOver {
        number: u64,
        to: ContainerId,
        reason: Arc<str>,
    },
    /// The holder of reservation `number` has not let go in time, and its node may not be fenced for that.
    Block {
        number: u64,
    },
    Report {
        node: NodeId,
        incarnation: Incarnation,
        finding: Box<DiskFinding>,
    },
}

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
    Granted { reason: Arc<str> },
    Held,
    Releasing { reason: Arc<str>, ends_container: bool },
    Blocked,
    Released { reason: Arc<str> },
    Failed { fault: Arc<str> },
    JobBegun { operation: DiskOperation, snapshot: Name },
    JobOver { operation: DiskOperation, snapshot: Name, fault: Option<Arc<str>> },
}

impl Urgency {
    pub fn of(now: bool) -> Urgency {
        if now { Urgency::Now } else { Urgency::Gentle }
    }
}

impl DiskOperation {
    /// Returns what is done, to be followed by the name of the snapshot.
    pub fn doing(self) -> &'static str {
        match self {
            DiskOperation::Snapshot => "taking snapshot",
            DiskOperation::Restore => "restoring snapshot",
            DiskOperation::RemoveSnapshot => "removing snapshot",
        }
    }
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
