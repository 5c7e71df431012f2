//! A node that could not start the container, or not keep it running, is left out for some time.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    match case.container.start_failures.iter().find(|failure| failure.node == case.node.id) {
        Some(failure) if failure.counts(case.request.now()) => {
            Err(Rejection::StartFailedHere { reason: failure.reason.clone() })
        }
        _ if case.container.gave_up(case.node.id, case.request.now()) => Err(Rejection::GaveUpHere),
        _ => Ok(()),
    }
}
