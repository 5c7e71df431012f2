//! Work on volumes, and snapshots.

use cluster::agent::{AreaJob, AreaOperation};
use cluster::{Epoch, Job, Replaced, Snapshot};

use super::fields::{Field, same_fields, unindexed};
use super::oneof::same_oneof;
use super::{ConvertError, Result, required};
use crate::wire::{self, area_job, job};

same_fields! {
    Snapshot = wire::Snapshot { templates with unindexed, name, epoch, taken: taken_unix_ms, bytes, is_smeared, replaced }
    Replaced = wire::Replaced { expires: expires_unix_ms, is_confirmed, path }
}

same_oneof! {
    Job = job::Job in wire::Job.job {
        TakeSnapshot { name } as "take_snapshot",
        Restore { snapshot } as "restore",
        RemoveSnapshot { name } as "remove_snapshot",
        Export { archive } as "export",
        Import { archive } as "import",
        Clone { source: container, snapshot } in wire::AreaSource,
        Retrieve { target, backup, bytes, is_new, origin, is_copy } in job::Retrieve as "retrieve",
        Adopt { from },
        Rescue,
        Repair,
        MoveIn { node, upload: name } in wire::Upload as "move_in",
    }
}

same_oneof! {
    AreaOperation = area_job::Operation {
        Take,
        Fill { from: container, snapshot } in wire::AreaSource,
        Tidy,
        Rescue,
        Pack { archive } as "pack",
        Unpack { archive } as "unpack",
        Retrieve { repository, backup, bytes, is_original, is_copy } in area_job::Retrieve as "retrieve",
        Adopt { from },
        MoveIn { upload, name } in area_job::MoveIn as "move_in",
    }
}

impl From<&AreaJob> for wire::AreaJob {
    fn from(AreaJob { operation, keep, source, keeps_as }: &AreaJob) -> wire::AreaJob {
        wire::AreaJob {
            operation: Some(operation.into()),
            keep: keep.write(),
            source: source.write(),
            keeps_as: keeps_as.write(),
        }
    }
}

impl TryFrom<wire::AreaJob> for AreaJob {
    type Error = ConvertError;

    fn try_from(job: wire::AreaJob) -> Result<AreaJob> {
        Ok(AreaJob {
            operation: required("deed", job.operation)?.try_into()?,
            keep: job.keep.into_iter().map(Epoch).collect(),
            source: super::maybe("source", job.source)?,
            keeps_as: job.keeps_as.map(Epoch),
        })
    }
}
