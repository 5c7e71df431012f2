//! Mirrors, Ceph, and moves between storages.

use std::sync::Arc;

use cluster::agent::{MirrorOrder, WatchedVolume};
use cluster::command::{BackupCommand, MirrorCommand};
use cluster::*;

use super::name;

const VOLUME: VolumeId = VolumeId(3);

pub fn kinds() -> [StorageKind; 2] {
    [
        StorageKind::Mirror {
            path: "/srv/own".into(),
            bytes: 1 << 30,
            first_port: 20_000,
            replace_after: Span::seconds(9),
        },
        StorageKind::Rbd {
            path: "/srv/rbd".into(),
            bytes: 2 << 30,
            pool: "pool".into(),
            user: "user".into(),
            config: "/etc/ceph.conf".into(),
        },
    ]
}

pub fn mirror() -> Mirror {
    let (reported, address) = (Incarnation(7), "10.0.0.1".into());
    let copy = MirrorCopy {
        node: NodeId(1),
        born: 4,
        is_current: true,
        is_blank: true,
        is_sealed: false,
        usage: CopyUsage::default(),
        reported,
        state: CopyState::Ready,
        address,
        ..MirrorCopy::default()
    };
    Mirror {
        volume: VOLUME,
        storage: name("own"),
        port: 20_001,
        bytes: 1 << 30,
        version: 6,
        term: 5,
        is_open: true,
        copies: vec![copy, MirrorCopy { node: NodeId(2), state: CopyState::Syncing(0), ..MirrorCopy::default() }],
        is_new: true,
        swap: Some(Swap { leaves: NodeId(2), comes: NodeId(3) }),
        dropped: vec![DroppedCopy { node: NodeId(4), born: 2, is_complete: false }],
        behind_since: WallTime(8),
        work: MirrorWork::default(),
        is_encrypted: false,
        is_switching: false,
    }
}

pub fn watched() -> WatchedVolume {
    let Mirror { port, bytes, version, mut copies, .. } = mirror();
    let [is_open, is_fresh, is_peer_up, peer_leaves, is_held_elsewhere, removes] = [true; 6];
    let (peer, own, secret) = (copies.pop(), copies.pop(), u128::MAX - 1);
    let order = MirrorOrder {
        port,
        bytes,
        version,
        is_open,
        secret,
        own,
        is_fresh,
        peer,
        is_peer_up,
        peer_leaves,
        is_held_elsewhere,
        removes,
        ..MirrorOrder::default()
    };
    WatchedVolume { volume: VOLUME, storage: name("own"), bytes: 5, mirror: Some(order), owner: "".into() }
}

pub fn findings() -> Vec<MirrorFinding> {
    let states = [
        CopyState::Unknown,
        CopyState::Unproven,
        CopyState::Syncing(40),
        CopyState::Ready,
        CopyState::Failed("why".into()),
    ];
    let asks =
        [MirrorAsk::Alone, MirrorAsk::Open, MirrorAsk::Rejoined, MirrorAsk::Renew].map(Some).into_iter().chain([None]);
    let finding = |(state, ask)| MirrorFinding {
        volume: VOLUME,
        storage: name("own"),
        version: 6,
        state,
        address: "10.0.0.1".into(),
        ask,
        has_removed: true,
        usage: CopyUsage::default(),
        result: None,
    };
    states.into_iter().zip(asks).map(finding).collect()
}

pub fn commands() -> Vec<Command> {
    let (node, container, storage) = (NodeId(2), ContainerId(3), || name("own"));
    let report = |finding| MirrorCommand::Report { node, incarnation: Incarnation(7), finding: Box::new(finding) };
    let others = [
        MirrorCommand::Bring { version: 6, comes: NodeId(3), leaves: Some(node), reason: "why".into() },
        MirrorCommand::Grow { bytes: 9 },
        MirrorCommand::AcceptLoss { node },
    ];
    let of_mirror = findings().into_iter().map(report).chain(others);
    let order = StorageMove { container, storage: storage(), node, disk_bytes: 4, is_final: true, restarts: true };
    let works =
        vec![Work::Move(Arc::new(order)), Work::Discard { storage: storage(), container, node: None, failed_move: 5 }];
    of_mirror
        .map(|command| Command::Mirror { volume: VOLUME, storage: storage(), command })
        .chain([Command::Backup(BackupCommand::Ask { works, is_scheduled: false })])
        .collect()
}

