//! Gets an ext4 file system ready to be mounted: repairs it, and grows it if the kernel may not.
//! Rule: no program of e2fsprogs runs on a device that cannot take its writes. They write through the page cache and miss
//! errors there. On a full storage, e2fsck would replay the journal into holes of a thin volume, and then empty it.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Instant;

use rustix::io::Errno;
use rustix::mount::MountAttrFlags;
use rustix::thread::{CapabilitySet, capabilities};

use super::ext4::{self, FSCK, Superblock};
use super::image::{LOOK_AGAIN, WRITTEN_WITHIN};
use super::{Access, device, fence};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::progress::Progress;
use crate::storage::error::{Result, StorageError};

/// Blocks that a file system may leave unused at its end: a last block group is dropped unless it can hold its inode table
/// and a copy of the group descriptors, up to 3,125 blocks.
const REST_BLOCKS: u64 = 4_096;
const LOST_AND_FOUND: &str = "lost+found";
/// Exit code of e2fsck when it has repaired the file system.
const REPAIRED: i32 = 1;
/// Size and number of the trial's writes. Together they are more than a repair allocates.
const TRIAL_BYTES: usize = 1 << 20;
const TRIAL_WRITES: usize = 4;
/// Maximum number of places that the trial reads. A device without zeros in so many has hardly any holes.
const TRIAL_READS: usize = 64;

/// Repairs the file system if it has errors, and makes it fill `bytes`. Returns the number of blocks for [`ext4::grow`] if
/// that has to wait for the mount. The programs work on the device: on an image file they would write as root, whom no
/// fence stops.
pub fn prepare(device: &Path, access: Access, bytes: Option<u64>, progress: &Progress) -> Result<Option<u64>> {
    let find = || Superblock::find_with_journal(&fence::read(device)?);
    if access == Access::Repair {
        check(device, find()?, "-y", progress)?;
        progress.repaired();
    }
    let superblock = find()?.ok_or_else(|| StorageError::Damaged("it has no superblock".to_owned()))?;
    let blocks =
        bytes.map(|bytes| bytes / superblock.block_bytes).filter(|all| *all >= superblock.blocks + REST_BLOCKS);
    // Growing a mounted file system is safe, because of its journal, but not every agent may do it.
    let grows_mounted = capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_RESOURCE));
    let grows_now = blocks.is_some() && !grows_mounted;
    if superblock.faulty || grows_now {
        check(device, Some(superblock), "-p", progress)?;
    }
    if superblock.faulty {
        progress.repaired();
    }
    if grows_now {
        without_lost_writes(device, || ext4::run("resize2fs", &[], device, 0))??;
    }
    Ok(blocks.filter(|_| grows_mounted))
}

/// Mounts the file system for writing. An error says whether the storage or the file system is at fault.
pub fn mount(device: &Path, options: &[&str], attributes: MountAttrFlags) -> Result<OwnedFd> {
    let witness = File::open(device)?;
    ext4::try_mount(device, options, attributes).or_else(|errno| {
        witness.sync_data().map_err(StorageError::TakesNoWrites)?;
        match errno {
            Errno::UCLEAN | Errno::BADMSG | Errno::INVAL => {
                Err(StorageError::Damaged("the kernel refuses to mount it; see its log".to_owned()))
            }
            _ => Ok(Err(errno).step("mount it (see the kernel log)")?),
        }
    })
}

/// Moves the files that a repair has left in `lost+found` at the `top` of a file system into a container's `data`, because
/// no container sees that top. A failure leaves them for the next start.
pub fn hand_over_orphans(top: &Path, data: &Path) {
    let orphans = top.join(LOST_AND_FOUND);
    if std::fs::read_dir(&orphans).is_ok_and(|mut files| files.next().is_some()) {
        let numbered = (2..).map(|number| format!("{LOST_AND_FOUND}-{number}"));
        let mut places = [LOST_AND_FOUND.to_owned()].into_iter().chain(numbered).map(|name| data.join(name));
        let place = places.find(|place| place.symlink_metadata().is_err()).expect("the names have no end");
        if let Err(error) = std::fs::rename(&orphans, place).and_then(|()| make_folder(&orphans, 0o700)) {
            tracing::warn!(%error, "the files in lost+found are not moved to /data");
        }
    }
}

/// Runs e2fsck, which gives `answers` to its own questions.
fn check(device: &Path, superblock: Option<Superblock>, answers: &str, progress: &Progress) -> Result<()> {
    progress.waits_for("e2fsck, which checks a file system");
    // The next two steps would write beside a node that still has it mounted.
    if superblock.is_some_and(|superblock| superblock.protected) {
        ext4::run("dumpe2fs", &["-m".into()], device, 0).map_err(as_damage)?;
    }
    if let Some(superblock) = superblock.filter(|superblock| !superblock.closed) {
        without_lost_writes(device, || replay_journal(device, &superblock))??;
    }
    without_lost_writes(device, || write_into_holes(device))?.map_err(StorageError::TakesNoWrites)?;
    // A rebuilt extent tree takes new blocks, and mends nothing.
    let options = ["-f", answers, "-E", "no_optimize_extents"].map(String::from);
    let checked = without_lost_writes(device, || ext4::run(FSCK, &options, device, REPAIRED));
    if checked.is_err() {
        // The storage has filled meanwhile, and e2fsck may have marked half a repair as done.
        let _ = ext4::run("tune2fs", &["-E".into(), "force_fsck".into()], device, 0);
    }
    checked?.map_err(as_damage)
}

fn as_damage(error: StorageError) -> StorageError {
    match error {
        StorageError::Tool { tool, output } => StorageError::Damaged(format!("{tool}: {output}")),
        error => error,
    }
}

/// Lets the kernel replay the journal. It empties the journal only after every block is written.
fn replay_journal(device: &Path, superblock: &Superblock) -> Result<()> {
    // With errors, a writable mount drops the list of orphans, and `e2fsck -p` then gives up.
    let options: &[&str] = if superblock.faulty { &["ro"] } else { &[] };
    // A file system that the kernel refuses is left to e2fsck.
    drop(ext4::try_mount(device, options, MountAttrFlags::empty()));
    let until = Instant::now() + WRITTEN_WITHIN;
    while !device::is_unused(device)? {
        if Instant::now() >= until {
            return Err(StorageError::DeviceInUse { device: device.to_owned(), seconds: WRITTEN_WITHIN.as_secs() });
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(())
}

/// Writes zeros over zeros. That changes nothing, but makes a thin volume allocate, as a repair may. The places are
/// random, because those of an earlier trial are allocated.
fn write_into_holes(device: &Path) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(device)?;
    let places = file.seek(SeekFrom::End(0))? / TRIAL_BYTES as u64;
    let (mut bytes, mut written) = (vec![0; TRIAL_BYTES], 0);
    for _ in 0..TRIAL_READS {
        let place = uuid::Uuid::new_v4().as_u64_pair().1 % places.max(1);
        file.read_exact_at(&mut bytes, place * TRIAL_BYTES as u64)?;
        if bytes.iter().all(|byte| *byte == 0) {
            file.write_all_at(&bytes, place * TRIAL_BYTES as u64)?;
            written += 1;
        }
        if written == TRIAL_WRITES {
            break;
        }
    }
    Ok(())
}

/// Does `work`, and errs if the device has refused a write meanwhile. The kernel tells that to every file that was open.
fn without_lost_writes<T>(device: &Path, work: impl FnOnce() -> T) -> Result<T> {
    let witness = File::open(device)?;
    let result = work();
    witness.sync_data().map_err(StorageError::TakesNoWrites)?;
    Ok(result)
}
