//! The one interface to storages. [`Storages::driver`] chooses by the kind of a storage, and nothing else in the agent does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster::agent::{AreaJob, JobOrder, Loan, Watch};
use cluster::{
    AreaMethod, ClusterId, ContainerId, DiskId, Generation, LateWrites, NfsMount, NodeId, Storage, StorageKind,
    VolumeId,
};
use guard::containment::Writes;
use proto::wire::{AreaFound, OrphansFound};

use super::block::image::Image;
use super::block::watch::WATCHED;
use super::block::{Source, image};
use super::claims::Claim;
use super::devices::mirror::{Mirrored, Mirrors};
use super::devices::mounts::{Borrowed, Mounts};
use super::devices::san::{self, Luns, San};
use super::devices::{Devices, Engine, Rbd};
use super::error::{Result, StorageError};
use super::folder::late_writes::LateWriteProbes;
use super::folder::{Folder, Images, jobs};
use super::room::Room;
use super::stalls::Stalls;
use super::volume::{Volume, mount_points};
use super::{backup, disks};
use crate::host::error::Step as _;
use crate::host::starters::key_of;

/// One storage, as this node uses it. Every call may block for as long as the storage does. `contract` tests every kind.
pub trait StorageDriver: Send + Sync {
    /// Errs if containers cannot use the storage now. Writes and mounts nothing, so the target of a move may call it.
    fn check(&self) -> Result<()>;

    /// Whether the [folder of its templates](template_folder) is on the storage, and not a bare mount point.
    fn is_mounted(&self) -> bool {
        true
    }

    /// Tries a storage that is not registered yet, and leaves nothing of the trial behind.
    fn try_out(&self) -> Result<()>;

    /// Writes, reads back and measures. `method` is the last result, which is not tried again. `root` is the root folder
    /// of the namespace that containers start from. Call it on a thread of its own.
    fn probe(&self, method: AreaMethod, root: Option<&Path>) -> Health;

    /// Claims the volume of the claim's container, and creates it if it is missing. Errs with
    /// [`StorageError::Claim`] if a later epoch has it. [`Storages::release`] gives it back.
    fn take(&self, claim: &Claim, spec: &VolumeSpec) -> Result<Volume>;

    /// Claims a volume like [`take`](Self::take), and returns the job that makes or restores a snapshot, a clone or an
    /// archive of it, with the place where that job writes.
    fn take_for_job(&self, claim: &Claim, spec: &VolumeSpec, job: &AreaJob) -> Result<(jobs::JobPlan, Writes)>;

    /// Returns the folder in which the move `run` gathers the files of a container that comes from another storage, with the
    /// image that they need there, and the name that the folder gets in the end. Errs if the container has other files here.
    fn take_for_move(&self, claim: &Claim, spec: &VolumeSpec, run: u64) -> Result<(PathBuf, Option<Image>, PathBuf)>;

    /// Returns the files of a container for a backup, without claiming them, and the folder with its snapshots.
    fn source(&self, container: ContainerId) -> Result<(backup::Source, PathBuf)>;

    /// Errs with [`StorageError::VolumeMissing`] if the volume must exist and does not. A device must be mounted.
    fn check_volume(&self, container: ContainerId, spec: &VolumeSpec) -> Result<()>;

    /// Returns the image of a shared disk for a backup or a restore, without claiming it.
    fn disk_source(&self, disk: DiskId) -> Result<backup::Source>;

    /// Returns the image that another cluster has left of a shared disk. Errs if this cluster has claimed it.
    /// On a block device it lies in the volume of `heir`, which adopts it.
    fn orphaned_disk(&self, disk: DiskId, heir: DiskId) -> Result<backup::Source>;

    /// Writes the definitions of containers beside their volumes, or removes those that are empty.
    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()>;

    /// Lists the volumes of other clusters with their definitions, from the first id above `after`.
    fn orphans(&self, after: u64) -> Result<OrphansFound>;

    /// Returns a volume without claiming it, to read its log.
    fn peek(&self, container: ContainerId) -> Volume;

    /// Returns the block source of a shared disk, and the place where writes to it go. Only a writer has a claim. `user` is
    /// the workload, for [`Storages::release_disk`].
    fn take_disk(&self, user: &str, disk: DiskId, bytes: u64, claim: Option<&Claim>) -> Result<(Source, Writes)>;

