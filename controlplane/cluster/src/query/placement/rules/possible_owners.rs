//! The possible owners of a container and of its group, if there are any, are the only nodes. A container of class
//! `none` returns only to the node where it failed, and one that no failover starts only to the node that it waits for.

use super::Case;
use crate::level::RULES;
use crate::model::container::{Class, Placement, Unplaced};
use crate::model::ids::NodeId;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let spec = &case.container.spec;
    let allows = |owners: &[NodeId]| owners.is_empty() || owners.contains(&case.node.id);
    let may = allows(&spec.possible_owners) && case.request.group.is_none_or(|it| allows(&it.spec.possible_owners));
    let has_new_rules = case.request.state().has_level(RULES);
    let bound_elsewhere = match &case.container.placement {
        Placement::Unplaced { reason: Unplaced::AwaitsNode { node, .. }, .. } if has_new_rules => {
            *node != case.node.id && case.container.stays_with_its_node()
        }
        Placement::Unplaced { reason: Unplaced::Unhealthy { on, .. }, .. } if has_new_rules => {
            spec.class == Class::None && *on != case.node.id
        }
        Placement::Unplaced { reason: Unplaced::Ended { on, .. } | Unplaced::AwaitsNode { node: on, .. }, .. } => {
            spec.class == Class::None && *on != case.node.id
        }
        _ => false,
    };
    if may && !bound_elsewhere { Ok(()) } else { Err(Rejection::NotPossibleOwner) }
}
