//! Finds the runs that schedules ask for. Periods that were missed become one run, and a failed backup is repeated after
//! a wait that doubles.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::dispatch::Load;
use crate::level::BACKUP_RECORDS;
use crate::model::backup::{BackupTarget, Coverage, RUNS_MAX, Run, Subject, Work};
use crate::model::container::Desired;
use crate::model::disk::DiskMode;
use crate::model::ids::Revision;
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// First wait after a failure, and the longest.
const RETRY: Span = Span::seconds(60);
const RETRY_MAX: Span = Span::seconds(60 * 60);
const DAY: Span = Span::seconds(24 * 60 * 60);
/// A target that is never idle is tidied after this time all the same. Backups wait meanwhile.
const TIDY_WITHIN: Span = Span::seconds(7 * 24 * 60 * 60);
/// Maximum number of manifests within [`MANIFESTS_PERIOD`] that follow a change at once. Later ones are
/// [`MANIFESTS_APART`], so that a script that changes definitions all day does not fill the repository.
const MANIFESTS_MAX: usize = 10;
const MANIFESTS_PERIOD: Span = Span::seconds(10 * 60);
const MANIFESTS_APART: Span = Span::seconds(60);
/// Time after which restic itself gives up a run that cannot renew its lock, with a margin.
pub(crate) const LOST_RUN_ENDS: Span = Span::seconds(35 * 60);

/// Returns everything that schedules save.
pub fn subjects(state: &State) -> impl Iterator<Item = Subject> {
    let containers = state.containers().filter(|it| it.desired != Desired::Deleted && !it.spec.backup.is_off);
    let disks = state.disks().filter(|disk| {
        let mut members = state.disk_members(&disk.name).peekable();
        let is_wanted = members.peek().is_none() || members.any(|member| !member.spec.backup.is_off);
        is_wanted && !disk.is_blank && disk.spec.mode != DiskMode::PassThrough
    });
    let disks = disks.map(|disk| Subject::Disk(disk.id));
    containers.map(|container| Subject::Container(container.id)).chain(disks).chain([Subject::Cluster])
}

/// Returns the work that is due and can begin now, and the first backup of everything that is new.
pub fn due(state: &State, now: WallTime) -> Vec<Work> {
    let (mut load, mut works) = (Load::of(state, now), Vec::new());
    let is_served = |target: &&Arc<BackupTarget>| !state.is_going_off() && !target.repository.is_read_only;
    for target in state.backups().targets.values().filter(is_served) {
        let open = || state.backups().runs.values().filter(|run| run.work.target() == Some(&target.name));
        if open().any(|run| run.is_scheduled && matches!(run.work, Work::Tidy { .. })) {
            continue;
        }
        let asked = open().filter_map(|run| match run.work {
            Work::Save { subject, .. } => Some(subject),
            _ => None,
        });
        let (asked, before): (BTreeSet<Subject>, _) = (asked.collect(), works.len());
        let is_starved = target.schedule.is_on()
            && now.since(target.maintenance.tidied.max(target.maintenance.scheduled)) > TIDY_WITHIN;
        if !is_starved {
            let saves = saves(state, target, now).into_iter().filter(|subject| !asked.contains(subject));
            let saves = saves.map(|subject| Work::Save { target: target.name.clone(), subject });
            works.extend(saves.filter(|work| match load.admit(state, work) {
                Ok(_) => true,
                // The run gives a new subject its record, without which no alarm would miss it.
                Err(_) => {
                    matches!(work, Work::Save { subject, .. } if state.coverage(&target.name, *subject).is_none())
                }
            }));
        }
        // A run that cannot begin must not hold up the others.
        let is_active = |run: &&Arc<Run>| {
            run.attempt.is_some()
                || !matches!(run.work, Work::Save { subject: Subject::Container(_) | Subject::Disk(_), .. })
        };
        let is_idle = !open().any(|run| is_active(&run)) && works.len() == before;
        let is_behind = !is_starved && !asked.contains(&Subject::Cluster) && is_manifest_outdated(state, target, now);
        if is_behind || is_idle && is_manifest_due(state, target, now) {
            works.push(Work::Save { target: target.name.clone(), subject: Subject::Cluster });
        } else if is_starved || is_idle && is_tidy_due(state, target, now) {
            works.push(Work::Tidy { target: target.name.clone(), forget: [].into() });
        } else if !state.backups().runs.values().any(|run| matches!(run.work, Work::Verify { .. })) && is_idle {
            works.extend(verification(state, target, now));
        }
    }
    works.truncate((RUNS_MAX / 2).saturating_sub(state.backups().runs.len()));
    works
}

