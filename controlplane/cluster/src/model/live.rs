//! Live migrations: a container changes its node with its memory and its open connections. The phases are those of every
//! handover (`Order`); this module holds what a live one needs beside them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::{Assignment, Container, End, Order};
use super::ids::{ContainerId, Epoch, Incarnation, NodeId, Revision};
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;
use crate::model::reason::{Reason, StoredReason};

/// The planned moves that a container allows. The loss of its node moves it in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Moves {
    /// Live if possible, else by restart.
    #[default]
    Any,
    /// Never by restart, unless an operator asks for that.
    LiveOnly,
    /// Only an explicit `container move` moves it.
    Never,
    /// Never live, unless an operator asks for that.
    Restart,
}

/// The method that an operator insists on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveMethod {
    Live,
    Restart,
    /// A live migration up to the kill. The container then runs on at its source.
    Rehearsal,
}

/// The part of an assignment that concerns live migrations.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Live {
    pub stage: LiveStage,
    /// The last live migration that failed since the container was started or last arrived.
    pub failed_migration: Option<FailedMigration>,
    /// The stage is `Leaving`, and the container is to run on once the target has its memory.
    #[added(220)]
    pub rehearses: bool,
}

/// An `attempt` is the revision at which the move was ordered. All attempts of one epoch look alike otherwise, and
/// agents repeat their reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum LiveStage {
    #[default]
    Idle,
    /// The order is `Prepare` or `Handoff`.
    Leaving {
        attempt: Revision,
        /// The move goes on by restart if the memory cannot be saved.
        or_restart: bool,
        /// Known once the target is ready.
        receiver: Option<Receiver>,
    },
    /// The order is `Run`, and this epoch begins with the memory that `attempt` saved. No other epoch may, because the
    /// memory would be older than the files.
    Arriving {
        attempt: Revision,
        /// The source, which has kept the memory too. `None` if this is the way back.
        way_back: Option<(NodeId, Incarnation)>,
    },
}

impl LiveStage {
    pub fn is_arriving(&self) -> bool {
        matches!(self, LiveStage::Arriving { .. })
    }
}

impl Assignment {
    pub fn stage(&self) -> &LiveStage {
        self.live.as_ref().map_or(&LiveStage::Idle, |live| &live.stage)
    }

    /// Returns the attempt by which it is leaving its node live.
    pub fn leaving(&self) -> Option<Revision> {
        match self.stage() {
            LiveStage::Leaving { attempt, .. } => Some(*attempt),
            LiveStage::Idle | LiveStage::Arriving { .. } => None,
        }
    }

    /// Whether it is leaving its node only as a rehearsal.
    pub fn rehearses(&self) -> bool {
        self.live.as_ref().is_some_and(|live| live.rehearses)
    }

    /// Whether the stage is one that the order allows.
    pub fn stage_fits(&self) -> bool {
        match self.stage() {
            LiveStage::Idle => true,
            LiveStage::Leaving { .. } => matches!(self.order, Order::Prepare { .. } | Order::Handoff { .. }),
            LiveStage::Arriving { .. } => self.order == Order::Run,
        }
    }
}

impl End {
    /// Returns the end without a claim on saved memory. A restarted agent reports this, and the container starts anew.
    pub fn without_memory(&self) -> End {
        match self {
            End::HandedOver { .. } => End::Stopped,
            End::NotResumed { reason } => End::StartFailed { reason: Arc::clone(reason) },
            end => end.clone(),
        }
    }
}

/// The place at which a target takes the memory of one attempt.
#[derive(Clone, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Receiver {
    /// `host:port`.
    pub address: Arc<str>,
    /// Public key by which the source recognises the target.
    pub key: Arc<[u8]>,
    /// Secret by which the target recognises the source. It is worthless after the attempt.
    pub ticket: u128,
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Receiver({})", self.address)
    }
}

/// A live migration that failed while the container ran on.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct FailedMigration {
    pub at: WallTime,
    pub reason: StoredReason,
    /// Failures in a row. A refusal counts as [`FailedMigration::TRIES`], because it would only be repeated.
    pub count: u32,
}

