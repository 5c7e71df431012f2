//! The storage of its volume must be registered, and not lost on the node. A storage that the node has not
//! checked yet counts as there. A local storage has the area on one node only: the container's home.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let wanted = &case.container.spec.storage;
    let Some(storage) = case.request.storage else {
        return Err(Rejection::StorageUnknown { storage: wanted.clone() });
    };
    if storage.kind.is_local()
        && let Some(home) = case.container.home.filter(|home| *home != case.node.id)
    {
        return Err(Rejection::AreaElsewhere { storage: wanted.clone(), home });
    }
    if let Some(crate::Job::MoveIn { node, .. }) = case.container.job.as_deref()
        && !storage.kind.has_shared_folder()
        && *node != case.node.id
    {
        return Err(Rejection::AreaElsewhere { storage: wanted.clone(), home: *node });
    }
    let report = case.request.report_of(case.node.id);
    match report.and_then(|report| report.storages.get(wanted)).filter(|finding| !finding.is_usable()) {
        None => Ok(()),
        Some(finding) => {
            Err(Rejection::StorageLost { storage: wanted.clone(), fault: std::sync::Arc::clone(&finding.fault) })
        }
    }
}
