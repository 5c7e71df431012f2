//! The driver of storages whose volumes are block devices: the kinds mirror, rbd and san.
//!
//! An [`Engine`] gives this node a device, and shuts out its earlier holders. `mounts` mounts its ext4 in the run folder. That
//! file system is laid out as a local storage with one container or one shared disk, so [`Folder`] does everything else, and
//! the claim, the log and the snapshots go wherever the volume goes.

pub mod mirror;
pub mod mounts;
pub mod rbd;
pub mod san;
pub mod layer;
pub(super) mod gauges;
pub mod trim;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster::agent::{AreaJob, AreaOperation, JobOrder};
use cluster::{AreaMethod, ContainerId, DiskId, LateWrites, Storage, VolumeAccess, VolumeId};
use guard::containment::Writes;
use proto::wire::{AreaFound, OrphansFound};
use serde::{Deserialize, Serialize};

use self::mounts::{Key, Want};
pub(super) use self::rbd::Rbd;
use super::backup;
use super::block::{Source, image};
use super::claims::Claim;
use super::disks::program::Operation;
use super::driver::{Health, StorageDriver, Storages, VolumeSpec, template_folder};
use super::error::{Result, StorageError};
use super::folder::{Folder, Images, jobs};
use super::room::{Room, Space};
use super::volume::Volume;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::progress::Progress;
use crate::host::starters::leaf;
use crate::host::{command, mountinfo, programs};

/// One storage's source of block devices. Every call may block for as long as the storage does.
pub trait Engine: Send + Sync {
    /// Errs with what to install.
    fn check(&self) -> Result<()>;

    /// Tries a storage that is not registered yet.
    fn try_out(&self) -> Result<()> {
        self.check()
    }

    /// Errs if the storage's folder is not the one that this node has used. Nothing is written there before.
    fn check_folder(&self, _storage: &Storage) -> Result<()> {
        Ok(())
    }

    /// Adds to what the probe of the storage's folder has found.
    fn probe(&self, _storage: &Storage, _health: &mut Health) -> Result<()> {
        Ok(())
    }

    /// Returns the device for writing. No holder of an earlier turn can write to it afterwards. A new one is all zeros,
    /// or has a new file system if the result has a ticket. With `Seed`, a lost one may be made again.
    fn open(
        &self,
        volume: VolumeId,
        turn: u64,
        bytes: u64,
        access: VolumeAccess,
        progress: &Progress,
    ) -> Result<Opened>;

    /// Passes a device that is open on to a later turn. Returns false if another node has had it meanwhile.
    fn renew(&self, volume: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool>;

    /// Returns the device for reading, beside readers on other nodes. A loop device lasts as long as the file is open.
    fn open_read_only(&self, volume: VolumeId) -> Result<(Opened, Option<File>)>;

    /// Returns the disks that the volume can fill, if that would fail it.
    fn disks(&self, _volume: VolumeId) -> Option<decide::gauges::Disks> {
        None
    }

    /// Returns the sparse file beneath the volume's device, if it has one.
    fn thin_file(&self, _volume: VolumeId) -> Option<trim::ThinFile> {
        None
    }

    /// Begins to make the device as large as `bytes`.
    fn grow(&self, volume: VolumeId, bytes: u64) -> Result<()>;

    /// Gives back a device that is no longer mounted.
    fn close(&self, volume: VolumeId, opened: &Opened) -> Result<()>;

    /// Returns the volumes of this cluster, with the room that each takes if that is known.
    fn list(&self) -> Result<BTreeMap<u64, AreaFound>>;

    fn remove(&self, volume: VolumeId) -> Result<()>;

    /// These two are as in [`StorageDriver`].
    fn write_definitions(&self, _definitions: &BTreeMap<u64, String>) -> Result<()> {
        Err(StorageError::NoAdoption)
    }

    fn orphans(&self, _after: u64) -> Result<OrphansFound> {
        Err(StorageError::NoAdoption)
    }
}

/// A device that this node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    pub device: PathBuf,
    /// 0 for a reader.
    pub turn: u64,
    /// Each write is durable when it ends, so the device needs no flushes.
    #[serde(default)]
    pub writes_through: bool,
    /// The number under which the log has granted a volume on a LUN; 0 on other kinds.
    #[serde(default)]
    pub ticket: u64,
    /// The end of the device that the file system need not fill. Its journal may hold a growth into that.
    #[serde(default)]
    pub spare_bytes: u64,
}

