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

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use alarms::{alarms, is_overdue};
pub(crate) use dispatch::loss;
pub use dispatch::{Steps, is_live, keeps_files, knows_records, steps};
pub use drills::{drill_note, drill_spec};
pub use expiry::{expire, next_expiry};
pub(crate) use schedule::LOST_RUN_ENDS;
pub use schedule::{due, is_check_due, is_index_check_due, is_prune_due, records, subjects};

use crate::model::backup::{Backup, Repository, Schedule, Subject, Work};
use crate::model::container::ContainerSpec;
use crate::model::digest::StableHash;
use crate::model::disk::Disk;
use crate::model::ids::{ContainerId, DiskId, Epoch, Name, NodeId};
use crate::model::job::Job;
use crate::model::names::{Names, Tell};
use crate::state::State;

/// A command of the log about backups. `losses` names the attempt, so that a late command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupCommand {
    /// Creates the target, or changes the existing one.
    SetTarget {
        name: Name,
        repository: Arc<Repository>,
        schedule: Schedule,
    },
    RemoveTarget {
        name: Name,
    },
    /// Adds a run for each work.
    Ask {
        works: Vec<Work>,
        is_scheduled: bool,
    },
    Begin {
        run: u64,
        losses: u32,
        node: NodeId,
        epoch: Epoch,
    },
    /// The attempt has ended without a result. The run waits for another.
    Lose {
        run: u64,
        losses: u32,
        reason: Arc<str>,
    },
    End(Box<RunEnd>),
    Cancel {
        run: u64,
    },
    /// Creates a stopped container that gets its files from a backup, or from another cluster.
    Create(Box<Creation>),
    /// Gives out only higher ids from now on, because another cluster has left files under those up to this one.
    SkipIds {
        highest: u64,
    },
    /// Pins the backup with this whole id, or without a note releases it.
    Pin {
        target: Name,
        backup: Arc<str>,
        note: Option<Arc<str>>,
    },
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunEnd {
    pub run: u64,
    pub losses: u32,
    /// Empty if it has succeeded.
    pub fault: Arc<str>,
    /// `apply` sets its time.
    pub made: Option<Backup>,
    /// The shared disks that a container's backup holds.
    pub disks: Vec<DiskId>,
    pub has_pruned: bool,
    pub has_checked: bool,
    /// A note on what the result does not cover.
    pub note: Arc<str>,
    /// The fault is only the lock of another program.
    pub is_busy: bool,
    pub corrections: Vec<Correction>,
}

/// The record of `subject` does not name its newest backup in the repository, which is `good`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Correction {
    pub subject: Subject,
    pub good: Option<Backup>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Creation {
    pub spec: Arc<ContainerSpec>,
    pub annotations: Arc<BTreeMap<String, String>>,
    pub job: Job,
    /// The node that has its files, on a local storage.
    pub home: Option<NodeId>,
    /// The run that verifies a backup with it.
    pub run: Option<u64>,
    /// A note on what that verification does not cover.
    pub note: Arc<str>,
    /// The files that it adopts, on a mirror.
    pub copy: Option<crate::ForeignCopy>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct BackupEvent {
    pub what: BackupNews,
    pub text: Arc<str>,
    pub container: Option<ContainerId>,
    pub node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum BackupNews {
    TargetChanged,
    TargetRemoved,
    Saved,
    NotSaved,
    Verified,
    NotVerified,
    /// These four are about runs of every other kind, or of all kinds.
    Begun,
    Lost,
    Done,
    Failed,
    /// A backup that counted as good is no longer in its repository.
    Missing,
}

impl BackupEvent {
    pub fn kind(&self) -> &'static str {
        match self.what {
            BackupNews::TargetChanged => "backup-target-changed",
            BackupNews::TargetRemoved => "backup-target-removed",
            BackupNews::Saved => "backup-done",
            BackupNews::NotSaved => "backup-failed",
            BackupNews::Verified => "backup-verified",
            BackupNews::NotVerified => "backup-verify-failed",
            BackupNews::Begun => "run-begun",
            BackupNews::Lost => "run-interrupted",
            BackupNews::Done => "run-done",
            BackupNews::Failed => "run-failed",
            BackupNews::Missing => "backup-missing",
        }
    }
}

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

impl Tell for BackupEvent {
    fn tell(&self, _: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns the size, the pause, and whether it is of one moment.
impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        match self.id.get(..8) {
            Some(id) => write!(f, "{id}, {} MiB, {} MiB new", mib(self.bytes), mib(self.added_bytes))?,
            None => write!(f, "{} MiB", mib(self.bytes))?,
        }
        if self.pause.0 > 0 {
            write!(f, ", paused for {}", self.pause)?;
        }
        if self.is_smeared {
            f.write_str("; not crash-consistent, because its files could not be read within the longest pause")?;
        }
        if !self.left_out.is_empty() {
            write!(f, "; {}", self.left_out)?;
        }
        Ok(())
    }
}
