//! Keeps the records of backup targets: the last good backup of each subject, whether the saved manifest is current,
//! and the state of the maintenance.

use std::sync::Arc;

use super::Step;
use crate::command::{
    BackupCommand, Command, Correction, DiskCommand, GroupCommand, NotificationCommand, RunEnd, ServiceCommand,
};
use crate::event::{BackupEvent, BackupNews, Event};
use crate::model::backup::{BackupTarget, Coverage, Maintenance, Run, Subject, Work};
use crate::model::ids::{Name, Revision};
use crate::model::time::{Span, WallTime};
use crate::query::backups;

/// Time by which a node has ended an attempt that the leader no longer asks about, with a margin.
pub(super) const ATTEMPT_ENDS: Span = Span::seconds(30);
/// Wait after a maintenance run that has failed.
const MAINTENANCE_RETRY: Span = Span::seconds(10 * 60);
/// Time for which the locks of other programs may keep the maintenance from its work without an alarm.
const BUSY_MAX: Span = Span::seconds(6 * 60 * 60);

/// Whether the command changes a part of the cluster's manifest other than a container.
pub(super) fn changes_manifest(command: &Command) -> bool {
    use Command::*;
    match command {
        UpdateSettings { .. } | SetAccount { .. } | RemoveAccount { .. } | SetNodeRole { .. } | Externals(_) => true,
        RegisterTemplate { .. } | RemoveTemplate { .. } | RegisterStorage { .. } | RemoveStorage { .. } => true,
        ConfigureStorage { .. } | RegisterNetwork { .. } | RemoveNetwork { .. } | LeaseAddress { .. } => true,
        Network(crate::NetworkCommand::SetNameService { .. } | crate::NetworkCommand::Update { .. }) => true,
        Service { command, .. } => {
            matches!(command, ServiceCommand::Create(_) | ServiceCommand::Apply(_) | ServiceCommand::Remove)
        }
        Disk { command, .. } => {
            matches!(command, DiskCommand::Create { .. } | DiskCommand::Apply(_) | DiskCommand::Remove)
        }
        Group(GroupCommand::Add { .. } | GroupCommand::Apply { .. } | GroupCommand::Remove { .. })
        | Notification(NotificationCommand::SetTarget { .. } | NotificationCommand::RemoveTarget { .. })
        | Backup(BackupCommand::SetTarget { .. } | BackupCommand::RemoveTarget { .. }) => true,
        _ => false,
    }
}

