//! Describes as data what is done to a cluster from outside: faults, and the requests of operators and clients. A plan
//! is a layout and a schedule of deeds. Each deed is harmless where it does not fit, so any part of a schedule can be
//! left out without changing the meaning of the rest. `swarm` chooses the deeds of a seed, and the world carries them
//! out.

use std::sync::Arc;

use cluster::{OnQuorumLoss, Profile, Role};
use serde::{Deserialize, Serialize};

use crate::sim::clock::SimTime;
use crate::sim::disk::Speed;
use crate::sim::jobs::Chore;
use crate::sim::moves::Criu;
use crate::sim::net::{Site, Weather};

/// One machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub member: bool,
    pub node: Option<Role>,
    /// How much faster than the true time its lease clock runs, in parts per million; within ±ε.
    pub rate_ppm: i64,
}

/// The start of a run. Machine `k` of the list is `Site(k + 1)`; its node is n(k+1), its member m(k+1).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Layout {
    pub machines: Vec<Machine>,
    pub profile: Profile,
    pub weather: Weather,
    pub disk: Speed,
    pub snapshot_every: u64,
    /// Settings that are short in short runs, in milliseconds.
    pub boot_grace_ms: u64,
    pub brake_quiet_ms: u64,
    pub clients: u32,
    /// Number of ticks between two wake-ups of a member, 1 or more: a busy machine is late.
    pub tick_stretch: u64,
    /// Every node has a power switch that the members can use (class F3).
    pub power_switch: bool,
}

/// Points in its work at which a member may die.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrashPoint {
    BeforePersist,
    AfterPersist,
    /// Before it sends to another member.
    BeforeSend,
    BeforeApplied,
    /// Before it answers a node or a client.
    BeforeAnswer,
}

/// Points in its work at which an agent may die.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentPoint {
    BeforePersist,
    AfterPersist,
    /// Before it sends to the leader.
    BeforeWord,
    BeforeStart,
    BeforeStop,
}

impl AgentPoint {
    pub const ALL: [AgentPoint; 5] = [
        AgentPoint::BeforePersist,
        AgentPoint::AfterPersist,
        AgentPoint::BeforeWord,
        AgentPoint::BeforeStart,
        AgentPoint::BeforeStop,
    ];
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    PowerOff(Site),
    PowerOn(Site),
    /// Everything on the machine stands still while its clocks go on.
    Freeze(Site),
    /// The same, but the monotonic clock does not count the time.
    Suspend(Site),
    /// The same, but no clock counts the time, as when a hypervisor pauses the machine. Class F1 promises nothing about
    /// that.
    StopClock(Site),
    Thaw(Site),
    /// The wall clock jumps by this many milliseconds.
    Wall {
        at: Site,
        ms: i64,
    },
    /// Nothing gets from the first machine to the second.
    Cut(Site, Site),
    Mend(Site, Site),
    /// Nothing gets to the machine or from it.
    Isolate(Site),
    Rejoin(Site),
    /// Messages in this direction take this much longer.
    Slow(Site, Site, u64),
    /// All streams of the machine break. New ones work.
    ResetStreams(Site),
    Weather(Weather),

    /// Kills the member. Its supervisor starts it again after `down`.
    KillMember {
        at: Site,
        down: u64,
    },
    /// The member dies when it reaches this point for the `after`-th time, together with the machine's power if
    /// `power`.
    CrashMember {
        at: Site,
        point: CrashPoint,
        after: u32,
        power: bool,
    },
    PauseMember(Site),
    ResumeMember(Site),
    KillAgent {
        at: Site,
        down: u64,
    },
    /// The agent dies when it reaches this point for the `after`-th time. Its supervisor starts it again after `down`.
    CrashAgent {
        at: Site,
        point: AgentPoint,
        after: u32,
        down: u64,
    },
    PauseAgent(Site),
    ResumeAgent(Site),
    /// Stops the guard so that no signal resumes it.
    PauseGuard(Site),
    ResumeGuard(Site),
    KillGuard {
        at: Site,
        down: u64,
    },
    /// Kills agent and guard together. The kernel ends what must not outlive them.
    KillNode {
        at: Site,
        down: u64,
    },