    /// Returns the job that makes, restores or removes a snapshot of a shared disk. Only a restore has a claim.
    fn take_disk_for_job(
        &self,
        user: &str,
        disk: DiskId,
        job: JobOrder,
        claim: Option<&Claim>,
    ) -> Result<disks::program::Operation>;

    /// Lists the volumes of `containers` with their sizes; of all containers, without sizes, if that is empty. The
    /// fault of a volume says that it is not this cluster's.
    fn list(&self, containers: &[u64]) -> Result<Vec<AreaFound>>;

    /// Removes the volumes of deleted containers with their snapshots, except those whose fault it returns.
    fn remove(&self, containers: &[u64]) -> Result<Vec<AreaFound>>;

    /// As `list` and `remove`, for the shared disks that are not volumes like those of containers.
    fn list_disks(&self, _disks: &[u64]) -> Result<Vec<AreaFound>> {
        Ok(Vec::new())
    }

    fn remove_disks(&self, _disks: &[u64]) -> Result<Vec<AreaFound>> {
        Ok(Vec::new())
    }

    /// Returns the room for a copy beside the files of a volume.
    fn room(&self, _volume: VolumeId) -> Room {
        Room::default()
    }

    /// Removes what the move `run` has written. A block device has nothing else.
    fn undo_move(&self, containers: &[u64], _run: u64) -> Result<Vec<AreaFound>> {
        self.remove(containers)
    }
}

/// A container's requirements for its volume.
#[derive(Clone, Debug, Default)]
pub struct VolumeSpec {
    /// 0 is the usual size of the storage.
    pub bytes: u64,
    pub access: cluster::VolumeAccess,
    /// Its files must be shown as those of a system's own users.
    pub is_system: bool,
    /// Its runtime mounts nothing, and works in the volume's folder.
    pub is_unmounted: bool,
    /// The restic of this node and the container's templates, for a job that restores a backup.
    pub restore: Option<(backup::Tools, Vec<backup::Template>)>,
}

/// Result of [`StorageDriver::probe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// `None` if containers can use the storage.
    pub fault: Option<String>,
    pub bytes_total: u64,
    pub bytes_free: u64,
    /// Unused room that is not in `bytes_free`, because the file system keeps it for root.
    pub bytes_reserved: u64,
    /// Time until the write was durable. `None` if nothing was written.
    pub latency: Option<Duration>,
    pub areas: AreaMethod,
    /// Mark of a shared storage that can be used.
    pub mark: String,
    /// `None` if the check did not get so far.
    pub late_writes: Option<LateWrites>,
    pub nfs: Option<NfsMount>,
    /// The reason why a power cut can lose synced data there.
    pub hazard: Option<String>,
    pub disk: cluster::MirrorDisk,
    /// The release of the newest installed kernel, if a mirror cannot use that.
    pub kernel_without_drbd: Option<String>,
}

/// The storages as this node uses them. Clones share what they know.
///
/// A volume is released by the notes in the run folder alone: its storage may hang, and the agent that took it may be
/// gone. `leaf` is the name of a workload's cgroup.
#[derive(Clone)]
pub struct Storages {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) generation: Generation,
    pub(super) late_writes: LateWriteProbes,
    pub(super) run_dir: PathBuf,
    pub(super) mounts: Arc<Mounts>,
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) luns: Arc<Luns>,
    pub(super) stalls: Arc<Stalls>,
    pub(super) open_places: Arc<super::unfenced::OpenPlaces>,
}

impl Storages {
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn new(cluster: ClusterId, generation: Generation, node: NodeId, run_dir: &Path) -> Storages {
        let (late_writes, mounts) = (LateWriteProbes::new(node), Arc::new(Mounts::new(run_dir)));
        Storages {
            node,
            cluster,
            generation,
            late_writes,
            open_places: Arc::default(),
            run_dir: run_dir.to_owned(),
            mounts,
            mirrors: Arc::default(),
            luns: Arc::default(),
            stalls: Arc::default(),
        }
    }

    /// Makes the node remember in `state_dir` on which disks its mirrors are.
    pub fn with_disk_marks(self, state_dir: &Path) -> Storages {
        Storages { mirrors: Arc::new(Mirrors::new(state_dir)), ..self }
    }

