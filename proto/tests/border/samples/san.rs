//! The LUN of a storage of kind san.

use std::sync::Arc;

use cluster::agent::{Grant, GrantDelay, LunOrder};
use cluster::command::SanCommand;
use cluster::*;

use super::name;

fn view() -> LunNode {
    LunNode {
        node: NodeId(2),
        initiator: "iqn.a".into(),
        is_foreign: true,
        extents: 9,
        paths: 4,
        paths_up: 3,
        is_lio: false,
    }
}

pub fn report() -> Arc<LunReport> {
    let proofs = [RemovalProof::Absent, RemovalProof::Replaced, RemovalProof::Preempted, RemovalProof::Waited];
    let stages = [UseStage::Asked, UseStage::Held, UseStage::Released, UseStage::Discarded];
    let purposes = [UsePurpose::Mount, UsePurpose::Describe, UsePurpose::Discard].into_iter().cycle();
    let used = |(stage, purpose)| VolumeUse {
        volume: VolumeId(3),
        ticket: u64::MAX,
        purpose,
        stage,
        bytes: 4,
        labelled: 5,
        used: 6,
    };
    let labelled = LabelledVolume { serial: 7, volume: VolumeId(3), is_own: true, extents: [2, 1].into() };
    Arc::new(LunReport {
        storage: name("san"),
        mark: "lun".into(),
        view: view(),
        key: Some(11),
        given_up: Some(12),
        has_lost_reservation: true,
        keys_seen: vec![11, 13],
        removals: proofs.map(|proof| KeyRemoval { key: 14, proof }).into(),
        uses: stages.into_iter().zip(purposes).map(used).collect(),
        survey: Some(Arc::new(Survey { number: 8, volumes: vec![labelled] })),
    })
}

pub fn commands() -> Vec<Command> {
    let kind = StorageKind::San { path: "/srv/san".into(), bytes: 3 << 30, device: "/dev/lun".into() };
    vec![
        Command::RegisterStorage { name: name("san"), kind },
        Command::San(SanCommand::Report { node: NodeId(2), incarnation: Incarnation(7), report: report() }),
        Command::San(SanCommand::TakeOver { storage: name("san") }),
    ]
}

pub fn lun(phase: LunPhase) -> Lun {
    let (node, preempter, since) = (Some(NodeId(1)), Some(NodeId(2)), WallTime(4));
    let key = |stage| LunKey { key: 11, node, stage, since, preempter, is_contested: true, is_absent: false };
    let volume = LunVolume {
        volume: VolumeId(3),
        serial: 7,
        former: Some(VolumeId(0)),
        extents: [2, 1].into(),
        labelled: 1,
        used: 2,
        hold: Some(VolumeHold { key: 11, ticket: 12 }),
        wait: Some(VolumeWait { node: NodeId(2), since, recalls: true }),
    };
    let keys = [KeyStage::Issued, KeyStage::Live, KeyStage::Revoked, KeyStage::Gone].map(key).into();
    let reservation_lost = Some(WallTime(5));
    Lun { storage: name("san"), phase, survey: 8, nodes: vec![view()], keys, volumes: vec![volume], reservation_lost }
}

pub fn order() -> LunOrder {
    let (volume, extents) = (VolumeId(3), [2, 1].into());
    let grant = Grant { volume, ticket: 12, serial: 7, extents, labelled: 1, name: "web".into(), is_recalled: true };
    LunOrder {
        storage: name("san"),
        key: Some(11),
        is_live: true,
        preempts: vec![13],
        is_ready: false,
        takes_over: true,
        survey: Some(8),
        obstacle: "why".into(),
        extents: 9,
        free_extents: 6,
        grants: vec![grant],
        delays: vec![GrantDelay { volume, waits_for: "a key".into() }],
        outlasts_lease: false,
        trusts_preempts: false,
    }
}
