//! Events of drains, reboots, rehearsals of live migrations, resource groups, rebalancing and updates.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::decision::Trigger;
use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::{Names, Tell};
use crate::model::planned_work::AtDeadline;
use crate::model::reason::StoredReason;
use crate::model::time::Span;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum PlannedEvent {
    DrainBegun {
        node: NodeId,
        containers: u32,
    },
    DrainOverdue {
        node: NodeId,
        left: u32,
        then: AtDeadline,
    },
    RebootExpected {
        node: NodeId,
        within: Span,
    },
    RebootOverdue {
        node: NodeId,
    },
    /// The cluster stops a container for the sake of its group or of a drain.
    StopOrdered {
        container: ContainerId,
        name: Name,
        node: NodeId,
        reason: Arc<str>,
    },
    GroupChanged {
        group: Name,
        is_new: bool,
    },
    GroupRemoved {
        group: Name,
    },
    GroupPlaced {
        group: Name,
        node: Option<NodeId>,
        trigger: Trigger,
    },
    MemberReady {
        container: ContainerId,
        name: Name,
        node: NodeId,
    },
    RehearsalBegun {
        container: ContainerId,
        name: Name,
        to: NodeId,
    },
    Rehearsed {
        container: ContainerId,
        name: Name,
        to: NodeId,
        took: Span,
    },
    RebalanceBegun,
    RebalanceEnded {
        outcome: StoredReason,
    },
    /// An update has begun, or has another status.
    UpdateChanged {
        text: Arc<str>,
    },
    UpdateStep {
        node: NodeId,
        text: Arc<str>,
    },
    UpdateFailed {
        node: NodeId,
        fault: StoredReason,
    },
}

use PlannedEvent::*;

impl PlannedEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            DrainBegun { .. } => "drain-begun",
            DrainOverdue { .. } => "drain-overdue",
            RebootExpected { .. } => "reboot-expected",
            RebootOverdue { .. } => "reboot-overdue",
            StopOrdered { .. } => "container-stop-ordered",
            GroupChanged { .. } => "group-changed",
            GroupRemoved { .. } => "group-removed",
            GroupPlaced { .. } => "group-placed",
            MemberReady { .. } => "group-member-ready",
            RehearsalBegun { .. } => "rehearsal-begun",
            Rehearsed { .. } => "rehearsal-passed",
            RebalanceBegun => "rebalance-begun",
            RebalanceEnded { .. } => "rebalance-ended",
            UpdateChanged { .. } => "update-changed",
            UpdateStep { .. } => "update-step",
            UpdateFailed { .. } => "update-failed",
        }
    }

    pub(super) fn node(&self) -> Option<NodeId> {
        match self {
            DrainBegun { node, .. }
            | DrainOverdue { node, .. }
            | RebootExpected { node, .. }
            | RebootOverdue { node }
            | StopOrdered { node, .. }
            | MemberReady { node, .. }
            | UpdateStep { node, .. }
            | UpdateFailed { node, .. } => Some(*node),
            RehearsalBegun { to, .. } | Rehearsed { to, .. } => Some(*to),
            GroupPlaced { node, .. } => *node,
            GroupChanged { .. }
            | GroupRemoved { .. }
            | RebalanceBegun
            | RebalanceEnded { .. }
            | UpdateChanged { .. } => None,
        }
    }

    pub(super) fn container(&self) -> Option<ContainerId> {
        match self {
            StopOrdered { container, .. }
            | MemberReady { container, .. }
            | RehearsalBegun { container, .. }
            | Rehearsed { container, .. } => Some(*container),
            _ => None,
        }
    }
}

impl Tell for PlannedEvent {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = self.node().map_or_else(String::new, |node| names.node_name(node));
        match self {
            DrainBegun { containers, .. } => write!(f, "drain of {on} begun, {containers} to move"),
            DrainOverdue { left, then, .. } => {
                let then = match then {
                    AtDeadline::Pause => "the drain is paused",
                    AtDeadline::Restart => "what cannot migrate live moves by restart",
                    AtDeadline::Stop => "the rest is stopped",
                };
                write!(f, "drain of {on} reached its deadline with {left} left: {then}")
            }
            RebootExpected { within, .. } => write!(f, "{on} may reboot; its containers wait for it for {within}"),
            RebootOverdue { .. } => write!(f, "{on} is not back in time; no container waits for it any more"),
            StopOrdered { name, reason, .. } => write!(f, "{name} is stopped on {on}: {reason}"),
            GroupChanged { group, is_new: true } => write!(f, "group {group} added"),
            GroupChanged { group, is_new: false } => write!(f, "group {group} has a new spec"),
            GroupRemoved { group } => write!(f, "group {group} removed"),
            GroupPlaced { group, node: None, trigger } => {
                write!(f, "group {group} leaves its node and has no other: {}", trigger.told(names))
            }
            GroupPlaced { group, trigger, .. } => write!(f, "group {group} goes to {on}: {}", trigger.told(names)),
            MemberReady { name, .. } => write!(f, "{name} is ready on {on}"),
            RebalanceBegun => f.write_str("rebalancing has begun"),
            RebalanceEnded { outcome } => write!(f, "rebalancing has ended: {outcome}"),
            UpdateChanged { text } => write!(f, "the update {text}"),
            UpdateStep { text, .. } => write!(f, "update: {on} {text}"),
            UpdateFailed { fault, .. } => write!(f, "the update has failed at {on}: {fault}"),
            RehearsalBegun { name, .. } => write!(f, "{name} rehearses a live migration to {on}"),
            Rehearsed { name, took, .. } => {
                write!(f, "{name} has passed its rehearsal: {on} had its memory after {took}; it runs on where it was")
            }
        }
    }
}
