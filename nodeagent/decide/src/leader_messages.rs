//! Sends messages to the leader, at most one of each kind in a turn. Every new session gets all messages again, because
//! the last leader may have died before it committed them. The driver finds the leader.

use cluster::agent::{DesiredItem, ToLeader, Wanted};
use cluster::{ContainerId, MemberId, Moment, Span};

use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;

/// Interval of looking for a leader, short enough that it does not delay a failover.
const SEEK: Span = Span::millis(500);

/// The connection to the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// `None` while there is no session.
    leader: Option<MemberId>,
    /// When to look for a leader again, while there is no session.
    next_seek: Moment,
    /// A `ToLeader::Holding` is to be sent.
    is_holding_due: bool,
}

impl Session {
    /// Makes a `ToLeader::Holding` due, which tells the leader this node's revision and the specs that it lacks.
    pub fn send_holding_soon(&mut self) {
        self.is_holding_due = true;
    }
}

impl Agent {
    /// Begins a session with `member`. Makes every message due again, because the last leader may have lost it.
    pub(crate) fn open_session(&mut self, now: Moment, member: MemberId) {
        self.session = Session { leader: Some(member), next_seek: now, is_holding_due: true };
        self.reports.repeat_all(now);
        self.terms.repeat();
        self.class.repeat(now);
        self.findings.repeat(now);
        self.services.repeat(now);
        self.disks.repeat(now);
        match &mut self.phase {
            AgentPhase::Registering { repeat_at, .. } | AgentPhase::Left { repeat_at: Some(repeat_at) } => {
                *repeat_at = now
            }
            _ => {}
        }
    }

    pub(crate) fn close_session(&mut self, now: Moment) {
        self.session = Session { leader: None, next_seek: now, is_holding_due: false };
    }

    /// Sends the messages that are due in the current phase, or looks for a leader if there is none.
    pub(crate) fn send_to_leader(&mut self, now: Moment) {
        if self.session.leader.is_none() {
            self.seek_leader(now);
            return;
        }
        match self.phase {
            // These messages name the incarnation, so they wait until its registration is on disk.
            AgentPhase::Serving { registered } if registered <= self.durable => {
                self.tell_holding();
                self.tell_reports(now);
                self.tell_terms(now);
                self.tell_class(now);
                self.tell_node_report(now);
                self.tell_services(now);
                self.tell_disks(now);
                self.tell_mirrors();
                self.tell_luns();
            }
            AgentPhase::Ending(_) => self.tell_class(now),
            AgentPhase::Registering { repeat_at, .. } if repeat_at <= now => self.register(now),
            AgentPhase::Left { repeat_at: Some(repeat_at) } if repeat_at <= now => self.tell_left(now),
            AgentPhase::Waking
            | AgentPhase::Serving { .. }
            | AgentPhase::Registering { .. }
            | AgentPhase::Left { .. } => {}
        }
    }

    fn seek_leader(&mut self, now: Moment) {
        if self.session.next_seek <= now {
            self.session.next_seek = now + SEEK;
            self.out.push(Effect::SeekLeader);
        }
    }

    /// Tells the leader this node's revision and the specs that it lacks, if that is due. With this message an agent
    /// also introduces itself to a new leader.
    fn tell_holding(&mut self) {
        if !self.session.is_holding_due {
            return;
        }
        self.session.is_holding_due = false;
        let missing = self.desired.items().filter(|item| self.lacks_spec(item)).map(|item| item.container).collect();
        self.out.push(Effect::ToLeader(ToLeader::Holding {
            incarnation: self.journal.incarnation,
            revision: self.journal.revision,
            missing,
        }));
    }

    /// Whether `item` cannot be carried out until the leader sends its spec.
    fn lacks_spec(&self, item: &DesiredItem) -> bool {
        let needs_spec = match item.wanted {
            Wanted::Stop => false,
            Wanted::Prepare => true,
            Wanted::Run | Wanted::Job => {
                !self.has_living_epoch(item.container) && !self.journal.is_closed(item.container, item.epoch)
            }
        };
        needs_spec && self.desired.spec(item.spec).is_none()
    }

    fn has_living_epoch(&self, container: ContainerId) -> bool {
        self.actual.iter().any(|((id, _), work)| id == container && work.is_living())
    }

    /// Sends the reports about containers that are due.
    fn tell_reports(&mut self, now: Moment) {
        // A leaving node does not report closed epochs, because the leader would start the containers here again. The
        // report of the incarnation's end covers them all.
        let hold_closings = self.leaving;
        let reports = self.reports.take_due(now, self.journal.revision, hold_closings);
        if !reports.is_empty() {
            let incarnation = self.journal.incarnation;
            self.out.push(Effect::ToLeader(ToLeader::Report { incarnation, reports }));
        }
    }

    /// Returns when `send_to_leader` has to run next.
    pub(crate) fn next_leader_message(&self) -> Option<Moment> {
        if self.session.leader.is_none() {
            return Some(self.session.next_seek);
        }
        match self.phase {
            AgentPhase::Serving { registered } if registered <= self.durable => {
                let hold_closings = self.leaving;
                let due_times = [
                    self.reports.next_due(hold_closings),
                    self.next_terms_message(),
                    self.next_disk_report(),
                    self.next_class_message(),
                    self.next_node_report(),
                    self.next_services(),
                ];
                due_times.into_iter().flatten().min()
            }
            AgentPhase::Ending(_) => self.next_class_message(),
            AgentPhase::Registering { repeat_at, .. } => Some(repeat_at),
            AgentPhase::Left { repeat_at } => repeat_at,
            AgentPhase::Waking | AgentPhase::Serving { .. } => None,
        }
    }
}
