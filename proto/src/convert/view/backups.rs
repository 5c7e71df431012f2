//! Shows backup targets without their secrets, the last results, and runs.

use cluster::query::backups::{is_overdue, subjects};
use cluster::{Backup, BackupSpec, BackupTarget, Names as _, Run, Schedule, Span, State, Subject, WallTime, Work};

use crate::convert::disk::words;
use crate::v1;

/// The days of a week, from the one with which 1970 began.
pub const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

pub fn kind_tag(kind: v1::BackupKind) -> &'static str {
    match kind {
        v1::BackupKind::Unspecified | v1::BackupKind::Container => "container",
        v1::BackupKind::Disk => "disk",
        v1::BackupKind::Cluster => "manifest",
    }
}

pub fn kind_of(subject: Subject) -> v1::BackupKind {
    match subject {
        Subject::Container(_) => v1::BackupKind::Container,
        Subject::Disk(_) => v1::BackupKind::Disk,
        Subject::Cluster => v1::BackupKind::Cluster,
    }
}

/// Returns `c12`, `d7` or `cluster`, with which the path of the subject's backups ends.
pub fn id_of(subject: Subject) -> String {
    match subject {
        Subject::Container(id) => id.to_string(),
        Subject::Disk(id) => id.to_string(),
        Subject::Cluster => "cluster".to_owned(),
    }
}

pub fn name_of(state: &State, subject: Subject) -> String {
    match subject {
        Subject::Container(id) => state.container_name(id),
        Subject::Disk(id) => state.disk_with_id(id).map_or_else(|| id.to_string(), |disk| disk.name.to_string()),
        Subject::Cluster => "manifest".to_owned(),
    }
}

pub(in crate::convert) fn wishes(spec: &BackupSpec) -> Option<v1::BackupSpec> {
    let shown = v1::BackupSpec {
        off: spec.is_off,
        before: words(&spec.before),
        after: words(&spec.after),
        exclude: words(&spec.exclude),
        pause_max_ms: Some(spec.pause_max.as_millis()).filter(|millis| *millis > 0),
    };
    Some(shown).filter(|shown| *shown != v1::BackupSpec::default())
}

/// Returns the definition of a target alone.
pub fn target_spec(target: &BackupTarget) -> v1::BackupTarget {
    let Schedule { every, at, keep, pause_max, verify_every, alarm_after, keep_within } = target.schedule;
    let (hours, minutes) = (at.as_millis() / 3_600_000, at.as_millis() / 60_000 % 60);
    let at = match hours as usize / 24 {
        _ if at == Span::ZERO => String::new(),
        0 => format!("{hours:02}:{minutes:02}"),
        day => format!("{} {:02}:{minutes:02}", DAYS[day % 7], hours % 24),
    };
    let schedule = v1::BackupSchedule {
        every_ms: every.as_millis(),
        at,
        keep_last: keep.last,
        keep_hourly: keep.hourly,
        keep_daily: keep.daily,
        keep_weekly: keep.weekly,
        keep_monthly: keep.monthly,
        keep_yearly: keep.yearly,
        pause_max_ms: pause_max.as_millis(),
        verify_every_ms: verify_every.as_millis(),
        alarm_after_ms: alarm_after.as_millis(),
        keep_within_ms: keep_within.map(Span::as_millis),
    };
    v1::BackupTarget {
        name: target.name.to_string(),
        address: target.repository.address.to_string(),
        schedule: Some(schedule).filter(|it| *it != v1::BackupSchedule::default()),
        read_only: target.repository.is_read_only.then_some(true),
        ..v1::BackupTarget::default()
    }
}

pub fn target(state: &State, target: &BackupTarget, now: WallTime) -> v1::BackupTarget {
    let mut shown = v1::BackupTarget { fault: target.maintenance.fault.to_string(), ..target_spec(target) };
    for subject in subjects(state) {
        let is_overdue = is_overdue(state, target, subject, now);
        shown.overdue += u32::from(is_overdue);
        let coverage = state.coverage(&target.name, subject);
        shown.covered += u32::from(!is_overdue && coverage.is_some_and(|it| it.good.is_some()));
        shown.failing += u32::from(coverage.is_some_and(|it| it.failures > 0 || !it.verify_fault.is_empty()));
    }
    shown
}

