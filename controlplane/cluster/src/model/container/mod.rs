//! A system container: what is wanted (spec, desired), which node may run it (placement), and what was reported
//! (status).

mod spec;
mod links;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::failures::FailureHistory;
use super::health::ChecksHold;
use super::ids::{ContainerId, Epoch, Incarnation, NodeId, Revision};
use super::job::{Job, Snapshot};
use super::live::{LastMigration, Live};
use super::network::{Address, HardwareAddress};
use super::node_history::NodeHistory;
use super::port::PortForward;
use super::time::{Span, WallTime};
use crate::level::Level;
use crate::model::digest::{StableHash, added};
use crate::model::names::{Ids, Names, Tell};
use crate::model::reason::{Reason, StoredReason};

pub use self::links::AddressedLink;
pub(crate) use self::links::{chosen_hardware, interface_places};
pub use self::spec::*;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(
    id,
    annotations,
    desired,
    epoch,
    home,
    restarts,
    start_failures,
    displacements,
    decision,
    created,
    addresses
)]
pub struct Container {
    pub id: ContainerId,
    #[level(inside)]
    pub spec: Arc<ContainerSpec>,
    /// The spec that the current epoch was started with, if the spec has changed since in a way that needs a start.
    /// Only while it is assigned.
    #[level(SYSTEM, inside)]
    pub begun_as: Option<Arc<ContainerSpec>>,
    pub annotations: Arc<BTreeMap<String, String>>,
    pub desired: Desired,
    #[level(inside)]
    pub placement: Placement,
    /// The highest epoch that was ever assigned. Only rises.
    pub epoch: Epoch,
    /// The node where it was last placed on purpose. A failover does not change it.
    pub home: Option<NodeId>,
    /// Times of its recent restarts after it ended by itself, newest last; at most as many as its budget allows.
    pub restarts: Arc<[WallTime]>,
    /// Recent nodes that could not start it, oldest first, one entry per node, at most [`StartFailure::KEPT`].
    pub start_failures: Arc<[StartFailure]>,
    /// How often its node was lost, or lost a storage or network that it needs. This costs none of its budgets.
    pub displacements: u32,
    /// The revision of the decision that placed it last.
    pub decision: Option<Revision>,
    pub created: Revision,
    /// Its address in each network of its spec, in that order; [`Address::PENDING`] until DHCP has given one.
    pub addresses: Arc<[Address]>,
    /// Cost of its failures beside restarts, and holds by operators; `None` for most containers.
    #[level(inside)]
    pub failure_history: Option<Arc<FailureHistory>>,
    /// Snapshots of its volume, oldest first, at most [`SNAPSHOTS_MAX`](super::job::SNAPSHOTS_MAX).
    #[level(SYSTEM, inside)]
    pub snapshots: Arc<[Snapshot]>,
    /// Work on its volume that must be done before it can be started.
    #[level(SYSTEM, inside)]
    pub job: Option<Arc<Job>>,
    /// Its MAC address in each network of its spec, once its networks have changed. Until then they follow from its id.
    #[level(NETWORK_CHANGES)]
    pub hardware: Arc<[HardwareAddress]>,
    /// The revision at which its spec, annotations or desired state last changed; 0 if none has.
    #[level(REVISIONS)]
    pub revised: Revision,
    /// `None` for most containers.
    #[level(READINESS)]
    pub node_history: Option<Arc<NodeHistory>>,
    #[level(REPAIRS)]
    pub oom_kills: Option<Arc<super::repairs::OomKills>>,
    /// The account that has deleted it; empty without accounts. `None` unless its files can be brought back.
    #[level(REPAIRS)]
    pub deleted_by: Option<Arc<str>>,
    /// `None` before its first live migration, and after one that has failed without a loss.
    #[added(47)]
    #[level(SAFE_ACTIONS)]
    pub last_migration: Option<Arc<LastMigration>>,
    #[added(48)]
    #[level(SAFE_ACTIONS)]
    pub checks_hold: Option<Arc<ChecksHold>>,
    /// Says nothing before its first epoch; ask [`Container::has_used_volume`].
    #[serde(default)]
    #[added(49)]
    #[level(V0_7)]
    pub volume: super::volume::VolumeState,
    /// The templates that lay beneath its used volume before, ascending. Files that it has never changed are only there.
    #[serde(default)]
    #[added(50)]
    #[level(V0_7)]
    pub former_templates: Arc<[super::ids::Name]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Desired {
    #[default]
    Running,
    Stopped,
    /// Stop it, then remove it. Its id is never used again.
    Deleted,
}

/// Which node may run it. At most one, ever.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Placement {
    /// No node may run it: the previous epoch is closed, or a receipt covers it.
    Unplaced { since: Revision, reason: Unplaced },
    /// `assignment.node` may run it, under this incarnation and epoch.
    Assigned(Assignment),
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(node, incarnation, epoch, since)]
pub struct Assignment {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    /// Belongs to the epoch. A change of the spec takes effect with the next one *(7, a4)*.
    #[level(inside)]
    pub on_quorum_loss: OnQuorumLoss,
    #[level(inside)]
    pub order: Order,
    pub since: Revision,
    /// `None` unless a live migration is under way or has failed.
    #[added(140)]
    #[level(MIGRATION, inside)]
    pub live: Option<Arc<Live>>,
    #[added(242)]
    #[level(PAUSES)]
    pub last_pause: Option<LastPause>,
    /// Only probes that began after this revision show that it is ready; 0 for all probes of the epoch.
    #[added(243)]
    #[level(READINESS)]
    pub recheck: Revision,
    /// The interfaces that the epoch was started with, if their network or lease has changed since; else empty.
    #[serde(default)]
    #[added(244)]
    #[level(SITE)]
    pub outdated_interfaces: Arc<[super::interface::Interface]>,
}

