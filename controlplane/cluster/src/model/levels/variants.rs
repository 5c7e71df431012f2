//! The feature level of every stored enum, and of the structs whose level depends on a value.

use crate::level::{
    ACCESS, CAPACITY, DISKS, DRAINS, FIRST, GROUPS, Level, MIGRATION, NETWORK_LOSS, PAUSES, PORTS_AND_USERS, PRE_COPY,
    PRIVILEGES, READINESS, REBALANCE, REHEARSALS, SAFE_ACTIONS, SYSTEM, TEMPLATE_REPLICATION, UPDATES, VOLUMES, newest,
};
use crate::model::container::{End, Exit, Observed, OnQuorumLoss, Order, Placement, Unplaced};
use crate::model::decision::Trigger;
use crate::model::health::ProbeKind;
use crate::model::ids::NodeId;
use crate::model::live::{Live, LiveReport, MoveMethod, Moves};
use crate::model::network::NetworkRole;
use crate::model::rejection::Rejection;
use crate::model::score::Score;
use crate::model::storage::StorageKind;

impl Level for OnQuorumLoss {
    fn level(&self) -> u32 {
        match self {
            OnQuorumLoss::Stop | OnQuorumLoss::Keep => FIRST,
            OnQuorumLoss::Pause => PAUSES,
        }
    }
}

impl Level for ProbeKind {
    fn level(&self) -> u32 {
        match self {
            ProbeKind::Exec { command: _ }
            | ProbeKind::Tcp { port: _ }
            | ProbeKind::Http { port: _, path: _ }
            | ProbeKind::Ping => FIRST,
            ProbeKind::Boot => TEMPLATE_REPLICATION,
        }
    }
}

impl Level for Observed {
    fn level(&self) -> u32 {
        match self {
            Observed::Starting | Observed::Running | Observed::Stopping => FIRST,
            Observed::Closed { end } => end.level(),
        }
    }
}

impl Level for End {
    fn level(&self) -> u32 {
        match self {
            End::Stopped | End::StartFailed { reason: _ } | End::Refused { reason: _ } => FIRST,
            End::Exited(exit) => exit.level(),
            End::Unhealthy { reason: _ } | End::Done { bytes: _ } | End::Failed { reason: _ } => SYSTEM,
            End::HandedOver { attempt: _ } | End::NotResumed { reason: _ } => MIGRATION,
            End::VolumeMissing { reason: _ } => crate::level::V0_7,
        }
    }
}

impl Level for Exit {
    fn level(&self) -> u32 {
        match self {
            Exit::Code(_) | Exit::Signal(_) | Exit::Unknown => FIRST,
            Exit::OutOfMemory => PORTS_AND_USERS,
            Exit::Rebooted | Exit::PoweredOff => ACCESS,
        }
    }
}

impl Level for Placement {
    fn level(&self) -> u32 {
        match self {
            Placement::Unplaced { since: _, reason } => reason.level(),
            Placement::Assigned(assignment) => assignment.level(),
        }
    }
}

impl Level for Unplaced {
    fn level(&self) -> u32 {
        match self {
            Unplaced::New
            | Unplaced::Displaced { from: _ }
            | Unplaced::StartFailed { on: _, reason: _ }
            | Unplaced::Stopped
            | Unplaced::Moving { from: _ }
            | Unplaced::Held { reason: _ } => FIRST,
            Unplaced::Ended { on: _, exit } => exit.level(),
            Unplaced::AwaitsNode { node: _, until: _ } => DRAINS,
            Unplaced::GivenUp { on: _, reason: _ } | Unplaced::Unhealthy { on: _, reason: _ } => SYSTEM,
        }
    }
}

impl Level for Order {
    fn level(&self) -> u32 {
        match self {
            Order::Run
            | Order::Stop { then: _ }
            | Order::Prepare { target: _, target_incarnation: _, ready: _, since: _ }
            | Order::Handoff { target: _, target_incarnation: _, since: _ }
            | Order::Blocked { target: _, since: _ }
            | Order::AwaitingReceipt { since: _ } => FIRST,
            Order::Job => SYSTEM,
        }
    }
}

impl Level for StorageKind {
    fn level(&self) -> u32 {
        match self {
            StorageKind::Directory { path: _ } => FIRST,
            StorageKind::Local { path: _ } => SYSTEM,
            StorageKind::Loop { path: _, bytes: _, protected: _ } => PORTS_AND_USERS,
            StorageKind::Mirror { .. } | StorageKind::Rbd { .. } => VOLUMES,
            StorageKind::San { .. } => crate::level::SAN,
        }
    }
}

