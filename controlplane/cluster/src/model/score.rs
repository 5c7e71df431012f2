//! How well a node suits a container. Scores are compared field by field, and the order of the fields is the policy.
//! Source: lexicographic scoring as in Neon's storage controller; docs/guides/placement.md.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::level::Level;
use crate::model::digest::{StableHash, Stream, added};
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
    /// Returns the part of the text about anti-affinity groups; empty if the node has none of their containers.
    fn shared_with(&self) -> String {
        match (self.same_node, self.same_domain) {
            (0, 0) => String::new(),
            (0, near) => format!("{near} of its anti-affinity groups in the same failure domain, "),
            (here, _) => format!("{here} of its anti-affinity groups there, "),
        }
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
