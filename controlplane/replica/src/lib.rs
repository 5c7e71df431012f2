//! The core of a member: Raft, the replicated state, node leases, and the duties of a leader.
//!
//! Takes `Input`s with the time of the member's lease clock and returns `Effect`s, to be carried out in order. It has
//! no thread, clock, disk, network or randomness: the same inputs give the same effects.
//! `handle` takes one input. `turn` is called once after a batch of them and lets Raft speak, so that the proposals of
//! a batch become one append, its reads one ReadIndex, and its writes one sync.

mod exchange;
mod codec;
mod leadership;
mod leases;
mod log;
mod machine;
mod message;
mod raft;
mod election;
mod proposals;
mod applying;
mod peers;
mod comparison;
mod membership;
mod reads;
mod freshness;
mod snapshots;
mod leaving;
mod tick;
mod cluster_time;
pub mod recovery;

use std::collections::BTreeMap;

use cluster::{MemberId, Moment, Revision, Span, State, WallTime};
use planted::planted;

pub use crate::codec::{MembershipChange, Step, decode_membership, encode_membership};
use crate::comparison::Comparison;
pub use crate::exchange::*;
use crate::freshness::{FollowerFreshness, LeaderFreshness};
use crate::leadership::{Draft, Leadership};
pub use crate::leadership::{NodeView, Seen, Transition};
pub use crate::leases::Leases;
pub use crate::log::{EntryPayload, Tail};
use crate::machine::Machine;
use crate::membership::{Changing, Transfer};
pub use crate::message::{NodeAge, PeerMessage, RaftMessage};
use crate::peers::LostLog;
use crate::proposals::{Origin, Proposal};
use crate::raft::Consensus;
pub use crate::raft::{CannotStart, Role, Write};
use crate::reads::Reads;
use crate::snapshots::Snapshots;
use crate::tick::TickClock;

pub struct Replica {
    id: MemberId,
    now: Moment,
    wall: WallTime,
    time: cluster_time::ClusterTime,
    clock: TickClock,
    consensus: Consensus,
    machine: Machine,
    leases: Leases,
    leadership: Leadership,
    leaving: leaving::Leaving,
    proposals: Vec<Proposal>,
    /// Keyed by index: the origin of each entry whose outcome is awaited.
    open: BTreeMap<u64, Origin>,
    reads: Reads,
    changing: Option<Changing>,
    transfer: Option<Transfer>,
    /// Writes that are not durable yet, by number, with the moment at which each was ordered.
    writing: BTreeMap<u64, Moment>,
    /// When leadership was last passed on because of a slow disk.
    moved_for_disk: Option<Moment>,
    hearing: LeaderFreshness,
    listening: FollowerFreshness,
    /// Peers that lost data. Their Raft messages are ignored.
    amnesiac: BTreeMap<MemberId, LostLog>,
    comparison: Comparison,
    snapshots: Snapshots,
    cold: bool,
    started: Moment,
    /// The commit index that this member knew when it stopped. Until it is applied again, the state is older than what
    /// this member once said.
    committed_before: u64,
    membership_since: Moment,
    leading: bool,
    halted: bool,
    effects: Vec<Effect>,
}

