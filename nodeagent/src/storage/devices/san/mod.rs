//! The engine of the kind san: each volume is some extents of one LUN, which the log grants to one node at a time.
//!
//! `device` finds the LUN, and `trial` proves its fence before it is added. `gate` carries out the commands of
//! [`decide::san`], on the threads of `monitor`. `link` asks for a `volume`, whose `labels` lie behind a `gpt`.
//! See docs/internals/design/san.md.

mod device;
pub mod error;
mod gate;
mod gpt;
mod labels;
mod link;
mod monitor;
mod trial;
mod volume;

use std::collections::BTreeMap;
use std::fs::File;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{LabelledVolume, Lun, Name, Storage, UsePurpose, UseStage, VolumeAccess, VolumeId};
use proto::wire::{AreaFound, DescribedVolume, OrphansFound};

use self::device::open_direct;
use self::error::SanError;
use self::gate::Gate;
use self::labels::{BLOCK_BYTES, SCRATCH_AT};
use self::link::{Found, GRANTED_WITHIN, Held, Link, Shared};
pub use self::monitor::Luns;
pub use self::trial::try_lun;
use self::volume::Volume;
use super::{Engine, Opened, find, load};
use crate::host::command;
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::driver::{Health, Storages};
use crate::storage::error::{Result, StorageError};

/// Time for which a check waits for the node's key. That is replaced after each boot, which is no fault.
const KEY_WITHIN: Duration = Duration::from_secs(20);
/// Time for which a start waits for a path, as writes do, and the interval of its tries.
const PATH_WITHIN: Duration = Duration::from_secs(60);
const PATH_LOOK: Duration = Duration::from_millis(500);
/// Limits of one list of orphans, so that it fits a message and comes within seconds.
const ANSWER_BYTES: usize = 2 << 20;
const ANSWER_VOLUMES: usize = 500;

pub struct San {
    pub storages: Storages,
    pub storage: Name,
}

impl San {
    fn link(&self) -> Result<Arc<Link>> {
        Ok(self.storages.luns.link(&self.storage).ok_or(SanError::NoKey)?)
    }

    fn volume<'a>(&'a self, held: &'a Held) -> Volume<'a> {
        let device = link::device_name(&self.storage, held.grant.volume, held.grant.ticket);
        Volume { held, storage: &self.storage, cluster: self.storages.cluster.to_string(), device }
    }

    /// Returns the volumes that the labels name, and a file for further reading. That needs no key.
    fn labelled_volumes(&self) -> Result<(Vec<LabelledVolume>, File)> {
        let link = self.link()?;
        let found = link.wait(GRANTED_WITHIN, |shared| shared.found.clone());
        let Found { device, header } = found.ok_or_else(|| lack_of_key(&link.lock()))?;
        let read = device.on_any_path(|path| {
            let lun = open_direct(path.node(), false)?;
            Ok((header.read_volumes(&lun, device.extents(), &self.storages.cluster.to_string())?, lun))
        });
        Ok(read.step("read its labels")?)
    }

    /// Returns those of `definitions` that the LUN does not have yet.
    fn changed<'d>(&self, definitions: Vec<(VolumeId, &'d str)>) -> Result<Vec<(VolumeId, &'d str)>> {
        if definitions.is_empty() {
            return Ok(definitions);
        }
        let ((volumes, lun), mut changed) = (self.labelled_volumes()?, Vec::new());
        for (volume, definition) in definitions {
            let own = volumes.iter().filter(|it| it.is_own && it.volume == volume).max_by_key(|it| it.serial);
            let present = own.map(|it| labels::read_definition(&lun, it.extents[0], it.serial)).transpose()?;
            if present.unwrap_or_default() != definition {
                changed.push((volume, definition));
            }
        }
        Ok(changed)
    }

    /// Takes a volume for one piece of work, and releases it with `stage` if that has worked.
    fn with_volume(
        &self,
        volume: VolumeId,
        (purpose, stage): (UsePurpose, UseStage),
        work: impl FnOnce(&Volume<'_>) -> Result<()>,
    ) -> Result<()> {
        let link = self.link()?;
        let turn = link.turn(volume)?;
        let held = turn.take(purpose, 0, None)?;
        let result = work(&self.volume(&held));
        turn.release(held.grant.ticket, if result.is_ok() { stage } else { UseStage::Released }).and(result)
    }
}

