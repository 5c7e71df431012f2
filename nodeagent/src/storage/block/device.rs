//! Whole devices, and their persistent reservations. The holder reserves the device as "write exclusive, registrants
//! only", which lets all its paths write. It removes the keys of earlier holders, so the array refuses their late writes.
//! Source: the kernel's Documentation/block/pr.rst, and SCSI Primary Commands 4, section 5.13.

use std::collections::BTreeSet;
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
use super::scsi::{self, CHECK_CONDITION, CONFLICT, Direction, GOOD, TRIES};
use crate::host::error::Step as _;
use crate::storage::error::DeviceError;

/// Number of the oldest and of the newest earlier keys that are removed. More lie between only after a recovery, which
/// skips numbers.
const KEYS_MAX: u64 = 128;
/// An answer that takes longer may be that to a repeat: the kernel sends a command again after a time-out or a reconnect.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
pub const WRITES_END_WITHIN: Duration = Duration::from_millis(decide::san::WRITES_END_WITHIN.as_millis());

/// A change of the keys or of the reservation.
#[derive(Clone, Copy)]
enum Change {
    /// Replaces the key `old` of the path by `new`. 0 stands for none.
    Replace {
        old: u64,
        new: u64,
    },
    /// Replaces whichever key the path has.
    Register(u64),
    Reserve(u64),
    PreemptAndAbort {
        key: u64,
        victim: u64,
    },
}

impl Change {
    /// Returns PERSISTENT RESERVE OUT, and its parameters.
    fn for_scsi(self) -> ([u8; 10], [u8; 24]) {
        const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u8 = 5;
        const OUTLASTS_POWER_LOSS: u8 = 1;
        let (action, kind, flags, key, other) = match self {
            Change::Replace { old, new } => (0, 0, OUTLASTS_POWER_LOSS, old, new),
            Change::Register(key) => (6, 0, OUTLASTS_POWER_LOSS, 0, key),
            Change::Reserve(key) => (1, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, 0, key, 0),
            Change::PreemptAndAbort { key, victim } => (5, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, 0, key, victim),
        };
        let mut parameters = [0; 24];
        parameters[..8].copy_from_slice(&key.to_be_bytes());
        parameters[8..16].copy_from_slice(&other.to_be_bytes());
        parameters[20] = flags;
        ([0x5F, action, kind, 0, 0, 0, 0, 0, parameters.len() as u8, 0], parameters)
    }

    /// Returns the call of linux/pr.h, which also reaches NVMe.
    fn for_kernel(self) -> Call {
        const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u64 = 3;
        const IGNORE_KEY: u64 = 1;
        match self {
            Change::Replace { old, new } => Call(0x4018_70C8, [old, new, 0]),
            Change::Register(key) => Call(0x4018_70C8, [0, key, IGNORE_KEY]),
            Change::Reserve(key) => Call(0x4010_70C9, [key, WRITE_EXCLUSIVE_REGISTRANTS_ONLY, 0]),
            Change::PreemptAndAbort { key, victim } => {
                Call(0x4018_70CC, [key, victim, WRITE_EXCLUSIVE_REGISTRANTS_ONLY])
            }
        }
    }
}

/// One call, with its structure in words of 8 bytes. Pairs of 4 bytes have their first half in the lower bits, as on
/// all processors that Quorate runs on.
struct Call(Opcode, [u64; 3]);