/// The last time that an epoch was frozen because its node had no lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LastPause {
    pub ended: WallTime,
    pub took: Span,
}

/// The order to the assigned node.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Order {
    Run,
    /// Stop, unmount, close the epoch, report.
    Stop {
        then: AfterStop,
    },
    /// Keep running while `target` gets ready.
    Prepare {
        target: NodeId,
        target_incarnation: Incarnation,
        ready: bool,
        since: Revision,
    },
    /// The source ends it. Only a live migration can still fail and leave it running there.
    Handoff {
        target: NodeId,
        target_incarnation: Incarnation,
        since: Revision,
    },
    /// The handover budget is spent and the source did not stop. A fence or an operator decides.
    Blocked {
        target: NodeId,
        since: Revision,
    },
    /// The node is fenced, but only for `stop` containers. This one may still run there *(keep)*.
    AwaitingReceipt {
        since: Revision,
    },
    /// Do not run it. Do the work on its volume, and then close the epoch.
    Job,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum AfterStop {
    /// Stay stopped, or be removed, as `desired` says.
    Rest,
    /// Start again under the next epoch.
    Restart,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Unplaced {
    /// It was never placed.
    New,
    /// Its node was fenced, or has lost something that the container needs.
    Displaced { from: NodeId },
    /// It ended by itself.
    Ended { on: NodeId, exit: Exit },
    /// Its node could not start it.
    StartFailed { on: NodeId, reason: Arc<str> },
    /// Stopped on request.
    Stopped,
    /// Stopped, to be started again on the same or another node.
    Moving { from: NodeId },
    /// Its budgets are spent, or an operator holds it. `container unhold` starts it again.
    Held { reason: StoredReason },
    /// Its node could not keep it running, so it moves to another one.
    GivenUp { on: NodeId, reason: StoredReason },
    /// Its probes failed, so its node stopped it.
    Unhealthy { on: NodeId, reason: Arc<str> },
    /// Its node reboots or is about to register. It starts there as soon as it can, and elsewhere only from `until` on.
    AwaitsNode { node: NodeId, until: WallTime },
}

/// Keeps a container away from a node that could not start it, until it runs elsewhere, an operator starts it, or no
/// other node is left.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub struct StartFailure {
    pub node: NodeId,
    pub at: WallTime,
    pub reason: StoredReason,
}

impl StartFailure {
    /// After this many nodes have failed to start it, it is held: the cause is not a node.
    pub const KEPT: usize = 8;
    /// Time for which the node is left out. A broken node may be repaired by then. Source: docs/guides/health-checks.md.
    pub const COUNTS_FOR: Span = Span::seconds(60 * 60);
    /// First wait before nodes that failed are tried again, where no other node is left: storages and networks come
    /// back.
    pub const ALONE_FOR: Span = Span::seconds(30);

    pub fn counts(&self, now: WallTime) -> bool {
        now.0 < self.at.0.saturating_add(StartFailure::COUNTS_FOR.as_millis())
    }
}

