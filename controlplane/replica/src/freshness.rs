//! Computes how fresh this member's state is: the moment before which every decision of the cluster is included in it.
//! A leader knows everything decided before it sent the last message that a majority has answered. A follower knows
//! what its leader had committed when the leader heard a message of the follower, and counts from the moment it sent
//! that message.
//!
//! Messages carry dates from when they were sent, by the clock of the member that will read the date. The time of
//! arrival would say nothing: a message may have waited in the network, or in the queue of a member that stood still.
//! Raft never sees the dates.

use std::collections::{BTreeMap, VecDeque};

use cluster::{MemberId, Membership, Moment};
use planted::planted;

use crate::Replica;
use crate::message::RaftMessage;

/// Maximum number of messages of one follower that wait until a majority has answered the leader: several seconds of
/// heartbeats.
const WORDS_MAX: usize = 64;

/// A date, with the run of the member that it belongs to: another run may use another clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    sent: Moment,
    run: Moment,
}

/// The leader's part, for one leadership.
#[derive(Default)]
pub struct LeaderFreshness {
    /// Keyed by member: when the newest message that it has answered was sent.
    answered: BTreeMap<MemberId, Moment>,
    /// When the newest read that a majority confirmed was requested.
    confirmed: Option<Moment>,
    /// Keyed by member: the dates of its messages.
    stamps: BTreeMap<MemberId, Stamps>,
}

#[derive(Default)]
struct Stamps {
    /// With the moment at which each came, oldest first; at most `WORDS_MAX`.
    waiting: VecDeque<(Moment, Stamp)>,
    /// The newest that came before the leader sent something that a majority has answered.
    covered: Stamp,
}

/// The follower's part.
#[derive(Default)]
pub struct FollowerFreshness {
    /// The newest heartbeat of the leader: sender, term, and when it was sent by the leader's clock.
    beat: Option<(MemberId, u64, Moment)>,
    /// Everything decided before this moment is in the log up to this index, which may not be applied yet.
    promised: Option<(u64, Moment)>,
    /// Everything decided before this moment is in the state.
    known: Option<Moment>,
}

impl LeaderFreshness {
    fn answered(&mut self, from: MemberId, now: Moment, sent: Moment, stamp: Stamp) {
        let newest = self.answered.entry(from).or_default();
        *newest = sent.max(*newest);
        let waiting = &mut self.stamps.entry(from).or_default().waiting;
        if waiting.len() == WORDS_MAX {
            waiting.pop_front();
        }
        waiting.push_back((now, stamp));
    }

    pub fn confirmed(&mut self, asked: Moment) {
        self.confirmed = self.confirmed.max(Some(asked));
    }

    /// Returns the moment before which `me`, the leader, knows every decision. Counts both majorities while the
    /// membership is joint.
    pub fn heard(&self, me: MemberId, now: Moment, membership: &Membership) -> Moment {
        let heard = membership.majority_value(|id| if id == me { Some(now) } else { self.answered.get(&id).copied() });
        heard.max(self.confirmed).unwrap_or_default()
    }

    /// Returns the newest date of `member` that came before `heard`.
    fn covered(&mut self, member: MemberId, heard: Moment) -> Stamp {
        let Some(Stamps { waiting, covered }) = self.stamps.get_mut(&member) else { return Stamp::default() };
        while let Some((_, stamp)) = waiting.pop_front_if(|(came, _)| *came <= heard) {
            *covered = stamp;
        }
        *covered
    }
}

impl FollowerFreshness {
    /// Notes that everything decided before `since` is in the log up to `index`.
    fn promise(&mut self, applied: u64, index: u64, since: Moment) {
        self.known = self.known(applied);
        // Only one promise is open at a time. With entries arriving all the time, a newer one would never be fulfilled.
        if self.promised.is_none_or(|(open, _)| open <= applied) {
            self.promised = Some((index, since));
            self.known = self.known(applied);
        }
    }

