//! Wraps raft-rs; no other module names that crate. Takes ticks, messages, proposals and reports of durable writes, and
//! returns `Turn`s: what to persist, send and apply, and which reads are confirmed. It has no thread, clock or disk,
//! and does not forward proposals to the leader.
//!
//! Pitfalls of raft-rs 0.7 that this file handles: batched proposals are one step; a proposal is never made on a
//! follower; the randomized election timeout is set after every call from the member's rank, so that runs repeat and
//! surviving members do not tie; local messages and proposals from peers are dropped; conditions on which raft panics
//! (commit beyond the log, applied beyond commit) are checked before it starts.

mod convert;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cluster::{MemberId, Membership};
use planted::planted;
use raft::eraftpb;
use raft::prelude::{EntryType, MessageType};
use raft::{GetEntriesContext, ProgressState, RaftState, RawNode, SnapshotStatus, StateRole, Storage, StorageError};
use record::{Entry, Group, HardState, LogPoint, SnapshotMeta};

use self::convert::{
    conf_change, conf_state, entry_from_raft, entry_into_raft, from_raft, into_raft, membership, range, read,
    snapshot_into_raft, snapshot_meta,
};
use crate::codec::{self, MembershipChange};
use crate::election::{self, ELECTION_TICKS, Extension};
pub use crate::log::Write;
use crate::log::{Encoded, Tail};
use crate::message::RaftMessage;

/// Raft ticks between a leader's heartbeats.
pub const HEARTBEAT_TICKS: usize = 4;
/// Raft ticks without a heartbeat after which a follower needs every tick again.
const QUIET_TICKS: usize = ELECTION_TICKS - 2;
/// Maximum size of one append message: large enough for a full disk group, small enough not to delay heartbeats.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum number of append messages under way per follower.
const MESSAGES_IN_FLIGHT: usize = 64;
/// Maximum size of proposals that are not committed yet: the only back-pressure that raft has.
const UNCOMMITTED_BYTES: u64 = 64 << 20;

pub struct Consensus {
    node: RawNode<Stored>,
    /// Raft's `Ready`s that are not reported durable yet, oldest first.
    outstanding: VecDeque<Outstanding>,
    encoded: Encoded,
    extension: Extension,
}

struct Outstanding {
    number: u64,
    /// `None` if there is nothing to write; it then waits only for those before it.
    writes: Option<LogPoint>,
    /// Whether it changes term or vote: no message of the new term may leave before.
    votes: bool,
    messages: Vec<RaftMessage>,
    done: bool,
}

/// Results of one round of raft, in the order in which they must be processed: send, persist, then apply.
#[derive(Default)]
pub struct Turn {
    pub messages: Vec<RaftMessage>,
    pub persist: Option<Write>,
    /// Indexes that are committed and durable here, to be applied in order.
    pub committed: Range<u64>,
    /// Reads, by their context, that are confirmed once this index is applied.
    pub reads: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

#[derive(Debug, thiserror::Error)]
#[error("raft cannot start from the stored log: {0}")]
pub struct CannotStart(String);

/// Dropped by raft, because a transfer is under way or too much is uncommitted. Nothing was appended.
#[derive(Debug)]
pub struct Dropped;

impl Consensus {
    /// `applied` is the index of the state; 0 for a new member that waits for its first snapshot.
    pub fn new(id: MemberId, tail: Tail, applied: u64) -> Result<Consensus, CannotStart> {
        let (commit, last) = (tail.hard_state.commit, tail.last().index);
        if commit > last {
            return Err(CannotStart(format!("commit {commit} is beyond the last entry {last}")));
        }
        if applied > commit {
            return Err(CannotStart(format!("applied {applied} is beyond commit {commit}")));
        }
        let config = raft::Config {
            id: id.0,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            max_uncommitted_size: UNCOMMITTED_BYTES,
            max_committed_size_per_ready: 16 << 20,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, Stored(tail), &logger).map_err(|error| CannotStart(error.to_string()))?;
        let mut consensus = Consensus {
            node,
            outstanding: VecDeque::new(),
            encoded: Encoded::default(),
            extension: Extension::default(),
        };
        consensus.settle_timeout();
        Ok(consensus)
    }

