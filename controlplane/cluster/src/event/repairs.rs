//! Events of repairs, and of requests that have no other event.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::ContainerId;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct RepairEvent {
    pub what: RepairNews,
    pub container: Option<ContainerId>,
    pub text: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum RepairNews {
    Undeleted,
    Discarded,
    OutOfMemory,
    Requested,
    /// A call that has no command of its own, such as `exec`.
    Called,
    ChecksHeld,
    ChecksResumed,
    StateLost,
    VolumeStalled,
    VolumeBack,
}

impl RepairEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self.what {
            RepairNews::Undeleted => "container-undeleted",
            RepairNews::Discarded => "leftover-discarded",
            RepairNews::OutOfMemory => "container-out-of-memory",
            RepairNews::Requested | RepairNews::Called => "requested",
            RepairNews::ChecksHeld => "container-checks-held",
            RepairNews::ChecksResumed => "container-checks-resumed",
            RepairNews::StateLost => "network-state-lost",
            RepairNews::VolumeStalled => "volume-stalled",
            RepairNews::VolumeBack => "volume-back",
        }
    }
}
