//! How well a node suits a container. Scores are compared field by field, and the order of the fields is the policy.
//! Source: lexicographic scoring as in Neon's storage controller; docs/guides/placement.md.

use std::cmp::Reverse;
use std::fmt;

use planted::planted;
use serde::{Deserialize, Serialize};

use super::rules::{Case, anti_affinity, copies};
use crate::level::{Level, RULES};
use crate::model::container::{Placement, Unplaced, added};
use crate::model::digest::{StableHash, Stream};
use crate::model::ids::NodeId;
use crate::model::node::Role;

/// Smaller is better. Equal scores are ordered by node id, so that all members agree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Level, Serialize, Deserialize)]
#[first_level(astray, role, preferred_tier, memory_headroom, cpu_headroom, node)]
pub struct Score {
    /// The node does not fit the container's history: one that ended or was unhealthy restarts on its node, and one that its
    /// node gave up goes to another.
    pub astray: bool,
    /// Copies of its mirrors that would have to be brought there first.
    #[level(VOLUMES)]
    pub copies_lacking: u32,
    /// A standby node is used only if no active one fits.
    pub role: Role,
    /// The node has fallen silent again and again lately, as the leader saw it.
    #[level(CAPACITY)]
    pub flapping: bool,
    /// Index of its tier of preferred owners. A node in no tier comes after all of them.
    pub preferred_tier: u32,
    /// Containers of its anti-affinity groups on the node …
    #[level(CAPACITY)]
    pub same_node: u32,
    /// … and in the node's failure domain.
    #[level(CAPACITY)]
    pub same_domain: u32,
    /// Memory left after placement, in thousandths of the capacity. More is better.
    pub memory_headroom: Reverse<u32>,
    /// CPU left after placement, in thousandths of the capacity. More is better.
    pub cpu_headroom: Reverse<u32>,
    pub node: NodeId,
}

/// Later fields are hashed only if they are set, so older decisions keep their hash.
impl StableHash for Score {
    fn feed(&self, stream: &mut Stream) {
        let Score {
            astray,
            copies_lacking,
            role,
            flapping,
            preferred_tier,
            same_node,
            same_domain,
            memory_headroom,
            cpu_headroom,
            node,
        } = self;
        (astray, role, preferred_tier, memory_headroom, cpu_headroom, node).feed(stream);
        added(7, same_node, stream);
        added(8, same_domain, stream);
        added(9, flapping, stream);
        added(10, copies_lacking, stream);
    }
}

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

impl Score {
    /// Returns the part of the text about anti-affinity groups; empty if the node has none of their containers.
    fn shared_with(&self) -> String {
        match (self.same_node, self.same_domain) {
            (0, 0) => String::new(),
            (0, near) => format!("{near} of its anti-affinity groups in the same failure domain, "),
            (here, _) => format!("{here} of its anti-affinity groups there, "),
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

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}{}{}, tier {}, {}memory headroom {}.{} %, cpu headroom {}.{} %",
            if self.astray { "ranked lower because of where it last ran, " } else { "" },
            if self.copies_lacking > 0 { "needs a copy of its files first, " } else { "" },
            self.role,
            if self.flapping { ", flapping" } else { "" },
            self.preferred_tier,
            self.shared_with(),
            self.memory_headroom.0 / 10,
            self.memory_headroom.0 % 10,
            self.cpu_headroom.0 / 10,
            self.cpu_headroom.0 % 10
        )
    }
}
