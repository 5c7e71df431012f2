//! The commands of the replicated log. `apply` carries each out completely, or refuses it without a trace.
//! A new variant also needs an arm in `apply`, a feature level, a field in `log.proto` and frozen bytes in
//! `proto/tests/border`.

mod backups;
mod services;
mod disks;
mod notifications;
mod mirrors;
mod san;
mod outcome;
mod refusal_text;
mod drains_and_groups;
mod levels;
pub mod reduced;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::level::Level;
use crate::model::access::{AccountRole, AccountToken, Authorities, JoinRequest, JoinToken};
use crate::model::container::{ContainerSpec, Desired, Observed, OnQuorumLoss};
use crate::model::decision::Decision;
use crate::model::digest::StableHash;
use crate::model::fence::{FenceCause, FencingClass, Proof};
use crate::model::health::Probe;
use crate::model::ids::{
    AgentRun, BootId, ContainerId, Epoch, Incarnation, MemberId, Name, NodeId, RequestId, Revision, SecretHash,
};
use crate::model::job::Job;
use crate::model::lease::LeaseTerms;
use crate::model::live::{MoveMethod, Receiver};
use crate::model::network::NetworkPlan;
use crate::model::node::{NodeFacts, Role};
use crate::model::reason::StoredReason;
use crate::model::report::NodeReport;
use crate::model::resources::Resources;
use crate::model::storage::StorageKind;
use crate::model::template::{TemplateDefaults, TemplateKind};
use crate::model::time::{Span, WallTime};

pub use crate::model::health::HealthSettingsChange;
pub use crate::model::settings::SettingsChange;
pub use backups::{BackupCommand, Correction, Creation, RunEnd};
pub use disks::DiskCommand;
pub use drains_and_groups::{GroupCommand, WorkCommand};
pub use mirrors::MirrorCommand;
pub use notifications::NotificationCommand;
pub use outcome::{Applied, Done, Kind, Outcome, Rejected};
pub use refusal_text::RefusalText;
pub(crate) use refusal_text::{about_time, reworded};
pub use san::SanCommand;
pub use services::ServiceCommand;

