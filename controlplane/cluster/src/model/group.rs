//! Resource groups: containers that run on one node, start in order and move as one. Containers name their group, so a
//! group has no list of members. See docs/guides/groups.md.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::failback::Failback;
use super::failures::Budget;
use super::ids::{ContainerId, Incarnation, Name, NodeId, Revision};
use super::start_condition::After;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// Maximum number of members of a group. Each is judged on every node whenever the group needs a place.
pub const GROUP_MEMBERS_MAX: usize = 32;
/// Maximum number of groups. Every plan goes through all of them.
pub const GROUPS_MAX: usize = 5_000;
/// Longest wait that failed failbacks cause.
const FAILBACK_BACKOFF_MAX: Span = Span::seconds(24 * 60 * 60);
/// Default time for which a home must have been well before a group returns to it.
pub const FAILBACK_AFTER: Span = Span::seconds(10 * 60);

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Group {
    pub name: Name,
    pub spec: Arc<GroupSpec>,
    /// The only node where its members may start. It changes first in a move; then the members stop on the old one.
    pub node: Option<NodeId>,
    /// The node where it was first placed, or last moved on request.
    pub home: Option<NodeId>,
    /// The revision of the decision that chose `node`. A group of one has the decision of its container instead.
    pub decision: Option<Revision>,
    /// While it waits for a failback: the incarnation of its home, and since when that has been well.
    pub home_well: Option<(Incarnation, WallTime)>,
    /// While it waits for a failback: when it was last measured to be idle.
    pub idle_at: Option<WallTime>,
    #[added(9)]
    pub failed_failback: Option<FailedFailback>,
}

/// The last failback, if a member could not start at home.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct FailedFailback {
    /// Number of failbacks in a row that have failed.
    pub count: u32,
    pub container: ContainerId,
    pub reason: Arc<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct GroupSpec {
    /// The only nodes that may run it; empty for all. Those of its members count too.
    pub possible_owners: Arc<[NodeId]>,
    /// Tiers of nodes, best first. They replace those of its members.
    pub preferred_owners: Arc<[Arc<[NodeId]>]>,
    /// Budget for moves after a member has spent its restarts. What is left out is as for that member.
    pub failover: Budget,
    pub failback: Failback,
    /// A failback may restart its members. Otherwise it happens only if the move is live.
    pub failback_by_restart: bool,
    /// `None` for [`FAILBACK_AFTER`].
    pub failback_after: Option<Span>,
}

/// A container's part in a group.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct GroupMember {
    pub group: Name,
    /// The members that must be ready before it starts.
    pub after: After,
    /// Its failure does not move the group.
    pub optional: bool,
}

impl Group {
    pub fn new(name: Name, spec: Arc<GroupSpec>) -> Group {
        Group {
            name,
            spec,
            node: None,
            home: None,
            decision: None,
            home_well: None,
            idle_at: None,
            failed_failback: None,
        }
    }

    /// Returns its home, if it runs elsewhere and should return.
    pub fn fails_back_to(&self) -> Option<NodeId> {
        let is_away = self.node.is_some() && self.node != self.home;
        self.home.filter(|_| is_away && self.spec.failback != Failback::Prevent)
    }

    /// Returns for how long its home must have been well. The time doubles with each failback that has failed.
    pub fn failback_after(&self) -> Span {
        let usual = self.spec.failback_after.unwrap_or(FAILBACK_AFTER);
        let Some(failed) = &self.failed_failback else { return usual };
        (usual.max(FAILBACK_AFTER) * (1 << failed.count.min(8))).min(FAILBACK_BACKOFF_MAX).max(usual)
    }

    /// Returns the group on `node`, which becomes its home if it has none or if `is_home`.
    pub fn placed_on(&self, node: Option<NodeId>, is_home: bool) -> Group {
        let home = if is_home { node } else { self.home.or(node) };
        let failed_failback = self.failed_failback.clone().filter(|_| !is_home);
        Group { node, home, home_well: None, idle_at: None, failed_failback, ..self.clone() }
    }
}
