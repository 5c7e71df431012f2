//! Notes where each workload writes, and abandons one whose storage is lost: it is killed and cut off from the network,
//! and its tasks and mounts are cleared away whenever the kernel lets them go.
//! Absent: when a workload is abandoned, which `decide` says.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use cluster::{ContainerId, Name};
use guard::containment::{Note, Writes};

use super::Containers;
use crate::host::error::Step as _;
use crate::host::names::name_of;
use crate::host::starters::{key_of, leaf};
use crate::host::{clock, workload};
use crate::network;
use crate::storage::unfenced;
use crate::storage::volume::mount_points;
use crate::work::{Driver as _, Key, StartOrder, WorkError};

/// Time for which a start waits until an abandoned epoch of its container is gone.
const CLEARED_WITHIN: Duration = Duration::from_secs(60);
/// Longest time for which a new agent waits for the images of containers that ended without an agent.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// The workloads that a thread is clearing away. Its lock is also held while a note is changed.
pub(super) type Clearing = Mutex<BTreeSet<Key>>;

impl Containers {
    /// Writes the note of a start that has not touched its storage yet.
    pub(super) fn begin_note(&self, order: &StartOrder) -> Result<(), WorkError> {
        let (incarnation, policy) = (order.incarnation.0, workload::guard_policy(order.policy));
        let (storages, leaf) = (vec![order.spec.storage.name.to_string()], leaf(order.key.0, order.key.1));
        unfenced::begin(self.run_dir(), &leaf).step("record its start")?;
        let note = Note { incarnation, policy, writes: Writes::Fenced, is_abandoned: false, storages };
        Ok(note.write(self.run_dir(), &leaf).step("record its start")?)
    }

    /// Adds to the note of a workload before it gets something to write to. Errs if it was abandoned meanwhile.
    pub(super) fn note_writes(&self, key: Key, writes: Writes, storage: Option<&Name>) -> Result<(), WorkError> {
        let (leaf, _changing) = (leaf(key.0, key.1), self.clearing());
        if self.starters.was_killed(key) {
            return Err(WorkError::Killed);
        }
        // A workload of an older agent has no note, and counts as unfenced.
        let Some(mut note) = Note::read(self.run_dir(), &leaf) else { return Ok(()) };
        if note.policy == guard::Policy::Pause && writes == Writes::Unfenced {
            return Err(WorkError::NotContained);
        }
        note.writes = note.writes.max(writes);
        note.storages.extend(storage.map(Name::to_string).filter(|name| !note.storages.contains(name)));
        Ok(note.write(self.run_dir(), &leaf).step("record what it writes to")?)
    }

    /// Carries out [`decide::Effect::Abandon`]. Returns whether the workload is abandoned.
    pub(super) fn abandon_if_contained(&self, key: Key, lost: &BTreeSet<Name>) -> Result<bool, WorkError> {
        let leaf = leaf(key.0, key.1);
        let uses_lost = |note: &Note| lost.iter().any(|lost| note.storages.iter().any(|used| used == lost.as_str()));
        let contained =
            || Note::read(self.run_dir(), &leaf).filter(|it| it.writes != Writes::Unfenced && uses_lost(it));
        if contained().is_none() || !self.starters.kill(key)? {
            return Ok(false);
        }
        network::unplug(self.run_dir(), &leaf)?;
        // It may have mounted something else before the kill.
        let _changing = self.clearing();
        let Some(note) = contained() else { return Ok(false) };
        let noted = Note { is_abandoned: true, ..note }.write(self.run_dir(), &leaf);
        Ok(noted.map(|()| true).step("record that it is abandoned")?)
    }

    /// Returns the cgroups of the abandoned workloads.
    pub(super) fn abandoned(&self) -> BTreeSet<String> {
        Note::all(self.run_dir()).into_iter().filter(|(_, note)| note.is_abandoned).map(|(leaf, _)| leaf).collect()
    }

    /// Abandons the contained workloads that ended without an agent, unless the kernel is done with them soon. `known`
    /// has the cgroups of all others.
    pub(super) fn abandon_remains(&self, known: &BTreeSet<String>) -> io::Result<()> {
        // No heartbeat leaves meanwhile, so the wait must leave most of a lease that still holds.
        let (says, now) = (self.link.says(), clock::now());
        let lease_end = says.deadline.filter(|end| !says.latched && now < *end);
        let spare = lease_end.map_or(WRITTEN_WITHIN, |end| clock::duration(end.since(now)) / 4);
        let until = Instant::now() + spare.min(WRITTEN_WITHIN);
        for (leaf, note) in Note::all(self.run_dir()).into_iter().filter(|(leaf, _)| !known.contains(leaf)) {
            if note.writes == Writes::Unfenced || note.is_abandoned {
                continue;
            }
            while self.storages.is_held(&leaf) && Instant::now() < until {
                std::thread::sleep(LOOK_AGAIN);
            }
            Note { is_abandoned: true, ..note }.write(self.run_dir(), &leaf)?;
        }
        Ok(())
    }

    /// Starts a thread for each abandoned workload that has none. A thread ends when its stop does, with any result.
    pub fn clear_abandoned(self: &Arc<Self>) {
        for key in self.abandoned().iter().filter_map(|leaf| key_of(leaf)) {
            if !self.clearing().insert(key) {
                continue;
            }
            let containers = Arc::clone(self);
            std::thread::spawn(move || {
                // The starter must not keep the last mount: if it were killed, it would hang before it ends its containers.
                let bundle = containers.run_dir().join("bundles").join(leaf(key.0, key.1));
                let _ = mount_points::remove(&bundle);
                if containers.stop(key, Duration::ZERO).is_ok() && mount_points::remove(&bundle).is_ok() {
                    let _ = fs::remove_dir_all(bundle);
                    tracing::info!(
                        container = name_of(key.0),
                        epoch = key.1.0,
                        "the abandoned container is cleared away"
                    );
                }
                containers.clearing().remove(&key);
            });
        }
    }

    /// Waits until nothing is left of earlier epochs of `container` that were abandoned.
    pub(super) fn await_cleared(&self, container: ContainerId) -> Result<(), WorkError> {
        let until = Instant::now() + CLEARED_WITHIN;
        while self.abandoned().iter().filter_map(|leaf| key_of(leaf)).any(|key| key.0 == container) {
            if Instant::now() >= until {
                return Err(WorkError::LastEpochWaits);
            }
            std::thread::sleep(LOOK_AGAIN);
        }
        Ok(())
    }

    pub fn run_dir(&self) -> &Path {
        self.starters.run_dir()
    }

    fn clearing(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.clearing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the note of a workload of which nothing is left.
    pub(super) fn end_note(&self, leaf: &str) {
        let _changing = self.clearing();
        Note::remove(self.run_dir(), leaf);
    }
}
