//! Carries out the owner fence of `decide::fence` on an image file, and probes whether a storage obeys it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::{Epoch, LateWrites};
use decide::fence::{self, Fence, ROOT};
use guard::nfs;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, statx};
use rustix::io::Errno;

use super::ext4::{QuiescenceCheck, Seen};
use super::image::{Image, LOOK_AGAIN, WRITTEN_WITHIN};
use super::loop_device;
use crate::host::error::Step as _;
use crate::host::progress::{self, Progress};
use crate::storage::claims;
use crate::storage::error::{Result, StorageError};

/// File systems on the disks or in the memory of one machine, as statfs(2) numbers them: ext4, XFS, Btrfs, tmpfs, ZFS,
/// F2FS, bcachefs, overlay.
const OF_ONE_MACHINE: [u32; 8] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e, 0x794c_7630];
/// Pause before the probe's second late write. A client whose write was refused may open the file anew meanwhile.
const PROBE_PAUSE: Duration = Duration::from_millis(300);

/// An image as a disk of this machine. The device goes with its last user.
pub struct Disk {
    pub file: File,
    pub device: File,
    pub path: PathBuf,
}

/// Takes the image for the epoch that it names. That epoch's claim must be in `claimed`.
pub fn take(image: &Image, progress: &Progress) -> Result<Disk> {
    progress.waits_for(progress::SERVER);
    let fence = if image.is_fenced { Fence::Works } else { Fence::Missing };
    fence::take(&Taken { image, progress }, image.epoch, fence)
}

struct Taken<'a> {
    image: &'a Image,
    progress: &'a Progress,
}

impl fence::Image for Taken<'_> {
    type Disk = Disk;
    type Error = StorageError;

    fn owner(&self) -> Result<u32> {
        let owner = owner(&self.image.file).step("read its owner")?;
        // Only holders behind the fence are known to have declined a delegation.
        if owner != fence::owner_of(Epoch(self.image.epoch.0.saturating_sub(1))) {
            return_delegation(&self.image.file);
        }
        Ok(owner)
    }

    fn set_owner(&self, user: u32) -> Result<()> {
        lchown(&self.image.file, Some(user), None).step("change its owner")?;
        // Others than the owner must not write, whatever an archive or an operator has set.
        Ok(rustix::fs::chmod(&self.image.file, Mode::from_raw_mode(0o600)).step("change its mode")?)
    }

    fn check_claim(&self, epoch: Epoch) -> Result<()> {
        let newest = claims::newest(&self.image.claimed)?.map_or(epoch, |claim| claim.epoch);
        if newest <= epoch { Ok(()) } else { Err(StorageError::ClaimedMeanwhile(newest)) }
    }

    fn await_quiescence(&self) -> Result<()> {
        self.progress.waits_for("its last node to stop writing to its image");
        await_quiescence(&self.image.file)
    }

    fn open_as(&self, user: u32) -> Result<Disk> {
        self.progress.waits_for(progress::SERVER);
        let file = open_as(&self.image.file, user)?;
        let (device, path) = loop_device::device_of(&file).step("create a loop device")?;
        Ok(Disk { file, device, path })
    }

    fn forbid_discards(&self, disk: &Disk) -> Result<()> {
        Ok(loop_device::forbid_discards(&disk.path)
            .step(format_args!("switch discards of {} off", disk.path.display()))?)
    }
}

/// Shuts out the last holder of an image that is to be copied or replaced, and waits until nobody writes to it.
pub fn quiesce(image: &Path) -> Result<()> {
    if fence::is_fenced(owner(image)?) {
        lchown(image, Some(ROOT), None).step("change its owner")?;
    }
    await_quiescence(image)
}

/// Waits until nobody writes to the image. The kernel of the last node may still write after its containers were killed.
pub fn await_quiescence(path: &Path) -> Result<()> {
    let (began, mut quiescence) = (Instant::now(), QuiescenceCheck::default());
    while !quiescence.is_reached(began.elapsed(), Seen::look(path)?) {
        if began.elapsed() > WRITTEN_WITHIN {
            return Err(StorageError::StillWritten);
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(())
}

/// Asks the server for the owner of a file, whatever this machine remembers.
pub fn owner(path: &Path) -> io::Result<u32> {
    Ok(statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC, StatxFlags::UID)?.stx_uid)
}

/// Opens an image for reading. Every open of an image goes through this module, because a single plain one brings a
/// delegation.
pub fn read(path: &Path) -> io::Result<File> {
    nfs::open(path, OFlags::RDONLY | OFlags::DIRECT, 0)
}

/// Creates a file that is to become an image.
pub fn create(path: &Path) -> io::Result<File> {
    nfs::open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, 0o600)
}