impl Level for NetworkRole {
    fn level(&self) -> u32 {
        match self {
            NetworkRole::Public(access) => access.level(),
            NetworkRole::Private => FIRST,
        }
    }
}

impl Level for Trigger {
    fn level(&self) -> u32 {
        match self {
            Trigger::Created
            | Trigger::Started
            | Trigger::Failover { from: _ }
            | Trigger::Restart
            | Trigger::Moved { by_request: _ }
            | Trigger::Drain { from: _ }
            | Trigger::Retry => FIRST,
            Trigger::StorageLost { from: _, storage: _ }
            | Trigger::GivenUp { on: _ }
            | Trigger::FailoverAsked
            | Trigger::Failed { on: _, what: _ }
            | Trigger::Job => SYSTEM,
            Trigger::NetworkLost { from: _, network: _ } => NETWORK_LOSS,
            Trigger::Failback => GROUPS,
            Trigger::Rebalance { why: _ } => REBALANCE,
            Trigger::Updated => UPDATES,
        }
    }
}

impl Level for Rejection {
    fn level(&self) -> u32 {
        match self {
            Rejection::NotUp
            | Rejection::NotSchedulable
            | Rejection::Suspect
            | Rejection::NotPossibleOwner
            | Rejection::TemplateUnknown { template: _ }
            | Rejection::StorageUnknown { storage: _ }
            | Rejection::NoRuntime
            | Rejection::CpuShort { missing_millis: _ }
            | Rejection::MemoryShort { missing_bytes: _ }
            | Rejection::StartFailedHere { reason: _ } => FIRST,
            Rejection::StorageLost { storage: _, fault: _ }
            | Rejection::AreaElsewhere { storage: _, home: _ }
            | Rejection::TemplateMissing { template: _, storage: _ }
            | Rejection::TemplateDamaged { template: _, storage: _ }
            | Rejection::AgentTooOld
            | Rejection::GaveUpHere
            | Rejection::NetworkMissing { network: _, fault: _ } => SYSTEM,
            Rejection::RunsNoSystems => PRIVILEGES,
            Rejection::DiskUnseen { disk: _, fault: _ } | Rejection::DiskMemberThere { disk: _ } => DISKS,
            Rejection::NoCopy { reason: _ } => VOLUMES,
            Rejection::FolderMissing { folder: _, fault: _ } => crate::level::EXTERNALS,
            Rejection::PortTaken { port: _, by: _ } | Rejection::ForwardsNothing { fault: _ } => PORTS_AND_USERS,
            Rejection::GroupElsewhere { group: _ } => GROUPS,
            Rejection::TooClose { group: _ } | Rejection::WrongArchitecture { template: _, architecture: _ } => {
                CAPACITY
            }
        }
    }
}

impl Level for (NodeId, Score) {
    fn level(&self) -> u32 {
        let (_, score) = self;
        score.level()
    }
}

impl Level for Live {
    fn level(&self) -> u32 {
        let Live { stage: _, failed_migration: _, rehearses } = self;
        if *rehearses { REHEARSALS } else { MIGRATION }
    }
}

impl Level for LiveReport {
    fn level(&self) -> u32 {
        let LiveReport { works: _, cpu_flags: _, findings, own_users, pre_copies, is_broken } = self;
        let skips = findings.values().any(|finding| finding.skips_pre_copy);
        let compares = findings.values().any(|finding| !finding.lost.is_empty() || finding.needs_new_target);
        newest([
            (MIGRATION, true),
            (REHEARSALS, *own_users),
            (PRE_COPY, *pre_copies),
            (READINESS, skips),
            (SAFE_ACTIONS, compares || *is_broken),
        ])
    }
}

impl Level for Moves {
    fn level(&self) -> u32 {
        match self {
            Moves::Any | Moves::LiveOnly | Moves::Never => MIGRATION,
            Moves::Restart => SAFE_ACTIONS,
        }
    }
}

impl Level for MoveMethod {
    fn level(&self) -> u32 {
        match self {
            MoveMethod::Live | MoveMethod::Restart => MIGRATION,
            MoveMethod::Rehearsal => REHEARSALS,
        }
    }
}
