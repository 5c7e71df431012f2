//! Carries out the commands of the [`Keeper`](decide::san::Keeper) on a real LUN. A gate is a device of the device mapper
//! over the whole LUN, and is named after its key, so the next agent finds it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::{Lun, Moment, Name};
use decide::san::{Array, Registrations};

use super::super::size_of;
use super::device::{Device, open_direct};
use super::trial::can_write;
use crate::host::clock;
use crate::host::files::missing_is_fine;
use crate::storage::block::paths::DevicePath;
use crate::storage::block::{device, loop_device, mapper};

/// The beginning of the names of all gates and volumes. The name of the storage and a dot follow.
pub const PREFIX: &str = "quorate-san.";

/// An open gate. Its device keeps its number for as long as this lasts, also after it is shut.
pub struct Gate {
    pub key: u64,
    pub device: PathBuf,
    pub file: File,
}

pub struct RealArray {
    storage: Name,
    /// The folder for the notes about paths.
    run_dir: PathBuf,
    /// The end of the node's last lease; 0 if this agent has had none.
    lease_end: Arc<AtomicU64>,
    /// `None` until the LUN was found once.
    pub device: Option<Device>,
    /// By the kernel's sequence number of the path, which a new login changes.
    paths: Option<BTreeMap<(String, Option<u64>), PathCounts>>,
}

#[derive(Clone, Copy, Default)]
struct PathCounts {
    /// Number of failed commands when it last had this key. It is asked again when that changes.
    registered: Option<(u64, u64)>,
    /// Number of writes that are accounted for.
    writes: u64,
}

/// Logs the error of a step, and returns whether it has worked.
fn has_worked(step: &str, result: io::Result<()>) -> bool {
    result.inspect_err(|error| tracing::warn!(%error, "cannot {step}")).is_ok()
}

impl RealArray {
    pub fn new(storage: Name, run_dir: PathBuf, lease_end: Arc<AtomicU64>) -> RealArray {
        RealArray { storage, run_dir, lease_end, device: None, paths: None }
    }

    fn gate_name(&self, key: u64) -> String {
        format!("{PREFIX}{}.gate.{key:x}", self.storage)
    }

    /// The note is a symbolic link to the path's name, which needs no room on a full tmpfs.
    fn note(&self, key: u64) -> PathBuf {
        self.run_dir.join(self.gate_name(key))
    }

    /// This note exists while multipathd may have been told not to use the path. It does not even check such a path.
    fn held_back(&self, path: &str) -> PathBuf {
        self.run_dir.join(format!("{PREFIX}{}.held-back.{path}", self.storage))
    }

    fn note_held_back(&self, path: &str) {
        let _ = symlink(path, self.held_back(path));
    }

    /// Lets multipathd use a path that has the key. After a failure the note stays, so a later round tries again.
    fn reinstate(&self, lun: &Device, path: &str) {
        if lun.tell_path("reinstate", path) {
            let _ = fs::remove_file(self.held_back(path));
        }
    }

