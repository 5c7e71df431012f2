//! LUNs as they are stored, and the orders and reports about them.

use cluster::agent::{Grant, GrantDelay, LunOrder};
use cluster::command::SanCommand;
use cluster::{
    KeyRemoval, KeyStage, LabelledVolume, Lun, LunKey, LunNode, LunPhase, LunReport, LunVolume, RemovalProof, Survey,
    UsePurpose, UseStage, VolumeHold, VolumeUse, VolumeWait,
};

use super::fields::same_fields;
use super::oneof::same_oneof;
use super::same_variants;
use crate::wire::{self, san_command};

same_variants! {
    LunPhase = wire::LunPhase { Surveying, TakingOver, Ready }
    KeyStage = wire::KeyStage { Issued, Live, Revoked, Gone }
    RemovalProof = wire::RemovalProof { Absent, Replaced, Preempted, Waited }
    UsePurpose = wire::UsePurpose { Mount, Describe, Discard }
    UseStage = wire::UseStage { Asked, Held, Released, Discarded }
}

same_fields! {
    Lun = wire::Lun { storage, phase, survey, nodes, keys, volumes, reservation_lost: reservation_lost_unix_ms }
    LunNode = wire::LunNode { node, initiator, is_foreign, extents, paths, paths_up, is_lio }
    LunKey = wire::LunKey { key, node, stage, since: since_unix_ms, preempter, is_contested, is_absent }
    LunVolume = wire::LunVolume { volume, serial, former, extents, labelled, used, hold, wait }
    VolumeHold = wire::VolumeHold { key, ticket }
    VolumeWait = wire::VolumeWait { node, since: since_unix_ms, recalls }
    LunReport = wire::LunReport {
        storage, mark, view, key, given_up, has_lost_reservation, keys_seen, removals, uses, survey,
    }
    KeyRemoval = wire::KeyRemoval { key, proof }
    VolumeUse = wire::VolumeUse { volume, ticket, purpose, stage, bytes, labelled, used }
    Survey = wire::Survey { number, volumes }
    LabelledVolume = wire::LabelledVolume { serial, volume, is_own, extents }
    LunOrder = wire::LunOrder {
        storage, key, is_live, preempts, is_ready, takes_over, survey, obstacle, extents, free_extents, grants, delays,
        trusts_preempts, outlasts_lease,
    }
    Grant = wire::Grant { volume, ticket, serial, extents, labelled, name, is_recalled }
    GrantDelay = wire::GrantDelay { volume, waits_for }
}

same_oneof! {
    SanCommand = san_command::Command in wire::SanCommand.command {
        Report { node, incarnation, report } in san_command::Report as "report",
        TakeOver { storage },
    }
}