/// Returns the record of everything that was ever to be saved on `target`, and still exists.
pub fn records<'s>(state: &'s State, target: &BackupTarget) -> impl Iterator<Item = (Subject, &'s Coverage)> + use<'s> {
    let first = Subject::Container(crate::ContainerId(0));
    let all = state.backups().coverage.range((target.name.clone(), first)..=(target.name.clone(), Subject::Cluster));
    all.map(|((_, subject), coverage)| (*subject, &**coverage))
}

/// Returns the containers and disks that are due, those with the oldest backup first.
fn saves(state: &State, target: &BackupTarget, now: WallTime) -> Vec<Subject> {
    if !target.schedule.is_on() {
        return Vec::new();
    }
    let is_saved_by_holder = |subject: &Subject| match subject {
        Subject::Disk(id) => state.disk_with_id(*id).and_then(|disk| disk.writer()).is_some_and(|(holder, _)| {
            // A holder that got the disk after its own backup has not saved it.
            state.container(holder).is_some_and(|it| !it.spec.backup.is_off)
                && is_due(state, target, state.coverage(&target.name, Subject::Container(holder)), now)
        }),
        Subject::Container(_) => false,
        Subject::Cluster => true,
    };
    let mut due: Vec<_> = (subjects(state).filter(|subject| !is_saved_by_holder(subject)))
        .map(|subject| (subject, state.coverage(&target.name, subject)))
        .filter(|(_, coverage)| is_due(state, target, *coverage, now) && may_retry(target, *coverage, now))
        .map(|(subject, coverage)| (coverage.map(|it| it.tried), subject))
        .collect();
    due.sort();
    due.into_iter().map(|(_, subject)| subject).collect()
}

/// Periods begin at a time of day, so they count by dates.
fn has_passed(state: &State, target: &BackupTarget, every: Span, then: WallTime, now: WallTime) -> bool {
    target.schedule.has_passed(every, state.date(then), state.date(now))
}

fn is_due(state: &State, target: &BackupTarget, coverage: Option<&Coverage>, now: WallTime) -> bool {
    let good = coverage.and_then(|coverage| coverage.good.as_ref());
    target.schedule.is_on() && good.is_none_or(|good| has_passed(state, target, target.schedule.every, good.at, now))
}

fn may_retry(target: &BackupTarget, coverage: Option<&Coverage>, now: WallTime) -> bool {
    coverage.filter(|coverage| coverage.failures > 0).is_none_or(|coverage| {
        let longest = if target.schedule.is_on() { RETRY_MAX.min(target.schedule.every) } else { RETRY_MAX };
        now.since(coverage.tried) >= (RETRY * (1 << (coverage.failures - 1).min(8))).min(longest)
    })
}

/// The manifest is saved in each period, and after the first backup of something that it does not name yet.
fn is_manifest_due(state: &State, target: &BackupTarget, now: WallTime) -> bool {
    let own = state.coverage(&target.name, Subject::Cluster);
    let saved = own.and_then(|own| own.good.as_ref()).map(|good| good.at);
    let is_newer = |(subject, other): (Subject, &Coverage)| {
        subject != Subject::Cluster && other.good.is_some() && saved.is_none_or(|saved| other.since > saved)
    };
    (is_due(state, target, own, now) || records(state, target).any(is_newer)) && may_retry(target, own, now)
}

/// A change of a definition is saved at once. Without a schedule it is saved after the next backup.
fn is_manifest_outdated(state: &State, target: &BackupTarget, now: WallTime) -> bool {
    let own = state.coverage(&target.name, Subject::Cluster).filter(|own| own.outdated != Revision(0));
    let Some(saved) = own.and_then(|own| own.good.as_ref()) else { return false };
    let has_newer = || records(state, target).any(|(_, it)| it.good.as_ref().is_some_and(|good| good.at > saved.at));
    let manifest = Work::Save { target: target.name.clone(), subject: Subject::Cluster };
    let is_recent = |run: &&Arc<Run>| run.work == manifest && now.since(run.ended) < MANIFESTS_PERIOD;
    (target.schedule.is_on() || has_newer())
        && may_retry(target, own, now)
        && (now.since(saved.at) >= MANIFESTS_APART
            || state.backups().history.values().filter(is_recent).count() < MANIFESTS_MAX)
}

fn is_tidy_due(state: &State, target: &BackupTarget, now: WallTime) -> bool {
    let (maintenance, schedule) = (&target.maintenance, &target.schedule);
    if maintenance.unlock_at != WallTime(0) {
        return now >= maintenance.unlock_at.max(maintenance.held_until);
    }
    let saved = || records(state, target).filter_map(|(_, it)| Some(it.good.as_ref()?.at));
    let is_next_period = schedule.is_on() && has_passed(state, target, schedule.every, maintenance.tidied, now);
    // Others can remove backups too, so the records are compared with the repository once a day.
    let is_unconfirmed = now.since(maintenance.tidied) >= DAY && state.has_level(BACKUP_RECORDS);
    is_next_period && saved().any(|at| at > maintenance.tidied)
        || is_unconfirmed && saved().any(|at| now.since(at) >= DAY)
}

/// Whether the next maintenance run also frees the room of removed backups.
pub fn is_prune_due(state: &State, target: &BackupTarget, is_asked: bool, now: WallTime) -> bool {
    let is_due =
        target.schedule.keep != Default::default() && has_passed(state, target, DAY, target.maintenance.pruned, now);
    (is_asked || is_due) && now.since(target.maintenance.lost) > LOST_RUN_ENDS
}

/// Whether the next maintenance run also checks that the repository has all files that its backups need. Otherwise new backups
/// would go on relying on a file that was lost.
pub fn is_index_check_due(state: &State, target: &BackupTarget, is_asked: bool, now: WallTime) -> bool {
    let maintenance = &target.maintenance;
    let has_failed = !maintenance.fault.is_empty() || maintenance.busy_since != WallTime(0);
    is_asked || has_failed || has_passed(state, target, DAY, maintenance.tidied, now)
}

/// Whether the next maintenance run also reads a part of the repository.
pub fn is_check_due(state: &State, target: &BackupTarget, now: WallTime) -> bool {
    let every = target.schedule.verify_every;
    every != Span::ZERO && has_passed(state, target, every, target.maintenance.checked, now)
}

/// Returns the verification that has waited longest. One that has failed is repeated with the next backup.
fn verification(state: &State, target: &BackupTarget, now: WallTime) -> Option<Work> {
    let every = Some(target.schedule.verify_every).filter(|every| *every != Span::ZERO)?;
    let due = records(state, target).filter_map(|(subject, coverage)| {
        let Subject::Container(id) = subject else { return None };
        let (container, good) = (state.container(id)?, coverage.good.as_ref()?);
        let has_failed = !coverage.verify_fault.is_empty() && good.at > coverage.verified;
        let is_due = has_failed || has_passed(state, target, every, coverage.verified, now);
        (is_due && container.desired == Desired::Running && !container.spec.backup.is_off)
            .then_some((coverage.verified, id))
    });
    due.min().map(|(_, container)| Work::Verify { target: target.name.clone(), container })
}
