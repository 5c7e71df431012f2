//! The volume of a container, and the mounts that the runtime gets from it. Everything is mounted in
//! the mount namespace of a starter only.
//!
//! `attach` mounts a volume that is a block device, and `seed` fills a blank one. `overlay` lays the container's changes over its templates, and
//! `shifted` does so for a container with users of its own, with `hard_links`. `mount_points` names and removes all those
//! mounts. `last_start` and `logs` are the agent's files in a volume, and `usage` measures it.

pub mod attach;
mod seed;
mod overlay;
pub mod shifted;
pub(super) mod hard_links;
pub mod mount_points;
pub mod last_start;
pub mod logs;
mod log_times;
pub mod usage;

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::VolumeAccess;
use guard::containment::Writes;
use guard::starter::{Client, Label};

use super::block::image::{self, Image};
use super::block::watch;
use super::error::{Result, StorageError};
use super::{LOG, OWN};
use crate::host::error::{DriverError, Step as _};
use crate::host::files::make_folder;
use crate::host::progress::Progress;
use crate::host::starters::{Own, leaf_of};
use crate::host::workload::Workload;

/// Folders at the top of a block volume: the container's /data, and the upper and work folders of its overlay.
pub(super) const DATA: &str = "data";
pub(super) const UPPER: &str = "upper";
pub(super) const WORK: &str = "work";
/// Folder with a whole copy of the templates, where a storage cannot carry an overlay.
pub(super) const COPY: &str = "rootfs";
/// Time limit of a mount. Repairing a large file system takes minutes, and starts again if it is interrupted.
const ATTACH_WITHIN: Duration = Duration::from_secs(30 * 60);

/// The files of one container, as a driver hands them out.
#[derive(Clone, Debug)]
pub struct Volume {
    /// Has the agent's folder. Without an `image` it has the container's files too.
    folder: PathBuf,
    image: Option<Image>,
    pub writes: Writes,
    access: VolumeAccess,
}

/// The mounts that a runtime gets, as paths in its starter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounts {
    /// The root file system.
    pub root: PathBuf,
    /// The container's /data.
    pub data: PathBuf,
    /// [`Volume::notes`], as the container's users see them.
    pub notes: PathBuf,
}

/// The starter in which a volume is mounted, and the workload that it is for.
pub struct Starter<'a> {
    pub client: &'a mut Client,
    pub workload: Workload,
    pub label: &'a Label,
    /// The program file of this agent.
    pub agent: &'a Path,
    pub run_dir: &'a Path,
    /// The workload's folder in the run folder.
    pub bundle: &'a Path,
    /// The file for the output of programs.
    pub log: &'a Path,
}

impl Volume {
    pub(super) fn new(folder: PathBuf, image: Option<Image>, writes: Writes, access: VolumeAccess) -> Volume {
        Volume { folder, image, writes, access }
    }

    /// Returns a volume that is nothing but a folder, such as that of a job on this node.
    pub fn of_folder(folder: impl Into<PathBuf>) -> Volume {
        Volume::new(folder.into(), None, Writes::Unfenced, VolumeAccess::Create)
    }

    /// Returns the folder in which a container works whose runtime mounts nothing.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the agent's folder, with the log and what it knows of earlier starts. It moves with the container.
    pub fn notes(&self) -> PathBuf {
        self.folder.join(OWN)
    }

    /// Returns the file for the container's output, whether it exists or not.
    pub fn log(&self) -> PathBuf {
        self.notes().join(LOG)
    }

    /// Returns [`Volume::log`] in a folder that exists.
    pub fn prepare_log(&self) -> std::result::Result<PathBuf, DriverError> {
        make_folder(&self.notes(), 0o700).map_err(DriverError::io("create directory", self.notes()))?;
        Ok(self.log())
    }

    pub fn has_image(&self) -> bool {
        self.image.is_some()
    }

    /// Returns the folders with the container's changes to its templates, as far as they can be read without a mount.
    pub fn changes(&self) -> [PathBuf; 2] {
        [UPPER, COPY].map(|name| self.notes().join(name))
    }

