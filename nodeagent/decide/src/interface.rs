//! The inputs and effects of an agent. Inputs are messages of the members, facts from the driver, the guard and the journal,
//! and time. Effects are plain values that can be printed. The driver carries them out in order; for one container it must
//! keep that order strictly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::{Heartbeat, HeartbeatReply, MembershipIdentity, ToAgent, ToLeader, WantedSpec, Watch};
use cluster::{
    AgentRun, BootId, ContainerId, End, Epoch, Exit, Generation, Incarnation, MemberId, Moment, Name, NodeFacts,
    NodeId, NodeReport, OnQuorumLoss, PacedProbe, Receiver, Resources, Revision, Span,
};

use crate::journal::Record;

/// Facts about the node that stay the same for the life of its agent.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeId,
    /// The generation that the node was told to serve. The journal may still be of an earlier one.
    pub generation: Generation,
    /// The kernel's id of this boot.
    pub boot: BootId,
    /// A random number that identifies this run of the agent. Never 0.
    pub run: AgentRun,
    /// Runtimes, resources and class of the node. `facts.terms` is replaced by the lease terms in force.
    pub facts: NodeFacts,
    /// A guard was running when the agent started. If none was, the kernel has killed all `stop` and `pause` containers
    /// together with the last guard.
    pub guard_found: bool,
}

/// Something that the agent has to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed. Due at the time of the last `Effect::Wake`, and allowed at any time.
    Tick,
    /// A voter answered a heartbeat.
    Reply(Box<HeartbeatReply>),
    /// A session with the leader is open.
    LeaderConnected {
        member: MemberId,
    },
    LeaderLost,
    FromLeader(ToAgent),
    /// Every record up to `sequence` is on disk.
    JournalDurable {
        sequence: u64,
    },
    /// The content of the guard's slot. Needed at the start and after every change.
    Guard(GuardReport),
    /// The answer to the `Effect::ListWorkloads` of that number.
    Found {
        ask: u64,
        workloads: Vec<Workload>,
    },
    /// Something happened to one epoch of a container.
    Happened {
        container: ContainerId,
        epoch: Epoch,
        what: Happened,
    },
    /// The answer to the `Effect::Probe` of that number.
    Probed {
        container: ContainerId,
        epoch: Epoch,
        ask: u64,
        /// Why the probe failed.
        fault: Option<Arc<str>>,
    },
    /// The answer to a boot probe that has neither passed nor failed.
    StillBooting {
        container: ContainerId,
        epoch: Epoch,
        ask: u64,
    },
    /// The node's runtimes, resources or class have changed. The class is reported at once, the rest with the next registration.
    Facts(Box<NodeFacts>),
    /// Everything found about the node and what it watches. Sent whenever a part of it changes.
    Finds(Arc<NodeReport>),
    /// The storages that have not answered for a moment. Sent whenever they change.
    Stalled(BTreeSet<Name>),
    /// The state of every mirror on this node, and the storages on which writes have been frozen for long. It comes again
    /// every second, and with every change.
    Mirrors {
        findings: Vec<cluster::MirrorFinding>,
        frozen: BTreeSet<Name>,
        /// The epochs with a device that hangs for good, each with that device's storage.
        hung: BTreeMap<(ContainerId, Epoch), Name>,
    },
    /// The state of one LUN on this node. It comes again every second, and with every change.
    Lun(Arc<cluster::LunReport>),
    /// The state of a director or a member that `Effect::Balance` has ordered.
    Balanced {
        service: cluster::ServiceId,
        what: crate::Balanced,
    },
    /// Something happened to a shared disk of one epoch of a container.
    Disk {
        container: ContainerId,
        epoch: Epoch,
        disk: cluster::DiskId,
        what: crate::DiskHappened,
    },
    /// Leave the cluster: stop everything, latch, and report it. There is no way back.
    Leave,
}

