//! Commands about backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::backup::{Backup, Repository, Schedule, Subject, Work};
use crate::model::container::ContainerSpec;
use crate::model::ids::{DiskId, Epoch, Name, NodeId};
use crate::model::job::Job;
use crate::model::reason::StoredReason;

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
        reason: StoredReason,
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
    pub fault: StoredReason,
    /// `apply` sets its time.
    pub made: Option<Backup>,
    /// The shared disks that a container's backup holds.
    pub disks: Vec<DiskId>,
    pub has_pruned: bool,
    pub has_checked: bool,
    /// A note on what the result does not cover.
    pub note: StoredReason,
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
    pub note: StoredReason,
    /// The files that it adopts, on a mirror.
    pub copy: Option<crate::ForeignCopy>,
}
