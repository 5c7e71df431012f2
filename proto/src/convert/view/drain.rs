//! Shows how far a drain has come, when it will end, and what blocks it.

use cluster::planner::{Blocker, drain_blockers};
use cluster::{Claim, Intent, Node, State};

use crate::v1;

/// Maximum number of blockers that are listed.
const LISTED: usize = 100;

/// Returns `None` unless the node is draining, or its drain is paused.
pub(super) fn progress(state: &State, node: &Node) -> Option<v1::DrainProgress> {
    let (drain, paused) = (node.work.drain, !matches!(node.intent, Intent::Draining { .. }));
    if paused && drain.is_none() {
        return None;
    }
    let left = state.claims(node.id).filter(|(_, claim)| *claim == Claim::Owner).count() as u32;
    let blockers = drain_blockers(state, node.id);
    let (total, blocked) = (drain.map_or(left, |drain| drain.containers.max(left)), blockers.len() as u32);
    let (moved, to_move) = (u64::from(total - left), u64::from(left.saturating_sub(blocked)));
    let elapsed = drain.filter(|_| !paused && to_move > 0).map(|drain| state.clock().still(drain.begun).as_millis());
    let options = drain.map(|drain| drain.options).unwrap_or_default();
    let blocker =
        |Blocker { container, text, remedy, .. }| v1::DrainBlocker { container: container.to_string(), text, remedy };
    Some(v1::DrainProgress {
        left,
        blockers: blockers.into_iter().take(LISTED).map(blocker).collect(),
        total,
        blocked,
        paused,
        remaining_ms: elapsed.and_then(|elapsed| elapsed.saturating_mul(to_move).checked_div(moved)),
        deadline_unix_ms: drain.and_then(|drain| drain.deadline()).map_or(0, |time| state.unix_ms(time)),
        at_deadline: v1::AtDeadline::from(options.at_deadline).into(),
        live_only: options.live_only,
    })
}
