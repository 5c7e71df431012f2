//! Mounts the volume and the root file system of a container with users of its own, so that files of root on the storage
//! belong to the container's root. The files do not change their owners, so the container can run on another node, or
//! without a user namespace, later. The agent makes a [`IdmapPlan`], and the program that makes the container's user namespace
//! carries it out in the starter.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, unmount};
use serde::{Deserialize, Serialize};

use super::{COPY, DATA, Mounts, Starter, UPPER, Volume, WORK, hard_links, mount_points, overlay};
use crate::host::error::{DriverError, Step as _};
use crate::host::files::make_folder;
use crate::host::idmap::{Namespaces, become_first, show};
use crate::storage::error::{Result, StorageError};

/// Folders below /var/lib in which container engines mount overlays, which cannot lie on the overlay of the root.
pub const STORES: [&str; 3] = ["containerd", "containers", "docker"];
/// Folders in the agent's part of the volume: for [`STORES`], and for copies of templates.
pub const STORED: &str = "stores";
const COPIES: &str = "layers";
/// A user and group that no container with users of its own has. No capability lets it enter, rename or remove a folder of these.
pub const FOREIGN: u32 = 1 << 20;
const NOBODY: u32 = 65_534;
/// Names of mount points in the container's folder: for its root, its volume, and the agent's folder in that.
const ROOT: &str = "root";
const AREA: &str = "area";
const OURS: &str = "own";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdmapPlan {
    /// Folder with the mount points.
    pub folder: PathBuf,
    /// Folder that is mounted at [`AREA`], and the folder for changes of the root file system, once mounted.
    area: PathBuf,
    changes: PathBuf,
    /// Folder that is mounted at [`OURS`]; with other owners if its file system can show them.
    own: PathBuf,
    /// Lowest layer first. Empty if the root file system is a copy in the volume.
    layers: Vec<PathBuf>,
    /// It boots. The files of a container that is resumed must stay as its processes know them.
    #[serde(default)]
    pub boots: bool,
}

impl Volume {
    /// Like [`Volume::mount`], but the mounts exist only after [`IdmapPlan::mount`].
    pub fn plan_shifted(
        &self,
        starter: &mut Starter<'_>,
        layers: &[PathBuf],
        is_system: bool,
    ) -> Result<(IdmapPlan, Mounts)> {
        let (top, own, folder) =
            (self.attach_and_seed(starter, layers)?, self.notes(), mount_points::shifted(starter.bundle));
        let make =
            |folder: PathBuf, mode| make_folder(&folder, mode).map_err(DriverError::io("create directory", &folder));
        // Other users who go through these folders find them empty.
        [ROOT, AREA, OURS, STORED].iter().try_for_each(|name| make(folder.join(name), 0o711))?;
        if top.is_none() {
            [UPPER, WORK].iter().try_for_each(|name| make(own.join(name), 0o755))?;
            set_owner(&own, is_system).map_err(DriverError::io("set the owner of", &own))?;
        }
        let (area, notes, is_copied) = (folder.join(AREA), folder.join(OURS), top.is_none() && own.join(COPY).exists());
        // Our folder has no owner in the volume, which closes it even to the node's root, so that folder is mounted by
        // itself.
        let (changes, data) = if top.is_some() { (area.clone(), area.join(DATA)) } else { (notes.clone(), area) };
        let root = if is_copied && !is_system { changes.join(COPY) } else { folder.join(ROOT) };
        let layers = match layers {
            _ if is_copied => Vec::new(),
            [] => vec![PathBuf::from("/")],
            layers => layers.to_vec(),
        };
        let area = top.unwrap_or_else(|| self.folder.clone());
        Ok((IdmapPlan { folder, area, changes, own, layers, boots: true }, Mounts { root, data, notes }))
    }
}

impl IdmapPlan {
    /// Returns the folder with the changes of the root file system, as the node's root sees it.
    pub fn kept(&self) -> &Path {
        if self.changes.ends_with(AREA) { &self.area } else { &self.own }
    }

    /// Mounts everything for the user namespace `users`, whose `uid_map` is `map` and whose root is `first`. Runs on the
    /// only thread of its process, which may be that root afterwards.
    pub fn mount(&self, users: &File, map: &str, first: u32, is_system: bool) -> Result<()> {
        show(&self.area, &self.folder.join(AREA), users)?;
        // Here alone the agent's folder has an owner, so that the node's root may enter it.
        let wider = Namespaces::make(&format!("{map}{FOREIGN} {NOBODY} 1\n"))?;
        let (wider, notes) = (File::open(wider.path("user")).step("open its user namespace")?, self.folder.join(OURS));
        // Names and log are of use to the container even if they belong to nobody there.
        show(&self.own, &notes, &wider)
            .or_else(|_| mount_bind(&self.own, &notes).step(format_args!("mount {}", notes.display())))?;
        if is_system {
            for store in STORES.map(|store| self.kept().join(STORED).join(store)) {
                make_folder(&store, 0o755).step(format_args!("create {}", store.display()))?;
            }
            // Runtimes look for these as the container's root, who may not enter the agent's folder.
            mount_bind(self.changes.join(STORED), self.folder.join(STORED))
                .step("mount the directories for container engines")?;
        }
        match &self.layers[..] {
            [] if is_system => {
                Ok(mount_bind(self.changes.join(COPY), self.folder.join(ROOT)).step("mount its root file system")?)
            }
            [] => Ok(()),
            _ => self.mount_layers(users, first, is_system),
        }
    }