/// The result of an order, or an event that no order has caused. "It" is the epoch that `Input::Happened` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// Its claim is written and its first process runs.
    Started,
    /// It did not start. Parts of it may be left.
    StartFailed {
        reason: Arc<str>,
    },
    /// The claim in its volume is newer, belongs to somebody else, or cannot be read.
    ClaimRefused {
        reason: Arc<str>,
    },
    /// Its first process has ended by itself. Other parts may be left.
    Exited {
        exit: Exit,
    },
    /// It is a job, and the job is over.
    JobOver {
        end: End,
    },
    /// Its processes were killed and its guard is gone. Unless its policy is `keep`, this counts as a fault of the
    /// node.
    EndedWithGuard,
    /// It has no processes left, its volume is unmounted, and its network is gone.
    Stopped,
    /// Its tasks are killed and its network is gone. The tasks may still wait in the kernel. The storage refuses their
    /// writes once another epoch has taken the images.
    Abandoned,
    /// A file system that it has mounted takes no more writes.
    FileSystemFailed {
        reason: Arc<str>,
    },
    StopFailed {
        reason: Arc<str>,
    },
    /// Resources, template and storage are ready for it. Its volume is not mounted *(10)*.
    Prepared,
    CannotPrepare {
        reason: Arc<str>,
    },
    /// As `Prepared`, and this node waits for the memory of that attempt.
    Receiving {
        attempt: Revision,
        receiver: Receiver,
    },
    /// It is frozen, and the target has confirmed its memory. It stays frozen until `Stop` or `Resume`.
    Sent {
        attempt: Revision,
    },
    /// This node's part of the attempt has failed, and the container runs on. With `refused`, another attempt would fail
    /// alike.
    NotLive {
        attempt: Revision,
        reason: Arc<str>,
        refused: bool,
    },
    /// It was to begin with saved memory, and none of its processes has run or ever will. Parts of it may be left.
    NotResumed {
        reason: Arc<str>,
    },
    /// It was not started, because its volume must exist and does not.
    VolumeMissing {
        reason: Arc<str>,
    },
}

/// One epoch of a container, as cgroups and the mount table show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    pub container: ContainerId,
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    /// The policy of the cgroup that it is in.
    pub policy: OnQuorumLoss,
    pub shape: Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// Its first process lives.
    Alive,
    /// Some processes or a mount are left, without the first process.
    Remains,
}

/// The guard's slot, with the state of the newest incarnation in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuardReport {
    /// 0 if no incarnation was opened since this boot.
    pub incarnation: Incarnation,
    /// The end of the incarnation's lease. `None` before its first lease.
    pub deadline: Option<Moment>,
    /// The length of the lease in force, L: the slot accepts no deadline further away.
    pub lease: Span,
    /// The kill time in force, K: the time that killing may take after the deadline.
    pub kill: Span,
    /// The incarnation is latched. The slot accepts no deadline for it any more.
    pub latched: bool,
    /// The guard has recorded on disk that nothing is left in the incarnation's `stop` group, and that `pause` containers
    /// are frozen.
    pub ended: bool,
    /// A guard is watching the slot.
    pub alive: bool,
    /// The guard can freeze containers.
    pub can_pause: bool,
    pub pause: PauseState,
    /// The newest incarnation for which an `Effect::Thaw` was carried out.
    pub thaw_wanted: Incarnation,
}

/// The state of all containers of policy `pause`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PauseState {
    /// There are none, or all have been killed.
    #[default]
    Nothing,
    /// They may run under the lease of this incarnation.
    Runs(Incarnation),
    Frozen {
        since: Moment,
    },
}