pub(super) struct Devices {
    pub storages: Storages,
    pub storage: Storage,
    pub engine: Box<dyn Engine>,
}

/// Returns the turn of an epoch or a reservation. A loan that follows it has the turn in between.
fn turn_of(number: u64) -> u64 {
    2 * number
}

impl Devices {
    /// Returns the folder on this node's own disk.
    fn own_folder(&self) -> Folder {
        self.folder_at(template_folder(&self.storage))
    }

    fn folder_at(&self, path: &Path) -> Folder {
        let unmarked = Storage { mark: "".into(), ..self.storage.clone() };
        Folder::new(self.storages.clone(), &unmarked, path, false, Images::WhereNeeded)
    }

    fn key(&self, volume: impl Into<VolumeId>, is_read_only: bool) -> Key {
        Key { storage: self.storage.name.clone(), volume: volume.into(), is_read_only }
    }

    /// Returns the content of a volume that is mounted.
    fn inside(&self, volume: impl Into<VolumeId>) -> Result<Folder> {
        Ok(self.folder_at(&self.storages.mounts.top(&self.key(volume, false))?))
    }

    fn attach(&self, key: &Key, want: &Want<'_>) -> Result<Folder> {
        let top = self.storages.mounts.attach(&self.storages, &self.storage, key, want);
        if let Err(missing @ StorageError::VolumeMissing(_)) = top {
            return Err(missing);
        }
        Ok(self.folder_at(&top.step(format_args!("storage {}", self.storage.name))?))
    }

    fn hold(&self, claim: &Claim, access: VolumeAccess, needs_room: bool) -> Result<Folder> {
        let user = leaf(claim.container, claim.epoch);
        let want = Want { user: &user, turn: Some(turn_of(claim.epoch.0)), bytes: 0, needs_room, access };
        self.attach(&self.key(claim.container, false), &want)
    }

    fn prepare_folder(&self) -> Result<()> {
        self.engine.check_folder(&self.storage)?;
        let folder = template_folder(&self.storage);
        Ok(make_folder(folder, 0o700).step(format_args!("create {}", folder.display()))?)
    }
}

impl StorageDriver for Devices {
    fn check(&self) -> Result<()> {
        image::possible()?;
        self.engine.check()?;
        // The namespaces from which containers start must see what is mounted later.
        let (mounts, run_dir) = (mountinfo::own(), self.storages.run_dir.canonicalize()?);
        let beneath =
            mounts.iter().filter(|it| run_dir.starts_with(&it.point)).max_by_key(|it| it.point.components().count());
        let is_shared = beneath.is_none_or(|mount| mount.propagation.iter().any(|word| word.starts_with("shared:")));
        if is_shared || cfg!(test) { Ok(()) } else { Err(StorageError::HiddenFromContainers) }
    }

    fn try_out(&self) -> Result<()> {
        self.engine.try_out().and_then(|()| self.check())
    }

