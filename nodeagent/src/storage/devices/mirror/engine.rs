//! Hands the devices of one mirror storage to the driver. It asks the thread that keeps the copies, and waits for it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorDisk, Name, Storage, VolumeId};
use decide::gauges::Disks;
use decide::mirror::{Stage, Turn};
use proto::wire::{AreaFound, OrphansFound};

use super::orphans;
use super::{Id, Kept, PROMOTED_WITHIN, Shared, copies_in, copy_directory, drbd, durability};
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::block::{fence, loop_device};
use crate::storage::devices::{Engine, Opened};
use crate::storage::driver::{Health, Storages};
use crate::storage::error::{Result, StorageError};

/// Time for which a removal waits until the copy is detached, and a reader until it is attached.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// The room of a copy is reported again when it has changed by this part and by that many bytes.
const USAGE_PART: u64 = 32;
const USAGE_BYTES: u64 = 16 << 20;
/// Time after which a check leaves further notes to the next one. Each takes two syncs, and a check that takes long makes
/// the storage count as stalled.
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

    fn allocated(&self, volume: VolumeId, born: u64) -> Option<u64> {
        Some(drbd::data_of(&self.copies(), volume, born).metadata().ok()?.blocks() * 512)
    }

    /// Returns the order of a volume, and its copy once that was looked at under this order.
    fn find<'s>(&self, shared: &'s Shared, volume: VolumeId) -> Option<(&'s MirrorOrder, Option<&'s Kept>)> {
        let (order, _) = shared.orders.as_ref()?.get(&self.id(volume))?;
        let is_fresh = |kept: &&Kept| kept.id == self.id(volume) && kept.turn.1 == order.version;
        Some((order, shared.copies.get(&order.port).filter(is_fresh)))
    }

    /// Returns the disk, and notes beside each copy what it knows of the other one.
    fn stamp(&self) -> Result<MirrorDisk> {
        let (mut in_use, mut peers) = (Vec::new(), Vec::new());
        let shared = self.storages.mirrors.lock();
        for kept in shared.copies.values().filter(|kept| kept.id.1 == self.storage) {
            let Some((order, _)) = self.find(&shared, kept.id.0) else { continue };
            let Some(own) = order.own.as_ref().filter(|own| own.born == kept.keeper.notes.born) else { continue };
            in_use.extend((kept.bytes > 0).then_some(own.disk.stamp));
            if !matches!(kept.turn.0.state, CopyState::Unknown | CopyState::Failed(_)) {
                peers.push((drbd::data_of(&self.copies(), kept.id.0, own.born), order.peer.as_ref().map(Into::into)));
            }
        }
        drop(shared);
        let mut spent = Duration::ZERO;
        for (data, peer) in peers {
            let began = Instant::now();
            // A note that cannot be written only makes an adoption ask.
            if orphans::note_peer(&data, peer).unwrap_or(true) {
                spent += began.elapsed();
            }
            if spent >= NOTES_WITHIN {
                break;
            }
        }
        self.storages.mirrors.stamps.renew(&self.copies(), &in_use)
    }

    /// Returns the device once it is primary, or the reason why it will not be.
    fn promoted(&self, shared: &Shared, volume: VolumeId) -> Option<Result<PathBuf>> {
        if shared.stage == Stage::TakingDown {
            return Some(Err(StorageError::NotPromoted("the node has left".to_owned())));
        }
        match self.find(shared, volume)? {
            (order, _) if !order.own.as_ref().is_some_and(|own| own.is_current) => Some(Err(StorageError::CopyStale)),
            (order, Some(kept)) if kept.turn.0.is_writable && !kept.is_busy && !order.is_held_elsewhere => {
                Some(Ok(drbd::device_of(order.port)))
            }
            (_, Some(Kept { turn: (Turn { state: CopyState::Failed(fault), .. }, _), .. })) => {
                Some(Err(StorageError::CopyFailed(fault.to_string())))
            }
            _ => None,
        }
    }
}

impl Engine for Mirrored {
    fn check(&self) -> Result<()> {
        drbd::check()
    }

    fn try_out(&self) -> Result<()> {
        durability::hazard(&self.folder).map_or_else(drbd::check, |hazard| Err(StorageError::Hazard(hazard)))
    }

    /// Also measures the copies. A node that has some keeps them in spite of a hazard.
    fn probe(&self, storage: &Storage, health: &mut Health) -> Result<()> {
        let own = |kept: &Kept| (kept.id.1 == self.storage).then_some((kept.id.0, kept.keeper.notes.born));
        let copies: Vec<_> =
            self.storages.mirrors.lock().copies.iter().filter_map(|(port, kept)| Some((*port, own(kept)?))).collect();
        for (port, (volume, born)) in copies {
            let Some(bytes) = self.allocated(volume, born) else { continue };
            let is_news = |known: u64| known == 0 || bytes.abs_diff(known) >= USAGE_BYTES.max(known / USAGE_PART);
            if let Some(kept) =
                self.storages.mirrors.lock().copies.get_mut(&port).filter(|kept| is_news(kept.usage.bytes))
            {
                kept.usage.bytes = bytes;
            }
        }
        health.disk = self.stamp()?;
        health.hazard = durability::hazard(&self.folder);
        match health.hazard.clone().filter(|_| storage.settings.refuses_hazards) {
            Some(hazard) if drbd::folders(&self.copies())?.is_empty() => Err(StorageError::Hazard(hazard)),
            _ => Ok(()),
        }
    }

