//! Sends messages to the leader, at most one of each kind in a turn. Every new session gets everything again, because a leader
//! may have died with what it was told. The driver finds the leader.

use cluster::agent::{DesiredItem, ToLeader, Wanted};
use cluster::{ContainerId, MemberId, Moment, Span};

use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;

/// Interval of looking for a leader, short enough that it does not delay a failover.
const SEEK: Span = Span::millis(500);

#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    leader: Option<MemberId>,
    /// Without a session: when to look for a leader again.
    seek: Moment,
    /// The list of what runs here and of what is missing is due.
    holding_owed: bool,
}

impl Session {
    pub fn owe_holding(&mut self) {
        self.holding_owed = true;
    }
}

impl Agent {
    pub(crate) fn open_session(&mut self, now: Moment, member: MemberId) {
        self.session = Session { leader: Some(member), seek: now, holding_owed: true };
        self.reports.repeat_all(now);
        self.terms.repeat();
        self.class.repeat(now);
        self.findings.repeat(now);
        self.services.repeat(now);
        self.disks.repeat(now);
        match &mut self.phase {
            AgentPhase::Registering { again, .. } | AgentPhase::Left { again: Some(again) } => *again = now,
            _ => {}
        }
    }

    pub(crate) fn close_session(&mut self, now: Moment) {
        self.session = Session { leader: None, seek: now, holding_owed: false };
    }

    pub(crate) fn speak(&mut self, now: Moment) {
        if self.session.leader.is_none() {
            return self.seek_leader(now);
        }
        match self.phase {
            AgentPhase::Waking => {}
            AgentPhase::Ending(_) => self.tell_class(now),
            AgentPhase::Registering { again, .. } if again <= now => self.register(now),
            AgentPhase::Left { again: Some(again) } if again <= now => self.say_left(now),
            AgentPhase::Registering { .. } | AgentPhase::Left { .. } => {}
            AgentPhase::Serving { registered } if registered <= self.durable => {
                self.tell_holding();
                self.tell_reports(now);
                self.tell_terms(now);
                self.tell_class(now);
                self.tell_account(now);
                self.tell_services(now);
                self.tell_disks(now);
                self.tell_mirrors();
            }
            AgentPhase::Serving { .. } => {}
        }
    }

    fn seek_leader(&mut self, now: Moment) {
        if self.session.seek <= now {
            self.session.seek = now + SEEK;
            self.out.push(Effect::SeekLeader);
        }
    }

    /// Sends the list of what runs here. With it an agent introduces itself to a new leader.
    fn tell_holding(&mut self) {
        if !std::mem::take(&mut self.session.holding_owed) {
            return;
        }
        let missing = self.desired.items().filter(|item| self.misses_spec(item)).map(|item| item.container).collect();
        let (incarnation, revision) = (self.journal.incarnation, self.journal.revision);
        self.out.push(Effect::ToLeader(ToLeader::Holding { incarnation, revision, missing }));
    }

    fn misses_spec(&self, item: &DesiredItem) -> bool {
        let needed = match item.wanted {
            Wanted::Stop => false,
            Wanted::Prepare => true,
            Wanted::Run | Wanted::Job => {
                !self.is_under_way(item.container) && !self.journal.is_closed(item.container, item.epoch)
            }
        };
        needed && self.desired.spec(item.spec).is_none()
    }

    fn is_under_way(&self, container: ContainerId) -> bool {
        self.actual.iter().any(|((of, _), work)| of == container && work.is_living())
    }

    /// Sends reports that are due. A leaving node holds back closings: the leader would answer them by new starts here, and the
    /// end of the incarnation covers them all.
    fn tell_reports(&mut self, now: Moment) {
        let reports = self.reports.take_due(now, self.journal.revision, self.leaving);
        if !reports.is_empty() {
            let incarnation = self.journal.incarnation;
            self.out.push(Effect::ToLeader(ToLeader::Report { incarnation, reports }));
        }
    }

    pub(crate) fn next_words(&self) -> Option<Moment> {
        if self.session.leader.is_none() {
            return Some(self.session.seek);
        }
        match self.phase {
            AgentPhase::Registering { again, .. } => Some(again),
            AgentPhase::Left { again } => again,
            AgentPhase::Serving { registered } if registered <= self.durable => {
                let words = self.reports.next_due(self.leaving).into_iter().chain(self.next_terms());
                let words = words.chain(self.next_disk_report());
                words.chain(self.next_class()).chain(self.next_account()).chain(self.next_services()).min()
            }
            AgentPhase::Ending(_) => self.next_class(),
            AgentPhase::Serving { .. } | AgentPhase::Waking => None,
        }
    }
}
