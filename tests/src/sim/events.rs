//! Lists everything that may be due, with its receiver and its content. The world delivers each happening to its
//! process.

use std::sync::Arc;

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use cluster::planner::Plan as Planned;
use cluster::{Command, ContainerId, Epoch, Generation, MemberId, NodeId, Revision};
use decide::GuardReport;
use record::{LogPoint, SnapshotMeta};
use replica::{Change, Link, PeerMessage, RaftMessage};

use super::clock::SimTime;
use super::net::Site;
/// Something that is due. `life` names the process that it is for.
#[derive(Debug)]
pub enum WorldEvent {
    /// A deed of the schedule, by its place.
    Action(usize),
    /// The oracles look at everything that runs.
    Sweep,
    Member {
        member: MemberId,
        life: u32,
        what: ToMember,
    },
    /// A message from another machine, for whatever process listens there.
    Mail {
        member: MemberId,
        mail: Mail,
    },
    Node {
        node: NodeId,
        life: u32,
        what: ToNode,
    },
    Guard {
        node: NodeId,
        life: u32,
        what: ToGuard,
    },
    /// Work of a node's kernel and helpers, which outlive agents and end with the boot.
    Hands {
        node: NodeId,
        boot: u128,
        act: Act,
    },
    Client {
        client: u32,
        what: ToClient,
    },
    /// A supervisor starts the member again.
    StartMember {
        member: MemberId,
        life: u32,
    },
    StartAgent {
        node: NodeId,
        life: u32,
    },
    /// The next step of a machine that runs `poweroff` or `reboot`.
    GoesOff {
        site: Site,
    },
    StartGuard {
        node: NodeId,
        life: u32,
    },
    /// Each end of a broken stream notices that in its own time.
    SessionEnds {
        link: Link,
        end: End,
    },
    /// A member uses the power switch of a node, for this incarnation.
    Switch {
        member: MemberId,
        life: u32,
        node: NodeId,
        incarnation: cluster::Incarnation,
    },
    /// Power returns to a machine once the receipt is there *(12)*.
    SwitchOn {
        node: NodeId,
    },
    /// A machine that rebooted itself is back.
    Booted {
        site: Site,
    },
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Agent,
    Member,
}

/// Inputs of a member from its own process.
#[derive(Debug)]
pub enum ToMember {
    Tick,
    Turn,
    Synced { group: u64, number: u64, planned: SimTime },
    SnapshotBuilt(Box<Built>),
    SnapshotSent { peer: MemberId, taken: bool },
    Planned { plan: Box<Planned> },
    Unreachable { peer: MemberId },
    TaskEnds { term: u64, ticket: Box<cluster::leader::Ticket> },
}

/// Inputs of a member from others.
#[derive(Debug)]
pub enum Mail {
    Peer { from: MemberId, generation: Generation, stream: u64, words: Box<(LogPoint, PeerMessage)> },
    Snapshot(Box<Shipment>),
    Heartbeat { link: Link, node: NodeId, heartbeat: Box<Heartbeat> },
    Open { link: Link },
    Message { link: Link, message: Box<ToLeader> },
    Question { client: u32, question: u64, attempt: u32, ask: Box<Wish> },
}

/// A snapshot that a member has built.
#[derive(Debug)]
pub struct Built {
    pub meta: SnapshotMeta,
    pub body: Vec<u8>,
}

/// A snapshot on its way, with the message that announces it.
#[derive(Debug)]
pub struct Shipment {
    pub from: MemberId,
    pub from_life: u32,
    pub generation: Generation,
    pub message: Box<RaftMessage>,
    pub meta: SnapshotMeta,
    pub body: Vec<u8>,
}

/// A request of a client or an operator to a member.
#[derive(Clone, Debug, PartialEq)]
pub enum Wish {
    Propose {
        sequence: u64,
        command: Command,
    },
    Read,
    /// Reads one container; with `stale`, whatever this member knows.
    Look {
        name: Arc<str>,
        stale: bool,
    },
    Change(Change),
    Transfer(Option<MemberId>),
}

