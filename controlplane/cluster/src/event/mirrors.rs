//! Events of mirrors.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct MirrorEvent {
    pub what: MirrorNews,
    pub text: Arc<str>,
    pub container: Option<ContainerId>,
    pub node: NodeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum MirrorNews {
    CopyAdded,
    CopyFailed,
    Degraded,
    Whole,
    LossAccepted,
    Verified,
    Damaged,
    RepairBegun,
    Switching,
    Switched,
}

impl MirrorEvent {
    pub fn kind(&self) -> &'static str {
        match self.what {
            MirrorNews::CopyAdded => "mirror-copy-added",
            MirrorNews::CopyFailed => "mirror-copy-failed",
            MirrorNews::Degraded => "mirror-degraded",
            MirrorNews::Whole => "mirror-whole",
            MirrorNews::LossAccepted => "mirror-loss-accepted",
            MirrorNews::Verified => "mirror-verified",
            MirrorNews::Damaged => "mirror-damaged",
            MirrorNews::RepairBegun => "mirror-repair-begun",
            MirrorNews::Switching => "mirror-switching",
            MirrorNews::Switched => "mirror-switched",
        }
    }
}
