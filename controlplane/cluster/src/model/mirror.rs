//! The two copies of a volume on a storage of kind mirror. Only this record says which of them may be used.
//! Rule: a copy that is current and [`CopyState::Ready`] has every acknowledged write. See docs/internals/design/volumes.md.

use std::sync::Arc;

use super::ids::{Incarnation, Name, NodeId, VolumeId};
use super::mirror_disk::CopyDisk;
use super::mirror_work::{CopyStep, CopyTaskResult, MirrorWork};
use super::time::WallTime;
use crate::model::digest::StableHash;

/// Number of ports that a storage of kind mirror uses at most, one for each volume.
pub const MIRROR_PORTS: u32 = 4_000;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Mirror {
    pub volume: VolumeId,
    pub storage: Name,
    /// The TCP port of DRBD on both nodes, and the number of its device. No other mirror has it.
    pub port: u32,
    /// Size of the device. Only rises.
    pub bytes: u64,
    /// Rises with every change of who may write or connect. A request of a node counts only for the version that it names.
    pub version: u64,
    /// The version at which a copy was last left alone. DRBD's shared secret changes with it.
    pub term: u64,
    /// The copies may be connected. DRBD acknowledges a write that either disk has taken, so then even the only current copy
    /// must prove that it is up to date.
    pub is_open: bool,
    /// One or two, of which at least one is current.
    pub copies: Vec<MirrorCopy>,
    /// It has never had a second copy.
    pub is_new: bool,
    /// The change of nodes that happens as soon as the copy that stays is alone. A repair names one node twice.
    pub swap: Option<Swap>,
    /// Earlier copies whose files are still on their nodes.
    pub dropped: Vec<DroppedCopy>,
    /// When the copy that is not current fell behind, or was added.
    pub behind_since: WallTime,
    #[added(13)]
    pub work: MirrorWork,
    /// Its copies connect only through the tunnel.
    #[added(14)]
    pub is_encrypted: bool,
    /// It has its turn to follow the storage's setting for encryption. For that its pair must close.
    #[added(15)]
    pub is_switching: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct MirrorCopy {
    pub node: NodeId,
    /// The version that added it. Its files are named after that, so those of an earlier copy are never taken for it.
    pub born: u64,
    pub is_current: bool,
    /// Its node has yet to make its files, as those of a volume that is all zeros. Such a copy needs no full sync.
    pub is_blank: bool,
    /// The incarnation that has reported `state` and `address`.
    pub reported: Incarnation,
    pub state: CopyState,
    /// The IP address at which its DRBD listens.
    pub address: Arc<str>,
    /// It had every acknowledged write when it disconnected, and does not connect while this is set. So it is proven even
    /// after a reboot.
    #[added(8)]
    pub is_sealed: bool,
    #[added(9)]
    pub usage: CopyUsage,
    #[added(10)]
    pub disk: CopyDisk,
    /// A recovery has made it current, but the recovered log had it as stale. It has not been compared since.
    #[added(11)]
    pub was_stale: bool,
    /// While it is blank: the [`ForeignCopy::folder`](crate::ForeignCopy::folder) whose data it gets in place of zeros.
    #[added(12)]
    pub adopts: Arc<str>,
}

/// Figures of a copy. Its node reports only large changes, because each becomes an entry of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub struct CopyUsage {
    /// The room that it takes on its disk.
    pub bytes: u64,
    /// The time that its sync still needs; 0 if that is not known.
    pub seconds_left: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub enum CopyState {
    /// Its node has not attached it.
    #[default]
    Unknown,
    /// It has not been compared with the other copy since it was attached.
    Unproven,
    /// It is being brought up to date. The number is its progress in percent.
    Syncing(u8),
    Ready,
    Failed(Arc<str>),
    /// It waits for the other copy to go on alone, because its node leaves or the mirror switches its encryption.
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Swap {
    pub leaves: NodeId,
    pub comes: NodeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct DroppedCopy {
    pub node: NodeId,
    pub born: u64,
    /// No sync was writing to it, so an operator can promote it.
    #[added(3)]
    pub is_complete: bool,
}

/// A node's report about its part in one mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorFinding {
    pub volume: VolumeId,
    pub storage: Name,
    /// The version that the node knew before it looked.
    pub version: u64,
    pub state: CopyState,
    pub address: Arc<str>,
    pub ask: Option<MirrorAsk>,
    /// It has removed the files of its dropped copies.
    pub has_removed: bool,
    pub usage: CopyUsage,
    pub result: Option<Arc<CopyTaskResult>>,
}

/// The requests of a copy. All but the last need a current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorAsk {
    /// It is disconnected, and wants to be the only current copy.
    Alone,
    /// It is disconnected and proven, and wants that recorded.
    Seal,
    /// It wants to connect. That ends its seal.
    Open,
    /// It sees both copies connected and up to date.
    Rejoined,
    /// It is stale and has lost its files, so it needs a new [`MirrorCopy::born`].
    Renew,
}

impl Mirror {
    /// The part of its device that is there only for DRBD's bitmap; see `volumes::mirror_bytes`.
    pub const EXTRA_BYTES: u64 = 4_096;

    pub fn copy_on(&self, node: NodeId) -> Option<&MirrorCopy> {
        self.copies.iter().find(|copy| copy.node == node)
    }

    /// Returns the copy that is not on `node`.
    pub fn peer_of(&self, node: NodeId) -> Option<&MirrorCopy> {
        self.copies.iter().find(|copy| copy.node != node)
    }

    pub fn current(&self) -> impl Iterator<Item = &MirrorCopy> {
        self.copies.iter().filter(|copy| copy.is_current)
    }

    pub fn is_whole(&self) -> bool {
        self.current().count() == 2
    }

    /// Whether the copy has never been connected, so that no files can have data under its name.
    pub fn is_fresh(&self, copy: &MirrorCopy) -> bool {
        !self.is_open && !copy.is_current && copy.born > self.term
    }

    /// Returns the room that a current copy takes; 0 if no node has said so.
    pub fn content_bytes(&self) -> u64 {
        self.current().map(|copy| copy.usage.bytes.min(self.bytes)).max().unwrap_or(0)
    }

    pub fn is_being_repaired(&self) -> bool {
        self.swap.is_some_and(|swap| swap.leaves == swap.comes) || self.work.step() == Some(CopyStep::PutBack)
    }

    /// Returns every node that has files of it.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.copies.iter().map(|copy| copy.node).chain(self.dropped.iter().map(|copy| copy.node))
    }
}
