//! Image files, each with a file system of its own: for shares that cannot hold an overlay, for containers with a disk limit,
//! and for shared disks.
//!
//! An image must never be mounted twice, because each kernel would overwrite the other's data. A mount disappears with the last
//! process of its container, but only after the kernel has written everything. So a container counts as stopped only when no
//! loop device of this node uses its image (`release`), or when the storage refuses its late writes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::Epoch;
use serde::{Deserialize, Serialize};

use super::ext4::{self, Format, MKFS, Seen};
use super::fence::{self, Disk};
use super::{Access, loop_device};
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::host::programs;
use crate::host::progress::{self, Progress};
use crate::storage::error::{Result, StorageError};

/// Time limit for the kernel to write what the last process left.
pub(crate) const WRITTEN_WITHIN: Duration = Duration::from_secs(20);
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// The image of a volume or a shared disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub file: PathBuf,
    /// The size. An image grows to it and never shrinks.
    pub bytes: u64,
    /// Whether ext4 itself refuses to be mounted twice (`mmp`). That delays a start after a crash by some seconds.
    pub protected: bool,
    /// The epoch that takes it, and the folder with its claim.
    pub epoch: Epoch,
    pub claimed: PathBuf,
    /// The storage refuses late writes of this node.
    pub is_fenced: bool,
}

impl Image {
    /// Describes an image that no epoch has claimed.
    pub fn plain(file: PathBuf, bytes: u64) -> Image {
        Image { claimed: file.with_file_name(""), file, bytes, protected: false, epoch: Epoch(0), is_fenced: false }
    }
}

/// Errs with the reason if this node cannot mount images.
pub fn possible() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Err(StorageError::NotRoot);
    }
    loop_device::control().step("it has no loop devices")?;
    programs::find(MKFS).map(drop).ok_or(StorageError::ToolMissing(MKFS))
}

/// Takes the image from its earlier holders, and enlarges the file to its size.
pub(super) fn take(image: &Image, access: Access, progress: &Progress) -> Result<Disk> {
    progress.waits_for("its own kernel to release the image after an earlier epoch");
    await_unused(&real(&image.file)?, WRITTEN_WITHIN)?;
    progress.waits_for(progress::SERVER);
    // The rename of a restore that was cut off may still arrive, and must find nothing to put in the image's place.
    missing_is_fine(fs::remove_file(image.file.with_extension("new")))?;
    match fence::owner(&image.file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Err(_) if access == Access::Create => make(image).step("create it")?,
        Err(_) => return Err(StorageError::ImageMissing),
        Ok(_) => {}
    }
    let disk = fence::take(image, progress)?;
    if disk.file.metadata()?.len() < image.bytes {
        disk.file.set_len(image.bytes).and_then(|()| loop_device::follow_size(&disk.device)).step("enlarge it")?;
    }
    Ok(disk)
}

/// Creates the image as a sparse file, which takes up space as data is written. It gets its name only when it is complete.
pub(crate) fn make(image: &Image) -> Result<()> {
    let fresh = image.file.with_extension("new");
    missing_is_fine(fs::remove_file(&fresh))?;
    let file = fence::create(&fresh)?;
    file.set_len(image.bytes)?;
    ext4::format(&fresh, &Format { protected: image.protected, grows_from: Some(image.bytes), ..Format::default() })?;
    file.sync_all()?;
    // Never replace an image: a share may report a missing file that exists.
    match fs::hard_link(&fresh, &image.file) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
        _ => fs::remove_file(&fresh)?,
    }
    Ok(File::open(image.file.parent().expect("it is in a folder"))?.sync_all()?)
}

/// Links the workload whose cgroup is `leaf` to the image of its volume, before that is mounted. With the link any agent can
/// release the image without asking the storage, which may hang.
pub(crate) fn note_holder(run_dir: &Path, leaf: &str, image: &Image) -> io::Result<()> {
    fs::create_dir_all(link(run_dir, ""))?;
    missing_is_fine(fs::remove_file(link(run_dir, leaf)))?;
    symlink(real(&image.file)?, link(run_dir, leaf))
}

