//! Everything that can happen in a cluster, each with one line of text. `apply` creates events in order, watches
//! deliver them, and tests print them.

mod subjects;
mod text;
mod backups;
mod services;
mod disks;
mod notifications;
mod mirrors;
mod san;
mod drains_and_groups;
mod shutdown;
mod repairs;
mod site;
mod catalogue_and_folders;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::access::AccountRole;
use crate::model::container::{Desired, End, OnQuorumLoss};
use crate::model::decision::Trigger;
use crate::model::digest::StableHash;
use crate::model::fence::{FenceCause, FencingClass, Proof};
use crate::model::ids::{BootId, ContainerId, Epoch, Incarnation, MemberId, Name, NodeId};
use crate::model::job::Job;
use crate::model::node::{Intent, Role};
use crate::model::reason::Reason;
use crate::model::time::Span;

pub use backups::{BackupEvent, BackupNews};
pub use catalogue_and_folders::ExternalsEvent;
pub use disks::{DiskEvent, MemberEvent};
pub use drains_and_groups::PlannedEvent;
pub use mirrors::{MirrorEvent, MirrorNews};
pub use notifications::{NotificationEvent, NotificationNews};
pub use repairs::{RepairEvent, RepairNews};
pub use san::{SanEvent, SanNews};
pub use services::ServiceEvent;
pub use shutdown::ShutdownEvent;
pub use site::SiteEvent;
pub use text::confirm_down;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum Event {
    MemberAdded {
        member: MemberId,
        name: Name,
    },
    MemberRemoved {
        member: MemberId,
        name: Name,
    },
    MembershipChanged {
        voters: Arc<[MemberId]>,
        outgoing: Arc<[MemberId]>,
        learners: Arc<[MemberId]>,
    },
    SettingsChanged {
        what: Arc<str>,
    },
    AccountChanged {
        account: Name,
        role: AccountRole,
        is_new: bool,
    },
    AccountRemoved {
        account: Name,
    },
    /// An account has a further token, or one in place of another.
    TokenAdded {
        account: Name,
        token: Arc<str>,
        replaces: Option<Arc<str>>,
    },
    TokenRemoved {
        account: Name,
        token: Arc<str>,
    },
    JoinTokenAdded {
        token: Arc<str>,
        members: u32,
        nodes: u32,
    },
    JoinTokenRemoved {
        token: Arc<str>,
    },
    EncryptionChanged {
        /// Number of certificate authorities.
        authorities: u32,
        accepts_plain: bool,
    },
    BrakeTripped {
        silent: u32,
        of: u32,
    },
    BrakeReleased,
    LevelRaised {
        level: u32,
    },

    NodeJoined {
        node: NodeId,
        name: Name,
        role: Role,
    },
    /// A node has a new secret. The old one is refused from now on.
    NodeSecretRenewed {
        node: NodeId,
        name: Name,
    },
    NodeRegistered {
        node: NodeId,
        name: Name,
        incarnation: Incarnation,
        boot: BootId,
    },
    NodeRoleChanged {
        node: NodeId,
        name: Name,
        role: Role,
    },
    NodeIntentChanged {
        node: NodeId,
        name: Name,
        intent: Intent,
    },
    NodeDrained {
        node: NodeId,
        name: Name,
    },
    NodeClassChanged {
        node: NodeId,
        name: Name,
        class: FencingClass,
        reason: Arc<str>,
    },
    FencingBegun {
        node: NodeId,
        name: Name,
        incarnation: Incarnation,
        cause: FenceCause,
    },
    FencingAwaitsOperator {
        node: NodeId,
        name: Name,
        incarnation: Incarnation,
        reason: Arc<str>,
    },
    NodeFenced {
        node: NodeId,
        name: Name,
        incarnation: Incarnation,
        proof: Proof,
    },
    NodeRemoved {
        node: NodeId,
        name: Name,
    },
    StorageLost {
        node: NodeId,
        name: Name,
        storage: Name,
        fault: Arc<str>,
    },
    StorageBack {
        node: NodeId,
        name: Name,
        storage: Name,
    },
    /// A file system had errors when `node` was to mount it for the container.
    FileSystemRepaired {
        container: ContainerId,
        name: Name,
        node: NodeId,
        what: Arc<str>,
    },
    /// The first node that used the storage has marked it. A node that finds another mark looks at another folder.
    StorageMarked {
        node: NodeId,
        name: Name,
        storage: Name,
    },

    ContainerCreated {
        container: ContainerId,
        name: Name,
    },
    ContainerDesired {
        container: ContainerId,
        name: Name,
        desired: Desired,
    },
    ContainerAnnotated {
        container: ContainerId,
        name: Name,
    },
    ContainerChanged {
        container: ContainerId,
        name: Name,
        waits: bool,
        /// The fields that have changed.
        #[added(4)]
        fields: Arc<str>,
    },
    ContainerPolicyChanged {
        container: ContainerId,
        name: Name,
        on_quorum_loss: OnQuorumLoss,
    },
    ContainerAssigned {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
        trigger: Trigger,
    },
    ContainerUnplaceable {
        container: ContainerId,
        name: Name,
        reason: Arc<str>,
    },
    ContainerDisplaced {
        container: ContainerId,
        name: Name,
        from: NodeId,
        epoch: Epoch,
    },
    ContainerAwaitsReceipt {
        container: ContainerId,
        name: Name,
        on: NodeId,
        epoch: Epoch,
    },
    ContainerStarting {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
    },
    ContainerRunning {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
    },
    ContainerStopping {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
    },
    ContainerClosed {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
        end: End,
    },
    ContainerHeld {
        container: ContainerId,
        name: Name,
        reason: Arc<Reason>,
    },
    ContainerDeleted {
        container: ContainerId,
        name: Name,
        /// The account that asked for it, perhaps in an earlier entry.
        #[added(3)]
        by: Arc<str>,
    },

    HandoverBegun {
        container: ContainerId,
        name: Name,
        from: NodeId,
        to: NodeId,
        epoch: Epoch,
    },
    HandoverReady {
        container: ContainerId,
        name: Name,
        to: NodeId,
        epoch: Epoch,
    },
    HandoffBegun {
        container: ContainerId,
        name: Name,
        from: NodeId,
        epoch: Epoch,
    },
    HandoverAborted {
        container: ContainerId,
        name: Name,
        epoch: Epoch,
        reason: Arc<Reason>,
    },
    HandoverBlocked {
        container: ContainerId,
        name: Name,
        on: NodeId,
        epoch: Epoch,
    },

    TemplateRegistered {
        name: Name,
        version: Arc<str>,
    },
    TemplateRemoved {
        name: Name,
    },
    StorageRegistered {
        name: Name,
    },
    StorageRemoved {
        name: Name,
    },

    Planned(PlannedEvent),
    ContainerBacksOff {
        container: ContainerId,
        name: Name,
        on: NodeId,
        delay: Span,
        restart: u32,
        of: u32,
    },
    ContainerGivenUp {
        container: ContainerId,
        name: Name,
        on: NodeId,
        reason: Arc<Reason>,
    },
    ContainerBudgetReset {
        container: ContainerId,
        name: Name,
    },
    /// Its recent failures on `on` are not counted: that node has lost something it needs.
    ContainerExcused {
        container: ContainerId,
        name: Name,
        on: NodeId,
    },
    /// Its probes fail, and it is still running.
    ContainerUnready {
        container: ContainerId,
        name: Name,
        node: NodeId,
        fault: Arc<str>,
    },
    ContainerReady {
        container: ContainerId,
        name: Name,
        node: NodeId,
    },
    ContainerOnHold {
        container: ContainerId,
        name: Name,
        reason: Arc<str>,
    },
    ContainerUnheld {
        container: ContainerId,
        name: Name,
    },
    ContainerHealthChanged {
        container: ContainerId,
        name: Name,
        probes: Arc<str>,
    },

    NetworkRegistered {
        name: Name,
    },
    NetworkRemoved {
        name: Name,
    },

    JobBegun {
        container: ContainerId,
        name: Name,
        job: Arc<Job>,
    },
    JobDone {
        container: ContainerId,
        name: Name,
        job: Arc<Job>,
        bytes: u64,
    },
    JobFailed {
        container: ContainerId,
        name: Name,
        job: Arc<Job>,
        reason: Arc<Reason>,
    },

    /// One of several addresses of a member.
    PathLost {
        node: NodeId,
        name: Name,
        member: Name,
        address: Arc<str>,
    },
    PathBack {
        node: NodeId,
        name: Name,
        member: Name,
        address: Arc<str>,
    },
    NetworkLost {
        node: NodeId,
        name: Name,
        network: Name,
        fault: Arc<str>,
    },
    NetworkBack {
        node: NodeId,
        name: Name,
        network: Name,
    },
    TemplateBrought {
        node: NodeId,
        name: Name,
        template: Name,
        storage: Name,
    },
    TemplateNotBrought {
        node: NodeId,
        name: Name,
        template: Name,
        storage: Name,
        fault: Arc<str>,
    },

    /// A handover that has just begun takes the container's memory along. `pause` is an estimate.
    LiveMoveBegun {
        container: ContainerId,
        name: Name,
        epoch: Epoch,
        to: NodeId,
        pause: Span,
    },
    MovesByRestart {
        container: ContainerId,
        name: Name,
        epoch: Epoch,
        reason: Arc<Reason>,
    },
    MemoryResumed {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
    },
    /// A live migration has failed too late for the container to run on.
    MemoryLost {
        container: ContainerId,
        name: Name,
        epoch: Epoch,
        reason: Arc<Reason>,
    },
    Service {
        service: Name,
        what: crate::event::ServiceEvent,
    },
    Disk {
        disk: Name,
        what: crate::event::DiskEvent,
    },
    Backup(crate::event::BackupEvent),
    Mirror(crate::event::MirrorEvent),
    Notification(crate::event::NotificationEvent),
    /// The new incarnation of its node has adopted it, frozen.
    ContainerThawed {
        container: ContainerId,
        name: Name,
        node: NodeId,
        took: crate::Span,
    },
    #[serde(rename = "Site")] // as in the stored events
    Externals(ExternalsEvent),
    Shutdown(ShutdownEvent),
    /// It has the choices of an admin that take a risk.
    StorageChanged {
        name: Name,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        aborts_writes: Option<bool>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        accepts_late_writes: Option<bool>,
    },
    Repair(RepairEvent),
    #[serde(rename = "SiteChange")] // `Externals` has the name `Site`
    Site(SiteEvent),
    San(SanEvent),
    OidcChanged {
        what: Arc<str>,
    },
    /// A person has opened the session `token` by OIDC.
    LoggedIn {
        account: Name,
        role: AccountRole,
        person: Arc<crate::Person>,
        token: Arc<str>,
    },
}
