//! The inputs that reach a member's core, and the effects that it orders. Plain data; each is one thing that happened,
//! or one order.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use cluster::command::Command;
use cluster::planner::{Observed, Plan};
use cluster::{
    Applied, Event, Generation, Incarnation, MemberId, Membership, Moment, NodeId, Rejected, RequestId, Revision,
    State, StateHash, WallTime,
};
use record::{LogPoint, SnapshotMeta};

use crate::leadership::{NodeView, Transition};
use crate::message::{PeerMessage, RaftMessage};
use crate::raft::{Role, Write};

/// Identifies one question of a client while it is open. Chosen by the driver, never reused while open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies one agent stream. Chosen by the driver, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link(pub u64);

/// Number of applied entries after which a new snapshot is made: a few seconds of a busy cluster, a quarter of a second
/// to replay, some 40 MB of memory.
pub const SNAPSHOT_EVERY: u64 = 40_000;
/// Number of entries kept below a snapshot, so that a short absence of a member costs no snapshot.
pub const KEEP_BELOW_SNAPSHOT: u64 = 10_000;

pub struct Config {
    pub id: MemberId,
    pub cluster: cluster::ClusterId,
    /// By the lease clock, read while the lock of the data folder was held *(18)*.
    pub started: Moment,
    /// Whether this process found a log. When a majority of the members has just started with one, the cluster gives
    /// its nodes time to come up.
    pub cold: bool,
    pub snapshot_every: u64,
}

/// What a member starts from.
#[derive(Debug)]
pub struct Start {
    /// The state of the snapshot or of the bootstrap; `None` for a new member that waits for its first snapshot.
    pub state: Option<State>,
    pub snapshot: Option<SnapshotMeta>,
    pub hard_state: record::HardState,
    /// The entries above the snapshot.
    pub entries: Vec<record::Entry>,
}

