//! Alarms: conditions that an operator should know of. They are derived from the state, and never stored.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::time::Span;
use crate::model::digest::StableHash;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Severity {
    /// Everything runs, but with less protection than it should have.
    #[default]
    Warning,
    /// Something does not run, or nothing could be failed over.
    Critical,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// One kind of alarm. Programs rely on its name, so that never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmKind {
    pub name: &'static str,
    pub severity: Severity,
    /// Time for which it must last before a notification goes out for it alone.
    pub delay: Span,
}

macro_rules! kinds {
    ($($constant:ident: $name:literal, $severity:ident, $seconds:literal;)+) => {
        impl AlarmKind {
            $(pub const $constant: AlarmKind =
                AlarmKind { name: $name, severity: Severity::$severity, delay: Span::seconds($seconds) };)+
            pub const ALL: &[AlarmKind] = &[$(AlarmKind::$constant),+];
        }
    };
}

// Ten seconds let a failover end, so that one message tells of the loss and of its outcome. Longer delays keep planned
// restarts, moves and upgrades quiet.
kinds! {
    NO_MAJORITY: "no-majority", Critical, 10;
    NODE_DOWN: "node-down", Critical, 10;
    BRAKE: "brake-engaged", Critical, 10;
    FAILOVER_HELD_BACK: "failover-held-back", Critical, 10;
    AWAITS_OPERATOR: "fencing-awaits-operator", Critical, 10;
    STORAGE_DOWN: "storage-down", Critical, 10;
    TEMPLATE_MISSING: "template-missing", Critical, 30;
    MIRROR_UNUSABLE: "mirror-unusable", Critical, 30;
    MIRROR_DAMAGED: "mirror-damaged", Critical, 10;
    VOLUME_STALLED: "volume-stalled", Critical, 10;
    STORAGE_FULL: "storage-full", Critical, 10;
    VOLUME_FULL: "volume-full", Critical, 10;
    CONTAINER_DOWN: "container-down", Critical, 30;
    MOVE_STUCK: "move-stuck", Critical, 10;
    STOP_OVERDUE: "stop-overdue", Critical, 10;
    PLANNER_FAILED: "planner-failed", Critical, 10;
    OUT_OF_MEMORY: "out-of-memory", Warning, 10;
    MIGRATION_LOSS: "migration-loss", Warning, 10;
    MIGRATION_BROKEN: "migration-broken", Warning, 900;
    VOLUME_NEARLY_FULL: "volume-nearly-full", Warning, 60;
    MEMBER_UNREACHABLE: "member-unreachable", Warning, 300;
    NODE_FAULT: "node-fault", Warning, 60;
    NODE_OFF: "node-off", Warning, 900;
    SHUT_DOWN: "cluster-shut-down", Warning, 900;
    NO_RESERVE: "no-reserve", Warning, 300;
    NO_STANDBY: "no-standby", Warning, 300;
    WRONG_CLOCK: "wrong-clock", Warning, 60;
    NETWORK_OUTDATED: "network-outdated", Warning, 300;
    ADDRESS_MISSING: "address-missing", Warning, 60;
    MISPLACED: "misplaced", Warning, 3600;
    UPDATE_FAILED: "update-failed", Warning, 10;
    DHCP_FAILED: "dhcp-failed", Warning, 60;
    INTERFACE_DOWN: "interface-down", Warning, 60;
    LEADER_TASK_FAILED: "leader-task-failed", Warning, 60;
    MIRROR_DEGRADED: "mirror-degraded", Warning, 300;
    MIRROR_DISK_FULL: "mirror-disk-full", Warning, 10;
    MIRROR_VERIFY_FAILED: "mirror-verify-failed", Warning, 300;
    STORAGE_NEARLY_FULL: "storage-nearly-full", Warning, 10;
    STORAGE_UNSAFE: "storage-unsafe", Warning, 60;
    BACKUP_OVERDUE: "backup-overdue", Warning, 10;
    BACKUP_INCONSISTENT: "backup-inconsistent", Warning, 10;
    BACKUP_VERIFY_FAILED: "backup-verify-failed", Warning, 10;
    BACKUP_NOT_VERIFIED: "backup-not-verified", Warning, 10;
    BACKUP_MAINTENANCE_FAILED: "backup-upkeep-failed", Warning, 10;
    MEMBER_OUTDATED: "member-outdated", Warning, 3600;
    NOTIFICATION_FAILED: "notification-failed", Warning, 300;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// `KIND/SUBJECT`, or only the kind for an alarm about the whole cluster or about all that a list leaves out.
    pub id: String,
    pub text: String,
}

impl AlarmKind {
    /// Returns its place among the kinds, which are listed worst first.
    pub fn rank(self) -> Option<usize> {
        AlarmKind::ALL.iter().position(|kind| *kind == self)
    }

    pub fn about(self, subject: impl fmt::Display, text: impl Into<String>) -> Alarm {
        Alarm { kind: self, id: format!("{}/{subject}", self.name), text: text.into() }
    }

    pub fn in_general(self, text: impl Into<String>) -> Alarm {
        Alarm { kind: self, id: self.name.to_owned(), text: text.into() }
    }
}
