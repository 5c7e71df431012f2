//! Backups: their targets, the last result for each thing that is saved, and the runs that wait or are under way. The
//! list of backups is not here, but in the repository of each target. See docs/internals/design/backups.md.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, DiskId, Epoch, Name, NodeId, Revision};
use super::time::{Span, WallTime};
use crate::model::digest::{StableHash, Stream};
use crate::model::reason::StoredReason;

/// Maximum number of targets. Each has a record for every container.
pub const BACKUP_TARGETS_MAX: usize = 8;
/// Maximum number of runs that wait or are under way.
pub const RUNS_MAX: usize = 20_000;
/// Number of ended runs that are kept.
pub const RUNS_KEPT: usize = 500;
/// Longest pause of a container for a backup or snapshot, unless its caller gives another.
pub const BACKUP_PAUSE_MAX: Span = Span::seconds(10);
/// A backup of damaged files must not push out the sound one before anybody has noticed the damage.
pub const KEEP_WITHIN: Span = Span::seconds(2 * 24 * 60 * 60);
/// Snapshots of running containers are numbered from here on, by their run. No epoch gets as high.
pub const LIVE_SNAPSHOTS: u64 = 1 << 62;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    pub targets: OrdMap<Name, Arc<BackupTarget>>,
    /// By the name of the target.
    pub coverage: OrdMap<(Name, Subject), Arc<Coverage>>,
    /// The runs that wait or are under way, by number.
    pub runs: OrdMap<u64, Arc<Run>>,
    /// The runs that ended last, by number.
    pub history: OrdMap<u64, Arc<Run>>,
    /// The number of the newest run.
    pub last_run: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct BackupTarget {
    pub name: Name,
    pub repository: Arc<Repository>,
    pub schedule: Schedule,
    pub maintenance: Maintenance,
    /// The backups that nothing removes, by their whole id, each with a note.
    #[added(5)]
    pub pins: Arc<BTreeMap<String, String>>,
}

/// A restic repository, and the secrets that open it.
#[derive(Clone, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Repository {
    /// As restic takes it: a folder, or `sftp:…`, `s3:…` or `rest:…`.
    pub address: Arc<str>,
    pub password: Arc<str>,
    /// Variables for restic, such as the keys of S3.
    pub environment: Arc<BTreeMap<String, String>>,
    /// The private key for SFTP; empty for those of the node's root.
    pub ssh_key: Arc<str>,
    /// Lines of `known_hosts`; empty for those of the node.
    pub ssh_known_hosts: Arc<str>,
    /// The certificate of the server's CA, in PEM; empty for the CAs of the node.
    pub ca_certificate: Arc<str>,
    /// This cluster only restores from it, and writes nothing there.
    #[added(7)]
    pub is_read_only: bool,
}

/// Leaves the secrets out, so that no log has them.
impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repository").field("address", &self.address).finish_non_exhaustive()
    }
}

/// A span of zero stands for the default, or for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Schedule {
    pub every: Span,
    /// The time from which the periods are counted, after Thursday 00:00 UTC.
    pub at: Span,
    pub keep: Keep,
    pub pause_max: Span,
    pub verify_every: Span,
    pub alarm_after: Span,
    /// All backups of this last time stay, whatever `keep` says. `None` stands for [`KEEP_WITHIN`].
    #[added(7)]
    pub keep_within: Option<Span>,
}

/// The backups that stay, as `restic forget` counts them. All stay if every number is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Keep {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// When the repository was last tidied. A time of 0 is never.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Maintenance {
    /// When the schedule was switched on.
    pub scheduled: WallTime,
    pub tidied: WallTime,
    pub pruned: WallTime,
    /// When a part of its data was last read, and how often that was done.
    pub checked: WallTime,
    pub checks: u32,
    /// A run may have left a lock, which can be removed from this time on.
    pub unlock_at: WallTime,
    /// No maintenance begins before this time, because a lost run may still need its lock.
    pub held_until: WallTime,
    /// When a run was last lost with its node. Nothing is pruned while that run could still write.
    pub lost: WallTime,
    /// Why it could not be tidied; empty if it could.
    pub fault: StoredReason,
    /// Since when every maintenance run has met the lock of another program.
    #[added(10)]
    pub busy_since: WallTime,
}

/// Something that is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Subject {
    Container(ContainerId),
    Disk(DiskId),
    /// The manifest of the whole cluster.
    Cluster,
}