fn link(run_dir: &Path, leaf: &str) -> PathBuf {
    run_dir.join("images").join(leaf)
}

/// Returns the cgroups of the workloads that have a link.
pub(crate) fn holders(run_dir: &Path) -> Result<Vec<String>> {
    let folder = run_dir.join("images");
    let names = |links: fs::ReadDir| links.map(|link| Ok(link?.file_name().to_string_lossy().into_owned())).collect();
    match fs::read_dir(&folder).and_then(names) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(listed.step(format_args!("list {}", folder.display()))?),
    }
}

/// Waits until this node has written everything to the image of a workload. Succeeds at once without an image.
pub(crate) fn release(run_dir: &Path, leaf: &str) -> Result<()> {
    let link = link(run_dir, leaf);
    let image = match fs::read_link(&link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.step(format_args!("read {}", link.display()))?,
    };
    await_unused(&image, WRITTEN_WITHIN).step(format_args!("release {}", image.display()))?;
    Ok(fs::remove_file(&link).step(format_args!("remove {}", link.display()))?)
}

pub(crate) fn is_held(run_dir: &Path, leaf: &str) -> bool {
    fs::read_link(link(run_dir, leaf)).is_ok_and(|image| await_unused(&image, Duration::ZERO).is_err())
}

/// Waits until nobody writes to `image`, and returns its state. `None` if there is no such file.
pub(crate) fn at_rest(image: &Path) -> Result<Option<Seen>> {
    if !image.exists() {
        return Ok(None);
    }
    await_unused(&real(image)?, WRITTEN_WITHIN)?;
    fence::quiesce(image)?;
    Ok(Some(Seen::look(image)?))
}

/// Returns the path as the kernel shows it, without symbolic links. The folder must exist.
pub(crate) fn real(image: &Path) -> io::Result<PathBuf> {
    let folder = image.parent().expect("it is in a folder").canonicalize()?;
    Ok(folder.join(image.file_name().unwrap_or_default()))
}

/// Waits until no loop device uses `image`. The path must have no symbolic links.
pub(crate) fn await_unused(image: &Path, patience: Duration) -> Result<()> {
    let until = Instant::now() + patience;
    while let Some(device) = loop_device::holder_of(image)? {
        if Instant::now() >= until {
            return Err(StorageError::ImageInUse { device, seconds: patience.as_secs() });
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::ext4::Superblock;
    use super::*;

    #[test]
    fn image_is_made_whole_or_not_at_all() {
        let area = tempfile::tempdir().expect("temporary folder");
        let image = |bytes| Image::plain(area.path().join("area.img"), bytes);
        assert!(make(&image(4096)).is_err(), "too small for a file system");
        assert!(!area.path().join("area.img").exists());
        make(&image(64 << 20)).expect("made, whatever an earlier try left");
        let found = Superblock::read(&File::open(area.path().join("area.img")).expect("there")).expect("a file system");
        assert!(found.closed && found.blocks * found.block_bytes == 64 << 20, "{found:?}");
        fence::quiesce(&area.path().join("area.img")).expect("nobody has it");
    }

    /// Checks the three feature fields of the superblock. Newer versions of mke2fs enable more by default.
    #[test]
    fn image_has_only_features_that_older_nodes_can_check() {
        let area = tempfile::tempdir().expect("temporary folder");
        let image = Image { protected: true, ..Image::plain(area.path().join("area.img"), 64 << 20) };
        make(&image).expect("made");
        let bytes = fs::read(&image.file).expect("read");
        let features = [0x45c, 0x460, 0x464].map(|at| u32::from_le_bytes(bytes[at..][..4].try_into().expect("four")));
        assert_eq!(features, [0x3c, 0x3c2, 0x46b], "{features:x?}");
    }
}
