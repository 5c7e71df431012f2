//! Why a node may not take a container.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::container::StartFailure;
use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::port::NodePort;
use crate::model::reason::{StoredReason, Wording, Words};

/// Why a node may not take a container: the first rule that refuses. Each has a stable reason code.
/// New variants must come last, because a variant is hashed by its place in the list.
/// The names of variants and fields must stay, because a stored reason contains them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum Rejection {
    /// Not up: never registered, fencing or fenced.
    NotUp,
    /// Cordoned, draining or in maintenance.
    NotSchedulable,
    /// The node is silent, as the leader sees it. Only the planner uses this, never `apply`.
    Suspect,
    NotPossibleOwner,
    TemplateUnknown {
        template: Name,
    },
    StorageUnknown {
        storage: Name,
    },
    NoRuntime,
    CpuShort {
        missing_millis: u64,
    },
    MemoryShort {
        missing_bytes: u64,
    },
    /// It failed to start there lately.
    StartFailedHere {
        reason: StoredReason,
    },
    StorageLost {
        storage: Name,
        fault: Arc<str>,
    },
    /// The storage is local, and its volume is on another node.
    AreaElsewhere {
        storage: Name,
        home: NodeId,
    },
    /// The node finds the template neither on the container's storage nor on another one.
    TemplateMissing {
        template: Name,
        storage: Name,
    },
    /// The node reports that its content does not match its digest.
    TemplateDamaged {
        template: Name,
        storage: Name,
    },
    /// The node's agent does not support everything that the container needs.
    AgentTooOld,
    /// The node could not keep the container running lately.
    GaveUpHere,
    /// The node reports that it cannot connect containers to the network.
    NetworkMissing {
        network: Name,
        fault: Arc<str>,
    },
    /// The node port leads to another container.
    PortTaken {
        port: NodePort,
        by: ContainerId,
    },
    /// The node reports that it cannot forward ports to containers.
    ForwardsNothing {
        fault: Arc<str>,
    },
    /// Another container of the anti-affinity group is there, and one of the two insists on a node of its own.
    TooClose {
        group: Name,
    },
    /// The node cannot run programs of the template's architecture.
    WrongArchitecture {
        template: Name,
        architecture: Arc<str>,
    },
    /// Its group has another node, or members that have not yet ended on another one.
    GroupElsewhere {
        group: Name,
    },
    /// The node cannot give a container the privileges of a system.
    RunsNoSystems,
    /// The node cannot use a shared disk of the container.
    DiskUnseen {
        disk: Name,
        fault: Arc<str>,
    },
    /// Another member of the shared disk is there.
    DiskMemberThere {
        disk: Name,
    },
    /// The node has no up-to-date copy of a mirror, or cannot read the source of a clone.
    NoCopy {
        reason: StoredReason,
    },
    FolderMissing {
        folder: Name,
        fault: Arc<str>,
    },
}

impl Rejection {
    pub fn code(&self) -> &'static str {
        match self {
            Rejection::NotUp => "not-up",
            Rejection::NotSchedulable => "not-schedulable",
            Rejection::Suspect => "suspect",
            Rejection::NotPossibleOwner => "not-possible-owner",
            Rejection::TemplateUnknown { .. } => "template-unknown",
            Rejection::StorageUnknown { .. } => "storage-unknown",
            Rejection::TemplateMissing { .. } => "template-missing",
            Rejection::TemplateDamaged { .. } => "template-damaged",
            Rejection::AgentTooOld => "agent-too-old",
            Rejection::RunsNoSystems => "runs-no-systems",
            Rejection::FolderMissing { .. } => "folder-missing",
            Rejection::DiskUnseen { .. } => "disk-unseen",
            Rejection::DiskMemberThere { .. } => "disk-member-there",
            Rejection::NoCopy { .. } => "no-copy",
            Rejection::GaveUpHere => "gave-up-here",
            Rejection::NoRuntime => "no-runtime",
            Rejection::CpuShort { .. } => "cpu-short",
            Rejection::MemoryShort { .. } => "memory-short",
            Rejection::StartFailedHere { .. } => "start-failed-here",
            Rejection::StorageLost { .. } => "storage-lost",
            Rejection::AreaElsewhere { .. } => "area-elsewhere",
            Rejection::NetworkMissing { .. } => "network-missing",
            Rejection::PortTaken { .. } => "port-taken",
            Rejection::ForwardsNothing { .. } => "forwards-nothing",
            Rejection::TooClose { .. } => "too-close",
            Rejection::WrongArchitecture { .. } => "wrong-architecture",
            Rejection::GroupElsewhere { .. } => "group-elsewhere",
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words(Wording::Current))
    }
}

