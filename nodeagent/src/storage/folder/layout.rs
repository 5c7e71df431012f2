//! The folders of a storage that is a directory, which all nodes see at the same path. Each container has a volume,
//! `<path>/containers/<number>/`, for its files; `.quorate/` in it belongs to the agent (claim, log, overlay). All paths are made
//! from numbers and checked names, so that they cannot lead out of the storage.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use cluster::{ContainerId, DiskId, Epoch, Name};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::host::error::DriverError;
use crate::host::files::make_folder;
use crate::storage::OWN;

/// Name of the image in the agent's folder of a volume.
pub const IMAGE: &str = "area.img";
/// File in the agent's folder of a volume that is being replaced. It has the number of the snapshot that the volume becomes.
pub(super) const KEPT_AS: &str = "kept-as";

/// The paths in a folder on a file system that is already mounted.
pub struct Layout {
    path: PathBuf,
}

impl Layout {
    pub fn new(path: impl Into<PathBuf>) -> Layout {
        Layout { path: path.into() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of a container's volume, whether it exists or not.
    pub fn area(&self, container: ContainerId) -> PathBuf {
        self.path.join("containers").join(container.0.to_string())
    }

    /// Returns the image of a shared disk. Its claim and its snapshots lie beside it.
    pub fn disk(&self, disk: DiskId) -> PathBuf {
        self.path.join("disks").join(disk.0.to_string()).join("disk.img")
    }

    /// Returns the folder with the snapshots of a volume.
    pub fn snapshots(&self, container: ContainerId) -> PathBuf {
        self.area(container).with_extension("snapshots")
    }

    pub fn snapshot(&self, container: ContainerId, epoch: Epoch) -> PathBuf {
        self.snapshots(container).join(epoch.0.to_string())
    }

    /// Returns the path of an archive: a whole volume, for another container or cluster.
    pub fn archive(&self, name: &Name) -> PathBuf {
        self.path.join("archives").join(format!("{name}.tar.zst"))
    }

    /// Returns the file with the definition of a container, which lets another cluster adopt it.
    pub fn definition(&self, container: ContainerId) -> PathBuf {
        self.area(container).with_extension("definition")
    }

    /// Returns the folder in which a backup is unpacked, before it becomes [`Layout::incoming`].
    pub fn restoring(&self, container: ContainerId) -> PathBuf {
        self.area(container).with_extension("restoring")
    }

    /// Returns the path where the next content of the volume is prepared.
    pub fn incoming(&self, container: ContainerId) -> PathBuf {
        self.area(container).with_extension("new")
    }

    /// Returns the path where the last content of the volume waits for its removal.
    pub fn outgoing(&self, container: ContainerId) -> PathBuf {
        self.area(container).with_extension("old")
    }

    /// Completes a replacement of the volume that was interrupted. The new content was on disk before the old one was
    /// moved, so a missing volume is replaced by the new content, or by the old one if there is none.
    fn finish_replacement(&self, container: ContainerId) -> io::Result<()> {
        let area = self.area(container);
        if is_there(&area)? || !is_there(&self.outgoing(container))? {
            return Ok(());
        }
        match fs::rename(self.incoming(container), &area) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(self.outgoing(container), area),
            done => done,
        }
    }

    /// Makes the replaced content of the volume the snapshot that it names, if it names one.
    pub(super) fn keep_outgoing(&self, container: ContainerId) -> io::Result<()> {
        let outgoing = self.outgoing(container);
        let note = outgoing.join(OWN).join(KEPT_AS);
        if !is_there(&note)? {
            return Ok(());
        }
        let number = fs::read_to_string(&note)?.parse().map_err(io::Error::other)?;
        fs::rename(outgoing, self.snapshot(container, Epoch(number)))?;
        fs::File::open(self.snapshots(container))?.sync_all()
    }

    /// Moves the complete copy of a restore that was cut off out of the way. A rename of that job may still arrive, and must
    /// fail: `finish_replacement` would then put that copy in the place of newer files.
    pub fn withdraw_incoming(&self, container: ContainerId) -> Result<(), DriverError> {
        let (incoming, outgoing) = (self.incoming(container), self.outgoing(container));
        let withdrawn =
            || if is_there(&incoming)? && !is_there(&outgoing)? { fs::rename(&incoming, &outgoing) } else { Ok(()) };
        withdrawn().map_err(DriverError::io("move aside", &incoming))
    }

    /// Returns the root file system of a template. `path` is relative to this storage and must not lead out of it.
    pub fn template(&self, path: &str) -> Result<PathBuf, DriverError> {
        let relative = Path::new(path);
        let inside = self.path.join(relative);
        if !relative.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(refused("use template", inside, "the path must be relative and without `..`"));
        }
        self.below(inside, "use template")
    }

    /// Returns `path` if it is a folder and no link leads out of the storage.
    fn below(&self, path: PathBuf, operation: &'static str) -> Result<PathBuf, DriverError> {
        let root = self.path.canonicalize().map_err(DriverError::io("find storage", &self.path))?;
        let real = path.canonicalize().map_err(DriverError::io(operation, &path))?;
        if !real.starts_with(&root) {
            return Err(refused(operation, path, "a symbolic link leads out of the storage"));
        }
        if !real.is_dir() {
            return Err(refused(operation, path, "it is not a directory"));
        }
        Ok(path)
    }

