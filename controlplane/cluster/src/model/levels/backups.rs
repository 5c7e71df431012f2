//! The feature levels of backup targets, records and runs.

use crate::level::{BACKUP_RECORDS, BACKUPS, Level, WAYS_BACK};
use crate::model::backup::{Backup, BackupSpec, BackupTarget, Backups, Coverage, Repository, Run, Schedule, Work};
use crate::model::ids::Revision;
use crate::model::time::{Span, WallTime};

pub(crate) fn since(uses_records: bool) -> u32 {
    if uses_records { BACKUP_RECORDS } else { BACKUPS }
}

pub(crate) fn of_target(repository: &Repository, schedule: &Schedule) -> u32 {
    if schedule.keep_within.is_some() {
        return WAYS_BACK;
    }
    since(repository.is_read_only || schedule.at >= Span::seconds(24 * 60 * 60))
}

pub(crate) fn is_of_ways_back(work: &Work) -> bool {
    match work {
        Work::RestoreFiles(files) => files.snapshot.is_some(),
        Work::FillDisk(fill) => fill.copy.is_some(),
        _ => false,
    }
}

impl Level for Backups {
    fn level(&self) -> u32 {
        let Backups { targets, coverage, runs, history, last_run: _ } = self;
        targets.level().max(coverage.level()).max(runs.level()).max(history.level())
    }
}

impl Level for BackupTarget {
    fn level(&self) -> u32 {
        let BackupTarget { name: _, repository, schedule, maintenance, pins } = self;
        if !pins.is_empty() {
            return WAYS_BACK;
        }
        of_target(repository, schedule).max(since(maintenance.busy_since != WallTime(0)))
    }
}

impl Level for Coverage {
    fn level(&self) -> u32 {
        let Coverage { good, verify_note, outdated, origin, .. } = self;
        since(!verify_note.is_empty() || *outdated != Revision(0) || !origin.is_empty()).max(good.level())
    }
}

impl Level for Backup {
    fn level(&self) -> u32 {
        since(!self.left_out.is_empty())
    }
}

impl Level for Run {
    fn level(&self) -> u32 {
        since(!self.note.is_empty()).max(self.made.level())
    }
}

impl Level for BackupSpec {
    fn level(&self) -> u32 {
        let BackupSpec { is_off: _, before: _, after: _, is_drill: _, exclude, pause_max } = self;
        since(!exclude.is_empty() || *pause_max != Span::ZERO)
    }
}