#[derive(Debug)]
pub enum ToNode {
    /// The driver carries out the newest order about services.
    LoadTables,
    Disk(Box<crate::sim::disks::Done>),
    Probed {
        container: ContainerId,
        epoch: Epoch,
        ask: u64,
        well: bool,
    },
    Wake {
        number: u64,
    },
    /// It may look for a leader again.
    Rested,
    Reply(Box<HeartbeatReply>),
    Accepted {
        link: Link,
    },
    Refused {
        link: Link,
        hint: Option<MemberId>,
    },
    Message {
        link: Link,
        message: Box<ToAgent>,
    },
    JournalSynced {
        sequence: u64,
    },
    Slot(GuardReport),
    Looked {
        ask: u64,
    },
    /// It looks at what it watches.
    Finds,
    Happened {
        container: ContainerId,
        epoch: Epoch,
        what: Box<decide::Happened>,
    },
}

#[derive(Debug)]
pub enum ToGuard {
    Wake {
        number: u64,
    },
    Emptied {
        incarnation: cluster::Incarnation,
    },
    Recorded {
        incarnation: cluster::Incarnation,
    },
    /// The agent, if one runs, checks whether the guard still ticks.
    LookedAt,
    /// Its process was continued while its machine stood still.
    Resumed,
}

#[derive(Clone, Debug)]
pub enum Act {
    Claim {
        container: ContainerId,
        epoch: Epoch,
    },
    Run {
        container: ContainerId,
        epoch: Epoch,
    },
    /// Its tasks end, by a signal or by themselves.
    End {
        container: ContainerId,
        epoch: Epoch,
    },
    /// The container is unmounted and nothing is left. The agent is told if it asked.
    Gone {
        container: ContainerId,
        epoch: Epoch,
        tell: bool,
    },
    Prepared {
        container: ContainerId,
        epoch: Epoch,
    },
    /// The memory of a frozen container is saved and sent, if nothing has failed.
    Dumped {
        container: ContainerId,
        epoch: Epoch,
        attempt: cluster::Revision,
    },
    /// A job is done, if it still runs.
    JobOver {
        container: ContainerId,
        epoch: Epoch,
    },
}

#[derive(Debug)]
pub enum ToClient {
    Answer { question: u64, attempt: u32, answer: Box<Answered> },
    Timeout { question: u64, attempt: u32 },
    Again { question: u64, attempt: u32 },
}

/// An answer on its way to a client.
#[derive(Clone, Debug)]
pub enum Answered {
    Applied { revision: Revision, outcome: cluster::Outcome },
    State { revision: Revision },
    Seen { revision: Revision, view: Option<crate::history::View> },
    Done,
    NotLeader { hint: Option<MemberId> },
    Again,
    Refused(String),
}

impl WorldEvent {
    pub(crate) fn code(&self) -> u64 {
        match self {
            WorldEvent::Action(_) => 1,
            WorldEvent::Sweep => 2,
            WorldEvent::Member { member, .. } => 3 ^ (member.0 << 4),
            WorldEvent::Mail { member, .. } => 4 ^ (member.0 << 4),
            WorldEvent::Node { node, .. } => 5 ^ (node.0 << 4),
            WorldEvent::Guard { node, .. } => 6 ^ (node.0 << 4),
            WorldEvent::Hands { node, .. } => 7 ^ (node.0 << 4),
            WorldEvent::Client { .. } => 8,
            WorldEvent::StartMember { .. } => 9,
            WorldEvent::StartAgent { .. } => 10,
            WorldEvent::StartGuard { .. } => 11,
            WorldEvent::SessionEnds { .. } => 12,
            WorldEvent::Operator => 13,
            WorldEvent::GoesOff { .. } => 16,
            WorldEvent::Booted { .. } => 15,
            WorldEvent::Switch { node, .. } | WorldEvent::SwitchOn { node } => 14 ^ (node.0 << 4),
        }
    }
}
