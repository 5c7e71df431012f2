//! A shared disk: one file system that several containers may hold, one at a time. A reservation says which one. It
//! belongs to one epoch of a container, so it ends with that epoch at the latest. See docs/internals/design/disks.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, DiskId, Epoch, Name};
use super::replaced::Replaced;
use super::time::WallTime;
use crate::model::digest::StableHash;
use crate::model::reason::StoredReason;

/// Maximum number of shared disks. Every plan looks at each, and every node reports on each device.
pub const DISKS_MAX: usize = 1_000;
/// Maximum number of members of a disk.
pub const DISK_MEMBERS_MAX: usize = 16;
/// Maximum number of shared disks of a container. Each costs a thread on its node.
pub const DISKS_JOINED_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Disk {
    pub name: Name,
    pub id: DiskId,
    pub spec: Arc<DiskSpec>,
    /// The number of the newest reservation or job. Only rises.
    pub number: u64,
    /// The newest reservation under which it is known to have been mounted for writing; 0 if there is none.
    pub confirmed: u64,
    /// Its holder makes a file system if there is none. That ends with the first mount, so that a lost file never
    /// becomes an empty disk.
    pub is_blank: bool,
    /// At most one, unless its mode is `Readers`.
    pub reservations: BTreeMap<ContainerId, Reservation>,
    /// The members whose node has reported on their current epoch.
    pub member_states: BTreeMap<ContainerId, DiskMemberState>,
    /// The member that gets it as soon as it is free, and why.
    pub next: Option<(ContainerId, StoredReason)>,
    /// An operator has freed it. No member gets it until it is moved.
    pub is_kept_free: bool,
    /// Oldest first, at most [`SNAPSHOTS_MAX`](super::job::SNAPSHOTS_MAX).
    pub snapshots: Vec<DiskSnapshot>,
    /// No reservation is made while there is one.
    pub job: Option<DiskJob>,
    /// Reason why the newest job failed.
    pub job_fault: Option<StoredReason>,
}

/// The definition of a disk.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DiskSpec {
    pub backing: Backing,
    pub mode: DiskMode,
    /// Members may share a node.
    pub together: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum Backing {
    /// A file on a shared storage. It grows to `bytes` with the next reservation.
    Image { storage: Name, bytes: u64 },
    /// A whole device that every node sees at this path.
    Device { path: Arc<str> },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum DiskMode {
    #[default]
    OneWriter,
    /// All members mount it, and none can write.
    Readers,
    /// All members get the device itself. There are no reservations.
    PassThrough,
}

/// A container's part in a shared disk.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct DiskUse {
    pub disk: Name,
    /// Mount point in the container, or path of the device there.
    pub path: Arc<str>,
    /// A free disk goes to the member of lowest rank: 1 to 100.
    pub rank: u8,
    pub claim: DiskClaim,
    /// Programs that run inside after the mount and before the unmount; empty for none.
    pub up: Arc<[Box<str>]>,
    pub down: Arc<[Box<str>]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum DiskClaim {
    /// The member wants the disk as soon as it has booted.
    #[default]
    Auto,
    /// The member gets the disk only after a program in it, or an operator, has asked.
    Asked,
}

/// The right of one epoch of a container to mount the disk, once.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Reservation {
    pub number: u64,
    pub epoch: Epoch,
    pub stage: ReservationStage,
    /// Why this member got the disk.
    pub reason: StoredReason,
    /// The order to let go. It is never taken back.
    pub release: Option<Release>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum ReservationStage {
    Granted,
    /// The program `up` runs.
    Mounted,
    Held,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Release {
    pub urgency: Urgency,
    pub reason: StoredReason,
    /// The holder has not let go in time, so only a fence or an operator can end the reservation.
    pub is_blocked: bool,
}

/// The way in which a holder is made to let go. It only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Urgency {
    /// `down` runs, and programs have the stop grace of the container to close their files.
    Gentle,
    /// Programs that use the disk are killed at once.
    Now,
    /// The whole container is killed.
    End,
}

/// The reported state of one epoch of a member.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DiskMemberState {
    pub epoch: Epoch,
    /// It has booted, and is not being stopped.
    pub is_ready: bool,
    pub wants: bool,
    /// The serial number of its newest request that was carried out.
    pub asked: u64,
    /// Reason why it could not mount the disk or start its programs. It gets no further try by itself.
    pub fault: Option<Arc<str>>,
}

/// A request of a program in a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum DiskAsk {
    /// It wants the disk as soon as that is free.
    Hold,
    /// It lets go, and does not want the disk any more.
    Free,
    /// As `Hold`, and a container that holds the disk is killed.
    Take,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DiskSnapshot {
    pub name: Name,
    /// The number of the job that made it, and the name of its file.
    pub number: u64,
    pub taken: WallTime,
    #[added(4)]
    pub replaced: Option<Replaced>,
}

/// Work on the image, done by the node of one member. It ends with that member's epoch.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DiskJob {
    pub number: u64,
    pub container: ContainerId,
    pub epoch: Epoch,
    pub operation: DiskOperation,
    pub snapshot: Name,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum DiskOperation {
    Snapshot,
    Restore,
    RemoveSnapshot,
}

/// A node's report about one epoch of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFinding {
    pub container: ContainerId,
    pub epoch: Epoch,
    pub is_ready: bool,
    /// Its newest request, with a serial number that rises within the epoch.
    pub ask: Option<(u64, DiskAsk)>,
    /// Its newest reservation.
    pub mount: Option<(u64, MountState)>,
    /// Its newest job that is over, with the reason if that failed.
    pub job: Option<(u64, Option<Arc<str>>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountState {
    Mounted,
    Held,
    /// The disk is not mounted, and never again will be under this number.
    LetGo {
        fault: Option<Arc<str>>,
    },
}

impl Disk {
    /// Whether no member has ever been given it, and nothing was restored into it.
    pub fn is_untouched(&self) -> bool {
        self.is_blank && self.number == 0
    }

    /// Returns the member that may write to it.
    pub fn writer(&self) -> Option<(ContainerId, &Reservation)> {
        let only = self.reservations.iter().next().filter(|_| self.spec.mode == DiskMode::OneWriter);
        only.map(|(container, reservation)| (*container, reservation))
    }

    pub fn snapshot(&self, name: &Name) -> Option<&DiskSnapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.name == *name)
    }

    /// Returns the storage of its image.
    pub fn storage(&self) -> Option<&Name> {
        match &self.spec.backing {
            Backing::Image { storage, .. } => Some(storage),
            Backing::Device { .. } => None,
        }
    }
}

impl DiskUse {
    /// Rank of a member that names none: there is room above and below.
    pub const RANK: u8 = 50;

    pub fn new(disk: Name, path: Arc<str>) -> DiskUse {
        let (up, down) = Default::default();
        DiskUse { disk, path, rank: DiskUse::RANK, claim: DiskClaim::Auto, up, down }
    }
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