impl Step<'_> {
    pub(super) fn saved(&mut self, run: &Run, target: &Name, subject: Subject, end: &RunEnd) {
        let now = self.state.clock();
        let disks = end.disks.iter().map(|disk| Subject::Disk(*disk)).filter(|disk| *disk != subject);
        for subject in std::iter::once(subject).chain(disks) {
            self.change_coverage(target, subject, |coverage| {
                coverage.failures = if run.made.is_some() { 0 } else { coverage.failures + 1 };
                if run.made.is_some() && coverage.outdated < run.asked {
                    coverage.outdated = Revision(0);
                }
                coverage.good = run.made.clone().or(coverage.good.take());
                (coverage.tried, coverage.fault) = (now, run.fault.clone());
            });
        }
        match run.made {
            // The target answers again, so a maintenance run that has failed need not wait any longer.
            Some(_) => self.change_maintenance(target, |maintenance| {
                maintenance.unlock_at = maintenance.unlock_at.min(now + ATTEMPT_ENDS)
            }),
            None => self.note_lock(run, false),
        }
    }

    pub(super) fn tidied(&mut self, run: &Run, target: &Name, end: &RunEnd) {
        let now = self.state.clock();
        self.change_maintenance(target, |maintenance| {
            maintenance.tidied = now;
            maintenance.busy_since = match (end.is_busy, maintenance.busy_since) {
                (true, WallTime(0)) => now,
                (true, since) => since,
                (false, _) => WallTime(0),
            };
            if !end.is_busy || now.since(maintenance.busy_since) >= BUSY_MAX {
                maintenance.fault = run.fault.clone();
            }
            // A lock of a run that could still be alive has stayed, or may yet come.
            let is_unlocked = run.attempt.is_some_and(|attempt| attempt.begun >= maintenance.unlock_at);
            maintenance.unlock_at = match run.fault.is_empty() {
                true if is_unlocked => WallTime(0),
                true => maintenance.unlock_at,
                false => now + MAINTENANCE_RETRY,
            };
            maintenance.pruned = if end.has_pruned { now } else { maintenance.pruned };
            if end.has_checked {
                (maintenance.checked, maintenance.checks) = (now, maintenance.checks.wrapping_add(1));
            }
        });
    }

    /// Replaces a record whose backup is gone by the newest one in the repository.
    pub(super) fn correct(&mut self, target: &Name, Correction { subject, good }: &Correction) {
        let Some(recorded) = self.state.coverage(target, *subject).and_then(|it| it.good.clone()) else { return };
        self.change_coverage(target, *subject, |coverage| coverage.good.clone_from(good));
        let rest = match good {
            Some(good) if good.at >= recorded.at => return,
            Some(good) => format!("its newest backup is now {:.8}", good.id),
            None => "it has no good one".to_owned(),
        };
        let outdated = if *subject == Subject::Cluster { self.index } else { Revision(0) };
        self.change_coverage(target, *subject, |coverage| {
            (coverage.verified, coverage.verify_fault, coverage.verify_note) = Default::default();
            coverage.outdated = outdated;
        });
        let called = self.state.subject_name(*subject);
        let text = format!("backup {:.8} of {called} is no longer on {target}; {rest}", recorded.id).into();
        let container = if let Subject::Container(id) = subject { Some(*id) } else { None };
        let target = Some(target.clone());
        self.events.push(Event::Backup(BackupEvent { what: BackupNews::Missing, text, container, node: None, target }));
    }

    /// Notes that the saved manifests lack what this step has changed.
    pub(super) fn outdate_manifests(&mut self) {
        let index = self.index;
        for target in self.state.backups().targets.clone().keys() {
            if self.state.coverage(target, Subject::Cluster).is_some() {
                self.change_coverage(target, Subject::Cluster, |coverage| coverage.outdated = index);
            }
        }
    }

    /// Notes that the attempt may have left a lock. With `may_run_on` its node has not seen its end.
    pub(super) fn note_lock(&mut self, run: &Run, may_run_on: bool) {
        let (Work::Save { target, .. } | Work::Tidy { target, .. }, Some(attempt)) = (&run.work, run.attempt) else {
            return;
        };
        // A prune that went on without its lock would remove data that newer backups rely on.
        let is_due =
            |target: &Arc<BackupTarget>| backups::is_prune_due(self.state, target, !run.is_scheduled, attempt.begun);
        let prunes = matches!(run.work, Work::Tidy { .. }) && self.target(target).is_ok_and(is_due);
        let now = self.state.clock();
        self.change_maintenance(target, |maintenance| {
            maintenance.unlock_at = now + ATTEMPT_ENDS;
            if may_run_on {
                let ends = now + if prunes { backups::LOST_RUN_ENDS } else { ATTEMPT_ENDS };
                (maintenance.lost, maintenance.held_until) = (now, maintenance.held_until.max(ends));
            }
        });
    }

    pub(super) fn change_coverage(&mut self, target: &Name, subject: Subject, change: impl FnOnce(&mut Coverage)) {
        let exists = match subject {
            Subject::Container(id) => self.state.container(id).is_some(),
            Subject::Disk(id) => self.state.disk_with_id(id).is_some(),
            Subject::Cluster => true,
        };
        if exists && self.target(target).is_ok() {
            let new = || Coverage { since: self.state.clock(), ..Coverage::default() };
            let mut coverage = self.state.coverage(target, subject).map_or_else(new, Coverage::clone);
            change(&mut coverage);
            self.state.put_coverage(target, subject, coverage);
        }
    }

    pub(super) fn change_maintenance(&mut self, target: &Name, change: impl FnOnce(&mut Maintenance)) {
        if let Ok(mut target) = self.target(target).map(|target| BackupTarget::clone(target)) {
            change(&mut target.maintenance);
            self.state.put_target(target);
        }
    }
}
