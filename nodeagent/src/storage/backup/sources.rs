//! Mounts the files of a container or a shared disk for reading: as they are now, as a clone of their image, or from a
//! snapshot of their device. Every image is opened through `fence`, so that an NFS server gives out no delegation.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use cluster::Epoch;
use rustix::fs::{OFlags, ioctl_ficlone};
use rustix::mount::{MountAttrFlags, UnmountFlags, unmount};
use serde::{Deserialize, Serialize};

use super::restic::remove;
use super::stage::Stage;
use super::{BackupError, Result};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::block::ext4::{self, Superblock};
use crate::storage::block::hold::{Holds, Mounted};
use crate::storage::block::{fence, image, loop_device};
use crate::storage::devices::layer::{BlockSnapshot, Layered};
use crate::storage::disks::namespace::Container;
use crate::storage::disks::snapshots;
use crate::storage::folder::layout::refresh;
use crate::storage::volume::last_start;
use crate::storage::{OWN, StorageError, claims};

/// Maximum size of a note. A backup keeps its notes in memory.
const NOTE_BYTES: u64 = 32 << 20;

/// The files of one container or shared disk, as a driver hands them out.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Source {
    /// The folder with its claim. That of a container also has its notes, and its files unless it has an image.
    pub(crate) folder: PathBuf,
    /// The path of its image, whether it has one or not. Empty for a device.
    pub(crate) image: PathBuf,
    /// A folder on the same storage for copies that are thrown away.
    pub(crate) scratch: PathBuf,
    /// Its image has multi-mount protection.
    pub(crate) protected: bool,
    /// `None` while nobody writes to it.
    pub live: Option<Live>,
    /// The volume in which it lies, if that can have a block snapshot.
    pub(crate) layered: Option<Layered>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Live {
    /// The mount point of the container's image in its starter, whether it has one or not.
    Volume(PathBuf),
    /// The file with [`Mounted`], and the container's first process.
    Disk { note: PathBuf, pid: i32 },
}

/// A source that is mounted in the stage.
pub struct View {
    pub top: PathBuf,
    /// It is a file system of its own, and not a volume with the agent's folder in it.
    pub is_block: bool,
}

impl View {
    pub fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.top)?).step("write its files")?)
    }

    /// Unmounts it, and returns when the kernel has written everything.
    pub fn close(self) -> Result<()> {
        Ok(unmount(&self.top, UnmountFlags::empty()).step("unmount a file system")?)
    }
}

impl Source {
    pub fn of_folder(folder: PathBuf) -> Source {
        Source { folder, ..Source::default() }
    }

    /// Mounts its files. Returns `None` for a container that has none yet.
    pub fn open(&self, stage: &Stage) -> Result<Option<View>> {
        let folder = || Ok(Some(View { top: stage.bind(&self.folder)?, is_block: false }));
        match &self.live {
            Some(Live::Volume(mount)) if is_mount_point(mount) => {
                Ok(Some(View { top: stage.bind(mount)?, is_block: true }))
            }
            Some(Live::Volume(_)) => folder(),
            Some(Live::Disk { note, pid }) => open_held(stage, note, *pid).map(Some),
            None => {
                [self.folder.parent(), Some(&self.folder), self.image.parent()].into_iter().flatten().for_each(refresh);
                match (self.image.try_exists()?, self.folder.try_exists()?) {
                    (true, _) => self.open_resting(stage).map(Some),
                    (false, true) => folder(),
                    (false, false) => Ok(None),
                }
            }
        }
    }

    fn open_resting(&self, stage: &Stage) -> Result<View> {
        let file = fence::read(&self.image).step(format_args!("open {}", self.image.display()))?;
        if Superblock::read(&file)?.closed {
            return mount(stage, &file, &["ro", "noload"]);
        }
        // Its newest files are in its journal, and replaying that writes.
        fence::await_quiescence(&self.image)?;
        self.clear()?;
        snapshots::copy(&self.image, &self.clone_path(), false, &Default::default())?;
        self.open_clone(stage)
    }

    /// Errs if it has been claimed under a later epoch or number than `epoch`.
    pub fn check_claim(&self, epoch: Epoch) -> Result<()> {
        match claims::newest(&self.folder).map_err(StorageError::from)? {
            Some(claim) if claim.epoch > epoch => Err(BackupError::Claimed),
            _ => Ok(()),
        }
    }

    /// Whether its storage can copy a file by sharing its blocks. Leaves an empty `scratch`.
    pub fn has_reflinks(&self) -> Result<bool> {
        if self.image.is_empty() {
            return Ok(false);
        }
        self.clear()?;
        Ok(has_reflinks(&self.scratch))
    }

    pub fn clone_path(&self) -> PathBuf {
        self.scratch.join("clone.img")
    }

    /// Clones its image to a new file, in one step of the file system. The clone is not on disk yet.
    pub fn clone_to(&self, path: &Path) -> Result<File> {
        let clone = fence::create(path).step(format_args!("create {}", path.display()))?;
        ioctl_ficlone(&clone, fence::read(&self.image)?).step(format_args!("clone {}", self.image.display()))?;
        Ok(clone)
    }

    /// Mounts the file at [`Source::clone_path`], and replays its journal.
    pub fn open_clone(&self, stage: &Stage) -> Result<View> {
        mount(stage, &open_for_writing(&self.clone_path())?, &["ro"])
    }

