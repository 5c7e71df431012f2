//! Decisions of the planner, with their reasons.

use cluster::{Decision, NodeId, Rejection, RejectionCount, Score, Trigger};

use super::fields::{field_types, same_fields};
use super::oneof::same_oneof;
use super::part;
use crate::wire::{self, rejection, trigger};

same_oneof! {
    Trigger = trigger::Trigger in wire::Trigger.trigger {
        Created,
        Started,
        Failover { from } = FailoverFrom,
        Restart,
        Moved { by_request } = MovedByRequest,
        Drain { from } = DrainFrom,
        Retry,
        StorageLost { from, storage } in wire::LostOn as "storage_lost",
        NetworkLost { from, network } in wire::NetworkLostOn as "network_lost",
        GivenUp { on } = GivenUpOn,
        FailoverAsked,
        Failed { on, what } in wire::FailedOn,
        Job,
        Failback,
        Rebalance { why },
        Updated,
    }
}

same_oneof! {
    Rejection = rejection::Rejection in wire::Rejection.rejection {
        NotUp,
        NotSchedulable,
        Suspect,
        NotPossibleOwner,
        TemplateUnknown { template } as "template_unknown",
        StorageUnknown { storage } as "storage_unknown",
        TemplateMissing { template, storage } in wire::TemplateAt,
        TemplateDamaged { template, storage } in wire::TemplateAt,
        AgentTooOld,
        RunsNoSystems,
        FolderMissing { folder, fault } in wire::FolderMissing as "folder_missing",
        DiskUnseen { disk, fault } in wire::DiskUnseen as "disk_unseen",
        DiskMemberThere { disk } as "disk_member_there",
        NoCopy { reason },
        GaveUpHere,
        NoRuntime,
        CpuShort { missing_millis } = CpuShortMillis,
        MemoryShort { missing_bytes } = MemoryShortBytes,
        StartFailedHere { reason },
        StorageLost { storage, fault } in wire::StorageLost as "storage_lost",
        AreaElsewhere { storage, home } in wire::AreaElsewhere as "area_elsewhere",
        NetworkMissing { network, fault } in wire::NetworkFinding as "network_missing",
        PortTaken { port, by } in wire::PortTaken as "port_taken",
        ForwardsNothing { fault },
        TooClose { group } as "too_close",
        GroupElsewhere { group } as "group_elsewhere",
        WrongArchitecture { template, architecture } in wire::WrongArchitecture as "wrong_architecture",
    }
}

same_fields! {
    Score = wire::Score {
        astray, role, preferred_tier, flapping, same_node: company, same_domain: neighbours, memory_headroom,
        cpu_headroom, node, copies_lacking,
    }
    RejectionCount = wire::RejectionCount { reason, nodes, examples }
    Decision = wire::Decision { candidates, rejections, container, trigger, chosen, feasible, based_on }
}

field_types! {
    (NodeId, Score) as wire::Candidate:
        |(node, score)| wire::Candidate { node: node.0, score: Some(score.into()) },
        |sent| Ok((NodeId(sent.node), part("score", sent.score)?));
}
