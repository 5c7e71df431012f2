//! Computes the score of a node for a container.

use std::cmp::Reverse;

use planted::planted;

use super::rules::{Case, anti_affinity, copies};
use crate::level::RULES;
use crate::model::container::{Placement, Unplaced};
use crate::model::node::Role;
use crate::model::score::Score;

impl Score {
    /// Returns the score of `case.node` with the container on it. Call only if the node passes the rules.
    pub(super) fn of(case: &Case) -> Score {
        let spec = &case.container.spec;
        let of_group = case.request.group.map(|group| &group.spec.preferred_owners).filter(|tiers| !tiers.is_empty());
        let tiers = of_group.unwrap_or(&spec.preferred_owners);
        let tier = tiers.iter().position(|tier| tier.contains(&case.node.id));
        let (capacity, used) = (case.node.capacity(), case.used_by_others.plus(spec.resources));
        let cpu_capacity = case.request.state().settings().cpu_promised(capacity.cpu_millis);
        let (same_node, same_domain) = anti_affinity::others_near(case);
        Score {
            astray: is_astray(case),
            copies_lacking: copies::lacking(case),
            role: if planted!("standby-counted-as-free") { Role::Active } else { case.node.role },
            flapping: false,
            preferred_tier: tier.unwrap_or(tiers.len()) as u32,
            same_node,
            same_domain,
            memory_headroom: Reverse(headroom(used.memory_bytes, capacity.memory_bytes)),
            cpu_headroom: Reverse(headroom(used.cpu_millis, cpu_capacity)),
            node: case.node.id,
        }
    }
}

fn is_astray(case: &Case) -> bool {
    let node = case.node.id;
    match &case.container.placement {
        Placement::Unplaced { reason: Unplaced::Unhealthy { on, .. }, .. } => {
            node != *on && case.request.state().has_level(RULES)
        }
        Placement::Unplaced { reason: Unplaced::Ended { on: home, .. } | Unplaced::Moving { from: home }, .. } => {
            node != *home
        }
        Placement::Unplaced { reason: Unplaced::AwaitsNode { node: awaited, .. }, .. } => node != *awaited,
        Placement::Unplaced { reason: Unplaced::Displaced { from }, .. } => node == *from,
        _ => false,
    }
}

/// Returns the part of `capacity` that is left, in thousandths.
fn headroom(used: u64, capacity: u64) -> u32 {
    let left = capacity.saturating_sub(used);
    // Below 16 PiB, which is always, 64 bits are enough; a division of 128 bits takes ten times as long.
    match left.checked_mul(1_000) {
        Some(thousandfold) => thousandfold.checked_div(capacity).unwrap_or(0) as u32,
        None => (u128::from(left) * 1_000 / u128::from(capacity)) as u32,
    }
}
