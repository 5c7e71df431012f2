//! Reads the file of a copy beside DRBD, so that a block that cannot be read detaches nothing. Also names the files of the
//! container that blocks belong to.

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

pub const BUFFER_BYTES: u64 = 1 << 20;
/// Time limit of debugfs, which reads all inodes. After it, only the block is named.
const NAMED_WITHIN: Duration = Duration::from_secs(60);
/// Maximum length of a path in an alarm.
const PATH_BYTES: usize = 200;

/// A file with direct I/O. The page cache would hide what the disk has.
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

    /// Returns `None` if the disk cannot read it.
    pub fn try_read(&mut self, extent: Extent) -> io::Result<Option<&[u8]>> {
        match self.read(extent) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::NODATA | Errno::ILSEQ)) => {
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Writes one block durably.
    pub fn write(&mut self, offset: u64, content: &[u8; BLOCK_BYTES as usize]) -> io::Result<()> {
        let buffer = Blocks::aligned(&mut self.buffer, BLOCK_BYTES);
        buffer.copy_from_slice(content);
        self.file.write_all_at(buffer, offset).and_then(|()| self.file.sync_data())
    }

    /// Returns the parts of `within` that are no holes, up to `bytes_max` in all.
    pub fn content(&self, within: Extent, mut bytes_max: u64) -> io::Result<Vec<Extent>> {
        let (mut found, mut from) = (Vec::new(), within.start);
        while from < within.end && bytes_max > 0 {
            let first = match seek(&self.file, SeekFrom::Data(from)) {
                Ok(first) if first < within.end => first,
                Ok(_) | Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            let (start, hole) = (first - first % BLOCK_BYTES, seek(&self.file, SeekFrom::Hole(first))?);
            from =
                hole.max(first + 1).next_multiple_of(BLOCK_BYTES).min(within.end).min(start.saturating_add(bytes_max));
            bytes_max -= from - start;
            found.push(Extent { start, end: from });
        }
        Ok(found)
    }
}

/// Returns some of the files that have the blocks at `offsets`. A file that is only in the journal so far is not found.
pub fn files_at(data: &Path, offsets: impl Iterator<Item = u64>) -> Vec<Arc<str>> {
    let ask = |verb: &str, numbers: Vec<String>| {
        let request = format!("{verb} {}", numbers.join(" "));
        let arguments = ["-cD", "-R", &request, &data.to_string_lossy()];
        let said = (!numbers.is_empty()).then(|| run("debugfs", "e2fsprogs", &arguments, NAMED_WITHIN).ok()).flatten();
        let answer = |line: &str| Some(line.split_once('\t')?.1.to_owned());
        said.unwrap_or_default().lines().skip(1).filter_map(answer).collect::<Vec<_>>()
    };
    let mut inodes = ask("icheck", offsets.map(|offset| (offset / BLOCK_BYTES).to_string()).collect());
    inodes.retain(|inode| inode.parse::<u64>().is_ok());
    inodes.sort_unstable();
    inodes.dedup();
    ask("ncheck", inodes).iter().take(Damage::FILES_MAX).map(|path| shown(path)).collect()
}

/// Returns a path of the volume as its container sees it, in quotes.
fn shown(path: &str) -> Arc<str> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let path = match &parts[..] {
        ["containers", _, OWN, UPPER | COPY | STORED, rest @ ..] => format!("/{}", rest.join("/")),
        ["containers", id, rest @ ..] if id.parse::<u64>().is_ok() => format!("/data/{}", rest.join("/")),
        _ => parts.join("/"),
    };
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
