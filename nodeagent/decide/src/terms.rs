//! Changes the lease terms so that the members never count on less than the guard enforces *(a3)*. The order is: the guard
//! accepts the shorter of both lengths, and the deadline is within it; the new terms are on disk; heartbeats name them; and
//! when a lease has been earned under them, the guard's K may be the longer one.

use cluster::agent::ToLeader;
use cluster::{LeaseTerms, Moment, Span};
use planted::planted;

use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::{Effect, GuardReport};
use crate::journal::Record;
use crate::reports::Repeat;

#[derive(Clone, Debug)]
pub(crate) struct Terms {
    /// The terms that heartbeats name.
    pub named: LeaseTerms,
    /// Terms that are being written, with the journal record after which they are named.
    naming: Option<(LeaseTerms, u64)>,
    /// What was last written to the guard's slot.
    asked: Option<Bound>,
    /// When to report again that the named terms are in force, guard included.
    told: Option<Repeat>,
}

/// The limits that the guard enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bound {
    lease: Span,
    kill: Span,
}

impl Terms {
    pub fn new(named: LeaseTerms) -> Terms {
        Terms { named, naming: None, asked: None, told: None }
    }

    /// Takes over what the last agent wrote to the slot.
    pub fn recall(&mut self, guard: &GuardReport) {
        self.asked = Some(Bound { lease: guard.lease, kill: guard.kill });
    }

    /// Begins a new incarnation. It has no lease, so its terms can be named as soon as the guard has them.
    pub fn begin_anew(&mut self, named: LeaseTerms) {
        *self = Terms::new(named);
    }

    /// The terms that a running change leads to.
    fn target(&self, wanted: Option<LeaseTerms>) -> Option<LeaseTerms> {
        let written = self.naming.map(|(terms, _)| terms);
        written.or(wanted).filter(|target| *target != self.named)
    }

    /// Whether the guard accepts every deadline that these terms can earn, and kills within their K.
    pub fn is_kept_by(&self, guard: &GuardReport) -> bool {
        self.asked.is_some_and(|asked| guard.lease >= asked.lease)
            && (guard.kill <= self.named.kill || planted!("terms-named-at-once"))
    }

    pub fn repeat(&mut self) {
        self.told = None;
    }
}

impl Agent {
    pub(crate) fn advance_terms(&mut self, now: Moment) {
        if !matches!(self.phase, AgentPhase::Serving { .. }) {
            return;
        }
        self.name_what_is_durable(now);
        let named = self.terms.named;
        let at_once = planted!("terms-named-at-once");
        let Some(target) = self.terms.target(self.desired.terms()) else {
            if at_once && !self.lease.rests_on_named() {
                return;
            }
            self.lease.loosen(named.lease);
            let kill = if self.lease.rests_on_named() { named.kill } else { self.kill_asked().min(named.kill) };
            return self.bind(Bound { lease: named.lease, kill });
        };
        let bound =
            Bound { lease: named.lease.min(target.lease), kill: self.kill_asked().min(named.kill).min(target.kill) };
        if !at_once {
            self.bind(bound);
        }
        if !at_once && let Some(at) = self.lease.tighten(now, bound.lease) {
            self.out.push(Effect::Deadline { incarnation: self.journal.incarnation, at: Some(at) });
        }
        if self.terms.naming.is_none() && (self.guard_keeps(bound) || at_once) {
            let record = self.write(Record::Terms { terms: target });
            self.terms.naming = Some((target, record));
        }
    }

    fn name_what_is_durable(&mut self, now: Moment) {
        let Some((terms, record)) = self.terms.naming else { return };
        if self.durable < record {
            return;
        }
        self.say(format!("terms: {} -> {} leases", self.terms.named.lease, terms.lease));
        self.terms = Terms { naming: None, told: None, named: terms, ..self.terms };
        self.lease.rename(terms.lease);
        self.heartbeats.hasten(now);
    }

    fn kill_asked(&self) -> Span {
        self.terms.asked.map_or(self.terms.named.kill, |asked| asked.kill)
    }

    fn bind(&mut self, bound: Bound) {
        if self.terms.asked != Some(bound) {
            self.terms.asked = Some(bound);
            self.out.push(Effect::GuardTerms { lease: bound.lease, kill: bound.kill });
        }
    }

    /// Whether the slot shows that the shorter K is in force and no deadline is beyond the shorter lease.
    fn guard_keeps(&self, bound: Bound) -> bool {
        let within = |at: Moment| self.lease.end().is_some_and(|end| at <= end);
        self.is_armed() && self.guard.is_some_and(|guard| guard.kill <= bound.kill && guard.deadline.is_none_or(within))
    }

    /// Whether a lease rests on the named terms. A voter that has restarted counts by these terms alone, so the lease that it
    /// granted under the longer ones must be over.
    fn terms_are_in_force(&self) -> bool {
        let named = self.terms.named;
        self.is_armed()
            && self.lease.rests_on_named()
            && self.terms.target(self.desired.terms()).is_none()
            && self.guard.is_some_and(|guard| guard.kill == named.kill && guard.lease == named.lease)
    }

    /// Reports that the named terms are in force, guard included.
    pub(crate) fn tell_terms(&mut self, now: Moment) {
        if !self.terms_are_in_force() {
            return;
        }
        let told = self.terms.told.get_or_insert(Repeat::at_once(now));
        if told.due <= now {
            told.said(now);
            let (incarnation, terms) = (self.journal.incarnation, self.terms.named);
            self.out.push(Effect::ToLeader(ToLeader::TermsInForce { incarnation, terms }));
        }
    }

    pub(crate) fn next_terms(&self) -> Option<Moment> {
        self.terms.told.filter(|_| self.terms_are_in_force()).map(|told| told.due)
    }
}