impl Words for Rejection {
    fn words(&self, wording: Wording) -> String {
        use Rejection::*;
        // Older members hash these sentences, so a new wording keeps the old one in an arm of its own.
        let is_old = wording == Wording::Old;
        match self {
            NotUp => "the node is not up".into(),
            NotSchedulable => "the node takes no new work".into(),
            Suspect => "the node is silent".into(),
            NotPossibleOwner => "not among the possible owners, or the container stays with its node".into(),
            TemplateUnknown { template } => format!("template {template} is not registered"),
            StorageUnknown { storage } => format!("storage {storage} is not registered"),
            TemplateMissing { template, storage } => {
                let effect = if is_old { "brings it, or says why nobody can" } else { "copies it, or says why it cannot" };
                let command = format!("`quoratectl template sync {template} --storage {storage}`");
                format!("template {template} is on no storage the node sees; {command} {effect}")
            }
            TemplateDamaged { template, storage } => {
                let remedy = match wording {
                    Wording::Old => "import it anew under another name",
                    Wording::Current => "`quoratectl template verify` says how to repair it",
                };
                format!("template {template} is damaged on storage {storage}; {remedy}")
            }
            RunsNoSystems => {
                "privileges system need an agent that runs as root, crun or runc, and Linux 5.19 with user namespaces".into()
            }
            AgentTooOld if is_old => {
                "its agent has not said that it knows all that the container asks for: upgrade it, if it is older".into()
            }
            AgentTooOld => {
                "its agent has not reported that it supports this container; wait if it has just started, upgrade it if it is older".into()
            }
            GroupElsewhere { group } => format!("its group {group} is on another node"),
            FolderMissing { folder, fault } => format!("folder {folder} cannot be used there: {fault}"),
            DiskUnseen { disk, fault } => format!("disk {disk} cannot be used there: {fault}"),
            DiskMemberThere { disk } => format!("another member of disk {disk} is there"),
            NoCopy { reason } => reason.words(wording),
            GaveUpHere => "it failed there again and again within the last hour".into(),
            NoRuntime if is_old => "no runtime works there".into(),
            NoRuntime => "the node has no working container runtime".into(),
            CpuShort { missing_millis } => format!("{missing_millis} mCPU short"),
            MemoryShort { missing_bytes } => format!("{} MiB memory short", missing_bytes.div_ceil(1 << 20)),
            StartFailedHere { reason } => {
                let (reason, period) = (reason.words(wording), StartFailure::ALONE_FOR.words(wording));
                format!("could not start there: {reason}; tried again every {period} if no other node may")
            }
            NetworkMissing { network, fault } if is_old => format!("network {network} is not to be had there: {fault}"),
            NetworkMissing { network, fault } => format!("network {network} is not available there: {fault}"),
            PortTaken { port, by } => format!("its port {port} leads to another container, such as {by}"),
            ForwardsNothing { fault } if is_old => format!("its ports lead to no container: {fault}"),
            ForwardsNothing { fault } => format!("the node cannot forward ports to containers: {fault}"),
            TooClose { group } if is_old => {
                format!("another of group {group} is there, and one of the two insists on being apart")
            }
            TooClose { group } => format!(
                "another container of anti-affinity group {group} is there, and one of the two insists on a node of its own"
            ),
            WrongArchitecture { template, architecture } if is_old => {
                format!("the programs of template {template} are for {architecture}, which it does not run")
            }
            WrongArchitecture { template, architecture } => {
                format!("template {template} is for {architecture}, which the node cannot run")
            }
            StorageLost { storage, fault } => format!("storage {storage} is lost there: {fault}"),
            AreaElsewhere { storage, home } if is_old => {
                format!("its private area lies on {home} alone, storage {storage} is local")
            }
            AreaElsewhere { storage, home } => format!("its volume is only on {home}, because storage {storage} is local"),
        }
    }
}