    StallDisk {
        at: Site,
        length: u64,
    },
    FailSync(Site),
    /// The disk is full for a while.
    FullDisk {
        at: Site,
        length: u64,
    },
    /// For a while snapshots from this member break off midway, or arrive with one bit flipped.
    BreakSnapshots {
        at: Site,
        length: u64,
    },
    /// The member's folder is empty at its next start, under the same id.
    WipeDisk(Site),
    /// One stored bit flips. The member notices at its next start.
    RotDisk {
        at: Site,
        place: u64,
    },

    /// Changes the rate of the lease clock, within ±ε.
    Rate {
        at: Site,
        ppm: i64,
    },
    /// For a while the machine's runtime takes this long for every stop, and every start fails.
    SlowStops {
        at: Site,
        length: u64,
        stop: u64,
    },
    FailStarts {
        at: Site,
        length: u64,
    },
    /// No storage answers on this machine for a while.
    LoseStorage {
        at: Site,
        length: u64,
    },
    /// For a while the storage accepts what this machine writes, reports it as durable, and keeps nothing.
    ForgetWrites {
        at: Site,
        length: u64,
    },
    /// The machine has no network for containers for a while.
    LoseNetwork {
        at: Site,
        length: u64,
    },
    /// No kill works on the machine for a while, because tasks wait in the kernel.
    HangKills {
        at: Site,
        length: u64,
    },
    /// The runtime reports starts as failed that succeeded.
    LyingStarts {
        at: Site,
        length: u64,
    },
    /// The machine has CRIU from now on, which behaves like this.
    Criu(Site, Criu),
    /// The storage refuses the late writes of this machine from now on.
    RefuseLateWrites(Site),
    /// The first task of some container there ends by itself.
    Exit {
        at: Site,
        code: i32,
    },

    TransferLeader(Option<Site>),
    AddMember(Site),
    RemoveMember(Site),
    /// Leaves in good order: everything stops, the incarnation is latched, the agent says so and ends. It returns with
    /// the next power-on.
    Leave(Site),
    /// The machine runs `poweroff` or `reboot`.
    OsShutdown(Site, cluster::PowerAction),
    /// Removes the node there from the cluster.
    RemoveNode(Site),
    /// Makes its machine serve as a new node.
    JoinNode(Site),
    /// Confirms, as an operator who has looked, that the machine is off. Only used where it is.
    ConfirmDown(Site),
    /// Delivers the first desired set of its incarnation once more.
    Replay(Site),
    /// A machine made from a copy of this node's disk speaks to the members, once.
    Clone(Site),
    /// The node's last registration and farewell reach the leader once more.
    Echo(Site),
    /// The member there survives and begins a new generation, or is read together with the survivor.
    Recover {
        at: Site,
        with: Vec<Site>,
    },
    /// Tells the node to serve the newest generation.
    Cross(Site),
    Trouble(crate::sim::programs::Trouble),
    /// The cluster must be at rest, and unharmed by the deeds since the last such moment.
    Judge,
    Ask {
        client: u32,
        ask: Ask,
    },
}

