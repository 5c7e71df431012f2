//! A node without a working runtime can start nothing.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    match &case.node.facts {
        Some(facts) if !facts.runtimes.is_empty() => Ok(()),
        _ => Err(Rejection::NoRuntime),
    }
}
