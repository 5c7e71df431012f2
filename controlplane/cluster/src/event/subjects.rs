//! The kind of each event, and the node, container and other objects that it is about.

use std::fmt::Display;

use super::{Event, ExternalsEvent, PlannedEvent, RepairEvent, RepairNews, SiteEvent};
use crate::model::container::End;
use crate::model::decision::Trigger;
use crate::model::ids::{ContainerId, NodeId};
use crate::model::names::Names;
use crate::model::reason::Reason;

impl Event {
    /// Returns the epoch of the container that the event is about.
    pub fn epoch(&self) -> Option<crate::Epoch> {
        use Event::*;
        match self {
            ContainerAssigned { epoch, .. }
            | ContainerDisplaced { epoch, .. }
            | ContainerAwaitsReceipt { epoch, .. }
            | ContainerStarting { epoch, .. }
            | ContainerRunning { epoch, .. }
            | ContainerStopping { epoch, .. }
            | ContainerClosed { epoch, .. }
            | HandoverBegun { epoch, .. }
            | HandoverReady { epoch, .. }
            | HandoffBegun { epoch, .. }
            | HandoverAborted { epoch, .. }
            | LiveMoveBegun { epoch, .. }
            | MovesByRestart { epoch, .. }
            | MemoryResumed { epoch, .. }
            | MemoryLost { epoch, .. }
            | HandoverBlocked { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    /// Returns the stable word that tells events of one kind apart; empty for most kinds.
    pub fn detail(&self) -> &'static str {
        match self {
            Event::NodeIntentChanged { intent, .. } => intent.word(),
            Event::ContainerAssigned {
                trigger:
                    Trigger::Failover { .. }
                    | Trigger::StorageLost { .. }
                    | Trigger::NetworkLost { .. }
                    | Trigger::GivenUp { .. }
                    | Trigger::Failed { .. },
                ..
            } => "failover",
            Event::ContainerClosed { end: End::Done { .. } | End::Failed { .. }, .. } => "job",
            Event::ContainerClosed { end: End::HandedOver { .. }, .. } => "move",
            Event::Planned(PlannedEvent::RebalanceEnded { outcome }) if outcome.is(&Reason::Aborted) => "aborted",
            Event::Planned(PlannedEvent::RebalanceEnded { .. }) => "done",
            Event::Repair(RepairEvent { what: RepairNews::Called, .. }) => "call",
            Event::Repair(RepairEvent { what: RepairNews::Requested, .. }) => "change",
            _ => "",
        }
    }

    /// Returns why a container is held or given up, or why its job or its move has failed.
    pub fn reason(&self) -> Option<&Reason> {
        use Event::*;
        match self {
            ContainerHeld { reason, .. }
            | ContainerGivenUp { reason, .. }
            | JobFailed { reason, .. }
            | HandoverAborted { reason, .. }
            | MovesByRestart { reason, .. }
            | MemoryLost { reason, .. } => Some(reason),
            _ => None,
        }
    }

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
            OidcChanged { .. } => "oidc-changed",
            LoggedIn { .. } => "logged-in",
            TokenAdded { .. } => "token-added",
            TokenRemoved { .. } => "token-removed",
            JoinTokenAdded { .. } => "join-token-added",
            JoinTokenRemoved { .. } => "join-token-removed",
            EncryptionChanged { .. } => "encryption-changed",
            NodeSecretRenewed { .. } => "node-secret-renewed",
            BrakeTripped { .. } => "brake-tripped",
            BrakeReleased => "brake-released",
            LevelRaised { .. } => "feature-level-raised",
            Planned(event) => event.kind(),
            Externals(event) => event.kind(),
            Shutdown(event) => event.kind(),
            Site(event) => event.kind(),
            Repair(event) => event.kind(),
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
            FileSystemRepaired { .. } => "file-system-repaired",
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
            StorageChanged { .. } => "storage-changed",
            StorageRemoved { .. } => "storage-removed",
            NetworkRegistered { .. } => "network-registered",
            NetworkRemoved { .. } => "network-removed",
            Service { what, .. } => what.kind(),
            Disk { what, .. } => what.kind(),
            Backup(event) => event.kind(),
            Mirror(event) => event.kind(),
            San(event) => event.kind(),
            Notification(event) => event.kind(),
            ContainerThawed { .. } => "container-thawed",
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

    /// Returns the objects that the event is about, other than nodes and containers, as `KIND/NAME`.
    pub fn objects(&self, names: &impl Names) -> Vec<String> {
        use Event::*;
        let object = |kind: &str, name: &dyn Display| format!("{kind}/{name}");
        match self {
            MemberAdded { name, .. }
            | MemberRemoved { name, .. }
            | PathLost { member: name, .. }
            | PathBack { member: name, .. }
            | Site(SiteEvent::MemberReaddressed { name, .. }) => vec![object("member", name)],
            MembershipChanged { voters, outgoing, learners } => {
                let leaving = outgoing.iter().filter(|id| !voters.contains(id));
                let members = voters.iter().chain(leaving).chain(learners.iter());
                members.map(|id| object("member", &names.member_name(*id))).collect()
            }
            StorageRegistered { name }
            | StorageChanged { name, .. }
            | StorageRemoved { name }
            | StorageLost { storage: name, .. }
            | StorageBack { storage: name, .. }
            | San(super::SanEvent { storage: name, .. })
            | StorageMarked { storage: name, .. } => vec![object("storage", name)],
            NetworkRegistered { name }
            | NetworkRemoved { name }
            | NetworkLost { network: name, .. }
            | NetworkBack { network: name, .. }
            | Site(SiteEvent::NetworkChanged { network: name } | SiteEvent::RestartNeeded { network: name, .. })
            | Externals(
                ExternalsEvent::Leased { network: name, .. }
                | ExternalsEvent::NameServiceSet { network: name }
                | ExternalsEvent::DefaultNetworkSet { name: Some(name) },
            ) => vec![object("network", name)],
            TemplateRegistered { name, .. } | TemplateRemoved { name } => vec![object("template", name)],
            TemplateBrought { template, storage, .. } | TemplateNotBrought { template, storage, .. } => {
                vec![object("template", template), object("storage", storage)]
            }
            Externals(
                ExternalsEvent::FolderRegistered { name }
                | ExternalsEvent::FolderChanged { name, .. }
                | ExternalsEvent::FolderRemoved { name },
            ) => {
                vec![object("folder", name)]
            }
            Planned(
                PlannedEvent::GroupChanged { group, .. }
                | PlannedEvent::GroupRemoved { group }
                | PlannedEvent::GroupPlaced { group, .. },
            ) => vec![object("group", group)],
            Service { service, .. } => vec![object("service", service)],
            Disk { disk, .. } => vec![object("disk", disk)],
            Backup(event) => event.target.iter().map(|target| object("backup-target", target)).collect(),
            _ => Vec::new(),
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
            | FileSystemRepaired { node, .. }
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
            Externals(_) | Shutdown(_) | Site(_) => None,
            ContainerThawed { node, .. } => Some(*node),
            Service { what, .. } => what.node(),
            Disk { what, .. } => what.node(),
            Backup(event) => event.node,
            Mirror(event) => Some(event.node),
            San(event) => event.node,
            _ => None,
        }
    }

    pub fn container(&self) -> Option<ContainerId> {
        use Event::*;
        match self {
            Service { what, .. } => what.container(),
            Disk { what, .. } => what.container(),
            Backup(event) => event.container,
            Mirror(event) => event.container,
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
            | FileSystemRepaired { container, .. }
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
            Externals(event) => event.container(),
            Site(event) => event.container(),
            Repair(event) => event.container,
            Shutdown(_) => None,
            ContainerThawed { container, .. } => Some(*container),
            _ => None,
        }
    }
}
