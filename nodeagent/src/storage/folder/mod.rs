//! The driver of storages that are a folder at the same path on every node: the kinds directory, local and loop.
//!
//! `layout` knows the paths, `marks` tells the storage from the folder that it is mounted on, `check` probes it with
//! `copy_method` and `late_writes`, `presence` notices a missing volume, `jobs` copies volumes, `orphans` removes those
//! of deleted containers, `adoption` finds those of other clusters, and `neighbours` the clusters that use it too.

pub(super) mod layout;
mod marks;
mod check;
mod presence;
mod copy_method;
pub(super) mod late_writes;
pub mod jobs;
mod orphans;
mod adoption;
pub(super) mod neighbours;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::agent::{AreaJob, AreaOperation, JobOrder};
use cluster::{AreaMethod, ContainerId, DiskId, Epoch, LateWrites, Name, Storage};
use guard::containment::Writes;
use proto::wire::{AreaFound, OrphansFound};

use self::layout::{Layout, refresh};
use super::block::Source;
use super::block::image::{self, Image};
use super::claims::{self, Claim};
use super::disks::program::Operation;
use super::error::{Result, StorageError};
use super::volume::Volume;
use super::{Health, OWN, StorageDriver, Storages, VolumeSpec, backup};
use crate::host::error::Step as _;
use crate::host::files::make_folder;

/// Size of the image that a container gets without asking for one.
const USUAL_BYTES: u64 = 10 << 30;
/// File systems with idmapped mounts and overlays, as statfs(2) numbers them: ext4, XFS, Btrfs, tmpfs, ZFS, F2FS,
/// bcachefs.
const SHIFTING: [u32; 7] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e];

pub(super) struct Folder {
    storages: Storages,
    name: Name,
    /// The mark that the cluster knows; empty before the first node has reported one.
    mark: Arc<str>,
    layout: Layout,
    /// All nodes see the same files.
    is_shared: bool,
    images: Images,
}

/// Which volumes are image files.
#[derive(Clone, Copy)]
pub(super) enum Images {
    /// New ones on NFS, where only images refuse late writes, and those of systems whose files could not be shown as
    /// those of their own users otherwise.
    WhereNeeded,
    Always {
        bytes: u64,
        protected: bool,
    },
}

impl Folder {
    pub fn new(storages: Storages, storage: &Storage, path: &Path, is_shared: bool, images: Images) -> Folder {
        let (name, mark) = (storage.name.clone(), storage.mark.clone());
        Folder { storages, name, mark, layout: Layout::new(path), is_shared, images }
    }

    fn check_mark(&self) -> Result<()> {
        Ok(marks::check(self.layout.path(), &self.mark).step(format_args!("storage {}", self.name))?)
    }

    fn claim(&self, claim: &Claim) -> Result<PathBuf> {
        self.check_mark()?;
        let area = self.layout.prepare(claim.container)?;
        claims::claim(&area, claim)?;
        Ok(area)
    }

    /// Returns the image that holds the files of `area`, if it has or needs one. A volume keeps the image that it has.
    fn image_of(&self, area: &Path, spec: &VolumeSpec) -> Result<Option<Image>> {
        let sized = |usual| Image::plain(layout::image_of(area), if spec.bytes == 0 { usual } else { spec.bytes });
        if let Images::Always { bytes, protected } = self.images {
            return Ok(Some(Image { protected, ..sized(bytes) }));
        }
        let (image, look) = (sized(USUAL_BYTES), format!("check {}", area.display()));
        if image.file.try_exists().step(&look)? {
            return if spec.is_unmounted { Err(StorageError::ImageNeedsRuntime) } else { Ok(Some(image)) };
        }
        let may_be_new = spec.access.may_create() && !spec.is_unmounted && self.is_on_nfs();
        if may_be_new && !presence::has_files(area).step(&look)? {
            image::possible().step("on NFS a volume is an image, which this node cannot mount")?;
            return Ok(Some(image));
        }
        if !spec.is_system || SHIFTING.contains(&(rustix::fs::statfs(area).step(&look)?.f_type as u32)) {
            return Ok(None);
        }
        if ["upper", "rootfs"].iter().any(|files| area.join(OWN).join(files).exists()) {
            return Err(StorageError::FilesNotShiftable);
        }
        image::possible().step("on this storage a system needs an image, which this node cannot mount")?;
        Ok(Some(image))
    }

