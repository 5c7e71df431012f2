//! Whole devices, and their persistent reservations. The holder reserves the device as "write exclusive, registrants
//! only", which lets all its paths write. It removes the keys of earlier holders, so the array refuses their late writes.
//! Source: the kernel's Documentation/block/pr.rst, and SCSI Primary Commands 4, section 5.13.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, ioctl};

use super::paths::{self, DevicePath};
use crate::host::error::Step as _;
use crate::storage::error::DeviceError;

/// Constants of linux/pr.h.
const REGISTER: Opcode = 0x4018_70C8;
const RESERVE: Opcode = 0x4010_70C9;
const PREEMPT_ABORT: Opcode = 0x4018_70CC;
const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u64 = 3;
const IGNORE_KEY: u64 = 1;
/// Answers of a device.
const GOOD: i32 = 0;
const CHECK_CONDITION: i32 = 2;
const CONFLICT: i32 = 0x18;
/// Bits of an answer in which Linux 6.1 leaves a remark of its own on a failure (`set_scsi_ml_byte`).
const REMARK: i32 = 0xff00;
/// Number of tries of a command. A device reports news, such as a reset or a removed key, by failing the next one.
const TRIES: usize = 4;
/// Number of the oldest and of the newest earlier keys that are removed. More lie between only after a recovery, which
/// skips numbers.
const KEYS_MAX: u64 = 128;
/// An answer that takes longer may be that to a repeat: the kernel sends a command again after a time-out or a reconnect.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
pub const WRITES_END_WITHIN: Duration = Duration::from_millis(decide::san::WRITES_END_WITHIN.as_millis());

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

fn send(path: &DevicePath, opcode: Opcode, words: [u64; 3]) -> io::Result<i32> {
    send_up_to(TRIES, path, opcode, words)
}

fn send_up_to(tries: usize, path: &DevicePath, opcode: Opcode, words: [u64; 3]) -> io::Result<i32> {
    let device: File = path.open()?;
    for _ in 0..tries {
        // SAFETY: the operation is what its type says.
        match status(unsafe { ioctl(&device, Command(opcode, words)) }?) {
            CHECK_CONDITION => {}
            answer => return Ok(answer),
        }
    }
    Ok(CHECK_CONDITION)
}

/// Returns an answer without the kernel's remark. No failure becomes [`GOOD`] by that.
fn status(answer: i32) -> i32 {
    if matches!(answer & !REMARK, CHECK_CONDITION | CONFLICT) { answer & !REMARK } else { answer }
}

/// Sends a command on one path after the other, until an answer is among `wanted`. Otherwise returns a conflict if there
/// was one, or else the last answer.
fn send_on_any(paths: &[DevicePath], opcode: Opcode, words: [u64; 3], wanted: &[i32]) -> io::Result<i32> {
    let mut outcome = Err(io::Error::other("it has no path"));
    for path in paths {
        match send(path, opcode, words) {
            Ok(answer) if wanted.contains(&answer) => return Ok(answer),
            _ if matches!(outcome, Ok(CONFLICT)) => {}
            answer => outcome = answer,
        }
    }
    outcome
}

/// Returns the paths that are up. If none is, returns all: their commands wait for the transport, or say what is wrong.
fn usable_paths(device: &Path) -> io::Result<Vec<DevicePath>> {
    let (up, down): (Vec<_>, Vec<_>) = paths::of(device)?.into_iter().partition(DevicePath::is_running);
    Ok(if up.is_empty() { down } else { up })
}

