//! The state of a container's volume, kept so that a missing one is never replaced by an empty one.

use serde::{Deserialize, Serialize};

use super::container::Container;
use super::ids::Epoch;
use crate::model::digest::StableHash;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum VolumeState {
    /// It holds files of the container. Also assumed for every container that was assigned before level 19.
    #[default]
    Used,
    /// Nothing is known to have been written, so a node may create it.
    Blank,
    /// It was used, and the last node that looked for it has not found it.
    Missing,
}

/// The steps that a node may take to get a volume mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum VolumeAccess {
    /// It creates a volume that does not exist.
    #[default]
    Create,
    /// The same, and its /data begins with what the templates have there, because it is known to be blank.
    Seed,
    /// The volume must exist. Its file system gets only repairs that lose nothing.
    Open,
    /// The volume must exist. Its file system gets every repair that `e2fsck` offers.
    Repair,
}

impl VolumeAccess {
    pub fn may_create(self) -> bool {
        matches!(self, VolumeAccess::Create | VolumeAccess::Seed)
    }
}

impl Container {
    /// Whether its volume holds files, or did before it went missing.
    pub fn has_used_volume(&self) -> bool {
        self.epoch != Epoch(0) && self.volume != VolumeState::Blank
    }
}
