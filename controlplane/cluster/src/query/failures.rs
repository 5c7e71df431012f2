//! Tells what the failures of a container have cost it, and which of them its node has caused.

use crate::level::AVAILABILITY;
use crate::model::container::{Container, End, Observed, Placement, Unplaced};
use crate::model::failures::{FAILOVERS_USUAL, HELD_RETRY, LOST_UNNOTICED, Limit};
use crate::model::ids::NodeId;
use crate::model::time::WallTime;
use crate::query::groups::is_optional;
use crate::state::State;

/// Returns the node on which a held container has spent its restarts, if only the lack of another node holds it.
pub(crate) fn unused_failover(state: &State, container: &Container) -> Option<NodeId> {
    let is_held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
    if !is_held || !state.has_level(AVAILABILITY) || container.job.is_some() || !container.wants_place() {
        return None;
    }
    let has_crashed = |it: &Observed| matches!(it, Observed::Closed { end: End::Exited(_) | End::Unhealthy { .. } });
    let on = state.status(container.id).filter(|it| it.epoch == container.epoch && has_crashed(&it.observed))?.node;
    let stays = container.stays_with_its_node() || is_optional(container) && state.shared_group_of(container).is_some();
    let (allowed, used) = failovers_used(state, container);
    let has_budget = used < allowed.max.unwrap_or(FAILOVERS_USUAL) || is_free(container, on);
    // The hourly attempt on a node that it has left before opens no new round.
    (!stays && has_budget && container.failure_history().failovers.iter().all(|made| made.from != on)).then_some(on)
}

/// Returns the budget for failovers of `container`, and how many it and its group have made within its period.
pub(crate) fn failovers_used(state: &State, container: &Container) -> (Limit, u32) {
    let budgets = &state.settings().budgets;
    let (own, now) = (budgets.failovers(&container.spec), state.clock());
    let group = state.group_of(container);
    let allowed = group.map_or(own, |group| group.spec.failover.or_usual(own));
    let others =
        group.into_iter().flat_map(|group| state.group_members(&group.name)).filter(|it| it.id != container.id);
    let unforgiven = others.filter(|it| state.status(it.id).is_none_or(|status| !status.ran_well(now)));
    let made = unforgiven.flat_map(|it| &it.failure_history().failovers).chain(&container.failure_history().failovers);
    (allowed, made.filter(|made| made.at.is_within(allowed.period, now)).count() as u32)
}

/// Whether the cluster has sent it to `on`, so that the way back costs no failover.
pub(crate) fn is_free(container: &Container, on: NodeId) -> bool {
    container.node_history().planned == Some(on)
}

/// Whether it failed on `node` shortly before the loss was reported, and now waits, is held or was moved because of
/// that. Not for a container that is never started elsewhere: it waits for this node, and would wait for an operator if
/// it counted as displaced.
pub(crate) fn has_failed_on(state: &State, container: &Container, node: NodeId) -> bool {
    let now = state.clock();
    let lately = |at: WallTime| at.is_within(LOST_UNNOTICED, now);
    let failure_history = container.failure_history();
    let moved = failure_history.failovers.iter().any(|made| made.from == node && lately(made.at));
    let Placement::Unplaced { reason, .. } = &container.placement else { return moved };
    container.fails_over()
        && match reason {
            Unplaced::Ended { on, .. } | Unplaced::Unhealthy { on, .. } => {
                *on == node && container.restarts.iter().any(|at| lately(*at))
            }
            Unplaced::GivenUp { on, .. } => *on == node && moved,
            Unplaced::StartFailed { .. } => container.start_failures.iter().any(|it| it.node == node && lately(it.at)),
            Unplaced::Held { .. } => {
                let held_lately = failure_history.not_before.still(now) > HELD_RETRY.saturating_sub(LOST_UNNOTICED);
                let last = state.status(container.id).filter(|status| status.epoch == container.epoch);
                failure_history.hold.is_none() && held_lately && last.is_some_and(|status| status.node == node)
            }
            Unplaced::New | Unplaced::Stopped | Unplaced::Displaced { .. } | Unplaced::Moving { .. } => false,
            Unplaced::AwaitsNode { .. } => false,
        }
}