/// Returns why the node cannot get volumes.
fn lack_of_key(shared: &Shared) -> SanError {
    match &shared.fault {
        Some(fault) => SanError::Obstacle(fault.clone()),
        None if !shared.order.obstacle.is_empty() => SanError::Obstacle(shared.order.obstacle.to_string()),
        None if !shared.order.is_ready => SanError::NotSurveyed,
        None => SanError::NoKey,
    }
}

/// Writes through the gate, as containers do. A write that hangs must not keep the agent from ending, so it has a process
/// of its own. That gets the open device, whose name may be another's by the time it runs.
fn write_scratch_block(gate: &Gate) -> Result<()> {
    let (size, place) = (format!("bs={BLOCK_BYTES}"), format!("seek={}", SCRATCH_AT / BLOCK_BYTES as u64));
    let mut dd = Command::new(find("dd", "coreutils")?);
    dd.args(["if=/dev/zero", &size, &place, "count=1", "oflag=direct", "conv=notrunc", "status=none"])
        .env("LC_ALL", "C");
    let ended = dd.stdin(Stdio::null()).stdout(open_direct(&gate.device, true)?).output().step("run dd")?;
    if ended.status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&ended.stderr);
    let cause = command::last_line(&output).and_then(|line| line.rsplit(": ").next()).unwrap_or_default();
    Err(SanError::WriteRefused(cause.to_owned()).into())
}

/// Errs unless the array has the key of `held` and a reservation. Waits while no path answers and the grant lasts.
fn check_fence(link: &Link, held: &Held, progress: &Progress) -> Result<()> {
    let until = Instant::now() + PATH_WITHIN;
    let is_granted = || link.lock().held(held.grant.volume).is_some_and(|now| now.grant.ticket == held.grant.ticket);
    let mut found = held.found.device.registrations();
    while found.is_err() && Instant::now() < until && is_granted() {
        progress.waits_for("a path to its LUN");
        std::thread::sleep(PATH_LOOK);
        found = held.found.device.registrations();
    }
    progress.end();
    let found = found.step("read the keys of the LUN")?;
    if found.is_reserved && found.keys.contains(&held.gate.key) { Ok(()) } else { Err(SanError::NotFenced.into()) }
}

fn note_labelled(link: &Link, held: &Held) {
    link.change(|shared| {
        let current = shared.uses.get_mut(held.grant.volume);
        current.into_iter().for_each(|current| current.labelled = held.grant.extents.len() as u32);
    });
}

impl Engine for San {
    fn check(&self) -> Result<()> {
        load("dm_mod")
    }

    fn probe(&self, _storage: &Storage, health: &mut Health) -> Result<()> {
        let link = self.link()?;
        let gate = link.wait(KEY_WITHIN, |shared| match shared.live_gate().filter(|_| shared.order.is_ready) {
            Some(gate) => Some(Some(Arc::clone(gate))),
            None => matches!(lack_of_key(shared), SanError::Obstacle(_)).then_some(None),
        });
        let gate = gate.flatten().ok_or_else(|| lack_of_key(&link.lock()))?;
        let began = Instant::now();
        write_scratch_block(&gate)?;
        health.latency = Some(began.elapsed());

        let order = &link.lock().order;
        health.bytes_total = u64::from(order.extents) * Lun::EXTENT_BYTES;
        health.bytes_free = u64::from(order.free_extents) * Lun::EXTENT_BYTES;
        health.bytes_reserved = 0;
        Ok(())
    }

    fn open(
        &self,
        volume: VolumeId,
        turn: u64,
        bytes: u64,
        _access: VolumeAccess,
        progress: &Progress,
    ) -> Result<Opened> {
        let link = self.link()?;
        let own_turn = link.turn(volume)?;
        let held = own_turn.take(UsePurpose::Mount, bytes, Some(progress))?;
        let open = || {
            check_fence(&link, &held, progress)?;
            self.volume(&held).open(bytes).map_err(|error| match error {
                StorageError::San(SanError::VolumeLost) => {
                    StorageError::VolumeMissing("whole volume on the LUN".to_owned())
                }
                error => error,
            })
        };
        let (device, spare_bytes) =
            open().inspect_err(|_| drop(own_turn.release(held.grant.ticket, UseStage::Released)))?;
        note_labelled(&link, &held);
        Ok(Opened { device, turn, ticket: held.grant.ticket, spare_bytes, ..Opened::default() })
    }

