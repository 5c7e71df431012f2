//! Provides the devices of one mirror storage to the storage driver. It passes each request to the monitor thread,
//! which manages the copies, and waits for the result.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use cluster::agent::MirrorOrder;
use cluster::query::volumes::adoption::Peer;
use cluster::{CopyState, MirrorDisk, Name, Storage, VolumeId};
use decide::gauges::Disks;
use decide::mirror::Stage;
use proto::wire::{AreaFound, OrphansFound};

use super::local_copy::LocalCopy;
use super::{Id, PROMOTED_WITHIN, Shared, attach, copies_in, copy_directory, copy_files, drbd, durability, orphans};
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::block::{fence, loop_device};
use crate::storage::devices::trim::ThinFile;
use crate::storage::devices::{Engine, Opened};
use crate::storage::driver::{Health, Storages};
use crate::storage::error::{Result, StorageError};

/// Maximum wait for a copy to reach a state: detached for a removal, attached for a reader, demoted after a close.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// The disk usage of a copy is reported again when it has changed by at least 1/`USAGE_PART`, and also by at least
/// `USAGE_BYTES`.
const USAGE_PART: u64 = 32;
const USAGE_BYTES: u64 = 16 << 20;
/// Time that one storage check may spend on writing peer notes. The remaining notes wait for the next check. Each note
/// takes two syncs, and a slow check makes the storage count as stalled.
const NOTES_WITHIN: Duration = Duration::from_millis(100);

/// One storage of kind mirror.
pub struct Mirrored {
    pub storages: Storages,
    pub storage: Name,
    pub folder: PathBuf,
}

impl Mirrored {
    fn id(&self, volume: VolumeId) -> Id {
        (volume, self.storage.clone())
    }

    fn copies(&self) -> PathBuf {
        copies_in(&self.storages, &self.storage, &self.folder)
    }

    /// Returns the room that the data of a copy takes on its disk.
    fn allocated(&self, volume: VolumeId, born: u64) -> Option<u64> {
        let data = copy_files::data_of(&self.copies(), volume, born);
        Some(data.metadata().ok()?.blocks() * 512)
    }