/// The last results for one subject on one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Coverage {
    /// When a backup was first asked for.
    pub since: WallTime,
    pub good: Option<Backup>,
    /// When the last try ended.
    pub tried: WallTime,
    /// Number of failures in a row, and the reason of the last.
    pub failures: u32,
    pub fault: StoredReason,
    /// When a backup was last verified, and why it did not pass.
    pub verified: WallTime,
    pub verify_fault: StoredReason,
    /// A note on what the last verification has not covered. It is inconclusive if that has proved nothing.
    #[added(8)]
    pub verify_note: StoredReason,
    /// The last revision that has changed a definition which the saved manifest lacks; 0 if there is none.
    #[added(9)]
    pub outdated: Revision,
    /// The container that this one was restored as, in the form `CLUSTER/ID`. Its backups are this one's too.
    /// For a disk, the id of the backup that has filled it.
    #[added(10)]
    pub origin: Arc<str>,
    /// Number of verifications in a row that have proved nothing.
    #[added(11)]
    pub inconclusive: u32,
}

/// A finished backup or snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Backup {
    /// The id in the repository; empty for a snapshot.
    pub id: Arc<str>,
    /// When its run began. It has everything that was written before.
    pub at: WallTime,
    pub bytes: u64,
    /// The bytes by which the repository grew.
    pub added_bytes: u64,
    pub pause: Span,
    /// Files could change while they were read, so it is not of one moment.
    pub is_smeared: bool,
    /// The files that could not be saved, in words; empty if there are none.
    #[added(7)]
    pub left_out: Arc<str>,
}

/// A container's wishes for its backups and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct BackupSpec {
    /// Schedules leave it out, and no alarm misses it.
    pub is_off: bool,
    /// Programs that run inside before and after its files are read; empty for none.
    pub before: Arc<[Box<str>]>,
    pub after: Arc<[Box<str>]>,
    /// It is the copy with which a backup is verified. Its node reports when all its probes have passed.
    pub is_drill: bool,
    /// Absolute paths that backups leave out. `*` stands for any part of a name.
    #[added(5)]
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub exclude: Arc<[Box<str>]>,
    /// Its longest pause; zero for that of the target.
    #[added(6)]
    #[serde(default)]
    pub pause_max: Span,
}

/// Work beside the epochs of containers, which the leader gives to a node.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Run {
    pub number: u64,
    pub work: Work,
    /// The revision that asked for it.
    pub asked: Revision,
    pub is_scheduled: bool,
    /// Number of attempts that were lost.
    pub losses: u32,
    /// `None` while it waits.
    pub attempt: Option<Attempt>,
    /// The container with which it verifies.
    pub copy: Option<ContainerId>,
    /// Why it has failed, or why its last attempt was lost.
    pub fault: StoredReason,
    /// 0 until it has ended.
    pub ended: WallTime,
    pub made: Option<Backup>,
    /// Its work, with the names that things had.
    pub text: StoredReason,
    /// A note on what its result does not cover.
    #[added(12)]
    pub note: StoredReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Attempt {
    pub node: NodeId,
    /// The epoch of the container, or the number of the disk, whose files it uses. It is lost when that changes.
    pub epoch: Epoch,
    pub begun: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum Work {
    Save {
        target: Name,
        subject: Subject,
    },
    /// Restores the newest backup without networks, starts it, and waits for its probes.
    Verify {
        target: Name,
        container: ContainerId,
    },
    /// Removes stale locks, the backups with these ids, and those that the schedule does not keep. Then compares the
    /// records with the repository.
    Tidy {
        target: Name,
        forget: Arc<[Box<str>]>,
    },
    /// Takes a snapshot of a running container.
    Snapshot {
        container: ContainerId,
        name: Name,
        pause_max: Span,
    },
    /// Removes the files of a snapshot of a running container.
    RemoveSnapshot {
        container: ContainerId,
        name: Name,
    },
    RestoreFiles(Arc<FileRestore>),
    FillDisk(Arc<DiskFill>),
    /// Removes the files of the copy with which a backup was verified, or those that a move has left. `node` had them last.
    Discard {
        storage: Name,
        container: ContainerId,
        node: Option<NodeId>,
        /// Only what this move has written is removed; 0 for everything. Two storages may turn out to be the same folder.
        failed_move: u64,
    },
    Move(Arc<StorageMove>),
}

/// Takes a container to another storage, or to the local storage of another node. Its files are copied twice: while it runs,
/// and then what has changed, while it is stopped.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct StorageMove {
    pub container: ContainerId,
    pub storage: Name,
    /// The node that writes the copy, and becomes the container's home.
    pub node: NodeId,
    /// The new value of [`ContainerSpec::disk_bytes`](crate::ContainerSpec::disk_bytes).
    pub disk_bytes: u64,
    /// The last copy is due. `apply` sets this and the next.
    pub is_final: bool,
    /// The move has stopped the container, and starts it again however it ends.
    pub restarts: bool,
}

