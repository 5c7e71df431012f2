//! Finds, creates, enlarges and removes the files of copies. A copy is a folder `VOLUME-BORN` with two sparse files: the
//! data, and DRBD's metadata. `BORN` is the version of the mirror that added the copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::VolumeId;
use decide::mirror::Content;
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_setflags};

use super::attach::open_loop_device;
use super::drbd::{self, Resource};
use super::{durability, metadata, orphans};
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::error::{Result, StorageError};

/// Room for the bitmap of the largest volume, and for the activity log.
const METADATA_BYTES: u64 = 257 << 20;

/// Returns the folder of each copy in `copies`, with its volume.
pub fn folders(copies: &Path) -> io::Result<Vec<(VolumeId, PathBuf)>> {
    let entries = match fs::read_dir(copies) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut folders = Vec::new();
    for entry in entries {
        let folder = entry?.path();
        if let Some(volume) = volume_of(&folder) {
            folders.push((volume, folder));
        }
    }
    Ok(folders)
}

fn volume_of(folder: &Path) -> Option<VolumeId> {
    let name = folder.file_name()?.to_str()?;
    let number = name.split('-').next()?;
    number.parse().ok().map(VolumeId)
}

/// Returns `BORN` from the name of `folder`: the version of the mirror that added the copy. Returns `None` for a copy
/// that was never finished.
pub fn born_of(folder: &Path) -> Option<u64> {
    let path = folder.to_string_lossy();
    let number = path.rsplit('-').next()?;
    number.parse().ok()
}

pub fn data_of(copies: &Path, volume: VolumeId, born: u64) -> PathBuf {
    copies.join(format!("{}-{born}", volume.0)).join("data")
}

/// Removes the files of every copy of `volume`.
pub fn remove(copies: &Path, volume: VolumeId) -> io::Result<()> {
    for (owner, folder) in folders(copies)? {
        if owner == volume {
            fs::remove_dir_all(folder)?;
        }
    }
    Ok(())
}

impl Resource {
    /// Enlarges the data file to the ordered size, and reserves disk space for the matching metadata.
    pub(super) fn enlarge_files(&self) -> Result<()> {
        let data = File::options().write(true).open(self.data())?;
        if data.metadata()?.len() < self.order.bytes {
            set_len_durably(&data, self.order.bytes).step("enlarge its file")?;
        }

        // Even on a full disk, DRBD must be able to mark blocks as out of sync. Its bitmap has one bit for each block.
        let metadata = File::options().write(true).open(self.metadata())?;
        let bitmap_bytes = self.order.bytes / BLOCK_BYTES / 8;
        let _ = fallocate(metadata, FallocateFlags::KEEP_SIZE, 0, bitmap_bytes + (1 << 20));
        Ok(())
    }

    /// Creates the data and metadata files, after removing the earlier copies of this volume.
    pub(super) fn create_files(&self, content: Content) -> Result<()> {
        self.remove_earlier_copies()?;

        // The folder gets its name only when it is complete, so that a crash cannot leave half a copy to be attached.
        let draft = self.copies.join(format!("{}-new", self.volume.0));
        make_folder(&draft, 0o700)?;
        self.create_data(&draft)?;
        create_sparse_file(&draft, "metadata", METADATA_BYTES)?;
        let (metadata, metadata_device) = open_loop_device(&draft.join("metadata"))?;
        self.write_first_metadata(content, &metadata, &metadata_device)?;
        metadata.sync_all()?;
        File::open(&draft)?.sync_all()?;

        let folder = self.data().with_file_name("");
        fs::rename(&draft, folder)?;
        // The folders above the copy may be new too.
        for parent in self.copies.ancestors().take(3) {
            File::open(parent)?.sync_all()?;
        }
        Ok(())
    }

    fn remove_earlier_copies(&self) -> Result<()> {
        for (volume, folder) in folders(&self.copies)? {
            // A copy that was added later than this one is kept. After a recovery the log may not know of it, although
            // it may have the newest data.
            let is_later = born_of(&folder).is_some_and(|born| born > self.born());
            if volume == self.volume && !is_later {
                fs::remove_dir_all(folder)?;
            }
        }
        Ok(())
    }

    /// Makes the file `data` in `draft`: an empty one, or a hard link to the data that is adopted from another cluster.
    fn create_data(&self, draft: &Path) -> Result<()> {
        let data = draft.join("data");
        // An earlier attempt may have left a hard link to adopted data. Creating the file over that link would truncate
        // the adopted data.
        missing_is_fine(fs::remove_file(&data))?;
        let adopted_folder = self.order.own.as_ref().map_or("", |own| &*own.adopts);
        if adopted_folder.is_empty() {
            return create_sparse_file(draft, "data", self.order.bytes);
        }

        let adopted_data = orphans::top_of(draft).join(adopted_folder).join("data");
        fs::hard_link(&adopted_data, &data).step(format_args!("adopt {}", adopted_data.display()))?;
        // A third link means that another volume has adopted the same data. Both would write to one file.
        if adopted_data.metadata()?.nlink() != 2 {
            fs::remove_file(&data)?;
            return Err(StorageError::OwnCluster(adopted_data));
        }
        Ok(())
    }

    /// Formats the metadata on its loop device. Where possible, sets an initial state that spares DRBD a sync of the
    /// whole volume.
    fn write_first_metadata(&self, content: Content, device: &File, device_path: &Path) -> Result<()> {
        self.drbdmeta(device_path, &["create-md"])?;
        match (content, &self.order.seed) {
            (Content::Zeros, _) => {
                // The two initial copies of a volume compute the same generation, so DRBD treats them as equal. The
                // highest bit is set so that the generation is never zero. The lowest bit is cleared, because DRBD uses
                // it to mark a primary.
                let digest = cluster::model::digest::of(&(self.volume, self.minor)) as u64;
                let generation = (digest | (1 << 63)) & !1;
                self.restore_metadata(device_path, &metadata::of_zeros(generation, self.order.bytes))?;
            }
            // With a seed, DRBD sends only the blocks that the source has allocated.
            (Content::None, Some(seed)) => {
                if let Some(text) = metadata::of_seed(seed, self.order.bytes) {
                    self.restore_metadata(device_path, &text)?;
                }
                metadata::mark(device, &seed.extents, self.order.bytes).step("write its bitmap")?;
            }
            (Content::None, None) => {}
        }
        Ok(())
    }

    fn restore_metadata(&self, device: &Path, text: &str) -> Result<()> {
        let file = self.directory.join("seed");
        fs::write(&file, text)?;
        self.drbdmeta(device, &["restore-md", &file.to_string_lossy()])
    }

    fn drbdmeta(&self, device: &Path, command: &[&str]) -> Result<()> {
        let minor = self.minor.to_string();
        let device = device.to_string_lossy();
        let mut arguments = vec!["--force", &minor, "v08", &device, "flex-external"];
        arguments.extend(command);
        drbd::run_program("drbdmeta", &arguments)?;
        Ok(())
    }
}

fn create_sparse_file(folder: &Path, name: &str, bytes: u64) -> Result<()> {
    let file = File::create(folder.join(name))?;
    // `NOCOW` turns off the checksums of Btrfs. If a buffer changed while it was being written, the checksum would be
    // wrong, and the block could not be read.
    if durability::is_btrfs(folder) {
        ioctl_setflags(&file, IFlags::NOCOW)?;
    }
    Ok(set_len_durably(&file, bytes)?)
}

fn set_len_durably(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)?;
    file.sync_all()
}
