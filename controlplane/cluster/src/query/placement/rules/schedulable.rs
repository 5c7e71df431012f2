//! A node that is cordoned, draining, in maintenance or about to reboot takes nothing new. A container that restarts on
//! a cordoned node or has waited for it is not new to it, nor is a member of a group that runs there.

use super::Case;
use crate::level::RULES;
use crate::model::container::{Order, Placement, Unplaced};
use crate::model::ids::NodeId;
use crate::model::node::Intent;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    if case.node.accepts_new_work() || belongs_there(case) { Ok(()) } else { Err(Rejection::NotSchedulable) }
}

fn belongs_there(case: &Case) -> bool {
    let (node, state) = (case.node, case.request.state());
    let is_rescued = case.container.is_in_rescue() && case.container.home == Some(node.id);
    let returns = node.intent == Intent::Cordoned && (is_rescued || last_node(case) == Some(node.id));
    let joins = case.request.group.filter(|group| group.node == Some(node.id)).is_some_and(|group| {
        let others = state.group_members(&group.name).filter(|it| it.id != case.container.id);
        others.filter_map(|it| it.assignment()).any(|held| held.node == node.id && held.order == Order::Run)
    });
    node.work.reboot_until.is_none() && (returns || joins)
}

/// Returns the node that the container has not left for good.
fn last_node(case: &Case) -> Option<NodeId> {
    let Placement::Unplaced { reason, .. } = &case.container.placement else { return None };
    match reason {
        Unplaced::AwaitsNode { node, .. } => Some(*node),
        _ if !case.request.state().has_level(RULES) => None,
        Unplaced::Ended { on, .. } | Unplaced::Unhealthy { on, .. } | Unplaced::StartFailed { on, .. } => Some(*on),
        Unplaced::Moving { from } => Some(*from),
        _ => None,
    }
}