    /// The log knows nothing of turns: it lets no other node have the volume of a container that is assigned here.
    fn renew(&self, volume: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool> {
        let held = self.link()?.lock().held(volume);
        let is_kept = held.is_some_and(|held| held.grant.ticket == opened.ticket && !held.grant.is_recalled);
        opened.turn = if is_kept { turn } else { opened.turn };
        Ok(is_kept)
    }

    /// Only shared disks have several readers, and the log allows none on a LUN.
    fn open_read_only(&self, _volume: VolumeId) -> Result<(Opened, Option<File>)> {
        Err(StorageError::NotAssigned)
    }

    fn grow(&self, volume: VolumeId, bytes: u64) -> Result<()> {
        let link = self.link()?;
        let _turn = link.turn(volume)?;
        link.change(|shared| shared.uses.get_mut(volume).into_iter().for_each(|current| current.bytes = bytes));
        let grown = link.wait(GRANTED_WITHIN, |shared| {
            let Some(held) = shared.held(volume) else { return Some(Err(StorageError::NotHeldHere)) };
            match Lun::extents_for(bytes).saturating_sub(held.grant.extents.len() as u32) {
                0 => Some(Ok(held)),
                lacking if lacking > shared.order.free_extents => {
                    Some(Err(SanError::Full(self.storage.clone()).into()))
                }
                _ => None,
            }
        });
        let held = grown.ok_or(StorageError::NotGrown)??;
        self.volume(&held).grow(bytes)?;
        note_labelled(&link, &held);
        Ok(())
    }

    fn close(&self, volume: VolumeId, opened: &Opened) -> Result<()> {
        match self.link() {
            Ok(link) => link.turn(volume)?.release(opened.ticket, UseStage::Released),
            // Without orders there is nobody to tell. The next ones show a grant without a mount, which is released then.
            Err(_) => {
                Ok(crate::storage::block::mapper::shut(&link::device_name(&self.storage, volume, opened.ticket))?)
            }
        }
    }

    fn list(&self) -> Result<BTreeMap<u64, AreaFound>> {
        let found = |it: LabelledVolume| {
            let bytes = it.extents.len() as u64 * Lun::EXTENT_BYTES;
            (it.volume.0, AreaFound { container: it.volume.0, bytes, ..AreaFound::default() })
        };
        Ok(self.labelled_volumes()?.0.into_iter().filter(|it| it.is_own).map(found).collect())
    }

    fn remove(&self, volume: VolumeId) -> Result<()> {
        // After a move to another storage, this node may still be unmounting it.
        self.link()?.wait(link::FREE_WITHIN, |shared| shared.uses.get_mut(volume).is_none().then_some(()));
        self.with_volume(volume, (UsePurpose::Discard, UseStage::Discarded), |volume| volume.discard())
    }

    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()> {
        let (link, mut others) = (self.link()?, Vec::new());
        for (volume, definition) in definitions.iter().map(|(volume, text)| (VolumeId(*volume), text.as_str())) {
            let _turn = link.turn(volume)?;
            let held = link.lock().held(volume);
            match held {
                Some(held) => self.volume(&held).describe(definition)?,
                None => others.push((volume, definition)),
            }
        }
        // A new leader sends all definitions, and each volume that is taken costs two entries of the log.
        self.changed(others)?.into_iter().try_for_each(|(volume, definition)| {
            self.with_volume(volume, (UsePurpose::Describe, UseStage::Released), |volume| volume.describe(definition))
        })
    }

    fn orphans(&self, after: u64) -> Result<OrphansFound> {
        let (mut volumes, lun) = self.labelled_volumes()?;
        volumes.sort_by_key(|it| it.volume);
        let mut page = OrphansFound { highest: volumes.last().map_or(0, |it| it.volume.0), ..OrphansFound::default() };
        let mut bytes = 0;
        for LabelledVolume { serial, volume, is_own, extents } in volumes.into_iter().filter(|it| it.volume.0 > after) {
            // All volumes of one id go on the same page, because the next page begins with the next id.
            let is_full = bytes > ANSWER_BYTES || page.volumes.len() >= ANSWER_VOLUMES;
            if is_full && page.volumes.last().is_some_and(|last| last.volume < volume.0) {
                page.more = true;
                break;
            }
            let definition = labels::read_definition(&lun, extents[0], serial).step("read a definition")?;
            bytes += definition.len();
            page.volumes.push(DescribedVolume { volume: volume.0, serial, is_own, definition });
        }
        Ok(page)
    }
}
