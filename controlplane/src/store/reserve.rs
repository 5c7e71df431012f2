//! A file that keeps room free for the member. It is removed when something else has filled the disk, so that the log can
//! still take the commands that make room, and it returns by itself.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Holds a snapshot of a large cluster, or days of an ordinary log.
const RESERVE_BYTES: u64 = 64 << 20;
/// The reserve is released below this much free room, and made again above that much.
const LOW_BYTES: u64 = 16 << 20;
const AMPLE_BYTES: u64 = 3 * RESERVE_BYTES;

/// Makes or releases the reserve in `data_dir`, as the free room requires.
pub fn adjust(data_dir: &Path) -> io::Result<()> {
    let (room, file) = (statvfs(data_dir)?, data_dir.join("reserve"));
    match (room.f_bavail.saturating_mul(room.f_frsize), file.try_exists()?) {
        (..LOW_BYTES, true) => {
            tracing::warn!(folder = %data_dir.display(), "the disk is full, so the reserve is in use; free up space");
            fs::remove_file(file)
        }
        (AMPLE_BYTES.., false) => Ok(fallocate(File::create(file)?, FallocateFlags::KEEP_SIZE, 0, RESERVE_BYTES)?),
        _ => Ok(()),
    }
}