// SAFETY: the kernel reads at most the three words, and answers with a number.
unsafe impl Ioctl for Call {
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

fn send(path: &DevicePath, change: Change) -> io::Result<i32> {
    send_up_to(TRIES, path, change)
}

fn send_up_to(tries: usize, path: &DevicePath, change: Change) -> io::Result<i32> {
    let device: File = path.open()?;
    for _ in 0..tries {
        let answer = if path.is_scsi() {
            let (command, mut parameters) = change.for_scsi();
            scsi::send(&device, &command, Direction::ToDevice, &mut parameters)?
        } else {
            // SAFETY: the operation is what its type says.
            unsafe { ioctl(&device, change.for_kernel()) }?
        };
        if answer != CHECK_CONDITION {
            return Ok(answer);
        }
    }
    Ok(CHECK_CONDITION)
}

/// Sends a command on one path after the other, until an answer is among `wanted`. Otherwise returns a conflict if there
/// was one, or else the last answer.
fn send_on_any(paths: &[DevicePath], change: Change, wanted: &[i32]) -> io::Result<i32> {
    let mut outcome = Err(io::Error::other("it has no path"));
    for path in paths {
        match send(path, change) {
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
    match usable_paths(path)
        .and_then(|paths| send_on_any(&paths, Change::Replace { old: 0, new: 0 }, &[GOOD, CONFLICT]))
    {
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
    /// The keys that were registered, or that a failed command may have removed.
    removed: BTreeSet<u64>,
    /// A path has not said whether it had an earlier key, which the registration may then have replaced.
    is_incomplete: bool,
}

impl EarlierKeys {
    /// Whether an earlier holder may not have given its key back: it was lost, or had kept the key for this same reason.
    pub fn were_there(&self) -> bool {
        !self.removed.is_empty() || self.is_incomplete
    }

    /// Whether a write of an earlier holder may still be inside the array, which a confirmed preempt does not rule out.
    /// `is_unmounted`: the file system was closed cleanly, which is the last write of its holder. That says nothing
    /// about a later holder, which may have been lost in its first write.
    pub fn may_write_late(&self, is_unmounted: bool) -> bool {
        self.removed.iter().any(|key| *key != self.first || !is_unmounted)
    }

    /// Notes the keys that this node has kept on one path. A path that does not answer is asked only once.
    fn note_own(&mut self, answers: impl Iterator<Item = (u64, Option<bool>)>) {
        for (old, is_own) in answers {
            let Some(is_own) = is_own else {
                self.is_incomplete = true;
                return;
            };
            self.removed.extend(is_own.then_some(old));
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
            // A key that is not registered is a conflict.
            let is_absent = matches!(answer, Ok(CONFLICT));
            if !is_absent || took > ANSWERS_WITHIN {
                self.removed.insert(old);
            }
            if is_absent || matches!(answer, Ok(GOOD)) {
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
    send_on_any(paths, Change::Reserve(key), &[GOOD])
}

fn preempt(tries: usize, path: &DevicePath, key: u64, victim: u64) -> io::Result<i32> {
    send_up_to(tries, path, Change::PreemptAndAbort { key, victim })
}

/// Returns whether the device has confirmed that `victim` is removed.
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
    let answer = send(path, Change::Register(key)).step("register with it")?;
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
    matches!(send(path, Change::Replace { old: key, new: 0 }), Ok(GOOD | CONFLICT))
}

/// Whether `path` is registered under `key`; `None` if it does not say. Changes nothing: it replaces the key by itself.
pub(crate) fn has_key(path: &DevicePath, key: u64) -> Option<bool> {
    match send(path, Change::Replace { old: key, new: key }) {
        Ok(GOOD) => Some(true),
        Ok(CONFLICT) => Some(false),
        _ => None,
    }
}

/// Removes `key` from every path that is up, and with it the reservation. Any other key stays.
pub(crate) fn unregister(path: &Path, key: u64) -> io::Result<()> {
    let answers: Vec<_> =
        usable_paths(path)?.iter().map(|path| send(path, Change::Replace { old: key, new: 0 })).collect();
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

    /// Takes the answers of the paths to the removal of each key, with their milliseconds. Returns whether the new holder
    /// keeps its key, whether it waits after a clean unmount, and whether it waits otherwise.
    fn take_over(keys: &[&[(i32, u64)]]) -> [bool; 3] {
        let mut found = EarlierKeys::default();
        for (old, answers) in (0..).zip(keys) {
            let answers = answers.iter().map(|(status, took)| (Ok(*status), Duration::from_millis(*took)));
            found.remove(old, answers).expect("a path answers");
        }
        [found.were_there(), found.may_write_late(true), found.may_write_late(false)]
    }

    /// `DID_TRANSPORT_FAILFAST`, in the byte of the host.
    const PATH_LOST: i32 = 0xf_0000;

    #[test]
    fn keys_that_were_given_back_cost_no_wait() {
        assert_eq!(take_over(&[]), [false; 3]);
        assert_eq!(take_over(&[&[(CONFLICT, 5)], &[(CONFLICT, 5)]]), [false; 3]);
    }

    #[test]
    fn a_confirmed_preempt_costs_the_wait_unless_its_holder_has_unmounted() {
        assert_eq!(take_over(&[&[(GOOD, 5)], &[(CONFLICT, 5)]]), [true, false, true]);
        assert_eq!(take_over(&[&[(PATH_LOST, 10_000), (GOOD, 5)]]), [true, false, true]);
        assert_eq!(take_over(&[&[(GOOD, 5)], &[(GOOD, 5)]]), [true; 3], "a later holder has begun to mount");
    }

    #[test]
    fn an_absent_key_proves_nothing_after_a_removal_that_has_failed() {
        assert_eq!(take_over(&[&[(PATH_LOST, 10_000), (CONFLICT, 5)]]), [true, false, true], "on another path");
        assert_eq!(take_over(&[&[(CONFLICT, 30_000)]]), [true, false, true], "in the kernel");
        assert_eq!(take_over(&[&[(CHECK_CONDITION, 5), (CONFLICT, 5)]]), [true, false, true], "on the same path");
        assert_eq!(take_over(&[&[(CONFLICT, 5)], &[(GOOD, 5)]]), [true; 3], "in an earlier mount");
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
            assert_eq!((found.were_there(), found.may_write_late(true)), (keeps, false), "{answer:?}");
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
