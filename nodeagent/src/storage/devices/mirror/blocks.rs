//! Reads the data file of a copy directly, bypassing DRBD, which would detach the disk at an unreadable block. Also
//! finds the container's files that given blocks belong to.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::{Damage, Extent};
use rustix::fs::{OFlags, SeekFrom, fcntl_setfl, seek};
use rustix::io::Errno;

use super::super::run;
use crate::storage::OWN;
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::{COPY, UPPER};

/// Maximum size of one read.
pub const BUFFER_BYTES: u64 = 1 << 20;
/// Time limit for debugfs, which reads all inodes. If it takes longer, the damage is reported without file names.
const DEBUGFS_WITHIN: Duration = Duration::from_secs(60);
/// Maximum length of a path in an alarm.
const PATH_BYTES: usize = 200;

/// A file that is opened with direct I/O, so that reads come from the disk and not from the page cache.
pub struct Blocks {
    file: File,
    buffer: Vec<u8>,
}

pub fn block_at(offset: u64) -> Extent {
    Extent { start: offset, end: offset + BLOCK_BYTES }
}

impl Blocks {
    pub fn open(path: &Path) -> io::Result<Blocks> {
        let file = File::options().read(true).write(true).open(path)?;
        // Some file systems have no direct I/O.
        let _ = fcntl_setfl(&file, OFlags::DIRECT);
        Ok(Blocks { file, buffer: vec![0; (BUFFER_BYTES + BLOCK_BYTES) as usize] })
    }

    /// Returns a slice of `buffer` that is `bytes` long. Its address is a multiple of the block size, as direct I/O
    /// demands.
    fn aligned(buffer: &mut [u8], bytes: u64) -> &mut [u8] {
        let first = buffer.as_ptr().align_offset(BLOCK_BYTES as usize);
        &mut buffer[first..first + bytes as usize]
    }

    /// Reads whole blocks, of at most [`BUFFER_BYTES`].
    pub fn read(&mut self, extent: Extent) -> io::Result<&[u8]> {
        let buffer = Blocks::aligned(&mut self.buffer, extent.end - extent.start);
        self.file.read_exact_at(buffer, extent.start)?;
        Ok(buffer)
    }

    /// Like [`Blocks::read`], but returns `None` if the disk cannot read a block of `extent`.
    pub fn try_read(&mut self, extent: Extent) -> io::Result<Option<&[u8]>> {
        match self.read(extent) {
            Ok(content) => Ok(Some(content)),
            Err(error) if is_bad_block(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes one block durably.
    pub fn write(&mut self, offset: u64, content: &[u8; BLOCK_BYTES as usize]) -> io::Result<()> {
        let buffer = Blocks::aligned(&mut self.buffer, BLOCK_BYTES);
        buffer.copy_from_slice(content);
        self.file.write_all_at(buffer, offset)?;
        self.file.sync_data()
    }

    /// Returns the allocated ranges of the file inside `within`, rounded to whole blocks. Stops when their total size
    /// reaches `bytes_max`.
    pub fn content(&self, within: Extent, bytes_max: u64) -> io::Result<Vec<Extent>> {
        let mut extents = Vec::new();
        let mut position = within.start;
        let mut bytes_left = bytes_max;
        while position < within.end && bytes_left > 0 {
            let data_at = match seek(&self.file, SeekFrom::Data(position)) {
                Ok(data_at) if data_at < within.end => data_at,
                // `NXIO` says that the rest of the file is a hole.
                Ok(_) | Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            // A hole may have been punched at `data_at` between the two seeks. `max` makes the loop advance even then.
            let hole_at = seek(&self.file, SeekFrom::Hole(data_at))?.max(data_at + 1);

            let start = data_at - data_at % BLOCK_BYTES;
            let end_max = within.end.min(start.saturating_add(bytes_left));
            let end = hole_at.next_multiple_of(BLOCK_BYTES).min(end_max);
            extents.push(Extent { start, end });
            bytes_left -= end - start;
            position = end;
        }
        Ok(extents)
    }
}

/// Whether `error` is one with which the kernel reports a failed read, a bad sector or a wrong checksum.
fn is_bad_block(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::NODATA | Errno::ILSEQ))
}

/// Returns the paths of the files that contain the blocks at `offsets`, at most [`Damage::FILES_MAX`]. A file that so
/// far exists only in the journal of ext4 is not found.
pub fn files_at(data: &Path, offsets: impl Iterator<Item = u64>) -> Vec<Arc<str>> {
    let blocks: Vec<String> = offsets.map(|offset| (offset / BLOCK_BYTES).to_string()).collect();
    let mut inodes = ask_debugfs(data, "icheck", &blocks);
    // If a block belongs to no file, debugfs prints a remark instead of an inode number.
    inodes.retain(|inode| inode.parse::<u64>().is_ok());
    inodes.sort_unstable();
    inodes.dedup();

    let paths = ask_debugfs(data, "ncheck", &inodes);
    paths.iter().take(Damage::FILES_MAX).map(|path| shown(path)).collect()
}

/// Runs the debugfs `command` for `numbers` on the ext4 image `data`. Returns the answers, or an empty list if debugfs
/// fails.
fn ask_debugfs(data: &Path, command: &str, numbers: &[String]) -> Vec<String> {
    if numbers.is_empty() {
        return Vec::new();
    }
    let request = format!("{command} {}", numbers.join(" "));
    let arguments = ["-cD", "-R", &request, &data.to_string_lossy()];
    let Ok(table) = run("debugfs", "e2fsprogs", &arguments, DEBUGFS_WITHIN) else { return Vec::new() };

    // The table has a heading, and then a number and its answer in each row.
    let rows = table.lines().skip(1).filter_map(|row| row.split_once('\t'));
    rows.map(|(_, answer)| answer.to_owned()).collect()
}

/// Returns a path of the volume as its container sees it, in quotes.
fn shown(path: &str) -> Arc<str> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let path = match &parts[..] {
        ["containers", _, OWN, UPPER | COPY | STORED, rest @ ..] => format!("/{}", rest.join("/")),
        ["containers", id, rest @ ..] if id.parse::<u64>().is_ok() => format!("/data/{}", rest.join("/")),
        _ => parts.join("/"),
    };
    // The path is escaped and shortened, because the container chooses its file names and they end up in an alarm.
    let escaped = path.escape_debug().to_string();
    format!("\"{}\"", &escaped[..escaped.floor_char_boundary(PATH_BYTES)]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_leaves_out_holes_and_ends_at_its_limit() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(64 << 20).expect("a sparse file");
        [8 << 20, 32 << 20]
            .into_iter()
            .for_each(|at| file.as_file().write_all_at(&vec![1; 2 << 20], at).expect("written"));
        let (blocks, all) = (Blocks::open(file.path()).expect("open"), Extent { start: 0, end: 1 << 40 });
        let mib = |most| {
            blocks.content(all, most).expect("read").iter().map(|it| (it.start >> 20, it.end >> 20)).collect::<Vec<_>>()
        };
        assert_eq!((mib(u64::MAX), mib(3 << 20)), (vec![(8, 10), (32, 34)], vec![(8, 10), (32, 33)]));
    }

    #[test]
    fn paths_are_those_of_the_container_and_stay_text() {
        assert_eq!(&*shown("/containers/7/.quorate/upper/etc/passwd"), "\"/etc/passwd\"");
        assert_eq!(&*shown("//containers/7/a\u{202e}\u{1b}b"), "\"/data/a\\u{202e}\\u{1b}b\"");
    }
}