    pub fn driver(&self, storage: &Storage) -> Box<dyn StorageDriver> {
        let (path, is_shared, images) = match &storage.kind {
            StorageKind::Directory { path } => (path, true, Images::WhereNeeded),
            StorageKind::Local { path } => (path, false, Images::WhereNeeded),
            &StorageKind::Loop { ref path, bytes, protected } => (path, true, Images::Always { bytes, protected }),
            StorageKind::Mirror { .. } | StorageKind::Rbd { .. } | StorageKind::San { .. } => {
                let engine = self.engine(storage).expect("these kinds have one");
                return Box::new(Devices { storages: self.clone(), storage: storage.clone(), engine });
            }
        };
        Box::new(Folder::new(self.clone(), storage, Path::new(&**path), is_shared, images))
    }

    /// Errs for a storage that has no block devices.
    pub(super) fn engine(&self, storage: &Storage) -> Result<Box<dyn Engine>> {
        let (Storages { cluster, run_dir, .. }, name) = (self, storage.name.clone());
        Ok(match &storage.kind {
            #[cfg(test)]
            StorageKind::Rbd { pool, .. } if &**pool == super::contract::FILES => {
                Box::new(super::contract::Files::of(storage))
            }
            StorageKind::Mirror { path, .. } => {
                Box::new(Mirrored { storages: self.clone(), storage: name, folder: (**path).into() })
            }
            StorageKind::Rbd { pool, user, config, .. } => {
                let [mark, pool, user, config] = [&storage.mark, pool, user, config].map(ToString::to_string);
                Box::new(Rbd { cluster: *cluster, run_dir: run_dir.clone(), storage: name, mark, pool, user, config })
            }
            StorageKind::San { .. } => Box::new(San { storages: self.clone(), storage: name }),
            StorageKind::Directory { .. } | StorageKind::Local { .. } | StorageKind::Loop { .. } => {
                return Err(StorageError::NotAssigned);
            }
        })
    }

    /// Takes the leader's orders about volumes. Does not block.
    pub fn follow(&self, watch: &Watch) {
        self.mounts.follow(&watch.volumes);
        self.mirrors.follow(watch);
        self.luns.follow(self, watch);
        Rbd::end_probes(self.cluster, watch.storages.iter().map(|it| it.name.clone()).collect());
    }

    /// Keeps the copies of mirrors until `report` returns false. Needs a thread of its own.
    pub fn keep_mirrors(&self, host: &Arc<dyn super::MirrorHost>, report: impl Fn(decide::Input) -> bool) {
        self.mirrors.monitor(self, host, report);
    }

    /// Names the receiver of the reports about LUNs. It returns false once it takes no more.
    pub fn report_luns(&self, report: impl Fn(decide::Input) -> bool + Send + Sync + 'static) {
        self.luns.report_to(report);
    }

    /// Tells the keepers of LUNs when the node's lease ends. Does not block.
    pub fn note_lease(&self, end: cluster::Moment) {
        self.luns.note_lease(end);
    }

    /// Takes one step of the trial of a LUN that is to become a storage. May block for as long as its array does.
    pub fn try_lun(&self, step: &proto::wire::TryLun) -> proto::wire::LunTried {
        san::try_lun(self.cluster, step)
    }

    /// Tells the copies of mirrors how far the node is with leaving. Does not block.
    pub fn leave_mirrors(&self, stage: decide::mirror::Stage) {
        self.mirrors.enter(stage);
    }

    /// Ends the mounts and devices of a node that has left. Returns whether they were gone within `limit`.
    pub fn take_down(&self, limit: std::time::Duration) -> bool {
        let began = std::time::Instant::now();
        Rbd::end_probes(self.cluster, Default::default());
        let left = || limit.saturating_sub(began.elapsed());
        self.mounts.end_all(self, began + limit) && self.luns.take_down(left()) && self.mirrors.are_down(left())
    }

