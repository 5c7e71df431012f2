//! The node must have reported each folder that the container mounts.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    for mount in case.container.spec.folders.iter().filter(|_| case.container.job.is_none()) {
        let fault = case.request.report_of(case.node.id).and_then(|report| report.folders.get(&mount.folder));
        if fault.is_none_or(|fault| !fault.is_empty()) {
            let fault = fault.cloned().unwrap_or_else(|| "the node has not checked it yet".into());
            return Err(Rejection::FolderMissing { folder: mount.folder.clone(), fault });
        }
    }
    Ok(())
}