    /// Begins to write what the container has left in this node's memory, so that its unmount is short.
    pub fn flush(&self) {
        let _ = std::fs::File::open(&self.folder).map(rustix::fs::syncfs);
    }

    /// Mounts the volume, and a root file system of `layers` with the container's changes. `layers` as in
    /// [`TemplateInventory::layers`](super::templates::inventory::TemplateInventory::layers).
    pub fn mount(&self, starter: &mut Starter<'_>, layers: &[PathBuf]) -> Result<Mounts> {
        let top = self.attach_and_seed(starter, layers)?;
        let root = overlay::mount_root(starter, &self.notes(), top.as_deref(), layers)?;
        Ok(Mounts { root, data: top.map_or_else(|| self.folder.clone(), |top| top.join(DATA)), notes: self.notes() })
    }

    /// Makes a user the owner of the mounted /data, and of the log, which programs open again as /dev/stdout.
    pub fn give_to(&self, starter: &mut Starter<'_>, user: u32, group: u32) -> std::result::Result<(), DriverError> {
        let log = self.prepare_log()?;
        guard::nfs::append(&log).map_err(DriverError::io("create", &log))?;
        let data =
            if self.image.is_some() { mount_points::image(starter.bundle).join(DATA) } else { self.folder.clone() };
        let argv = vec![
            "chown".into(),
            "--no-dereference".into(),
            format!("+{user}:+{group}").into(),
            data.into(),
            log.into(),
        ];
        let chown = crate::host::starters::exec(argv, starter.log);
        match starter.client.run(starter.label.clone(), chown, mount_points::MOUNT_WITHIN) {
            Ok(0) => Ok(()),
            Ok(_) => {
                let reason = crate::host::starters::stderr_tail(starter.log).unwrap_or_default();
                Err(DriverError::Runtime { operation: "give /data to the user of", workload: starter.workload, reason })
            }
            Err(source) => Err(DriverError::starter("start", starter.workload)(source)),
        }
    }

    fn attach_and_seed(&self, starter: &mut Starter<'_>, layers: &[PathBuf]) -> Result<Option<PathBuf>> {
        let top = self.attach(starter)?;
        if self.access == VolumeAccess::Seed {
            let data = top.as_ref().map_or_else(|| self.folder.clone(), |top| top.join(DATA));
            seed::seed(starter, layers, &data, &self.notes())?;
        }
        Ok(top)
    }

    /// Mounts the file system of a volume that has one of its own, and returns its top.
    fn attach(&self, starter: &mut Starter<'_>) -> Result<Option<PathBuf>> {
        let Starter { workload, label, agent, run_dir, bundle, log, .. } = *starter;
        let doing = "mount the volume of";
        let Some(plan) =
            self.plan_attach(run_dir, &leaf_of(&workload), bundle).step(format_args!("{doing} {workload}"))?
        else {
            return Ok(None);
        };
        if !starter.client.greeting().map_err(DriverError::starter("start", workload))?.pid_namespace {
            return Ok(Err(StorageError::NoNamespace).step(format_args!("start {workload}"))?);
        }
        Own { doing, workload, agent, verb: "attach", log, label }.run(starter.client, &plan, ATTACH_WITHIN)?;
        plan.progress
            .waits_for("its root file system and its runtime; a system on NFS copies its templates at its first start");
        Ok(Some(plan.target))
    }

    /// Notes that the workload whose cgroup is `leaf` holds the volume, and returns the plan to mount it.
    pub(super) fn plan_attach(&self, run_dir: &Path, leaf: &str, bundle: &Path) -> Result<Option<attach::AttachPlan>> {
        let Some(image) = self.image.clone() else { return Ok(None) };
        image::note_holder(run_dir, leaf, &image).step("create a link to its image")?;
        let (target, watched) = (mount_points::image(bundle), bundle.join(watch::WATCHED));
        Ok(Some(attach::AttachPlan {
            image,
            access: self.access,
            target,
            watched,
            progress: Progress::of_area(run_dir, leaf),
        }))
    }
}