/// A file or folder of a backup, or of a snapshot with replaced files, which is put into a running container.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct FileRestore {
    /// `None` if the files come from `snapshot`.
    #[hashed_by(hash_target)]
    pub target: Option<Name>,
    pub backup: Arc<str>,
    pub container: ContainerId,
    /// Absolute paths, as the container sees them.
    pub path: Arc<str>,
    pub to: Arc<str>,
    pub replaces: bool,
    #[added(7)]
    pub snapshot: Option<Epoch>,
}

/// A target has the hash from the time when every restore had one.
fn hash_target(target: &Option<Name>, stream: &mut Stream) {
    if let Some(target) = target {
        target.feed(stream);
    }
}

/// Files for a shared disk. They become its image if it was never mounted, and otherwise a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DiskFill {
    pub disk: Name,
    pub source: DiskSource,
    /// The number of the snapshot; 0 for the image itself. `apply` sets it.
    pub snapshot: u64,
    /// The volume with the image of an orphan, on a mirror.
    #[added(4)]
    pub copy: Option<super::mirror_disk::ForeignCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum DiskSource {
    /// The disk of that name in a backup.
    Backup { target: Name, backup: Arc<str>, disk: Name },
    /// The image that another cluster has left on the same storage, under this id.
    Orphan(DiskId),
}

impl Schedule {
    pub fn is_on(&self) -> bool {
        self.every != Span::ZERO
    }

    /// Whether the date `now` lies in a later period of length `every` than the date `then`.
    pub fn has_passed(&self, every: Span, then: WallTime, now: WallTime) -> bool {
        let every = every.as_millis().max(1);
        let period = |time: WallTime| time.0.saturating_sub(self.at.as_millis() % every) / every;
        period(now) > period(then)
    }

    pub fn pause_max(&self) -> Span {
        if self.pause_max == Span::ZERO { BACKUP_PAUSE_MAX } else { self.pause_max }
    }

    /// Returns the age at which the last good backup raises an alarm: 26 hours for daily ones.
    pub fn alarm_after(&self) -> Span {
        match self.alarm_after {
            Span::ZERO => self.every + self.every.scaled_up(1, 12).max(Span::seconds(600)),
            given => given,
        }
    }
}

impl Work {
    pub fn target(&self) -> Option<&Name> {
        match self {
            Work::Save { target, .. } | Work::Verify { target, .. } | Work::Tidy { target, .. } => Some(target),
            Work::RestoreFiles(files) => files.target.as_ref(),
            Work::FillDisk(fill) => match &fill.source {
                DiskSource::Backup { target, .. } => Some(target),
                DiskSource::Orphan(_) => None,
            },
            Work::Snapshot { .. } | Work::RemoveSnapshot { .. } | Work::Discard { .. } | Work::Move(_) => None,
        }
    }

    pub fn writes_to(&self) -> Option<&Name> {
        self.target().filter(|_| matches!(self, Work::Save { .. } | Work::Tidy { .. }))
    }

    pub fn container(&self) -> Option<ContainerId> {
        match self {
            Work::Save { subject: Subject::Container(container), .. }
            | Work::Verify { container, .. }
            | Work::Snapshot { container, .. }
            | Work::RemoveSnapshot { container, .. } => Some(*container),
            Work::RestoreFiles(files) => Some(files.container),
            Work::Move(order) => Some(order.container),
            Work::Save { .. } | Work::Tidy { .. } | Work::FillDisk(_) | Work::Discard { .. } => None,
        }
    }
}

impl Run {
    /// Returns the number of the snapshot that it takes.
    pub fn snapshot(&self) -> Epoch {
        Epoch(LIVE_SNAPSHOTS + self.number)
    }
}

impl DiskFill {
    /// Returns the name of the snapshot that run `number` makes.
    pub fn snapshot_name(number: u64) -> Name {
        Name::new(&format!("backup-{number}")).expect("it is a short name of letters and digits")
    }
}

/// Returns the size, the pause, and whether it is of one moment.
impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = super::resources::rounded_size;
        match self.id.get(..8) {
            Some(id) => write!(f, "{id}, {}, {} new", size(self.bytes), size(self.added_bytes))?,
            None => f.write_str(&size(self.bytes))?,
        }
        if self.pause.0 > 0 {
            write!(f, ", paused for {}", self.pause)?;
        }
        if self.is_smeared {
            f.write_str("; not crash-consistent, because its files could not be read within the longest pause")?;
        }
        if !self.left_out.is_empty() {
            write!(f, "; {}", self.left_out)?;
        }
        Ok(())
    }
}
