//! The orders of a node about volumes and their mirrors.

use std::sync::Arc;

use planted::planted;

use crate::model::digest::StableHash;
use crate::model::ids::{Name, VolumeId};
use crate::model::mirror::MirrorCopy;
use crate::model::mirror_work::{CopyTask, Seed};
use crate::model::storage::Storage;
use crate::model::tunnel::TunnelPeer;

/// A volume that the node holds, or has a copy of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedVolume {
    pub volume: VolumeId,
    pub storage: Name,
    /// The room that its file system is to offer.
    pub bytes: u64,
    pub mirror: Option<MirrorOrder>,
    /// The name of its container or disk, for the node's log.
    pub owner: Arc<str>,
}

/// One node's view of a [`Mirror`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorOrder {
    pub port: u32,
    pub bytes: u64,
    pub version: u64,
    pub is_open: bool,
    /// DRBD's shared secret. Only the two nodes get it.
    pub secret: u128,
    /// `None` on a node that only has files to remove.
    pub own: Option<MirrorCopy>,
    /// Its copy has never been connected, so no files can have data under its name.
    pub is_fresh: bool,
    pub peer: Option<MirrorCopy>,
    pub is_peer_up: bool,
    /// The peer's copy is to be replaced by one on another node, or its node leaves or has lost its disk.
    pub peer_leaves: bool,
    pub is_held_elsewhere: bool,
    /// The files of earlier copies on this node are to be removed.
    pub removes: bool,
    /// The members read [`CopyState::Leaving`] and the request for a seal.
    pub can_seal: bool,
    /// The cluster is shut down and nobody holds the volume, so its copies are to be sealed.
    pub seals: bool,
    /// The peer's node leaves, and waits for this copy to go on alone.
    pub is_peer_leaving: bool,
    /// The members read the usage of a copy.
    pub reports_usage: bool,
    pub task: Option<Arc<CopyTask>>,
    /// It is not to be made or attached yet: the source is mapping its content, or the log awaits a new stamp of its disk.
    pub awaits_seed: bool,
    pub seed: Option<Arc<Seed>>,
    /// Bytes a second; 0 from an older leader.
    pub sync_rate: u64,
    /// The room above the floor on the disk of a peer that takes its writes.
    pub peer_spare: Option<u64>,
    /// The node of each copy makes every write durable, also one that asks for no flush.
    pub copies_write_through: bool,
    /// The peer of an encrypted mirror. The address in `peer` is empty then, so that an older agent cannot connect.
    pub tunnel: Option<TunnelPeer>,
    /// The copy is to let the holder go on alone, as if its node left.
    pub steps_aside: bool,
    /// The offsets of blocks that a copy cannot read. Those that no file uses are to be discarded.
    pub unreadable_blocks: Vec<u64>,
}

impl MirrorOrder {
    /// Returns the address at which the peer's DRBD listens, if that is known.
    pub fn peer_address(&self) -> Option<core::net::IpAddr> {
        match &self.tunnel {
            Some(peer) => Some(peer.address.0),
            None => self.peer.as_ref()?.address.parse().ok(),
        }
    }

    /// Whether `disk` is that of the peer's copy, which a new copy would replace.
    pub fn is_peers_disk(&self, disk: &crate::MirrorDisk) -> bool {
        self.peer.as_ref().is_some_and(|peer| disk.has(peer.disk)) && !planted!("new-copy-replaces-a-moved-one")
    }
}

/// Leave to open a volume without an epoch: for a backup, a clone or a log.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Loan {
    pub volume: VolumeId,
    pub storage: Arc<Storage>,
    /// The epoch or reservation that has ended. `None` while somebody holds the volume, whose mount is used then.
    pub after: Option<u64>,
    pub bytes: u64,
}
