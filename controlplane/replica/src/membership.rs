//! Changes of voters and of the leader: one at a time, by joint consensus, and only while all voters keep up *(b15)*.
//! Refuses a request at the wrong moment and says why. See docs/reference/guarantees.md.

use cluster::{MemberId, Moment, Span};

use crate::codec::{MembershipChange, Step};
use crate::raft::Role;
use crate::{Answer, Change, Level, ProposeError, Replica, Ticket};

/// Number of entries that a voter may lag behind during a change: about what is written between two heartbeats.
const LAG_MAX: u64 = 2_000;

/// Least time for which a transfer is tried. Short, because proposals are refused meanwhile.
const TRANSFER_WITHIN: Span = Span::millis(600);

pub struct Transfer {
    pub ticket: Ticket,
    to: MemberId,
    until: Moment,
}

pub struct Changing {
    pub ticket: Ticket,
    pub index: u64,
}

impl Replica {
    pub(crate) fn change_membership(&mut self, ticket: Ticket, change: Change) {
        let proposed = self.may_change(change).and_then(|()| {
            let step = match change {
                Change::AddLearner(id) => Step::AddLearner(id),
                Change::Promote(id) => Step::AddVoter(id),
                Change::Remove(id) => Step::Remove(id),
            };
            let change = MembershipChange { steps: vec![step] };
            self.consensus.propose_change(&change).map_err(|_| ProposeError::Overloaded)
        });
        match proposed {
            Ok(point) => self.changing = Some(Changing { ticket, index: point.index }),
            Err(error) => self.answer(ticket, Answer::Failed(error)),
        }
    }

    fn may_change(&self, change: Change) -> Result<(), ProposeError> {
        let refused = |why: &str| Err(ProposeError::Refused(why.to_owned()));
        let not_now = |why: &str| Err(ProposeError::NotNow(why.to_owned()));
        if self.consensus.role() != Role::Leader {
            return Err(ProposeError::NotLeader { hint: self.leader().filter(|leader| *leader != self.id) });
        }
        let tail = self.consensus.tail();
        let membership = &tail.membership;
        if !self.is_leader() || tail.has_unapplied_change() || membership.is_joint() || self.changing.is_some() {
            return not_now("another membership change is under way; try again when it is done");
        }
        let heartbeat = self.state().map_or_else(Default::default, |state| state.settings().terms.heartbeat);
        if membership.index > 0 && self.now.since(self.membership_since) < heartbeat * 2 {
            return not_now("the last membership change is less than two heartbeats old; try again");
        }
        let leaving = match change {
            Change::Remove(id) => Some(id),
            _ => None,
        };
        let behind = |id: &&MemberId| Some(**id) != leaving && !self.consensus.is_caught_up(**id, LAG_MAX);
        if let Some(id) = membership.voters.iter().find(behind) {
            return not_now(&format!("voter {id} is behind; a membership change now could cost the quorum"));
        }
        match change {
            Change::AddLearner(id) if membership.votes(id) || membership.learners.contains(&id) => {
                refused(&format!("{id} is a member of the configuration already"))
            }
            Change::Promote(id) if membership.votes(id) => refused(&format!("{id} is a voter already")),
            Change::Promote(id) if !membership.learners.contains(&id) => refused(&format!("{id} is not a learner")),
            Change::Promote(id) if !self.consensus.is_caught_up(id, LAG_MAX) => {
                not_now(&format!("{id} has not caught up yet; try again"))
            }
            Change::Remove(id) if id == self.id => {
                refused("the leader cannot be removed; transfer the leadership first")
            }
            Change::Remove(id) if !membership.votes(id) && !membership.learners.contains(&id) => {
                refused(&format!("{id} is not a member of the configuration"))
            }
            Change::Remove(id) if membership.votes(id) && membership.voters.len() == 1 => {
                refused("the last voter cannot be removed")
            }
            _ => Ok(()),
        }
    }

    /// Leaves an applied joint configuration when nothing else is pending, whichever leader entered it *(b15)*.
    pub(crate) fn leave_joint(&mut self) {
        // Dropped during a transfer. The next tick or the next leader tries again.
        let _ = self.consensus.propose_change(&MembershipChange::default());
    }