    fn known(&self, applied: u64) -> Option<Moment> {
        let kept = self.promised.filter(|(index, _)| *index <= applied || planted!("age-before-it-is-applied"));
        self.known.max(kept.map(|(_, since)| since))
    }
}

impl Replica {
    /// By the lease clock: everything decided before this moment is in the state. `None` if nothing is known since the
    /// start.
    pub(crate) fn knows_until(&self) -> Option<Moment> {
        let applied = self.machine.applied();
        // A leader with a slow disk applies late what the others have committed.
        let heard = self.majority_heard().filter(|_| applied >= self.consensus.commit());
        self.listening.known(applied).max(heard)
    }

    /// Called at every tick, so that a leader that is always a little behind its own commits still knows its freshness.
    pub(crate) fn listen_to_majority(&mut self) {
        if let Some(heard) = self.majority_heard() {
            self.listening.promise(self.machine.applied(), self.consensus.commit(), heard);
        }
    }

    /// Leader that has applied an entry of its own term: returns when it sent the last message that a majority has
    /// answered.
    fn majority_heard(&self) -> Option<Moment> {
        let membership = self.consensus.tail().newest_membership();
        self.is_leader().then(|| self.hearing.heard(self.id, self.now, membership)).filter(|heard| *heard > Moment(0))
    }

    /// Called before the role changes. What was known as leader stays known.
    pub(crate) fn forget_hearing(&mut self) {
        self.listening.known = self.knows_until();
        self.hearing = LeaderFreshness::default();
    }

    /// A majority confirmed that everything decided before `asked` is in the log up to `index`.
    pub(crate) fn read_confirmed(&mut self, asked: Moment, index: u64) {
        self.hearing.confirmed(asked);
        self.listening.promise(self.machine.applied(), index, asked);
    }

    /// Adds dates to outgoing messages.
    pub(crate) fn date(&mut self, messages: &mut [RaftMessage]) {
        let heard = messages.iter().any(RaftMessage::is_heartbeat).then(|| self.majority_heard()).flatten();
        for message in messages {
            self.date_one(message, heard.unwrap_or_default());
        }
    }

    fn date_one(&mut self, message: &mut RaftMessage, heard: Moment) {
        if message.is_heartbeat() {
            let Stamp { sent, run } = self.hearing.covered(message.to, heard);
            message.dates = vec![self.now.0, sent.0, run.0, self.consensus.commit()];
        } else if message.is_heartbeat_answer() {
            let answers =
                self.listening.beat.filter(|(leader, term, _)| (*leader, *term) == (message.to, message.term));
            let sent = answers.map_or(Moment(0), |(_, _, sent)| sent);
            message.dates = vec![sent.0, self.now.0, self.started.0];
        }
    }

    /// Gives raft a message of a peer, without its dates.
    pub(crate) fn step_dated(&mut self, from: MemberId, mut message: RaftMessage) {
        let (term, dates) = (message.term, std::mem::take(&mut message.dates));
        let (is_beat, is_answer) = (message.is_heartbeat(), message.is_heartbeat_answer());
        if let (true, &[sent, stamp, run]) = (is_answer, &dates[..])
            && term == self.consensus.term()
        {
            self.hearing.answered(from, self.now, Moment(sent), Stamp { sent: Moment(stamp), run: Moment(run) });
        }
        self.consensus.step(message);
        if let (true, &[sent, stamp, run, commit]) = (is_beat, &dates[..])
            && (self.consensus.leader(), self.consensus.term()) == (Some(from), term)
        {
            self.listening.beat = Some((from, term, Moment(sent)));
            if planted!("age-by-arrival") {
                self.listening.promise(self.machine.applied(), commit, self.now);
            }
            if run == self.started.0 && stamp > 0 {
                self.listening.promise(self.machine.applied(), commit, Moment(stamp));
            }
        }
    }
}