/// The last report about a container. Separate from the container, so that a report rewrites only this.
#[derive(Clone, Debug, PartialEq, Eq, Level, Serialize, Deserialize)]
#[first_level(node, epoch, since)]
pub struct Status {
    pub node: NodeId,
    pub epoch: Epoch,
    #[level(inside)]
    pub observed: Observed,
    pub since: Revision,
    /// When the first report about this epoch came.
    #[level(SYSTEM)]
    pub started: WallTime,
    /// Why its probes fail, while it runs.
    #[level(CAPACITY)]
    pub unready: Option<Arc<str>>,
    /// When its probes last began to pass; 0 if they have yet to. Ask [`crate::query::readiness`] instead of reading this.
    #[level(CAPACITY)]
    pub ready_since: WallTime,
}

/// Moves forward only, within one epoch. The variants are in the order of a container's life.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Observed {
    Starting,
    Running,
    Stopping,
    /// The epoch is closed: no process is left, the area is unmounted, and it never starts again under this epoch.
    Closed {
        end: End,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum End {
    /// Stopped on request.
    Stopped,
    /// Its first task ended by itself.
    Exited(Exit),
    /// It never ran.
    StartFailed { reason: Arc<str> },
    /// The node refused it: a higher epoch holds the claim, the claim is unreadable, or the epoch is closed already.
    Refused { reason: Arc<str> },
    /// Its node stopped it because its probes failed.
    Unhealthy { reason: Arc<str> },
    /// The work on its volume is done. `bytes` is the size of a copy that was made.
    Done { bytes: u64 },
    /// The work failed; the volume is as it was.
    Failed { reason: Arc<str> },
    /// It was killed while frozen, after the target of this live migration had confirmed its memory.
    HandedOver { attempt: Revision },
    /// Its memory could not be resumed, and none of its processes has run.
    NotResumed { reason: Arc<str> },
    /// It never ran, because its volume was used and is not there.
    VolumeMissing { reason: Arc<str> },
}

impl Container {
    /// Whether the planner should place it, now or after a delay ([`Container::is_due`]). True if there is work on its
    /// area, or if it should run, has no node, is not held for good, and may be started after the loss of its node (not
    /// class `none` or priority 0, until an operator starts it).
    pub fn wants_place(&self) -> bool {
        match &self.placement {
            Placement::Unplaced { .. } if self.job.is_some() => true,
            _ if self.desired != Desired::Running => false,
            Placement::Assigned(_) => false,
            Placement::Unplaced { reason: Unplaced::Held { .. }, .. } => {
                self.failure_history().not_before != WallTime(0)
            }
            Placement::Unplaced { reason: Unplaced::Displaced { .. }, .. } => self.fails_over(),
            Placement::Unplaced { .. } => true,
        }
    }

    /// Whether it is started elsewhere after the loss of its node.
    pub fn fails_over(&self) -> bool {
        self.spec.class != Class::None && self.spec.priority > 0
    }

    pub fn assignment(&self) -> Option<&Assignment> {
        self.placement.assignment()
    }

    /// Whether a change of its spec waits for the next epoch.
    pub fn awaits_start(&self) -> bool {
        self.begun_as.is_some()
            || self.assignment().is_some_and(|assignment| {
                assignment.order != Order::Job && assignment.on_quorum_loss != self.spec.on_quorum_loss
            })
    }

    /// Returns [`Assignment::outdated_interfaces`], if there are any.
    pub fn outdated_interfaces(&self) -> Option<&Arc<[super::interface::Interface]>> {
        self.assignment().map(|held| &held.outdated_interfaces).filter(|interfaces| !interfaces.is_empty())
    }

    /// Returns the ports that its node publishes under `spec`: none while there is work on its volume.
    pub fn published<'s>(&self, spec: &'s ContainerSpec) -> &'s [PortForward] {
        if self.job.is_some() { &[] } else { &spec.ports }
    }

    /// Returns the spec that the current epoch was started with.
    pub fn spec_in_force(&self) -> &Arc<ContainerSpec> {
        self.begun_as.as_ref().unwrap_or(&self.spec)
    }
}

impl Placement {
    pub fn assignment(&self) -> Option<&Assignment> {
        match self {
            Placement::Assigned(assignment) => Some(assignment),
            Placement::Unplaced { .. } => None,
        }
    }
}

impl Assignment {
    /// Whether its processes have ended with the lease, and it waits only for a proof that no late writes can follow.
    pub fn may_write_late(&self) -> bool {
        matches!(self.order, Order::AwaitingReceipt { .. }) && self.on_quorum_loss != OnQuorumLoss::Keep
    }

