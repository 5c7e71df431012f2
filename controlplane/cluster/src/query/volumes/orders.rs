//! Everything that a node must know about its volumes.

use std::sync::Arc;

use planted::planted;

use super::{Owner, bytes, encryption, holder, loss_on, space, takes_tasks, volumes_of};
use crate::agent::{Loan, MirrorOrder, WatchedVolume};
use crate::model::digest;
use crate::model::ids::{Incarnation, NodeId, VolumeId};
use crate::model::mirror::{CopyState, Mirror, MirrorCopy, MirrorFinding};
use crate::model::mirror_work::{CopyStep, SyncStage};
use crate::model::storage::Storage;
use crate::state::{Claim, State};

/// Returns `None` on a storage whose files every node can read.
pub fn loan(state: &State, owner: Owner<'_>) -> Option<Loan> {
    let storage = Arc::clone(owner.storage(state).filter(|it| it.kind.has_devices())?);
    let number = match owner {
        Owner::Container(container) => container.epoch.0,
        Owner::Disk(disk) => disk.number,
    };
    let after = owner.node(state).is_none().then_some(number);
    Some(Loan { volume: owner.volume(), bytes: bytes(state, owner, &storage), storage, after })
}

/// Returns the volumes of `node`, ascending.
pub fn watched(state: &State, node: NodeId) -> Vec<WatchedVolume> {
    if !state.storages().any(|storage| storage.kind.has_devices()) {
        return Vec::new();
    }
    let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner);
    let held =
        owned.flat_map(|(it, _)| volumes_of(state, it.id, it.spec_in_force())).filter(|it| !it.1.kind.is_mirror());
    let copies = state.mirrors().filter(|mirror| mirror.nodes().any(|it| it == node));
    let copies = copies.filter_map(|mirror| Some((mirror.volume, state.storage(&mirror.storage)?)));
    let watch = |(volume, storage): (VolumeId, &Arc<Storage>)| {
        let mirror = state.mirror(volume, &storage.name).map(|mirror| order(state, mirror, node));
        let bytes = bytes(state, state.owner_of(volume)?, storage);
        Some(WatchedVolume {
            volume,
            storage: storage.name.clone(),
            bytes,
            mirror,
            owner: state.volume_name(volume).into(),
        })
    };
    let mut all: Vec<WatchedVolume> = held.chain(copies).filter_map(watch).collect();
    all.sort_by(|one, other| (one.volume, &one.storage).cmp(&(other.volume, &other.storage)));
    all.dedup();
    all
}