    /// Returns the copy of `volume`, but only if the monitor's last look at it used this version of `order`. An earlier
    /// look may have found the copy writable or ready under an order that no longer holds.
    fn copy_seen_under_order<'s>(
        &self,
        shared: &'s Shared,
        volume: VolumeId,
        order: &MirrorOrder,
    ) -> Option<&'s LocalCopy> {
        let copy = shared.copies.get(&order.port)?;
        let is_up_to_date = copy.id == self.id(volume) && copy.turn_version == order.version;
        is_up_to_date.then_some(copy)
    }

    /// Returns the outcome of the promotion: the device if it is primary, or an error if it cannot become primary.
    /// Returns `None` while the outcome is still open.
    fn promotion_outcome(&self, shared: &Shared, volume: VolumeId) -> Option<Result<PathBuf>> {
        if shared.stage == Stage::TakingDown {
            return Some(Err(StorageError::NotPromoted("the node has left".to_owned())));
        }
        let order = shared.order_of(&self.id(volume))?;
        // A stale copy lacks acknowledged writes, and is never promoted.
        let is_current = order.own.as_ref().is_some_and(|own| own.is_current);
        if !is_current {
            return Some(Err(StorageError::CopyStale));
        }

        let copy = self.copy_seen_under_order(shared, volume, order)?;
        // A running step may change the device, so the monitor's last look is trusted only while no step runs.
        let is_writable = copy.turn.is_writable && !copy.is_busy;
        if is_writable && !order.is_held_elsewhere {
            return Some(Ok(drbd::device_of(order.port)));
        }
        if let CopyState::Failed(fault) = &copy.turn.state {
            return Some(Err(StorageError::CopyFailed(fault.to_string())));
        }
        None
    }

    /// Returns the error for a copy that was not promoted in time.
    fn promotion_timeout(&self, volume: VolumeId) -> StorageError {
        let shared = self.storages.mirrors.lock();
        if let Some(order) = shared.order_of(&self.id(volume))
            && let Some(copy) = self.copy_seen_under_order(&shared, volume, order)
            && !copy.last_fault.is_empty()
        {
            return StorageError::NotPromoted(copy.last_fault.clone());
        }
        StorageError::NotPromoted("the cluster has not confirmed it".to_owned())
    }

    /// Tells the monitor that nobody needs `volume` any more, so that it demotes the copy.
    fn stop_wanting(&self, volume: VolumeId) {
        self.storages.mirrors.update(|shared| {
            shared.wanted.remove(&self.id(volume));
        });
    }

    /// Whether `volume` may be mounted without flushes, because both copies make each write durable by themselves.
    fn writes_through(&self, volume: VolumeId) -> bool {
        // Use the notes that are saved in the run folder, not those in memory. Only saved notes keep an older agent
        // from turning write-through off after a downgrade.
        let shared = self.storages.mirrors.lock();
        let copy = shared.copies.values().find(|copy| copy.id == self.id(volume));
        let saved_notes = copy.and_then(|copy| copy.saved_notes.clone());
        drop(shared);

        let Some(notes) = saved_notes else { return false };
        let data = copy_files::data_of(&self.copies(), volume, notes.born);
        notes.skips_flushes && durability::writes_through(&data)
    }

    /// Returns the version that added this node's copy, if that copy is known to have every acknowledged write.
    fn born_if_readable(&self, shared: &Shared, volume: VolumeId) -> Option<u64> {
        let order = shared.order_of(&self.id(volume))?;
        let own = order.own.as_ref()?;
        let copy = self.copy_seen_under_order(shared, volume, order)?;
        let has_every_write = own.is_current && copy.turn.state == CopyState::Ready;
        has_every_write.then_some(own.born)
    }

    /// Updates the room that each copy of this storage takes, for the monitor's reports.
    fn measure_copies(&self) {
        let mirrors = &self.storages.mirrors;
        // The files are measured without the lock, because their disk may hang.
        let mut to_measure = Vec::new();
        for (port, copy) in &mirrors.lock().copies {
            let (volume, storage) = &copy.id;
            if *storage == self.storage {
                to_measure.push((*port, *volume, copy.keeper.notes.born));
            }
        }

        for (port, volume, born) in to_measure {
            let Some(bytes) = self.allocated(volume, born) else { continue };
            let mut shared = mirrors.lock();
            let Some(copy) = shared.copies.get_mut(&port) else { continue };
            // Only a large change is reported, because each report becomes an entry of the log.
            let reported = copy.usage.bytes;
            let has_changed_much = bytes.abs_diff(reported) >= USAGE_BYTES.max(reported / USAGE_PART);
            let is_first_report = reported == 0;
            if is_first_report || has_changed_much {
                copy.usage.bytes = bytes;
            }
        }
    }

    /// Writes a new stamp to the disk if one is due, and returns the disk's mark and stamps. Also writes a peer note
    /// beside each attached copy, which describes the other copy of the mirror.
    fn stamp_disk(&self) -> Result<MirrorDisk> {
        let mut stamps_in_use = Vec::new();
        let mut peer_notes = Vec::new();
        let shared = self.storages.mirrors.lock();
        for copy in shared.copies.values() {
            let (volume, storage) = &copy.id;
            if *storage != self.storage {
                continue;
            }
            let Some(order) = shared.order_of(&copy.id) else { continue };
            // The device may still have the files of an earlier copy.
            let Some(own) = order.own.as_ref().filter(|own| own.born == copy.keeper.notes.born) else { continue };

            let is_in_use = copy.device_bytes > 0;
            if is_in_use {
                stamps_in_use.push(own.disk.stamp);
            }
            let is_attached = !matches!(copy.turn.state, CopyState::Unknown | CopyState::Failed(_));
            if is_attached {
                let data = copy_files::data_of(&self.copies(), *volume, own.born);
                peer_notes.push((data, order.peer.as_ref().map(Peer::from)));
            }
        }
        // Release the lock before writing, so that a disk that hangs does not block the monitor.
        drop(shared);

        write_peer_notes(peer_notes);
        let state = super::proc_drbd::read().step("read the state of DRBD")?;
        let (written, has_lone_copy) = (super::proc_drbd::written(&state), super::proc_drbd::has_lone_copy(&state));
        let activity = super::stamps::Activity { written, has_lone_copy };
        self.storages.mirrors.stamps.renew(&self.copies(), &stamps_in_use, activity)
    }
}

