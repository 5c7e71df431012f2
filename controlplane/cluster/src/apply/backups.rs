//! Defines backup targets, and follows runs from their request to their end.
//! Rule: only the end of a run's current attempt counts, and a snapshot only if its container's epoch is unchanged.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::backup_records::ATTEMPT_ENDS;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::{BackupCommand, Creation, RunEnd, reworded};
use crate::event::{BackupEvent, BackupNews, Event};
use crate::level::{BACKUP_RECORDS, WAYS_BACK};
use crate::model::backup::{
    Attempt, BACKUP_TARGETS_MAX, Backup, BackupTarget, DiskFill, DiskSource, FileRestore, RUNS_MAX, Repository, Run,
    Schedule, Subject, Work,
};
use crate::model::container::{Container, Desired};
use crate::model::decision::Trigger;
use crate::model::disk::{Disk, DiskSnapshot};
use crate::model::ids::{ContainerId, Name};
use crate::model::job::{Job, SNAPSHOTS_MAX, Snapshot};
use crate::model::names::Names as _;
use crate::model::reason::{Reason, StoredReason};
use crate::model::time::{Span, WallTime};
use crate::query::{backups, placement};

/// Number of lost attempts after which a run has failed.
const LOSSES_MAX: u32 = 5;
/// Maximum length of the ids of a cluster and a container.
const ORIGIN_MAX: usize = 64;
/// Highest id that another cluster can have given out.
const ID_MAX: u64 = 1 << 60;

/// The known state of the attempt of a run that ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempts {
    Ended,
    /// Its node may not know of the end.
    MayGoOn,
}

