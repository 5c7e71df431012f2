//! The agent must support everything that the container needs. An older agent silently ignores what it does not know,
//! and would start the container without a network, or as the node's root.

use super::Case;
use crate::level;
use crate::query::placement::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let needs = case.request.agent_level.max(if case.container.is_in_rescue() { level::REPAIRS } else { level::FIRST });
    if needs == level::FIRST || knows(case) >= needs { Ok(()) } else { Err(Rejection::AgentTooOld) }
}

/// Returns the level of the node's agent, as far as it is known.
fn knows(case: &Case) -> u32 {
    match case.request.state().node_report(case.node.id) {
        // Agents below the level of reports send none.
        None => level::FIRST,
        // The new incarnation may have another version. It reports that within a moment.
        Some(kept) if case.node.up() != Some(kept.incarnation) => level::SYSTEM,
        Some(kept) => kept.report.feature_level.max(level::SYSTEM),
    }
}
