//! Events of the LUN of a storage of kind san.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{Name, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct SanEvent {
    pub what: SanNews,
    pub storage: Name,
    pub node: Option<NodeId>,
    pub text: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum SanNews {
    KeyRevoked,
    KeyGone,
    ReservationLost,
    LabelsRead,
    PathLost,
    PathBack,
}

impl SanEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self.what {
            SanNews::KeyRevoked => "san-key-revoked",
            SanNews::KeyGone => "san-key-gone",
            SanNews::ReservationLost => "san-reservation-lost",
            SanNews::LabelsRead => "san-labels-read",
            SanNews::PathLost => "san-path-lost",
            SanNews::PathBack => "san-path-back",
        }
    }
}
