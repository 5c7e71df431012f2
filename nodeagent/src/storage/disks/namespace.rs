//! Mounts and unmounts in the namespace of a running container, from a process with one thread in its starter.
//! Paths in there are under the container's control, so nothing is unmounted or killed for its path: only the number of
//! the block device counts.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, major, makedev, minor, openat2, statx};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use rustix::process::{Pid, Signal, chdir, fchdir, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::host::error::Step as _;
use crate::host::{idmap, mountinfo};
use crate::storage::error::Result;

/// The namespaces of a container whose first process lived when they were opened.
pub struct Container {
    pid: i32,
    mounts: File,
    users: File,
    own_mounts: File,
}

impl Container {
    pub fn of(pid: i32) -> Result<Container> {
        let open = |kind: &str| File::open(format!("/proc/{pid}/ns/{kind}")).step("the container has ended");
        Ok(Container { pid, mounts: open("mnt")?, users: open("user")?, own_mounts: File::open("/proc/self/ns/mnt")? })
    }

    /// Mounts `tree` at `path`, so that files of user 0 belong to the container's root.
    pub fn mount(&self, tree: &OwnedFd, path: &Path) -> Result<()> {
        if let Some(users) = self.own_users()? {
            idmap::shift(tree, &users).step("map its files into the container's user namespace")?;
        }
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        Ok(self
            .inside(|| Ok(move_mount(tree, "", CWD, path, flags)?))
            .step(format_args!("mount it at {}", path.display()))?)
    }

    /// Unmounts the device wherever the container has it. Returns false if a mount is busy.
    pub fn unmount(&self, device: u64) -> io::Result<bool> {
        let points = mount_points(self.pid, device)?;
        self.inside(|| Ok(points.iter().rev().filter(|point| unmount_at(point, device).is_err()).count() == 0))
    }

    /// Writes everything that the container has written to the device so far.
    pub fn sync(&self, device: u64) -> io::Result<()> {
        self.top_of(device)?.map_or(Ok(()), |top| Ok(rustix::fs::syncfs(top)?))
    }

    /// Opens a folder at which the container has the device mounted.
    pub fn top_of(&self, device: u64) -> io::Result<Option<File>> {
        for point in mount_points(self.pid, device)? {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            let top = File::from(self.inside(|| Ok(rustix::fs::open(&point, flags, Mode::empty())?))?);
            if top.metadata()?.dev() == device {
                return Ok(Some(top));
            }
        }
        Ok(None)
    }

    /// Returns a mount of the container's `folder` that is mounted nowhere yet, and the path of that folder without links.
    pub fn clone_tree(&self, folder: &Path) -> io::Result<(OwnedFd, PathBuf)> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        self.inside(|| {
            let opened = openat2(
                CWD,
                folder,
                OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
                ResolveFlags::NO_MAGICLINKS,
            )?;
            fchdir(opened)?;
            Ok((open_tree(CWD, ".", flags)?, std::env::current_dir()?))
        })
    }

    /// Returns its user namespace, unless that is the node's.
    pub fn own_users(&self) -> io::Result<Option<File>> {
        let is_own = self.users.metadata()?.ino() != fs::metadata("/proc/self/ns/user")?.ino();
        is_own.then(|| self.users.try_clone()).transpose()
    }

    fn inside<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let enter = |namespace: &File| move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount));
        enter(&self.mounts)?;
        let done = operation();
        enter(&self.own_mounts)?;
        done
    }
}

/// Unmounts `point` if the device is mounted there. A mount point cannot be renamed, so the check still holds.
fn unmount_at(point: &Path, device: u64) -> io::Result<()> {
    let (folder, name) = point.parent().zip(point.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    fchdir(rustix::fs::open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?;
    let done = match device_of(Path::new(name), AtFlags::SYMLINK_NOFOLLOW) == Some(device) {
        true => unmount(name, UnmountFlags::NOFOLLOW).map_err(io::Error::from),
        false => Err(io::ErrorKind::ResourceBusy.into()),
    };
    chdir("/")?;
    done
}

/// Kills every process that has a file of the device open. With `in_other_namespaces`, also those in whose mount
/// namespace it is mounted; the container's own must be free of it by then.
pub fn kill_users(device: u64, in_other_namespaces: bool) -> io::Result<()> {
    let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    for pid in pids {
        let is_mounted = || mount_points(pid, device).is_ok_and(|points| !points.is_empty());
        if uses(pid, device) || in_other_namespaces && is_mounted() {
            // It may have ended meanwhile.
            let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::KILL));
        }
    }
    Ok(())
}

fn uses(pid: i32, device: u64) -> bool {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let open = fs::read_dir(process.join("fd")).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut links = ["cwd", "root", "exe"].map(|name| process.join(name)).into_iter().chain(open);
    let mapped = format!("{:02x}:{:02x}", major(device), minor(device));
    let maps = || String::from_utf8_lossy(&fs::read(process.join("maps")).unwrap_or_default()).into_owned();
    links.any(|link| device_of(&link, AtFlags::empty()) == Some(device))
        || maps().lines().any(|line| line.split(' ').nth(3) == Some(&mapped))
}

/// Returns the device of a file without asking its file system, which may hang.
fn device_of(path: &Path, flags: AtFlags) -> Option<u64> {
    let found = statx(CWD, path, flags | AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
    Some(makedev(found.stx_dev_major, found.stx_dev_minor))
}

/// Returns the places at which the device is mounted for `pid`, oldest first.
fn mount_points(pid: i32, device: u64) -> io::Result<Vec<PathBuf>> {
    Ok(mountinfo::of(pid)?.into_iter().filter(|mount| mount.device == device).map(|mount| mount.point).collect())
}