    fn probe(&self, _method: AreaMethod, root: Option<&Path>) -> Health {
        // Without it, volumes are mounted without a layer.
        static MAPPER: std::sync::Once = std::sync::Once::new();
        MAPPER.call_once(|| drop(load("dm_mod")));
        let mut health = Health::default();
        let probed = self.check().and_then(|()| self.prepare_folder()).and_then(|()| {
            health = self.own_folder().probe(AreaMethod::Overlay, root);
            health.fault = health.fault.take().map(|fault| format!("on the node's own disk: {fault}"));
            if health.fault.is_none() { self.engine.probe(&self.storage, &mut health) } else { Ok(()) }
        });
        let fault = probed.err().map(|error| crate::chain(&error)).or(health.fault.take());
        Health { late_writes: fault.is_none().then_some(LateWrites::Refused), fault, ..health }
    }

    fn take(&self, claim: &Claim, spec: &VolumeSpec) -> Result<Volume> {
        let folder = self.hold(claim, spec.access, false)?;
        let mut volume = folder.take(claim, spec)?;
        super::block::repair::hand_over_orphans(folder.path(), volume.folder());
        volume.writes = Writes::Fenced;
        Ok(volume)
    }

    fn take_for_job(&self, claim: &Claim, spec: &VolumeSpec, job: &AreaJob) -> Result<(jobs::JobPlan, Writes)> {
        // A restore from a backup needs none of the old files.
        let is_retrieve = matches!(job.operation, AreaOperation::Retrieve { .. });
        let access = if is_retrieve { VolumeAccess::Seed } else { spec.access };
        let (plan, _) = self.hold(claim, access, true)?.take_for_job(claim, spec, job)?;
        let user = leaf(claim.container, claim.epoch);
        let source = job.source.as_ref().map(|loan| self.storages.mounts.lend(&self.storages, loan, &user, false));
        let (templates, room) = (template_folder(&self.storage).into(), self.room(claim.container.into()));
        Ok((plan.inside_volume(templates, source.transpose()?, room), Writes::Fenced))
    }

    fn take_for_move(
        &self,
        claim: &Claim,
        spec: &VolumeSpec,
        run: u64,
    ) -> Result<(PathBuf, Option<image::Image>, PathBuf)> {
        self.inside(claim.container)?.take_for_move(claim, spec, run).map_err(|error| match error {
            StorageError::MoveFindsFiles(_) => StorageError::MoveFindsVolume,
            error => error,
        })
    }

    fn source(&self, container: ContainerId) -> Result<(backup::Source, PathBuf)> {
        let (source, snapshots) = self.inside(container)?.source(container)?;
        Ok((backup::Source { layered: self.storages.mounts.layered(&self.key(container, false)), ..source }, snapshots))
    }

    fn check_volume(&self, container: ContainerId, spec: &VolumeSpec) -> Result<()> {
        self.inside(container)?.check_volume(container, spec)
    }

    fn disk_source(&self, disk: DiskId) -> Result<backup::Source> {
        let layered = self.storages.mounts.layered(&self.key(disk, false));
        Ok(backup::Source { layered, ..self.inside(disk)?.disk_source(disk)? })
    }

    fn orphaned_disk(&self, orphan: DiskId, heir: DiskId) -> Result<backup::Source> {
        self.inside(heir)?.orphaned_disk(orphan, heir)
    }

    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()> {
        self.engine.check_folder(&self.storage).and_then(|()| self.engine.write_definitions(definitions))
    }

    fn orphans(&self, after: u64) -> Result<OrphansFound> {
        self.engine.check_folder(&self.storage).and_then(|()| self.engine.orphans(after))
    }

    fn peek(&self, container: ContainerId) -> Volume {
        self.folder_at(&self.storages.mounts.point(&self.key(container, false))).peek(container)
    }

    fn take_disk(&self, user: &str, disk: DiskId, bytes: u64, claim: Option<&Claim>) -> Result<(Source, Writes)> {
        let turn = Some(claim.map_or(0, |claim| turn_of(claim.epoch.0)));
        let want = Want { user, turn, bytes: 0, needs_room: false, access: VolumeAccess::Create };
        let (source, _) = self.attach(&self.key(disk, claim.is_none()), &want)?.take_disk(user, disk, bytes, claim)?;
        Ok((source, Writes::Fenced))
    }

