//! The state of each machine and of what lives on it: a member with its disk, and a node with its agent, its guard and
//! its containers. `world`, `members` and `agents` act on it.

use std::collections::{BTreeMap, VecDeque};

use cluster::agent::{AreaJob, MembershipIdentity};
use cluster::{BootId, ContainerId, Epoch, Generation, Incarnation, MemberId, Moment, NodeId, OnQuorumLoss, Span};
use decide::{Agent, Backoff, GuardReport, Guardian, Journal, Record};
use record::{Identity, SnapshotMeta};
use replica::{Link, Replica, Ticket};
use std::sync::Arc;

use super::actions::{AgentPoint, CrashPoint};
use super::checks::HostState;
use super::clock::{Clock, MS, SECOND, SimTime};
use super::disk::Disk;
use super::events::WorldEvent;
use super::excuses::Excuse;
use super::log_mirror::Mirror;
use super::net::Site;
use super::timer::Alarm;

/// A machine. It is dead without power. While it stands still it keeps its memory.
pub struct Machine {
    pub site: Site,
    pub clock: Clock,
    pub rate_ppm: i64,
    pub powered: bool,
    pub boot: BootId,
    pub frozen_since: Option<SimTime>,
    /// The machine is suspended: its monotonic clock does not count the time.
    pub suspended: bool,
    pub thawed_at: Option<SimTime>,
    /// All clocks of the machine stand still too.
    pub clock_stopped: bool,
    /// Until then its clocks may be wrong about leases.
    pub blind_until: SimTime,
    /// Until then a lease is over without a guard that could act. Class F1 promises nothing about that.
    pub unguarded_until: SimTime,
    /// Error of its wall clock.
    pub wall_ms: i64,
    pub wall_jumped: bool,
    /// Happenings that arrived while the machine stood still.
    pub waiting: Vec<WorldEvent>,
    pub member: Option<MemberId>,
    pub node: Option<NodeId>,
    /// K and μ as last in force here, for `host_state`.
    pub after_lease: Span,
}

impl Machine {
    pub fn host_state(&self, time: SimTime) -> HostState {
        let grace = self.after_lease.0 + 100 * MS;
        let just_thawed = self.thawed_at.is_some_and(|at| time.saturating_sub(at) <= grace);
        let is_frozen = self.frozen_since.is_some() || just_thawed || time < self.blind_until;
        HostState {
            clock: self.clock,
            exposed: is_frozen || time < self.unguarded_until,
            cause: if is_frozen { Excuse::FrozenNode } else { Excuse::UnguardedNode },
            blind: self.clock_stopped || time < self.blind_until,
        }
    }

    pub fn lives(&self) -> bool {
        self.powered && self.frozen_since.is_none()
    }
}

/// A member: its store, and its process while it runs.
pub struct Member {
    pub id: MemberId,
    pub site: Site,
    pub identity: Identity,
    /// The generation in its identity file.
    pub generation: Generation,
    pub disk: Disk,
    /// Counts processes. Happenings for an earlier one are void.
    pub life: u32,
    pub process: Option<MemberProcess>,
    pub paused: bool,
    pub waiting: Vec<WorldEvent>,
    /// Why it must not be started again: its data is damaged or lost, or it was removed.
    pub retired: Option<String>,
    /// Its data was damaged without its knowledge.
    pub damaged: bool,
    /// The content of its log as written, for the oracles.
    pub mirror: Mirror,
    /// Until then snapshots that it sends break off or are wrong.
    pub snapshots_break_until: SimTime,
    /// The point at which it dies when the count reaches zero, together with the machine if the flag is set.
    pub crash: Option<(CrashPoint, u32, bool)>,
}

pub struct MemberProcess {
    pub replica: Replica,
    pub turn_due: bool,
    /// The revision and hash of the state that the oracles have seen.
    pub shown: Option<(cluster::Revision, cluster::StateHash)>,
    pub led: Option<u64>,
    pub tickets: BTreeMap<Ticket, Asker>,
    pub next_ticket: u64,
    pub(crate) leading: Option<Box<super::loops::Leading>>,
    /// The newest stream from each peer.
    pub streams: BTreeMap<MemberId, u64>,
    /// The snapshot that is being built.
    pub building: Option<SnapshotMeta>,
    /// Heartbeats received since the last turn that must not be acknowledged, by node, incarnation and number, and why.
    pub must_refuse: Vec<((NodeId, Incarnation, u64), String)>,
}

/// The receiver of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asker {
    pub client: u32,
    pub question: u64,
    pub attempt: u32,
}

