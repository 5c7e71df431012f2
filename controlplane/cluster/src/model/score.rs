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

/// Names what counts against the node, and then its room.
impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drawbacks = [
            (self.astray, "ranked lower because of where it last ran".to_owned()),
            (self.copies_lacking > 0, "needs a copy of its files first".to_owned()),
            (self.role == Role::Standby, "a standby node".to_owned()),
            (self.flapping, "fell silent several times lately".to_owned()),
            (self.preferred_tier > 0, format!("only choice {} by its preferred owners", self.preferred_tier + 1)),
            (self.same_node > 0, format!("{} of its anti-affinity groups there", self.same_node)),
            (
                self.same_node == 0 && self.same_domain > 0,
                format!("{} of its anti-affinity groups in the same failure domain", self.same_domain),
            ),
        ];
        for (_, drawback) in drawbacks.iter().filter(|(applies, _)| *applies) {
            write!(f, "{drawback}; ")?;
        }
        let percent = |Reverse(permille): Reverse<u32>| format!("{}.{} %", permille / 10, permille % 10);
        write!(
            f,
            "{} of its memory and {} of its CPU stay free",
            percent(self.memory_headroom),
            percent(self.cpu_headroom)
        )
    }
}