impl Step<'_> {
    pub(super) fn change_backups(&mut self, command: &BackupCommand) -> Outcome {
        match command {
            BackupCommand::SetTarget { name, repository, schedule } => self.set_target(name, repository, *schedule)?,
            BackupCommand::RemoveTarget { name } => self.remove_target(name)?,
            BackupCommand::Ask { works, is_scheduled } => {
                if self.state.backups().runs.len() + works.len() > RUNS_MAX {
                    return Err(wrong_state(format!(
                        "at most {RUNS_MAX} runs may wait; see `quoratectl operation list`"
                    )));
                }
                works.iter().try_for_each(|work| self.check_work(work))?;
                works.iter().for_each(|work| self.ask(work.clone(), *is_scheduled));
            }
            &BackupCommand::Begin { run, losses, node, epoch } => {
                let (run, attempt) = (self.run(run, losses)?, Attempt { node, epoch, begun: self.state.clock() });
                if run.attempt.is_some() {
                    return Err(wrong_state(format!("{} cannot begin: it has begun", run.text)));
                }
                if let Some(why) = backups::loss(self.state, &run.work, attempt) {
                    return Err(wrong_state(format!("{} cannot begin: {why}", run.text)));
                }
                let run = Run { attempt: Some(attempt), ..run };
                if let Some(container) = run.work.container().filter(|_| !matches!(run.work, Work::Verify { .. })) {
                    self.forget_frozen(container);
                }
                let owner = crate::query::volumes::opened_by(self.state, &run.work);
                if let Some((volume, storage)) =
                    owner.and_then(|it| Some((it.volume(), it.storage(self.state)?.clone())))
                {
                    self.begin_mirror(volume, &storage, node);
                }
                self.tell_of_run(&run, BackupNews::Begun, &format!("begins on {}", self.state.node_name(node)));
                if let Work::Move(order) = &run.work
                    && let Some(storage) = self.state.storage(&order.storage).cloned()
                {
                    self.begin_mirror(order.container.into(), &storage, order.node);
                }
                self.state.put_run(run);
            }
            BackupCommand::Lose { run, losses, reason } => self.lose(self.run(*run, *losses)?, reason),
            BackupCommand::End(end) => self.end(self.run(end.run, end.losses)?, end, Attempts::Ended),
            BackupCommand::Pin { target, backup, note } => self.pin(target, backup, note.as_ref())?,
            BackupCommand::Cancel { run } => {
                let run = self.state.backups().runs.get(run).ok_or_else(|| not_found(Kind::Run, run))?;
                self.fail(Run::clone(run), &Reason::Cancelled);
            }
            BackupCommand::Create(creation) => return self.create_restored(creation),
            BackupCommand::SkipIds { highest } if *highest > ID_MAX => {
                return Err(invalid("storage", "it has files with an id that no cluster gives out"));
            }
            BackupCommand::SkipIds { highest } => self.state.skip_container_ids(*highest),
        }
        Ok(Done::Nothing)
    }

    fn set_target(&mut self, name: &Name, repository: &Arc<Repository>, schedule: Schedule) -> Result<(), Rejected> {
        valid::repository(repository)?;
        valid::schedule(&schedule)?;
        if repository.is_read_only && (schedule.is_on() || schedule.verify_every != Span::ZERO) {
            return Err(invalid(
                "schedule",
                "a read-only target has none; see `backup schedule --off` and `backup target set --writable`",
            ));
        }
        let targets = &self.state.backups().targets;
        if let Some(other) = targets.values().find(|it| it.name != *name && it.repository.address == repository.address)
        {
            return Err(invalid("address", format!("that is the address of target {}", other.name)));
        }
        let old = targets.get(name).cloned();
        match &old {
            None if targets.len() >= BACKUP_TARGETS_MAX => {
                return Err(invalid(
                    "name",
                    reworded!("there are {BACKUP_TARGETS_MAX} targets, which is the limit", was "there are {BACKUP_TARGETS_MAX} targets, the most there can be"),
                ));
            }
            Some(old) if old.repository.address != repository.address => {
                return Err(invalid("address", "the address of a target never changes; remove it and add it again"));
            }
            Some(old) if (&old.repository, old.schedule) == (repository, schedule) => return Ok(()),
            _ => {}
        }
        let mut maintenance = old.as_ref().map(|old| old.maintenance.clone()).unwrap_or_default();
        if schedule.is_on()
            && old.as_ref().is_none_or(|old| !old.schedule.is_on() || old.schedule.every > schedule.every)
        {
            maintenance.scheduled = self.state.clock();
        }
        // The change may be the remedy.
        maintenance.unlock_at = maintenance.unlock_at.min(self.state.clock() + ATTEMPT_ENDS);
        self.state.put_target(BackupTarget {
            name: name.clone(),
            repository: Arc::clone(repository),
            schedule,
            maintenance,
            pins: old.as_ref().map(|old| Arc::clone(&old.pins)).unwrap_or_default(),
        });
        let writes = |run: &&Arc<Run>| repository.is_read_only && run.work.writes_to() == Some(name);
        for run in self.state.backups().runs.clone().values().filter(writes) {
            self.fail(Run::clone(run), &Reason::TargetMadeReadOnly);
        }
        if repository.is_read_only {
            self.change_maintenance(name, |maintenance| maintenance.fault = StoredReason::default());
        }
        let text = format!("backup target {name} {}", if old.is_some() { "changed" } else { "added" });
        self.tell_of_target(name, BackupNews::TargetChanged, text);
        Ok(())
    }

    fn remove_target(&mut self, name: &Name) -> Result<(), Rejected> {
        // Added again, it would have no pins, and its maintenance would remove those backups.
        if let Some(pinned) = self.target(name)?.pins.keys().next() {
            return Err(wrong_state(format!(
                "backup target {name} has pinned backups, such as {pinned:.8}; `quoratectl backup unpin` releases them"
            )));
        }
        let reads = |job: &Job| matches!(job, Job::Retrieve { target, .. } if target == name);
        let restores = |it: &&Arc<crate::Container>| !it.spec.backup.is_drill && it.job.as_deref().is_some_and(reads);
        if let Some(container) = self.state.containers().find(restores) {
            let by = format!("the restore of {}", container.spec.name).into();
            return Err(Rejected::InUse { kind: Kind::BackupTarget, what: name.as_str().into(), by });
        }
        for run in self.state.backups().runs.clone().values().filter(|run| run.work.target() == Some(name)) {
            self.fail(Run::clone(run), &Reason::TargetRemoved);
        }
        self.state.drop_target(name);
        self.tell_of_target(
            name,
            BackupNews::TargetRemoved,
            format!("backup target {name} removed; its backups are left where they are"),
        );
        Ok(())
    }

    pub(super) fn target(&self, name: &Name) -> Result<&Arc<BackupTarget>, Rejected> {
        self.state.backups().targets.get(name).ok_or_else(|| not_found(Kind::BackupTarget, name))
    }

    fn run(&self, number: u64, losses: u32) -> Result<Run, Rejected> {
        let run = self.state.backups().runs.get(&number).filter(|run| run.losses == losses);
        run.map(|run| Run::clone(run)).ok_or_else(|| not_found(Kind::Run, number))
    }

    fn check_work(&self, work: &Work) -> Result<(), Rejected> {
        valid::work(work)?;
        work.target().map(|target| self.target(target)).transpose()?;
        if let Some(name) = work.writes_to().filter(|it| self.target(it).is_ok_and(|it| it.repository.is_read_only)) {
            return Err(wrong_state(format!(
                "backup target {name} is read-only; `quoratectl backup target set {name} --writable` changes that"
            )));
        }
        let container = work.container().map(|id| self.container(id)).transpose()?;
        let open = || self.state.backups().runs.values().map(|run| &run.work);
        match (work, &container) {
            (Work::RestoreFiles(files), Some(container)) => self.check_file_restore(container, files)?,
            (Work::Tidy { target, forget }, _) => self.check_unpinned(target, forget)?,
            _ => {}
        }
        match (work, container) {
            (_, Some(it)) if it.desired == Desired::Deleted => {
                Err(wrong_state(format!("{} is being deleted", it.spec.name)))
            }
            (Work::RestoreFiles(files), Some(it))
                if it.desired == Desired::Stopped && self.state.has_level(crate::level::REPAIRS) =>
            {
                it.spec.check_path_at_rest(&files.to).map_err(|reason| wrong_state(reason.to_string()))
            }
            (Work::Snapshot { .. } | Work::RestoreFiles(_), Some(it)) if it.desired != Desired::Running => {
                Err(wrong_state(format!("{} does not run; start it first", it.spec.name)))
            }
            (Work::Snapshot { name, .. }, Some(container)) => {
                if open().any(|other| matches!(other, Work::Snapshot { container: it, .. } if *it == container.id)) {
                    return Err(wrong_state(format!(
                        "{} is taking a snapshot; try again afterwards",
                        container.spec.name
                    )));
                }
                self.may_take(&container, name)
            }
            (Work::Move(order), Some(container)) => self.check_move(&container, order),
            (Work::RemoveSnapshot { name, .. }, Some(container)) => {
                self.not_at_work(&container).and_then(|()| self.may_remove(&container, name))
            }
            (Work::Verify { target, container: id }, Some(container)) => {
                let good = self.state.coverage(target, Subject::Container(*id)).and_then(|it| it.good.as_ref());
                let none = || {
                    format!(
                        "{0} has no backup on {target} yet; make one with `quoratectl backup create {0}`",
                        container.spec.name
                    )
                };
                good.map(drop).ok_or_else(|| wrong_state(none()))
            }
            (Work::Save { subject: Subject::Disk(id), .. }, _) => match self.state.disk_with_id(*id) {
                Some(disk) if disk.is_blank || disk.spec.mode == crate::DiskMode::PassThrough => Err(wrong_state(
                    format!("disk {} was never mounted by a node, so it has no files to save", disk.name),
                )),
                found => found.map(drop).ok_or_else(|| not_found(Kind::Disk, id)),
            },
            (Work::FillDisk(fill), _) => {
                let name = &fill.disk;
                let disk = self.state.disk(name).ok_or_else(|| not_found(Kind::Disk, name))?;
                if let Some((storage, copy)) = disk.storage().zip(fill.copy.as_ref()) {
                    self.check_foreign_copy(storage, copy)?;
                }
                if disk.storage().is_none() {
                    Err(wrong_state(format!(
                        "disk {name} is a device; restore into a disk with an image, and copy from there"
                    )))
                } else if open().any(|other| matches!(other, Work::FillDisk(other) if other.disk == *name)) {
                    Err(wrong_state(format!("disk {name} is being restored; try again afterwards")))
                } else if matches!(fill.source, DiskSource::Orphan(_)) && !disk.is_untouched() {
                    Err(wrong_state(format!("disk {name} has files of its own; adopt into a new disk")))
                } else if disk.snapshots.iter().filter(|it| it.replaced.is_none()).count() >= SNAPSHOTS_MAX {
                    Err(wrong_state(format!("disk {name} has {SNAPSHOTS_MAX} snapshots; remove one first")))
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }

    fn check_file_restore(&self, container: &Container, files: &FileRestore) -> Result<(), Rejected> {
        let has = |epoch| container.snapshots.iter().any(|it| it.epoch == epoch && it.only_path() == Some(&files.to));
        if files.snapshot.is_some() == files.target.is_some() || !files.snapshot.is_none_or(has) {
            return Err(invalid("backup", "name either a backup, or a snapshot that holds this path"));
        }
        if files.replaces { self.may_replace_path(container, &files.to) } else { Ok(()) }
    }

    fn ask(&mut self, mut work: Work, is_scheduled: bool) {
        match &mut work {
            Work::Save { target, subject } => self.change_coverage(target, *subject, |_| {}),
            // From here on the snapshot may be incomplete, whatever becomes of the run.
            Work::RemoveSnapshot { container, name } => {
                if let Ok(mut container) = self.container(*container) {
                    container.snapshots = container.snapshots.iter().filter(|it| it.name != *name).cloned().collect();
                    self.put(container);
                }
            }
            Work::Move(order) => self.begin_move(Arc::make_mut(order)),
            Work::FillDisk(fill) => {
                if let Some(mut disk) = self.state.disk(&fill.disk).map(|disk| Disk::clone(disk)) {
                    // No member may get an empty disk meanwhile, or after a failure.
                    disk.is_kept_free |= disk.is_untouched();
                    disk.number += u64::from(!disk.is_untouched());
                    Arc::make_mut(fill).snapshot = disk.number;
                    if let Some((storage, copy)) = disk.storage().zip(fill.copy.as_ref()) {
                        self.adopt_copy(disk.id.into(), storage, copy);
                    }
                    self.state.put_disk(disk);
                }
            }
            _ => {}
        }
        let (number, text) = (self.state.new_run_number(), self.state.storable(&self.state.describe_work(&work)));
        let (attempt, copy, fault, ended, made, note) = Default::default();
        let asked = self.index;
        let run = Run { number, work, asked, is_scheduled, losses: 0, attempt, copy, fault, ended, made, text, note };
        self.keep_path(&run);
        self.state.put_run(run);
    }

    fn lose(&mut self, run: Run, reason: &StoredReason) {
        if run.losses + 1 >= LOSSES_MAX || run.copy.is_some() {
            let is_in_loop = matches!(run.work, Work::RestoreFiles(_)) && self.state.has_level(WAYS_BACK);
            let cause = reason.cause();
            let fault =
                if is_in_loop { Reason::InterruptedByRestarts { cause } } else { Reason::Interrupted { cause } };
            return self.fail(run, &fault);
        }
        self.note_lock(&run, true);
        // A move between storages is tied to its two nodes, so it may have to be given up instead.
        let is_tied = matches!(run.work, Work::Move(_)) && self.state.has_level(crate::level::V0_7);
        let sequel = if is_tied { "" } else { ", and begins again" };
        self.tell_of_run(&run, BackupNews::Lost, &format!("was interrupted{sequel}: {reason}"));
        self.state.put_run(Run { losses: run.losses + 1, attempt: None, fault: valid::stored_fault(reason), ..run });
    }

    /// Ends a run whose node may not know of that.
    fn fail(&mut self, run: Run, fault: &Reason) {
        self.note_lock(&run, true);
        self.end(run, &RunEnd { fault: self.state.storable(fault), ..RunEnd::default() }, Attempts::MayGoOn);
    }

    fn end(&mut self, run: Run, end: &RunEnd, attempts: Attempts) {
        let (now, begun) = (self.state.clock(), run.attempt.map_or(self.state.clock(), |attempt| attempt.begun));
        let made = end.made.clone().filter(|_| end.fault.is_empty());
        let made = made.map(|made| Backup { at: begun, left_out: valid::fault(&made.left_out), ..made });
        let note = [&end.note, &run.note].into_iter().find(|note| !note.is_empty() && end.fault.is_empty());
        let note = note.map(valid::stored_fault).unwrap_or_default();
        let mut run = Run { fault: valid::stored_fault(&end.fault), ended: now, made, note, ..run };
        let mut news = (BackupNews::Done, BackupNews::Failed);
        match run.work.clone() {
            Work::Save { target, subject } => {
                news = (BackupNews::Saved, BackupNews::NotSaved);
                self.saved(&run, &target, subject, end);
            }
            Work::Verify { target, container } => {
                let passed = if run.note.is_inconclusive() { BackupNews::Done } else { BackupNews::Verified };
                news = (passed, BackupNews::NotVerified);
                self.verified(&run, &target, container);
            }
            Work::Tidy { target, forget } => {
                end.corrections.iter().for_each(|correction| self.correct(&target, correction));
                if forget.is_empty() || run.fault.is_empty() {
                    self.tidied(&run, &target, end);
                }
            }
            Work::Snapshot { container, name, .. } if run.fault.is_empty() => {
                if let Err(rejected) = self.keep_snapshot(&run, container, name) {
                    run.fault = self.as_fault(rejected);
                }
            }
            Work::RestoreFiles(_) => {
                let is_untouched = attempts == Attempts::Ended || run.attempt.is_none();
                self.end_path_restore(&mut run, is_untouched);
            }
            Work::FillDisk(fill) if run.fault.is_empty() => self.filled(&run, &fill),
            Work::Move(order) if run.fault.is_empty() && !order.is_final => {
                return self.stop_for_move(Run { ended: WallTime(0), made: None, ..run }, &order);
            }
            Work::Move(order) => self.end_move(&mut run, &order),
            _ => {}
        }
        match &run.made {
            _ if !run.fault.is_empty() => self.tell_of_run(&run, news.1, &format!("has failed: {}", run.fault)),
            Some(made) => self.tell_of_run(&run, news.0, &format!("is done: {made}")),
            None if !run.note.is_empty() => self.tell_of_run(&run, news.0, &format!("is done: {}", run.note)),
            None => self.tell_of_run(&run, news.0, "is done"),
        }
        self.state.close_run(run);
    }

    fn verified(&mut self, run: &Run, target: &Name, container: ContainerId) {
        let (now, counts) = (self.state.clock(), self.state.has_level(WAYS_BACK));
        if !run.fault.is(&Reason::Cancelled) {
            self.change_coverage(target, Subject::Container(container), |coverage| {
                (coverage.verified, coverage.verify_fault) = (now, run.fault.clone());
                coverage.verify_note = run.note.clone();
                let is_inconclusive = counts && run.note.is_inconclusive();
                coverage.inconclusive = if is_inconclusive { coverage.inconclusive.saturating_add(1) } else { 0 };
            });
        }
        let Some(copy) = run.copy.and_then(|copy| self.container(copy).ok()) else { return };
        let node = self.state.status(copy.id).map(|status| status.node).or(copy.assignment().map(|held| held.node));
        self.discard(copy.id, (&copy.spec.storage, node), 0);
        // An operator who is cloning it keeps it.
        let _ = self.set_desired(copy.id, Desired::Deleted);
    }

    /// Asks for the removal of a container's files from a storage. `node` had them last.
    pub(super) fn discard(
        &mut self,
        container: ContainerId,
        (storage, node): (&Name, Option<crate::NodeId>),
        failed_move: u64,
    ) {
        let mirror = self.state.mirror(container.into(), storage);
        for node in mirror.map_or_else(|| vec![node], |mirror| mirror.nodes().map(Some).collect()) {
            self.ask(Work::Discard { storage: storage.clone(), container, node, failed_move }, true);
        }
    }

    /// Ends the restores of files that wait for a rescue of `container`, which would otherwise ask for the next one.
    pub(super) fn end_file_restores(&mut self, container: &Container, reason: &Reason) {
        let waits = |run: &&Arc<Run>| {
            container.is_in_rescue() && matches!(&run.work, Work::RestoreFiles(it) if it.container == container.id)
        };
        for run in self.state.backups().runs.clone().values().filter(waits) {
            self.fail(Run::clone(run), reason);
        }
    }

    /// Ends the verification for which `copy` could not be restored.
    pub(super) fn drill_failed(&mut self, copy: ContainerId, cause: Arc<Reason>) {
        if let Some(run) = self.state.backups().runs.values().find(|run| run.copy == Some(copy)) {
            self.fail(Run::clone(run), &Reason::NotRestored { cause });
        }
    }

    /// Ends the verification for which `copy` was not made, without a verdict.
    pub(super) fn drill_not_made(&mut self, copy: ContainerId, cause: Arc<Reason>) {
        if let Some(run) = self.state.backups().runs.values().find(|run| run.copy == Some(copy)) {
            let end = RunEnd { note: self.state.storable(&Reason::NotVerified { cause }), ..RunEnd::default() };
            self.end(Run::clone(run), &end, Attempts::Ended);
        }
    }

    fn keep_snapshot(&mut self, run: &Run, id: ContainerId, name: Name) -> Result<(), Rejected> {
        let mut container = self.container(id)?;
        // A job of a later epoch was not told to keep it.
        let (Some(made), true) =
            (&run.made, run.attempt.is_some_and(|it| it.epoch == container.epoch) && container.job.is_none())
        else {
            return Err(wrong_state(format!("{} was stopped or moved meanwhile", container.spec.name)));
        };
        self.may_take(&container, &name)?;
        let templates = container.spec_in_force().templates().cloned().collect();
        let (epoch, taken, bytes, is_smeared) = (run.snapshot(), self.state.clock(), made.bytes, made.is_smeared);
        let snapshot = Snapshot { name, epoch, taken, templates, bytes, is_smeared, replaced: None };
        container.snapshots = container.snapshots.iter().cloned().chain([snapshot]).collect();
        self.put(container);
        Ok(())
    }

    fn filled(&mut self, run: &Run, fill: &DiskFill) {
        let Some(mut disk) = self.state.disk(&fill.disk).map(|disk| Disk::clone(disk)) else { return };
        let (name, taken) = (DiskFill::snapshot_name(run.number), self.state.clock());
        if let (0, DiskSource::Backup { target, backup, disk: saved }) = (fill.snapshot, &fill.source)
            && *saved == fill.disk
            && self.state.has_level(BACKUP_RECORDS)
        {
            self.change_coverage(target, Subject::Disk(disk.id), |it| it.origin = Arc::clone(backup));
            self.redefines = true;
        }
        match fill.snapshot {
            0 => (disk.is_blank, disk.is_kept_free) = (false, false),
            number => disk.snapshots.push(DiskSnapshot { name, number, taken, replaced: None }),
        }
        self.state.put_disk(disk);
    }

    fn create_restored(&mut self, Creation { spec, annotations, job, home, run, note, copy }: &Creation) -> Outcome {
        match job {
            Job::Retrieve { is_new: true, .. } => self.check_retrieve(job)?,
            Job::Adopt { from } if from.0 < self.state.persistent.next_container => {}
            Job::Adopt { .. } => return Err(wrong_state("prepare the adoption first, which keeps the old ids free")),
            _ => return Err(invalid("job", "a container begins with a backup or with files of another cluster here")),
        }
        home.map(|home| self.node(home)).transpose()?;
        let run = run.map(|number| {
            let run = self.state.backups().runs.get(&number).filter(|run| run.attempt.is_some() && run.copy.is_none());
            run.map(|run| Run::clone(run)).ok_or_else(|| not_found(Kind::Run, number))
        });
        let run = run.transpose()?;
        copy.iter().try_for_each(|copy| self.check_foreign_copy(&spec.storage, copy))?;
        let orphan = match job {
            Job::Adopt { from } => self.orphan_on_lun(&spec.storage, (*from).into())?,
            _ => None,
        };
        // The container's volume has its extents already, so it counts as free while the size is checked.
        let lun = orphan.and_then(|orphan| self.set_orphan_aside(&spec.storage, orphan));
        let created = self.create_with(spec, annotations, job.clone(), *home);
        lun.into_iter().for_each(|lun| self.state.put_lun(lun));
        let created = created?;
        if let Done::Container(id) = created {
            orphan.into_iter().for_each(|orphan| self.give_orphan(&spec.storage, orphan, id.into()));
            self.keep_with_group(id);
            copy.iter().for_each(|copy| self.adopt_copy(id.into(), &spec.storage, copy));
            if let Job::Retrieve { target, origin, .. } = job
                && !origin.is_empty()
            {
                self.change_coverage(target, Subject::Container(id), |it| it.origin = Arc::clone(origin));
            }
        }
        if let (Some(run), Done::Container(copy)) = (run, created) {
            // Reading the backups of its disks may have taken hours, which do not count for the copy.
            let begun = |attempt: Attempt| if note.is_empty() { attempt.begun } else { self.state.clock() };
            let attempt = run.attempt.map(|attempt| Attempt { begun: begun(attempt), ..attempt });
            self.state.put_run(Run { copy: Some(copy), attempt, note: valid::stored_fault(note), ..run });
        }
        Ok(created)
    }

    /// Gives a new member of a group on a local storage its home at once. Its group can run only where all files are.
    pub(super) fn keep_with_group(&mut self, id: ContainerId) {
        let is_local =
            |it: &Container| self.state.storage(&it.spec.storage).is_some_and(|storage| storage.kind.is_local());
        let Some(new) = self.state.container(id).filter(|it| is_local(it) && it.home.is_none()) else { return };
        let Some(group) = self.state.group_of(new) else { return };
        let others = self.state.group_members(&group.name).filter(|it| is_local(it)).find_map(|it| it.home);
        let home = others.or_else(|| placement::decide(self.state, new, Trigger::Job, None, &BTreeSet::new()).chosen);
        self.put(Container { home, ..Container::clone(new) });
    }

    pub(super) fn check_retrieve(&self, job: &Job) -> Result<(), Rejected> {
        let Job::Retrieve { target, backup, origin, .. } = job else { return Ok(()) };
        if origin.len() > ORIGIN_MAX || !origin.bytes().all(|it| it.is_ascii_graphic()) {
            return Err(invalid("origin", "it must be the ids of a cluster and a container, as CLUSTER/c12"));
        }
        self.target(target).and_then(|_| valid::backup_id(backup))
    }

    pub(super) fn tell_of_run(&mut self, run: &Run, what: BackupNews, text: &str) {
        let (text, node) = (format!("{} {text}", run.text).into(), run.attempt.map(|attempt| attempt.node));
        let (container, target) = (run.work.container(), run.work.target().cloned());
        self.events.push(Event::Backup(BackupEvent { what, text, container, node, target }));
    }

    pub(super) fn tell_of_target(&mut self, target: &Name, what: BackupNews, text: String) {
        let target = Some(target.clone());
        self.events.push(Event::Backup(BackupEvent { what, text: text.into(), container: None, node: None, target }));
    }
}
