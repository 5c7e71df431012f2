//! Finds the workloads whose folder, image or shared disk does not answer, without touching any of them. The volumes of
//! mirrors and Ceph are measured with their mounts.
//!
//! A block device has counters in the kernel. A plain folder has none, so it hangs when the check of its storage does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::Name;
use guard::containment::Note;

use super::block::watch;
use super::devices::gauges::Gauges;

/// Time without an answer from which a volume counts as stalled.
pub const LONG_STALL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Stalls {
    /// The checks of storages that are under way, with their start.
    checks: Mutex<BTreeSet<(Name, Instant)>>,
    /// Keyed by the device.
    gauges: Gauges,
}

impl Stalls {
    /// Runs `check`. The storage's workloads count as stalled if it takes long, until it ends.
    pub fn time_check<T>(&self, storage: &Name, check: impl FnOnce() -> T) -> T {
        let began = (storage.clone(), Instant::now());
        self.checks().insert(began.clone());
        let result = check();
        self.checks().remove(&began);
        result
    }

    /// Returns the cgroups of the workloads that use a storage whose check hangs.
    pub fn on_folders(&self, run_dir: &Path) -> Vec<String> {
        self.on_folders_at(run_dir, Instant::now())
    }

    fn on_folders_at(&self, run_dir: &Path, now: Instant) -> Vec<String> {
        let overdue = |(storage, began): &(Name, Instant)| (now - *began > LONG_STALL).then(|| storage.to_string());
        let hung: BTreeSet<String> = self.checks().iter().filter_map(overdue).collect();
        let notes = if hung.is_empty() { Vec::new() } else { Note::all(run_dir) };
        let stalled = notes.into_iter().filter(|(_, note)| note.storages.iter().any(|storage| hung.contains(storage)));
        stalled.map(|(leaf, _)| leaf).collect()
    }

    /// Takes workloads with the note of each file system that they have mounted, and returns those whose device hangs.
    /// Needed every second or so.
    pub fn on_devices<W>(&self, watched: impl Iterator<Item = (W, PathBuf)>) -> Vec<W> {
        let mut users: BTreeMap<PathBuf, Vec<W>> = BTreeMap::new();
        for (workload, device) in watched.filter_map(|(workload, note)| Some((workload, watch::device(&note)?))) {
            users.entry(device).or_default().push(workload);
        }
        self.gauges.retain(|device| users.contains_key(device));
        users.retain(|device, _| self.gauges.sample(device, || Some(device.clone())) > Some(LONG_STALL));
        users.into_values().flatten().collect()
    }

    fn checks(&self) -> MutexGuard<'_, BTreeSet<(Name, Instant)>> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use guard::Policy;
    use guard::containment::Writes;

    use super::*;

    #[test]
    fn workload_stalls_only_while_the_check_of_one_of_its_storages_hangs() {
        let (run_dir, stalls) = (tempfile::tempdir().expect("temporary folder"), Stalls::default());
        for (leaf, storages) in [("c1-1", &["nfs"][..]), ("c2-1", &["own"]), ("c3-1", &["own", "nfs"])] {
            let storages = storages.iter().map(ToString::to_string).collect();
            let (policy, writes) = (Policy::Stop, Writes::Unfenced);
            let note = Note { incarnation: 1, policy, writes, is_abandoned: false, storages };
            note.write(run_dir.path(), leaf).expect("written");
        }
        let after = |time| BTreeSet::from_iter(stalls.on_folders_at(run_dir.path(), Instant::now() + time));
        stalls.time_check(&Name::new("nfs").expect("a name"), || {
            assert_eq!(after(Duration::ZERO), [].into());
            assert_eq!(after(LONG_STALL * 2), ["c1-1", "c3-1"].map(String::from).into());
        });
        assert_eq!(after(LONG_STALL * 2), [].into());
    }
}