    /// Returns the node that reserves room for it during a handover.
    pub fn target(&self) -> Option<NodeId> {
        match self.order {
            Order::Prepare { target, .. } | Order::Handoff { target, .. } => Some(target),
            _ => None,
        }
    }

    pub fn is_handover(&self) -> bool {
        matches!(self.order, Order::Prepare { .. } | Order::Handoff { .. } | Order::Blocked { .. })
    }
}

/// How a container's first task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Exit {
    Code(i32),
    Signal(i32),
    /// Nobody saw how it ended.
    Unknown,
    /// It got SIGKILL after the kernel had killed some of its processes for lack of memory.
    OutOfMemory,
    /// The system inside restarted itself.
    Rebooted,
    /// The system inside switched itself off.
    PoweredOff,
}

impl Exit {
    /// Returns the exit as all versions know it.
    pub fn plain(self) -> Exit {
        match self {
            Exit::OutOfMemory => Exit::Signal(9),
            // The signals by which reboot(2) ends the first process of a pid namespace.
            Exit::Rebooted => Exit::Signal(1),
            Exit::PoweredOff => Exit::Signal(2),
            exit @ (Exit::Code(_) | Exit::Signal(_) | Exit::Unknown) => exit,
        }
    }

    pub fn is_success(self) -> bool {
        self == Exit::Code(0)
    }
}

impl fmt::Display for Desired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Desired::Running => "running",
            Desired::Stopped => "stopped",
            Desired::Deleted => "deleted",
        })
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Code(code) => write!(f, "exit code {code}"),
            Exit::Signal(signal) => write!(f, "signal {signal}"),
            Exit::Unknown => f.write_str("unknown end"),
            Exit::OutOfMemory => f.write_str("signal 9 after it ran out of memory"),
            Exit::Rebooted => f.write_str("rebooted from inside"),
            Exit::PoweredOff => f.write_str("powered off from inside"),
        }
    }
}

impl Unplaced {
    /// Whether it lost its place without a request.
    pub fn is_failure(&self) -> bool {
        self.failure(&Ids).is_some()
    }

    /// Returns the failure that has cost the container its place, if one has.
    pub(crate) fn failure(&self, names: &impl Names) -> Option<Reason> {
        let name = |node: &NodeId| names.node_name(*node);
        Some(match self {
            Unplaced::Displaced { from } => Reason::Displaced { node: name(from) },
            Unplaced::Ended { on, exit } => Reason::Ended { node: name(on), exit: *exit },
            Unplaced::Unhealthy { on, reason } => Reason::Unhealthy { node: name(on), fault: Arc::clone(reason) },
            Unplaced::StartFailed { on, reason } => Reason::StartFailed { node: name(on), fault: Arc::clone(reason) },
            Unplaced::GivenUp { on, reason } => Reason::GivenUp { node: name(on), cause: reason.cause() },
            Unplaced::New | Unplaced::Stopped | Unplaced::Moving { .. } | Unplaced::Held { .. } => return None,
            Unplaced::AwaitsNode { .. } => return None,
        })
    }
}

impl Tell for Unplaced {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unplaced::New => f.write_str("new"),
            Unplaced::Stopped => f.write_str("stopped"),
            Unplaced::Moving { from } => write!(f, "moving from {}", names.node_name(*from)),
            Unplaced::Held { reason } => write!(f, "held: {reason}"),
            Unplaced::AwaitsNode { node, .. } => write!(f, "waits for the return of {}", names.node_name(*node)),
            failed => failed.failure(names).map_or(Ok(()), |failure| write!(f, "{failure}")),
        }
    }
}

impl fmt::Display for Unplaced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tell(&Ids, f)
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Stopped => f.write_str("stopped"),
            End::Exited(exit) => write!(f, "{exit}"),
            End::StartFailed { reason } | End::VolumeMissing { reason } => write!(f, "start failed: {reason}"),
            End::Refused { reason } => write!(f, "refused: {reason}"),
            End::Unhealthy { reason } => write!(f, "unhealthy: {reason}"),
            End::Done { .. } => f.write_str("done"),
            End::Failed { reason } => write!(f, "failed: {reason}"),
            End::HandedOver { .. } => f.write_str("handed over with its memory"),
            End::NotResumed { reason } => write!(f, "not resumed: {reason}"),
        }
    }
}
