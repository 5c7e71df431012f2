//! Checks and mounts the registered folders of this node.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use cluster::Folder;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags, open, openat2, statx};
use rustix::io::Errno;
use rustix::mount::{MountAttrFlags, MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::files::make_folder;
use super::{idmap, mountinfo};

/// Errs if the folder is missing, or if its share is not mounted. Blocks while its file system hangs.
pub fn check(Folder { path, mount_point, .. }: &Folder) -> io::Result<()> {
    // Opening it lets an automounter do its work.
    let opened = std::fs::read_dir(&**path).map(drop);
    let found = statx(CWD, &**mount_point, AtFlags::empty(), StatxFlags::empty());
    if &**mount_point != "/" && found.is_ok_and(|it| !it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
        return Err(io::Error::other(format!("nothing is mounted at {mount_point}")));
    }
    opened.map_err(|error| io::Error::other(format!("open {path}: {error}")))
}

/// Returns the mount points within a folder, relative to it. Each comes before those within it. Mounts that hold a
/// part of the `private` directories are left out, with the mounts within them.
pub fn inner_mounts(folder: &Folder, private: &[PathBuf]) -> io::Result<BTreeSet<PathBuf>> {
    let top = Path::new(&*folder.path).canonicalize()?;
    let points = mountinfo::of("self")?.into_iter().map(|mount| mount.point).filter(|point| *point != top);
    let mut points: Vec<PathBuf> = points.filter(|point| point.starts_with(&top)).collect();
    if !points.is_empty() {
        let private: Vec<PathBuf> =
            private.iter().map(|path| path.canonicalize().unwrap_or_else(|_| path.clone())).collect();
        points = without_private(&points, &private);
    }
    Ok(points.iter().filter_map(|point| Some(point.strip_prefix(&top).ok()?.to_owned())).collect())
}

fn without_private(points: &[PathBuf], private: &[PathBuf]) -> Vec<PathBuf> {
    let holder = |path: &PathBuf| points.iter().filter(|point| path.starts_with(point)).max().unwrap_or(path).clone();
    let hidden: Vec<PathBuf> = private.iter().map(holder).collect();
    points.iter().filter(|point| !hidden.iter().any(|hidden| point.starts_with(hidden))).cloned().collect()
}

/// Mounts a folder and the mounts within it at `target`. In the user namespace `users`, files show the owners that they
/// have on the node, unless their file system cannot do that, as NFS. The container cannot lift the mounts' flags.
/// `points` are the [`inner_mounts`] that the agent sees. Errs if one of them has not reached this mount namespace.
pub fn mount(folder: &Folder, points: &BTreeSet<PathBuf>, target: &Path, users: Option<&File>) -> io::Result<()> {
    let top = Path::new(&*folder.path);
    if let Some(point) = points.difference(&inner_mounts(folder, &[])?).next() {
        let remedy = "run `mount --make-rshared /` at boot, before the agent starts";
        let point = top.join(point);
        return Err(io::Error::other(format!("the mount at {} does not reach containers; {remedy}", point.display())));
    }
    make_folder(target, 0o711)?;
    let mut flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    flags.set(MountAttrFlags::MOUNT_ATTR_RDONLY, folder.read_only);
    // Each mount is bound by itself, because their file systems differ in whether they can map owners.
    let bind_at = |point: &Path| bind(&open_within(top, point)?, &open_within(target, point)?, flags, users);
    bind_at(Path::new("."))?;
    for point in points {
        // The mount table also lists mounts whose path a later mount has covered.
        if let Err(error) = bind_at(point)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(io::Error::other(format!("bind {}: {error}", top.join(point).display())));
        }
    }
    if users.is_some() { idmap::lock_flags(target) } else { Ok(()) }
}

/// Follows no link below `top`, because containers can put links there.
fn open_within(top: &Path, path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let top = open(top, flags | OFlags::DIRECTORY, Mode::empty())?;
    let open_with = |flags| openat2(&top, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
    // An automounter does its work only if a directory is asked for.
    match open_with(flags | OFlags::DIRECTORY) {
        Err(Errno::NOTDIR) => open_with(flags),
        directory => directory,
    }
}

fn bind(source: &OwnedFd, target: &OwnedFd, flags: MountAttrFlags, users: Option<&File>) -> io::Result<()> {
    let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    let tree = open_tree(source, "", clone)?;
    if let Some(users) = users {
        // A file system that cannot map owners is mounted as it is.
        let _ = idmap::shift(&tree, users);
    }
    idmap::restrict(&tree, flags)?;
    let by_descriptors = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(&tree, "", target, "", by_descriptors)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_that_hold_a_storage_stay_out() {
        let points = ["/t/a", "/t/a/pool", "/t/b", "/t/b/below", "/t/films", "/t/run/volume"].map(PathBuf::from);
        let private = ["/t/a/pool", "/t/b/storage", "/t/run", "/srv"].map(PathBuf::from);
        assert_eq!(without_private(&points, &private), ["/t/a", "/t/films"].map(PathBuf::from));
    }
}