    /// Returns the image that `area` gets with a restore. A file system without overlays cannot hold the files as they were
    /// saved, so there every container gets one.
    fn image_for_restore(&self, area: &Path, spec: &VolumeSpec) -> Result<Option<Image>> {
        let look = format!("check {}", area.display());
        let (bytes, protected) = match self.images {
            _ if spec.is_unmounted => return Ok(None),
            Images::Always { bytes, protected } => (bytes, protected),
            _ if SHIFTING.contains(&(rustix::fs::statfs(area).step(look)?.f_type as u32)) => return Ok(None),
            Images::WhereNeeded => (USUAL_BYTES, false),
        };
        let file = layout::image_of(area);
        let bytes =
            if spec.bytes == 0 { bytes } else { spec.bytes }.max(file.metadata().map_or(0, |found| found.len()));
        Ok(Some(Image { protected, ..Image::plain(file, bytes) }))
    }

    fn is_on_nfs(&self) -> bool {
        self.is_shared && guard::nfs::is_nfs(self.layout.path())
    }

    fn writes_to_files(&self) -> Writes {
        if self.is_shared { Writes::Unfenced } else { Writes::Local }
    }

    /// Makes `image` that of `epoch`, whose claim is in the folder `claimed`.
    fn fenced(&self, image: Image, epoch: Epoch, claimed: &Path) -> Result<(Image, Writes)> {
        let is_full =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let (is_fenced, writes) = match self.is_shared.then(|| self.storages.late_writes.of(self.layout.path())) {
            None => (false, Writes::Local),
            // A container that has run before must still start there. The cluster goes by the tests of the other nodes,
            // so this one sets the fence up without relying on it.
            Some(Err(error)) if is_full(&error) => (self.is_on_nfs(), Writes::Unfenced),
            Some(probed) => match probed.step(format_args!("probe storage {} for late writes", self.name))? {
                LateWrites::Refused => (true, Writes::Fenced),
                _ => (false, Writes::Unfenced),
            },
        };
        Ok((Image { epoch, claimed: claimed.to_owned(), is_fenced, ..image }, writes))
    }

    /// Returns the image file of a shared disk, which is claimed as the volumes of containers are.
    fn claim_disk(&self, disk: DiskId, claim: Option<&Claim>) -> Result<PathBuf> {
        self.layout.check()?;
        self.check_mark()?;
        let image = self.layout.disk(disk);
        let folder = image.parent().expect("it is beneath the storage");
        if let Some(claim) = claim {
            make_folder(folder, 0o700).step(format_args!("create {}", folder.display()))?;
            claims::claim(folder, claim)?;
        }
        refresh(folder);
        Ok(image)
    }
}

impl StorageDriver for Folder {
    fn check(&self) -> Result<()> {
        self.check_mark()?;
        // This always asks the file server. The other checks pass from the cache for some time after it is gone.
        rustix::fs::statvfs(self.layout.path()).step(format_args!("storage {}", self.name))?;
        Ok(self.layout.check()?)
    }

    fn is_mounted(&self) -> bool {
        self.check_mark().is_ok()
    }

    fn try_out(&self) -> Result<()> {
        check::try_out(self)
    }

    fn probe(&self, method: AreaMethod, root: Option<&Path>) -> Health {
        self.storages.stalls.time_check(&self.name, || check::probe(self, method, root))
    }

    fn take(&self, claim: &Claim, spec: &VolumeSpec) -> Result<Volume> {
        self.require_volume(claim.container, spec)?;
        let area = self.claim(claim)?;
        if spec.access.may_create() {
            presence::accept_placeholder(&area).step(format_args!("write to {}", area.display()))?;
        }
        self.layout.withdraw_incoming(claim.container)?;
        let (image, writes) = match self.image_of(&area, spec)?.filter(|_| !spec.is_unmounted) {
            Some(image) => self.fenced(image, claim.epoch, &area).map(|(image, writes)| (Some(image), writes))?,
            None => (None, self.writes_to_files()),
        };
        Ok(Volume::new(area, image, writes, spec.access))
    }

    fn take_for_job(&self, claim: &Claim, spec: &VolumeSpec, job: &AreaJob) -> Result<(jobs::JobPlan, Writes)> {
        // A source on a device is checked when that is mounted.
        if let (AreaOperation::Fill { from, snapshot: None }, None) = (&job.operation, &job.source) {
            self.require_volume(*from, &VolumeSpec { access: cluster::VolumeAccess::Open, ..spec.clone() })?;
        }
        // A restore is a way back from a missing volume.
        if !matches!(job.operation, AreaOperation::Fill { .. } | AreaOperation::Retrieve { .. }) {
            self.require_volume(claim.container, spec)?;
        } else if self.missing_part(claim.container, spec)? == Some(self.layout.area(claim.container)) {
            let area = self.layout.prepare(claim.container)?;
            presence::mark_placeholder(&area).step(format_args!("write to {}", area.display()))?;
        }
        let area = self.claim(claim)?;
        Ok((jobs::JobPlan::new(self, &area, claim, spec, job)?, self.writes_to_files()))
    }