/// One normal entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The cluster's time on the leader that proposed it. In the state time never goes back.
    pub at: WallTime,
    /// Remembered with the outcome, so that a repeated request has no second effect.
    pub request: Option<RequestId>,
    /// The account that asked for it, or `root@MEMBER`; `None` if nobody did or if nobody knows.
    pub actor: Option<Arc<str>>,
    pub command: Command,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A new leader's first entry; changes nothing.
    Settle,

    // Members. Raft's configuration entries change who votes.
    AddMember {
        name: Name,
        peer_address: Arc<str>,
        api_address: Arc<str>,
        secret: SecretHash,
    },
    /// Removes a member that is no longer in the configuration. Its id is never used again.
    RemoveMember {
        member: MemberId,
    },
    UpdateSettings {
        settings: Box<SettingsChange>,
    },

    // Accounts, tokens and authorities.
    /// Changes the role of an account. One that does not exist is created with `token`.
    SetAccount {
        name: Name,
        role: AccountRole,
        token: AccountToken,
    },
    RemoveAccount {
        name: Name,
    },
    AddToken {
        account: Name,
        token: AccountToken,
        replaces: Option<SecretHash>,
    },
    RemoveToken {
        account: Name,
        secret: SecretHash,
    },
    AddJoinToken(JoinToken),
    RemoveJoinToken {
        secret: SecretHash,
    },
    SetAuthorities(Authorities),
    Oidc(crate::OidcCommand),
    /// Admits a machine with a join token, as a member, a node, or both.
    Join(Box<JoinRequest>),

    TripBrake {
        silent: u32,
        of: u32,
    },
    ReleaseBrake,
    /// Every member reads this feature level, so its rules hold from the next entry on.
    RaiseLevel {
        level: u32,
    },

    // Nodes.
    JoinNode {
        name: Name,
        role: Role,
        labels: BTreeMap<String, String>,
        failure_domain: Arc<str>,
        secret: SecretHash,
        is_never_paused: bool,
    },
    RegisterNode(Box<Registration>),
    /// An admin confirms that no hypervisor ever pauses these machines, or takes that back.
    SetNeverPaused {
        nodes: Vec<NodeId>,
        is_never_paused: bool,
    },
    SetNodeRole {
        node: NodeId,
        role: Role,
    },
    SetNodeIntent {
        node: NodeId,
        intent: IntentOrder,
    },
    /// The node uses these lease terms now, guard included.
    AcknowledgeTerms {
        node: NodeId,
        incarnation: Incarnation,
        terms: LeaseTerms,
    },
    /// The fencing class of the node has changed since it registered.
    NoteNodeClass {
        node: NodeId,
        incarnation: Incarnation,
        class: FencingClass,
        reason: Arc<str>,
    },
    /// Replaces the node's report about itself and its surroundings.
    ReportNode {
        node: NodeId,
        incarnation: Incarnation,
        report: Arc<NodeReport>,
    },
    BeginFencing {
        node: NodeId,
        incarnation: Incarnation,
        cause: FenceCause,
    },
    RecordFenced {
        node: NodeId,
        incarnation: Incarnation,
        proof: Proof,
    },
    RemoveNode {
        node: NodeId,
    },

    // Containers.
    CreateContainer {
        spec: Arc<ContainerSpec>,
        annotations: Arc<BTreeMap<String, String>>,
        desired: Desired,
    },
    /// Creates the container, or changes the existing one of that name. What needs a start takes effect with the next
    /// epoch.
    ApplyContainer {
        spec: Arc<ContainerSpec>,
        annotations: Arc<BTreeMap<String, String>>,
        /// For a new container. An existing one is neither started nor stopped.
        desired: Desired,
        change: ChangeOfSpec,
        /// Refused if the container has changed after this revision. 0 means that there must be none of that name.
        if_revision: Option<Revision>,
    },
    SetDesired {
        container: ContainerId,
        desired: Desired,
    },
    RestartContainer {
        container: ContainerId,
    },
    /// Moves it to `target`, or to the best other node.
    MoveContainer {
        container: ContainerId,
        target: Option<NodeId>,
    },
    /// The same, by this method only.
    MoveBy {
        container: ContainerId,
        target: Option<NodeId>,
        method: MoveMethod,
    },
    /// `None` removes the key.
    AnnotateContainer {
        container: ContainerId,
        changes: BTreeMap<String, Option<String>>,
        if_revision: Option<Revision>,
    },
    /// The conditions of its group's members follow. A running container gets the host name with its next epoch.
    RenameContainer {
        container: ContainerId,
        name: Name,
    },
    /// DHCP has given `address` to the interface with that MAC address. A container that ran with another is restarted.
    LeaseAddress {
        container: ContainerId,
        hardware: crate::HardwareAddress,
        address: crate::Address,
    },
    Network(crate::NetworkCommand),
    /// Takes effect with the next epoch; the current one keeps its policy *(7, a4)*.
    SetOnQuorumLoss {
        container: ContainerId,
        on_quorum_loss: OnQuorumLoss,
    },
    Assign {
        container: ContainerId,
        after: Epoch,
        node: NodeId,
        incarnation: Incarnation,
        decision: Box<Decision>,
    },
    /// Records a decision that found no node. Once per reason.
    RecordUnplaceable {
        container: ContainerId,
        decision: Box<Decision>,
    },
    /// Stops restarting it, because its budget is spent.
    HoldContainer {
        container: ContainerId,
        after: Epoch,
        reason: Arc<str>,
    },
    BeginHandover {
        container: ContainerId,
        epoch: Epoch,
        target: NodeId,
        decision: Box<Decision>,
    },
    /// From here on no node runs it, and the handover cannot be aborted.
    BeginHandoff {
        container: ContainerId,
        epoch: Epoch,
    },
    AbortHandover {
        container: ContainerId,
        epoch: Epoch,
        reason: StoredReason,
    },
    /// The handover budget is spent, and the source may not be fenced for it.
    BlockHandover {
        container: ContainerId,
        epoch: Epoch,
    },
    ReportStatus {
        node: NodeId,
        incarnation: Incarnation,
        reports: Vec<Report>,
    },

    // Registered objects.
    RegisterTemplate {
        name: Name,
        version: Arc<str>,
        digest: Arc<str>,
        kind: TemplateKind,
        path: Arc<str>,
        /// Size of all files; 0 if unknown.
        bytes: u64,
        defaults: Arc<TemplateDefaults>,
        /// As in [`Template`](crate::model::template::Template).
        origin: Arc<str>,
        architecture: Arc<str>,
    },
    RemoveTemplate {
        name: Name,
    },
    /// The result of copying a template to a storage, which the leader had started.
    NoteTemplateBrought(Box<Brought>),
    RegisterStorage {
        name: Name,
        kind: StorageKind,
    },
    /// Changes the settings that are given. With `kind`, it first registers a storage that is missing.
    ConfigureStorage {
        name: Name,
        kind: Option<StorageKind>,
        settings: crate::StorageSettings,
    },
    RemoveStorage {
        name: Name,
    },
    RegisterNetwork {
        name: Name,
        plan: Arc<NetworkPlan>,
    },
    RemoveNetwork {
        name: Name,
    },
    /// Changes the catalogue or a folder.
    Externals(crate::ExternalsCommand),
    Power(crate::PowerCommand),
    Site(crate::SiteCommand),
    Repair(crate::RepairCommand),
    /// Changes a balanced service.
    Service {
        service: Name,
        command: crate::command::ServiceCommand,
    },
    /// Changes a shared disk or its reservations.
    Disk {
        disk: Name,
        command: crate::command::DiskCommand,
    },
    /// Changes a notification target or an incident.
    Notification(crate::command::NotificationCommand),
    /// Changes a backup target or a run.
    Backup(crate::command::BackupCommand),
    /// Changes the copies of a mirrored volume.
    Mirror {
        volume: crate::VolumeId,
        storage: Name,
        command: crate::command::MirrorCommand,
    },
    /// Changes the keys and volumes of a LUN.
    San(SanCommand),

    // Failures and budgets.
    /// Forgives its failures. A container that was held for them is started again.
    ResetBudget {
        container: ContainerId,
    },
    /// Only nodes that failed to start it are left, and the wait is over: they may be tried again.
    TryAgain {
        container: ContainerId,
    },
    /// As `TryAgain`, and the next wait is longer.
    RetryStart {
        container: ContainerId,
    },
    /// `node` had lost something that the container needs, so its recent failures there do not count. It waits to be
    /// started again, or is leaving that node.
    Excuse {
        container: ContainerId,
        node: NodeId,
    },
    /// From now on no failure starts it again, on any node, until an operator ends the hold.
    Hold {
        container: ContainerId,
        reason: Arc<str>,
    },
    Unhold {
        container: ContainerId,
    },
    /// Moves it as after a failure: its home stays the same, and no delay applies.
    FailOver {
        container: ContainerId,
        target: Option<NodeId>,
    },
    /// Takes effect at once, for the current epoch too.
    SetHealth {
        container: ContainerId,
        change: HealthChange,
    },
    /// Takes effect at once, for the current epoch too.
    SetResources {
        container: ContainerId,
        resources: Resources,
    },

    // Planned work on nodes, and resource groups.
    Work(WorkCommand),
    Group(GroupCommand),
    Rebalance(crate::RebalanceCommand),
    Update(crate::UpdateCommand),

    // Volumes.
    /// Starts work on the area of a stopped container, which cannot be started before that is over.
    BeginJob {
        container: ContainerId,
        job: Job,
    },
    /// Creates a stopped container with the spec and the data of `source`, or with the data of one of its snapshots.
    CloneContainer {
        source: ContainerId,
        snapshot: Option<Name>,
        name: Name,
    },
    /// Creates a stopped container with the data of an archive on its storage.
    ImportContainer {
        spec: Arc<ContainerSpec>,
        annotations: Arc<BTreeMap<String, String>>,
        archive: Name,
    },
    /// Creates a stopped container with the data of an upload: see [`Job::MoveIn`].
    MoveIn {
        spec: Arc<ContainerSpec>,
        annotations: Arc<BTreeMap<String, String>>,
        node: NodeId,
        upload: Name,
    },
}

