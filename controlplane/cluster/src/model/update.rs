//! An update of the nodes: each runs its update program, and reboots if that is due, one node after another.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;

use super::ids::{BootId, ContainerId, NodeId, Revision};
use super::node::Intent;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;
use crate::model::reason::StoredReason;

/// The last update. It stays until the next one begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Updates {
    pub current: Option<Arc<Update>>,
    pub nodes: OrdMap<NodeId, Arc<NodeUpdate>>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Update {
    pub begun: Revision,
    pub begun_at: WallTime,
    pub options: UpdateOptions,
    pub status: UpdateStatus,
    /// When the status, or the step of a node, last changed.
    pub since: WallTime,
    /// Why it has failed.
    pub fault: StoredReason,
    /// Containers that were not well when it began or was resumed. Nothing waits for them. Ascending.
    pub unwell: Arc<[ContainerId]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct UpdateOptions {
    /// Time after which a step fails.
    pub step_max: Span,
    /// Nodes reboot even if their program does not ask for it.
    pub always_reboot: bool,
    /// Containers that cannot leave a node stop for its reboot.
    pub stop_blocked: bool,
}

impl UpdateOptions {
    pub const STEP_MAX: Span = Span::seconds(30 * 60);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum UpdateStatus {
    Running,
    /// The present node is finished, and no other begins.
    Paused,
    Failed,
    Done,
    Aborted,
}

impl UpdateStatus {
    /// Whether it takes steps.
    pub fn is_active(self) -> bool {
        matches!(self, UpdateStatus::Running | UpdateStatus::Paused)
    }

    /// Whether it takes steps or can be resumed.
    pub fn is_open(self) -> bool {
        self.is_active() || self == UpdateStatus::Failed
    }
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct NodeUpdate {
    pub node: NodeId,
    pub step: UpdateStep,
    /// The revision at which the step began.
    pub entered: Revision,
    /// The end of the output of its program; at most [`NodeUpdate::OUTPUT_MAX`] bytes.
    pub output: Arc<str>,
    /// The boot that its reboot must end.
    pub boot: Option<BootId>,
    /// The intent that it gets back, while the update drains it.
    pub intent: Option<Intent>,
    /// The containers that it had before its drain.
    pub had: Arc<[ContainerId]>,
    /// What it could use before its program ran, such as `storage nas`. Ascending; empty once it is updated.
    #[added(8)]
    pub usable: Arc<[Arc<str>]>,
}

impl NodeUpdate {
    /// The outputs of 500 nodes fit into one answer of the API.
    pub const OUTPUT_MAX: usize = 4_096;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum UpdateStep {
    Waiting,
    Program,
    Draining,
    Rebooting,
    /// Waits for members, copies of mirrors, and probes.
    Settling,
    /// Its containers come back.
    Returning,
    Done,
    Failed,
}

impl UpdateStep {
    pub fn is_under_way(self) -> bool {
        !matches!(self, UpdateStep::Waiting | UpdateStep::Done | UpdateStep::Failed)
    }

    pub fn leads_to(self, next: UpdateStep) -> bool {
        use UpdateStep::*;
        matches!(
            (self, next),
            (Waiting, Program)
                | (Program, Draining | Settling)
                | (Draining, Rebooting)
                | (Rebooting, Settling)
                | (Settling, Returning | Done)
                | (Returning, Done)
        )
    }
}

impl fmt::Display for UpdateStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            UpdateStep::Waiting => "waits for its turn",
            UpdateStep::Program => "runs its update program",
            UpdateStep::Draining => "is drained for its reboot",
            UpdateStep::Rebooting => "reboots",
            UpdateStep::Settling => "waits until the cluster is well",
            UpdateStep::Returning => "gets its containers back",
            UpdateStep::Done => "is updated",
            UpdateStep::Failed => "has failed",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateCommand {
    /// Without `nodes`: all but those that are away for maintenance.
    Begin {
        nodes: Arc<[NodeId]>,
        options: UpdateOptions,
    },
    /// Leaves the step that `node` entered at `entered`. `output` is that of its program, when that has ended.
    Advance {
        node: NodeId,
        entered: Revision,
        to: UpdateStep,
        output: Option<Arc<str>>,
    },
    Fail {
        node: NodeId,
        entered: Revision,
        fault: StoredReason,
        output: Option<Arc<str>>,
    },
    Pause,
    /// Goes on after a pause, or tries the failed node again.
    Resume,
    Abort,
}