    pub fn tail(&self) -> &Tail {
        &self.node.store().0
    }

    pub fn tail_mut(&mut self) -> &mut Tail {
        &mut self.node.mut_store().0
    }

    pub fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        }
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub fn commit(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// Returns the leader that this member hears. A member that does not vote never starts an election, and would
    /// otherwise name the last leader for ever.
    pub fn leader(&self) -> Option<MemberId> {
        let is_heard = self.node.raft.election_elapsed < 2 * ELECTION_TICKS;
        Some(MemberId(self.node.raft.leader_id)).filter(|leader| leader.0 != 0 && is_heard)
    }

    pub fn transferring(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// Returns the number of ticks until a leader's next heartbeat, or until shortly before a follower may campaign.
    pub fn quiet_ticks(&self) -> usize {
        match self.role() {
            Role::Leader if !self.transferring() => HEARTBEAT_TICKS.saturating_sub(self.node.raft.heartbeat_elapsed()),
            Role::Follower if self.leader().is_some() => QUIET_TICKS.saturating_sub(self.node.raft.election_elapsed),
            _ => 0,
        }
    }

    /// Returns whether the next tick must be left out, because an election waits for slow disks. Ask once for each tick.
    pub fn extends_election(&mut self) -> bool {
        let raft = &self.node.raft;
        if raft.leader_id != 0 {
            self.extension = Extension::default();
        } else if self.outstanding.iter().any(|it| it.votes && !it.done) {
            self.extension.count_sync();
        }
        match raft.state {
            _ if raft.election_elapsed + 1 < raft.randomized_election_timeout() => false,
            StateRole::Candidate => self.extension.grant_to_candidate(),
            _ => self.extension.grant(),
        }
    }

    pub fn tick(&mut self) {
        if !self.is_installing() {
            self.node.tick();
        }
        self.settle_timeout();
    }

    /// A snapshot of the leader replaced entries that raft still counts as not applied. Until it is durable this member
    /// must not campaign: raft would look for membership changes in entries that are gone, and panic.
    fn is_installing(&self) -> bool {
        self.node.raft.raft_log.applied + 1 < self.tail().first_index()
    }

    /// Takes a peer's message. Raft ignores what it cannot use, such as a response from an unknown member or of an old
    /// term.
    pub fn step(&mut self, message: RaftMessage) {
        let campaigns = message.kind == MessageType::MsgTimeoutNow as i32 && self.is_installing();
        if !campaigns && let Some(message) = into_raft(message) {
            // The only possible errors are unknown members and lost proposals, and both are handled elsewhere.
            let _ = self.node.step(message);
        }
        self.settle_timeout();
    }

    /// Appends `proposed` as one step. Call only on a leader. Returns the indexes, all in the current term.
    pub fn propose(&mut self, proposed: Vec<cluster::Entry>) -> Result<Range<u64>, Dropped> {
        let (first, term) = (self.node.raft.raft_log.last_index() + 1, self.term());
        let payloads: Vec<Bytes> = proposed.iter().map(|entry| codec::encode(entry).into()).collect();
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.node.raft.id;
        message.entries =
            payloads.iter().map(|data| eraftpb::Entry { data: data.clone(), ..eraftpb::Entry::default() }).collect();
        let indexes = first..first + payloads.len() as u64;
        let stepped = self.node.step(message);
        self.settle_timeout();
        stepped.map_err(|_| Dropped)?;
        for (index, (data, entry)) in indexes.clone().zip(payloads.into_iter().zip(proposed)) {
            self.encoded.put(LogPoint { term, index }, data, Arc::new(entry));
        }
        Ok(indexes)
    }

    /// Appends a change of voters. An empty change leaves the joint configuration.
    pub fn propose_change(&mut self, change: &MembershipChange) -> Result<LogPoint, Dropped> {
        let index = self.node.raft.raft_log.last_index() + 1;
        let term = self.term();
        let proposed = self.node.propose_conf_change(Vec::new(), conf_change(change));
        self.settle_timeout();
        proposed.map(|()| LogPoint { index, term }).map_err(|_| Dropped)
    }

    /// Requests a read index. It comes back in a `Turn` under `context`, or is lost; then ask again.
    pub fn read_index(&mut self, context: u64) {
        self.node.read_index(context.to_le_bytes().to_vec());
    }

    pub fn transfer_leader(&mut self, to: MemberId) {
        self.node.transfer_leader(to.0);
        self.settle_timeout();
    }

    pub fn report_unreachable(&mut self, peer: MemberId) {
        self.node.report_unreachable(peer.0);
    }

    pub fn report_snapshot(&mut self, peer: MemberId, taken: bool) {
        let status = if taken { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(peer.0, status);
    }

    /// Whether raft is about to hand out the snapshot at `index` to be installed.
    pub fn takes_snapshot(&self, index: u64) -> bool {
        self.node.snap().is_some_and(|snapshot| snapshot.get_metadata().index == index)
    }

    /// Returns the last index that `peer` holds durably. `None` unless this member leads, and for unknown members.
    pub fn matched(&self, peer: MemberId) -> Option<u64> {
        (self.role() == Role::Leader).then(|| self.node.raft.prs().get(peer.0).map(|progress| progress.matched))?
    }

    /// Whether the leader heard from `peer` within the last election timeout and replicates to it without a gap.
    pub fn is_caught_up(&self, peer: MemberId, lag_max: u64) -> bool {
        let last = self.tail().last().index;
        self.node.raft.prs().get(peer.0).is_some_and(|progress| {
            // Raft goes from probing to replicating only at an entry that the peer did not have, which never happens in
            // an idle cluster. A peer that has everything and was heard since the last check of the quorum counts as
            // caught up as well.
            let has_all = progress.state == ProgressState::Probe && progress.recent_active && progress.matched >= last;
            let follows = progress.state == ProgressState::Replicate && progress.matched + lag_max >= last;
            peer.0 == self.node.raft.id || follows || has_all
        })
    }

    /// Tells raft that a configuration entry is applied. Returns the membership that it made.
    pub fn apply_change(&mut self, change: &MembershipChange, at: LogPoint) -> Result<Membership, String> {
        let applied = self.node.apply_conf_change(&conf_change(change)).map_err(|error| error.to_string())?;
        self.settle_timeout();
        Ok(membership(&applied, at))
    }

    pub fn applied(&mut self, index: u64) {
        self.node.advance_apply_to(index);
    }

    pub fn has_turn(&self) -> bool {
        self.node.has_ready()
    }

    /// Returns the next round, if raft has anything to do.
    pub fn turn(&mut self) -> Option<Turn> {
        if !self.has_turn() {
            return None;
        }
        let mut ready = self.node.ready();
        let committed = ready.take_committed_entries();
        // A committed membership change must survive a restart, even if nothing is written after it. A member that
        // forgot it would be back under the old membership, and wait for members that were removed since.
        let durable =
            ready.must_sync() || committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let mut turn = Turn {
            messages: ready.take_messages().into_iter().filter_map(from_raft).collect(),
            reads: ready.take_read_states().into_iter().filter_map(read).collect(),
            committed: range(&committed),
            ..Turn::default()
        };
        let entries: Vec<Entry> = ready.take_entries().into_iter().map(entry_from_raft).collect();
        let before = self.tail().hard_state;
        if let Some(hard_state) = ready.hs() {
            let eraftpb::HardState { term, vote, commit, .. } = *hard_state;
            self.tail_mut().hard_state = HardState { term, vote, commit };
        }
        let hard_state = self.tail().hard_state;
        let snapshot = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty()).and_then(snapshot_meta);
        if let Some(meta) = &snapshot {
            let beneath = codec::decode_membership(&meta.membership).unwrap_or_default();
            self.tail_mut().restore(meta.clone(), beneath);
        }
        self.node.mut_store().0.append(&entries, &mut self.encoded);

        let held: Vec<RaftMessage> = ready.take_persisted_messages().into_iter().filter_map(from_raft).collect();
        let held = if planted!("messages-before-sync") {
            turn.messages.extend(held);
            Vec::new()
        } else {
            held
        };
        let number = ready.number();
        let writes = durable.then(|| self.tail().last());
        if durable {
            let restored = snapshot.as_ref().map(SnapshotMeta::point);
            let mut hard_state = hard_state;
            if planted!("commit-without-its-entries") {
                hard_state.commit = self.tail().snapshot().map_or(0, |snapshot| snapshot.index);
            }
            turn.persist = Some(Write { number, group: Group { hard_state, restored, entries }, snapshot });
        }
        self.node.advance_append_async(ready);
        let votes = (hard_state.term, hard_state.vote) != (before.term, before.vote);
        self.outstanding.push_back(Outstanding { number, writes, votes, messages: held, done: writes.is_none() });
        self.release(&mut turn.messages);
        self.settle_timeout();
        Some(turn)
    }

    /// The write of this number is durable, and so are all before it. Returns the messages that waited for it.
    pub fn persisted(&mut self, number: u64) -> Vec<RaftMessage> {
        for waiting in self.outstanding.iter_mut().filter(|waiting| waiting.number <= number) {
            waiting.done = true;
        }
        let mut messages = Vec::new();
        self.release(&mut messages);
        self.settle_timeout();
        messages
    }

    /// Reports everything at the front that is durable, in order, and releases what waited for it.
    fn release(&mut self, out: &mut Vec<RaftMessage>) {
        let mut last = None;
        while let Some(front) = self.outstanding.pop_front_if(|front| front.done) {
            if let Some(point) = front.writes {
                self.tail_mut().persisted(point);
            }
            let vouches =
                |message: &&RaftMessage| message.kind == MessageType::MsgAppendResponse as i32 && !message.reject;
            if let Some(index) = front.messages.iter().filter(vouches).map(|message| message.index).max() {
                self.tail_mut().vouch(index);
            }
            out.extend(front.messages);
            last = Some(front.number);
        }
        if let Some(number) = last {
            self.node.on_persist_ready(number);
        }
        // A stalled disk must not look like a dead member. Answers to a leader's heartbeat promise nothing durable but
        // the term, so they wait only for writes that change the term.
        let mut blocked = false;
        for waiting in &mut self.outstanding {
            blocked |= waiting.votes && !waiting.done;
            if !blocked {
                let heartbeat = |message: &mut RaftMessage| message.kind == MessageType::MsgHeartbeatResponse as i32;
                out.extend(waiting.messages.extract_if(.., heartbeat));
            }
        }
    }

    fn settle_timeout(&mut self) {
        let timeout = election::timeout(self.tail().membership.voters.iter(), MemberId(self.node.raft.id), self.term());
        self.node.raft.set_randomized_election_timeout(timeout);
    }
}

/// The log as raft reads it.
struct Stored(Tail);

impl Storage for Stored {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, commit } = self.0.hard_state;
        let hard_state = eraftpb::HardState { term, vote, commit, ..eraftpb::HardState::default() };
        Ok(RaftState { hard_state, conf_state: conf_state(&self.0.membership) })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low < self.0.first_index() {
            return Err(StorageError::Compacted.into());
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        Ok(self.0.entries(low, high, bytes_max).cloned().map(entry_into_raft).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing = if index < self.0.first_index() { StorageError::Compacted } else { StorageError::Unavailable };
        self.0.term(index).ok_or(missing.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.0.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.0.last().index)
    }

    /// Returns only the description, because the body travels separately in chunks. Raft refuses a snapshot that does
    /// not name its receiver as a member; `snapshots` then makes a newer one.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        match self.0.snapshot() {
            Some(meta) if meta.index >= request_index && self.0.snapshot_knows(MemberId(to)) => {
                Ok(snapshot_into_raft(meta))
            }
            _ => Err(StorageError::SnapshotTemporarilyUnavailable.into()),
        }
    }
}
