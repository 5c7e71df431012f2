//! Finds the snapshots with replaced files whose time is over.

use std::sync::Arc;

use super::BackupCommand;
use super::dispatch::Load;
use crate::command::{Command, DiskCommand};
use crate::model::backup::Work;
use crate::model::container::Container;
use crate::model::disk::{Disk, DiskOperation};
use crate::model::ids::{ContainerId, Epoch};
use crate::model::replaced::Replaced;
use crate::model::time::WallTime;
use crate::query::disks::best_member;
use crate::state::State;

impl State {
    /// Returns the container or the run that reads or writes a snapshot, in words.
    pub fn snapshot_user(&self, container: ContainerId, snapshot: Epoch) -> Option<Arc<str>> {
        let copy = self.copies_of(container).find(|copy| copy.copies() == Some((container, Some(snapshot))));
        let run = self.backups().runs.values().find(|run| match &run.work {
            Work::RestoreFiles(files) if files.container == container => {
                run.snapshot() == snapshot || files.snapshot == Some(snapshot)
            }
            _ => false,
        });
        copy.map(|copy| copy.spec.name.as_str().into()).or(run.map(|run| run.text.to_string().into()))
    }
}

/// Returns when the first snapshot expires.
pub fn next_expiry(state: &State) -> Option<WallTime> {
    let of_containers = state.containers().flat_map(|it| it.snapshots.iter().map(|snapshot| &snapshot.replaced));
    let of_disks = state.disks().flat_map(|it| it.snapshots.iter().map(|snapshot| &snapshot.replaced));
    of_containers.chain(of_disks).flatten().map(|replaced| replaced.expires).min()
}

/// Returns the next command that removes expired snapshots. Those that no node can remove now are left for later.
pub fn expire(state: &State, now: WallTime) -> Option<Command> {
    if state.is_going_off() {
        return None;
    }
    let mut load = Load::of(state, now);
    let mut works: Vec<Work> = state.containers().filter_map(|it| of_container(state, it, now)).collect();
    works.retain(|work| load.admit(state, work).is_ok());
    if works.is_empty() {
        return state.disks().find_map(|disk| of_disk(state, disk, now));
    }
    Some(Command::Backup(BackupCommand::Ask { works, is_scheduled: true }))
}

fn has_expired(replaced: Option<&Replaced>, now: WallTime) -> bool {
    replaced.is_some_and(|replaced| replaced.expires <= now)
}

fn of_container(state: &State, container: &Container, now: WallTime) -> Option<Work> {
    let mut expired = container.snapshots.iter().filter(|it| has_expired(it.replaced.as_ref(), now));
    let unused = expired.find(|it| state.snapshot_user(container.id, it.epoch).is_none())?;
    Some(Work::RemoveSnapshot { container: container.id, name: unused.name.clone() })
}

fn of_disk(state: &State, disk: &Disk, now: WallTime) -> Option<Command> {
    let expired = disk.snapshots.iter().find(|it| has_expired(it.replaced.as_ref(), now))?;
    let writer = disk.writer().map(|(holder, _)| holder);
    best_member(state, disk, |it, eligibility| eligibility.is_able() && writer.is_none_or(|id| id == it.id))?;
    let command = DiskCommand::BeginJob { operation: DiskOperation::RemoveSnapshot, snapshot: expired.name.clone() };
    disk.job.is_none().then(|| Command::Disk { disk: disk.name.clone(), command })
}
