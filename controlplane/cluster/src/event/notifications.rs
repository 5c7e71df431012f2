//! Events of notifications.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct NotificationEvent {
    pub what: NotificationNews,
    pub text: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum NotificationNews {
    TargetChanged,
    TargetRemoved,
    IncidentBegun,
    IncidentEnded,
}

impl NotificationEvent {
    pub fn kind(&self) -> &'static str {
        match self.what {
            NotificationNews::TargetChanged => "notification-target-changed",
            NotificationNews::TargetRemoved => "notification-target-removed",
            NotificationNews::IncidentBegun => "incident-begun",
            NotificationNews::IncidentEnded => "incident-ended",
        }
    }
}
