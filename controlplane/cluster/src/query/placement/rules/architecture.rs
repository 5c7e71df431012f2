//! The node must run programs of the templates' architecture. A node that has not reported its own refuses nothing.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    for template in case.request.templates().filter(|template| !template.architecture.is_empty()) {
        if case.request.report_of(case.node.id).is_some_and(|report| !report.machine.runs(&template.architecture)) {
            let (template, architecture) = (template.name.clone(), template.architecture.clone());
            return Err(Rejection::WrongArchitecture { template, architecture });
        }
    }
    Ok(())
}
