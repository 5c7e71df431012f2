//! Verifies a backup with a copy of its container, which has no networks and takes part in nothing.

use std::sync::Arc;

use super::{BackupCommand, RunEnd};
use crate::command::Command;
use crate::model::backup::{BackupSpec, Run};
use crate::model::container::{Class, ContainerSpec, Desired, Observed, RestartCondition, RestartPolicy};
use crate::model::ids::Name;
use crate::model::names::Tell as _;
use crate::model::reason::{Reason, StoredReason};
use crate::model::time::{Span, WallTime};
use crate::query::readiness::is_ready;
use crate::state::State;

/// Time for which the copy must run. Without probes of its own nothing else shows that it works.
const STEADY: Span = Span::seconds(3);
const STEADY_UNPROBED: Span = Span::seconds(15);
/// Time from its start until all probes must have passed.
const READY_WITHIN: Span = Span::seconds(10 * 60);

/// Returns the spec of the copy with which run `number` verifies a container that was saved with `saved`.
pub fn drill_spec(saved: &ContainerSpec, number: u64) -> ContainerSpec {
    let (before, after) = Default::default();
    ContainerSpec {
        name: Name::new(&format!("verify-{number}")).expect("it is a short name of letters and digits"),
        class: Class::None,
        restart: RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() },
        stop_grace: Span::ZERO,
        networks: Arc::default(),
        ports: Arc::default(),
        apart: Arc::default(),
        services: Arc::default(),
        disks: Arc::default(),
        group: None,
        folders: saved.folders.iter().map(|it| crate::FolderUse { read_only: true, ..it.clone() }).collect(),
        backup: BackupSpec { is_off: true, is_drill: true, before, after, ..saved.backup.clone() },
        ..saved.clone()
    }
}

/// Returns what the copy of `original` lacks, if anything. `read` names the disks whose backups were read.
pub fn drill_note(state: &State, original: &ContainerSpec, read: &[Name]) -> StoredReason {
    let disks = original.disks.iter().map(|it| match read.contains(&it.disk) {
        true => Reason::ReadDisk { disk: it.disk.clone() },
        false => Reason::Disk { disk: it.disk.clone() },
    });
    let folders = original.folders.iter().filter(|it| !it.read_only);
    let lacks: Vec<Reason> = disks.chain(folders.map(|it| Reason::WriteAccess { folder: it.folder.clone() })).collect();
    if lacks.is_empty() { StoredReason::default() } else { state.storable(&Reason::RanWithout { lacks }) }
}

/// Returns the end of a run whose copy does not work. That proves nothing if the copy lacks something.
fn failure(state: &State, run: &Run, fault: Reason) -> Command {
    if run.note.is_empty() {
        return run.failing(state, &fault);
    }
    let cause = Reason::FailedWithout { lack: run.note.cause(), cause: fault.into() }.into();
    let note = state.storable(&Reason::NotVerified { cause });
    let end = RunEnd { run: run.number, losses: run.losses, note, ..RunEnd::default() };
    Command::Backup(BackupCommand::End(Box::new(end)))
}

/// Returns the next command for a run that has its copy.
pub(super) fn step(state: &State, run: &Run, now: WallTime) -> Option<Command> {
    let Some(copy) = run.copy.and_then(|id| state.container(id)).filter(|it| it.desired != Desired::Deleted) else {
        return Some(run.failing(state, &Reason::CopyDeleted));
    };
    let status = state.status(copy.id);
    let since = status.map_or(run.attempt?.begun, |status| status.started);
    if copy.job.is_some() {
        let is_late = copy.assignment().is_none() && now.since(since) > READY_WITHIN;
        return is_late.then(|| run.failing(state, &Reason::CopyFoundNoNode));
    }
    let has_run = status.is_some_and(|it| !matches!(it.observed, Observed::Closed { end: crate::End::Done { .. } }));
    if copy.desired == Desired::Stopped && !has_run {
        return Some(Command::SetDesired { container: copy.id, desired: Desired::Running });
    }
    match (&copy.placement, status) {
        (crate::Placement::Unplaced { reason, .. }, _) if has_run => {
            let end = status.and_then(|it| if let Observed::Closed { end } = &it.observed { Some(end) } else { None });
            let without_end = || Reason::reported(&reason.told(state).to_string());
            let cause = end.map_or_else(without_end, |end| Reason::Closed { end: end.clone() });
            Some(failure(state, run, Reason::CopyEnded { cause: cause.into() }))
        }
        (_, Some(status)) if status.observed == Observed::Running && now.since(since) <= READY_WITHIN => {
            let steady = if copy.spec.health.probes.is_empty() { STEADY_UNPROBED } else { STEADY };
            (is_ready(state, copy) && now.since(since) >= steady).then(|| run.passing())
        }
        _ => (now.since(since) > READY_WITHIN).then(|| {
            let fault = status.and_then(|it| it.unready.clone());
            failure(state, run, fault.map_or(Reason::CopyNeverReady, |fault| Reason::CopyUnready { fault }))
        }),
    }
}
