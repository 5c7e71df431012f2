//! A node that is cordoned, draining, in maintenance or about to reboot takes nothing new. A container that waited for
//! the reboot of a cordoned node is not new to it, nor is a member of a group that runs there.

use super::Case;
use crate::model::container::Order;
use crate::model::node::Intent;
use crate::placement::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    if case.node.accepts_new_work() || belongs_there(case) { Ok(()) } else { Err(Rejection::NotSchedulable) }
}

fn belongs_there(case: &Case) -> bool {
    let (node, state) = (case.node, case.seeker.state());
    let returns = node.intent == Intent::Cordoned && case.container.awaited_node().is_some_and(|(it, _)| it == node.id);
    let joins = case.seeker.group.filter(|group| group.node == Some(node.id)).is_some_and(|group| {
        let others = state.group_members(&group.name).filter(|it| it.id != case.container.id);
        others.filter_map(|it| it.assignment()).any(|held| held.node == node.id && held.order == Order::Run)
    });
    node.work.reboot_until.is_none() && (returns || joins)
}
