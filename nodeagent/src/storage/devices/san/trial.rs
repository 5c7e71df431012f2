//! Carries out one step of the trial with which `storage add` proves the fence of a LUN. The leader orders the steps. A
//! test write puts back the bytes that it has read, so only the format changes what the LUN holds.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use cluster::{ClusterId, Lun};
use proto::wire::{LunTrialStep, LunTried, TryLun};
use rustix::io::Errno;

use super::super::{run, size_of};
use super::device::{Device, open_direct};
use super::error::SanError;
use super::gpt;
use super::labels::{BLOCK_BYTES, Blocks, Header, SCRATCH_AT};
use crate::host::error::Step as _;
use crate::storage::block::paths::DevicePath;
use crate::storage::block::{device, registrations};
use crate::storage::error::{DeviceError, Result, StorageError};

/// Time limit for `blkid`, which only names what the LUN holds.
const NAMED_WITHIN: Duration = Duration::from_secs(20);

pub fn try_lun(cluster: ClusterId, task: &TryLun) -> LunTried {
    let mut tried = LunTried::default();
    let result = Device::find(Path::new(&task.device)).and_then(|lun| match task.step() {
        LunTrialStep::Inspect | LunTrialStep::Unspecified => inspect(&lun, task, &mut tried),
        LunTrialStep::Register => register(&lun, task.key),
        LunTrialStep::Preempt if device::preempt_on_any(&lun.paths(), task.key, task.victim) => Ok(()),
        LunTrialStep::Preempt => Err(SanError::NoPreempt.into()),
        LunTrialStep::ExpectRefusal => expect_refusal(&lun, task.key),
        LunTrialStep::Format => format(&lun, cluster),
        LunTrialStep::Unregister => unregister(&lun, task),
    });
    tried.is_missing = matches!(result, Err(StorageError::Device(DeviceError::Missing(_))));
    LunTried { fault: result.err().map(|error| crate::chain(&error)).unwrap_or_default(), ..tried }
}

fn inspect(lun: &Device, task: &TryLun, tried: &mut LunTried) -> Result<()> {
    (tried.wwid, tried.initiator, tried.is_lio) = (lun.wwid.clone(), lun.initiator(), lun.is_lio());
    tried.has_all_paths = lun.paths_up() as usize == lun.paths().len();
    let keys = match lun.registrations() {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            return Err(SanError::NoReservations(task.device.clone().into()).into());
        }
        found => found.step("read its keys")?.keys,
    };
    if lun.extents() == 0 {
        return Err(SanError::TooSmall.into());
    }
    let header = lun.intact_header().step("read its header")?;
    tried.mark = header.as_ref().map(|header| header.mark(&lun.wwid)).unwrap_or_default();
    if lun.is_in_use()? {
        return Err(SanError::InUse(lun.top.clone()).into());
    }
    lun.check_multipath()?;

    // The keys of another cluster stay until `storage adopt`. That cluster may be running, so its LUN is never formatted.
    let is_adopted = header.is_some() && !task.may_overwrite;
    let mut others = keys.into_iter().filter(|key| Lun::prefix_of(*key) != Lun::TRIAL_KEY_PREFIX).peekable();
    tried.has_keys = others.peek().is_some();
    if let Some(key) = others.find(|key| !is_adopted || Lun::prefix_of(*key) != Lun::KEY_PREFIX) {
        return Err(SanError::ForeignKey(key).into());
    }
    if header.is_none() && !task.may_overwrite && !is_empty(lun).step("read it")? {
        return Err(SanError::NotEmpty(content_of(lun)).into());
    }
    Ok(())
}

fn is_empty(lun: &Device) -> io::Result<bool> {
    lun.on_any_path(|path| gpt::is_empty(&open_direct(path.node(), false)?, size_of(&lun.top)))
}

fn content_of(lun: &Device) -> String {
    let arguments = ["--probe", "--output", "value", "-s", "TYPE", "-s", "PTTYPE", &lun.top.to_string_lossy()];
    match run("blkid", "util-linux", &arguments, NAMED_WITHIN).unwrap_or_default().lines().next() {
        Some(kind) => format!("data of type {kind}"),
        None => "data of an unknown type".to_owned(),
    }
}

/// Returns false if the array refuses the write for a reservation.
pub(super) fn can_write(path: &DevicePath) -> io::Result<bool> {
    let file = open_direct(path.node(), true)?;
    match file.write_all_at(&Blocks::read(&file, SCRATCH_AT, BLOCK_BYTES)?, SCRATCH_AT) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::BADE) => Ok(false),
        written => written.map(|()| true),
    }
}

/// As [`can_write`]. A standby path refuses all writes, so there the key stands for them.
fn is_admitted(path: &DevicePath, key: u64) -> io::Result<bool> {
    if path.is_standby() {
        device::has_key(path, key).ok_or_else(|| io::Error::other("no answer"))
    } else {
        can_write(path)
    }
}

fn register(lun: &Device, key: u64) -> Result<()> {
    let (paths, fails) = (lun.paths(), |path: &DevicePath, what| SanError::PathFails { path: path.name.clone(), what });
    for path in &paths {
        if device::try_register(path, key) != Some(true) {
            return Err(fails(path, "register a key").into());
        }
    }
    device::reserve_on_any(&paths, key).step("reserve it")?;
    if !lun.registrations().step("read its keys")?.is_reserved {
        return Err(SanError::NoReservations(lun.top.clone()).into());
    }
    if !lun.on_any_path(registrations::outlast_power_loss).unwrap_or(false) {
        return Err(SanError::KeysDoNotLast.into());
    }
    // Otherwise a later refusal would prove nothing.
    let closed = paths.iter().find(|path| !is_admitted(path, key).unwrap_or(false));
    closed.map_or(Ok(()), |path| Err(fails(path, "write").into()))
}

fn expect_refusal(lun: &Device, key: u64) -> Result<()> {
    for path in lun.paths() {
        if is_admitted(&path, key).step(format_args!("try a write on {}", path.name))? {
            return Err(SanError::NoFence(path.name).into());
        }
    }
    Ok(())
}

/// The header counts only with the partition table. So after a death in between, the same `storage add` formats again.
fn format(lun: &Device, cluster: ClusterId) -> Result<()> {
    let file = open_direct(&lun.top, true)?;
    let header = Header { lun: uuid::Uuid::new_v4().as_u128(), cluster: cluster.to_string() };
    header.write(&file).step("write its header")?;
    Ok(gpt::write(&file, size_of(&lun.top), lun.block_bytes()).step("write its partition table")?)
}

fn unregister(lun: &Device, task: &TryLun) -> Result<()> {
    // The reservation would go with its holder's key.
    if task.keeps_reservation && lun.on_any_path(registrations::holder)? == Some(task.key) {
        return Ok(());
    }
    Ok(device::unregister(&lun.top, task.key)?)
}
