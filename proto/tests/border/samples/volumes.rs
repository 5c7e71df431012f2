//! Mirrors, Ceph, and moves between storages.

use std::sync::Arc;

use cluster::backups::BackupCommand;
use cluster::volumes::{MirrorCommand, MirrorOrder, WatchedVolume};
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
        reported,
        state: CopyState::Ready,
        address,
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
        dropped: vec![DroppedCopy { node: NodeId(4), born: 2 }],
        behind_since: WallTime(8),
    }
}

pub fn watched() -> WatchedVolume {
    let Mirror { port, bytes, version, mut copies, .. } = mirror();
    let [is_open, is_fresh, is_peer_up, peer_leaves, is_held_elsewhere, removes] = [true; 6];
    let (peer, own, secret) = (copies.pop(), copies.pop(), u128::MAX - 1);
    let order = MirrorOrder {
        can_seal: false,
        seals: false,
        is_peer_leaving: false,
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
    };
    WatchedVolume { volume: VOLUME, storage: name("own"), bytes: 5, mirror: Some(order) }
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