    /// Returns the volume of `container`. Creates it if it is missing.
    pub fn prepare(&self, container: ContainerId) -> Result<PathBuf, DriverError> {
        self.check()?;
        let area = self.area(container);
        refresh(&self.path.join("containers"));
        self.finish_replacement(container).map_err(DriverError::io("repair volume", &area))?;
        // A start must not fail for this. The next job tries again, and removes nothing before.
        let _ = self.keep_outgoing(container);
        make_folder(&area, 0o700).map_err(DriverError::io("create volume", &area))?;
        // Check before creating anything inside: a link here would lead the writes elsewhere.
        let area = self.below(area, "open volume")?;
        make_folder(&area.join(OWN), 0o700).map_err(DriverError::io("create volume", &area))?;
        refresh(&area.join(OWN));
        Ok(area)
    }

    /// Errs unless the storage is a folder that exists.
    pub fn check(&self) -> Result<(), DriverError> {
        // A missing folder means an unmounted share. Creating it would put the cluster's data on the local disk.
        match fs::metadata(&self.path) {
            Ok(found) if found.is_dir() && self.path.is_absolute() => Ok(()),
            Ok(_) => Err(refused("use storage", self.path.clone(), "it must be an absolute path to a directory")),
            Err(source) => Err(DriverError::io("use storage", &self.path)(source)),
        }
    }
}

/// Returns the path of a volume's image, whether it exists or not.
pub fn image_of(area: &Path) -> PathBuf {
    area.join(OWN).join(IMAGE)
}

/// Makes this machine forget the names in a folder if another node has changed them. NFS would believe them for up to a
/// minute, and find an image that a restore has replaced.
pub(crate) fn refresh(folder: &Path) {
    let _ = statx(CWD, folder, AtFlags::STATX_FORCE_SYNC, StatxFlags::MTIME);
}

/// Whether anything exists at `path`. Errs if the storage cannot tell, because a file that cannot be seen may still exist.
fn is_there(path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn refused(operation: &'static str, path: PathBuf, why: &'static str) -> DriverError {
    DriverError::Io { operation, path, source: io::Error::new(io::ErrorKind::InvalidInput, why) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::OWN;

    #[test]
    fn areas_are_made_below_the_storage_and_kept() {
        let share = tempfile::tempdir().expect("temporary folder");
        let storage = Layout::new(share.path());
        let area = storage.prepare(ContainerId(7)).expect("prepare");
        assert_eq!(area, share.path().join("containers/7"));
        fs::write(area.join("data"), "kept").expect("write");
        assert_eq!(storage.prepare(ContainerId(7)).expect("prepare"), area);
        assert_eq!(fs::read_to_string(area.join("data")).expect("read"), "kept");
    }

    #[test]
    fn late_rename_of_a_restore_fails_once_the_container_has_started() {
        let share = tempfile::tempdir().expect("temporary folder");
        let (storage, container) = (Layout::new(share.path()), ContainerId(7));
        let area = storage.prepare(container).expect("prepare");
        fs::create_dir_all(storage.incoming(container).join(OWN)).expect("a copy");
        storage.withdraw_incoming(container).expect("withdrawn");
        assert!(fs::rename(&area, storage.outgoing(container)).is_err());
        assert!(fs::rename(storage.incoming(container), &area).is_err());
    }

    #[test]
    fn a_share_that_is_not_there_is_not_made() {
        let share = tempfile::tempdir().expect("temporary folder");
        let missing = share.path().join("not-mounted");
        assert!(Layout::new(&missing).prepare(ContainerId(1)).is_err());
        assert!(!missing.exists());
        assert!(Layout::new("relative").check().is_err());
    }

    #[test]
    fn no_path_leads_out_of_the_storage() {
        let share = tempfile::tempdir().expect("temporary folder");
        let storage = Layout::new(share.path());
        fs::create_dir_all(share.path().join("templates/debian")).expect("folder");
        fs::write(share.path().join("templates/file"), "x").expect("write");
        std::os::unix::fs::symlink("/etc", share.path().join("templates/link")).expect("link");
        assert!(storage.template("templates/debian").is_ok());
        for bad in ["../etc", "/etc", "templates/../../etc", "templates/link", "templates/none", "templates/file", "."]
        {
            assert!(storage.template(bad).is_err(), "{bad} was taken");
        }
        fs::create_dir(share.path().join("containers")).expect("folder");
        let elsewhere = tempfile::tempdir().expect("temporary folder");
        std::os::unix::fs::symlink(elsewhere.path(), share.path().join("containers/9")).expect("link");
        assert!(storage.prepare(ContainerId(9)).is_err(), "a link in place of an area");
        assert_eq!(fs::read_dir(elsewhere.path()).expect("read").count(), 0, "nothing was written there");
    }
}
