//! The error of all storage drivers. The texts go into reports and events, so they say what an operator can do.

use std::io;
use std::path::PathBuf;

use cluster::{ClusterId, Epoch};

use super::claims::ClaimError;
use crate::host::error::{DriverError, StepError};

pub type Result<T> = std::result::Result<T, StorageError>;

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error(transparent)]
    NoRoom(#[from] super::room::NoRoom),
    #[error("the snapshot has no files; one from before a restore has none if that restore has replaced nothing")]
    NothingKept,
    #[error(transparent)]
    Step(#[from] StepError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Claim(#[from] ClaimError),

    #[error("the storage is not mounted there: its mark is missing")]
    NotMounted,
    #[error("something else is mounted there: it has the mark of another storage")]
    OtherMark,
    #[error("its path is a symbolic link, whose target could change")]
    PathIsLink,
    #[error("its path is not a directory")]
    PathIsNoFolder,
    #[error("its server treats root as another user; export it with no_root_squash")]
    RootSquashed,
    #[error("its server does not let root write; export it with no_root_squash")]
    RootDenied,
    #[error(
        "it was mounted after the agent started, and containers do not see it; run `mount --make-rshared /` now and \
         at each boot, then `quorate-agent leave`, and start the agent again"
    )]
    HiddenFromContainers,
    #[error("{} has no claim that identifies its owner; check it, and remove it by hand", .0.display())]
    Unclaimed(PathBuf),
    #[error("{} belongs to another cluster: {cluster}", volume.display())]
    OtherCluster { volume: PathBuf, cluster: ClusterId },
    #[error("{} belongs to this cluster, so it cannot be adopted", .0.display())]
    OwnCluster(PathBuf),
    #[error("template {0} is damaged; `quoratectl template sync {0} --from SOURCE` replaces it")]
    TemplateDamaged(cluster::Name),
    #[error("the job needs restic")]
    NoRestic,

    #[error(
        "its files are on a file system that cannot map them into a user namespace, such as NFS; give it the \
         privileges of a program again, or create a new container"
    )]
    FilesNotShiftable,
    #[error("its volume is an image, which the runtime `process` cannot mount; install crun on this node")]
    ImageNeedsRuntime,
    #[error("its volume is an image, and the guard of this node has no pid namespace, which images need")]
    NoNamespace,
    #[error("{} contains a comma, colon, quote or backslash, which overlay options cannot express", .0.display())]
    OverlayPath(PathBuf),
    #[error("the paths of {layers} layers need {bytes} bytes of overlay options; the limit is {limit}")]
    OverlayOptions { layers: usize, bytes: usize, limit: usize },
    #[error("without a template there is nothing to copy instead")]
    NothingToCopy,

    #[error("its agent does not run as root and cannot mount images")]
    NotRoot,
    #[error("{0} was not found; install e2fsprogs")]
    ToolMissing(&'static str),
    #[error("{tool}: {output}")]
    Tool { tool: &'static str, output: String },
    #[error("it is missing; put it back, or restore a snapshot")]
    ImageMissing,
    #[error("its volume is missing: there is no {0}")]
    VolumeMissing(String),
    #[error("its storage takes no writes, so its file system is left as it is; free some space there")]
    TakesNoWrites(#[source] io::Error),
    #[error("its file system is damaged: {0}; restore a backup, or try `quoratectl container rescue` with --repair")]
    Damaged(String),
    #[error("it contains no ext4 file system")]
    NoFileSystem,
    #[error("it was not unmounted cleanly; mount it once in mode one-writer")]
    NotClosed,
    #[error("{0} has claimed it meanwhile")]
    ClaimedMeanwhile(Epoch),
    #[error(
        "{} exists: either both storages are the same directory, or an earlier move has left it, and it must be \
         removed by hand",
        .0.display()
    )]
    MoveFindsFiles(PathBuf),
    #[error(
        "the storage has a volume of this container already, as after an earlier move; repeat the move when \
         `quoratectl operation list --all` shows that its removal is done"
    )]
    MoveFindsVolume,
    #[error("another machine still writes to it")]
    StillWritten,
    #[error("{} still uses it after {seconds} s; find out what keeps it mounted", device.display())]
    ImageInUse { device: PathBuf, seconds: u64 },
    #[error("{} is still in use after {seconds} s", device.display())]
    DeviceInUse { device: PathBuf, seconds: u64 },
    #[error("it is still in use")]
    Busy,
    #[error("its storage has no reflinks, so the disk must be free meanwhile; see `quoratectl disk free`")]
    NoReflinks,
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    San(#[from] super::devices::san::error::SanError),

    #[error("{program} was not found; install {package}")]
    PackageMissing { program: &'static str, package: &'static str },
    #[error(
        "its kernel has no module {0}; install a kernel that has it, such as Debian's, or Ubuntu's linux-modules-extra"
    )]
    ModuleMissing(&'static str),
    #[error("its kernel has DRBD {0}; only 8.4 is supported, which comes with Linux")]
    DrbdVersion(String),
    #[error("{0} is missing; copy Ceph's configuration there, as `ceph config generate-minimal-conf` prints it")]
    CephConfig(String),
    #[error(
        "Ceph does not accept the key of client.{user}, or this node lacks it; write the output of `ceph auth get-or-create \
         client.{user} mon 'profile rbd' osd 'profile rbd pool={pool}'` to /etc/ceph/{ceph}.client.{user}.keyring. A user \
         that exists gets a further pool by `ceph auth caps`, which must also name the rights that it has"
    )]
    CephKey { ceph: String, user: String, pool: String },
    #[error(
        "pool {pool} moves removed images to its trash, where this one keeps its space; \
         `rbd trash remove {pool}/{id}` deletes it"
    )]
    InTrash { pool: String, id: String },
    #[error("Ceph has no pool {0}; create it with `ceph osd pool create {0}` and `rbd pool init {0}`")]
    CephPool(String),
    #[error("{}", cluster::StorageFinding::POOL_FULL)]
    PoolFull,
    #[error("pool {0} is erasure-coded; use a replicated pool, and name {0} as its rbd_default_data_pool")]
    PoolErasureCoded(String),
    #[error("its configuration leads to another Ceph or pool than that of the other nodes")]
    OtherPool,
    #[error("another node has taken its volume meanwhile")]
    TakenMeanwhile,
    #[error("its volume is not mounted on this node")]
    NotHeldHere,
    #[error("its volume is no longer assigned to this node")]
    NotAssigned,
    #[error("{} is missing or damaged", .0.display())]
    CopyMissing(PathBuf),
    #[error(
        "{} is in use, but was deleted or is hidden by a mount; unmount what hides it, or else reboot this node", .0.display()
    )]
    CopyHidden(PathBuf),
    #[error(
        "{} is not on its usual disk; mount that there, or if it was replaced run `quorate-agent new-disk {storage}` on this node",
        folder.display()
    )]
    OtherDisk { folder: PathBuf, storage: cluster::Name },
    #[error("a power cut could lose synced data there: {0}")]
    Hazard(String),
    #[error("the copies are not connected")]
    CopiesApart,
    #[error("its disk has not answered all requests yet")]
    DiskBusy,
    #[error("DRBD has not written its bitmap")]
    BitmapLate,
    #[error("its repair must write blocks; stop the container, or free the disk")]
    RepairInUse,
    #[error("its volume must grow for that, which it cannot during a sync or a backup; try again afterwards")]
    NotGrown,
    #[error("its copy on this node is not up to date")]
    CopyStale,
    #[error("its copy on this node has failed: {0}")]
    CopyFailed(String),
    #[error("its copy on this node did not become the primary one: {0}")]
    NotPromoted(String),
    #[error("one of its nodes has no address for mirrors; set mirror-address there")]
    NoMirrorAddress,
    #[error("this is not the disk that had the copy, or it is an older image of that disk; mount the right one")]
    NotItsDisk,
    #[error("this disk has the copy of the other node; mount the right one, or see `quoratectl storage adopt`")]
    PeersDisk,
    #[error("volumes on a storage of this kind cannot be adopted; restore the cluster from its backups")]
    NoAdoption,
}

