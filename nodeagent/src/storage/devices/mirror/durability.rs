//! Checks whether synced writes survive a power cut, given the kernel and the file system beneath a mirror. DRBD counts
//! a write as stored before the secondary has flushed it. So the data file of a copy must obey the file attribute `S`
//! (synchronous writes).

use std::fs::File;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags};

use crate::host::mountinfo;

/// The type numbers that `statfs` returns for the file systems that obey the attribute `S`.
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;

fn magic(path: &Path) -> Option<u32> {
    rustix::fs::statfs(path).ok().map(|file_system| file_system.f_type as u32)
}

pub fn is_btrfs(path: &Path) -> bool {
    magic(path) == Some(BTRFS)
}

/// Whether `path` is on ext4, XFS or Btrfs. These report the allocated size of a file without any compression.
pub fn is_known(path: &Path) -> bool {
    matches!(magic(path), Some(EXT4 | XFS | BTRFS))
}

/// Whether each write to the file is durable when it ends.
pub fn writes_through(path: &Path) -> bool {
    // The attribute has no effect if a sync does not reach the disk.
    if !is_known(path) || hazard(path).is_some() {
        return false;
    }
    let Ok(file) = File::open(path) else { return false };
    ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::SYNC))
}

/// Returns the reason why a power cut may lose synced writes in `folder`, and the remedy. Returns `None` if no such
/// hazard is found.
pub fn hazard(folder: &Path) -> Option<String> {
    // The folder need not exist yet. It will be on the file system of its nearest ancestor that does.
    let path = folder.ancestors().find_map(|ancestor| ancestor.canonicalize().ok())?;
    let mounts = mountinfo::own();
    let mounts_above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    let innermost = mounts_above.max_by_key(|mount| mount.point.components().count())?;
    let system = rustix::system::uname();
    judge(&system.release().to_string_lossy(), &innermost.kind, &innermost.file_system_options)
}

/// Returns the hazard of a file system with these mount `options` under the `kernel` release.
fn judge(kernel: &str, file_system: &str, options: &str) -> Option<String> {
    if !matches!(file_system, "ext4" | "xfs" | "btrfs") {
        return Some(format!(
            "{file_system} does not pass a sync on to the disk; put the directory on ext4, XFS or Btrfs"
        ));
    }
    if let Some(option) = options.split(',').find(|option| matches!(*option, "nobarrier" | "barrier=0")) {
        return Some(format!("it is mounted with {option}; mount it without that"));
    }
    let major_version = kernel.split('.').next().unwrap_or_default();
    if major_version.parse::<u32>().is_ok_and(|major| major < 6) {
        return Some(format!(
            "loop devices of Linux {kernel} do not pass a sync on to the disk; install Linux 6.0 or later"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::judge;

    #[test]
    fn old_kernels_other_file_systems_and_mounts_without_flushes_are_hazards() {
        assert_eq!([judge("6.1.0-28-amd64", "ext4", "rw"), judge("10.0", "btrfs", "rw,ssd")], [None, None]);
        for (kernel, kind, options, says) in [
            ("5.15.0-91-generic", "xfs", "rw", "Linux 6.0 or later"),
            ("6.12.4", "zfs", "rw", "zfs does not"),
            ("6.12.4", "tmpfs", "rw", "tmpfs does not"),
            ("6.12.4", "ext4", "rw,nobarrier", "with nobarrier"),
        ] {
            assert!(judge(kernel, kind, options).is_some_and(|text| text.contains(says)), "{says}");
        }
    }
}
