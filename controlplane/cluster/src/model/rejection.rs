//! Why a node may not take a container.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::container::StartFailure;
use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::port::NodePort;

/// Why a node may not take a container: the first rule that refuses. Each has a stable reason code.
/// New variants must come last, because a variant is hashed by its place in the list.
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
        reason: Arc<str>,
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
        reason: Arc<str>,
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
        match self {
            Rejection::NotUp => f.write_str("the node is not up"),
            Rejection::NotSchedulable => f.write_str("the node takes no new work"),
            Rejection::Suspect => f.write_str("the node is silent"),
            Rejection::NotPossibleOwner => {
                f.write_str("not among the possible owners, or the container stays with its node")
            }
            Rejection::TemplateUnknown { template } => write!(f, "template {template} is not registered"),
            Rejection::StorageUnknown { storage } => write!(f, "storage {storage} is not registered"),
            Rejection::TemplateMissing { template, storage } => write!(
                f,
                "template {template} is on no storage the node sees; \
                 `quoratectl template sync {template} --storage {storage}` brings it, or says why nobody can"
            ),
            Rejection::TemplateDamaged { template, storage } => {
                write!(f, "template {template} is damaged on storage {storage}; import it anew under another name")
            }
            Rejection::RunsNoSystems => f.write_str(
                "privileges system need an agent that runs as root, crun or runc, and Linux 5.19 with user namespaces",
            ),
            Rejection::AgentTooOld => f.write_str(
                "its agent has not said that it knows all that the container asks for: upgrade it, if it is older",
            ),
            Rejection::GroupElsewhere { group } => write!(f, "its group {group} is on another node"),
            Rejection::FolderMissing { folder, fault } => write!(f, "folder {folder} cannot be used there: {fault}"),
            Rejection::DiskUnseen { disk, fault } => write!(f, "disk {disk} cannot be used there: {fault}"),
            Rejection::DiskMemberThere { disk } => write!(f, "another member of disk {disk} is there"),
            Rejection::NoCopy { reason } => f.write_str(reason),
            Rejection::GaveUpHere => f.write_str("it failed there again and again within the last hour"),
            Rejection::NoRuntime => f.write_str("no runtime works there"),
            Rejection::CpuShort { missing_millis } => write!(f, "{missing_millis} mCPU short"),
            Rejection::MemoryShort { missing_bytes } => {
                write!(f, "{} MiB memory short", missing_bytes.div_ceil(1 << 20))
            }
            Rejection::StartFailedHere { reason } => {
                write!(
                    f,
                    "could not start there: {reason}; tried again every {} if no other node may",
                    StartFailure::ALONE_FOR.stored()
                )
            }
            Rejection::NetworkMissing { network, fault } => {
                write!(f, "network {network} is not to be had there: {fault}")
            }
            Rejection::PortTaken { port, by } => write!(f, "its port {port} leads to another container, such as {by}"),
            Rejection::ForwardsNothing { fault } => write!(f, "its ports lead to no container: {fault}"),
            Rejection::TooClose { group } => {
                write!(f, "another of group {group} is there, and one of the two insists on being apart")
            }
            Rejection::WrongArchitecture { template, architecture } => {
                write!(f, "the programs of template {template} are for {architecture}, which it does not run")
            }
            Rejection::StorageLost { storage, fault } => write!(f, "storage {storage} is lost there: {fault}"),
            Rejection::AreaElsewhere { storage, home } => {
                write!(f, "its private area lies on {home} alone, storage {storage} is local")
            }
        }
    }
}
