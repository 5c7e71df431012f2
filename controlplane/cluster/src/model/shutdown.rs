//! Machines that are going off, and the shutdown of the whole cluster. See docs/internals/design/shutdown.md.

use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, Epoch, Incarnation, MemberId, NodeId};
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Power {
    /// The members that still run on a machine that is going off, by id.
    pub members: Vec<LeavingMember>,
    /// The nodes that have said that they leave, by id. An entry counts while its incarnation is up.
    pub nodes: Vec<LeavingNode>,
    /// Set if there is no majority without `members`.
    pub majority_end: Option<PowerAction>,
    pub shutdown: Option<Shutdown>,
}

/// The way in which a machine goes off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum PowerAction {
    Reboot,
    PowerOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct LeavingMember {
    pub member: MemberId,
    pub action: PowerAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct LeavingNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// While this exists, containers stop and stay wanted, and nothing moves, fails over or begins.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Shutdown {
    pub cause: ShutdownCause,
    pub begun: WallTime,
    /// No machine waits beyond this time.
    pub deadline: WallTime,
    /// When the last container had ended.
    pub stopped: Option<WallTime>,
    /// The nodes that have booted since it began, ascending.
    pub rebooted: Vec<NodeId>,
    /// The nodes whose reboot was expected when an operator began it, until they are back. Ascending.
    #[added(6)]
    pub rebooting: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ShutdownCause {
    Operator,
    /// A machine is powered off, and the members lose their majority with it.
    MajorityEnds,
    AllNodesLeave,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PowerCommand {
    /// Without a time limit, every container has its full grace in its turn.
    ShutDown {
        within: Option<Span>,
    },
    Resume,
    /// Notes that a member leaves, or with `None` that it stays. `absent` are the voters that the leader does not hear.
    NoteMember {
        member: MemberId,
        action: Option<PowerAction>,
        absent: Vec<MemberId>,
        /// The majority ends even if those return that fell silent only a moment ago.
        is_certain: bool,
    },
    /// Notes that a node leaves. One that `waits` keeps its containers running until the leader lets it go.
    NoteNode {
        node: NodeId,
        incarnation: Incarnation,
        waits: bool,
    },
    /// Notes that a node has lost its power together with all members, so that no container is blamed for its loss.
    NotePowerCut {
        node: NodeId,
    },
    StopContainer {
        container: ContainerId,
        epoch: Epoch,
    },
    /// Notes that all containers have stopped, or ends a shutdown that is over. `silent` nodes count as off then.
    Advance {
        silent: Vec<NodeId>,
    },
}
