//! CPU is promised several times, as the settings say: containers rarely use their share at once, and too little only
//! slows them down.

use super::Case;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let wanted = case.used_by_others.plus(case.container.spec.resources).cpu_millis;
    let promised = case.request.state().settings().cpu_promised(case.node.capacity().cpu_millis);
    match wanted.saturating_sub(promised) {
        0 => Ok(()),
        missing_millis => Err(Rejection::CpuShort { missing_millis }),
    }
}
