//! Writes to the backup targets, their records and the runs.

use std::sync::Arc;

use imbl::OrdMap;

use crate::model::backup::{BackupTarget, Backups, Coverage, RUNS_KEPT, Run, Subject};
use crate::model::digest::{Header, StableHash, StateHash, Table};
use crate::model::ids::Name;
use crate::state::State;

impl State {
    pub(crate) fn put_target(&mut self, target: BackupTarget) {
        let (targets, hash) = (&mut self.persistent.backups.targets, &mut self.derived.hash);
        set(targets, (Table::BackupTarget, hash), target.name.clone(), Some(target));
    }

    /// Removes the target with its records.
    pub(crate) fn drop_target(&mut self, name: &Name) {
        let (backups, hash) = (&mut self.persistent.backups, &mut self.derived.hash);
        set(&mut backups.targets, (Table::BackupTarget, hash), name.clone(), None);
        for key in backups.coverage.clone().keys().filter(|(target, _)| target == name) {
            set(&mut backups.coverage, (Table::Coverage, hash), key.clone(), None);
        }
    }

    pub(crate) fn put_coverage(&mut self, target: &Name, subject: Subject, coverage: Coverage) {
        let (all, hash) = (&mut self.persistent.backups.coverage, &mut self.derived.hash);
        set(all, (Table::Coverage, hash), (target.clone(), subject), Some(coverage));
    }

    /// Removes the records of `subject` on all targets.
    pub(crate) fn drop_coverage(&mut self, subject: Subject) {
        let (backups, hash) = (&mut self.persistent.backups, &mut self.derived.hash);
        for target in backups.targets.keys() {
            set(&mut backups.coverage, (Table::Coverage, hash), (target.clone(), subject), None);
        }
    }

    pub(crate) fn new_run_number(&mut self) -> u64 {
        let last = &mut self.persistent.backups.last_run;
        if *last != 0 {
            self.derived.hash.remove(Table::LastRun, &(), last);
        }
        *last += 1;
        self.derived.hash.add(Table::LastRun, &(), last);
        *last
    }

    pub(crate) fn put_run(&mut self, run: Run) {
        set(&mut self.persistent.backups.runs, (Table::Run, &mut self.derived.hash), run.number, Some(run));
    }

    /// Moves the run to the history, and removes the one that ended first if there are too many.
    pub(crate) fn close_run(&mut self, run: Run) {
        let (backups, hash) = (&mut self.persistent.backups, &mut self.derived.hash);
        set(&mut backups.runs, (Table::Run, hash), run.number, None);
        if backups.history.len() >= RUNS_KEPT
            && let Some((_, oldest)) = backups.history.values().map(|run| (run.ended, run.number)).min()
        {
            set(&mut backups.history, (Table::EndedRun, hash), oldest, None);
        }
        set(&mut backups.history, (Table::EndedRun, hash), run.number, Some(run));
    }

    pub(crate) fn skip_container_ids(&mut self, highest: u64) {
        let (old, new) = (self.persistent.next_container, self.persistent.next_container.max(highest + 1));
        self.derived.hash.replace(Table::Header, &Header::NextContainer, &old, &new);
        self.persistent.next_container = new;
    }
}

/// Sets or removes one entry.
pub(super) fn set<K: Ord + Clone + StableHash, V: StableHash>(
    map: &mut OrdMap<K, Arc<V>>,
    (table, hash): (Table, &mut StateHash),
    key: K,
    value: Option<V>,
) {
    if let Some(old) = map.remove(&key) {
        hash.remove(table, &key, &old);
    }
    if let Some(value) = value {
        hash.add(table, &key, &value);
        map.insert(key, Arc::new(value));
    }
}

pub(super) fn hash_into(backups: &Backups, hash: &mut StateHash) {
    let Backups { targets, coverage, runs, history, last_run } = backups;
    targets.iter().for_each(|(name, target)| hash.add(Table::BackupTarget, name, target));
    coverage.iter().for_each(|(key, coverage)| hash.add(Table::Coverage, key, coverage));
    runs.iter().for_each(|(number, run)| hash.add(Table::Run, number, run));
    history.iter().for_each(|(number, run)| hash.add(Table::EndedRun, number, run));
    if *last_run != 0 {
        hash.add(Table::LastRun, &(), last_run);
    }
}