impl Replica {
    /// Creates a member from its store, or a new member. Errs if the store contradicts itself.
    pub fn new(config: Config, start: Start, now: Moment) -> Result<Replica, CannotStart> {
        let Start { state, snapshot, mut hard_state, entries } = start;
        let machine = Machine::new(state);
        // A commit index alone is not synced, but whatever is applied was committed.
        hard_state.commit = hard_state.commit.max(machine.applied());
        let mut membership = machine.state().map(|state| state.membership().clone()).unwrap_or_default();
        if planted!("membership-beneath-forgotten") {
            (membership.term, membership.index) = (0, 0);
        }
        let tail = Tail::new(hard_state, membership, snapshot, entries);
        let committed_before = tail.hard_state.commit;
        let consensus = Consensus::new(config.id, tail, machine.applied())?;
        let mut leases = Leases::new(config.id, config.started);
        leases.membership(config.started, consensus.tail());
        if let Some(state) = machine.state() {
            leases.restored(config.started, state);
        }
        Ok(Replica {
            id: config.id,
            now,
            wall: WallTime(0),
            time: cluster_time::ClusterTime::default(),
            clock: TickClock::new(now),
            consensus,
            machine,
            leases,
            leadership: Leadership::default(),
            leaving: leaving::Leaving::default(),
            proposals: Vec::new(),
            open: BTreeMap::new(),
            reads: Reads::new(config.id, config.started),
            changing: None,
            transfer: None,
            writing: BTreeMap::new(),
            moved_for_disk: None,
            hearing: LeaderFreshness::default(),
            listening: FollowerFreshness::default(),
            amnesiac: BTreeMap::new(),
            comparison: Comparison::default(),
            snapshots: Snapshots::new(config.snapshot_every),
            cold: config.cold,
            started: config.started,
            committed_before,
            membership_since: now,
            leading: false,
            halted: false,
            effects: Vec::new(),
        })
    }

    /// Returns how often `Tick` is needed: the length of a Raft tick, which follows from the lease profile.
    pub fn tick_every(&self) -> Span {
        tick::raft_tick(self.state())
    }

    /// The applied state; `None` until a new member has its first snapshot.
    pub fn state(&self) -> Option<&State> {
        self.machine.state()
    }

    pub fn leader(&self) -> Option<MemberId> {
        self.consensus.leader()
    }

    /// Whether this member leads and has applied an entry of its own term.
    pub fn is_leader(&self) -> bool {
        self.leading && self.leadership.is_settled()
    }

    /// Whether the state is at least as new as the log said at this member's start.
    pub fn has_replayed(&self) -> bool {
        self.machine.applied() >= self.committed_before
    }

    /// Returns the log that the store must hold if this member has spoken truly. For checks from outside.
    pub fn tail(&self) -> &Tail {
        self.consensus.tail()
    }

    pub fn status(&self) -> Status {
        let tail = self.consensus.tail();
        let known = tail.membership.all_voters().into_iter().chain(tail.membership.learners.iter().copied());
        Status {
            id: self.id,
            role: self.consensus.role(),
            term: self.consensus.term(),
            leader: self.consensus.leader(),
            knows_until: self.knows_until(),
            commit: self.consensus.commit(),
            applied: Revision(self.machine.applied()),
            durable: tail.held(),
            last: tail.last(),
            first_index: tail.first_index(),
            matched: known.filter_map(|id| Some((id, self.consensus.matched(id)?))).collect(),
            nodes: self.leadership.views(self.wall),
            transitions: self.leadership.transitions(),
            overdue_stops: self.leadership.overdue_stops(),
            may_end: self.may_end(),
            clocks: self.clocks().collect(),
            agreed_date: self.agreed_date(),
        }
    }