/// Names the incarnation that it ends, so that a late duplicate changes nothing *(3)*.
#[derive(Clone, Debug, PartialEq, Eq, Level)]
#[first_level(node, ends, boot, empty, run)]
pub struct Registration {
    pub node: NodeId,
    /// The incarnation that this registration ends; 0 for the first registration.
    pub ends: Incarnation,
    pub boot: BootId,
    /// The machine has not rebooted, and nothing of the old incarnation is left. Read under the lock of the agent's
    /// journal *(b10)*.
    pub empty: bool,
    #[level(inside)]
    pub facts: NodeFacts,
    /// The run of the agent that asks. It repeats the request until it gets the answer, which is then the same: a lost
    /// answer costs no incarnation.
    pub run: AgentRun,
    /// The epochs that the guard has frozen and that can run on. It has recorded the end of everything else of policies
    /// `stop` and `pause`.
    #[level(PAUSES)]
    pub paused: Arc<[(ContainerId, Epoch)]>,
    #[level(PAUSES)]
    pub paused_for: Span,
}

/// A change of probes; what is `None` stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Level)]
#[first_level(grace, failures)]
pub struct HealthChange {
    #[level(inside)]
    pub probes: Option<Arc<[Probe]>>,
    pub grace: Option<Span>,
    pub failures: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum IntentOrder {
    Cordon,
    Uncordon,
    Drain,
    Maintenance,
    /// Back from drain or maintenance.
    Return,
}

/// When a running container takes over changes that need a start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum ChangeOfSpec {
    /// At its next start, for whatever reason.
    #[default]
    AtNextStart,
    /// At once: it is restarted.
    ByRestart,
}