fn order(state: &State, mirror: &Mirror, node: NodeId) -> MirrorOrder {
    let own = mirror.copy_on(node).cloned();
    let peer = own.as_ref().and(mirror.peer_of(node));
    // The hashes of the nodes' secrets never leave the members, so nobody else can compute it.
    let hashes: Vec<_> = mirror.copies.iter().filter_map(|copy| Some(state.node(copy.node)?.secret)).collect();
    // Older agents do not read that state. The other fields make them go on alone too.
    let is_peer_leaving = peer.is_some_and(|peer| peer.state == CopyState::Leaving);
    let shown = |peer: &MirrorCopy| MirrorCopy {
        state: if is_peer_leaving { CopyState::Unknown } else { peer.state.clone() },
        address: if mirror.is_encrypted { Arc::default() } else { Arc::clone(&peer.address) },
        ..peer.clone()
    };
    let is_up = |peer: &MirrorCopy| state.node(peer.node).is_some_and(|node| node.up().is_some());
    // A disk that hangs would stall the writers, and again after each new connection.
    let has_lost = |node| loss_on(state, node, &mirror.storage).is_some();
    let is_peer_lost = peer.is_some_and(|peer| has_lost(peer.node)) && !has_lost(node);
    let (work, is_fresh) = (&mirror.work, own.as_ref().is_some_and(|own| mirror.is_fresh(own)));
    let is_swapped = mirror.swap.is_some_and(|swap| swap.leaves != node) && work.sync != SyncStage::Queued;
    let has_saved_blocks = work.damage.blocks.iter().any(|block| block.node == node);
    let has_hazard = |copy: &MirrorCopy| {
        let finding = state.node_report(copy.node).and_then(|kept| kept.report.storages.get(&mirror.storage));
        finding.is_some_and(|finding| !finding.hazard.is_empty())
    };
    let awaits_source =
        is_fresh && matches!(work.step(), Some(CopyStep::PutBack | CopyStep::Seed)) && takes_tasks(state, mirror);
    let finding = super::present_finding(state, node, &mirror.storage);
    // Otherwise an image from before this start would have the last stamp, and lack the writes that follow.
    let awaits_stamp = own.as_ref().is_some_and(|own| own.disk.is_known()) && finding.is_none();
    // The disk of another node may have been moved here.
    let examined = finding.filter(|it| it.is_usable() || !it.disk.stamps.is_empty());
    let may_have_copy = |copy: &MirrorCopy| examined.map_or(copy.disk.is_known(), |it| it.disk.has(copy.disk));
    let is_dropped = mirror.dropped.iter().any(|copy| copy.node == node) && !mirror.copies.iter().any(may_have_copy);
    let is_held_elsewhere = holder(state, mirror).is_some_and(|holder| holder != node);
    let unreadable_blocks = work.damage.blocks.iter().filter(|block| block.digest.is_none());
    MirrorOrder {
        port: mirror.port,
        bytes: mirror.bytes,
        version: mirror.version,
        is_open: mirror.is_open,
        secret: peer.map_or(0, |_| digest::of(&(hashes, mirror.volume, mirror.port, mirror.term))),
        is_fresh,
        own,
        peer: peer.map(shown),
        is_peer_up: peer.is_some_and(is_up) && !is_peer_leaving && !is_peer_lost,
        peer_leaves: is_peer_leaving || is_peer_lost || is_swapped || encryption::closer(state, mirror) == Some(node),
        is_held_elsewhere,
        // Until the new copy is complete, the files of the old one are all that a second failure would leave.
        removes: mirror.is_whole() && !has_saved_blocks && is_dropped,
        can_seal: state.has_level(crate::level::SHUTDOWN),
        seals: state.shutdown().is_some() && holder(state, mirror).is_none(),
        is_peer_leaving,
        reports_usage: state.has_level(crate::level::DISK_FAULTS),
        task: work.due_task().filter(|task| task.node == node).cloned(),
        awaits_seed: awaits_source || awaits_stamp,
        seed: work.seed.clone().filter(|_| is_fresh),
        sync_rate: state.storage(&mirror.storage).map_or(0, |storage| storage.sync_rate()),
        peer_spare: peer.filter(|_| mirror.is_open).and_then(|peer| space::spare(state, peer.node, &mirror.storage)),
        copies_write_through: takes_tasks(state, mirror) && !mirror.copies.iter().any(has_hazard),
        tunnel: peer.filter(|_| mirror.is_encrypted).and_then(|peer| encryption::tunnel_peer(state, node, peer.node)),
        steps_aside: mirror.is_switching && is_held_elsewhere,
        unreadable_blocks: unreadable_blocks.map(|block| block.offset).collect(),
    }
}

/// Whether the report would change the mirror. Agents repeat their reports.
pub fn is_news(state: &State, (node, incarnation): (NodeId, Incarnation), found: &MirrorFinding) -> bool {
    let is_fresh = |mirror: &&Arc<Mirror>| mirror.version == found.version || planted!("mirror-ignores-versions");
    state.mirror(found.volume, &found.storage).filter(is_fresh).is_some_and(|mirror| {
        let is_changed = |copy: &MirrorCopy| {
            (copy.reported, &copy.state, &copy.address) != (incarnation, &found.state, &found.address)
                || copy.usage != found.usage
                || found.result.as_ref().is_some_and(|result| mirror.work.is_changed_by(node, result))
                || found.ask.is_some_and(|ask| {
                    crate::query::volumes::asks::check_ask(state, mirror, copy, ask, &found.state).is_ok()
                })
        };
        mirror.copy_on(node).is_some_and(is_changed)
            || found.has_removed && mirror.dropped.iter().any(|copy| copy.node == node)
    })
}
