//! Tells whether the kernel and the file system beneath a mirror keep what was synced through a power cut. DRBD counts
//! on writes that a secondary has not flushed, so the file of a copy must obey the flag `S`.

use std::fs::File;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags};

use crate::host::mountinfo;

const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;

fn magic(path: &Path) -> Option<u32> {
    rustix::fs::statfs(path).ok().map(|found| found.f_type as u32)
}

pub fn is_btrfs(path: &Path) -> bool {
    magic(path) == Some(BTRFS)
}

/// Whether the file system is one whose files show the room of their uncompressed content.
pub fn is_known(path: &Path) -> bool {
    matches!(magic(path), Some(EXT4 | XFS | BTRFS))
}

/// Whether each write to the file is durable when it ends.
pub fn writes_through(path: &Path) -> bool {
    let has_flag = |file: File| ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::SYNC));
    is_known(path) && hazard(path).is_none() && File::open(path).is_ok_and(has_flag)
}

/// Returns the hazard of `folder`, which need not exist yet, with its remedy.
pub fn hazard(folder: &Path) -> Option<String> {
    let (path, mounts) = (folder.ancestors().find_map(|path| path.canonicalize().ok())?, mountinfo::own());
    let mount =
        mounts.iter().filter(|it| path.starts_with(&it.point)).max_by_key(|it| it.point.components().count())?;
    judge(&rustix::system::uname().release().to_string_lossy(), &mount.kind, &mount.file_system_options)
}

fn judge(kernel: &str, file_system: &str, options: &str) -> Option<String> {
    let unflushed = options.split(',').find(|option| matches!(*option, "nobarrier" | "barrier=0"));
    let is_old = kernel.split('.').next().and_then(|major| major.parse::<u32>().ok()).is_some_and(|major| major < 6);
    match (file_system, unflushed) {
        ("ext4" | "xfs" | "btrfs", Some(option)) => Some(format!("it is mounted with {option}; mount it without that")),
        ("ext4" | "xfs" | "btrfs", None) => is_old.then(|| {
            format!("loop devices of Linux {kernel} do not pass a sync on to the disk; install Linux 6.0 or later")
        }),
        _ => {
            Some(format!("{file_system} does not pass a sync on to the disk; put the directory on ext4, XFS or Btrfs"))
        }
    }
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
