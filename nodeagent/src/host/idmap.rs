//! User namespaces and idmapped mounts, which show the files of root on a storage as those of a container's root.

use std::ffi::{c_int, c_long};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::fs::CWD;
use rustix::mount::{
    MountAttrFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_change, move_mount,
    open_tree, unmount,
};
use rustix::process::{Gid, Resource, Rlimit, Uid, setrlimit};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::error::{Step as _, StepError};

/// A process in new namespaces. They last as long as the process, or as something else that uses them.
pub struct Namespaces(Child);

impl Namespaces {
    /// Makes a user namespace whose users are as in these lines of a `uid_map`, and a network namespace
    /// that belongs to it.
    pub fn make(users: &str) -> Result<Namespaces, StepError> {
        let mut holder = Command::new("cat");
        holder.stdin(Stdio::piped()).stdout(Stdio::null());
        // SAFETY: between fork and exec it does nothing but this one call.
        unsafe {
            holder.pre_exec(|| {
                // SAFETY: the new process has one thread and shares no descriptors.
                unshare_unsafe(UnshareFlags::NEWUSER | UnshareFlags::NEWNET).map_err(io::Error::from)
            });
        }
        let namespaces = Namespaces(holder.spawn().step("create a user namespace")?);
        for map in ["uid_map", "gid_map"] {
            let path = format!("/proc/{}/{map}", namespaces.0.id());
            fs::write(&path, users).step(format_args!("write {path}"))?;
        }
        Ok(namespaces)
    }

    pub fn path(&self, kind: &str) -> PathBuf {
        format!("/proc/{}/ns/{kind}", self.0.id()).into()
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// mount_setattr(2); the same number on every architecture.
const MOUNT_SETATTR: c_long = 442;

const EMPTY_PATH: c_int = 0x1000;

const IDMAP: u64 = 0x0010_0000;

#[repr(C)]
#[derive(Default)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    users: u64,
}

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
}

/// Mounts the folder `source` at `target` so that files of user 0 belong to the first of `users`.
pub fn show(source: &Path, target: &Path, users: &File) -> Result<(), StepError> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, source, flags).step(format_args!("open {}", source.display()))?;
    shift(&tree, users).step(format_args!(
        "the file system of {} does not support mounts with other owners (idmapped mounts)",
        source.display()
    ))?;
    move_mount(&tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .step(format_args!("mount {}", target.display()))
}

/// Replaces the mounts at and below `target` by ones whose flags nobody can lift. The kernel locks them when it copies
/// a mount into a namespace of other users; crun binds it without such a copy.
/// The process must have one thread.
pub fn lock_flags(target: &Path) -> io::Result<()> {
    let mut holder = Command::new("cat");
    holder.stdin(Stdio::piped()).stdout(Stdio::null());
    // SAFETY: between fork and exec it makes this one call, and the new process shares no descriptors.
    unsafe { holder.pre_exec(|| unshare_unsafe(UnshareFlags::NEWUSER | UnshareFlags::NEWNS).map_err(io::Error::from)) };
    let holder = Namespaces(holder.spawn()?);
    let (own, folder) = (File::open("/proc/self/ns/mnt")?, File::open(".")?);
    move_into_link_name_space(File::open(holder.path("mnt"))?.as_fd(), Some(LinkNameSpaceType::Mount))?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, target, flags);
    move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::Mount))?;
    rustix::process::fchdir(folder)?;
    // The unmount would otherwise propagate to the inner mounts of the copy.
    mount_change(target, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    unmount(target, UnmountFlags::DETACH)?;
    Ok(move_mount(&tree?, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

pub(crate) fn shift(tree: &OwnedFd, users: &File) -> io::Result<()> {
    set_attributes(tree, MountAttributes { set: IDMAP, users: users.as_raw_fd() as u64, ..MountAttributes::default() })
}

/// Adds `flags` to a cloned mount, and keeps what is mounted on it from propagating to its source.
pub(super) fn restrict(tree: &OwnedFd, flags: MountAttrFlags) -> io::Result<()> {
    let propagation = MountPropagationFlags::DOWNSTREAM.bits().into();
    set_attributes(tree, MountAttributes { set: flags.bits().into(), propagation, ..MountAttributes::default() })
}

fn set_attributes(tree: &OwnedFd, attributes: MountAttributes) -> io::Result<()> {
    let (tree, size) = (tree.as_raw_fd(), size_of::<MountAttributes>());
    // SAFETY: descriptors, path and attributes live across the call, which writes to none of them.
    match unsafe { syscall(MOUNT_SETATTR, tree, c"".as_ptr(), EMPTY_PATH, &raw const attributes, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Becomes the first of the container's users, with all capabilities of root.
pub fn become_first(first: u32) -> rustix::io::Result<()> {
    rustix::thread::set_keep_capabilities(true)?;
    let (user, group) = (Uid::from_raw(first), Gid::from_raw(first));
    rustix::thread::set_thread_res_gid(group, group, group)?;
    rustix::thread::set_thread_res_uid(user, user, user)?;
    let mut rights = rustix::thread::capabilities(None)?;
    rights.effective = rights.permitted;
    rustix::thread::set_capabilities(None, rights)
}

/// Prepares this process for making a user namespace. The kernel copies these limits into it, where they hold for all its
/// users together with those of every other namespace that the node's root has made.
pub fn lift_shared_limits() {
    for resource in [Resource::Nproc, Resource::Memlock, Resource::Msgqueue, Resource::Sigpending] {
        // Only an agent with `CAP_SYS_RESOURCE` can.
        let _ = setrlimit(resource, Rlimit { current: None, maximum: None });
    }
}
