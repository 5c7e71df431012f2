//! The LUN of a storage of kind san: the reservation keys of the nodes, the extents of the volumes, and what a node
//! reports about both. docs/internals/design/san.md has the rules.

use std::sync::Arc;

use crate::model::digest::StableHash;
use crate::model::ids::{Name, NodeId, VolumeId};
use crate::model::time::WallTime;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Lun {
    pub storage: Name,
    pub phase: LunPhase,
    /// Changes whenever a reading of the labels that is under way would be outdated.
    pub survey: u64,
    /// The last report of each node, ascending.
    pub nodes: Vec<LunNode>,
    pub keys: Vec<LunKey>,
    /// By volume, ascending.
    pub volumes: Vec<LunVolume>,
    /// The last time at which a node found the LUN without a reservation.
    pub reservation_lost: Option<WallTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum LunPhase {
    /// The labels have yet to be read. Nothing happens while the header names another cluster.
    Surveying,
    /// The same, but an operator has confirmed that such a cluster is off.
    TakingOver,
    Ready,
}

/// One node's view of a LUN.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct LunNode {
    pub node: NodeId,
    /// Its name as an iSCSI initiator; empty on other transports.
    pub initiator: Arc<str>,
    /// The header names another cluster.
    pub is_foreign: bool,
    /// Number of extents for volumes. They are numbered from 1.
    pub extents: u32,
    pub paths: u32,
    pub paths_up: u32,
    /// The array gives the vendor name of Linux's own target.
    #[added(7)]
    pub is_lio: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct LunKey {
    pub key: u64,
    /// `None` for a key that was found on the LUN, and that this log has not issued.
    pub node: Option<NodeId>,
    pub stage: KeyStage,
    /// The time at which it got this stage or this preempter.
    pub since: WallTime,
    /// The node that is to remove it, while it is revoked.
    pub preempter: Option<NodeId>,
    /// More than one node was named for that.
    pub is_contested: bool,
    /// It is not registered, but the array may still carry out its writes.
    pub is_absent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum KeyStage {
    /// Its node is to register it.
    Issued,
    /// It can hold volumes.
    Live,
    /// It may be preempted. It keeps its volumes until it is gone.
    Revoked,
    /// No write under it can land any more.
    Gone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct LunVolume {
    pub volume: VolumeId,
    /// Stands in each of its labels, and stays when another cluster adopts it.
    pub serial: u64,
    /// The id in its labels, while that is another one: it was found on the LUN, and no container has adopted it yet.
    pub former: Option<VolumeId>,
    /// In the order of its blocks.
    pub extents: Arc<[u32]>,
    /// So many of them are known to have their labels.
    pub labelled: u32,
    /// The content of its file system in extents, rounded up; 0 if that is not known.
    pub used: u32,
    pub hold: Option<VolumeHold>,
    pub wait: Option<VolumeWait>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct VolumeHold {
    pub key: u64,
    /// As in the [`VolumeUse`] that has asked for it.
    pub ticket: u64,
}

/// A node that asks for a volume which is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct VolumeWait {
    pub node: NodeId,
    pub since: WallTime,
    /// The container is assigned to that node, so the holder has to give the volume up.
    pub recalls: bool,
}

/// Everything that a node has to say about a LUN. It may be repeated, and may arrive late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LunReport {
    pub storage: Name,
    /// Tells the LUN from others, and from clones of it.
    pub mark: Arc<str>,
    pub view: LunNode,
    /// The key that it has registered, and has an open gate for.
    pub key: Option<u64>,
    /// The key whose gate it has shut, or has lost in a reboot.
    pub given_up: Option<u64>,
    /// It has given that key up because the LUN had no reservation.
    pub has_lost_reservation: bool,
    /// All keys that are registered.
    pub keys_seen: Vec<u64>,
    pub removals: Vec<KeyRemoval>,
    pub uses: Vec<VolumeUse>,
    pub survey: Option<Arc<Survey>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRemoval {
    pub key: u64,
    pub proof: RemovalProof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalProof {
    /// The key is not registered, which proves nothing yet.
    Absent,
    /// The node had it on a path, and has replaced or preempted it on all.
    Replaced,
    /// An array that is known to abort writes has confirmed the preempt.
    Preempted,
    /// It has been absent for as long as an array is trusted to hold writes back.
    Waited,
}

/// One use of a volume by a node, from its request to its release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeUse {
    pub volume: VolumeId,
    /// A random number, by which the node knows the grant of this very request.
    pub ticket: u64,
    pub purpose: UsePurpose,
    pub stage: UseStage,
    /// The size that the volume is to have.
    pub bytes: u64,
    /// As in [`LunVolume`].
    pub labelled: u32,
    pub used: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsePurpose {
    Mount,
    /// To write the definition of its container.
    Describe,
    Discard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UseStage {
    Asked,
    Held,
    Released,
    /// It is released, and its labels are cleared.
    Discarded,
}

/// The content of all labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The [`Lun::survey`] of its order.
    pub number: u64,
    pub volumes: Vec<LabelledVolume>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelledVolume {
    pub serial: u64,
    /// The id in its first label; 0 if that is damaged or missing.
    pub volume: VolumeId,
    /// That label names this cluster.
    pub is_own: bool,
    pub extents: Arc<[u32]>,
}

impl Lun {
    pub const EXTENT_BYTES: u64 = 1 << 30;
    /// The first extent has room for so many labels beside the header, which makes 64 TiB.
    pub const EXTENTS_MAX: u32 = 65_535;
    /// The beginning of each volume, which holds the definition of its container. The file system follows.
    pub const DEFINITION_BYTES: u64 = 1 << 20;
    /// The highest byte of the keys that a log issues, and of those with which `storage add` tries the fence.
    pub const KEY_PREFIX: u8 = 0x51;
    pub const TRIAL_KEY_PREFIX: u8 = 0x54;
    /// The reason why no admin can switch the wait after a preempt off for such an array.
    pub const LIO_KEEPS_WRITES: &str =
        "the array is Linux's own target (LIO), which confirms a preempt while it still carries out writes";

    pub fn new(storage: Name) -> Lun {
        let (nodes, keys, volumes) = Default::default();
        Lun { storage, phase: LunPhase::Surveying, survey: 1, nodes, keys, volumes, reservation_lost: None }
    }

    /// Returns the key with that prefix, whose other bytes come from `random`.
    pub fn key_from(prefix: u8, random: u128) -> u64 {
        u64::from(prefix) << 56 | random as u64 >> 8
    }

    pub fn prefix_of(key: u64) -> u8 {
        key.to_be_bytes()[0]
    }

    /// Returns the number of extents for a file system of that size.
    pub fn extents_for(bytes: u64) -> u32 {
        let extents = bytes.saturating_add(Lun::DEFINITION_BYTES).div_ceil(Lun::EXTENT_BYTES);
        u32::try_from(extents).unwrap_or(u32::MAX)
    }

    pub fn is_lio(&self) -> bool {
        self.nodes.iter().any(|view| view.is_lio)
    }

    pub fn key(&self, key: u64) -> Option<&LunKey> {
        self.keys.iter().find(|it| it.key == key)
    }

    /// Returns the node's key that is issued or live.
    pub fn key_of(&self, node: NodeId) -> Option<&LunKey> {
        self.keys.iter().find(|it| it.node == Some(node) && matches!(it.stage, KeyStage::Issued | KeyStage::Live))
    }

    pub fn live_key_of(&self, node: NodeId) -> Option<u64> {
        self.key_of(node).filter(|it| it.stage == KeyStage::Live).map(|it| it.key)
    }

    pub fn revoked_keys(&self) -> impl Iterator<Item = &LunKey> {
        self.keys.iter().filter(|it| it.stage == KeyStage::Revoked)
    }

    pub fn node(&self, node: NodeId) -> Option<&LunNode> {
        self.nodes.iter().find(|it| it.node == node)
    }

    pub fn volume(&self, volume: VolumeId) -> Option<&LunVolume> {
        self.place_of(volume).ok().map(|place| &self.volumes[place])
    }

    /// Returns the volume, and adds it without extents if it is missing.
    pub(crate) fn volume_entry(&mut self, volume: VolumeId) -> &mut LunVolume {
        let place = self.place_of(volume).unwrap_or_else(|place| {
            self.volumes.insert(place, LunVolume { volume, ..LunVolume::default() });
            place
        });
        &mut self.volumes[place]
    }

    fn place_of(&self, volume: VolumeId) -> Result<usize, usize> {
        self.volumes.binary_search_by_key(&volume, |it| it.volume)
    }
}
