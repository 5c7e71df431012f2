//! Syncs and verifications of a mirror. Both are a series of tasks, which one node at a time carries out on its copy. The
//! log passes each result on to the next task, so the agents need no connection of their own.

use std::sync::Arc;

use super::ids::NodeId;
use super::time::WallTime;
use crate::model::digest::StableHash;

/// Maximum number of extents in a task, which keeps an entry of the log near 32 KiB. Agents join the nearest ones.
pub const EXTENTS_MAX: usize = 2_048;
/// Maximum number of blocks in the result of a task. A verification ends when as many are damaged.
pub const BLOCKS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct MirrorWork {
    pub task: Option<Arc<CopyTask>>,
    /// The reason for the last failure of that task. Its node tries again by itself.
    pub fault: Arc<str>,
    pub sync: SyncStage,
    /// The most that the sync has to send.
    pub sync_bytes: u64,
    /// It is kept until the new copy has made its files.
    pub seed: Option<Arc<Seed>>,
    pub verification: MirrorVerification,
    pub damage: Damage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum SyncStage {
    #[default]
    Idle,
    /// The nodes find out what has to be sent.
    Mapping,
    /// It waits for its turn. A whole mirror has this stage while it waits to replace a copy.
    Queued,
    Running,
}

/// A range of bytes in a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub struct Extent {
    pub start: u64,
    pub end: u64,
}

/// One node's version of a block of 4 KiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub struct BlockVersion {
    pub offset: u64,
    pub node: NodeId,
    /// `None` if the block cannot be read.
    pub digest: Option<u64>,
}

/// The first metadata of a new copy, with which DRBD sends only the content of the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Seed {
    /// DRBD's generation since which the source notes its writes, and the two before it.
    pub generations: Vec<u64>,
    pub extents: Vec<Extent>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct MirrorVerification {
    /// An operator, a move or a sync that was cut off has asked for one.
    pub is_requested: bool,
    /// The offset up to which the present one has come.
    pub position: u64,
    pub ended: Option<WallTime>,
    /// The schedule counts from here: the end of the last one, or the creation of the mirror.
    pub scheduled_from: WallTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Damage {
    /// Both versions of each block that differs, and each block that cannot be read; ascending.
    pub blocks: Vec<BlockVersion>,
    /// Some of the files that have these blocks.
    pub files: Vec<Arc<str>>,
    /// More blocks may differ, whose versions are not saved. So no sync may run.
    pub is_partial: bool,
    /// The nodes whose copy has been stale since, so that a sync may have replaced its version.
    pub synced: Vec<NodeId>,
    /// The nodes whose copy has been made anew since, so that their saved version is gone.
    pub renewed: Vec<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct CopyTask {
    /// The revision that has ordered it.
    pub number: u64,
    pub node: NodeId,
    pub step: CopyStep,
    /// The part of the volume that a verification is at.
    pub part: Extent,
    pub extents: Vec<Extent>,
    pub blocks: Vec<BlockVersion>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum CopyStep {
    /// Puts the saved versions of `blocks` back, and zeros in place of those that cannot be read.
    PutBack,
    /// Returns the [`Seed`] for a new copy.
    Seed,
    /// Returns the extents that the stale copy will ask for.
    MapTarget,
    /// Adds those that the source has changed.
    MapSource,
    /// Reads `extents`. DRBD would detach the only current copy at a block that cannot be read.
    ReadSource,
    /// Reads the next part of a verification, and returns its extents.
    #[default]
    Read,
    /// Reads the same part of the other copy, has DRBD compare it, and returns the blocks in doubt.
    Compare,
    /// Saves and returns the node's versions of `blocks`, where they differ.
    Save,
    /// Does the same on the first node, for those that have not changed there meanwhile.
    Confirm,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyTaskResult {
    pub number: u64,
    /// Empty if the task has succeeded.
    pub fault: Arc<str>,
    /// The offset up to which a step of a verification has come.
    pub end: u64,
    /// The content of `extents`, without their holes.
    pub bytes: u64,
    pub extents: Vec<Extent>,
    pub blocks: Vec<BlockVersion>,
    pub files: Vec<Arc<str>>,
    pub generations: Vec<u64>,
}

impl Extent {
    pub fn contains(self, offset: u64) -> bool {
        (self.start..self.end).contains(&offset)
    }
}

impl CopyStep {
    pub fn is_verifying(self) -> bool {
        matches!(self, CopyStep::Read | CopyStep::Compare | CopyStep::Save | CopyStep::Confirm)
    }
}

impl MirrorVerification {
    /// Asks for one that reads everything from now on.
    pub fn request(&mut self) {
        (self.is_requested, self.position) = (true, 0);
    }
}

impl MirrorWork {
    /// Whether a verification has begun, and has not ended.
    pub fn is_verifying(&self) -> bool {
        self.verification.position > 0 || self.step().is_some_and(CopyStep::is_verifying)
    }

    pub fn step(&self) -> Option<CopyStep> {
        self.task.as_ref().map(|task| task.step)
    }

    /// Returns the task, unless it waits for the turn of its sync.
    pub fn due_task(&self) -> Option<&Arc<CopyTask>> {
        self.task.as_ref().filter(|task| (task.step, self.sync) != (CopyStep::ReadSource, SyncStage::Queued))
    }

    /// Whether `node` reports something new with `result`. Agents repeat their reports.
    pub fn is_changed_by(&self, node: NodeId, result: &CopyTaskResult) -> bool {
        let is_awaited = self.due_task().is_some_and(|task| (task.number, task.node) == (result.number, node));
        is_awaited && (result.fault.is_empty() || result.fault != self.fault)
    }
}

impl Damage {
    /// Maximum number of files that are named.
    pub const FILES_MAX: usize = 5;

    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns the number of blocks that differ.
    pub fn differing(&self) -> usize {
        self.blocks.iter().filter(|block| block.digest.is_some()).count() / 2
    }

    /// Whether `node` has saved its own version of the blocks that differ.
    pub fn is_saved_on(&self, node: NodeId) -> bool {
        !self.renewed.contains(&node) && self.blocks.iter().any(|block| block.node == node && block.digest.is_some())
    }

    pub fn unreadable_on(&self, node: NodeId) -> usize {
        self.blocks.iter().filter(|block| block.node == node && block.digest.is_none()).count()
    }
}
