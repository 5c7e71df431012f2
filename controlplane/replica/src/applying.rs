//! Applies committed entries in order: the state changes, leases and leader duties learn of it, and the proposer gets
//! its answer. Halts the member where its state would differ from the others'.

use std::sync::Arc;

use cluster::command::{Command, Entry};
use cluster::{Applied, Event, Rejected, Revision, Span, WallTime};
use record::LogPoint;

use crate::log::EntryPayload;
use crate::proposals::Origin;
use crate::{Answer, Effect, Halt, Level, ProposeError, Replica};

impl Replica {
    pub(crate) fn apply(&mut self, index: u64) {
        let tail = self.consensus.tail_mut();
        let (Some(payload), Some(term)) = (tail.take_meaning(index), tail.term(index)) else {
            let error = "the entry is committed but not in the log".into();
            return self.halt(Halt::Unreadable { index, error });
        };
        let mut membership = None;
        let actor = if let EntryPayload::Command(entry) = &payload { entry.actor.clone() } else { None };
        let applied = match &payload {
            EntryPayload::Settle => {
                let entry = Entry { at: WallTime(0), request: None, actor: None, command: Command::Settle };
                self.machine.command(index, &entry)
            }
            EntryPayload::Command(entry) => self.machine.command(index, entry),
            EntryPayload::Membership(change) => {
                let expected = change.after(&tail.membership, LogPoint { index, term });
                match self.consensus.apply_change(change, LogPoint { index, term }) {
                    Ok(made) if made == expected => {}
                    Ok(made) => return self.halt(Halt::membership(index, &expected, &made)),
                    Err(error) => return self.halt(Halt::Unreadable { index, error: error.into() }),
                }
                membership = Some(expected.clone());
                self.machine.membership(index, expected)
            }
            EntryPayload::Unreadable(error) => {
                let error = error.clone();
                return self.halt(Halt::Unreadable { index, error });
            }
        };
        let Some(applied) = applied else {
            let error = "there is no state to apply it to".into();
            return self.halt(Halt::Unreadable { index, error });
        };
        let changed = membership.is_some();
        self.consensus.tail_mut().applied(index, &payload, membership);
        self.consensus.applied(index);
        if changed {
            self.membership_since = self.now;
            self.leases.membership(self.now, self.consensus.tail());
            self.membership_applied();
        } else if let Some(changing) = self.changing.take_if(|changing| changing.index == index) {
            // Raft puts an empty entry in the place of a change that comes at a wrong moment.
            self.answer(changing.ticket, Answer::Failed(ProposeError::Lost));
        }
        self.applied(index, term, actor, applied);
    }

    pub(crate) fn applied(&mut self, index: u64, term: u64, actor: Option<Arc<str>>, mut applied: Applied) {
        for event in &applied.events {
            if let Event::NodeRegistered { node, incarnation, .. } = event {
                self.leases.registered(self.now, *node, *incarnation);
            }
        }
        self.notice_role();
        if self.leading && term == self.consensus.term() && !self.leadership.is_settled() {
            self.leadership.settle();
            self.advance_cluster_time(Span::ZERO);
        }
        let at = self.state().map(|state| state.date(state.clock())).unwrap_or_default();
        let events = std::mem::take(&mut applied.events);
        let place = self.effects.len();
        if self.leading {
            self.leadership.entry_done(index, self.now);
            self.duty(|leadership, draft| leadership.applied(draft, &events, &applied.outcome));
        }
        // Events come before what the leader's duties make of them.
        self.effects.insert(place, Effect::Applied { revision: Revision(index), events, at, actor });
        match self.open.remove(&index) {
            Some(Origin::Client(ticket)) => self.answer(ticket, Answer::Applied(applied)),
            Some(Origin::Registration(link)) => {
                self.duty(|leadership, draft| leadership.registered(link, &applied.outcome, draft));
            }
            Some(Origin::Duty) => self.say_what_makes_no_sense(&applied),
            None => {}
        }
        if let Some(reason) = self.comparison.applied(&self.machine, self.consensus.tail()) {
            self.halt(reason);
        }
    }

    /// The state now and then refuses what a leader duty proposed, because something else came first. A refusal as
    /// invalid is different: it means that an agent reported something that cannot be, such as a node of another
    /// cluster's past.
    fn say_what_makes_no_sense(&mut self, applied: &Applied) {
        if let Err(refusal @ Rejected::Invalid { .. }) = &applied.outcome {
            self.say(Level::Warn, format!("refused: {refusal}"));
        }
    }
}
