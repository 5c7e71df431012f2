//! The orders of a node about shared disks.

use std::sync::Arc;

use crate::model::digest::StableHash;
use crate::model::disk::{DiskMode, DiskOperation, DiskUse, Urgency};
use crate::model::ids::{DiskId, Name};
use crate::model::storage::Storage;

/// One shared disk of one container.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct WantedDisk {
    pub id: DiskId,
    pub part: DiskUse,
    pub source: Source,
    pub mode: DiskMode,
    /// The container's reservation.
    pub mount: Option<MountOrder>,
    /// Name and reservation of the other member that may write.
    pub holder: Option<(Arc<str>, u64)>,
    pub job: Option<JobOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum Source {
    Image { storage: Arc<Storage>, bytes: u64 },
    Device { path: Arc<str> },
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct MountOrder {
    pub number: u64,
    /// Holders from this number on may have left their key on the device.
    pub confirmed: u64,
    /// A missing file system may be made.
    pub is_blank: bool,
    /// The order to let go, and its reason.
    pub release: Option<(Urgency, Arc<str>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct JobOrder {
    pub number: u64,
    pub operation: DiskOperation,
    /// The number of the snapshot.
    pub snapshot: u64,
    /// The image may be written to meanwhile.
    pub is_held: bool,
    /// The numbers of all snapshots that exist afterwards. Other files are leftovers and are removed.
    pub keep: Vec<u64>,
}

/// The part of a disk that is needed to look for its device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedDevice {
    pub disk: Name,
    pub path: Arc<str>,
    /// It must support persistent reservations.
    pub reserves: bool,
}
