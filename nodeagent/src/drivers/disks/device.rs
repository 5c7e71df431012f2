//! Whole devices, and their persistent reservations. The holder reserves the device as "write exclusive, registrants
//! only", which lets all its paths write. It removes the keys of earlier holders, so the array refuses their late writes.
//! Source: the kernel's Documentation/block/pr.rst, and SCSI Primary Commands 4, section 5.13.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::{OFlags, major, minor};
use rustix::io::Errno;
use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, ioctl};

/// Constants of linux/pr.h.
const REGISTER: Opcode = 0x4018_70C8;
const RESERVE: Opcode = 0x4010_70C9;
const PREEMPT_ABORT: Opcode = 0x4018_70CC;
const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u64 = 3;
const IGNORE_KEY: u64 = 1;
/// Answers of a device.
const GOOD: i32 = 0;
const CONFLICT: i32 = 0x18;
/// Number of the oldest and of the newest earlier keys that are removed. More lie between only after a recovery, which
/// skips numbers.
const KEYS_MAX: u64 = 128;

/// One command, with its structure in words of 8 bytes. Pairs of 4 bytes have their first half in the lower bits, as on
/// all processors that Quorate runs on.
struct Command(Opcode, [u64; 3]);

// SAFETY: the kernel reads at most the three words, and answers with a number.
unsafe impl Ioctl for Command {
    type Output = i32;
    const IS_MUTATING: bool = false;

    fn opcode(&self) -> Opcode {
        self.0
    }

    fn as_ptr(&mut self) -> *mut std::ffi::c_void {
        self.1.as_mut_ptr().cast()
    }

    unsafe fn output_from_ptr(answer: IoctlOutput, _: *mut std::ffi::c_void) -> rustix::io::Result<i32> {
        Ok(answer)
    }
}

fn send(device: &File, opcode: Opcode, words: [u64; 3]) -> io::Result<i32> {
    // SAFETY: the operation is what its type says.
    Ok(unsafe { ioctl(device, Command(opcode, words)) }?)
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// Returns the number of the whole device at `path`.
pub fn number_of(path: &Path) -> Result<u64, String> {
    let shown = path.display();
    let found = fs::metadata(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("there is no {shown}"),
        _ => format!("look at {shown}: {error}"),
    })?;
    if !found.file_type().is_block_device() {
        return Err(format!("{shown} is not a block device"));
    }
    let number = found.rdev();
    let folder = PathBuf::from(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
    if folder.join("partition").exists() {
        return Err(format!("{shown} is a partition; reservations hold for whole devices"));
    }
    if is_offline(&folder) { Err(format!("{shown} is offline")) } else { Ok(number) }
}

/// Whether the kernel has given up the device whose folder in /sys this is, or all paths of a multipath device. It does
/// so when the time limit of the transport has passed.
fn is_offline(folder: &Path) -> bool {
    let paths: Vec<_> = fs::read_dir(folder.join("slaves")).into_iter().flatten().flatten().collect();
    match fs::read_to_string(folder.join("device/state")) {
        Ok(state) => matches!(state.trim(), "offline" | "transport-offline" | "dead"),
        Err(_) => !paths.is_empty() && paths.iter().all(|path| is_offline(&path.path())),
    }
}

/// Errs if the device has no persistent reservations. Changes nothing: it removes a key that was never registered.
pub fn can_reserve(path: &Path) -> Result<(), String> {
    match open(path).and_then(|device| send(&device, REGISTER, [0, 0, 0])) {
        Ok(GOOD | CONFLICT) => Ok(()),
        Ok(_) => Err(format!("{} has no persistent reservations", path.display())),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            Err(format!("{} has no persistent reservations", path.display()))
        }
        Err(error) => Err(format!("ask {} for persistent reservations: {error}", path.display())),
    }
}

/// Reserves the device under `key`, and takes it from the holders of `earlier` keys.
pub(super) fn reserve(path: &Path, key: u64, earlier: Range<u64>) -> anyhow::Result<()> {
    let device = open(path).context("open it")?;
    let answer = send(&device, REGISTER, [0, key, IGNORE_KEY]).context("register with it")?;
    ensure!(answer == GOOD, "it refuses to register this node (status {answer:#x})");
    let newest = earlier.end.saturating_sub(KEYS_MAX).max(earlier.start + KEYS_MAX)..earlier.end;
    for old in earlier.take(KEYS_MAX as usize).chain(newest) {
        let answer = send(&device, PREEMPT_ABORT, [key, old, WRITE_EXCLUSIVE_REGISTRANTS_ONLY]);
        let answer = answer.context("remove the key of an earlier holder")?;
        // A key that is not registered is a conflict.
        ensure!(matches!(answer, GOOD | CONFLICT), "it keeps key {old:#x} of an earlier holder (status {answer:#x})");
    }
    match send(&device, RESERVE, [key, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, 0]).context("reserve it")? {
        GOOD => Ok(()),
        CONFLICT => {
            bail!(
                "another disk or a machine outside this cluster has reserved it; `sg_persist --read-reservation` shows its key"
            )
        }
        answer => bail!("it refuses the reservation (status {answer:#x})"),
    }
}

/// Removes `key`, and with it the reservation. Any other key stays.
pub(super) fn unregister(path: &Path, key: u64) -> io::Result<()> {
    send(&open(path)?, REGISTER, [key, 0, 0]).map(drop)
}

/// Whether no file system of this machine uses the device. One that is gone takes no writes.
pub(super) fn is_unused(path: &Path) -> io::Result<bool> {
    let flags = (OFlags::EXCL | OFlags::NONBLOCK).bits() as i32;
    match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(_) => Ok(true),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::BUSY) => Ok(false),
            Some(Errno::NOENT | Errno::NXIO | Errno::NODEV) => Ok(true),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multipath_device_is_offline_when_all_its_paths_are() {
        let folder = tempfile::tempdir().unwrap();
        let set = |path: &str, state: &str| {
            let device = folder.path().join("slaves").join(path).join("device");
            fs::create_dir_all(&device).unwrap();
            fs::write(device.join("state"), state).unwrap();
            is_offline(folder.path())
        };
        assert!(!is_offline(folder.path()) && !set("sda", "running\n") && !set("sdb", "offline\n"));
        assert!(!set("sda", "blocked\n") && set("sda", "transport-offline\n"));
    }

    #[test]
    fn only_a_block_device_is_a_device() {
        assert_eq!(number_of(Path::new("/dev/null")), Err("/dev/null is not a block device".to_owned()));
        assert_eq!(number_of(Path::new("/dev/disk/by-id/none")), Err("there is no /dev/disk/by-id/none".to_owned()));
    }
}