    /// Called after a configuration entry was applied.
    pub(crate) fn membership_applied(&mut self) {
        let membership = self.consensus.tail().membership.clone();
        let done = |changing: &mut Changing| !membership.is_joint() && membership.index > changing.index;
        if let Some(changing) = self.changing.take_if(done) {
            self.answer(changing.ticket, Answer::Done);
        }
        if !membership.votes(self.id) && !membership.learners.contains(&self.id) {
            self.say(Level::Warn, "this member is no longer in the configuration".to_owned());
            self.halt(crate::Halt::Removed);
        }
    }

    pub(crate) fn transfer_leader(&mut self, ticket: Ticket, to: Option<MemberId>) {
        if self.consensus.role() != Role::Leader {
            let hint = self.leader().filter(|leader| *leader != self.id);
            return self.answer(ticket, Answer::Failed(ProposeError::NotLeader { hint }));
        }
        let refused = |why: String| Answer::Failed(ProposeError::Refused(why));
        let voters = self.consensus.tail().membership.voters.clone();
        let best = || {
            let others = voters.iter().copied().filter(|id| *id != self.id);
            others.max_by_key(|id| self.consensus.matched(*id))
        };
        match to.or_else(best) {
            Some(to) if to == self.id => self.answer(ticket, Answer::Done),
            Some(to) if !voters.contains(&to) => self.answer(ticket, refused(format!("{to} is not a voter"))),
            Some(to) if !self.consensus.is_caught_up(to, LAG_MAX) => {
                self.answer(ticket, refused(format!("{to} is behind or cannot be reached")));
            }
            Some(_) if self.transfer.is_some() => {
                self.answer(ticket, refused("another transfer is under way".to_owned()));
            }
            Some(to) => {
                self.consensus.transfer_leader(to);
                // One try lasts half a heartbeat, and a member ignores it until it has applied its own promotion.
                let two_tries = self.state().map_or(TRANSFER_WITHIN, |state| state.settings().terms.heartbeat);
                self.transfer = Some(Transfer { ticket, to, until: self.now + two_tries.max(TRANSFER_WITHIN) });
            }
            None => self.answer(ticket, refused("there is no other voter".to_owned())),
        }
    }

    /// A leader whose disk stands still keeps sending heartbeats but applies nothing, fencing included. Another member
    /// takes over.
    pub(crate) fn move_for_disk(&mut self) {
        let lease = self.state().map_or_else(Default::default, |state| state.settings().terms.lease);
        let stands = self.writing.first_key_value().is_some_and(|(_, since)| self.now.since(*since) >= lease);
        let recently = self.moved_for_disk.is_some_and(|moved| self.now.since(moved) < lease);
        if !self.leading || !stands || recently || self.consensus.transferring() {
            return;
        }
        let voters = self.consensus.tail().membership.voters.clone();
        let others = voters.iter().copied().filter(|id| *id != self.id && self.consensus.is_caught_up(*id, LAG_MAX));
        if let Some(to) = others.max_by_key(|id| self.consensus.matched(*id)) {
            self.moved_for_disk = Some(self.now);
            self.say(Level::Warn, format!("the disk has written nothing for {lease}: the leadership moves to {to}"));
            self.consensus.transfer_leader(to);
        }
    }

    /// Raft gives up a transfer after an election timeout, without a message. On a busy machine it is tried again.
    pub(crate) fn transfer_progress(&mut self) {
        if !self.leading || self.consensus.transferring() {
            return;
        }
        let Some(Transfer { ticket, to, until }) = self.transfer.take() else { return };
        if self.now < until && self.consensus.is_caught_up(to, LAG_MAX) {
            self.consensus.transfer_leader(to);
            self.transfer = Some(Transfer { ticket, to, until });
            return;
        }
        let why = "the other member did not take over in time; this member still leads".to_owned();
        self.answer(ticket, Answer::Failed(ProposeError::Refused(why)));
    }

    pub(crate) fn answer_reads(&mut self) {
        let ready = self.reads.ready(self.machine.applied());
        for ticket in ready {
            let Some(state) = self.machine.state().cloned() else { return };
            self.answer(ticket, Answer::State(Box::new(state)));
        }
    }
}
