//! Messages between nodes and members: heartbeats with every voter, and a session with the leader. Used by `replica`
//! and `decide`, and encoded by `proto`. Addresses and secrets belong to the connection. See docs/reference/guarantees.md.

mod disks;
mod san;
mod services;
mod volumes;

use std::sync::Arc;

use crate::command::{Registration, Report};
use crate::model::backup::Repository;
use crate::model::catalogue_and_folders::Folder;
use crate::model::container::{ContainerSpec, OnQuorumLoss};
use crate::model::digest::{StableHash, Stream, added};
use crate::model::disk::DiskFinding;
use crate::model::fence::{FencingClass, Proof};
use crate::model::health::Probing;
use crate::model::ids::{BootId, ContainerId, Epoch, Generation, Incarnation, MemberId, Name, NodeId, Revision};
use crate::model::lease::LeaseTerms;
use crate::model::live::LiveOrder;
use crate::model::network::{Address, Subnet};
use crate::model::report::NodeReport;
use crate::model::service::ServiceFinding;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::model::time::{Moment, Span};

pub use self::disks::{JobOrder, MountOrder, Source, WantedDisk, WatchedDevice};
pub use self::san::{Grant, GrantDelay, LunOrder};
pub use self::services::{Endpoint, Routing, WantedAddress, WantedMember, WantedService};
pub use self::volumes::{Loan, MirrorOrder, WatchedVolume};
pub use crate::model::interface::Interface;

/// Sent to every voter each `terms.heartbeat`. Never enters the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Heartbeat {
    pub generation: Generation,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub boot: BootId,
    pub terms: LeaseTerms,
    pub sequence: u64,
    /// By the agent's own lease clock. Members return it and never interpret it.
    pub sent_at: Moment,
}

/// A voter's answer: the heartbeat, and the membership that the acknowledgement belongs to, unless it refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub member: MemberId,
    pub echo: Heartbeat,
    pub answer: Answer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Acknowledged(Arc<MembershipIdentity>),
    /// Means only that an acknowledgement is missing. The agent tries again after 50 ms, and obeys only the leader's
    /// applied state *(b11)*.
    Refused(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Refusal {
    /// This member does not know the incarnation as current.
    NotCurrent,
    UnknownTerms,
    /// A `Fencing` entry for the incarnation is in the member's durable log, or in the state beneath.
    Fencing,
    OtherGeneration,
    /// It does not vote in the newest membership it knows.
    NotVoter,
}

/// The newest membership in the answering member's log, or in the state beneath it. Only acknowledgements with
/// identical memberships count together *(1)*.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub struct MembershipIdentity {
    pub term: u64,
    pub index: u64,
    /// Ascending.
    pub voters: Arc<[MemberId]>,
    /// The other majority while joint, else empty. Ascending.
    pub outgoing: Arc<[MemberId]>,
    /// Where each voter of either set is reached, by id.
    pub addresses: Arc<[(MemberId, Arc<str>)]>,
    /// [`Site::readdressed`](crate::Site::readdressed), by which an agent knows the newer addresses.
    pub readdressed: Revision,
}

/// From an agent to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToLeader {
    Register(Box<Registration>),
    /// Repeated until the desired set shows that the reports were taken.
    Report {
        incarnation: Incarnation,
        reports: Vec<Report>,
    },
    /// The incarnation is latched and over for good, by a graceful leave or by the guard's record.
    Ended {
        incarnation: Incarnation,
        proof: Proof,
    },
    TermsInForce {
        incarnation: Incarnation,
        terms: LeaseTerms,
    },
    /// The fencing class of the node is no longer the one it registered with.
    ClassChanged {
        incarnation: Incarnation,
        class: FencingClass,
        reason: Arc<str>,
    },
    /// Specs that the agent lacks, and the revision it acted on last.
    Holding {
        incarnation: Incarnation,
        revision: Revision,
        missing: Vec<ContainerId>,
    },
    /// The whole report of the node about itself and everything it watches. Repeated ever more slowly.
    Finds {
        incarnation: Incarnation,
        report: Arc<NodeReport>,
    },
    /// The node's report about each service in which it has a part. Repeated ever more slowly.
    Serves {
        incarnation: Incarnation,
        findings: Vec<(Name, Arc<ServiceFinding>)>,
    },
    /// The node's report about each shared disk of each of its containers. Repeated ever more slowly.
    Disks {
        incarnation: Incarnation,
        findings: Vec<(Name, DiskFinding)>,
    },
    /// The node's reports about mirrors, as far as its orders do not show them yet.
    Mirrors {
        incarnation: Incarnation,
        findings: Vec<crate::MirrorFinding>,
    },
    /// The node's report about one LUN. Repeated, and quickly while it waits for something.
    Lun {
        incarnation: Incarnation,
        report: Arc<crate::LunReport>,
    },
}