    /// Returns the key of a gate that may let writes pass. Errs if the kernel does not tell.
    pub fn find_gate(&self) -> io::Result<Option<u64>> {
        let prefix = format!("{PREFIX}{}.gate.", self.storage);
        for name in mapper::list()? {
            let Some(key) = name.strip_prefix(&prefix).and_then(|key| u64::from_str_radix(key, 16).ok()) else {
                continue;
            };
            match mapper::status(&name) {
                Ok(status) if status.kind == "linear" && has_lun(&status.device) => return Ok(Some(key)),
                // Without multipathd, a LUN that returns may be another device.
                Ok(status) if status.kind == "linear" => mapper::shut(&name)?,
                // An agent has ended while it opened or shut this gate.
                Ok(_) => mapper::remove(&name)?,
                Err(error) if mapper::list()?.contains(&name) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    pub fn open(&self, key: u64) -> io::Result<Gate> {
        let device = mapper::status(&self.gate_name(key))?.device;
        Ok(Gate { key, file: open_direct(&device, true)?, device })
    }

    /// Gives the gate a table over the labels and all extents that the node sees.
    fn map(&self, key: u64, lun: &Device) -> io::Result<()> {
        let parameters = format!("{} 0", mapper::number_of(&lun.top)?);
        mapper::load(&self.gate_name(key), bytes_of(lun), "linear", &parameters)?;
        mapper::activate(&self.gate_name(key))
    }

    /// Follows a LUN that has grown. Returns the number of extents behind the gate.
    pub fn resize(&self, gate: &Gate) -> u32 {
        let is_small = |lun: &&Device| size_of(&gate.device) < bytes_of(lun) && !self.note(gate.key).is_symlink();
        if let Some(lun) = self.device.as_ref().filter(is_small) {
            has_worked("grow the gate of a LUN", self.map(gate.key, lun));
        }
        (size_of(&gate.device) / Lun::EXTENT_BYTES).saturating_sub(1) as u32
    }

    fn running_paths(&self) -> Vec<DevicePath> {
        self.device.iter().flat_map(Device::running_paths).collect()
    }
}

/// Returns false if the kernel has removed the device beneath the gate.
fn has_lun(gate: &Path) -> bool {
    let beneath = fs::read_dir(loop_device::settings(gate).join("slaves"));
    beneath.map_or(true, |entries| entries.flatten().any(|entry| entry.path().exists()))
}

fn bytes_of(lun: &Device) -> u64 {
    u64::from(lun.extents() + 1) * Lun::EXTENT_BYTES
}

/// Returns a key to a path that refuses writes although it is registered. LIO does that after the registration of the
/// path's previous session was preempted. Such a path does not hold the reservation, so that stays.
fn renew_if_refused(path: &DevicePath, key: u64) -> io::Result<()> {
    // Any other error is for multipathd, and for the check of the storage.
    if can_write(path).unwrap_or(true) || device::take_back(path, key) && device::try_register(path, key) == Some(true)
    {
        return Ok(());
    }
    Err(io::Error::other(format!("{} refuses writes", path.name)))
}

impl Array for RealArray {
    fn now(&self) -> Moment {
        clock::now()
    }

    fn lease_end(&self) -> Option<Moment> {
        Some(self.lease_end.load(Ordering::Relaxed)).filter(|end| *end != 0).map(Moment)
    }

    fn gate(&mut self) -> Option<Option<u64>> {
        self.find_gate().inspect_err(|error| tracing::warn!(%error, "cannot look for the gate of a LUN")).ok()
    }

    fn open_gate(&mut self, key: u64, paths: &[String]) -> bool {
        let Some(lun) = &self.device else { return false };
        for path in lun.paths() {
            self.note_held_back(&path.name);
            if paths.contains(&path.name) {
                self.reinstate(lun, &path.name);
            } else {
                // One refused write fails a file system, so a path that is down must not return by itself.
                lun.tell_path("fail", &path.name);
            }
        }
        lun.await_checks(paths);
        // An earlier agent may have ended while it shut a gate.
        lun.tell_map("restorequeueing");
        self.paths = None;
        let opened = paths
            .iter()
            .try_for_each(|path| renew_if_refused(&DevicePath::named(path), key))
            .and_then(|()| mapper::create(&self.gate_name(key)))
            .and_then(|_| self.map(key, lun));
        tracing::info!(storage = %self.storage, ?paths, "registered key {key:#x}");
        has_worked("open the gate of a LUN", opened)
    }

    fn shut_gate(&mut self, key: u64) -> bool {
        tracing::info!(storage = %self.storage, "shutting the gate of key {key:#x}");
        // Without a path the writes would wait, and would land if the array came back without its keys.
        self.device.iter().for_each(|lun| lun.tell_map("disablequeueing"));
        let shut = mapper::shut(&self.gate_name(key)).and_then(|()| missing_is_fine(fs::remove_file(self.note(key))));
        self.device.iter().for_each(|lun| lun.tell_map("restorequeueing"));
        has_worked("shut the gate of a LUN", shut)
    }

    fn suspend_gate(&mut self, key: u64, path: &str) -> bool {
        let is_noted = self.unfinished_path(key).is_some_and(|noted| noted == path);
        let noted = if is_noted { Ok(()) } else { symlink(path, self.note(key)) };
        has_worked("suspend the gate of a LUN", noted.and_then(|()| mapper::suspend(&self.gate_name(key))))
    }

    fn resume_gate(&mut self, key: u64, added: Option<&str>) -> bool {
        if let Some((lun, path)) = self.device.as_ref().zip(added) {
            tracing::info!(storage = %self.storage, path, "registered a further path");
            self.reinstate(lun, path);
        }
        let resumed = mapper::activate(&self.gate_name(key)).and_then(|()| fs::remove_file(self.note(key)));
        has_worked("resume the gate of a LUN", resumed)
    }

    fn unfinished_path(&mut self, key: u64) -> Option<String> {
        Some(fs::read_link(self.note(key)).ok()?.to_string_lossy().into_owned())
    }

    fn paths(&mut self) -> Vec<String> {
        self.running_paths().into_iter().map(|path| path.name).collect()
    }

    fn has_active_path(&mut self) -> bool {
        self.running_paths().iter().any(|path| !path.is_standby())
    }

    fn paths_without(&mut self, key: u64) -> Vec<(String, bool)> {
        let (before, mut now, mut lacking) = (self.paths.take(), BTreeMap::new(), Vec::new());
        for path in self.device.iter().flat_map(Device::paths) {
            // In this order: the kernel counts the error of a write before the write.
            let (Some(writes), Some(errors)) = (path.writes(), path.errors()) else { continue };
            let id = (path.name.clone(), loop_device::sequence(path.node()));
            // The writes before the first look went through an earlier gate, or were judged by an earlier agent.
            let first_look = PathCounts { registered: None, writes };
            let mut counts = before.as_ref().map_or(first_look, |before| before.get(&id).copied().unwrap_or_default());
            if !path.is_running() {
                // The kernel has repeated its writes on other paths.
                counts = first_look;
            } else if counts.registered == Some((key, errors)) {
                counts.writes = writes;
            } else {
                match device::has_key(&path, key) {
                    Some(true) => counts = PathCounts { registered: Some((key, errors)), writes },
                    Some(false) => lacking.push((path.name.clone(), writes != counts.writes)),
                    None => {}
                }
            }
            // Some arrays register all paths of a node at once, so this one may never have lacked the key.
            if counts.registered == Some((key, errors)) && self.held_back(&path.name).is_symlink() {
                self.device.iter().for_each(|lun| self.reinstate(lun, &path.name));
            }
            now.insert(id, counts);
        }
        self.paths = Some(now);
        lacking
    }

    fn has_key(&mut self, path: &str, key: u64) -> Option<bool> {
        device::has_key(&DevicePath::named(path), key)
    }

    fn register(&mut self, path: &str, key: u64) -> Option<bool> {
        // After a restart of the agent, another disk may have the name in the note.
        let path = self.running_paths().into_iter().find(|own| own.name == path)?;
        device::try_register(&path, key)
    }

    fn reserve(&mut self, key: u64) {
        // The keeper reads the result back.
        let _ = device::reserve_on_any(&self.running_paths(), key);
    }

    fn preempt(&mut self, key: u64, victim: u64) -> bool {
        let is_confirmed = device::preempt_on_any(&self.running_paths(), key, victim);
        tracing::info!(storage = %self.storage, is_confirmed, "preempted key {victim:#x}");
        is_confirmed
    }

    fn read_keys(&mut self) -> Option<Registrations> {
        self.device.as_ref()?.registrations().ok()
    }
}
