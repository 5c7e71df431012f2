//! Block devices with ext4, for the volumes of containers and for shared disks alike: takes a [`Source`] from its earlier
//! holders, and makes, repairs, grows and mounts its file system. This runs in a program of its own in a starter, which
//! may be killed at any time: a file system that is mounted nowhere yet goes with it.
//!
//! A source is an `image` file behind a `loop_device`, with a `fence` against late writes, or a whole `device`, which is
//! reserved on each of its `paths`, also on those that the `registrar` finds later. `ext4` and its `repair` are written once for both. A
//! `hold` lets any agent release the device, and `watch` notices a file system that has failed. The LUN of a storage
//! uses the same commands for its keys, and reads them back with `registrations`. `scsi` carries both.

pub mod image;
pub(super) mod fence;
pub(super) mod loop_device;
pub(super) mod mapper;
pub mod device;
pub(super) mod paths;
mod scsi;
pub(super) mod registrations;
pub mod registrar;
pub(super) mod ext4;
pub(super) mod repair;
pub(super) mod hold;
pub mod watch;

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::mount::MountAttrFlags;
use serde::{Deserialize, Serialize};

use self::ext4::{Format, Superblock};
use self::fence::Disk;
use self::hold::{Holds, Mounted};
use self::image::Image;
use self::watch::Watched;
use super::error::{DeviceError, Result, StorageError};
use crate::host::error::Step as _;
use crate::host::progress::Progress;

/// The journal is not replayed, because that would write.
const READ_ONLY: &[&str] = &["ro", "noload"];
/// A file system with errors takes no more writes, until its epoch ends and it is repaired.
const ON_DEVICE: &[&str] = &["errors=remount-ro"];
/// New data also reaches the storage within a second, so that little is left when a lease ends: the guard waits for it.
const ON_IMAGE: &[&str] = &["commit=1", "nodelalloc", "errors=remount-ro"];

/// The image or device that holds a file system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Source {
    Image(Image),
    /// `keys` are those of earlier holders, and end before this holder's. A new file system gets `uuid`.
    Device {
        path: PathBuf,
        keys: Range<u64>,
        uuid: u128,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Beside other readers. Nobody is shut out.
    Read,
    /// The file system must be there.
    Write,
    /// The file system is made if it is missing.
    Create,
    /// The file system must be there, and gets every repair that e2fsck offers.
    Repair,
}

impl From<cluster::VolumeAccess> for Access {
    fn from(access: cluster::VolumeAccess) -> Access {
        match access {
            cluster::VolumeAccess::Create | cluster::VolumeAccess::Seed => Access::Create,
            cluster::VolumeAccess::Open => Access::Write,
            cluster::VolumeAccess::Repair => Access::Repair,
        }
    }
}

pub struct Order<'a> {
    pub source: &'a Source,
    pub access: Access,
    pub attributes: MountAttrFlags,
    /// The file for [`Mounted`], unless the caller has a note of its own.
    pub hold: Option<&'a Path>,
    /// The file for [`Watched`].
    pub watched: &'a Path,
    pub progress: &'a Progress,
}

/// A source that this node has taken.
struct Taken<'a> {
    /// The block device.
    path: PathBuf,
    /// Reads the superblock past the cache of the block device.
    file: File,
    /// Keeps a loop device until it is mounted.
    _device: Option<File>,
    image: Option<&'a Image>,
}

/// Returns the file system of the source, mounted nowhere yet.
pub fn mount(order: &Order<'_>) -> Result<OwnedFd> {
    Ok(match order.source {
        Source::Image(image) => {
            let tree = take_image(order, image).and_then(|taken| mount_taken(order, &taken));
            tree.step(format_args!("image {}", image.file.display()))?
        }
        Source::Device { path, keys, uuid } => {
            let tree = take_device(order, path, keys, *uuid).and_then(|taken| mount_taken(order, &taken));
            tree.step(format_args!("device {}", path.display()))?
        }
    })
}