/// `is_off`: schedules leave the subject out.
pub fn coverage(
    state: &State,
    target: &BackupTarget,
    subject: Subject,
    is_off: bool,
    now: WallTime,
) -> v1::BackupCoverage {
    let coverage = state.coverage(&target.name, subject).cloned().unwrap_or_default();
    let is_off = is_off || target.repository.is_read_only;
    v1::BackupCoverage {
        target: target.name.to_string(),
        kind: kind_of(subject).into(),
        name: name_of(state, subject),
        good: coverage.good.as_ref().map(|good| made(state, subject, good)),
        pause_ms: coverage.good.as_ref().map_or(0, |good| good.pause.as_millis()),
        overdue: !is_off && is_overdue(state, target, subject, now),
        fault: coverage.fault.to_string(),
        verified_unix_ms: if coverage.verify_note.is_inconclusive() { 0 } else { state.unix_ms(coverage.verified) },
        verify_fault: coverage.verify_fault.to_string(),
        off: is_off,
        verify_note: coverage.verify_note.to_string(),
        target_fault: target.maintenance.fault.to_string(),
        origin: coverage.origin.to_string(),
        outdated: coverage.outdated.0 > 0,
    }
}

fn made(state: &State, subject: Subject, backup: &Backup) -> v1::Backup {
    v1::Backup {
        id: backup.id.to_string(),
        kind: kind_of(subject).into(),
        name: name_of(state, subject),
        taken_unix_ms: state.unix_ms(backup.at),
        bytes: backup.bytes,
        added_bytes: backup.added_bytes,
        smeared: backup.is_smeared,
        cluster_id: state.cluster().to_string(),
        left_out: backup.left_out.to_string(),
        ..v1::Backup::default()
    }
}

/// Returns a run without what only the leader knows: its progress, and why it waits.
pub fn run(state: &State, run: &Run) -> v1::Run {
    let (shown, text) = match (run.ended, run.attempt) {
        (WallTime(0), None) => (v1::RunState::Waiting, run.fault.to_string()),
        (WallTime(0), Some(_)) => (
            v1::RunState::Running,
            run.copy.map_or_else(String::new, |it| format!("with the copy {}", state.container_name(it))),
        ),
        _ if run.fault.is_empty() && falls_short(run) => (v1::RunState::Failed, result(run)),
        _ if run.fault.is_empty() => (v1::RunState::Done, result(run)),
        _ => (v1::RunState::Failed, run.fault.to_string()),
    };
    let subject = match run.work {
        Work::Save { subject, .. } => Some(subject),
        _ => run.work.container().map(Subject::Container),
    };
    let bytes = run.made.as_ref().map_or(0, |made| made.bytes);
    v1::Run {
        number: run.number,
        work: run.text.to_string(),
        state: shown.into(),
        text,
        node: run.attempt.map_or_else(String::new, |attempt| state.node_name(attempt.node)),
        bytes,
        bytes_total: bytes,
        begun_unix_ms: run.attempt.map_or(0, |attempt| state.unix_ms(attempt.begun)),
        ended_unix_ms: state.unix_ms(run.ended),
        made: run.made.as_ref().zip(subject).map(|(backup, subject)| made(state, subject, backup)),
        pause_ms: run.made.as_ref().map_or(0, |made| made.pause.as_millis()),
        interruptions: run.losses,
        to_storage: if let Work::Move(order) = &run.work { order.storage.to_string() } else { String::new() },
        scheduled: run.is_scheduled,
        target: run.work.target().map_or_else(String::new, ToString::to_string),
        container: run.work.container().map_or_else(String::new, |container| state.container_name(container)),
    }
}

/// Whether a run that has ended without a fault has not done what was asked. A torn backup is kept all the same.
fn falls_short(run: &Run) -> bool {
    match run.work {
        Work::Save { .. } => {
            run.made.as_ref().is_some_and(|made| made.is_smeared || !made.left_out.is_empty() || !run.note.is_empty())
        }
        Work::Verify { .. } => run.note.is_inconclusive(),
        _ => false,
    }
}

fn result(run: &Run) -> String {
    match &run.work {
        Work::FillDisk(fill) if fill.snapshot != 0 => {
            let (disk, snapshot) = (&fill.disk, cluster::DiskFill::snapshot_name(run.number));
            format!("the disk keeps its files; `quoratectl disk restore {disk} {snapshot}` replaces them by the backup")
        }
        Work::Save { .. } if let Some(made) = run.made.as_ref().filter(|_| !run.note.is_empty()) => {
            format!("{made} is saved, but {}", run.note)
        }
        _ => run.made.as_ref().map_or_else(|| run.note.to_string(), ToString::to_string),
    }
}
