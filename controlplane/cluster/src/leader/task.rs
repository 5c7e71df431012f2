//! What a loop of the leader asks for, and what it gets back.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::command::Command;
use crate::leader::update_steps::ProgramEnd;
use crate::model::alarm::Alarm;
use crate::model::container::AddressedLink;
use crate::model::dhcp::DhcpGrant;
use crate::model::ids::{BootId, ContainerId, Epoch, MemberId, Name, NodeId, Revision, VolumeId};
use crate::model::names::{Names, Tell};
use crate::model::network::{Address, HardwareAddress};
use crate::model::notification::{Channel, Notification};
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// What a task is about. A subject has one task at a time, and a failure delays only the next task of that subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A loop as a whole, by its name. It fails if its step panics.
    Loop(&'static str),
    Member(MemberId),
    /// A missing copy of a template; with a node if that needs one of its own.
    Template {
        template: Name,
        storage: Name,
        node: Option<NodeId>,
    },
    Cpu(NodeId),
    IdleGroup(Name),
    Lease(ContainerId, HardwareAddress, Address),
    /// A lease that its container no longer needs.
    Release(Address),
    Run(u64),
    Attempt {
        run: u64,
        losses: u32,
    },
    AttemptEnd {
        run: u64,
        losses: u32,
    },
    Schedules,
    /// The definitions on a storage; with a node if the storage is local.
    Definitions(Name, Option<NodeId>),
    /// The step of an update that began at this revision.
    Update(Revision),
    /// An open incident, or with `None` the next one.
    Incident(Option<u64>),
    Delivery(Name),
    DeliveryNote(Name),
    /// The sync or verification of a volume on that storage.
    Mirror(VolumeId, Name),
}

/// An action for the driver. All but a proposal are cancelled when their loop no longer names their subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    Propose(Command),
    AddLearner(MemberId),
    Promote(MemberId),
    HandOverLeadership,
    CopyTemplate {
        template: Name,
        storage: Name,
        node: NodeId,
    },
    MeasureCpu(NodeId),
    Lease(Box<LeaseRequest>),
    /// Gives the order for an attempt, and waits for its end. Unless it `is_new`, the node may have it already.
    Attempt {
        run: u64,
        losses: u32,
        node: NodeId,
        is_new: bool,
    },
    /// Tells the node that the log has the end of an attempt.
    EndAttempt {
        run: u64,
        losses: u32,
        node: NodeId,
    },
    /// Writes the definitions that have a hash, and removes the others.
    WriteDefinitions {
        node: NodeId,
        storage: Name,
        batch: Vec<(ContainerId, Option<u128>)>,
    },
    /// Starts this run of the update program if it is new, and waits some seconds for its end.
    RunProgram {
        node: NodeId,
        run: Revision,
    },
    Reboot {
        node: NodeId,
        boot: BootId,
    },
    /// Sends a message, or without one a ping. A majority must confirm the leader first.
    Deliver {
        channel: Arc<Channel>,
        message: Option<Arc<Notification>>,
        /// A later message waits, so this one is given up if the server refuses its content for good.
        may_skip: bool,
    },
}

/// An exchange with a DHCP server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    pub node: NodeId,
    pub bridge: Arc<str>,
    pub vlan: u16,
    /// Its address is [`Address::PENDING`] if it has none yet.
    pub link: AddressedLink,
    pub purpose: LeasePurpose,
    /// The server that has granted the address.
    pub server: Option<Address>,
    /// The MAC address of that server or its relay.
    pub next_hop: Option<HardwareAddress>,
    /// T2 has passed, so every server may answer.
    pub rebinds: bool,
    /// The container runs on the node, and answers for its address.
    pub is_bound: bool,
    /// An address that a server has given, but that something else in the cluster has.
    pub taken: Option<Address>,
    pub epoch: Epoch,
    pub sent: WallTime,
    pub host_name: Option<Name>,
    /// The frames have the MAC address of the bridge, because the machine that the link's comes from may still run.
    pub from_bridge: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeasePurpose {
    /// Extends the lease, and takes no other address.
    Keep,
    /// Takes another address if the server refuses this one.
    KeepUnlessRefused,
    /// Takes another address if no server extends the lease.
    Acquire,
    Release,
}

#[derive(Clone, Debug)]
pub enum Reply {
    Done,
    Applied(Revision),
    Copied {
        was_there: bool,
    },
    /// The CPU time of each running container since its start.
    Cpu(BTreeMap<(ContainerId, Epoch), Span>),
    Lease(DhcpGrant),
    /// The command that records the end of an attempt.
    Ended(Box<Command>),
    ProgramEnded(ProgramEnd),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The state, the reserve for failovers, a node or a server has said no.
    Refused(String),
    /// No answer has come, so the outcome is unknown.
    Unanswered(String),
}

impl Failure {
    pub fn reason(&self) -> &str {
        let (Failure::Refused(reason) | Failure::Unanswered(reason)) = self;
        reason
    }
}

pub type TaskResult = Result<Reply, Failure>;

/// What the leader knows beside the state. No method blocks or changes anything.
pub trait Observations {
    fn leader(&self) -> MemberId;
    /// Returns the number of entries that `member` lacks; `None` if it is out of reach.
    fn lag(&self, member: MemberId) -> Option<u64>;
    fn wants_to_vote(&self, member: MemberId) -> bool;
    fn is_being_removed(&self, member: MemberId) -> bool;
    /// Whether no member is known to be older than `level`.
    fn all_read(&self, state: &State, level: u32) -> bool;
    fn is_connected(&self, node: NodeId) -> bool;
    fn is_suspect(&self, node: NodeId) -> bool;
    fn alarms(&self, state: &State) -> Vec<Alarm>;

    /// Whether `member` is within reach and lacks few entries. The replica checks this again before a change of voters.
    fn is_current(&self, member: MemberId) -> bool {
        const LAG_MAX: u64 = 64;
        self.lag(member).is_some_and(|lag| lag <= LAG_MAX)
    }
}

/// Words after "the leader cannot".
impl Tell for Subject {
    fn tell(&self, names: &impl Names, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Loop(name) => write!(f, "decide about {name}"),
            Subject::Member(id) => write!(f, "add member {}", names.member_name(*id)),
            Subject::Template { template, storage, .. } => write!(f, "copy template {template} to storage {storage}"),
            Subject::Cpu(node) => write!(f, "measure the CPU use on {}", names.node_name(*node)),
            Subject::IdleGroup(group) => write!(f, "note that group {group} is idle"),
            Subject::Release(address) => write!(f, "release {address}"),
            Subject::Lease(id, ..) => write!(f, "lease an address for {}", names.container_name(*id)),
            Subject::Run(run) | Subject::Attempt { run, .. } | Subject::AttemptEnd { run, .. } => {
                write!(f, "continue run {run}")
            }
            Subject::Mirror(volume, storage) => write!(f, "sync or verify volume {} on storage {storage}", volume.0),
            Subject::Schedules => f.write_str("begin scheduled backups"),
            Subject::Definitions(storage, Some(node)) => {
                write!(f, "write definitions to storage {storage} on {}", names.node_name(*node))
            }
            Subject::Definitions(storage, None) => write!(f, "write definitions to storage {storage}"),
            Subject::Update(_) => f.write_str("continue the update"),
            Subject::Incident(_) => f.write_str("record a notification"),
            Subject::Delivery(target) => write!(f, "notify {target}"),
            Subject::DeliveryNote(target) => write!(f, "record a delivery to {target}"),
        }
    }
}
