//! Snapshots of a disk's image, in `snapshots/` beside it. A copy gets its name only when it is complete, so the program
//! may be killed at any time.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom as Sparse, ioctl_ficlone, seek};
use rustix::io::Errno;

use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::block::fence;
use crate::storage::error::{Result, StorageError};
use crate::storage::room::{Reserve, Room};

fn snapshots(image: &Path) -> PathBuf {
    image.with_file_name("snapshots")
}

pub fn snapshot_of(image: &Path, number: u64) -> PathBuf {
    snapshots(image).join(format!("{number}.img"))
}

/// Replaces `to` by a copy of `from`. If `from` is being written to, only a reflink gives a copy of one moment.
pub fn copy(from: &Path, to: &Path, is_written_to: bool, room: &Room) -> Result<()> {
    let fresh = copy_beside(from, to, is_written_to, room)?;
    rename(&fresh, to)
}

/// Replaces `image` by a copy of `snapshot`, and makes what it replaces the snapshot `keeps_as`.
pub fn restore(snapshot: &Path, image: &Path, keeps_as: Option<u64>, room: &Room) -> Result<()> {
    if !snapshot.try_exists()? {
        return Err(StorageError::NothingKept);
    }
    let fresh = copy_beside(snapshot, image, false, room)?;
    // If an earlier run of this job has made the link, the image may be the restored one already.
    if let Some(kept) = keeps_as.map(|number| snapshot_of(image, number))
        && !kept.try_exists()?
    {
        missing_is_fine(fs::hard_link(image, &kept)).step("keep the present image")?;
        File::open(snapshots(image))?.sync_all()?;
    }
    rename(&fresh, image)
}

fn rename(fresh: &Path, to: &Path) -> Result<()> {
    fs::rename(fresh, to)?;
    Ok(File::open(to.with_file_name(""))?.sync_all()?)
}

/// Returns the path of a complete copy of `from`, in the folder of `to`.
fn copy_beside(from: &Path, to: &Path, is_written_to: bool, room: &Room) -> Result<PathBuf> {
    let source = fence::read(from).step(format_args!("open {}", from.display()))?;
    let (folder, fresh) = (to.parent().expect("it is in the folder of a disk"), to.with_extension("new"));
    make_folder(folder, 0o700)?;
    missing_is_fine(fs::remove_file(&fresh))?;
    let target = fence::create(&fresh)?;
    let write = || {
        match ioctl_ficlone(&target, &source) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::INVAL | Errno::NOTTY) if is_written_to => {
                return Err(StorageError::NoReflinks);
            }
            Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::INVAL | Errno::NOTTY) => {
                let reserve = room.admit(folder, source.metadata()?.blocks() * 512)?;
                copy_data(&source, &target, &reserve).step(format_args!("write {}", to.display()))?;
            }
            Err(error) => return Ok(Err(error).step(format_args!("write {}", to.display()))?),
        }
        Ok(target.sync_all().step(format_args!("write {}", to.display()))?)
    };
    // A part of a copy must not keep a full storage full.
    write().inspect_err(|_| drop(fs::remove_file(&fresh))).map(|()| fresh)
}

/// Copies everything but the holes.
fn copy_data(source: &File, target: &File, reserve: &Reserve) -> io::Result<()> {
    /// Bytes between two looks at the free space.
    const PIECE_BYTES: u64 = 8 << 20;
    /// Smallest run of zeros that becomes a hole, and the size of a write.
    const HOLE_BYTES: usize = 256 << 10;
    static ZEROS: [u8; HOLE_BYTES] = [0; HOLE_BYTES];
    target.set_len(source.metadata()?.len())?;
    let (mut end, mut piece) = (0, Vec::new());
    loop {
        let start = match seek(source, Sparse::Data(end)) {
            Err(Errno::NXIO) => return Ok(()),
            start => start?,
        };
        end = seek(source, Sparse::Hole(start))?.min(start + PIECE_BYTES);
        reserve.check().map_err(io::Error::other)?;
        piece.resize((end - start) as usize, 0);
        source.read_exact_at(&mut piece, start)?;
        // NFS before 4.2 does not say where the holes are.
        for (offset, block) in (start..).step_by(HOLE_BYTES).zip(piece.chunks(HOLE_BYTES)) {
            if *block != ZEROS[..block.len()] {
                target.write_all_at(block, offset)?;
            }
        }
    }
}

/// Removes every file among the snapshots but those of `keep`.
pub fn tidy(image: &Path, keep: &[u64]) -> io::Result<()> {
    let mut files = fs::read_dir(snapshots(image)).into_iter().flatten();
    files.try_for_each(|file| {
        let file = file?.path();
        if keep.iter().any(|number| file == snapshot_of(image, *number)) { Ok(()) } else { fs::remove_file(file) }
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_copy_has_the_same_bytes_and_holes_and_leftovers_go() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let image = folder.path().join("disk.img");
        let file = File::create(&image).expect("made");
        file.set_len(32 << 20).expect("sized");
        [0, 9 << 20].iter().for_each(|at| file.write_all_at(b"data", *at).expect("written"));
        for number in [1, 2] {
            copy(&image, &snapshot_of(&image, number), false, &Room::default()).expect("copied");
        }
        tidy(&image, &[2]).expect("tidied");
        assert!(!snapshot_of(&image, 1).exists());
        assert!(fs::read(snapshot_of(&image, 2)).expect("kept") == fs::read(&image).expect("read"));
        assert!(snapshot_of(&image, 2).metadata().expect("kept").blocks() < 16_384, "the holes are filled");
    }
}
