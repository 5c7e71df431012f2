//! The possible owners of a container and of its group, if there are any, are the only nodes. A container of class `none` that ended by itself may only
//! return to the node it ended on.

use super::Case;
use crate::model::container::{Class, Placement, Unplaced};
use crate::model::ids::NodeId;
use crate::placement::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let spec = &case.container.spec;
    let allows = |owners: &[NodeId]| owners.is_empty() || owners.contains(&case.node.id);
    let may = allows(&spec.possible_owners) && case.seeker.group.is_none_or(|it| allows(&it.spec.possible_owners));
    let bound_elsewhere = match &case.container.placement {
        Placement::Unplaced { reason: Unplaced::Ended { on, .. } | Unplaced::AwaitsNode { node: on, .. }, .. } => {
            spec.class == Class::None && *on != case.node.id
        }
        _ => false,
    };
    if may && !bound_elsewhere { Ok(()) } else { Err(Rejection::NotPossibleOwner) }
}