impl FailedMigration {
    /// Failures after which planned moves no longer try. Each try may pause the container.
    pub const TRIES: u32 = 3;
    /// Time after which they try again: the container may have closed what could not be saved.
    pub const COUNTS_FOR: Span = Span::seconds(60 * 60);

    pub fn counts(&self, now: WallTime) -> bool {
        now < self.at.after(FailedMigration::COUNTS_FOR)
    }
}

/// The end of a container's last live migration. Unlike a [`FailedMigration`], it outlasts restarts.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum LastMigration {
    Succeeded,
    /// It was started anew, as after a power cut.
    LostMemory {
        reason: StoredReason,
    },
    /// It began `epoch` with its memory, but without `what`.
    LostState {
        epoch: Epoch,
        what: Arc<str>,
    },
}

impl Container {
    /// Returns what a live migration has lost, until an operator clears that.
    pub fn migration_loss(&self) -> Option<Reason> {
        match self.last_migration.as_deref()? {
            LastMigration::Succeeded => None,
            LastMigration::LostMemory { reason } => Some(Reason::LostMemory { cause: reason.cause() }),
            LastMigration::LostState { what, .. } => Some(Reason::LostNetworkState { what: Arc::clone(what) }),
        }
    }

    pub fn has_migrated_well(&self) -> bool {
        self.last_migration.as_deref() == Some(&LastMigration::Succeeded)
    }
}

/// A node's part in a live migration, as its agent is told.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum LiveOrder {
    /// Get ready to take the memory.
    Receive { attempt: Revision },
    /// Freeze the container and send its memory. Let it run on if that takes longer than `pause_max`, and in any case
    /// if it only `rehearses`. Before that, copy memory for at most `pre_copy_max` while it runs.
    Send { attempt: Revision, receiver: Receiver, pause_max: Span, pre_copy_max: Span, rehearses: bool },
    /// Begin the epoch with the memory of that attempt.
    Resume { attempt: Revision },
}

/// A node's ability to move containers live. The default is that of a node that cannot.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LiveReport {
    /// A throw-away container was saved and resumed there.
    pub works: bool,
    /// Features of its processor, ascending, separated by spaces. Programs choose their instructions when they start.
    pub cpu_flags: Arc<str>,
    /// Containers that cannot be saved or use much memory; at most [`LiveReport::FINDINGS_MAX`].
    pub findings: BTreeMap<ContainerId, LiveFinding>,
    /// Its agent also moves containers that have users of their own.
    #[added(220)]
    pub own_users: bool,
    /// Its kernel tracks changed pages, so memory can be sent while a container runs.
    #[serde(default)]
    #[added(242)]
    pub pre_copies: bool,
    /// It has a recent CRIU, which does not work there.
    #[serde(default)]
    #[added(243)]
    pub is_broken: bool,
}

impl LiveReport {
    /// Limits the size of a report. Containers beyond it are tried, and run on if they are refused.
    pub const FINDINGS_MAX: usize = 256;
    /// Containers that use less memory are not listed for it.
    pub const SMALL_BYTES: u64 = 64 << 20;
}

/// The result of a look at a running container.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LiveFinding {
    pub epoch: Epoch,
    /// Memory that would have to be sent, rounded up to a power of two, because each change is an entry of the log.
    pub memory_bytes: u64,
    /// The reason why it cannot be saved; empty if none is known.
    pub obstacle: Arc<str>,
    /// A pre-copy would not shorten its pause, so the node makes none.
    #[serde(default)]
    #[added(5)]
    pub skips_pre_copy: bool,
    /// The state that the live migration into this epoch has lost; empty if none.
    #[serde(default)]
    #[added(6)]
    pub lost: Arc<str>,
    /// It has state that only agents of level [`SAFE_ACTIONS`](crate::level::SAFE_ACTIONS) restore.
    #[serde(default)]
    #[added(7)]
    pub needs_new_target: bool,
}
