//! Events of backups.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::{Names, Tell};

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct BackupEvent {
    pub what: BackupNews,
    pub text: Arc<str>,
    pub container: Option<ContainerId>,
    pub node: Option<NodeId>,
    #[added(1)]
    #[serde(default)]
    pub target: Option<Name>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum BackupNews {
    TargetChanged,
    TargetRemoved,
    Saved,
    NotSaved,
    Verified,
    NotVerified,
    /// These four are about runs of every other kind, or of all kinds.
    Begun,
    Lost,
    Done,
    Failed,
    /// A backup that counted as good is no longer in its repository.
    Missing,
}

impl BackupEvent {
    pub fn kind(&self) -> &'static str {
        match self.what {
            BackupNews::TargetChanged => "backup-target-changed",
            BackupNews::TargetRemoved => "backup-target-removed",
            BackupNews::Saved => "backup-done",
            BackupNews::NotSaved => "backup-failed",
            BackupNews::Verified => "backup-verified",
            BackupNews::NotVerified => "backup-verify-failed",
            BackupNews::Begun => "run-begun",
            BackupNews::Lost => "run-interrupted",
            BackupNews::Done => "run-done",
            BackupNews::Failed => "run-failed",
            BackupNews::Missing => "backup-missing",
        }
    }
}

impl Tell for BackupEvent {
    fn tell(&self, _: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