    /// Grows the mounted volumes, and ends those without a user. Needed every second or so, and does not block. Returns
    /// the workloads with a volume or a shared disk that has not answered for some seconds.
    pub fn keep_up(&self) -> Vec<(ContainerId, cluster::Epoch)> {
        let leaves = self.mounts.keep_up(self).into_iter().chain(self.stalls.on_folders(&self.run_dir));
        let on_devices = self.stalls.on_devices(self.watched_images_and_disks());
        leaves.filter_map(|leaf| key_of(&leaf)).chain(on_devices).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Whether a volume of the workload has stalled at any time since `since`; `None` if it has no device.
    pub fn has_stalled(&self, leaf: &str, since: std::time::Instant) -> Option<bool> {
        self.mounts.has_stalled(leaf, since)
    }

    /// Mounts a volume for as long as the result is kept. With `needs_room`, it errs unless the volume grows to the loan's size.
    pub fn borrow(&self, loan: &Loan, needs_room: bool) -> Result<Borrowed> {
        self.mounts.borrow(self, loan, needs_room)
    }

    /// Gives back the volume of a shared disk that `user` has unmounted, or has worked on.
    pub fn release_disk(&self, user: &str, disk: DiskId) -> Result<()> {
        self.mounts.release(self, user, Some(disk.into()))
    }

    /// Returns the volume of a container for a leader that names its storage by a path alone, as those before 0.2.0 do.
    pub fn peek_at(path: &str, container: ContainerId) -> Volume {
        Volume::of_folder(super::folder::layout::Layout::new(path).area(container))
    }

    /// Notes the volume of a workload that is about to start, for later agents.
    pub fn note_volume(&self, leaf: &str, volume: &Volume) {
        let link = self.volume_link(leaf);
        let _ = fs::remove_file(&link);
        let made = fs::create_dir_all(link.with_file_name(""))
            .and_then(|()| std::os::unix::fs::symlink(volume.folder(), &link));
        if let Err(error) = made {
            tracing::warn!(
                %error, link = %link.display(),
                "the log of this container will not be shortened when it gets long"
            );
        }
    }

    /// Returns the volume of a running workload, for its log and its size.
    pub fn volume_of(&self, leaf: &str) -> Option<Volume> {
        fs::read_link(self.volume_link(leaf)).ok().map(Volume::of_folder)
    }

    fn volume_link(&self, leaf: &str) -> PathBuf {
        self.run_dir.join("areas").join(leaf)
    }

    /// Waits until this node has written everything to the volume and the shared disks of a workload that has ended.
    /// Errs if that takes too long. Succeeds at once for a workload that has none.
    pub fn release(&self, leaf: &str) -> Result<()> {
        image::release(&self.run_dir, leaf)?;
        disks::release(&self.run_dir, leaf)?;
        self.mounts.release(self, leaf, None)?;
        self.release_places(leaf)?;
        let _ = fs::remove_file(self.volume_link(leaf));
        Ok(())
    }

    /// Whether the kernel still uses the volume of a workload.
    pub fn is_held(&self, leaf: &str) -> bool {
        image::is_held(&self.run_dir, leaf)
    }

    /// Unmounts and releases what an agent left when it ended during the start or stop of a workload. `known` lists all
    /// workloads that are there. Call this while nothing is being started.
    pub fn sweep(&self, known: &BTreeSet<String>) -> Result<()> {
        for leaf in image::holders(&self.run_dir)?.iter().filter(|leaf| !known.contains(*leaf)) {
            tracing::warn!(leaf, "unmounting a volume that has no container");
            mount_points::remove(&self.run_dir.join("bundles").join(leaf))
                .step(format_args!("unmount the volume of {leaf}"))?;
            image::release(&self.run_dir, leaf)?;
        }
        disks::sweep(&self.run_dir, known)?;
        self.sweep_places(known)?;
        // Their storages refuse late writes, so nothing waits for these.
        let unknown = self.mounts.workloads().into_iter().filter(|(leaf, _)| !known.contains(leaf));
        unknown.for_each(|(leaf, _)| drop(self.mounts.leave(self, &leaf, None)));
        Ok(())
    }

    /// Returns the note of each mounted file system for [`watch::fault`](super::block::watch::fault), with its workload.
    pub fn watched(&self) -> Vec<((ContainerId, cluster::Epoch), PathBuf)> {
        let devices = self.mounts.workloads().into_iter().filter_map(|(leaf, note)| Some((key_of(&leaf)?, note)));
        self.watched_images_and_disks().chain(devices).collect()
    }

    fn watched_images_and_disks(&self) -> impl Iterator<Item = ((ContainerId, cluster::Epoch), PathBuf)> + use<> {
        let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let volumes = entries(self.run_dir.join("bundles")).map(|bundle| bundle.join(WATCHED));
        let is_note = |file: &PathBuf| file.extension().is_some_and(|extension| extension == WATCHED);
        let disks = entries(disks::notes(&self.run_dir, "")).flat_map(entries).filter(is_note);
        let with_key = |note: PathBuf| Some((key_of(note.parent()?.file_name()?.to_str()?)?, note));
        volumes.filter(|note| note.exists()).chain(disks).filter_map(with_key)
    }
}

/// Returns the folder in which a storage keeps templates.
pub fn template_folder(storage: &Storage) -> &Path {
    Path::new(storage.kind.folder())
}
