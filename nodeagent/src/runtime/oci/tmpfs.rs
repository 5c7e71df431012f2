//! The sizes of a container's file systems in memory, which follow its memory.
//! `quorate-agent resize-tmpfs` changes them in a running container. It runs in the starter, whose pids it is given.

use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, fstatfs, open, openat2};
use rustix::mount::{FsPickFlags, fsconfig_reconfigure, fsconfig_set_string, fspick};
use serde::{Deserialize, Serialize};

use crate::host::mountinfo;

/// Mount points, and their percent of the memory, as on a machine with systemd.
pub(super) const SHM: (&str, u64) = ("/dev/shm", 50);
pub(super) const RUN: (&str, u64) = ("/run", 20);
/// TMPFS_MAGIC of linux/magic.h.
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

#[derive(Serialize, Deserialize)]
pub struct TmpfsPlan {
    /// The container's first process.
    pub(super) pid: i32,
    pub(super) memory_bytes: u64,
}

/// Returns the value of the option `size`. Without a limit it is that part of the node's memory.
pub(super) fn size(percent: u64, memory_bytes: u64) -> String {
    match memory_bytes {
        0 => format!("{percent}%"),
        bytes => format!("{}k", (bytes >> 10) * percent / 100),
    }
}

/// Tries both, because one that holds more than its new size keeps the old one.
pub fn resize(plan: &TmpfsPlan) -> Result<()> {
    let resize = |(path, percent): (&str, u64)| {
        let size = size(percent, plan.memory_bytes);
        resize_one(plan.pid, path, &size).with_context(|| format!("give {path} the size {size}"))
    };
    [SHM, RUN].map(resize).into_iter().collect()
}

fn resize_one(pid: i32, path: &str, size: &str) -> Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = open(format!("/proc/{pid}/root"), flags, Mode::empty())?;
    let folder = openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS)?;
    // The container's root may have mounted something else there, even a file system of the node.
    let device = fstat(&folder)?.st_dev;
    if mountinfo::of("self")?.iter().any(|mount| mount.device == device) || fstatfs(&folder)?.f_type != TMPFS {
        return Ok(());
    }
    let settings = fspick(&folder, "", FsPickFlags::FSPICK_CLOEXEC | FsPickFlags::FSPICK_EMPTY_PATH)?;
    fsconfig_set_string(&settings, "size", size)?;
    Ok(fsconfig_reconfigure(&settings)?)
}