fn take_image<'a>(order: &Order<'_>, image: &'a Image) -> Result<Taken<'a>> {
    let Disk { file, device, path } = match order.access {
        Access::Read => {
            let file = fence::read(&image.file)?;
            let (device, path) = loop_device::device_of(&file).step("create a loop device")?;
            Disk { file, device, path }
        }
        access => image::take(image, access, order.progress)?,
    };
    if let Some(note) = order.hold {
        let (sequence, file) = (loop_device::sequence(&path), image.file.canonicalize()?);
        let holds = Holds::Loop { device: path.clone(), file, sequence };
        Mounted { number: device.metadata()?.rdev(), holds }.write(note)?;
    }
    Ok(Taken { path, file, _device: Some(device), image: Some(image) })
}

fn take_device(order: &Order<'_>, path: &Path, keys: &Range<u64>, uuid: u128) -> Result<Taken<'static>> {
    let note = |number, key, writes, keeps_key| {
        let mounted = Mounted { number, holds: Holds::Device { path: path.to_owned(), key, writes, keeps_key } };
        order.hold.map_or(Ok(()), |note| mounted.write(note))
    };
    if order.access == Access::Read {
        note(path.metadata()?.rdev(), None, BTreeMap::new(), false)?;
    } else {
        let number = device::number_of(path)?;
        if !device::is_unused(path)? {
            return Err(DeviceError::UsedHere.into());
        }
        // This program may be killed right after it has removed a key.
        let (writes, mut earlier) = (paths::all_writes(), device::EarlierKeys::default());
        note(number, Some(keys.end), writes.clone(), true)?;
        let reserved = device::reserve(path, keys.end, keys.clone(), &mut earlier);
        note(number, Some(keys.end), writes, earlier.were_there())?;
        reserved?;
        let is_unmounted = Superblock::find(&fence::read(path)?)?.is_some_and(|superblock| superblock.closed);
        if earlier.may_write_late(is_unmounted) {
            order.progress.waits_for("60 s to pass, because the array may still carry out writes of its last holder");
            std::thread::sleep(device::WRITES_END_WITHIN);
        }
    }
    // An earlier holder may have made the file system and written to it before the cluster heard of that.
    if order.access == Access::Create && Superblock::find(&fence::read(path)?)?.is_none_or(|found| found.uuid != uuid) {
        ext4::format(path, &Format { uuid: Some(uuid), ..Format::default() })?;
    }
    Ok(Taken { path: path.to_owned(), file: fence::read(path)?, _device: None, image: None })
}

fn mount_taken(order: &Order<'_>, taken: &Taken<'_>) -> Result<OwnedFd> {
    let superblock = Superblock::find(&taken.file)?;
    // An image has had a file system from its beginning, but a whole device may never have had one.
    if superblock.is_none() && (taken.image.is_none() || order.access == Access::Read) {
        return Err(StorageError::NoFileSystem);
    }
    if order.access == Access::Read {
        // Without its journal a file system is complete only after a clean unmount.
        return if superblock.is_some_and(|superblock| superblock.closed) {
            ext4::mount(&taken.path, READ_ONLY, order.attributes)
        } else {
            Err(StorageError::NotClosed)
        };
    }
    // The file system on a whole device may be the operator's, so it keeps its size.
    let bytes = taken.image.map(|_| taken.file.metadata()).transpose()?.map(|file| file.len());
    let growth = match (repair::prepare(&taken.path, order.access, bytes, order.progress), taken.image) {
        (failed @ Err(StorageError::Damaged(_)), Some(image)) if image.protected => {
            let file = image.file.display();
            failed.step(format_args!("if no other node has it mounted, run `tune2fs -f -E clear_mmp {file}`"))?
        }
        (prepared, _) => prepared?,
    };
    let options = match taken.image {
        Some(_) => {
            order.progress.waits_for("the mount of an image");
            loop_device::limit_unwritten(&taken.path);
            ON_IMAGE
        }
        None => ON_DEVICE,
    };
    let tree = repair::mount(&taken.path, options, order.attributes)?;
    Watched::note(order.watched, &taken.path, taken.image, order.progress)?;
    if let Some(blocks) = growth {
        ext4::grow(&tree, blocks).step("grow its file system")?;
    }
    Ok(tree)
}