    fn take_for_move(&self, claim: &Claim, spec: &VolumeSpec, run: u64) -> Result<(PathBuf, Option<Image>, PathBuf)> {
        self.check()?;
        let area = self.layout.area(claim.container);
        let folder = area.with_extension(format!("{}{run}", orphans::MOVING));
        orphans::undo_move(self, claim.container, run, Some(&folder))?;
        if area.try_exists()? {
            return Err(StorageError::MoveFindsFiles(area));
        }
        make_folder(&folder.join(OWN), 0o700).step(format_args!("create {}", folder.display()))?;
        std::fs::write(orphans::mark_of_move(&folder, run), "").step(format_args!("write to {}", folder.display()))?;
        if claims::newest(&folder)?.is_none_or(|newest| newest.epoch < claim.epoch) {
            claims::claim(&folder, claim)?;
        }
        Ok((folder.clone(), self.image_for_restore(&folder, spec)?, area))
    }

    fn source(&self, container: ContainerId) -> Result<(backup::Source, PathBuf)> {
        self.check()?;
        let (folder, protected) =
            (self.layout.area(container), matches!(self.images, Images::Always { protected: true, .. }));
        let (image, scratch) = (layout::image_of(&folder), folder.with_extension("backup"));
        Ok((
            backup::Source { folder, image, scratch, protected, ..Default::default() },
            self.layout.snapshots(container),
        ))
    }

    fn check_volume(&self, container: ContainerId, spec: &VolumeSpec) -> Result<()> {
        self.require_volume(container, spec)
    }

    fn disk_source(&self, disk: DiskId) -> Result<backup::Source> {
        self.check()?;
        let image = self.layout.disk(disk);
        let folder = image.parent().expect("it is beneath the storage").to_owned();
        Ok(backup::Source { scratch: folder.join("backup"), folder, image, ..Default::default() })
    }

    fn orphaned_disk(&self, disk: DiskId, _heir: DiskId) -> Result<backup::Source> {
        let source = self.disk_source(disk)?;
        match claims::newest(&source.folder)? {
            Some(claim) if claim.cluster == self.storages.cluster => Err(StorageError::OwnCluster(source.folder)),
            _ => Ok(source),
        }
    }

    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()> {
        self.check()?;
        definitions.iter().try_for_each(|(container, text)| adoption::write(self, ContainerId(*container), text))
    }

    fn orphans(&self, after: u64) -> Result<OrphansFound> {
        adoption::find(self, after)
    }

    fn peek(&self, container: ContainerId) -> Volume {
        Volume::of_folder(self.layout.area(container))
    }

    fn take_disk(&self, _user: &str, disk: DiskId, bytes: u64, claim: Option<&Claim>) -> Result<(Source, Writes)> {
        let image = Image::plain(self.claim_disk(disk, claim)?, bytes);
        let (image, writes) = match claim {
            Some(claim) => self.fenced(image.clone(), claim.epoch, &image.claimed)?,
            // A reader writes nothing that could arrive late.
            None => (image, Writes::Fenced),
        };
        Ok((Source::Image(image), writes))
    }

    fn take_disk_for_job(&self, _user: &str, disk: DiskId, job: JobOrder, claim: Option<&Claim>) -> Result<Operation> {
        let JobOrder { number, operation, snapshot, is_held, keep } = job;
        let (image, keeps_as) = (self.claim_disk(disk, claim)?, keep.contains(&number).then_some(number));
        Ok(Operation::Job { image, operation, snapshot, is_held, keep, keeps_as, room: Default::default() })
    }

    fn list(&self, containers: &[u64]) -> Result<Vec<AreaFound>> {
        let found = orphans::entries(self)?;
        if containers.is_empty() {
            orphans::finish_removals(&found);
        }
        Ok(orphans::survey(self, found, containers))
    }

    fn remove(&self, containers: &[u64]) -> Result<Vec<AreaFound>> {
        Ok(orphans::discard(self, &orphans::entries(self)?, containers))
    }

    fn list_disks(&self, disks: &[u64]) -> Result<Vec<AreaFound>> {
        let found = orphans::survey(self, orphans::disks(self)?, disks);
        Ok(found.into_iter().map(|it| AreaFound { is_disk: true, ..it }).collect())
    }

    fn remove_disks(&self, disks: &[u64]) -> Result<Vec<AreaFound>> {
        let found = orphans::discard(self, &orphans::disks(self)?, disks);
        Ok(found.into_iter().map(|it| AreaFound { is_disk: true, ..it }).collect())
    }

    fn undo_move(&self, containers: &[u64], run: u64) -> Result<Vec<AreaFound>> {
        containers.iter().try_for_each(|it| orphans::undo_move(self, ContainerId(*it), run, None)).map(|()| Vec::new())
    }
}
