//! Follows one attempt of a run: gives the order to its node, again after every break, and returns the result.

use std::sync::Arc;
use std::time::Duration;

use backup_history::{corrections, tags};
use cluster::command::{BackupCommand, RunEnd};
use cluster::level::BACKUP_RECORDS;
use cluster::query::backups::drill_note;
use cluster::{Command, Job, NodeId, Reason, Run, State, Work};
use prost::Message as _;
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::{v1, wire};
use tokio::time::{Instant, sleep};

use super::orders;
use crate::member::ActiveMember;

/// Pause before an order is sent again.
const AGAIN: Duration = Duration::from_millis(250);
/// Time without a session after which the attempt counts as lost. By then its node is ending it.
const ABSENT_MAX: Duration = Duration::from_secs(30);
/// Time for which a removal on Ceph is ordered again. Ceph forgets the mapping of a node that has crashed after 30 s.
const UNMAPPED_WITHIN: Duration = Duration::from_secs(60);
/// Pause between those orders, each of which is listed as an operation.
const REMOVE_AGAIN: Duration = Duration::from_secs(5);

/// An attempt, by its run and the number of losses before it.
type Key = (u64, u32);

/// Returns the command that records the result; `None` if the attempt is over otherwise.
pub async fn follow(active: &ActiveMember, key: Key, mut is_repeated: bool) -> Option<Command> {
    let began = Instant::now();
    let mut heard = began;
    let command = loop {
        let (state, run) = current(active, key)?;
        let receiver = match orders::expectation(&state, &run).filter(|_| !is_repeated) {
            Some((node, order)) => match crate::leader::files::expect(active, &state, node, order).await {
                Ok(receiver) => Some(receiver),
                Err(problem) => break run.failing(&state, &Reason::reported(&problem.message)),
            },
            None => None,
        };
        let node = run.attempt?.node;
        let order = orders::order((&state, &active.admission.cluster_name), &run, is_repeated, receiver);
        let Some((what, planned)) = order else { break run.failing(&state, &Reason::SubjectGone) };
        if let Ok(mut awaited) = active.sessions.send_task(node, what) {
            is_repeated = true;
            let last = loop {
                match awaited.next().await {
                    Some(Report::Progress(progress)) => {
                        active.runs.set_progress(key.0, progress.bytes, progress.bytes_total)
                    }
                    last => break last,
                }
            };
            heard = Instant::now();
            match last {
                Some(report) if began.elapsed() < UNMAPPED_WITHIN && may_be_mapped(&state, &run, &report) => {
                    sleep(REMOVE_AGAIN).await
                }
                Some(report) => {
                    break result(current(active, key).map_or(state, |(state, _)| state), &run, report, planned);
                }
                None => {}
            }
        } else if heard.elapsed() > ABSENT_MAX {
            break lose(&state, &run, &Reason::NodeNotConnected);
        }
        sleep(AGAIN).await;
    };
    Some(command)
}

/// Tells the node that the attempt is over. Without this order it ends the attempt after 20 s.
pub fn end(active: &ActiveMember, (run, losses): Key, node: NodeId) {
    active.runs.forget(run);
    let what = Some(wire::backup_task::What::End(wire::Nothing {}));
    let _ = active
        .sessions
        .send_task(node, wire::agent_task::What::Backup(wire::BackupTask { run, losses, what, ..Default::default() }));
}

fn current(active: &ActiveMember, (number, losses): Key) -> Option<(State, Arc<Run>)> {
    let state = active.handle.view().state.clone()?;
    let run = Arc::clone(state.backups().runs.get(&number).filter(|run| run.losses == losses && run.copy.is_none())?);
    Some((state, run))
}

/// Whether Ceph has refused a removal, as it does until the last node of a move has unmounted the volume. The agent must
/// not wait for that itself: the run may end meanwhile, and a later move then uses the same image.
fn may_be_mapped(state: &State, run: &Run, report: &Report) -> bool {
    let (Work::Discard { storage, .. }, Report::Areas(found)) = (&run.work, report) else { return false };
    state.storage(storage).is_some_and(|it| it.kind.is_rbd()) && found.areas.iter().any(|area| !area.fault.is_empty())
}

fn lose(state: &State, run: &Run, reason: &Reason) -> Command {
    let reason = state.storable(reason);
    Command::Backup(BackupCommand::Lose { run: run.number, losses: run.losses, reason })
}

/// Returns the command for the node's last word. `planned` is the end of the run if that is a success.
fn result(state: State, run: &Run, report: Report, planned: RunEnd) -> Command {
    let end = |end| Command::Backup(BackupCommand::End(Box::new(end)));
    match (report, &run.work) {
        (Report::Failed(failed), _) if failed.reason == "interrupted" => {
            lose(&state, run, &Reason::reported(&failed.text))
        }
        (Report::Failed(failed), _) => run.failing(&state, &Reason::reported(&failed.text)),
        (Report::Backup(done), Work::Verify { target, container }) => {
            drill(&state, run, target, *container, done).unwrap_or_else(|why| run.failing(&state, &why))
        }
        (
            Report::Backup(wire::BackupTaskDone { tidied: Some(tidied), backups, more, .. }),
            Work::Tidy { target, .. },
        ) => {
            let listed: Vec<_> = backups.into_iter().map(tags::read).collect();
            let target = state.backups().targets.get(target).filter(|_| !more);
            let corrections = target.map(|target| corrections(&state, target, &listed)).unwrap_or_default();
            let RunEnd { has_pruned, has_checked, .. } =
                if tidied.fault.is_empty() { planned.clone() } else { RunEnd::default() };
            let (fault, is_busy) = (state.storable(&Reason::reported(&tidied.fault)), tidied.is_busy);
            end(RunEnd { fault, is_busy, corrections, has_pruned, has_checked, ..planned })
        }
        (Report::Backup(mut done), _) => {
            if !state.has_level(BACKUP_RECORDS) {
                done.note.clear();
            }
            // A new leader may know of other disks than the one that gave the order.
            let disks = done.disks.into_iter().map(cluster::DiskId).collect();
            end(RunEnd {
                made: done.made.and_then(|made| made.try_into().ok()),
                disks,
                note: state.storable(&Reason::reported(&done.note)),
                ..planned
            })
        }
        (Report::Areas(found), _) => {
            let faults: String = found.areas.into_iter().map(|area| area.fault).collect();
            run.failing(&state, &Reason::reported(&faults))
        }
        _ => run.failing(&state, &Reason::UnfitAnswer),
    }
}

fn drill(
    state: &State,
    run: &Run,
    target: &cluster::Name,
    container: cluster::ContainerId,
    done: wire::BackupTaskDone,
) -> Result<Command, Reason> {
    let original = state.container(container).ok_or(Reason::ContainerDeleted)?;
    let saved = v1::SavedDefinition::decode(done.definition).ok().and_then(|saved| saved.manifest?.containers.pop());
    let (saved, backup) = saved.zip(done.backups.first()).ok_or(Reason::NoDefinition)?;
    let (target, origin) = (target.clone(), Arc::default());
    let job = Job::Retrieve {
        target,
        backup: backup.id.as_str().into(),
        bytes: backup.bytes,
        is_new: true,
        origin,
        is_copy: false,
    };
    let read = done.disks.iter().filter_map(|id| Some(state.disk_with_id(cluster::DiskId(*id))?.name.clone()));
    let note = state.has_level(BACKUP_RECORDS).then(|| drill_note(state, &original.spec, &read.collect::<Vec<_>>()));
    request::drill(state, run.number, original, saved, job, note.unwrap_or_default())
        .map_err(|error| Reason::reported(&error.to_string()))
}
