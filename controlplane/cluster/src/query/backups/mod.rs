//! Backups: their commands and events. The data is in `model::backup`, and the rules are in `apply::backups`. `schedule`
//! says which runs are due, `dispatch` where and when a run begins, `drills` judges a verification, `alarms` tells
//! what is missing, and `expiry` removes replaced files. All of them take the time from their caller.

mod schedule;
mod dispatch;
mod drills;
mod alarms;
mod expiry;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::command::{BackupCommand, RunEnd};
use crate::model::backup::{Subject, Work};
use crate::model::disk::Disk;
use crate::model::ids::{ContainerId, DiskId};
use crate::model::names::Names;
use crate::state::State;

pub use alarms::{alarms, is_overdue};
pub(crate) use dispatch::loss;
pub use dispatch::{Steps, is_live, keeps_files, knows_records, steps};
pub use drills::{drill_note, drill_spec};
pub use expiry::{expire, next_expiry};
pub(crate) use schedule::LOST_RUN_ENDS;
pub use schedule::{due, is_check_due, is_index_check_due, is_prune_due, records, subjects};

impl State {
    pub fn disk_with_id(&self, id: DiskId) -> Option<&Arc<Disk>> {
        self.disks().find(|disk| disk.id == id)
    }

    /// Returns `web`, `disk data` or `the cluster's manifest`.
    pub fn subject_name(&self, subject: Subject) -> String {
        match subject {
            Subject::Container(id) => self.container_name(id),
            Subject::Disk(id) => {
                format!("disk {}", self.disk_with_id(id).map_or(id.to_string(), |it| it.name.to_string()))
            }
            Subject::Cluster => "the cluster's manifest".to_owned(),
        }
    }

    /// Returns the work in words.
    pub(crate) fn work_text(&self, work: &Work) -> String {
        let name = |container: &ContainerId| self.container_name(*container);
        match work {
            Work::Save { target, subject } => format!("backup of {} to {target}", self.subject_name(*subject)),
            Work::Verify { target, container } => format!("verification of {} on {target}", name(container)),
            Work::Tidy { target, forget } if forget.is_empty() => format!("upkeep of {target}"),
            Work::Tidy { target, .. } => format!("removal of backups from {target}"),
            Work::Snapshot { container, name: it, .. } => format!("snapshot {it} of {}", name(container)),
            Work::RemoveSnapshot { container, name: it } => format!("removal of snapshot {it} of {}", name(container)),
            Work::Move(it) => {
                format!("move of {} to storage {} on {}", name(&it.container), it.storage, self.node_name(it.node))
            }
            Work::RestoreFiles(files) => format!("restore of {:?} into {}", files.to, name(&files.container)),
            Work::FillDisk(fill) => format!("restore of disk {}", fill.disk),
            Work::Discard { container, storage, .. }
                if self.container(*container).is_some_and(|it| it.desired != crate::Desired::Deleted)
                    && self.backups().runs.values().all(|run| run.copy != Some(*container)) =>
            {
                format!("removal of what the move of {} has left on storage {storage}", name(container))
            }
            Work::Discard { container, .. } => format!("removal of the files of verified copy {container}"),
        }
    }
}