/// Returns a mirror with every field of its syncs and verifications set.
pub fn mirror_at_work() -> Mirror {
    let CopyTaskResult { extents, blocks, files, generations, fault, .. } = result();
    let task = CopyTask {
        number: 9,
        node: NodeId(1),
        step: CopyStep::Confirm,
        part: extents[0],
        extents: extents.clone(),
        blocks: blocks.clone(),
    };
    let work = MirrorWork {
        task: Some(task.into()),
        fault,
        sync: SyncStage::Queued,
        sync_bytes: 5,
        seed: Some(Seed { generations, extents }.into()),
        verification: MirrorVerification {
            is_requested: true,
            position: 4,
            ended: Some(WallTime(0)),
            scheduled_from: WallTime(3),
        },
        damage: Damage { blocks, files, is_partial: true, synced: vec![NodeId(2)], renewed: vec![NodeId(1)] },
    };
    Mirror { work, dropped: vec![DroppedCopy { node: NodeId(4), born: 2, is_complete: true }], ..mirror() }
}

fn result() -> CopyTaskResult {
    CopyTaskResult {
        number: 9,
        fault: "why".into(),
        end: 8,
        bytes: 7,
        extents: vec![Extent { start: 1, end: 2 }],
        blocks: [None, Some(0)].map(|digest| BlockVersion { offset: 4096, node: NodeId(2), digest }).into(),
        files: vec!["/etc".into()],
        generations: vec![1, 2, 3],
    }
}

pub fn work_commands() -> Vec<Command> {
    use MirrorCommand::*;
    let finding = Box::new(MirrorFinding {
        usage: CopyUsage { bytes: 1, seconds_left: 2 },
        result: Some(result().into()),
        ..findings().remove(0)
    });
    let all = [
        Report { node: NodeId(2), incarnation: Incarnation(7), finding },
        StartSync,
        CancelSwap,
        Verify,
        VerifyNextPart,
        Repair { keeps: NodeId(2), accepts_loss: true },
    ];
    all.map(|command| Command::Mirror { volume: VOLUME, storage: name("own"), command }).into()
}

pub fn configurations() -> Vec<Command> {
    let settings = StorageSettings {
        sync_rate: Some(1),
        verify_every: Some(Span::ZERO),
        replace_after: Some(Span(2)),
        allows_overcommit: Some(false),
        refuses_hazards: true,
        ..StorageSettings::default()
    };
    [None, kinds().into_iter().next()]
        .map(|kind| Command::ConfigureStorage { name: name("own"), kind, settings: settings.clone() })
        .into()
}

/// The commands with which level 17 keeps copies with their disks.
pub fn disk_commands() -> Vec<Command> {
    let (node, disk) = (NodeId(2), MirrorDisk { mark: 7, stamps: [1 << 32 | 5].into() });
    let storages = Arc::new([(name("own"), StorageFinding { disk, ..StorageFinding::default() })].into());
    let report = Arc::new(NodeReport { storages, ..NodeReport::default() });
    let copy = Some(ForeignCopy { node, folder: "ab-own/3-4".into(), bytes: 4_096 });
    let job = Job::Adopt { from: ContainerId(3) };
    let (spec, annotations, note) = (Arc::new(super::spec()), Arc::default(), Default::default());
    let creation = cluster::command::Creation { spec, annotations, job, home: None, run: None, note, copy };
    vec![
        Command::ReportNode { node, incarnation: Incarnation(9), report },
        Command::Repair(RepairCommand::TakeCopies { storage: name("own"), node }),
        Command::Backup(cluster::command::BackupCommand::Create(Box::new(creation))),
    ]
}

/// The commands with which level 18 encrypts mirrors.
pub fn encryption_commands() -> Vec<Command> {
    let address = cluster::Address([10, 1, 0, 2].into());
    let configure = |encrypts, networks: &[cluster::Subnet]| {
        let settings =
            StorageSettings { encrypts: Some(encrypts), networks: Some(networks.into()), ..Default::default() };
        Command::ConfigureStorage { name: name("own"), kind: None, settings }
    };
    let tunnel = cluster::TunnelReport {
        key: [7; 32].into(),
        address: Some(address),
        addresses: [address].into(),
        fault: "why".into(),
    };
    let finding = StorageFinding { kernel_without_drbd: "7.9.1".into(), ..StorageFinding::default() };
    let report =
        NodeReport { storages: Arc::new([(name("own"), finding)].into()), tunnel: tunnel.into(), ..Default::default() };
    vec![
        configure(true, &[cluster::Subnet::around(address, 24)]),
        configure(false, &[]),
        Command::ReportNode { node: NodeId(2), incarnation: Incarnation(9), report: report.into() },
        Command::Mirror { volume: VOLUME, storage: name("own"), command: MirrorCommand::SwitchEncryption },
    ]
}