    /// Takes one input. Nothing is sent before the next `turn`.
    pub fn handle(&mut self, now: Moment, input: Input) {
        if self.halted {
            return self.refuse(input);
        }
        self.now = self.now.max(now);
        self.notice_gap();
        match input {
            Input::Tick { monotonic, wall } => self.tick(monotonic, wall),
            Input::Peer { from, message } => self.peer(from, message),
            Input::PeerUnreachable { peer } => self.consensus.report_unreachable(peer),
            Input::SnapshotSent { peer, taken } => self.consensus.report_snapshot(peer, taken),
            Input::SnapshotArrived { from, message, state } => self.snapshot_arrived(from, *message, *state),
            Input::Persisted { number } => self.persisted(number),
            Input::SnapshotSaved { meta } => self.snapshot_saved(meta),
            Input::SnapshotFailed => self.snapshots.failed(self.now),
            Input::Propose { ticket, request, actor, command } => {
                let origin = Origin::Client(ticket);
                self.proposals.push(Proposal { origin, key: None, request, actor, command: *command });
            }
            Input::Read { ticket } => self.reads.ask(ticket, self.now),
            Input::ChangeMembership { ticket, change } => self.change_membership(ticket, change),
            Input::TransferLeader { ticket, to } => self.transfer_leader(ticket, to),
            Input::Heartbeat { link, from, heartbeat } => self.heartbeat(link, from, *heartbeat),
            Input::AgentOpened { link, node, generation } => {
                // A node that serves another generation registers there, and runs what it is told there.
                let ours = self.state().is_some_and(|state| state.generation() == generation);
                if self.is_leader() && (ours || planted!("session-of-another-generation")) {
                    self.leadership.agent_opened(link, node);
                } else {
                    self.effects.push(Effect::DropAgent { link });
                }
            }
            Input::AgentMessage { link, message } => {
                self.duty(|leadership, draft| leadership.agent_said(link, message, draft));
            }
            Input::Leave { action } => self.leave(action),
            Input::AgentClosed { link } => self.leadership.agent_closed(link),
            Input::Planned { plan } => {
                if self.is_leader() {
                    self.duty(|leadership, draft| leadership.planned(*plan, draft));
                }
            }
            Input::FenceConfirmed { node, incarnation, method, evidence } => {
                let proof = cluster::Proof::Confirmed { method, evidence };
                if self.leading {
                    self.leadership.confirmed(node, incarnation, proof);
                    self.duty(Leadership::tick);
                }
            }
        }
    }

    /// Whether a `turn` would do anything now. Most ticks and most answers leave nothing to do.
    pub fn is_stirred(&self) -> bool {
        let has_changed_role = (self.consensus.role() == Role::Leader) != self.leading;
        let has_work = has_changed_role || self.consensus.has_turn() || self.snapshot_is_due();
        !self.effects.is_empty() || !self.halted && (has_work || !self.proposals.is_empty() || self.reads.are_waiting())
    }

    /// Lets Raft process everything since the last turn. The effects are to be carried out in order.
    pub fn turn(&mut self, now: Moment) -> Vec<Effect> {
        self.now = self.now.max(now);
        if !self.halted {
            // Applying entries may lead to proposals (plans, registrations), which should leave with this turn.
            loop {
                self.flush_proposals();
                self.reads.flush(&mut self.consensus, self.now);
                let mut spoke = false;
                while !self.halted
                    && let Some(turn) = self.consensus.turn()
                {
                    spoke = true;
                    self.carry(turn);
                }
                if self.halted || !spoke {
                    break;
                }
                self.notice_role();
                self.duty(Leadership::settled_turn);
                if self.proposals.is_empty() {
                    break;
                }
            }
            self.notice_role();
            self.answer_reads();
            self.maybe_snapshot();
        }
        std::mem::take(&mut self.effects)
    }

    fn carry(&mut self, turn: raft::Turn) {
        self.send(turn.messages);
        if let Some(write) = turn.persist {
            self.writing.insert(write.number, self.now);
            let installed = write.snapshot.clone().map(|meta| (write.number, meta));
            self.effects.push(Effect::Persist(Box::new(write)));
            if let Some((number, meta)) = installed {
                self.install(number, meta);
            }
            self.leases.membership(self.now, self.consensus.tail());
        }
        for (context, index) in turn.reads {
            if let Some(asked) = self.reads.confirmed(context, index) {
                self.read_confirmed(asked, index);
            }
        }
        for index in turn.committed {
            if !self.halted {
                self.apply(index);
            }
        }
    }

    fn send(&mut self, mut messages: Vec<RaftMessage>) {
        self.date(&mut messages);
        for message in messages {
            let to = message.to;
            let effect = match message.snapshot.clone() {
                Some(meta) => Effect::SendSnapshot { to, meta, message: Box::new(message) },
                None => Effect::Send { to, message: PeerMessage::Raft(Box::new(message)) },
            };
            self.effects.push(effect);
        }
    }

