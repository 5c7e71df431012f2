//! Nodes and members.

use std::sync::Arc;

use cluster::{
    AgentRun, Health, Incarnation, Intent, Member, MemberId, Membership, Node, NodeFacts, NodeId, PlannedWork,
    RegisteredBy, Resources, Revision, Role, SecretHash, WallTime,
};

use super::fields::same_fields;
use super::oneof::same_oneof;
use super::{ConvertError, Result, choice, maybe, name, part, same_variants, text, wide, wide_bytes};
use crate::wire::{self, health, intent};

same_variants! {
    Role = wire::NodeRole { Active, Standby }
}

same_fields! {
    Resources = wire::Resources { cpu_millis, memory_bytes }
    NodeFacts = wire::NodeFacts { class, class_reason, capacity, runtimes, runtimes_refused, version, terms }
    Member = wire::Member { id, name, peer_address, api_address, secret, added }
    Membership = wire::Membership {
        term, index, voters with ascending, outgoing with ascending, learners with ascending,
        learners_next with ascending, auto_leave,
    }
}

same_oneof! {
    Intent = intent::Intent in wire::Intent.intent {
        Schedulable,
        Cordoned,
        Draining { since } = DrainingSince,
        Maintenance { since } = MaintenanceSince,
    }
}

same_oneof! {
    Health = health::Health in wire::Health.health {
        Joined,
        Up { incarnation, boot } in health::Up as "up",
        Fencing { incarnation, boot, begun, cause } in health::Fencing as "fencing",
        Fenced { receipt } as "fenced",
    }
}

impl From<&Node> for wire::Node {
    fn from(node: &Node) -> wire::Node {
        let Node {
            id,
            name,
            role,
            intent,
            health,
            secret,
            labels,
            failure_domain,
            facts,
            joined,
            registered_by,
            work,
            is_never_paused,
        } = node;
        let (run, ends) = registered_by.0.unwrap_or_default();
        wire::Node {
            id: id.0,
            name: name.to_string(),
            role: wire::NodeRole::from(*role).into(),
            intent: Some(intent.into()),
            health: Some(health.into()),
            secret: wide_bytes(secret.0),
            labels: (**labels).clone(),
            failure_domain: text(failure_domain),
            facts: facts.as_deref().map(Into::into),
            joined: joined.0,
            registered_run: run.0,
            registered_ends: ends.0,
            is_never_paused: *is_never_paused,
            drain: work.drain.as_ref().map(Into::into),
            reboot_until_unix_ms: work.reboot_until.map(|until| until.0),
        }
    }
}

impl TryFrom<wire::Node> for Node {
    type Error = ConvertError;

    fn try_from(node: wire::Node) -> Result<Node> {
        Ok(Node {
            id: NodeId(node.id),
            name: name("name", &node.name)?,
            role: choice::<wire::NodeRole, _>("role", node.role)?,
            intent: part("intent", node.intent)?,
            health: part("health", node.health)?,
            secret: SecretHash(wide("secret", &node.secret)?),
            labels: Arc::new(node.labels),
            failure_domain: node.failure_domain.into(),
            facts: maybe("facts", node.facts)?.map(Arc::new),
            joined: Revision(node.joined),
            is_never_paused: node.is_never_paused,
            registered_by: RegisteredBy::new(AgentRun(node.registered_run), Incarnation(node.registered_ends)),
            work: PlannedWork {
                drain: maybe("drain", node.drain)?,
                reboot_until: node.reboot_until_unix_ms.map(WallTime),
            },
        })
    }
}

/// Reads ids, which must ascend without duplicates, because majorities are counted over them.
pub(super) fn ascending(field: &str, ids: Vec<u64>) -> Result<Arc<[MemberId]>> {
    if ids.is_sorted_by(|one, next| one < next) {
        return Ok(ids.into_iter().map(MemberId).collect());
    }
    Err(ConvertError::invalid(field, "must be in ascending order, none twice"))
}

/// A list of members that is read by [`ascending()`].
mod ascending {
    pub use crate::convert::fields::unindexed::write;

    pub fn read(ids: Vec<u64>) -> super::Result<std::sync::Arc<[cluster::MemberId]>> {
        super::ascending("", ids)
    }
}
