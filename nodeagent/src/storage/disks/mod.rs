//! Shared disks on this node. The holder's file system is mounted in the mount namespace of its container and nowhere
//! else, so it ends with that container's last process. The kernel may write for a moment longer, so a disk counts as
//! let go only when its loop device is gone, or its device can be opened exclusively.
//!
//! `program` mounts, unmounts and copies, with `namespace` and `snapshots`. `state_files` are what a container sees.

pub(super) mod snapshots;
pub(super) mod namespace;
pub mod program;
pub mod state_files;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cluster::DiskId;

use super::block::hold::{Holds, Mounted};
use super::block::image::WRITTEN_WITHIN;
use super::error::{Result, StorageError};
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::host::mountinfo;

/// Extension of the files with a [`Mounted`].
const MOUNTED: &str = "mounted";

/// Returns the folder with the notes and logs of the disks of the workload whose cgroup is `leaf`.
pub fn notes(run_dir: &Path, leaf: &str) -> PathBuf {
    run_dir.join("disks").join(leaf)
}

pub fn note_of(run_dir: &Path, leaf: &str, disk: DiskId) -> PathBuf {
    notes(run_dir, leaf).join(format!("{}.{MOUNTED}", disk.0))
}

/// Returns the disks that the process `pid` of a workload sees: each with its device number, and a path that leads to it
/// unless the container has covered it.
pub fn mounted(run_dir: &Path, leaf: &str, pid: u32) -> Vec<(DiskId, u64, PathBuf)> {
    let Ok(files) = fs::read_dir(notes(run_dir, leaf)) else { return Vec::new() };
    let mounts = mountinfo::of(pid).unwrap_or_default();
    let found = |note: PathBuf| {
        let disk = DiskId(note.file_name()?.to_str()?.strip_suffix(MOUNTED)?.strip_suffix('.')?.parse().ok()?);
        let device = Mounted::read(&note).ok()??.number;
        let point = mounts.iter().find(|mount| mount.device == device)?.point.strip_prefix("/").ok()?;
        Some((disk, device, Path::new(&format!("/proc/{pid}/root")).join(point)))
    };
    files.flatten().filter_map(|file| found(file.path())).collect()
}

/// Waits until this node has let go of every disk of a workload that has ended, and removes its files. Errs if that
/// takes too long. Succeeds at once without disks.
pub(super) fn release(run_dir: &Path, leaf: &str) -> Result<()> {
    let folder = notes(run_dir, leaf);
    let end = || -> Result<()> {
        for note in fs::read_dir(&folder)? {
            let note = note?.path();
            if note.extension().is_some_and(|extension| extension == MOUNTED)
                && let Some(mounted) = Mounted::read(&note)?
                && !mounted.end(&note, WRITTEN_WITHIN)?
            {
                let (Holds::Loop { device: path, .. } | Holds::Device { path, .. }) = &mounted.holds;
                return Err(StorageError::DeviceInUse { device: path.clone(), seconds: WRITTEN_WITHIN.as_secs() });
            }
        }
        missing_is_fine(fs::remove_dir_all(state_files::folder(run_dir, leaf)))?;
        Ok(fs::remove_dir_all(&folder)?)
    };
    if folder.try_exists().step(format_args!("check {}", folder.display()))? {
        end().step("release its shared disks")?;
    }
    Ok(())
}

/// Lets go of the disks of all workloads but those in `known`. Call this while nothing is being started.
pub(super) fn sweep(run_dir: &Path, known: &BTreeSet<String>) -> Result<()> {
    let all = fs::read_dir(notes(run_dir, "")).into_iter().flatten().flatten();
    let mut leaves = all.filter_map(|folder| folder.file_name().into_string().ok());
    leaves.try_for_each(|leaf| if known.contains(&leaf) { Ok(()) } else { release(run_dir, &leaf) })
}
