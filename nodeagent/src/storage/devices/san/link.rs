//! The state that all threads share about one LUN, and the way in which they get a volume and give it back.

use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::{Grant, LunOrder};
use cluster::{LunReport, Name, Storage, UsePurpose, UseStage, VolumeId};
use decide::san::Uses;

use super::device::Device;
use super::error::SanError;
use super::gate::{Gate, PREFIX};
use super::labels::Header;
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::block::mapper;
use crate::storage::error::{Result, StorageError};

/// Time for which a thread waits while another one works on the same volume.
pub const FREE_WITHIN: Duration = Duration::from_secs(30);
/// Time for which a mount waits for its grant. It covers the 30 s for a release, and the 60 s after a preempt twice.
const MOUNT_GRANTED_WITHIN: Duration = Duration::from_secs(160);
/// The same for other work, which is repeated later.
pub const GRANTED_WITHIN: Duration = Duration::from_secs(10);

pub struct Link {
    pub name: Name,
    shared: Mutex<Shared>,
    changed: Condvar,
}

pub struct Shared {
    pub storage: Arc<Storage>,
    pub order: LunOrder,
    /// The result of the keeper's last round. The report has no uses.
    pub found: Option<Found>,
    pub fault: Option<String>,
    pub gate: Option<Arc<Gate>>,
    pub report: Option<LunReport>,
    pub uses: Uses,
    /// The volumes on whose tables or labels a thread works.
    busy: BTreeSet<VolumeId>,
    /// The keeper is not to wait for its next round.
    pub is_round_due: bool,
    /// Counts the changes, so that a thread misses none while it works without the lock.
    pub version: u64,
    pub end: Option<End>,
}

#[derive(Clone)]
pub struct Found {
    pub device: Device,
    pub header: Header,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    NodeLeaves,
    StorageRemoved,
}

/// The right to work on one volume, until this is dropped.
pub struct Turn<'a> {
    link: &'a Link,
    volume: VolumeId,
}

/// A volume that this node holds, with the gate of the key that holds it.
pub struct Held {
    pub grant: Grant,
    pub gate: Arc<Gate>,
    pub found: Found,
}

impl Shared {
    /// Returns the gate, if the log has its key as live.
    pub fn live_gate(&self) -> Option<&Arc<Gate>> {
        self.gate.as_ref().filter(|gate| self.order.is_live && self.order.key == Some(gate.key))
    }

    /// Returns the volume's current use, if it is granted.
    pub fn held(&mut self, volume: VolumeId) -> Option<Held> {
        let (gate, found) = (Arc::clone(self.live_gate()?), self.found.clone()?);
        Some(Held { grant: self.uses.grant(volume, &self.order)?.clone(), gate, found })
    }

    pub fn is_busy(&self, volume: VolumeId) -> bool {
        self.busy.contains(&volume)
    }
}

impl Link {
    pub fn new(storage: Arc<Storage>, order: LunOrder) -> Link {
        let (found, fault, gate, report, uses, busy, is_round_due, version, end) = Default::default();
        let name = storage.name.clone();
        let shared = Shared { storage, order, found, fault, gate, report, uses, busy, is_round_due, version, end };
        Link { name, shared: Mutex::new(shared), changed: Condvar::new() }
    }

    pub fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes all that wait.
    pub fn change<T>(&self, change: impl FnOnce(&mut Shared) -> T) -> T {
        let mut shared = self.lock();
        shared.version += 1;
        self.changed.notify_all();
        change(&mut shared)
    }

    /// Asks `answer` after each change, until it returns something or `limit` has passed.
    pub fn wait<T>(&self, limit: Duration, mut answer: impl FnMut(&mut Shared) -> Option<T>) -> Option<T> {
        let (mut shared, until) = (self.lock(), Instant::now() + limit);
        loop {
            if let Some(answer) = answer(&mut shared) {
                return Some(answer);
            }
            let left = until.checked_duration_since(Instant::now())?;
            shared = self.changed.wait_timeout(shared, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub fn turn(&self, volume: VolumeId) -> Result<Turn<'_>> {
        let is_free = self.wait(FREE_WITHIN, |shared| shared.busy.insert(volume).then_some(()));
        is_free.map(|()| Turn { link: self, volume }).ok_or(StorageError::Busy)
    }
}

/// Returns the name of a volume's device. Each grant has its own, so a table of `error` is never replaced.
pub fn device_name(storage: &Name, volume: VolumeId, ticket: u64) -> String {
    format!("{PREFIX}{storage}.{}.{ticket:x}", volume.0)
}

impl Turn<'_> {
    /// Asks the log for the volume, and waits for the grant. The caller must [`release`](Self::release) it.
    pub fn take(&self, purpose: UsePurpose, bytes: u64, progress: Option<&Progress>) -> Result<Held> {
        let (link, volume) = (self.link, self.volume);
        let ticket = uuid::Uuid::new_v4().as_u64_pair().1;
        if link.lock().uses.get_mut(volume).is_some() {
            return Err(StorageError::Busy);
        }
        link.change(|shared| shared.uses.ask(volume, ticket, purpose, bytes));
        let limit = if purpose == UsePurpose::Mount { MOUNT_GRANTED_WITHIN } else { GRANTED_WITHIN };
        let mut awaited = String::new();
        let held = link.wait(limit, |shared| {
            let now = match shared.order.delays.iter().find(|delay| delay.volume == volume) {
                Some(delay) => &delay.waits_for,
                None if shared.live_gate().is_none() => "its key for the LUN",
                None => "the cluster to grant its volume",
            };
            if awaited != now {
                awaited = now.to_owned();
                progress.iter().for_each(|progress| progress.waits_for(now));
            }
            shared.held(volume)
        });
        progress.iter().for_each(|progress| progress.end());
        held.ok_or_else(|| {
            link.change(|shared| shared.uses.end(volume, ticket, UseStage::Released));
            SanError::NotGranted(awaited).into()
        })
    }

    /// Fails all further writes under that grant, and tells the log. Waits for the writes in flight.
    pub fn release(&self, ticket: u64, stage: UseStage) -> Result<()> {
        mapper::shut(&device_name(&self.link.name, self.volume, ticket)).step("remove its device")?;
        self.link.change(|shared| shared.uses.end(self.volume, ticket, stage));
        Ok(())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.link.change(|shared| shared.busy.remove(&self.volume));
    }
}
