//! The feature levels of jobs and snapshots.

use crate::level::{BACKUPS, Level, SYSTEM};
use crate::model::backup::LIVE_SNAPSHOTS;
use crate::model::job::{Job, Snapshot};

impl Level for Job {
    fn level(&self) -> u32 {
        match self {
            Job::TakeSnapshot { .. } | Job::Restore { .. } | Job::RemoveSnapshot { .. } => SYSTEM,
            Job::Clone { .. } | Job::Export { .. } | Job::Import { .. } => SYSTEM,
            Job::Retrieve { origin, is_copy, .. } if !origin.is_empty() || *is_copy => crate::level::BACKUP_RECORDS,
            Job::Retrieve { .. } | Job::Adopt { .. } => BACKUPS,
            Job::MoveIn { .. } => crate::level::EXTERNALS,
            Job::Rescue => crate::level::REPAIRS,
            Job::Repair => crate::level::V0_7,
        }
    }
}

impl Level for Snapshot {
    fn level(&self) -> u32 {
        let Snapshot { name: _, epoch, taken: _, templates: _, bytes: _, is_smeared, replaced } = self;
        if replaced.is_some() {
            return crate::level::WAYS_BACK;
        }
        if *is_smeared || epoch.0 >= LIVE_SNAPSHOTS { BACKUPS } else { SYSTEM }
    }
}
