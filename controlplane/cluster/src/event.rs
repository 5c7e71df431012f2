//! Everything that can happen in a cluster, each with one line of text. `apply` creates events in order, watches
//! deliver them, and tests print them.

mod text;
mod planned;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::access::AccountRole;
use crate::model::container::{Desired, End, OnQuorumLoss};
use crate::model::decision::Trigger;
use crate::model::fence::{FenceCause, FencingClass, Proof};
use crate::model::ids::{BootId, ContainerId, Epoch, Incarnation, MemberId, Name, NodeId};
use crate::model::job::Job;
use crate::model::node::Role;
use crate::model::time::Span;

pub use planned::PlannedEvent;
pub use text::confirm_down;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
        intent: Arc<str>,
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
        reason: Arc<str>,
    },
    ContainerDeleted {
        container: ContainerId,
        name: Name,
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
        reason: Arc<str>,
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
        reason: Arc<str>,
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
        reason: Arc<str>,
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
        reason: Arc<str>,
    },
    MemoryResumed {
        container: ContainerId,
        name: Name,
        node: NodeId,
        epoch: Epoch,
    },
    /// A live move has failed too late for the container to run on.
    MemoryLost {
        container: ContainerId,
        name: Name,
        epoch: Epoch,
        reason: Arc<str>,
    },
    Service {
        service: Name,
        what: crate::services::ServiceEvent,
    },
}