/// From the leader to an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToAgent {
    Registered {
        generation: Generation,
        incarnation: Incarnation,
        revision: Revision,
        terms: LeaseTerms,
    },
    /// Ask again after a heartbeat. `current` is the incarnation in the state, for the next compare-and-set.
    NotRegistered {
        current: Incarnation,
        reason: Arc<str>,
    },
    Desired(Arc<DesiredSet>),
    /// In the state this incarnation is over. End everything of it, then register again.
    Void {
        incarnation: Incarnation,
    },
}

/// Everything that the node should have. Complete, but without specs that the agent already holds. An agent ignores a
/// set of another generation or incarnation, or of a lower revision than the newest it has seen *(9)*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredSet {
    pub generation: Generation,
    pub incarnation: Incarnation,
    pub revision: Revision,
    /// The lease terms to switch to.
    pub terms: LeaseTerms,
    /// By container, ascending; complete.
    pub items: Vec<DesiredItem>,
    /// The specs that `items` refer to and that the agent probably lacks.
    pub specs: Vec<(SpecDigest, Arc<WantedSpec>)>,
    pub watch: Arc<Watch>,
    /// The services in which the node has a part, by name; complete.
    pub services: Arc<[WantedService]>,
}

/// Everything that a node must check and report on, whether it uses it or not. Complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watch {
    /// By name, ascending.
    pub storages: Vec<Arc<Storage>>,
    /// Templates with files, to be looked for on every storage. By name, ascending.
    pub templates: Vec<WatchedTemplate>,
    /// By name, ascending.
    pub networks: Vec<WatchedNetwork>,
    /// By the name of their disk, ascending.
    pub devices: Vec<WatchedDevice>,
    /// Addresses of nodes, which systems may not claim. Empty for a node that runs no system with a network.
    pub nodes: Arc<[Address]>,
    /// See [`Watch::takeovers_fence`].
    pub takeovers_fence: bool,
    /// The volumes of this node.
    pub volumes: Vec<WatchedVolume>,
    /// One for each storage of kind san, by name.
    pub luns: Vec<LunOrder>,
    /// Time after which the guard kills paused containers; 0 for the default.
    pub kill_paused_after: Span,
    /// Containers are reported as ready when their probes have passed. Members of groups always are.
    pub reports_ready: bool,
    /// When this changes, the node checks its storages, networks and folders anew, and names it in its report.
    pub recheck: Revision,
    /// By name, ascending.
    pub folders: Arc<[Folder]>,
}

/// The part of a network that is needed to check it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedNetwork {
    pub name: Name,
    pub subnet: Subnet,
    pub mtu: Option<u32>,
    /// The bridge for containers; `None` for a network without containers.
    pub bridge: Option<Arc<str>>,
    /// As in [`Interface`].
    pub vlan: u16,
}

