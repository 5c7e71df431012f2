//! Gives free blocks of a mounted volume back to the disks, when [`decide::trims`] says so.
//!
//! Only free extents that begin in a range that the copy has allocated are trimmed. A trim of the whole file system would discard all its free
//! space after each mount, and DRBD would mark all of that for the next sync of a disconnected copy.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::Extent;
use decide::trims::{Extents, Pass};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::storage::block::ext4::{self, BLOCK_BYTES};

/// The size of a block group of ext4.
const GROUP_BYTES: u64 = 8 * BLOCK_BYTES * BLOCK_BYTES;

/// The sparse file beneath a volume.
pub struct ThinFile {
    pub path: PathBuf,
    /// Offsets of bad sectors. A hole in their place lets a sync go on.
    pub unreadable_blocks: Vec<u64>,
}

/// Continues `pass` on the file system at `top`, for about `limit`. Returns the new position, or `None` at the end, and the
/// bytes that were given back.
pub fn continue_pass(top: &Path, copy: &Path, pass: Pass, limit: Duration) -> io::Result<(Option<u64>, u64)> {
    let (top, copy, began) = (File::open(top)?, File::open(copy)?, Instant::now());
    if pass.position == 0 {
        // ext4 trims only blocks whose release is committed.
        top.sync_all()?;
    }
    // One call cannot be interrupted, so a piece has at most 128 holes.
    let (least_bytes, piece_bytes) = match pass.extents {
        Extents::Large => (1 << 20, 64 << 20),
        Extents::All => (BLOCK_BYTES, 1 << 20),
    };

    let allocated_bytes = || copy.metadata().map(|it| it.blocks() * 512);

    let (mut position, mut trimmed) = (pass.position, 0);
    // ext4 trims each free extent to its end, also beyond the piece. So seek again after each.
    while let Some(allocated) = next_allocated(&copy, position)? {
        // A group that was trimmed from its first block to its last is marked, and skipped in a pass over small extents.
        let group = allocated.start / GROUP_BYTES * GROUP_BYTES;
        let start = allocated.start.max(group + BLOCK_BYTES);
        position = allocated.end.min(start + piece_bytes).min(group + GROUP_BYTES);
        if position.saturating_sub(start) >= least_bytes {
            let before = allocated_bytes()?;
            ext4::trim(&top, Extent { start, end: position }, least_bytes)?;
            trimmed += before.saturating_sub(allocated_bytes()?);
        }
        if began.elapsed() >= limit {
            return Ok((Some(position), trimmed));
        }
    }
    Ok((None, trimmed))
}

/// Discards the block at `offset` if no file uses it. Returns whether it did.
pub fn discard_if_free(top: &Path, offset: u64) -> io::Result<bool> {
    let block = Extent { start: offset, end: offset + BLOCK_BYTES };
    Ok(ext4::trim(&File::open(top)?, block, BLOCK_BYTES)? > 0)
}

fn next_allocated(copy: &File, position: u64) -> io::Result<Option<Extent>> {
    let start = match seek(copy, SeekFrom::Data(position)) {
        Ok(start) => start,
        // The rest of the file is a hole.
        Err(Errno::NXIO) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let end = seek(copy, SeekFrom::Hole(start))?.max(start + BLOCK_BYTES);
    Ok(Some(Extent { start, end }))
}
