//! Verifies a backup with a copy of its container, which has no networks and takes part in nothing.

use std::sync::Arc;

use super::{BackupCommand, RunEnd};
use crate::command::Command;
use crate::model::backup::{BackupSpec, NOT_VERIFIED, Run};
use crate::model::container::{Class, ContainerSpec, Desired, Observed, RestartCondition, RestartPolicy};
use crate::model::ids::Name;
use crate::model::names::Tell as _;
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

/// Returns what the copy of `original` lacks, in words; empty if nothing. `read` names the disks whose backups were
/// read.
pub fn drill_note(original: &ContainerSpec, read: &[Name]) -> String {
    let disks = original.disks.iter().map(|it| match read.contains(&it.disk) {
        true => format!("disk {} (its backup was read without an error)", it.disk),
        false => format!("disk {}", it.disk),
    });
    let folders = original.folders.iter().filter(|it| !it.read_only);
    let lacks: Vec<String> = disks.chain(folders.map(|it| format!("write access to folder {}", it.folder))).collect();
    if lacks.is_empty() { String::new() } else { format!("the copy ran without {}", lacks.join(" and ")) }
}

/// Returns the end of a run whose copy does not work. That proves nothing if the copy lacks something.
fn failure(run: &Run, fault: String) -> Command {
    if run.note.is_empty() {
        return run.ending(fault);
    }
    let note = format!("{NOT_VERIFIED}: {}, and {fault}", run.note).into();
    let end = RunEnd { run: run.number, losses: run.losses, note, ..RunEnd::default() };
    Command::Backup(BackupCommand::End(Box::new(end)))
}

/// Returns the next command for a run that has its copy.
pub(super) fn step(state: &State, run: &Run, now: WallTime) -> Option<Command> {
    let Some(copy) = run.copy.and_then(|id| state.container(id)).filter(|it| it.desired != Desired::Deleted) else {
        return Some(run.ending("its copy was deleted"));
    };
    let status = state.status(copy.id);
    let since = status.map_or(run.attempt?.begun, |status| status.started);
    if copy.job.is_some() {
        let is_late = copy.assignment().is_none() && now.since(since) > READY_WITHIN;
        return is_late.then(|| run.ending("no node could restore it; it may need more capacity than any has"));
    }
    let has_run = status.is_some_and(|it| !matches!(it.observed, Observed::Closed { end: crate::End::Done { .. } }));
    if copy.desired == Desired::Stopped && !has_run {
        return Some(Command::SetDesired { container: copy.id, desired: Desired::Running });
    }
    match (&copy.placement, status) {
        (crate::Placement::Unplaced { reason, .. }, _) if has_run => {
            let end = status.and_then(|it| if let Observed::Closed { end } = &it.observed { Some(end) } else { None });
            let why = end.map_or_else(|| reason.told(state).to_string(), ToString::to_string);
            Some(failure(run, format!("the restored copy did not keep running: {why}")))
        }
        (_, Some(status)) if status.observed == Observed::Running && now.since(since) <= READY_WITHIN => {
            let steady = if copy.spec.health.probes.is_empty() { STEADY_UNPROBED } else { STEADY };
            (is_ready(state, copy) && now.since(since) >= steady).then(|| run.ending(""))
        }
        _ => (now.since(since) > READY_WITHIN).then(|| {
            let why = status
                .and_then(|it| it.unready.as_deref())
                .unwrap_or("it found no node, or its health checks did not pass");
            failure(run, format!("the restored copy was not ready within 10 minutes: {why}"))
        }),
    }
}