/// Something that happened outside.
#[derive(Debug)]
pub enum Input {
    /// Comes at least every [`Replica::tick_every`], or at [`Replica::idle_until`].
    /// `monotonic` is the clock that does not count suspend.
    Tick {
        monotonic: Moment,
        wall: WallTime,
    },
    Peer {
        from: MemberId,
        message: PeerMessage,
    },
    /// A stream to `peer` broke, or a message to it was dropped.
    PeerUnreachable {
        peer: MemberId,
    },
    /// The transfer of a snapshot to `peer` ended.
    SnapshotSent {
        peer: MemberId,
        taken: bool,
    },
    /// A whole snapshot body has arrived and its hash is right. Comes with the message that announced it.
    SnapshotArrived {
        from: MemberId,
        message: Box<RaftMessage>,
        state: Box<State>,
    },
    /// Writes up to this number are durable.
    Persisted {
        number: u64,
    },
    /// The snapshot that `BuildSnapshot` asked for is durable.
    SnapshotSaved {
        meta: SnapshotMeta,
    },
    /// The snapshot could not be built or saved. It is tried again a little later.
    SnapshotFailed,
    Propose {
        ticket: Ticket,
        request: Option<RequestId>,
        /// The account that asks for it.
        actor: Option<Arc<str>>,
        command: Box<Command>,
    },
    Read {
        ticket: Ticket,
    },
    ChangeMembership {
        ticket: Ticket,
        change: Change,
    },
    TransferLeader {
        ticket: Ticket,
        to: Option<MemberId>,
    },
    Heartbeat {
        link: Link,
        from: NodeId,
        heartbeat: Box<Heartbeat>,
    },
    /// An agent's session with this member as leader.
    AgentOpened {
        link: Link,
        node: NodeId,
        /// The generation that the agent was told to serve.
        generation: Generation,
    },
    AgentMessage {
        link: Link,
        message: ToLeader,
    },
    AgentClosed {
        link: Link,
    },
    /// The machine of this member goes off. [`Status::may_end`] says when the member may.
    Leave {
        action: cluster::PowerAction,
    },
    Planned {
        plan: Box<Plan>,
    },
    /// A fence method confirmed exactly this incarnation and boot.
    FenceConfirmed {
        node: NodeId,
        incarnation: Incarnation,
        method: Arc<str>,
        evidence: Arc<str>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    AddLearner(MemberId),
    Promote(MemberId),
    Remove(MemberId),
}

/// Orders to the driver, to be carried out in order.
#[derive(Debug)]
pub enum Effect {
    /// Make this durable, then send `Persisted`. Several may be merged into one sync.
    Persist(Box<Write>),
    Send {
        to: MemberId,
        message: PeerMessage,
    },
    /// Stream the body of `meta` to `to`, then this message. Then send `SnapshotSent`.
    SendSnapshot {
        to: MemberId,
        meta: SnapshotMeta,
        message: Box<RaftMessage>,
    },
    /// Save the state as a snapshot. Then send `SnapshotSaved`.
    BuildSnapshot {
        point: LogPoint,
        membership: Vec<u8>,
        state: Box<State>,
    },
    /// The store may forget entries up to `through`.
    Compact {
        through: u64,
    },
    Answer {
        ticket: Ticket,
        answer: Answer,
    },
    Reply {
        link: Link,
        reply: Box<HeartbeatReply>,
    },
    ToAgent {
        link: Link,
        message: ToAgent,
    },
    /// Close the session: this member does not lead, or the node opened another session.
    DropAgent {
        link: Link,
    },
    /// The events of one applied entry, in order.
    Applied {
        revision: Revision,
        events: Vec<Event>,
        /// Their date.
        at: WallTime,
        /// The account that asked for the change.
        actor: Option<Arc<str>>,
    },
    /// The state jumped, because a snapshot of the leader was installed. Watchers of older revisions get `compacted`.
    Installed {
        revision: Revision,
    },
    /// Compute a plan on another thread, then send `Planned`.
    Plan {
        state: Box<State>,
        observed: Observed,
        /// The cluster's time, as entries proposed now would have it.
        now: WallTime,
    },
    /// Start fence methods for this incarnation; its `Fencing` is committed *(12)*.
    Fence {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// This member must not go on. Log the reason and end the process.
    Halt {
        reason: Halt,
    },
    /// One line for the log.
    Say {
        level: Level,
        text: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Info,
    Warn,
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    #[error("the state after entry {revision} differs from member {other}'s: {ours} here, {theirs} there")]
    StateDiffers { revision: Revision, other: MemberId, ours: StateHash, theirs: StateHash },
    #[error("entry {index} cannot be read: {error}")]
    Unreadable { index: u64, error: Arc<str> },
    #[error("this member lost data: it acknowledged the log up to {had} and now holds it up to {have}")]
    LostData { had: u64, have: u64 },
    #[error("this member was removed from the cluster")]
    Removed,
    #[error("invariant broken after entry {revision}: {what}")]
    Invariant { revision: Revision, what: Arc<str> },
}

#[derive(Debug)]
pub enum Answer {
    /// The entry of a proposal is applied. The outcome is inside; its events went out with [`Effect::Applied`].
    Applied(Applied),
    /// A state at least as new as everything acknowledged before the read was requested.
    /// Boxed, because answers are moved often and most are small.
    State(Box<State>),
    Done,
    Failed(ProposeError),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this member does not lead")]
    NotLeader { hint: Option<MemberId> },
    #[error("too many requests are under way; try again")]
    Overloaded,
    #[error("leadership changed meanwhile, so the outcome is unknown; send it again with the same request id")]
    Lost,
    #[error("{0}")]
    Refused(String),
    /// Refused at this moment; the obstacle passes by itself.
    #[error("{0}")]
    NotNow(String),
    /// Refused because the loss of a node would no longer be covered.
    #[error("{0}")]
    Uncovered(String),
    #[error("no leader could be reached in time")]
    NoQuorum,
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

/// Status that a member shows of itself.
#[derive(Clone, Debug)]
pub struct Status {
    pub id: MemberId,
    pub role: Role,
    pub term: u64,
    pub leader: Option<MemberId>,
    /// By the lease clock: the state includes everything that was decided before this moment. `None` if this member has
    /// heard of no leader since it started.
    pub knows_until: Option<Moment>,
    pub commit: u64,
    pub applied: Revision,
    pub durable: LogPoint,
    pub last: LogPoint,
    pub first_index: u64,
    /// Leader only: the last index that each member holds durably.
    pub matched: BTreeMap<MemberId, u64>,
    /// Leader only: the leader's view of each node that is not plainly healthy.
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub transitions: Vec<Transition>,
    /// Leader only: containers that their nodes should have stopped by now.
    pub overdue_stops: Vec<cluster::ContainerId>,
    /// Its machine goes off, and nobody needs it any longer.
    pub may_end: bool,
    /// The wall clocks of the members that were heard lately.
    pub clocks: BTreeMap<MemberId, cluster::ClockReading>,
    /// The date by the clocks of a majority; `None` while too few are known.
    pub agreed_date: Option<cluster::ClockReading>,
}

impl Halt {
    pub(crate) fn membership(index: u64, expected: &Membership, made: &Membership) -> Halt {
        let what = format!("raft computed the membership {made:?}, this member {expected:?}").into();
        Halt::Invariant { revision: Revision(index), what }
    }
}
