//! A node as the cluster knows it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use planted::planted;
use serde::{Deserialize, Serialize};

use super::fence::{FenceCause, FencingClass, LogsRead, Receipt};
use super::ids::{AgentRun, BootId, Incarnation, Name, NodeId, Revision, SecretHash};
use super::lease::LeaseTerms;
use super::planned_work::PlannedWork;
use super::resources::Resources;
use crate::level::Level;
use crate::model::digest::{StableHash, Stream};

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(id, name, role, intent, health, secret, labels, failure_domain, joined, registered_by)]
pub struct Node {
    pub id: NodeId,
    pub name: Name,
    pub role: Role,
    pub intent: Intent,
    pub health: Health,
    /// Authenticates every stream of this node's agent.
    pub secret: SecretHash,
    pub labels: Arc<BTreeMap<String, String>>,
    /// Machines that fail together have the same: a rack, a site. Empty for a domain of its own.
    pub failure_domain: Arc<str>,
    /// What the node reported at its last registration; `None` before that.
    #[level(inside)]
    pub facts: Option<Arc<NodeFacts>>,
    pub joined: Revision,
    /// The registration that the current incarnation comes from.
    pub registered_by: RegisteredBy,
    #[level(DRAINS)]
    pub work: PlannedWork,
    /// An admin has confirmed that no hypervisor ever pauses the machine.
    #[serde(default)]
    #[added(190)]
    #[level(V0_7)]
    pub is_never_paused: bool,
}

/// Identifies a registration, so that a repeated request is recognised. `None` if the agent did not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredBy(pub Option<(AgentRun, Incarnation)>);

/// Nodes that registered before this existed keep their hash.
impl StableHash for RegisteredBy {
    fn feed(&self, stream: &mut Stream) {
        if let Some(by) = self.0 {
            by.feed(stream);
        }
    }
}

impl RegisteredBy {
    pub fn new(run: AgentRun, ends: Incarnation) -> RegisteredBy {
        RegisteredBy((run != AgentRun(0)).then_some((run, ends)))
    }

    /// Whether it is the same run of the agent, ending the same incarnation: it did not get the answer.
    pub fn is(self, other: RegisteredBy) -> bool {
        self.0.is_some() && self == other
    }
}

/// Standby nodes take containers only when no active one fits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    #[default]
    Active,
    Standby,
}

/// What the operator wants of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    #[default]
    Schedulable,
    /// Keeps its containers, takes no new ones.
    Cordoned,
    /// Hands over all its containers.
    Draining { since: Revision },
    /// Drained. Its absence raises no alarm.
    Maintenance { since: Revision },
}

/// The current incarnation of the node, and whether it may still run anything.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Health {
    /// It has an id and a secret, but never registered.
    Joined,
    /// Registered; leases may be granted to this incarnation.
    Up { incarnation: Incarnation, boot: BootId },
    /// No voter acknowledges this incarnation any more. Its containers may still run.
    Fencing { incarnation: Incarnation, boot: BootId, begun: Revision, cause: FenceCause },
    /// A receipt proves that it runs nothing.
    Fenced { receipt: Arc<Receipt> },
}

impl Health {
    /// Returns the current or last incarnation; `Incarnation(0)` before the first registration.
    pub fn incarnation(&self) -> Incarnation {
        match self {
            Health::Joined => Incarnation(0),
            Health::Up { incarnation, .. } | Health::Fencing { incarnation, .. } => *incarnation,
            Health::Fenced { receipt } => receipt.incarnation,
        }
    }

    pub fn boot(&self) -> Option<BootId> {
        match self {
            Health::Joined => None,
            Health::Up { boot, .. } | Health::Fencing { boot, .. } => Some(*boot),
            Health::Fenced { receipt } => Some(receipt.boot),
        }
    }
}

/// What a node reports at registration.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(class, class_reason, capacity, runtimes, runtimes_refused, version, terms)]
pub struct NodeFacts {
    pub class: FencingClass,
    /// Why the class is not higher.
    pub class_reason: Arc<str>,
    pub capacity: Resources,
    /// Runtimes that ran a test container, best first.
    pub runtimes: Arc<[Arc<str>]>,
    /// Runtimes that do not work, each as "name: reason".
    pub runtimes_refused: Arc<[Arc<str>]>,
    pub version: Arc<str>,
    /// The lease terms that this incarnation uses, guard included.
    pub terms: LeaseTerms,
}

impl Node {
    pub fn accepts_new_work(&self) -> bool {
        matches!(self.health, Health::Up { .. })
            && self.intent == Intent::Schedulable
            && self.work.reboot_until.is_none()
    }

    /// Returns the incarnation that may get assignments now.
    pub fn up(&self) -> Option<Incarnation> {
        match self.health {
            Health::Up { incarnation, .. } => Some(incarnation),
            _ => None,
        }
    }

    /// Returns the class that its guard reaches. [`State::fencing_class`](crate::State::fencing_class) is the one that
    /// counts.
    pub fn reported_class(&self) -> FencingClass {
        self.facts.as_ref().map_or(FencingClass::F0, |facts| facts.class)
    }

    /// Whether it may still serve an earlier generation and run what that assigned to it. Only its own registration in
    /// the known boot, or an operator, ends that. No container is placed anywhere meanwhile.
    pub fn may_serve_elsewhere(&self) -> bool {
        let recovered = FenceCause::Recovered { logs: LogsRead::Fewer };
        matches!(&self.health, Health::Fencing { cause, .. } if *cause == recovered)
            && !planted!("recovery-waits-without-a-majority")
    }

    pub fn capacity(&self) -> Resources {
        self.facts.as_ref().map_or(Resources::default(), |facts| facts.capacity)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Active => "active",
            Role::Standby => "standby",
        })
    }
}

impl Intent {
    pub fn word(self) -> &'static str {
        match self {
            Intent::Schedulable => "schedulable",
            Intent::Cordoned => "cordoned",
            Intent::Draining { .. } => "draining",
            Intent::Maintenance { .. } => "maintenance",
        }
    }
}

impl fmt::Display for Intent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Health::Joined => "joined",
            Health::Up { .. } => "up",
            Health::Fencing { .. } => "fencing",
            Health::Fenced { .. } => "fenced",
        })
    }
}
