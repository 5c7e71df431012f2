//! Questions about backups. The data is in `model::backup`, and the rules are in `apply::backups`. `schedule`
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
use crate::model::reason::Reason;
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

    /// Returns the work with the names that things have now.
    pub(crate) fn describe_work(&self, work: &Work) -> Reason {
        let name = |container: ContainerId| self.container_name(container);
        match work.clone() {
            Work::Save { target, subject: Subject::Container(id) } => Reason::BackupOf { subject: name(id), target },
            Work::Save { target, subject: Subject::Disk(id) } => {
                let disk = self.disk_with_id(id).map_or(id.to_string(), |it| it.name.to_string());
                Reason::DiskBackup { disk, target }
            }
            Work::Save { target, subject: Subject::Cluster } => Reason::ManifestBackup { target },
            Work::Verify { target, container } => Reason::VerificationOf { container: name(container), target },
            Work::Tidy { target, forget } if forget.is_empty() => Reason::MaintenanceOf { target },
            Work::Tidy { target, .. } => Reason::RemovalOfBackups { target },
            Work::Snapshot { container, name: snapshot, .. } => {
                Reason::SnapshotOf { snapshot, container: name(container) }
            }
            Work::RemoveSnapshot { container, name: snapshot } => {
                Reason::RemovalOfSnapshot { snapshot, container: name(container) }
            }
            Work::Move(order) => Reason::MoveToStorage {
                container: name(order.container),
                storage: order.storage.clone(),
                node: self.node_name(order.node),
            },
            Work::RestoreFiles(files) => {
                Reason::RestoreOfPath { path: files.to.clone(), container: name(files.container) }
            }
            Work::FillDisk(fill) => Reason::RestoreOfDisk { disk: fill.disk.clone() },
            Work::Discard { container, storage, .. }
                if self.container(container).is_some_and(|it| it.desired != crate::Desired::Deleted)
                    && self.backups().runs.values().all(|run| run.copy != Some(container)) =>
            {
                Reason::RemovalAfterMove { container: name(container), storage }
            }
            Work::Discard { container, .. } => Reason::RemovalOfCopy { container },
        }
    }
}