/// Opens an image for writing, as `user`. Refuses a link, which would lead the writes elsewhere.
fn open_as(path: &Path, user: u32) -> io::Result<File> {
    if user == ROOT {
        return nfs::open(path, OFlags::RDWR | OFlags::DIRECT | OFlags::NOFOLLOW, 0);
    }
    // The folders are closed to that user, so the file is opened through a handle.
    let handle = rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let open = || {
        // SAFETY: both calls take and return a number, and concern this thread alone. The second one reports the first.
        if unsafe { (setfsuid(user), setfsuid(user)) }.1 as u32 != user {
            return Err(Errno::PERM);
        }
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        rustix::fs::open(format!("/proc/self/fd/{}", handle.as_raw_fd()), flags, Mode::empty())
    };
    let opened = std::thread::scope(|scope| scope.spawn(open).join().expect("it does not panic"));
    // The change of a user has switched core dumps off.
    let _ = rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable);
    Ok(opened?.into())
}

unsafe extern "C" {
    fn setfsuid(user: u32) -> i32;
}

/// Returns the delegation that this machine may have got for a file that `cp`, `tar`, `mke2fs` or an older agent opened.
/// No system call does just that, but a client returns that of a file before it replaces one of its names.
pub fn return_delegation(path: &Path) {
    if !path.parent().is_some_and(nfs::is_nfs) {
        return;
    }
    let (name, other) = (path.with_extension("link"), path.with_extension("other"));
    let replaced = || {
        let _ = (fs::remove_file(&name), fs::remove_file(&other));
        fs::hard_link(path, &name)?;
        symlink(".", &other)?;
        fs::rename(&other, &name)?;
        fs::remove_file(&name)
    };
    if let Err(error) = replaced() {
        tracing::warn!(%error, file = %path.display(), "a delegation may be left, which would slow the next failover");
    }
}

/// Finds out whether the storage refuses late writes of this node, with the file `path` of its own in a folder that is
/// closed to others. Errs if the storage fails otherwise.
pub fn probe(path: &Path) -> io::Result<LateWrites> {
    let folder = path.parent().expect("it is in a folder");
    if !nfs::is_nfs(folder) {
        return Ok(if is_of_one_machine(folder)? { LateWrites::OwnDisk } else { LateWrites::NotNfs });
    }
    let (holder, next) = (fence::owner_of(Epoch(1)), fence::owner_of(Epoch(2)));
    let is_denied =
        |error: &io::Error| matches!(Errno::from_io_error(error), Some(Errno::ACCESS | Errno::PERM | Errno::INVAL));
    let held = || {
        nfs::open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW, 0o600)?;
        lchown(path, Some(holder), None)?;
        let file = open_as(path, holder)?;
        file.write_all_at(b"in time", 0).map(|()| file)
    };
    let file = match held() {
        Err(error) if is_denied(&error) && is_squashed(path) => return Ok(LateWrites::RootSquashed),
        Err(error) if is_denied(&error) => return Ok(LateWrites::OwnersFixed),
        held => held?,
    };
    lchown(path, Some(next), None)?;
    for pause in [Duration::ZERO, PROBE_PAUSE] {
        std::thread::sleep(pause);
        match file.write_all_at(b"late", 0) {
            Ok(()) => return Ok(LateWrites::Unchecked),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::ACCESS) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(LateWrites::Refused)
}

/// Whether `path` is on a file system that other machines can reach only through this kernel.
pub fn is_of_one_machine(path: &Path) -> io::Result<bool> {
    Ok(OF_ONE_MACHINE.contains(&(rustix::fs::statfs(path)?.f_type as u32)))
}

/// Whether a file that this process has created as root belongs to somebody else.
pub fn is_squashed(created: &Path) -> bool {
    rustix::process::geteuid().is_root() && owner(created).is_ok_and(|owner| owner != ROOT && !fence::is_fenced(owner))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn file_is_opened_as_its_owner_through_a_closed_folder_and_as_nobody_else() {
        if !rustix::process::geteuid().is_root() {
            return crate::not_run::not_run("", "only root can give a file away");
        }
        let folder = tempfile::tempdir_in("/var/tmp").expect("temporary folder");
        let (image, user) = (folder.path().join("area.img"), fence::owner_of(Epoch(5)));
        create(&image).expect("made");
        lchown(&image, Some(user), None).expect("given away");
        open_as(&image, user).expect("its owner opens it");
        assert_eq!(open_as(&image, user + 1).expect_err("another epoch").kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(create(&folder.path().join("new")).and_then(|it| it.metadata()).expect("made").uid(), ROOT);
    }
}
