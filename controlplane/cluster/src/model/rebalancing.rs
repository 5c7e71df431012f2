//! The state of rebalancing: a pass that an operator has asked for, and the last move of any pass or of the cluster itself.

use super::ids::{ContainerId, NodeId, Revision};
use super::time::WallTime;
use crate::model::digest::StableHash;
use crate::model::reason::StoredReason;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Rebalancing {
    pub pass: Option<Pass>,
    pub last_move: Option<RebalanceMove>,
    /// How the last pass ended.
    pub outcome: StoredReason,
}

/// Moves containers, one at a time, until no move improves anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Pass {
    pub begun: Revision,
    pub live_only: bool,
    pub moves: u32,
}

impl Pass {
    /// Keeps a pass and its plan short enough to read.
    pub const MOVES_MAX: u32 = 100;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct RebalanceMove {
    /// The container, or a member of the group.
    pub container: ContainerId,
    pub to: NodeId,
    pub begun: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebalanceCommand {
    Begin {
        live_only: bool,
    },
    /// Follows the command that begins a move.
    NoteMove {
        container: ContainerId,
        to: NodeId,
    },
    End {
        outcome: StoredReason,
    },
}