    /// Mounts its files as they are in a snapshot of its volume. Journals are replayed, which changes only the snapshot.
    pub fn open_snapshot(&self, stage: &Stage, snapshot: &BlockSnapshot, is_block: bool) -> Result<View> {
        let volume =
            attach(stage, &ext4::mount(&snapshot.device, &["noinit_itable"], MountAttrFlags::MOUNT_ATTR_NOATIME)?)?;
        let inside = |path: &Path| {
            let rest = self.layered.as_ref().and_then(|it| path.strip_prefix(&it.top).ok());
            rest.map(|rest| volume.top.join(rest))
                .ok_or_else(|| BackupError::Path(path.to_owned(), "is not in its volume"))
        };
        match is_block {
            true => mount(stage, &open_for_writing(&inside(&self.image)?)?, &["ro"]),
            false => Ok(View { top: inside(&self.folder)?, is_block }),
        }
    }

    /// Removes what this run or an earlier one has put into `scratch`.
    pub fn clear(&self) -> Result<()> {
        if self.scratch.is_empty() { Ok(()) } else { remove(&self.scratch) }
    }

    /// Copies the notes about the container's last start. A plain read would bring a delegation, and the next start
    /// writes these files.
    pub fn copy_notes(&self, to: &Path) -> Result<()> {
        let notes = self.folder.join(OWN).join(last_start::FOLDER);
        last_start::FILES.iter().try_for_each(|name| copy_note(&notes.join(name), &to.join(name)))
    }
}

/// Whether files can be copied by sharing their blocks. Creates the folder `scratch` for the test, and leaves it empty.
pub fn has_reflinks(scratch: &Path) -> bool {
    let probe = || {
        make_folder(scratch, 0o700)?;
        let [one, other] = ["one", "other"].map(|name| scratch.join(name));
        fence::create(&one)?.write_all_at(&[1; 4096], 0)?;
        let cloned = ioctl_ficlone(fence::create(&other)?, fence::read(&one)?);
        fs::remove_file(one).and(fs::remove_file(other)).map(|()| cloned.is_ok())
    };
    // A backup of a full storage must still work.
    probe().unwrap_or(false)
}

/// Copies a small file of the agent, if it exists.
pub fn copy_note(from: &Path, to: &Path) -> Result<()> {
    let source = match guard::nfs::open(from, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        source => source.step(format_args!("open {}", from.display()))?,
    };
    make_folder(to.parent().expect("it is in a folder"), 0o755)?;
    let mut copy = guard::nfs::open(to, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, 0o644)?;
    // Some of these files are mounted into the container, which decides their size and mode.
    if io::copy(&mut (&source).take(NOTE_BYTES), &mut copy)? == NOTE_BYTES {
        return Err(BackupError::Path(from.to_owned(), "is larger than 32 MiB"));
    }
    Ok(copy.set_permissions(fs::Permissions::from_mode(source.metadata()?.mode() & 0o777))?)
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    device(path).is_some_and(|own| path.parent().and_then(device) != Some(own))
}

/// Mounts the file system of a shared disk once more, because the container's mount shows other owners.
fn open_held(stage: &Stage, note: &Path, pid: i32) -> Result<View> {
    let mounted = Mounted::read(note)?.ok_or(BackupError::Claimed)?;
    // While this is open the kernel keeps the file system, so the mount below shares it and is no second one.
    let _held = Container::of(pid)?.top_of(mounted.number)?.ok_or(BackupError::Claimed)?;
    let (Holds::Loop { device, .. } | Holds::Device { path: device, .. }) = &mounted.holds;
    attach(stage, &ext4::mount(device, &[], MountAttrFlags::empty())?)
}

fn open_for_writing(image: &Path) -> Result<File> {
    Ok(guard::nfs::open(image, OFlags::RDWR | OFlags::DIRECT, 0).step(format_args!("open {}", image.display()))?)
}

fn mount(stage: &Stage, file: &File, options: &[&str]) -> Result<View> {
    let (_device, path) = loop_device::device_of(file).step("create a loop device")?;
    attach(stage, &ext4::mount(&path, options, MountAttrFlags::empty())?)
}

fn attach(stage: &Stage, tree: &OwnedFd) -> Result<View> {
    Ok(View { top: stage.attach(tree)?, is_block: true })
}

/// Makes a new image, calls `fill` with its top, and returns when everything is in the file.
pub fn fill_image<T>(stage: &Stage, new: &image::Image, fill: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    image::make(new).step(format_args!("create {}", new.file.display()))?;
    change_image(stage, new, fill)
}

/// Like [`fill_image`], but keeps an image that exists. Nobody else may have it.
pub fn change_image<T>(stage: &Stage, new: &image::Image, fill: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    if !new.file.try_exists()? {
        return fill_image(stage, new, fill);
    }
    image::await_unused(&image::real(&new.file)?, image::WRITTEN_WITHIN)?;
    let view = mount(stage, &open_for_writing(&new.file)?, &["errors=remount-ro"])?;
    // An unmount reports no failed write, and a sync does.
    let filled = fill(&view.top).and_then(|filled| view.sync().map(|()| filled));
    let closed = view.close();
    let filled = filled?;
    closed?;
    image::await_unused(&image::real(&new.file)?, image::WRITTEN_WITHIN)?;
    fence::return_delegation(&new.file);
    Ok(filled)
}