/// Writes each peer note beside the data file of its copy. Stops early once the writes have taken [`NOTES_WITHIN`].
fn write_peer_notes(notes: Vec<(PathBuf, Option<Peer>)>) {
    let mut time_writing = Duration::ZERO;
    for (data, peer) in notes {
        let began = Instant::now();
        // A failed write counts towards the time limit, and is otherwise ignored: without the note, an adoption merely
        // has to ask the operator.
        let has_tried_to_write = orphans::note_peer(&data, peer).unwrap_or(true);
        if has_tried_to_write {
            time_writing += began.elapsed();
        }
        if time_writing >= NOTES_WITHIN {
            break;
        }
    }
}

impl Engine for Mirrored {
    fn check(&self) -> Result<()> {
        drbd::check()
    }

    fn try_out(&self) -> Result<()> {
        if let Some(hazard) = durability::hazard(&self.folder) {
            return Err(StorageError::Hazard(hazard));
        }
        drbd::check()
    }

    /// Also measures the copies and stamps the disk.
    fn probe(&self, storage: &Storage, health: &mut Health) -> Result<()> {
        self.measure_copies();
        health.disk = self.stamp_disk()?;
        health.hazard = durability::hazard(&self.folder);
        health.kernel_without_drbd = self.storages.mirrors.next_kernel.without_drbd();

        let Some(hazard) = &health.hazard else { return Ok(()) };
        if !storage.settings.refuses_hazards {
            return Ok(());
        }
        // A node that has copies keeps them in spite of a hazard.
        let has_copies = !copy_files::folders(&self.copies())?.is_empty();
        if has_copies { Ok(()) } else { Err(StorageError::Hazard(hazard.clone())) }
    }

    fn disks(&self, volume: VolumeId) -> Option<Disks> {
        let shared = self.storages.mirrors.lock();
        let order = shared.order_of(&self.id(volume))?;
        let peer_spare = order.peer_spare;
        let born = order.own.as_ref()?.born;
        drop(shared);

        let room = rustix::fs::statvfs(self.copies()).ok()?;
        let mut allocated = self.allocated(volume, born);
        // An unknown file system may compress files. The allocated size then does not show how much of the volume is
        // still unwritten.
        if allocated.is_some() && !durability::is_known(&self.folder) {
            allocated = None;
        }
        Some(Disks {
            bytes_total: room.f_blocks * room.f_frsize,
            bytes_free: room.f_bavail * room.f_frsize,
            peer_spare,
            allocated,
        })
    }

    fn thin_file(&self, volume: VolumeId) -> Option<ThinFile> {
        let shared = self.storages.mirrors.lock();
        let order = shared.order_of(&self.id(volume))?;
        let path = copy_files::data_of(&self.copies(), volume, order.own.as_ref()?.born);
        Some(ThinFile { path, unreadable_blocks: order.unreadable_blocks.clone() })
    }

    fn check_folder(&self, storage: &Storage) -> Result<()> {
        self.storages.mirrors.check_disk(storage)?;
        let ports: Vec<u32> = self.storages.mirrors.lock().copies.keys().copied().collect();
        for port in ports {
            attach::check_attached(&copy_directory(&self.storages, port), &self.copies())?;
        }
        Ok(())
    }