/// Reason why a whole device cannot be a shared disk, or cannot be reserved.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error(transparent)]
    Step(#[from] StepError),
    #[error("there is no {}", .0.display())]
    Missing(PathBuf),
    #[error("{} is not a block device", .0.display())]
    NotBlock(PathBuf),
    #[error("{} is a partition; reservations apply to whole devices", .0.display())]
    Partition(PathBuf),
    #[error("{} is offline", .0.display())]
    Offline(PathBuf),
    #[error("{} has no persistent reservations", .0.display())]
    NoReservations(PathBuf),
    #[error("{} does not answer on any path (status {status:#x})", device.display())]
    Silent { device: PathBuf, status: i32 },
    #[error("something else on this node uses it")]
    UsedHere,
    #[error("it has no path")]
    NoPath,
    #[error("it refuses to register this node (status {0:#x})")]
    RegistrationRefused(i32),
    #[error("it keeps key {key:#x} of an earlier holder (status {status:#x})")]
    KeyKept { key: u64, status: i32 },
    #[error(
        "another disk or a machine outside this cluster has reserved it; `sg_persist --read-reservation` shows its key"
    )]
    ReservedElsewhere,
    #[error("it refuses the reservation (status {0:#x})")]
    ReservationRefused(i32),
    #[error("no other path has this node's key")]
    Taken,
}

impl From<rustix::io::Errno> for StorageError {
    fn from(errno: rustix::io::Errno) -> StorageError {
        StorageError::Io(errno.into())
    }
}

impl From<StorageError> for DriverError {
    fn from(error: StorageError) -> DriverError {
        match error {
            StorageError::Driver(error) => error,
            error => DriverError::Below(Box::new(error)),
        }
    }
}
