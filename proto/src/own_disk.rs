//! Tells when the disk of a member or an agent is nearly full, so that both raise their alarm at the same point.

use std::path::Path;

/// A disk is low below this share of its bytes or inodes.
const FREE_SHARE: u64 = 20;
/// A disk with this much room is not low, however large it is.
const AMPLE_BYTES: u64 = 1 << 30;
const AMPLE_INODES: u64 = 10_000;

/// Whether the file system of `folder` is low. One that `was_low` needs twice the room, so that its alarm does not flap.
pub fn is_low(folder: &Path, was_low: bool) -> bool {
    let Ok(room) = rustix::fs::statvfs(folder) else { return was_low };
    let margin = if was_low { 2 } else { 1 };
    let lacks = |free: u64, total: u64, ample: u64| free < margin * ample.min(total / FREE_SHARE);
    let bytes = |blocks: u64| blocks.saturating_mul(room.f_frsize);
    lacks(bytes(room.f_bavail), bytes(room.f_blocks), AMPLE_BYTES) || lacks(room.f_favail, room.f_files, AMPLE_INODES)
}