    fn mount_layers(&self, users: &File, first: u32, is_system: bool) -> Result<()> {
        let targets: Vec<PathBuf> = (0..self.layers.len()).map(|place| self.folder.join(place.to_string())).collect();
        if is_system {
            self.forget_other_copies();
        }
        let shown = self.layers.iter().zip(&targets).try_for_each(|(layer, target)| {
            make_folder(target, 0o711).step(format_args!("create {}", target.display()))?;
            match show(layer, target, users) {
                Err(_) if is_system => {
                    show(&self.copy_of(layer).step(format_args!("copy {}", layer.display()))?, target, users)
                }
                shown => shown,
            }
        });
        let mounted = shown.map_err(Into::into).and_then(|()| self.mount_overlay(&targets, first, is_system));
        // An overlay keeps its layers open itself.
        for target in &targets {
            let _ = unmount(target, UnmountFlags::DETACH);
            let _ = fs::remove_dir(target);
        }
        mounted
    }

    fn mount_overlay(&self, shown: &[PathBuf], first: u32, is_system: bool) -> Result<()> {
        let options =
            std::ffi::CString::new(overlay::options(shown, Some(&self.changes), true)?).map_err(io::Error::from)?;
        // An overlay does its own work as the user who mounted it, and the node's root is nobody there.
        become_first(first).step("become its root")?;
        let target = self.folder.join(ROOT);
        // The container starts all the same, for example on a full storage.
        let complain =
            |error: &io::Error| guard::say!("quorate-agent: keep the hard links of its template together: {error}");
        let is_due =
            self.boots && hard_links::release(&self.changes, &self.layers).inspect_err(complain).unwrap_or(false);
        match mount("overlay", &target, "overlay", MountFlags::empty(), options.as_c_str()) {
            full @ Err(rustix::io::Errno::NOSPC) => {
                full.step("mount its full volume, which `quoratectl container set --disk` grows")?
            }
            mounted => mounted.step("mount an overlay in a user namespace, which needs Linux 5.19 or later")?,
        }
        let _ = overlay::spare_inodes(&self.changes).try_for_each(std::fs::create_dir);
        if is_due && is_system && self.layers[0] != Path::new("/") {
            let _ = hard_links::join(&target, &self.changes, &self.layers, shown).inspect_err(complain);
        }
        Ok(())
    }

    /// Returns a copy of `layer`, for a template whose file system cannot show other owners. It is made once.
    fn copy_of(&self, layer: &Path) -> Result<PathBuf> {
        let copy = self.kept().join(COPIES).join(name_of(layer));
        if copy.exists() {
            return Ok(copy);
        }
        if layer == Path::new("/") {
            return Err(StorageError::NothingToCopy);
        }
        let fresh = copy.with_extension("new");
        let _ = fs::remove_dir_all(&fresh);
        make_folder(&self.kept().join(COPIES), 0o700)?;
        let mut cp = Command::new("cp");
        let copied = cp.env("LC_ALL", "C").args(["-a", "--"]).arg(layer.join(".")).arg(&fresh).output();
        let copied = copied.step("run cp")?;
        let said = String::from_utf8_lossy(&copied.stderr);
        let fault = said.lines().find(|line| !is_about_nfs4_acl(line));
        let is_whole =
            copied.status.success() || copied.status.code() == Some(1) && !said.is_empty() && fault.is_none();
        if !is_whole {
            return Err(io::Error::other(fault.unwrap_or("cp has failed")).into());
        }
        rustix::fs::syncfs(File::open(&fresh)?)?;
        fs::rename(&fresh, &copy)?;
        Ok(copy)
    }

    /// Removes the copies of templates that the container no longer has.
    fn forget_other_copies(&self) {
        for copy in fs::read_dir(self.kept().join(COPIES)).into_iter().flatten().flatten() {
            if !self.layers.iter().any(|layer| copy.file_name() == name_of(layer).as_str()) {
                let _ = fs::remove_dir_all(copy.path());
            }
        }
    }
}

/// Gives the agent's folder `own` to a user that the container lacks. The agent trusts the files in there. A cover would
/// not do: the container's root can rename the folder from a mount namespace without the cover, and with some runtimes that
/// of a system can even unmount it. The runtime of a program has to pass through the folder, in the group of its root.
fn set_owner(own: &Path, is_system: bool) -> io::Result<()> {
    let (mode, group) = if is_system { (0o700, FOREIGN) } else { (0o710, 0) };
    fs::set_permissions(own, fs::Permissions::from_mode(mode))?;
    chown(own, Some(FOREIGN), Some(group))
}

/// Whether `cp` has only failed to give an NFS 4 ACL to a copy on another kind of file system. The copy has the mode by
/// then, which is all that an overlay of the template would obey.
fn is_about_nfs4_acl(complaint: &str) -> bool {
    complaint.starts_with("cp: preserving permissions for ") && complaint.ends_with(": Operation not supported")
}

fn name_of(layer: &Path) -> String {
    format!("{:08x}", guard::cgroup::fold(layer.as_os_str().as_encoded_bytes()))
}
