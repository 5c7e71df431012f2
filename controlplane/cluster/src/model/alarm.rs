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
    VOLUME_MISSING: "volume-missing", Critical, 10;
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
    MEMBER_DISK_FULL: "member-disk-full", Warning, 10;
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
    SAN_PATH_LOST: "san-path-lost", Warning, 60;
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
    pub text: AlarmText,
}

/// The words of an alarm, in parts. Pages, notifications and checks each show the parts that they have room for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlarmText {
    title: String,
    parts: Vec<(Part, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Cause,
    Aside,
    Next,
}

impl AlarmText {
    /// `title` says what is wrong.
    pub fn new(title: impl fmt::Display) -> AlarmText {
        AlarmText { title: title.to_string(), parts: Vec::new() }
    }

    pub fn because(self, cause: impl fmt::Display) -> AlarmText {
        self.with(Part::Cause, cause)
    }

    /// Adds facts in brackets.
    pub fn aside(self, facts: impl fmt::Display) -> AlarmText {
        self.with(Part::Aside, facts)
    }

    /// Adds what follows, or what to do.
    pub fn then(self, next: impl fmt::Display) -> AlarmText {
        self.with(Part::Next, next)
    }

    /// Adds each of `next` as [`AlarmText::then`] does.
    pub fn then_all(self, next: impl IntoIterator<Item = impl fmt::Display>) -> AlarmText {
        next.into_iter().fold(self, AlarmText::then)
    }

    /// Puts the subject before a title that begins with its verb.
    pub fn said_of(self, subject: impl fmt::Display) -> AlarmText {
        AlarmText { title: format!("{subject} {}", self.title), ..self }
    }

    pub fn title(&self) -> &str {
        &self.title
    }

    /// Returns all but the title.
    pub fn detail(&self) -> String {
        joined("", &self.parts)
    }

    /// Returns all between the title and what to do.
    pub fn cause(&self) -> String {
        joined("", self.split_at_first(Part::Next).0)
    }

    /// Returns all that comes before the first cause, which may be long.
    pub fn summary(&self) -> String {
        joined(&self.title, self.split_at_first(Part::Cause).0)
    }

    /// Returns what is wrong, and what to do.
    pub fn fault_and_remedy(&self) -> (String, String) {
        let (fault, remedy) = self.split_at_first(Part::Next);
        (joined(&self.title, fault), joined("", remedy))
    }

    fn with(mut self, part: Part, text: impl fmt::Display) -> AlarmText {
        self.parts.push((part, text.to_string()));
        self
    }

    fn split_at_first(&self, wanted: Part) -> (&Parts, &Parts) {
        let first = self.parts.iter().position(|(part, _)| *part == wanted);
        self.parts.split_at(first.unwrap_or(self.parts.len()))
    }
}

type Parts = [(Part, String)];

fn joined(start: &str, parts: &Parts) -> String {
    let mut line = start.to_owned();
    for (part, text) in parts {
        let (separator, open, close) = match part {
            Part::Cause => (": ", "", ""),
            Part::Aside => (" ", "(", ")"),
            Part::Next => ("; ", "", ""),
        };
        let separator = if line.is_empty() { "" } else { separator };
        line.extend([separator, open, text, close]);
    }
    line
}

impl fmt::Display for AlarmText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&joined(&self.title, &self.parts))
    }
}

impl AlarmKind {
    /// Returns its place among the kinds, which are listed worst first.
    pub fn rank(self) -> Option<usize> {
        AlarmKind::ALL.iter().position(|kind| *kind == self)
    }

    pub fn about(self, subject: impl fmt::Display, text: AlarmText) -> Alarm {
        Alarm { kind: self, id: format!("{}/{subject}", self.name), text }
    }

    pub fn in_general(self, text: AlarmText) -> Alarm {
        Alarm { kind: self, id: self.name.to_owned(), text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_inside_a_part_divides_nothing() {
        let text = AlarmText::new("db; old: copy is lost").aside("on n2: stale").because("a: b; c").then("wait");
        assert_eq!(text.to_string(), "db; old: copy is lost (on n2: stale): a: b; c; wait");
        assert_eq!((text.title(), &*text.detail()), ("db; old: copy is lost", "(on n2: stale): a: b; c; wait"));
        assert_eq!(text.summary(), "db; old: copy is lost (on n2: stale)");
        assert_eq!((&*text.cause(), &*text.fault_and_remedy().1), ("(on n2: stale): a: b; c", "wait"));
    }
}