/// The part of a template that is needed to look for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedTemplate {
    pub name: Name,
    pub digest: Arc<str>,
    pub path: Arc<str>,
    pub registered: Revision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub struct SpecDigest(pub u128);

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct DesiredItem {
    pub container: ContainerId,
    pub epoch: Epoch,
    pub on_quorum_loss: OnQuorumLoss,
    pub wanted: Wanted,
    pub spec: SpecDigest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Wanted {
    Run,
    /// Stop, unmount, close the epoch, report.
    Stop,
    /// Get room, template and storage ready for the next epoch, without mounting *(10)*.
    Prepare,
    /// As `Run`, but starts the work on the volume that the spec names, not the container.
    Job,
}

/// Work on a volume, as the node needs to know it.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct AreaJob {
    pub operation: AreaOperation,
    /// The epochs of all snapshots to keep. Other snapshots of this container are leftovers and are removed.
    pub keep: Arc<[Epoch]>,
    /// The volume of the container that is cloned, on a storage of block devices.
    #[added(3)]
    pub source: Option<Loan>,
    /// The snapshot that the replaced area becomes. If it exists, an earlier attempt has done the job.
    #[added(4)]
    pub keeps_as: Option<Epoch>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum AreaOperation {
    /// Copy the area to a snapshot of this epoch.
    Take,
    /// Replace the area by a copy of another container's area, or of one of its snapshots.
    Fill { from: ContainerId, snapshot: Option<Epoch> },
    /// Only remove leftovers.
    Tidy,
    /// Write an archive of the area to its storage.
    Pack { archive: Name },
    /// Replace the area by the content of an archive on its storage.
    Unpack { archive: Name },
    /// Replace the area by the files of a backup, which has `bytes`. With `is_original` a system keeps its host keys
    /// and machine id, whatever its name is now. With `is_copy` it gets its own.
    Retrieve {
        repository: Arc<Repository>,
        backup: Arc<str>,
        bytes: u64,
        #[added(4)]
        is_original: bool,
        #[added(5)]
        is_copy: bool,
    },
    /// Replace the area by that of a container of another cluster.
    Adopt { from: ContainerId },
    /// Replace the area by the root file system in an uploaded archive.
    MoveIn { upload: Name, name: Name },
    /// Start the container with the node's busybox in place of its program.
    Rescue,
}

impl Wanted {
    /// Whether something is to run under that epoch.
    pub fn is_begun(self) -> bool {
        matches!(self, Wanted::Run | Wanted::Job)
    }
}

/// Everything needed to start a container. The leader looks it up, so that the agent needs no state of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedSpec {
    pub container: ContainerId,
    pub spec: Arc<ContainerSpec>,
    pub template: Arc<Template>,
    pub storage: Arc<Storage>,
    /// Application templates over the OS template, the lowest first.
    pub applications: Arc<[Arc<Template>]>,
    /// The probes of the container; `None` if it has none, or if an operator holds it.
    pub health: Option<Arc<Probing>>,
    /// One for each network of the spec, in the same order.
    pub interfaces: Arc<[Interface]>,
    /// Work on its volume, to be done instead of running it.
    pub job: Option<Arc<AreaJob>>,
    /// The node's part in a live migration.
    pub live: Option<Arc<LiveOrder>>,
    /// One for each shared disk of the spec, in the same order.
    pub disks: Arc<[Arc<WantedDisk>]>,
    /// One for each folder of the spec, in the same order.
    pub folders: Arc<[Folder]>,
    pub volume_access: crate::VolumeAccess,
}

/// A container without applications, probes, networks or a job keeps the digest it always had.
impl StableHash for WantedSpec {
    fn feed(&self, stream: &mut Stream) {
        let WantedSpec {
            container,
            spec,
            template,
            storage,
            applications,
            health,
            interfaces,
            job,
            live,
            disks,
            folders,
            volume_access,
        } = self;
        (container, spec, template, storage).feed(stream);
        if !applications.is_empty() {
            applications.feed(stream);
        }
        if let Some(health) = health {
            ("health", health).feed(stream);
        }
        if !interfaces.is_empty() {
            ("networks", interfaces).feed(stream);
        }
        if let Some(job) = job {
            ("job", job).feed(stream);
        }
        added(140, live, stream);
        added(200, disks, stream);
        added(251, folders, stream);
        added(252, volume_access, stream);
    }
}

impl WantedSpec {
    /// Returns program and arguments: the container's own, or those of its uppermost template that has any. `None`
    /// means that it runs an init.
    pub fn command(&self) -> Option<&[Box<str>]> {
        let of_layers = self.layers().rev().map(|template| &template.defaults.command);
        std::iter::once(&self.spec.command).chain(of_layers).find(|command| !command.is_empty()).map(|it| &**it)
    }

    pub fn is_rescue(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.operation == AreaOperation::Rescue)
    }

    /// Returns the time to end after the stop signal. A job has nothing to put in order and gets none.
    pub fn stop_grace(&self) -> Span {
        if self.job.is_some() { Span::ZERO } else { self.spec.stop_grace }
    }

    /// Returns all its templates, the lowest first.
    pub fn layers(&self) -> impl DoubleEndedIterator<Item = &Arc<Template>> {
        std::iter::once(&self.template).chain(self.applications.iter())
    }
}

impl SpecDigest {
    pub fn of(spec: &WantedSpec) -> SpecDigest {
        SpecDigest(crate::model::digest::of(spec))
    }
}