    fn disks(&self, volume: VolumeId) -> Option<Disks> {
        let (peer_spare, born) = self
            .find(&self.storages.mirrors.lock(), volume)
            .and_then(|(order, _)| Some((order.peer_spare, order.own.as_ref()?.born)))?;
        let (room, allocated) = (rustix::fs::statvfs(self.copies()).ok()?, self.allocated(volume, born));
        let (bytes_total, bytes_free) = (room.f_blocks * room.f_frsize, room.f_bavail * room.f_frsize);
        Some(Disks {
            bytes_total,
            bytes_free,
            peer_spare,
            allocated: allocated.filter(|_| durability::is_known(&self.folder)),
        })
    }

    fn check_folder(&self, storage: &Storage) -> Result<()> {
        self.storages.mirrors.check_disk(storage)?;
        let ports: Vec<u32> = self.storages.mirrors.lock().copies.keys().copied().collect();
        ports
            .into_iter()
            .try_for_each(|port| drbd::check_attached(&copy_directory(&self.storages, port), &self.copies()))
    }

    /// The log orders the holders of a mirror, so the turn does not matter.
    fn open(&self, volume: VolumeId, turn: u64, _bytes: u64, progress: &Progress) -> Result<Opened> {
        progress.waits_for("the cluster to confirm that its copy on this node is current");
        let mirrors = &self.storages.mirrors;
        mirrors.stir(|shared| (shared.wanted.insert(self.id(volume)), shared.asked.replace(Instant::now())));
        mirrors.asked.notify_all();
        let device = mirrors.until(PROMOTED_WITHIN, |shared| self.promoted(shared, volume)).unwrap_or_else(|| {
            let shared = mirrors.lock();
            let kept = self.find(&shared, volume).and_then(|(_, kept)| kept).filter(|kept| !kept.trouble.is_empty());
            Err(StorageError::NotPromoted(
                kept.map_or_else(|| "the cluster has not confirmed it".to_owned(), |it| it.trouble.clone()),
            ))
        });
        if device.is_err() {
            mirrors.stir(|shared| shared.wanted.remove(&self.id(volume)));
        }
        let device = device?;
        let notes =
            mirrors.lock().copies.values().find(|kept| kept.id == self.id(volume)).and_then(|it| it.saved.clone());
        let data = notes.filter(|it| it.skips_flushes).map(|it| drbd::data_of(&self.copies(), volume, it.born));
        Ok(Opened { device, turn, writes_through: data.is_some_and(|data| durability::writes_through(&data)) })
    }

    /// A copy that has lost its turn is detached, and its mount fails.
    fn renew(&self, volume: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool> {
        let device = self.storages.mirrors.until(SETTLED_WITHIN, |shared| self.promoted(shared, volume));
        opened.turn = turn;
        Ok(device.is_some_and(|device| device.is_ok()))
    }

    /// DRBD lets nobody open a secondary, so readers get the file of this node's copy.
    fn open_read_only(&self, volume: VolumeId) -> Result<(Opened, Option<File>)> {
        let born = self.storages.mirrors.until(SETTLED_WITHIN, |shared| {
            let (order, kept) = self.find(shared, volume)?;
            order
                .own
                .as_ref()
                .filter(|own| own.is_current && kept.is_some_and(|it| it.turn.0.state == CopyState::Ready))
                .map(|own| own.born)
        });
        let data = drbd::data_of(&self.copies(), volume, born.ok_or(StorageError::CopyStale)?);
        let (file, device) = loop_device::device_of(&fence::read(&data)?).step("create a loop device")?;
        Ok((Opened { device, ..Opened::default() }, Some(file)))
    }

    /// Both copies grow when the log says so.
    fn grow(&self, _volume: VolumeId, _bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Waits for the end of the role of primary, so that the next holder need not disconnect.
    fn close(&self, volume: VolumeId, opened: &Opened) -> Result<()> {
        if opened.turn == 0 {
            return Ok(());
        }
        let mirrors = &self.storages.mirrors;
        mirrors.stir(|shared| shared.wanted.remove(&self.id(volume)));
        let is_over = |shared: &Shared| {
            !shared.is_stirred && shared.copies.values().all(|it| it.id != self.id(volume) || !it.is_busy)
        };
        mirrors.until(SETTLED_WITHIN, |shared| is_over(shared).then_some(()));
        Ok(())
    }

    fn list(&self) -> Result<BTreeMap<u64, AreaFound>> {
        let mut all: BTreeMap<u64, AreaFound> = BTreeMap::new();
        for (VolumeId(container), folder) in drbd::folders(&self.copies()).step("list the copies")? {
            let found = all.entry(container).or_insert(AreaFound { container, ..AreaFound::default() });
            let Ok(data) = folder.join("data").metadata() else { continue };
            let changed = data.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            (found.bytes, found.changed_unix_ms) = (found.bytes + data.blocks() * 512, changed.as_millis() as i64);
        }
        Ok(all)
    }

    fn write_definitions(&self, definitions: &BTreeMap<u64, String>) -> Result<()> {
        orphans::write_definitions(&self.copies(), definitions)
    }

    fn orphans(&self, after: u64) -> Result<OrphansFound> {
        orphans::find(&self.copies(), &self.storages.cluster.to_string(), after)
    }

    fn remove(&self, volume: VolumeId) -> Result<()> {
        let is_detached = |shared: &Shared| {
            let is_ordered = shared.orders.as_ref()?.contains_key(&self.id(volume));
            (!is_ordered && shared.copies.values().all(|kept| kept.id != self.id(volume))).then_some(())
        };
        self.storages.mirrors.until(SETTLED_WITHIN, is_detached).ok_or(StorageError::Busy)?;
        Ok(drbd::remove(&self.copies(), volume).step("remove its files")?)
    }
}