/// Returns the number of the whole device at `path`.
pub fn number_of(path: &Path) -> Result<u64, DeviceError> {
    let found = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(DeviceError::Missing(path.into())),
        found => found.step(format_args!("check {}", path.display()))?,
    };
    if !found.file_type().is_block_device() {
        return Err(DeviceError::NotBlock(path.into()));
    }
    let number = found.rdev();
    let folder = paths::folder_of(number);
    if folder.join("partition").exists() {
        return Err(DeviceError::Partition(path.into()));
    }
    if is_offline(&folder) { Err(DeviceError::Offline(path.into())) } else { Ok(number) }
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
pub fn can_reserve(path: &Path) -> Result<(), DeviceError> {
    match usable_paths(path).and_then(|paths| send_on_any(&paths, REGISTER, [0, 0, 0], &[GOOD, CONFLICT])) {
        Ok(GOOD | CONFLICT) => Ok(()),
        Ok(CHECK_CONDITION) => Err(DeviceError::NoReservations(path.into())),
        Ok(status) => Err(DeviceError::Silent { device: path.into(), status }),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(DeviceError::NoReservations(path.into())),
        failed => Ok(failed.map(drop).step(format_args!("ask {} for persistent reservations", path.display()))?),
    }
}

/// What [`reserve`] has found out about the keys of earlier holders. Those that were not registered are left out.
#[derive(Debug, Default)]
pub(crate) struct EarlierKeys {
    /// The key of the last holder that is known to have mounted the device.
    first: u64,
    removals: BTreeMap<u64, Removal>,
    /// A path has not said whether it had an earlier key, which the registration may then have replaced.
    is_incomplete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    /// The device has confirmed that its writes are aborted, or it was this node's own.
    Confirmed,
    /// A command has failed. The key may be gone while the array still carries out a write under it.
    Unconfirmed,
}

impl EarlierKeys {
    /// Whether an earlier holder may not have given its key back: it was lost, or had kept the key for this same reason.
    pub fn were_there(&self) -> bool {
        !self.removals.is_empty() || self.is_incomplete
    }

    /// Whether a write of an earlier holder may still be inside the array. An absent key proves nothing if a mount in
    /// between has kept its own key: that one may have failed just because its removal was not confirmed.
    pub fn may_write_late(&self) -> bool {
        self.removals.values().any(|removal| *removal == Removal::Unconfirmed)
            || !self.removals.is_empty() && !self.removals.contains_key(&self.first)
    }

    /// Notes the keys that this node has kept on one path. A path that does not answer is asked only once.
    fn note_own(&mut self, answers: impl Iterator<Item = (u64, Option<bool>)>) {
        for (old, is_own) in answers {
            let Some(is_own) = is_own else {
                self.is_incomplete = true;
                return;
            };
            self.removals.extend(is_own.then_some((old, Removal::Confirmed)));
        }
    }

    /// Removes the key `old`. `answers` sends the command once more each, and gives the time that this took.
    fn remove(
        &mut self,
        old: u64,
        answers: impl Iterator<Item = (io::Result<i32>, Duration)>,
    ) -> Result<(), DeviceError> {
        let mut failure = Err(io::Error::other("it has no path"));
        for (answer, took) in answers {
            if matches!(answer, Ok(GOOD)) {
                self.removals.insert(old, Removal::Confirmed);
                return Ok(());
            }
            // A key that is not registered is a conflict.
            let is_absent = matches!(answer, Ok(CONFLICT));
            if !is_absent || took > ANSWERS_WITHIN {
                self.removals.entry(old).or_insert(Removal::Unconfirmed);
            }
            if is_absent {
                return Ok(());
            }
            failure = answer;
        }
        Err(DeviceError::KeyKept { key: old, status: failure.step("remove the key of an earlier holder")? })
    }
}

