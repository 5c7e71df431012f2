//! The outcome of a command. A refusal is plain data and part of the replicated result.

use std::fmt;
use std::sync::Arc;

use super::RefusalText;
use crate::event::Event;
use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Epoch, Incarnation, MemberId, NodeId, Revision};
use crate::model::names::{Ids, Names, Tell};
use crate::model::reason::{Wording, Words as _};

/// The outcome of an entry. The same on every member, and remembered under the request id.
pub type Outcome = Result<Done, Rejected>;

/// The result of a command that was carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Done {
    Nothing,
    Member(MemberId),
    Node(NodeId),
    /// The incarnation, which is the index of the entry.
    Registered(Incarnation),
    Container(ContainerId),
    Service(crate::ServiceId),
    Disk(crate::DiskId),
    Volume(crate::VolumeId),
    /// The orders of any node about a LUN may have changed.
    Lun,
}

/// One applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Revision of the entry, or of the earlier one that this request repeats.
    pub revision: Revision,
    pub outcome: Outcome,
    /// Empty for a refusal and for a repetition.
    pub events: Vec<Event>,
    pub repeated: bool,
    /// Whether the command changed the state; `None` below [`REVISIONS`].
    pub changed: Option<bool>,
}

/// A refused command. Plain data, the same on every member, with a stable reason code and the field in question.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum Rejected {
    NotFound {
        kind: Kind,
        what: Arc<str>,
    },
    NameTaken {
        kind: Kind,
        name: Arc<str>,
        holder: Arc<str>,
    },
    Invalid {
        field: &'static str,
        problem: RefusalText,
    },
    /// The command does not fit the current state.
    WrongState {
        problem: RefusalText,
    },
    InUse {
        kind: Kind,
        what: Arc<str>,
        by: Arc<str>,
    },
    /// The incarnation belongs to another registration, or is an earlier one.
    StaleIncarnation {
        node: NodeId,
        given: Incarnation,
        current: Incarnation,
    },
    StaleEpoch {
        container: ContainerId,
        given: Epoch,
        current: Epoch,
    },
    /// The old incarnation must be fenced first. Its fencing is open or about to begin.
    NotFenced {
        node: NodeId,
        old: Incarnation,
    },
    /// This kind of proof is not enough for a node of this class, or needs an open fencing first.
    NotProof {
        node: NodeId,
        problem: RefusalText,
    },
    Infeasible {
        container: ContainerId,
        node: NodeId,
        reason: RefusalText,
    },
    RequestExpired,
    /// The object has changed since the revision that the request names.
    Conflict {
        problem: Arc<str>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Kind {
    Member,
    Node,
    Container,
    Template,
    Storage,
    Network,
    /// An address of a container in a network.
    Address,
    /// A snapshot of a container's volume.
    Snapshot,
    Group,
    Service,
    Disk,
    BackupTarget,
    /// A backup, or other work beside a container, that waits or is under way.
    Run,
    NotificationTarget,
    Folder,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Kind::Member => "member",
            Kind::Node => "node",
            Kind::Container => "container",
            Kind::Template => "template",
            Kind::Storage => "storage",
            Kind::Network => "network",
            Kind::Service => "service",
            Kind::Disk => "disk",
            Kind::BackupTarget => "backup target",
            Kind::NotificationTarget => "notification target",
            Kind::Run => "open run",
            Kind::Address => "address",
            Kind::Snapshot => "snapshot",
            Kind::Group => "group",
            Kind::Folder => "folder",
        })
    }
}

impl Tell for Rejected {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejected::NotFound { kind, what } => write!(f, "there is no {kind} {what}"),
            Rejected::NameTaken { kind, name, holder } => {
                write!(f, "{kind} {name} exists already ({holder}); choose another name")
            }
            Rejected::Invalid { field, problem } => write!(f, "{field}: {problem}"),
            Rejected::WrongState { problem } => f.write_str(problem),
            Rejected::Conflict { problem } => f.write_str(problem),
            Rejected::InUse { kind, what, by } => write!(f, "{kind} {what} is in use by {by}"),
            Rejected::StaleIncarnation { node, given, current } => {
                write!(f, "{}: incarnation {given} is not current; {current} is", names.node_name(*node))
            }
            Rejected::StaleEpoch { container, given, current } => {
                write!(f, "{}: epoch {given} is not current; {current} is", names.container_name(*container))
            }
            Rejected::NotFenced { node, old } => {
                let node = names.node_name(*node);
                write!(f, "{node}: incarnation {old} must be fenced before a new one; wait for its fencing proof")
            }
            Rejected::NotProof { node, problem } => write!(f, "{}: {problem}", names.node_name(*node)),
            Rejected::Infeasible { container, node, reason } => {
                let (container, node) = (names.container_name(*container), names.node_name(*node));
                write!(f, "{container} cannot run on {node}: {reason}")
            }
            Rejected::RequestExpired => f.write_str(
                "the request is too old: its outcome is no longer remembered. Look at the object to see whether it took \
                 effect, and use a new session for further requests",
            ),
        }
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tell(&Ids, f)
    }
}

impl std::error::Error for Rejected {}

impl Rejected {
    /// Returns it with its words in this wording only, as it is remembered.
    pub(crate) fn in_wording(mut self, wording: Wording) -> Rejected {
        if let Rejected::Invalid { problem: text, .. }
        | Rejected::WrongState { problem: text }
        | Rejected::NotProof { problem: text, .. }
        | Rejected::Infeasible { reason: text, .. } = &mut self
        {
            *text = text.words(wording).into();
        }
        self
    }

    /// Returns the stable word for programs, in kebab case.
    pub fn code(&self) -> &'static str {
        match self {
            Rejected::NotFound { .. } => "not-found",
            Rejected::NameTaken { .. } => "name-taken",
            Rejected::Invalid { .. } => "invalid",
            Rejected::WrongState { .. } => "wrong-state",
            Rejected::InUse { .. } => "in-use",
            Rejected::StaleIncarnation { .. } => "stale-incarnation",
            Rejected::StaleEpoch { .. } => "stale-epoch",
            Rejected::NotFenced { .. } => "not-fenced",
            Rejected::NotProof { .. } => "not-proof",
            Rejected::Infeasible { .. } => "infeasible",
            Rejected::RequestExpired => "request-expired",
            Rejected::Conflict { .. } => "conflict",
        }
    }

    /// Returns the field of the request in question, if there is one.
    pub fn field(&self) -> Option<&'static str> {
        match self {
            Rejected::Invalid { field, .. } => Some(field),
            Rejected::NameTaken { .. } => Some("name"),
            _ => None,
        }
    }
}