/// Requests of clients. They name containers and nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Create {
        name: Arc<str>,
        memory_mib: u64,
        policy: OnQuorumLoss,
        preferred: Option<Site>,
    },
    Start(Arc<str>),
    Stop(Arc<str>),
    Delete(Arc<str>),
    Restart(Arc<str>),
    Move {
        name: Arc<str>,
        to: Option<Site>,
    },
    Annotate {
        name: Arc<str>,
        key: Arc<str>,
        value: Arc<str>,
    },
    /// Sets the policy for a lost majority, from the next epoch on.
    SetPolicy {
        name: Arc<str>,
        policy: OnQuorumLoss,
    },
    /// Budgets and holds.
    Care {
        name: Arc<str>,
        care: Care,
    },
    /// Gives the container this much memory: creates it if it is missing, else changes it, at its next start or at
    /// once.
    Apply {
        name: Arc<str>,
        memory_mib: u64,
        restart: bool,
    },
    /// Work on its volume.
    Job {
        name: Arc<str>,
        chore: Chore,
    },
    Cordon(Site),
    Uncordon(Site),
    Drain(Site),
    Planned(crate::sim::drains_and_groups::Planned),
    Maintain(Site),
    Return(Site),
    /// Fences a node on an operator's order, even if it is well.
    Fence(Site),
    SetRole(Site, Role),
    SetProfile(Profile),
    ReleaseBrake,
    PreferLive,
    Rebalance,
    /// Lets the cluster make six moves an hour by itself.
    AllowRebalancing,
    /// Adds `lan`, where containers named `lan-…` have an address.
    AddNetwork,
    /// Adds `web` in `lan`, whose members are the containers named `lan-web-…`.
    AddService,
    Disk(crate::sim::disks::AboutDisk),
    Externals(crate::sim::externals::ExternalsAsk),
    Read,
    /// Reads one container through any member; with `stale`, whatever that member knows.
    Look {
        name: Arc<str>,
        stale: bool,
    },
}

/// Orders that operators give about a container that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Care {
    Forgive,
    Hold,
    Unhold,
    FailOver,
}

impl Ask {
    /// Returns the container that the request is about.
    pub fn name(&self) -> Option<&Arc<str>> {
        match self {
            Ask::Create { name, .. }
            | Ask::Planned(crate::sim::drains_and_groups::Planned::AddMember { name, .. })
            | Ask::Start(name)
            | Ask::Stop(name)
            | Ask::Delete(name)
            | Ask::Restart(name)
            | Ask::Move { name, .. }
            | Ask::Annotate { name, .. }
            | Ask::SetPolicy { name, .. }
            | Ask::Care { name, .. }
            | Ask::Apply { name, .. }
            | Ask::Job { name, .. }
            | Ask::Look { name, .. } => Some(name),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timed {
    pub at: SimTime,
    pub action: Action,
}

/// A whole run as data.
#[derive(Clone, Debug, PartialEq)]
pub struct RunPlan {
    pub seed: u64,
    pub layout: Layout,
    /// Sorted by time.
    pub schedule: Vec<Timed>,
    /// End of the faults. Then everything is repaired and the cluster must recover.
    pub faults_until: SimTime,
}

impl Layout {
    pub fn sites(&self) -> impl Iterator<Item = Site> + use<> {
        (1..=self.machines.len() as u32).map(Site)
    }

    pub fn members(&self) -> Vec<Site> {
        self.sites().filter(|site| self.machines[site.0 as usize - 1].member).collect()
    }

    pub fn nodes(&self) -> Vec<Site> {
        self.sites().filter(|site| self.machines[site.0 as usize - 1].node.is_some()).collect()
    }
}

impl Action {
    /// Returns all lengths of time in the deed, so that shrinking can shorten them.
    pub fn lengths(&mut self) -> Vec<&mut u64> {
        match self {
            Action::Slow(_, _, length)
            | Action::KillMember { down: length, .. }
            | Action::KillAgent { down: length, .. }
            | Action::KillGuard { down: length, .. }
            | Action::KillNode { down: length, .. }
            | Action::StallDisk { length, .. }
            | Action::FailStarts { length, .. }
            | Action::LoseStorage { length, .. }
            | Action::ForgetWrites { length, .. }
            | Action::LoseNetwork { length, .. }
            | Action::LyingStarts { length, .. }
            | Action::FullDisk { length, .. }
            | Action::BreakSnapshots { length, .. }
            | Action::HangKills { length, .. } => vec![length],
            Action::SlowStops { length, stop, .. } => vec![length, stop],
            _ => Vec::new(),
        }
    }

    /// Returns whether the deed breaks something. Such deeds are left out after the repair.
    pub(crate) fn breaks(&self) -> bool {
        !matches!(
            self,
            Action::PowerOn(_)
                | Action::Thaw(_)
                | Action::Mend(..)
                | Action::Rejoin(_)
                | Action::ResumeMember(_)
                | Action::ResumeAgent(_)
                | Action::ResumeGuard(_)
                | Action::AddMember(_)
        )
    }
}
