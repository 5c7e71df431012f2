//! Commands about shared disks.

use std::sync::Arc;

use crate::model::disk::{DiskFinding, DiskOperation, DiskSpec};
use crate::model::ids::{ContainerId, Epoch, Incarnation, Name, NodeId};
use crate::model::reason::StoredReason;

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
        reason: StoredReason,
    },
    /// Makes the holder of reservation `number` let go, so that `to` gets the disk.
    HandOver {
        number: u64,
        to: ContainerId,
        reason: StoredReason,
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
