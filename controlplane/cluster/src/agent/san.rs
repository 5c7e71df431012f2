//! The orders of a node about the LUN of a storage of kind san.

use std::sync::Arc;

use crate::model::ids::{Name, VolumeId};

/// One node's part of a [`Lun`](crate::Lun).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LunOrder {
    pub storage: Name,
    /// The node's key. It is to be registered unless it is live.
    pub key: Option<u64>,
    pub is_live: bool,
    /// The revoked keys that the node is to remove.
    pub preempts: Vec<u64>,
    /// A preempt that the array confirms proves that the writes of that key have ended.
    pub trusts_preempts: bool,
    /// The node's containers on the LUN run on without a lease, and nobody takes their volumes meanwhile.
    pub outlasts_lease: bool,
    /// The labels are read, so volumes are granted.
    pub is_ready: bool,
    /// The header may name another cluster.
    pub takes_over: bool,
    /// The node is to read all labels, and to report them under this number.
    pub survey: Option<u64>,
    /// The reason why the node gets no key; empty if there is none.
    pub obstacle: Arc<str>,
    /// Number of extents that all nodes see, and of those that no volume has.
    pub extents: u32,
    pub free_extents: u32,
    /// The volumes that its key holds, ascending.
    pub grants: Vec<Grant>,
    pub delays: Vec<GrantDelay>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub volume: VolumeId,
    pub ticket: u64,
    /// These are as in [`LunVolume`](crate::LunVolume).
    pub serial: u64,
    pub extents: Arc<[u32]>,
    pub labelled: u32,
    /// The name for its first label. Empty while that label is to keep its former owner.
    pub name: Arc<str>,
    /// Another node needs it now.
    pub is_recalled: bool,
}

/// The reason why the node does not get a volume yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantDelay {
    pub volume: VolumeId,
    /// Continues "node-2 waits for".
    pub waits_for: Arc<str>,
}
