//! Work on volumes, and snapshots.

use std::sync::Arc;

use cluster::agent::{AreaJob, AreaOperation};
use cluster::{ContainerId, Epoch, Job, Snapshot};

use super::fields::{nested, same_fields, unindexed};
use super::{ConvertError, NOTHING, Result, name, part, required};
use crate::wire::{self, area_job, job};

same_fields! {
    Snapshot = wire::Snapshot { templates with unindexed, name, epoch, taken: taken_unix_ms, bytes, is_smeared }
}

nested! { Job = wire::Job }

fn source(container: ContainerId, snapshot: Option<Epoch>) -> wire::AreaSource {
    wire::AreaSource { container: container.0, snapshot: snapshot.map(|epoch| epoch.0) }
}

impl From<&Job> for wire::Job {
    fn from(job: &Job) -> wire::Job {
        let job = match job {
            Job::TakeSnapshot { name } => job::Job::TakeSnapshot(name.to_string()),
            Job::Restore { snapshot } => job::Job::Restore(snapshot.to_string()),
            Job::RemoveSnapshot { name } => job::Job::RemoveSnapshot(name.to_string()),
            Job::Export { archive } => job::Job::Export(archive.to_string()),
            Job::Import { archive } => job::Job::Import(archive.to_string()),
            Job::Clone { source: from, snapshot } => job::Job::Clone(source(*from, *snapshot)),
            Job::Retrieve { target, backup, bytes, is_new, origin, is_copy } => {
                let (target, backup, origin) = (target.to_string(), backup.to_string(), origin.to_string());
                job::Job::Retrieve(job::Retrieve {
                    target,
                    backup,
                    bytes: *bytes,
                    is_new: *is_new,
                    origin,
                    is_copy: *is_copy,
                })
            }
            Job::Adopt { from } => job::Job::Adopt(from.0),
            Job::Rescue => job::Job::Rescue(NOTHING),
            Job::MoveIn { node, upload } => job::Job::MoveIn(wire::Upload { node: node.0, name: upload.to_string() }),
        };
        wire::Job { job: Some(job) }
    }
}

impl TryFrom<wire::Job> for Job {
    type Error = ConvertError;

    fn try_from(job: wire::Job) -> Result<Job> {
        Ok(match required("job", job.job)? {
            job::Job::TakeSnapshot(called) => Job::TakeSnapshot { name: name("take_snapshot", &called)? },
            job::Job::Restore(called) => Job::Restore { snapshot: name("restore", &called)? },
            job::Job::RemoveSnapshot(called) => Job::RemoveSnapshot { name: name("remove_snapshot", &called)? },
            job::Job::Export(archive) => Job::Export { archive: name("export", &archive)? },
            job::Job::Import(archive) => Job::Import { archive: name("import", &archive)? },
            job::Job::Retrieve(job::Retrieve { target, backup, bytes, is_new, origin, is_copy }) => {
                let target = name("retrieve.target", &target)?;
                Job::Retrieve { target, backup: backup.into(), bytes, is_new, origin: origin.into(), is_copy }
            }
            job::Job::Rescue(_) => Job::Rescue,
            job::Job::Adopt(from) => Job::Adopt { from: ContainerId(from) },
            job::Job::MoveIn(it) => {
                Job::MoveIn { node: cluster::NodeId(it.node), upload: name("move_in.name", &it.name)? }
            }
            job::Job::Clone(from) => {
                Job::Clone { source: ContainerId(from.container), snapshot: from.snapshot.map(Epoch) }
            }
        })
    }
}

impl From<&AreaJob> for wire::AreaJob {
    fn from(job: &AreaJob) -> wire::AreaJob {
        let AreaJob { operation, keep, source: loan } = job;
        let operation = match operation {
            AreaOperation::Take => area_job::Operation::Take(NOTHING),
            AreaOperation::Fill { from, snapshot } => area_job::Operation::Fill(source(*from, *snapshot)),
            AreaOperation::Tidy => area_job::Operation::Tidy(NOTHING),
            AreaOperation::Rescue => area_job::Operation::Rescue(NOTHING),
            AreaOperation::Pack { archive } => area_job::Operation::Pack(archive.to_string()),
            AreaOperation::Unpack { archive } => area_job::Operation::Unpack(archive.to_string()),
            AreaOperation::Retrieve { repository, backup, bytes, is_original, is_copy } => {
                area_job::Operation::Retrieve(area_job::Retrieve {
                    repository: Some((&**repository).into()),
                    backup: backup.to_string(),
                    bytes: *bytes,
                    is_original: *is_original,
                    is_copy: *is_copy,
                })
            }
            AreaOperation::Adopt { from } => area_job::Operation::Adopt(from.0),
            AreaOperation::MoveIn { upload, name } => {
                area_job::Operation::MoveIn(area_job::MoveIn { upload: upload.to_string(), name: name.to_string() })
            }
        };
        wire::AreaJob {
            operation: Some(operation),
            keep: keep.iter().map(|epoch| epoch.0).collect(),
            source: loan.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::AreaJob> for AreaJob {
    type Error = ConvertError;

    fn try_from(job: wire::AreaJob) -> Result<AreaJob> {
        let operation = match required("deed", job.operation)? {
            area_job::Operation::Take(_) => AreaOperation::Take,
            area_job::Operation::Fill(from) => {
                AreaOperation::Fill { from: ContainerId(from.container), snapshot: from.snapshot.map(Epoch) }
            }
            area_job::Operation::Tidy(_) => AreaOperation::Tidy,
            area_job::Operation::Rescue(_) => AreaOperation::Rescue,
            area_job::Operation::Pack(archive) => AreaOperation::Pack { archive: name("pack", &archive)? },
            area_job::Operation::Unpack(archive) => AreaOperation::Unpack { archive: name("unpack", &archive)? },
            area_job::Operation::Retrieve(area_job::Retrieve { repository, backup, bytes, is_original, is_copy }) => {
                AreaOperation::Retrieve {
                    repository: Arc::new(part("retrieve.repository", repository)?),
                    backup: backup.into(),
                    bytes,
                    is_original,
                    is_copy,
                }
            }
            area_job::Operation::Adopt(from) => AreaOperation::Adopt { from: ContainerId(from) },
            area_job::Operation::MoveIn(it) => AreaOperation::MoveIn {
                upload: name("move_in.upload", &it.upload)?,
                name: name("move_in.name", &it.name)?,
            },
        };
        Ok(AreaJob {
            operation,
            keep: job.keep.into_iter().map(Epoch).collect(),
            source: super::maybe("source", job.source)?,
        })
    }
}
