//! Mirrors as they are stored, and the orders and reports about volumes.

use cluster::volumes::{Loan, MirrorCommand, MirrorOrder, WatchedVolume};
use cluster::{
    BlockVersion, Command, CopyState, CopyStep, CopyTask, CopyTaskResult, CopyUsage, Damage, DroppedCopy, Extent,
    Incarnation, Mirror, MirrorAsk, MirrorCopy, MirrorFinding, MirrorVerification, MirrorWork, Name, NodeId, Seed,
    Swap, SyncStage, VolumeId,
};

use super::fields::{empty_is_none, nested, number, omit_default, same_fields};
use super::{ConvertError, NOTHING, Result, name, part, required, same_variants, text};
use crate::wire::{self, copy_state, mirror_command};

same_variants! {
    MirrorAsk = wire::MirrorAsk { Alone, Open, Rejoined, Renew, Seal }
    SyncStage = wire::SyncStage { Idle, Mapping, Queued, Running }
    CopyStep = wire::CopyStep { PutBack, Seed, MapTarget, MapSource, ReadSource, Read, Compare, Save, Confirm }
}

same_fields! {
    Mirror = wire::Mirror {
        volume, storage, port, bytes, version, term, is_open, copies, is_new, swap, dropped,
        behind_since: behind_since_unix_ms, work with omit_default,
    }
    MirrorCopy = wire::MirrorCopy {
        node, born, is_current, is_blank, reported, state, address, is_sealed, usage with omit_default,
    }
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
    WatchedVolume = wire::WatchedVolume { volume, storage, bytes, mirror }
    MirrorOrder = wire::MirrorOrder {
        port, bytes, version, is_open, secret, own, peer, is_peer_up, peer_leaves, is_held_elsewhere, removes, is_fresh,
        can_seal, seals, is_peer_leaving, reports_usage, task, awaits_seed, seed, sync_rate, peer_spare,
    }
    Loan = wire::Loan { volume, storage, after, bytes }
}

nested! { CopyState = wire::CopyState }

impl From<&CopyState> for wire::CopyState {
    fn from(it: &CopyState) -> wire::CopyState {
        let state = match it {
            CopyState::Unknown => copy_state::State::Unknown(NOTHING),
            CopyState::Unproven => copy_state::State::Unproven(NOTHING),
            CopyState::Syncing(percent) => copy_state::State::Syncing((*percent).into()),
            CopyState::Leaving => copy_state::State::Leaving(NOTHING),
            CopyState::Ready => copy_state::State::Ready(NOTHING),
            CopyState::Failed(fault) => copy_state::State::Failed(text(fault)),
        };
        wire::CopyState { state: Some(state) }
    }
}

impl TryFrom<wire::CopyState> for CopyState {
    type Error = ConvertError;

    fn try_from(it: wire::CopyState) -> Result<CopyState> {
        Ok(match required("state", it.state)? {
            copy_state::State::Unknown(_) => CopyState::Unknown,
            copy_state::State::Unproven(_) => CopyState::Unproven,
            copy_state::State::Syncing(percent) => CopyState::Syncing(number::read(percent)?),
            copy_state::State::Leaving(_) => CopyState::Leaving,
            copy_state::State::Ready(_) => CopyState::Ready,
            copy_state::State::Failed(fault) => CopyState::Failed(fault.into()),
        })
    }
}

pub(super) fn command(volume: VolumeId, storage: &Name, command: &MirrorCommand) -> wire::MirrorCommand {
    let command = match command {
        MirrorCommand::Report { node, incarnation, finding } => {
            mirror_command::Command::Report(mirror_command::Report {
                node: node.0,
                incarnation: incarnation.0,
                finding: Some((&**finding).into()),
            })
        }
        MirrorCommand::Bring { version, comes, leaves, reason } => {
            mirror_command::Command::Bring(mirror_command::Bring {
                version: *version,
                comes: comes.0,
                leaves: leaves.map(|node| node.0),
                reason: text(reason),
            })
        }
        MirrorCommand::Grow { bytes } => mirror_command::Command::Grow(*bytes),
        MirrorCommand::AcceptLoss { node } => mirror_command::Command::AcceptLoss(node.0),
        MirrorCommand::StartSync => mirror_command::Command::StartSync(NOTHING),
        MirrorCommand::CancelSwap => mirror_command::Command::CancelSwap(NOTHING),
        MirrorCommand::Verify => mirror_command::Command::Verify(NOTHING),
        MirrorCommand::VerifyNextPart => mirror_command::Command::VerifyNextPart(NOTHING),
        MirrorCommand::Repair { keeps, accepts_loss } => {
            mirror_command::Command::Repair(mirror_command::Repair { keeps: keeps.0, accepts_loss: *accepts_loss })
        }
    };
    wire::MirrorCommand { volume: volume.0, storage: storage.to_string(), command: Some(command) }
}

pub(super) fn read_command(said: wire::MirrorCommand) -> Result<Command> {
    let command = match required("command", said.command)? {
        mirror_command::Command::Report(it) => MirrorCommand::Report {
            node: NodeId(it.node),
            incarnation: Incarnation(it.incarnation),
            finding: Box::new(part("report.finding", it.finding)?),
        },
        mirror_command::Command::Bring(it) => MirrorCommand::Bring {
            version: it.version,
            comes: NodeId(it.comes),
            leaves: it.leaves.map(NodeId),
            reason: it.reason.into(),
        },
        mirror_command::Command::Grow(bytes) => MirrorCommand::Grow { bytes },
        mirror_command::Command::AcceptLoss(node) => MirrorCommand::AcceptLoss { node: NodeId(node) },
        mirror_command::Command::StartSync(_) => MirrorCommand::StartSync,
        mirror_command::Command::CancelSwap(_) => MirrorCommand::CancelSwap,
        mirror_command::Command::Verify(_) => MirrorCommand::Verify,
        mirror_command::Command::VerifyNextPart(_) => MirrorCommand::VerifyNextPart,
        mirror_command::Command::Repair(it) => {
            MirrorCommand::Repair { keeps: NodeId(it.keeps), accepts_loss: it.accepts_loss }
        }
    };
    Ok(Command::Mirror { volume: VolumeId(said.volume), storage: name("storage", &said.storage)?, command })
}