/// Reserves the device under `key`, and takes it from the holders of `earlier` keys. One path that works is enough.
/// `found` is filled also if this errs.
pub(crate) fn reserve(path: &Path, key: u64, earlier: Range<u64>, found: &mut EarlierKeys) -> Result<(), DeviceError> {
    found.first = earlier.start;
    let newest = earlier.end.saturating_sub(KEYS_MAX).max(earlier.start + KEYS_MAX)..earlier.end;
    let earlier: Vec<u64> = earlier.take(KEYS_MAX as usize).chain(newest).collect();
    let (mut registered, mut failure) = (Vec::new(), DeviceError::NoPath);
    for path in usable_paths(path).step("find its paths")? {
        // The registration replaces a key that this node has kept.
        found.note_own(earlier.iter().map(|old| (*old, has_key(&path, *old))));
        match register(&path, key) {
            Ok(()) => registered.push(path),
            Err(error) => failure = error,
        }
    }
    if registered.is_empty() {
        return Err(failure);
    }
    for old in earlier {
        let preempt = |path, tries| {
            let began = Instant::now();
            (preempt(tries, path, key, old), began.elapsed())
        };
        // The first answer counts by itself: a command that fails may have removed the key all the same.
        let answers = registered.iter().flat_map(|path| {
            let first = preempt(path, 1);
            let repeat = matches!(first.0, Ok(CHECK_CONDITION)).then(|| preempt(path, TRIES));
            [first].into_iter().chain(repeat)
        });
        found.remove(old, answers)?;
    }
    // One path may have the reservation already, from an earlier mount on this node. The others get a conflict then.
    match reserve_on_any(&registered, key).step("reserve it")? {
        GOOD => Ok(()),
        CONFLICT => Err(DeviceError::ReservedElsewhere),
        answer => Err(DeviceError::ReservationRefused(answer)),
    }
}

/// Returns the device's answer, which is a conflict if another path has the reservation.
pub(crate) fn reserve_on_any(paths: &[DevicePath], key: u64) -> io::Result<i32> {
    send_on_any(paths, RESERVE, [key, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, 0], &[GOOD])
}

fn preempt(tries: usize, path: &DevicePath, key: u64, victim: u64) -> io::Result<i32> {
    send_up_to(tries, path, PREEMPT_ABORT, [key, victim, WRITE_EXCLUSIVE_REGISTRANTS_ONLY])
}

/// Returns whether the device has confirmed that `victim` is removed, and that its writes are aborted.
pub(crate) fn preempt_on_any(paths: &[DevicePath], key: u64, victim: u64) -> bool {
    paths.iter().any(|path| matches!(preempt(TRIES, path, key, victim), Ok(GOOD)))
}

/// Returns whether `path` is registered now; `None` if the command got no answer, and may still arrive.
pub(crate) fn try_register(path: &DevicePath, key: u64) -> Option<bool> {
    match register(path, key) {
        Ok(()) => Some(true),
        Err(DeviceError::RegistrationRefused(CHECK_CONDITION | CONFLICT)) => Some(false),
        Err(_) => None,
    }
}

fn register(path: &DevicePath, key: u64) -> Result<(), DeviceError> {
    let answer = send(path, REGISTER, [0, key, IGNORE_KEY]).step("register with it")?;
    if answer == GOOD { Ok(()) } else { Err(DeviceError::RegistrationRefused(answer)) }
}

/// Registers a further path if `holds` is true before and after that. After an error the caller must [`take_back`].
pub(crate) fn register_if(path: &DevicePath, key: u64, holds: impl Fn() -> bool) -> Result<(), DeviceError> {
    if !holds() {
        return Err(DeviceError::Taken);
    }
    register(path, key)?;
    if !holds() {
        return Err(DeviceError::Taken);
    }
    Ok(())
}

/// Removes `key` from one path. Returns whether the path is certainly without it.
pub(crate) fn take_back(path: &DevicePath, key: u64) -> bool {
    matches!(send(path, REGISTER, [key, 0, 0]), Ok(GOOD | CONFLICT))
}

/// Whether `path` is registered under `key`; `None` if it does not say. Changes nothing: it replaces the key by itself.
pub(crate) fn has_key(path: &DevicePath, key: u64) -> Option<bool> {
    match send(path, REGISTER, [key, key, 0]) {
        Ok(GOOD) => Some(true),
        Ok(CONFLICT) => Some(false),
        _ => None,
    }
}