    fn persisted(&mut self, number: u64) {
        while let Some(oldest) = self.writing.first_entry().filter(|oldest| *oldest.key() <= number) {
            oldest.remove();
        }
        let messages = self.consensus.persisted(number);
        if let Some(index) = self.snapshots.installed(number) {
            self.consensus.applied(index);
        }
        self.send(messages);
    }

    /// Runs a duty of the leader on the current state and takes up what it asks for.
    fn duty(&mut self, duty: impl FnOnce(&mut Leadership, &mut Draft<'_>)) {
        let Some(state) = self.machine.state().filter(|_| self.leading) else { return };
        let mut draft = Draft {
            now: self.now,
            wall: self.wall,
            me: self.id,
            state,
            tail: self.consensus.tail(),
            leases: &self.leases,
            propose: Vec::new(),
            effects: Vec::new(),
            transfer: None,
            leave_joint: false,
            cold: self.cold.then(|| self.now.since(self.started)),
            membership_since: self.membership_since,
        };
        duty(&mut self.leadership, &mut draft);
        let Draft { propose, effects, transfer, leave_joint, .. } = draft;
        self.effects.extend(effects);
        let proposal = |(origin, key, command)| Proposal { origin, key, request: None, actor: None, command };
        self.proposals.extend(propose.into_iter().map(proposal));
        if let Some(to) = transfer {
            self.consensus.transfer_leader(to);
        }
        if leave_joint {
            self.leave_joint();
        }
    }

    /// Notices that this member began or ceased to lead. Its duties as leader end with the leadership.
    fn notice_role(&mut self) {
        let leads = self.consensus.role() == Role::Leader;
        if leads == self.leading {
            return;
        }
        self.forget_hearing();
        self.leaving.listens_since = self.now;
        self.leading = leads;
        self.advance_cluster_time(Span::ZERO);
        let term = self.consensus.term();
        self.say(Level::Info, if leads { format!("leads term {term}") } else { format!("follows in term {term}") });
        if leads {
            self.leadership.resign();
            return;
        }
        let links = self.leadership.resign();
        self.effects.extend(links.into_iter().map(|link| Effect::DropAgent { link }));
        for (_, origin) in std::mem::take(&mut self.open) {
            self.not_proposed(origin, None, ProposeError::Lost);
        }
        if let Some(changing) = self.changing.take() {
            self.answer(changing.ticket, Answer::Failed(ProposeError::Lost));
        }
        if let Some(transfer) = self.transfer.take() {
            self.answer(transfer.ticket, Answer::Done);
        }
    }

    fn say(&mut self, level: Level, text: String) {
        self.effects.push(Effect::Say { level, text });
    }

    /// Answers all open requests, because the process ends with the halt.
    fn halt(&mut self, reason: Halt) {
        if std::mem::replace(&mut self.halted, true) {
            return;
        }
        let open = std::mem::take(&mut self.open).into_values();
        let proposed = std::mem::take(&mut self.proposals).into_iter().map(|proposal| proposal.origin);
        let clients = open.chain(proposed).filter_map(|origin| match origin {
            Origin::Client(ticket) => Some(ticket),
            Origin::Duty | Origin::Registration(_) => None,
        });
        let tickets: Vec<Ticket> = clients
            .chain(self.reads.abandon())
            .chain(self.changing.take().map(|changing| changing.ticket))
            .chain(self.transfer.take().map(|transfer| transfer.ticket))
            .collect();
        for ticket in tickets {
            self.answer(ticket, Answer::Failed(ProposeError::Lost));
        }
        self.effects.push(Effect::Halt { reason });
    }

    /// Inputs after the halt change nothing.
    fn refuse(&mut self, input: Input) {
        if let Input::Propose { ticket, .. }
        | Input::Read { ticket }
        | Input::ChangeMembership { ticket, .. }
        | Input::TransferLeader { ticket, .. } = input
        {
            self.answer(ticket, Answer::Failed(ProposeError::Lost));
        }
    }
}
