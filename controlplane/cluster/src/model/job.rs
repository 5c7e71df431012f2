//! Work on the volume of a stopped container: taking, restoring and removing snapshots, copies and archives. A
//! container with a job cannot be started. The node that gets the order copies the files.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::{Container, Desired, Placement};
use super::ids::{ContainerId, Epoch, Name, NodeId};
use super::replaced::Replaced;
use super::time::WallTime;
use crate::model::digest::StableHash;
use crate::model::names::{Ids, Names, Tell};

/// Maximum number of snapshots that users take of a container, and of those with replaced files. Each is part of the
/// replicated state and takes room on the storage.
pub const SNAPSHOTS_MAX: usize = 64;

/// A copy of a volume, beside it on the same storage. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Snapshot {
    /// Unique among those of its container.
    pub name: Name,
    /// The epoch under which it was taken, or for a running container [`Run::snapshot`](crate::Run::snapshot). No other
    /// copy of this area ever has the same.
    pub epoch: Epoch,
    pub taken: WallTime,
    /// The templates beneath the area, the lowest first. The changes in the copy apply only to these.
    pub templates: Arc<[Name]>,
    /// Size of its files; less where the file system shares them with others.
    pub bytes: u64,
    /// Files could change while they were copied, so it is not of one moment.
    #[added(250)]
    pub is_smeared: bool,
    #[added(251)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Replaced>,
}

/// Work that a node must do before the container can be started.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Job {
    TakeSnapshot {
        name: Name,
    },
    /// Replace the area by the snapshot.
    Restore {
        snapshot: Name,
    },
    RemoveSnapshot {
        name: Name,
    },
    /// Begin the new container with a copy of another container's area, or of a snapshot of that.
    Clone {
        source: ContainerId,
        snapshot: Option<Epoch>,
    },
    /// Write the area to an archive on its storage, replacing one of that name.
    Export {
        archive: Name,
    },
    /// Begin the new container with the content of an archive on its storage.
    Import {
        archive: Name,
    },
    /// Replace the area by the files of a backup, which has `bytes`, and bring the templates that the storage lacks.
    Retrieve {
        target: Name,
        backup: Arc<str>,
        bytes: u64,
        /// The container is new, and has no files without this job.
        is_new: bool,
        /// The saved container as `CLUSTER/ID`, if this one takes its place.
        #[added(5)]
        #[serde(default, skip_serializing_if = "str::is_empty")]
        origin: Arc<str>,
        /// A system gets host keys and a machine id of its own. Without this and `origin`, it does if its name differs.
        #[added(6)]
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_copy: bool,
    },
    /// Begin the new container with the area that another cluster has left on its storage, under this id.
    Adopt {
        from: ContainerId,
    },
    /// Begin the new container with an archive of another product, which was uploaded to its storage through `node`.
    MoveIn {
        node: NodeId,
        upload: Name,
    },
    /// Run the node's busybox on the container's files, without networks, for as long as somebody uses it.
    Rescue,
    /// A rescue that begins with a full repair of the volume's file system.
    Repair,
}

impl Job {
    pub fn is_rescue(&self) -> bool {
        matches!(self, Job::Rescue | Job::Repair)
    }
}

impl Container {
    pub fn snapshot(&self, name: &Name) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.name == *name)
    }

    /// Whether it is stopped and its area is not in use, now or soon.
    pub fn rests(&self) -> bool {
        self.desired == Desired::Stopped && self.job.is_none() && matches!(self.placement, Placement::Unplaced { .. })
    }

    pub fn is_in_rescue(&self) -> bool {
        self.job.as_deref().is_some_and(Job::is_rescue)
    }

    /// Whether it is a new container whose data does not exist yet.
    pub fn is_unborn(&self) -> bool {
        matches!(
            self.job.as_deref(),
            Some(
                Job::Clone { .. }
                    | Job::Import { .. }
                    | Job::Retrieve { is_new: true, .. }
                    | Job::Adopt { .. }
                    | Job::MoveIn { .. }
            )
        )
    }

    /// Returns the container whose area is copied for this one, and which snapshot of it.
    pub fn copies(&self) -> Option<(ContainerId, Option<Epoch>)> {
        match self.job.as_deref() {
            Some(Job::Clone { source, snapshot }) => Some((*source, *snapshot)),
            _ => None,
        }
    }
}

impl Tell for Job {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Job::TakeSnapshot { name } => write!(f, "taking snapshot {name}"),
            Job::Restore { snapshot } => write!(f, "restoring snapshot {snapshot}"),
            Job::RemoveSnapshot { name } => write!(f, "removing snapshot {name}"),
            Job::Export { archive } => write!(f, "exporting to archive {archive}"),
            Job::Import { archive } => write!(f, "importing archive {archive}"),
            Job::Retrieve { target, backup, .. } => write!(f, "restoring backup {backup:.8} from {target}"),
            Job::Adopt { from } => write!(f, "adopting the files of {from} of another cluster"),
            Job::MoveIn { .. } => f.write_str("unpacking the uploaded archive"),
            Job::Rescue => f.write_str("rescuing its files"),
            Job::Repair => f.write_str("repairing and rescuing its files"),
            Job::Clone { source, snapshot: None } => write!(f, "copying {}", names.container_name(*source)),
            Job::Clone { source, snapshot: Some(_) } => {
                write!(f, "copying a snapshot of {}", names.container_name(*source))
            }
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tell(&Ids, f)
    }
}
