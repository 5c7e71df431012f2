//! Mirrors as they are stored, and the orders and reports about volumes.

use cluster::agent::{Loan, MirrorOrder, WatchedVolume};
use cluster::command::MirrorCommand;
use cluster::query::volumes::adoption::{FoundCopy, Peer};
use cluster::{
    BlockVersion, Command, CopyDisk, CopyState, CopyStep, CopyTask, CopyTaskResult, CopyUsage, Damage, DroppedCopy,
    Extent, ForeignCopy, Mirror, MirrorAsk, MirrorCopy, MirrorDisk, MirrorFinding, MirrorVerification, MirrorWork,
    Name, Seed, Swap, SyncStage, TunnelPeer, TunnelReport, VolumeId,
};

use super::fields::{empty_is_none, omit_default, same_fields};
use super::oneof::same_oneof;
use super::{Result, name, required, same_variants};
use crate::wire::{self, copy_state, mirror_command};

same_variants! {
    MirrorAsk = wire::MirrorAsk { Alone, Open, Rejoined, Renew, Seal }
    SyncStage = wire::SyncStage { Idle, Mapping, Queued, Running }
    CopyStep = wire::CopyStep { PutBack, Seed, MapTarget, MapSource, ReadSource, Read, Compare, Save, Confirm }
}

same_fields! {
    Mirror = wire::Mirror {
        volume, storage, port, bytes, version, term, is_open, copies, is_new, swap, dropped,
        behind_since: behind_since_unix_ms, work with omit_default, is_encrypted, is_switching,
    }
    MirrorCopy = wire::MirrorCopy {
        node, born, is_current, is_blank, reported, state, address, is_sealed, usage with omit_default,
        disk with omit_default, was_stale, adopts,
    }
    CopyDisk = wire::CopyDisk { mark, stamp, is_outdated }
    MirrorDisk = wire::MirrorDisk { mark, stamps }
    ForeignCopy = wire::ForeignCopy { node, folder, bytes }
    FoundCopy = wire::FoundCopy {
        volume, born, folder, bytes, generations, is_complete, is_outdated, was_primary, disk, peer, definition,
        has_bitmap, is_taken,
    }
    Peer = wire::found_copy::Peer { born, disk }
    CopyUsage = wire::CopyUsage { bytes, seconds_left }
    MirrorWork = wire::MirrorWork { task, fault, sync, sync_bytes, seed, verification, damage }
    Extent = wire::Extent { start, end }
    BlockVersion = wire::BlockVersion { offset, node, digest }
    Seed = wire::CopySeed { generations, extents }
    MirrorVerification = wire::MirrorVerification {
        is_requested, position, ended: ended_unix_ms, scheduled_from: scheduled_from_unix_ms,
    }
    Damage = wire::MirrorDamage { blocks, files, is_partial, synced, renewed }
    CopyTask = wire::CopyTask { number, node, step, part, extents, blocks }
    CopyTaskResult = wire::CopyTaskResult { number, fault, end, bytes, extents, blocks, files, generations }
    Swap = wire::MirrorSwap { leaves, comes }
    DroppedCopy = wire::DroppedCopy { node, born, is_complete }
    MirrorFinding = wire::MirrorFinding {
        volume, storage, version, state, address, ask with empty_is_none, has_removed, usage with omit_default, result,
    }
    WatchedVolume = wire::WatchedVolume { volume, storage, bytes, mirror, owner }
    MirrorOrder = wire::MirrorOrder {
        port, bytes, version, is_open, secret, own, peer, is_peer_up, peer_leaves, is_held_elsewhere, removes, is_fresh,
        can_seal, seals, is_peer_leaving, reports_usage, task, awaits_seed, seed, sync_rate, peer_spare,
        copies_write_through, tunnel, steps_aside, unreadable_blocks,
    }
    TunnelReport = wire::TunnelReport { key, address, addresses, fault }
    TunnelPeer = wire::TunnelPeer { address, key, endpoint }
    Loan = wire::Loan { volume, storage, after, bytes }
}

same_oneof! {
    CopyState = copy_state::State in wire::CopyState.state {
        Unknown,
        Unproven,
        Syncing(percent),
        Leaving,
        Ready,
        Failed(fault),
    }
}

same_oneof! {
    MirrorCommand = mirror_command::Command {
        Report { node, incarnation, finding } in mirror_command::Report as "report",
        Bring { version, comes, leaves, reason } in mirror_command::Bring,
        Grow { bytes },
        AcceptLoss { node },
        StartSync,
        CancelSwap,
        SwitchEncryption,
        Verify,
        VerifyNextPart,
        Repair { keeps, accepts_loss } in mirror_command::Repair,
    }
}

pub(super) fn command(volume: VolumeId, storage: &Name, command: &MirrorCommand) -> wire::MirrorCommand {
    wire::MirrorCommand { volume: volume.0, storage: storage.to_string(), command: Some(command.into()) }
}

pub(super) fn read_command(said: wire::MirrorCommand) -> Result<Command> {
    let command = required("command", said.command)?.try_into()?;
    Ok(Command::Mirror { volume: VolumeId(said.volume), storage: name("storage", &said.storage)?, command })
}
