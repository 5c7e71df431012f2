//! The node must be up: not new, not being fenced, not fenced.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    if case.node.up().is_some() { Ok(()) } else { Err(Rejection::NotUp) }
}
