//! A member of a group of several runs only on the group's node, and only once no other node may run another member.

use planted::planted;

use super::Case;
use crate::model::rejection::Rejection;
use crate::query::groups::runs_on;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let Some(group) = case.request.group.filter(|_| case.request.follows_group) else { return Ok(()) };
    let here = case.node.id;
    let is_split = || {
        let others = case.request.state().group_members(&group.name).filter(|it| it.id != case.container.id);
        others.filter_map(|it| runs_on(it)).any(|node| node != here)
            && !planted!("member-starts-before-the-last-closed")
    };
    if group.node != Some(here) || is_split() {
        Err(Rejection::GroupElsewhere { group: group.name.clone() })
    } else {
        Ok(())
    }
}
