//! A container with the privileges of a system needs a node that can give it users of its own.

use super::Case;
use crate::model::privileges::Privileges;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let can = || case.request.report_of(case.node.id).is_some_and(|report| report.runs_systems);
    if case.container.spec.privileges == Privileges::Program || can() { Ok(()) } else { Err(Rejection::RunsNoSystems) }
}