/// `node` was asked to copy a template to a storage that lacked it. `fault` says why it could not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brought {
    pub template: Name,
    pub storage: Name,
    pub node: NodeId,
    pub fault: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Level)]
#[first_level(container, epoch)]
pub struct Report {
    pub container: ContainerId,
    pub epoch: Epoch,
    #[level(inside)]
    pub what: Reported,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported {
    Observed(Observed),
    /// It runs, but its probes fail. Before that they had passed for `ready_for`, or never failed if that is the
    /// longest span. A later `Running` ends this.
    Unready {
        fault: Arc<str>,
        ready_for: Span,
    },
    /// It runs, and all its probes pass.
    Ready,
    /// The same for probes that began after a [recheck](crate::Assignment::recheck).
    Rechecked {
        after: Revision,
    },
    /// From the target of a handover: room, template and storage are there; the volume is not mounted *(10)*.
    Prepared,
    /// From the target of a handover: it cannot take the container.
    CannotPrepare {
        reason: Arc<str>,
    },
    /// From the target of a live migration: as `Prepared`, and it waits for the memory.
    Receiving {
        attempt: Revision,
        receiver: Receiver,
    },
    /// From either node of a live migration: the attempt has failed, and the container runs on. With `refused`, another
    /// attempt would fail alike.
    NotLive {
        attempt: Revision,
        reason: Arc<str>,
        refused: bool,
    },
    /// From the source of a rehearsal: the target had the memory after `took`, and the container runs on.
    Rehearsed {
        attempt: Revision,
        took: Span,
    },
}

impl Reported {
    /// Returns the report that all probes have passed since `recheck`.
    pub fn passed(recheck: Revision) -> Reported {
        if recheck == Revision(0) { Reported::Ready } else { Reported::Rechecked { after: recheck } }
    }
}