    /// Waits until this node's copy is primary. `turn` is only passed on, because the log already decides which node
    /// may write to a mirror.
    fn open(
        &self,
        volume: VolumeId,
        turn: u64,
        _bytes: u64,
        _access: cluster::VolumeAccess,
        progress: &Progress,
    ) -> Result<Opened> {
        progress.waits_for("the cluster to confirm that its copy on this node is current");
        let mirrors = &self.storages.mirrors;
        mirrors.update(|shared| {
            shared.wanted.insert(self.id(volume));
            shared.last_start_at = Some(Instant::now());
        });
        // Wake the steps that wait in `yield_to_starts`. A step of this copy must not wait any longer.
        mirrors.start_asked.notify_all();

        let promotion = match mirrors.wait_for(PROMOTED_WITHIN, |shared| self.promotion_outcome(shared, volume)) {
            Some(promotion) => promotion,
            None => Err(self.promotion_timeout(volume)),
        };
        match promotion {
            Ok(device) => {
                Ok(Opened { device, turn, writes_through: self.writes_through(volume), ticket: 0, spare_bytes: 0 })
            }
            Err(error) => {
                self.stop_wanting(volume);
                Err(error)
            }
        }
    }

    /// Returns whether the copy is still primary. If another node has taken over meanwhile, this copy is detached, and
    /// its mount fails.
    fn renew(&self, volume: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool> {
        let promotion = self.storages.mirrors.wait_for(SETTLED_WITHIN, |shared| self.promotion_outcome(shared, volume));
        opened.turn = turn;
        let is_still_primary = matches!(promotion, Some(Ok(_)));
        Ok(is_still_primary)
    }

    /// DRBD lets nobody open a secondary, so readers get the file of this node's copy.
    fn open_read_only(&self, volume: VolumeId) -> Result<(Opened, Option<File>)> {
        let born = self.storages.mirrors.wait_for(SETTLED_WITHIN, |shared| self.born_if_readable(shared, volume));
        let Some(born) = born else { return Err(StorageError::CopyStale) };
        let data = fence::read(&copy_files::data_of(&self.copies(), volume, born))?;
        let (handle, device) = loop_device::device_of(&data).step("create a loop device")?;
        Ok((Opened { device, ..Opened::default() }, Some(handle)))
    }

    /// Does nothing: the monitor enlarges each copy when the leader orders a larger size.
    fn grow(&self, _volume: VolumeId, _bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Waits until the copy is demoted to secondary, so that the next holder can be promoted without a disconnect.
    fn close(&self, volume: VolumeId, opened: &Opened) -> Result<()> {
        let was_read_only = opened.turn == 0;
        if was_read_only {
            return Ok(());
        }
        self.stop_wanting(volume);

        // The monitor's next look begins the demotion, and the copy is busy until that has ended.
        let id = self.id(volume);
        self.storages.mirrors.wait_until(SETTLED_WITHIN, |shared| {
            let is_busy = shared.copies.values().any(|copy| copy.id == id && copy.is_busy);
            !shared.needs_look && !is_busy
        });
        Ok(())
    }

    fn list(&self) -> Result<BTreeMap<u64, AreaFound>> {
        let mut areas: BTreeMap<u64, AreaFound> = BTreeMap::new();
        for (VolumeId(container), folder) in copy_files::folders(&self.copies()).step("list the copies")? {
            let area = areas.entry(container).or_insert(AreaFound { container, ..AreaFound::default() });
            let Ok(data) = folder.join("data").metadata() else { continue };
            let modified = data.modified().unwrap_or(UNIX_EPOCH);
            area.bytes += data.blocks() * 512;
            area.changed_unix_ms = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        }
        Ok(areas)
    }

    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()> {
        orphans::write_definitions(&self.copies(), definitions)
    }

    fn orphans(&self, after: u64) -> Result<OrphansFound> {
        orphans::find(&self.copies(), &self.storages.cluster.to_string(), after)
    }

    fn remove(&self, volume: VolumeId) -> Result<()> {
        let id = self.id(volume);
        let is_detached = self.storages.mirrors.wait_until(SETTLED_WITHIN, |shared| {
            // Until the first orders arrive, the agent does not know whether the cluster still needs the copy.
            let Some(orders) = &shared.orders else { return false };
            let has_copy = shared.copies.values().any(|copy| copy.id == id);
            !orders.contains_key(&id) && !has_copy
        });
        if !is_detached {
            return Err(StorageError::Busy);
        }
        Ok(copy_files::remove(&self.copies(), volume).step("remove its files")?)
    }
}