impl Event {
    /// Returns the stable word for programs, in kebab case.
    pub fn kind(&self) -> &'static str {
        use Event::*;
        match self {
            MemberAdded { .. } => "member-added",
            MemberRemoved { .. } => "member-removed",
            MembershipChanged { .. } => "membership-changed",
            SettingsChanged { .. } => "settings-changed",
            AccountChanged { .. } => "account-changed",
            AccountRemoved { .. } => "account-removed",
            TokenAdded { .. } => "token-added",
            TokenRemoved { .. } => "token-removed",
            JoinTokenAdded { .. } => "join-token-added",
            JoinTokenRemoved { .. } => "join-token-removed",
            EncryptionChanged { .. } => "encryption-changed",
            NodeSecretRenewed { .. } => "node-secret-renewed",
            BrakeTripped { .. } => "brake-tripped",
            BrakeReleased => "brake-released",
            Planned(event) => event.kind(),
            NodeJoined { .. } => "node-joined",
            NodeRegistered { .. } => "node-registered",
            NodeRoleChanged { .. } => "node-role-changed",
            NodeIntentChanged { .. } => "node-intent-changed",
            NodeDrained { .. } => "node-drained",
            NodeClassChanged { .. } => "node-class-changed",
            FencingBegun { .. } => "fencing-begun",
            FencingAwaitsOperator { .. } => "fencing-awaits-operator",
            NodeFenced { .. } => "node-fenced",
            NodeRemoved { .. } => "node-removed",
            StorageLost { .. } => "storage-lost",
            StorageBack { .. } => "storage-back",
            StorageMarked { .. } => "storage-marked",
            ContainerCreated { .. } => "container-created",
            ContainerDesired { .. } => "container-desired",
            ContainerAnnotated { .. } => "container-annotated",
            ContainerChanged { .. } => "container-changed",
            ContainerPolicyChanged { .. } => "container-policy-changed",
            ContainerAssigned { .. } => "container-assigned",
            ContainerUnplaceable { .. } => "container-unplaceable",
            ContainerDisplaced { .. } => "container-displaced",
            ContainerAwaitsReceipt { .. } => "container-awaits-receipt",
            ContainerStarting { .. } => "container-starting",
            ContainerRunning { .. } => "container-running",
            ContainerStopping { .. } => "container-stopping",
            ContainerClosed { .. } => "container-closed",
            ContainerHeld { .. } => "container-held",
            ContainerDeleted { .. } => "container-deleted",
            HandoverBegun { .. } => "handover-begun",
            HandoverReady { .. } => "handover-ready",
            HandoffBegun { .. } => "handoff-begun",
            HandoverAborted { .. } => "handover-aborted",
            HandoverBlocked { .. } => "handover-blocked",
            LiveMoveBegun { .. } => "live-move-begun",
            MovesByRestart { .. } => "moves-by-restart",
            MemoryResumed { .. } => "memory-resumed",
            MemoryLost { .. } => "memory-lost",
            TemplateRegistered { .. } => "template-registered",
            TemplateRemoved { .. } => "template-removed",
            StorageRegistered { .. } => "storage-registered",
            StorageRemoved { .. } => "storage-removed",
            NetworkRegistered { .. } => "network-registered",
            NetworkRemoved { .. } => "network-removed",
            Service { what, .. } => what.kind(),
            ContainerBacksOff { .. } => "container-backs-off",
            ContainerGivenUp { .. } => "container-given-up",
            ContainerBudgetReset { .. } => "container-budget-reset",
            ContainerExcused { .. } => "container-excused",
            ContainerUnready { .. } => "container-unready",
            ContainerReady { .. } => "container-ready",
            ContainerOnHold { .. } => "container-on-hold",
            ContainerUnheld { .. } => "container-unheld",
            ContainerHealthChanged { .. } => "container-health-changed",
            JobBegun { .. } => "job-begun",
            JobDone { .. } => "job-done",
            JobFailed { .. } => "job-failed",
            PathLost { .. } => "path-lost",
            PathBack { .. } => "path-back",
            NetworkLost { .. } => "network-lost",
            NetworkBack { .. } => "network-back",
            TemplateBrought { .. } => "template-brought",
            TemplateNotBrought { .. } => "template-not-brought",
        }
    }

    pub fn node(&self) -> Option<NodeId> {
        use Event::*;
        match self {
            NodeJoined { node, .. }
            | NodeRegistered { node, .. }
            | NodeRoleChanged { node, .. }
            | NodeIntentChanged { node, .. }
            | NodeDrained { node, .. }
            | NodeClassChanged { node, .. }
            | FencingBegun { node, .. }
            | FencingAwaitsOperator { node, .. }
            | NodeFenced { node, .. }
            | NodeRemoved { node, .. }
            | StorageLost { node, .. }
            | StorageBack { node, .. }
            | StorageMarked { node, .. }
            | PathLost { node, .. }
            | PathBack { node, .. }
            | NetworkLost { node, .. }
            | NetworkBack { node, .. }
            | TemplateBrought { node, .. }
            | TemplateNotBrought { node, .. }
            | ContainerAssigned { node, .. }
            | ContainerStarting { node, .. }
            | ContainerRunning { node, .. }
            | ContainerStopping { node, .. }
            | ContainerClosed { node, .. } => Some(*node),
            ContainerDisplaced { from, .. } | HandoverBegun { from, .. } | HandoffBegun { from, .. } => Some(*from),
            ContainerAwaitsReceipt { on, .. }
            | HandoverBlocked { on, .. }
            | ContainerBacksOff { on, .. }
            | ContainerGivenUp { on, .. } => Some(*on),
            HandoverReady { to, .. } | LiveMoveBegun { to, .. } => Some(*to),
            MemoryResumed { node, .. } => Some(*node),
            Planned(event) => event.node(),
            Service { what, .. } => what.node(),
            _ => None,
        }
    }

    pub fn container(&self) -> Option<ContainerId> {
        use Event::*;
        match self {
            Service { what, .. } => what.container(),
            ContainerCreated { container, .. }
            | ContainerDesired { container, .. }
            | ContainerAnnotated { container, .. }
            | ContainerChanged { container, .. }
            | ContainerPolicyChanged { container, .. }
            | ContainerAssigned { container, .. }
            | ContainerUnplaceable { container, .. }
            | ContainerDisplaced { container, .. }
            | ContainerAwaitsReceipt { container, .. }
            | ContainerStarting { container, .. }
            | ContainerRunning { container, .. }
            | ContainerStopping { container, .. }
            | ContainerClosed { container, .. }
            | ContainerHeld { container, .. }
            | ContainerDeleted { container, .. }
            | HandoverBegun { container, .. }
            | HandoverReady { container, .. }
            | HandoffBegun { container, .. }
            | HandoverAborted { container, .. }
            | HandoverBlocked { container, .. }
            | LiveMoveBegun { container, .. }
            | MovesByRestart { container, .. }
            | MemoryResumed { container, .. }
            | MemoryLost { container, .. }
            | ContainerBacksOff { container, .. }
            | ContainerGivenUp { container, .. }
            | ContainerBudgetReset { container, .. }
            | ContainerExcused { container, .. }
            | ContainerUnready { container, .. }
            | ContainerReady { container, .. }
            | ContainerOnHold { container, .. }
            | ContainerUnheld { container, .. }
            | ContainerHealthChanged { container, .. }
            | JobBegun { container, .. }
            | JobDone { container, .. }
            | JobFailed { container, .. } => Some(*container),
            Planned(event) => event.container(),
            _ => None,
        }
    }
}
