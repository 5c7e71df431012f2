//! A mount namespace of this process alone, with a tmpfs for its secrets and mount points.
//! A container can replace any folder by a link while root walks through it, so no mount here follows symbolic links.

use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, mount, mount_bind, mount_change, mount_remount, move_mount,
};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::{BackupError, Result};
use crate::host::error::Step as _;
use crate::host::files::make_folder;

/// The same on every node, because restic finds the previous backup by its path.
pub const ROOT: &str = "/run/quorate-backup";
const SAFE: MountFlags =
    MountFlags::BIND.union(MountFlags::NOSYMFOLLOW).union(MountFlags::NODEV).union(MountFlags::NOSUID);

pub struct Stage {
    folders: Cell<u32>,
}

impl Stage {
    /// Call this while the process has one thread.
    pub fn enter() -> Result<Stage> {
        if !rustix::process::geteuid().is_root() {
            return Err(BackupError::NotRoot);
        }
        // Containers and the agent come first. A failure only leaves the usual priorities.
        let _ = (rustix::process::nice(5), std::fs::write("/proc/self/oom_score_adj", "500"));
        // SAFETY: no descriptors are unshared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWUTS) }.step("create a mount namespace")?;
        // The volumes of other containers still go from here when they are unmounted.
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        make_folder(Path::new(ROOT), 0o700).step(format_args!("create {ROOT}"))?;
        mount("tmpfs", ROOT, "tmpfs", MountFlags::NODEV | MountFlags::NOSUID, c"mode=700")
            .step(format_args!("mount {ROOT}"))?;
        Ok(Stage { folders: Cell::new(0) })
    }

    /// Returns a new, empty folder.
    pub fn folder(&self) -> Result<PathBuf> {
        self.folders.set(self.folders.get() + 1);
        let folder = Path::new(ROOT).join(format!("work-{}", self.folders.get()));
        make_folder(&folder, 0o700)?;
        Ok(folder)
    }

    /// Mounts the folder `source` in a new folder, without the mounts below it.
    pub fn bind(&self, source: &Path) -> Result<PathBuf> {
        let target = self.folder()?;
        mount_bind(source, &target).step(format_args!("open {}", source.display()))?;
        mount_remount(&target, SAFE, "")?;
        Ok(target)
    }

    /// Mounts a file system that is mounted nowhere yet in a new folder.
    pub fn attach(&self, tree: &OwnedFd) -> Result<PathBuf> {
        let target = self.folder()?;
        move_mount(tree, "", CWD, &target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        mount_remount(&target, SAFE, "")?;
        Ok(target)
    }
}

/// Mounts the folder `source` at `target` for reading, and makes that folder.
pub fn show(source: &Path, target: &Path) -> Result<()> {
    make_folder(target, 0o700)?;
    mount_bind(source, target).step(format_args!("open {}", source.display()))?;
    Ok(mount_remount(target, SAFE | MountFlags::RDONLY, "")?)
}

/// Like [`show`], for writing.
pub fn open(source: &Path, target: &Path) -> Result<()> {
    make_folder(target, 0o700)?;
    mount_bind(source, target).step(format_args!("open {}", source.display()))?;
    Ok(mount_remount(target, SAFE, "")?)
}

pub fn close(target: &Path) -> Result<()> {
    Ok(rustix::mount::unmount(target, rustix::mount::UnmountFlags::empty())?)
}
