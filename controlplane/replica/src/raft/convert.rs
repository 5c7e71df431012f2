//! Converts messages, entries, snapshots and memberships between the types of raft-rs and ours.

use std::ops::Range;

use cluster::{MemberId, Membership};
use raft::eraftpb;
use raft::prelude::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, EntryType, MessageType};
use record::{Entry, LogPoint, SnapshotMeta};

use crate::codec::{self, MembershipChange, Step};
use crate::message::RaftMessage;

/// Raft's message types by their number. Those that never leave a member are not among them.
fn message_type(kind: i32) -> Option<MessageType> {
    use MessageType::*;
    let known = [
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgTransferLeader,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ];
    known.into_iter().find(|known| *known as i32 == kind)
}

pub fn range(entries: &[eraftpb::Entry]) -> Range<u64> {
    match (entries.first(), entries.last()) {
        (Some(first), Some(last)) => first.index..last.index + 1,
        _ => 0..0,
    }
}

pub fn read(state: raft::ReadState) -> Option<(u64, u64)> {
    let context = state.request_ctx.as_slice().try_into().ok()?;
    Some((u64::from_le_bytes(context), state.index))
}

fn ids(from: &[MemberId]) -> Vec<u64> {
    from.iter().map(|id| id.0).collect()
}

fn members(from: &[u64]) -> std::sync::Arc<[MemberId]> {
    codec::sorted(from.iter().copied().map(MemberId).collect())
}

pub fn conf_state(membership: &Membership) -> ConfState {
    ConfState {
        voters: ids(&membership.voters),
        voters_outgoing: ids(&membership.outgoing),
        learners: ids(&membership.learners),
        learners_next: ids(&membership.learners_next),
        auto_leave: membership.auto_leave,
        ..ConfState::default()
    }
}

/// The order of voters in raft's ConfState is not stable; this one is.
pub fn membership(state: &ConfState, at: LogPoint) -> Membership {
    Membership {
        term: at.term,
        index: at.index,
        voters: members(&state.voters),
        outgoing: members(&state.voters_outgoing),
        learners: members(&state.learners),
        learners_next: members(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

/// Always explicit, so that raft never leaves the joint configuration by itself and both steps are seen.
pub fn conf_change(change: &MembershipChange) -> ConfChangeV2 {
    let single = |step: &Step| {
        let (kind, id) = match *step {
            Step::AddVoter(id) => (ConfChangeType::AddNode, id),
            Step::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            Step::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = id.0;
        single
    };
    let mut encoded = ConfChangeV2::default();
    if !change.steps.is_empty() {
        encoded.set_transition(eraftpb::ConfChangeTransition::Explicit);
        encoded.set_changes(change.steps.iter().map(single).collect::<Vec<_>>().into());
    }
    encoded
}

pub fn entry_into_raft(entry: Entry) -> eraftpb::Entry {
    let Entry { term, index, kind, data, context } = entry;
    let mut encoded = eraftpb::Entry { term, index, data, context, ..eraftpb::Entry::default() };
    encoded.set_entry_type(match kind {
        codec::CHANGE => EntryType::EntryConfChangeV2,
        _ => EntryType::EntryNormal,
    });
    encoded
}

pub fn entry_from_raft(entry: eraftpb::Entry) -> Entry {
    let kind = entry.get_entry_type() as u32;
    let eraftpb::Entry { term, index, data, context, .. } = entry;
    Entry { term, index, kind, data, context }
}

/// Hash and length travel in raft's snapshot data. The body is elsewhere.
pub fn snapshot_into_raft(meta: &SnapshotMeta) -> eraftpb::Snapshot {
    let mut snapshot = eraftpb::Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = meta.index;
    metadata.term = meta.term;
    let membership = codec::decode_membership(&meta.membership).unwrap_or_default();
    metadata.set_conf_state(conf_state(&membership));
    let mut data = meta.hash.to_vec();
    data.extend(meta.len.to_le_bytes());
    data.extend(&meta.membership);
    snapshot.data = data.into();
    snapshot
}

pub fn snapshot_meta(snapshot: &eraftpb::Snapshot) -> Option<SnapshotMeta> {
    let (hash, rest) = snapshot.data.split_first_chunk::<32>()?;
    let (len, membership) = rest.split_first_chunk::<8>()?;
    Some(SnapshotMeta {
        index: snapshot.get_metadata().index,
        term: snapshot.get_metadata().term,
        membership: membership.to_vec(),
        hash: *hash,
        len: u64::from_le_bytes(*len),
    })
}

pub fn from_raft(mut message: eraftpb::Message) -> Option<RaftMessage> {
    let kind = message.get_msg_type();
    let snapshot = match kind {
        MessageType::MsgSnapshot => Some(snapshot_meta(message.get_snapshot())?),
        _ => None,
    };
    Some(RaftMessage {
        kind: kind as i32,
        to: MemberId(message.to),
        from: MemberId(message.from),
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.take_entries().into_iter().map(entry_from_raft).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.take_context().into(),
        priority: message.priority,
        dates: Vec::new(),
    })
}

pub fn into_raft(message: RaftMessage) -> Option<eraftpb::Message> {
    let mut encoded = eraftpb::Message::default();
    encoded.set_msg_type(message_type(message.kind)?);
    encoded.to = message.to.0;
    encoded.from = message.from.0;
    encoded.term = message.term;
    encoded.log_term = message.log_term;
    encoded.index = message.index;
    encoded.entries = message.entries.into_iter().map(entry_into_raft).collect();
    encoded.commit = message.commit;
    encoded.commit_term = message.commit_term;
    if let Some(meta) = &message.snapshot {
        codec::decode_membership(&meta.membership)?;
        encoded.set_snapshot(snapshot_into_raft(meta));
    }
    encoded.request_snapshot = message.request_snapshot;
    encoded.reject = message.reject;
    encoded.reject_hint = message.reject_hint;
    encoded.context = message.context.into();
    encoded.priority = message.priority;
    Some(encoded)
}