/// A node: what survives its agent, and its agent and guard while they run.
pub struct Node {
    pub id: NodeId,
    pub site: Site,
    /// The generation in its identity file.
    pub generation: Generation,
    pub capacity_mib: u64,
    /// The durable part of the journal.
    pub journal: Journal,
    /// Records that were ordered and are not durable yet, oldest first.
    pub unsynced: VecDeque<(u64, Record)>,
    pub life: u32,
    pub agent: Option<AgentProcess>,
    pub agent_paused: bool,
    /// The point at which the agent dies, after how many times there, and for how long it is gone.
    pub agent_crash: Option<(AgentPoint, u32, u64)>,
    pub waiting: Vec<WorldEvent>,
    pub guard: Option<Guardian>,
    /// Counts guards. Wake-ups of an earlier one are void.
    pub guard_life: u32,
    pub guard_alarm: Alarm,
    /// The guard stands still: the incarnation that it had latched by then, if any, and since when.
    pub guard_paused: Option<(Incarnation, SimTime)>,
    pub guard_waiting: Vec<WorldEvent>,
    /// The slot, while no guard watches it.
    pub slot: GuardReport,
    /// It left in good order. Only the next boot starts it again.
    pub left: bool,
    /// When it was last asked to leave.
    pub asked_to_leave: Option<SimTime>,
    /// The first desired set that was sent to its newest incarnation.
    pub old_set: Option<Arc<cluster::agent::DesiredSet>>,
    /// The first desired set that was sent to the incarnation before.
    pub older_set: Option<Arc<cluster::agent::DesiredSet>>,
    pub works: BTreeMap<(ContainerId, Epoch), Work>,
    pub fail_starts_until: SimTime,
    /// Until then no storage answers there.
    pub storage_lost_until: SimTime,
    /// Until then its storage keeps nothing of what it accepts.
    pub writes_forgotten_until: SimTime,
    /// Until then it has no network for containers.
    pub network_lost_until: SimTime,
    pub tables: super::services::Tables,
    pub mounts: super::disks::Mounts,
    pub slow_stops: (SimTime, u64),
    /// Until then no kill works, because tasks wait in the kernel.
    pub hung_until: SimTime,
    /// Until then the runtime reports successful starts as failed.
    pub lying_until: SimTime,
    /// The last registration and the last farewell, by kind.
    pub said: BTreeMap<u8, cluster::agent::ToLeader>,
}

pub struct AgentProcess {
    pub agent: Agent,
    pub alarm: Alarm,
    pub membership: Option<Arc<MembershipIdentity>>,
    pub session: Option<Link>,
    pub welcomed: SimTime,
    /// After a failed session it looks for no other one before this time.
    pub rests_until: SimTime,
    pub pause: Backoff,
    /// An attempt to open a session, and since when.
    pub seeking: Option<(Link, SimTime)>,
    pub hint: Option<MemberId>,
    /// Number of hints that were followed since the agent last looked for a leader.
    pub hints: u32,
    pub tried: usize,
    pub said: Moment,
    /// The latest order to watch something.
    pub watch: Arc<cluster::agent::Watch>,
}

/// One epoch of one container, as the kernel has it.
#[derive(Clone, Debug)]
pub struct Work {
    pub incarnation: Incarnation,
    pub policy: OnQuorumLoss,
    pub phase: WorkPhase,
    /// The job that runs instead of the container.
    pub job: Option<Arc<AreaJob>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkPhase {
    /// A helper in `starters` is starting it.
    Starting,
    /// Its tasks run.
    Alive,
    /// The guard has frozen its tasks.
    Paused,
    /// The first task is gone; the others and the mount are still there.
    Remains,
}

/// One stream between an agent and the member that it takes for the leader.
pub struct Session {
    pub node: NodeId,
    /// The generation in the agent's hello.
    pub generation: Generation,
    pub agent_life: u32,
    pub member: MemberId,
    pub member_life: u32,
    /// Nothing gets through any more. Both ends will notice.
    pub broken: bool,
    /// Which ends have noticed that it is over.
    pub ended: (bool, bool),
    /// The last arrival in each direction, because a stream keeps its order.
    pub up: SimTime,
    pub down: SimTime,
}

impl Node {
    /// Returns whether containers may be stopped because the node is leaving. An agent that dies meanwhile goes on
    /// serving.
    pub fn leaves_lately(&self, now: SimTime) -> bool {
        self.asked_to_leave.is_some_and(|asked| now < asked + 60 * SECOND)
    }

    /// Returns whether the guard of that life works.
    pub fn has_guard(&self, life: u32) -> bool {
        self.guard_life == life && self.guard_paused.is_none()
    }
}
