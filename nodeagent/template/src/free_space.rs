//! Checks free space: an import that would fill its storage is refused, if possible before it begins, and at the latest before
//! the file that would not fit.

use std::path::Path;

use rustix::fs::{OFlags, StatVfs, fstatvfs};
use rustix::io::Errno;

use crate::error::ImportError;
use crate::policy::Limits;

/// Bytes to write between two checks. A check is one system call.
pub const LOOK_EVERY: u64 = 64 << 20;

impl Limits {
    /// Returns the space that a copy leaves free for containers, on a file system of that size.
    pub fn spare(&self, bytes_total: u64) -> u64 {
        (bytes_total / 100).saturating_mul(self.spare_percent).min(self.spare_max)
    }
}

/// Errs with [`ImportError::NoRoom`] if `needed` more bytes would leave less free space than `limits` ask for.
pub fn ensure(folder: &Path, needed: u64, limits: &Limits) -> Result<(), ImportError> {
    let look = || {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        fstatvfs(rustix::fs::open(folder, flags, rustix::fs::Mode::empty())?)
    };
    let found = look().map_err(|errno: Errno| ImportError::io("check free space in", folder)(errno.into()))?;
    fits(&found, needed, limits)
}

/// The same check for a file system whose status is known. One that does not tell its size passes, as some network mounts.
pub fn fits(found: &StatVfs, needed: u64, limits: &Limits) -> Result<(), ImportError> {
    if found.f_blocks == 0 {
        return Ok(());
    }
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let free = bytes(found.f_bavail);
    let spare = limits.spare(bytes(found.f_blocks));
    if free.saturating_sub(needed) < spare || needed > free {
        return Err(ImportError::NoRoom { needed, free, spare });
    }
    Ok(())
}