/// An order from the agent to its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Heartbeat {
        to: Audience,
        heartbeat: Heartbeat,
    },
    /// The newest membership. From now on heartbeats go to its voters.
    Membership(Arc<MembershipIdentity>),
    ToLeader(ToLeader),
    /// Find the leader and connect. Repeated while there is no session.
    SeekLeader,
    /// Append a record, then send `Input::JournalDurable`. Sequence numbers rise by one.
    Journal {
        sequence: u64,
        record: Record,
    },
    /// Write a deadline to the guard's slot. `None` opens the incarnation there: it has no lease yet and runs nothing.
    Deadline {
        incarnation: Incarnation,
        at: Option<Moment>,
    },
    /// Write to the guard's slot how far away a deadline may be, and how long killing may take.
    GuardTerms {
        lease: Span,
        kill: Span,
    },
    /// Latch the incarnation in the guard's slot, and open it there if it is missing. The guard ends its `stop` group and
    /// records that.
    Latch {
        incarnation: Incarnation,
    },
    /// Kill every container of policy `pause` but those `spared`, and the programs that work for the killed ones. Do
    /// not wait for their end. Ignore this order after a `Thaw` for a later incarnation. It overtakes orders that hang.
    KillPaused {
        incarnation: Incarnation,
        spared: Arc<[(ContainerId, Epoch)]>,
    },
    /// As `KillPaused`, and remove the interfaces of the killed. Then let the guard run `pause` containers under the lease
    /// of `incarnation`, and announce the addresses of those spared.
    Thaw {
        incarnation: Incarnation,
        spared: Arc<[(ContainerId, Epoch)]>,
    },
    /// Read cgroups and mount table, then send `Input::Found`. Before the first listing of an agent, empty the `starters`
    /// group of every incarnation.
    ListWorkloads {
        ask: u64,
    },
    /// Claim, mount and start. Ends in `Started`, `StartFailed` or `ClaimRefused`. A spec with a job starts that job instead,
    /// which ends with `JobOver`. A spec with saved memory resumes that, and may also end in `NotResumed`.
    Start {
        container: ContainerId,
        epoch: Epoch,
        incarnation: Incarnation,
        policy: OnQuorumLoss,
        spec: Arc<WantedSpec>,
    },
    /// Signal, kill after `grace`, wait until the group is empty, unmount. Ends in `Stopped` or `StopFailed`. Also
    /// cleans up after an epoch that has ended already. A second order may shorten the grace. A frozen container is
    /// thawed only if there is a grace.
    Stop {
        container: ContainerId,
        epoch: Epoch,
        grace: Span,
    },
    /// Kill an epoch that is being stopped, and do not wait for its tasks and mounts. Ends in `Abandoned`. Carry this
    /// out only if the epoch uses a storage in `lost`, and every storage that it writes to is fenced or local. This
    /// order overtakes orders that hang.
    Abandon {
        container: ContainerId,
        epoch: Epoch,
        lost: Arc<BTreeSet<Name>>,
    },
    /// Change the limits of that epoch while it runs. The new limits may equal the current ones.
    Resize {
        container: ContainerId,
        epoch: Epoch,
        resources: Resources,
    },
    /// Get ready to take over the container from `epoch` in a handover. Never mounts its volume *(10)*.
    Prepare {
        container: ContainerId,
        epoch: Epoch,
        spec: Arc<WantedSpec>,
    },
    /// Freeze the container and send its memory. Ends in `Sent`, `NotLive` or `Exited`. If the agent ends before a `Stop`
    /// has killed the container, it runs on.
    Depart {
        container: ContainerId,
        epoch: Epoch,
        attempt: Revision,
        receiver: Receiver,
        pause_max: Span,
        /// Time for which memory may be sent before the freeze.
        pre_copy_max: Span,
    },
    /// Let the container run on after `Sent`, and discard its saved memory.
    Resume {
        container: ContainerId,
        epoch: Epoch,
    },
    /// The handover was cancelled. Undo `Prepare`.
    Unprepare {
        container: ContainerId,
        epoch: Epoch,
    },
    /// Probe the health of that epoch, and send `Input::Probed` at the latest when the probe's time is up. A probe leaves
    /// nothing running, and none begins in a container that is being stopped.
    Probe {
        container: ContainerId,
        epoch: Epoch,
        ask: u64,
        probe: PacedProbe,
    },
    /// Watch this and nothing else. Send `Input::Finds` with all findings whenever they change.
    Watch(Arc<Watch>),
    /// Direct these addresses and serve these members, and no others. Send `Input::Balanced` about each.
    Balance(Arc<crate::Balancing>),
    /// Take a step with a shared disk of that epoch, and send `Input::Disk`. No such order follows the `Stop` of the
    /// epoch. That stop ends in `Stopped` only when all disks of the epoch are released.
    Disk {
        container: ContainerId,
        epoch: Epoch,
        disk: Arc<cluster::agent::WantedDisk>,
        step: crate::DiskStep,
    },
    /// The node leaves, and its copies of mirrors enter this stage.
    Mirrors(crate::mirror::Stage),
    /// The node has left. The agent may exit once its devices are down.
    Farewell,
    /// Send `Tick` at this time. Replaces the last `Wake`.
    Wake {
        at: Moment,
    },
    /// Write a line to the log.
    Say(String),
    /// Write a line about an epoch to the log. The driver puts the container's name before it.
    SayAbout {
        container: ContainerId,
        epoch: Epoch,
        text: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// All voters of the newest membership, including the outgoing ones of a joint membership. Until a membership is
    /// known, all known members.
    Voters,
    Member(MemberId),
}
