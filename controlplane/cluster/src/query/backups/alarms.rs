//! Tells which backups are missing, are not of one moment, have failed their verification, or lie on a target that
//! cannot be tidied.

use std::collections::BTreeSet;

use super::dispatch::{Load, Wait, venue};
use super::subjects;
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::backup::{BackupTarget, Coverage, Subject, Work};
use crate::model::time::WallTime;
use crate::state::State;

/// Maximum number of subjects that get an alarm of their own, for each target and cause.
const NAMED_MAX: usize = 5;

/// Whether the schedule of `target` should have saved `subject` by now.
pub fn is_overdue(state: &State, target: &BackupTarget, subject: Subject, now: WallTime) -> bool {
    // A subject without a record is new. It gets one when its first backup is asked for.
    let since = state.coverage(&target.name, subject).map(|it| it.good.as_ref().map_or(it.since, |good| good.at));
    let since = since.map(|since| since.max(target.maintenance.scheduled));
    target.schedule.is_on() && since.is_some_and(|since| now.since(since) > target.schedule.alarm_after())
}

pub fn alarms(state: &State, now: WallTime) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    for target in state.backups().targets.values() {
        let name = &target.name;
        let id = |subject| match subject {
            Subject::Cluster => format!("{name}/cluster/manifest"),
            _ => format!("{name}/{}", state.subject_name(subject).replace(' ', "/")),
        };
        let overdue = subjects(state).filter(|subject| is_overdue(state, target, *subject, now));
        alarms.extend(named(
            AlarmKind::BACKUP_OVERDUE,
            overdue,
            |subject| (id(subject), missing(state, target, subject, now)),
            &format!("have no recent backup on {name}"),
        ));
        // A disk that was saved with its holder gets no alarm of its own.
        let mut seen = BTreeSet::new();
        let is_smeared = |subject: &Subject| {
            let good = state.coverage(name, *subject).and_then(|it| it.good.as_ref());
            good.is_some_and(|good| good.is_smeared && seen.insert(&good.id))
        };
        alarms.extend(named(
            AlarmKind::BACKUP_INCONSISTENT,
            subjects(state).filter(is_smeared),
            |subject| (id(subject), smeared(state, target, subject)),
            &format!("have a newest backup on {name} that is not crash-consistent"),
        ));
        let faults = subjects(state).filter_map(|it| Some((it, &state.coverage(name, it)?.verify_fault)));
        let failed = |(subject, fault): (Subject, _)| {
            let called = state.subject_name(subject);
            (
                id(subject),
                AlarmText::new(format!("the backup of {called} on {name} failed its verification")).because(fault),
            )
        };
        alarms.extend(named(
            AlarmKind::BACKUP_VERIFY_FAILED,
            faults.filter(|(_, fault)| !fault.is_empty()),
            failed,
            &format!("failed their verification on {name}"),
        ));
        let records = subjects(state).filter_map(|it| Some((it, state.coverage(name, it)?)));
        let inconclusive = |(subject, coverage): (Subject, &Coverage)| {
            let (called, note) = (state.subject_name(subject), &coverage.verify_note);
            (
                id(subject),
                AlarmText::new(format!("the last verification of {called} on {name} has proved nothing")).because(note),
            )
        };
        alarms.extend(named(
            AlarmKind::BACKUP_NOT_VERIFIED,
            records.filter(|(_, coverage)| coverage.inconclusive > 0),
            inconclusive,
            &format!("could not be verified on {name}"),
        ));
        if !target.maintenance.fault.is_empty() {
            let text = AlarmText::new(format!("the maintenance of backup target {name} has failed"))
                .because(&target.maintenance.fault);
            alarms.push(AlarmKind::BACKUP_MAINTENANCE_FAILED.about(name, text));
        }
    }
    alarms
}

/// `describe` returns the subject and the text of an alarm.
fn named<T>(
    kind: AlarmKind,
    mut all: impl Iterator<Item = T>,
    describe: impl Fn(T) -> (String, AlarmText),
    rest: &str,
) -> Vec<Alarm> {
    let mut alarms: Vec<Alarm> =
        all.by_ref().take(NAMED_MAX).map(describe).map(|(id, text)| kind.about(id, text)).collect();
    let more = all.count();
    alarms.extend((more > 0).then(|| {
        kind.in_general(AlarmText::new(format!("{more} more {rest}")).then("`quoratectl backup status` lists them"))
    }));
    alarms
}

fn smeared(state: &State, target: &BackupTarget, subject: Subject) -> AlarmText {
    let paused = match subject {
        Subject::Disk(id) => state.disk_with_id(id).and_then(|disk| Some(Subject::Container(disk.writer()?.0))),
        _ => Some(subject),
    };
    AlarmText::new(format!(
        "the newest backup of {} on {} is not crash-consistent",
        state.subject_name(subject),
        target.name
    ))
    .because("a database in it may be damaged")
    .then(format!(
        "allow a longer pause or exclude the busy files with `quoratectl backup set {}`",
        paused.map_or("CONTAINER".to_owned(), |paused| state.subject_name(paused))
    ))
}

fn missing(state: &State, target: &BackupTarget, subject: Subject, now: WallTime) -> AlarmText {
    let (name, coverage) = (&target.name, state.coverage(&target.name, subject));
    let age = match coverage.and_then(|it| it.good.as_ref()).map(|good| now.since(good.at).as_millis() / 60_000) {
        None => "yet".to_owned(),
        Some(0..2) => "for longer than its schedule allows".to_owned(),
        Some(minutes @ 2..120) => format!("for {minutes} minutes"),
        Some(minutes) => format!("for {} hours", minutes / 60),
    };
    let why = match venue(state, &Work::Save { target: name.clone(), subject }, &Load::default()) {
        Err(Wait::Stuck(why) | Wait::Queued(why) | Wait::Never(why)) => why.to_string(),
        Ok(_) => match coverage.filter(|it| !it.fault.is_empty()) {
            Some(coverage) => coverage.fault.to_string(),
            None => "its backup waits or still runs; see `quoratectl operation list`".to_owned(),
        },
    };
    AlarmText::new(format!("{} has had no good backup on {name} {age}", state.subject_name(subject))).because(why)
}
