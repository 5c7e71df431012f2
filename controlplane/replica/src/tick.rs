//! Handles the passing of time: Raft's ticks, leader duties, and state hashes for the other members. Notices when this
//! member or its machine stood still.

use cluster::{LeaseTerms, Moment, Profile, Revision, Span, State, WallTime};

use crate::election::ELECTION_TICKS;
use crate::message::PeerMessage;
use crate::{Effect, Leadership, Level, Replica};

/// Shortest and longest time between two state hashes that a member sends. Without changes there is nothing new to
/// compare, except for members that missed the last one.
const GOSSIP_EVERY: Span = Span::millis(500);
const GOSSIP_AGAIN: Span = Span::seconds(5);
/// Raft ticks without a leader after which a member counts the majority as lost: three of the longest election timeouts, so that
/// a repeated election is over before.
const MAJORITY_LOST_TICKS: usize = 3 * 2 * ELECTION_TICKS;
/// BOOTTIME and MONOTONIC differ by suspend only. Reading them one after the other costs less than this.
const SUSPEND: Span = Span::millis(50);

pub struct TickClock {
    last: Moment,
    monotonic: Option<Moment>,
    /// Time for which raft has not got its ticks yet.
    owed: Span,
    /// A gap was noticed since the last tick.
    stalled: bool,
    /// Raft ticks since this member last knew a leader. Counts ticks and not time, because a member that slept has not looked
    /// for a leader.
    leaderless: usize,
    /// When the last state hash was sent, and of which revision.
    gossiped: (Moment, Revision),
}

impl TickClock {
    pub fn new(now: Moment) -> TickClock {
        TickClock {
            last: now,
            monotonic: None,
            owed: Span::ZERO,
            stalled: false,
            leaderless: 0,
            gossiped: (now, Revision(0)),
        }
    }
}

/// Returns the length of a Raft tick. An election takes between half a heartbeat and a whole one, so a new leader is
/// there before any node is suspect.
pub fn raft_tick(state: Option<&State>) -> Span {
    let terms: LeaseTerms = state.map_or(Profile::Default.terms(), |state| state.settings().terms);
    Span(terms.heartbeat.0 / (2 * ELECTION_TICKS as u64))
}

impl Replica {
    pub(crate) fn tick(&mut self, monotonic: Moment, wall: WallTime) {
        let every = self.tick_every();
        let gap = self.now.since(self.clock.last);
        self.note_clock(self.id, wall);
        self.advance_cluster_time(gap);
        let awake = self.clock.monotonic.map_or(gap, |before| monotonic.since(before));
        self.clock.last = self.now;
        self.clock.monotonic = Some(monotonic);
        let slept = gap.saturating_sub(awake) > SUSPEND || awake.saturating_sub(gap) > SUSPEND;
        if slept {
            self.stalled(gap);
        }
        let stalled = slept || std::mem::take(&mut self.clock.stalled);
        // After a stall raft gets one tick only, because the peers' messages of that time are still in the queue.
        self.clock.owed = if stalled { every } else { self.clock.owed + gap };
        while self.clock.owed >= every {
            self.clock.owed = self.clock.owed.saturating_sub(every);
            if self.consensus.extends_election() {
                continue;
            }
            self.consensus.tick();
            self.clock.leaderless = if self.consensus.leader().is_some() { 0 } else { self.clock.leaderless + 1 };
        }
        self.notice_role();
        self.transfer_progress();
        self.reads.tick(self.now, &mut self.effects);
        self.listen_to_majority();
        self.duty(Leadership::tick);
        self.correct_dates();
        self.move_for_disk();
        self.tell_leaving();
        let (told_at, told) = self.clock.gossiped;
        let is_news = self.machine.applied() != told.0;
        if self.now.since(told_at) >= if is_news { GOSSIP_EVERY } else { GOSSIP_AGAIN } {
            self.gossip();
        }
    }

    /// Returns when the next `Tick` is needed, if nothing is under way and ticks may be left out. Ask again after every turn.
    /// An input that comes before needs a `Tick` first, or Raft would count the time before it as time after it.
    /// The time without ticks counts towards a stall *(a2)*, and is less than half of one.
    pub fn idle_until(&self) -> Option<Moment> {
        // A tick has sent this hash, so the duties have seen the last entry.
        let is_settled = self.clock.gossiped.1.0 == self.consensus.tail().last().index && self.writing.is_empty();
        let has_requests = !self.reads.is_empty() || self.changing.is_some() || self.transfer.is_some();
        if !is_settled || has_requests || self.clock.stalled || self.halted {
            return None;
        }
        let quiet = self.tick_every() * self.consensus.quiet_ticks() as u64;
        let until = self.clock.last + quiet.saturating_sub(self.clock.owed);
        let until = if self.leading { self.leadership.idle_until(until)? } else { until };
        (until > self.clock.last).then_some(until)
    }

    /// Whether this member has known no leader for longer than elections take: it is cut off from the majority, or there is none.
    pub fn has_lost_majority(&self) -> bool {
        self.consensus.leader().is_none() && self.clock.leaderless >= MAJORITY_LOST_TICKS
    }

    /// The first input after a gap notices it, so that no answer counts the time slept through as time in which this
    /// member listened.
    pub(crate) fn notice_gap(&mut self) {
        let gap = self.now.since(self.clock.last);
        if gap > Span(self.tick_every().0 * 2 * ELECTION_TICKS as u64) {
            self.stalled(gap);
            self.clock.last = self.now;
            self.clock.monotonic = None;
            self.clock.stalled = true;
        }
    }

    fn stalled(&mut self, gap: Span) {
        self.leases.stalled(self.now, gap);
        self.leadership.stalled();
        self.leaving.listens_since = self.now;
        self.say(
            Level::Warn,
            format!("this member or its clock stood still for {gap}; no node is suspected for that time"),
        );
    }

    fn gossip(&mut self) {
        let Some(state) = self.machine.state() else { return };
        self.clock.gossiped = (self.now, state.revision());
        let message = PeerMessage::StateHash { revision: state.revision(), hash: state.hash(), wall: self.own_clock() };
        let peers = self.consensus.tail().membership.all_voters().into_iter().filter(|peer| *peer != self.id);
        self.effects.extend(peers.map(|to| Effect::Send { to, message: message.clone() }));
    }
}