    fn take_disk_for_job(&self, user: &str, disk: DiskId, job: JobOrder, claim: Option<&Claim>) -> Result<Operation> {
        let want =
            Want { user, turn: Some(turn_of(job.number)), bytes: 0, needs_room: true, access: VolumeAccess::Create };
        let mut operation = self.attach(&self.key(disk, false), &want)?.take_disk_for_job(user, disk, job, claim)?;
        if let Operation::Job { room, .. } = &mut operation {
            *room = self.room(disk.into());
        }
        Ok(operation)
    }

    fn room(&self, volume: VolumeId) -> Room {
        if let Some(disks) = self.engine.disks(volume) {
            let beneath = disks.peer_spare.map(|free| Space { free, total: disks.bytes_total });
            return Room { has_grown: true, beneath, disk: Some(template_folder(&self.storage).to_owned()) };
        }
        if self.storage.kind.is_san() {
            // The extents of a volume are its own.
            return Room { has_grown: true, ..Room::default() };
        }
        let mut pool = Health::default();
        let is_known = self.engine.probe(&self.storage, &mut pool).is_ok() && pool.bytes_total > 0;
        let beneath = is_known.then_some(Space { free: pool.bytes_free, total: pool.bytes_total });
        Room { has_grown: true, beneath, disk: None }
    }

    fn list(&self, containers: &[u64]) -> Result<Vec<AreaFound>> {
        let mut found = self.engine.list()?;
        let one = |container: &u64| {
            found.remove(container).unwrap_or(AreaFound { container: *container, ..AreaFound::default() })
        };
        Ok(if containers.is_empty() { found.into_values().collect() } else { containers.iter().map(one).collect() })
    }

    fn remove(&self, containers: &[u64]) -> Result<Vec<AreaFound>> {
        let remove = |container: &u64| {
            let fault = self.engine.remove(VolumeId(*container)).err().map(|error| crate::chain(&error));
            AreaFound { container: *container, fault: fault.unwrap_or_default(), ..AreaFound::default() }
        };
        Ok(containers.iter().map(remove).collect())
    }
}

/// Runs a program of `package`, and returns its output. It is killed after `limit`.
fn run(program: &'static str, package: &'static str, arguments: &[&str], limit: Duration) -> Result<String> {
    run_file(&find(program, package)?, program, arguments, limit)
}

/// As [`run`], with the file of the program.
fn run_file(file: &Path, program: &'static str, arguments: &[&str], limit: Duration) -> Result<String> {
    let mut command = Command::new(file);
    command.args(arguments).env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let ended = command.spawn().and_then(|child| command::output(child, limit)).step(format_args!("run {program}"))?;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&ended.stderr);
    let lines: Vec<&str> = said.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let output = match ended.status.code() {
        Some(_) => lines[lines.len().saturating_sub(4)..].join("; "),
        None => format!("no answer within {} s", limit.as_secs()),
    };
    Err(StorageError::Tool { tool: program, output })
}

fn find(program: &'static str, package: &'static str) -> Result<PathBuf> {
    programs::find(program).ok_or(StorageError::PackageMissing { program, package })
}

/// Loads a module of the kernel, unless it is there.
fn load(module: &'static str) -> Result<()> {
    if Path::new("/sys/module").join(module).exists() {
        return Ok(());
    }
    run("modprobe", "kmod", &[module], Duration::from_secs(30)).map(drop).map_err(|error| match error {
        StorageError::Tool { output, .. } if output.contains("not found") => StorageError::ModuleMissing(module),
        error => error,
    })
}

/// Returns the size of a block device.
fn size_of(device: &Path) -> u64 {
    let sectors = std::fs::read_to_string(super::block::loop_device::settings(device).join("size"));
    sectors.ok().and_then(|sectors| sectors.trim().parse::<u64>().ok()).unwrap_or(0) * 512
}