/// Removes `key` from every path that is up, and with it the reservation. Any other key stays.
pub(crate) fn unregister(path: &Path, key: u64) -> io::Result<()> {
    let answers: Vec<_> = usable_paths(path)?.iter().map(|path| send(path, REGISTER, [key, 0, 0])).collect();
    answers.into_iter().try_for_each(|answer| answer.map(drop))
}

/// Whether no file system of this machine uses the device. One that is gone takes no writes.
pub(crate) fn is_unused(path: &Path) -> io::Result<bool> {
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
    fn the_remark_of_the_kernel_hides_no_conflict_and_makes_no_success() {
        assert_eq!([0x18, 0x118, 0x402, 0].map(status), [CONFLICT, CONFLICT, CHECK_CONDITION, GOOD]);
        assert_eq!([0x300, 0x1_0000, 0x1_0018].map(status), [0x300, 0x1_0000, 0x1_0018]);
    }

    /// Takes the answers of the paths to the removal of each key, with their milliseconds. Returns whether the new holder
    /// keeps its key, and whether it waits.
    fn take_over(keys: &[&[(i32, u64)]]) -> (bool, bool) {
        let mut found = EarlierKeys::default();
        for (old, answers) in (0..).zip(keys) {
            let answers = answers.iter().map(|(status, took)| (Ok(*status), Duration::from_millis(*took)));
            found.remove(old, answers).expect("a path answers");
        }
        (found.were_there(), found.may_write_late())
    }

    /// `DID_TRANSPORT_FAILFAST`, in the byte of the host.
    const PATH_LOST: i32 = 0xf_0000;

    #[test]
    fn a_key_that_the_device_has_removed_or_never_had_costs_no_wait() {
        assert_eq!(take_over(&[]), (false, false));
        assert_eq!(take_over(&[&[(CONFLICT, 5)], &[(CONFLICT, 5)]]), (false, false));
        assert_eq!(take_over(&[&[(GOOD, 9_000)], &[(CONFLICT, 5)]]), (true, false));
        assert_eq!(take_over(&[&[(PATH_LOST, 10_000), (GOOD, 5)]]), (true, false));
    }

    #[test]
    fn an_absent_key_proves_nothing_after_a_removal_that_has_failed() {
        assert_eq!(take_over(&[&[(PATH_LOST, 10_000), (CONFLICT, 5)]]), (true, true), "on another path");
        assert_eq!(take_over(&[&[(CONFLICT, 30_000)]]), (true, true), "in the kernel");
        assert_eq!(take_over(&[&[(CHECK_CONDITION, 5), (CONFLICT, 5)]]), (true, true), "on the same path");
        assert_eq!(take_over(&[&[(CONFLICT, 5)], &[(GOOD, 5)]]), (true, true), "in an earlier mount");
    }

    #[test]
    fn a_mount_that_fails_to_remove_a_key_keeps_its_own() {
        let mut found = EarlierKeys::default();
        let failed = found.remove(7, [(Ok(PATH_LOST), Duration::ZERO)].into_iter());
        assert!(matches!(failed, Err(DeviceError::KeyKept { key: 7, status: PATH_LOST })) && found.were_there());
    }

    #[test]
    fn a_mount_keeps_its_key_if_a_path_does_not_say_whether_it_had_one() {
        for (answer, keeps) in [(Some(false), false), (Some(true), true), (None, true)] {
            let mut found = EarlierKeys::default();
            found.note_own([(0, answer)].into_iter());
            assert_eq!((found.were_there(), found.may_write_late()), (keeps, false), "{answer:?}");
        }
    }

    #[test]
    fn only_a_block_device_is_a_device() {
        assert_eq!(
            number_of(Path::new("/dev/null")).expect_err("no disk").to_string(),
            "/dev/null is not a block device"
        );
        assert_eq!(
            number_of(Path::new("/dev/disk/by-id/none")).expect_err("no disk").to_string(),
            "there is no /dev/disk/by-id/none"
        );
    }
}
