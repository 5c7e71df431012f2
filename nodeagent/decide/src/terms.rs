//! Changes the lease terms so that the members never wait for less time than the guard may take *(a3)*. A change has
//! four steps:
//!
//! 1. The guard gets the shorter of the old and new lease and kill time, and its deadline is brought within that lease.
//! 2. The new terms are written to the journal.
//! 3. Heartbeats name them.
//! 4. Once a lease has been earned under them, the guard gets their kill time, even if that is the longer one.

use cluster::agent::ToLeader;
use cluster::{LeaseTerms, Moment, Span};
use planted::planted;

use crate::agent::Agent;
use crate::interface::{Effect, GuardReport};
use crate::journal::Record;
use crate::reports::Repeat;

#[derive(Clone, Debug)]
pub(crate) struct Terms {
    /// The terms that heartbeats name.
    pub named: LeaseTerms,
    /// New terms that are being written to the journal.
    pending: Option<PendingTerms>,
    /// The limits that were last written to the guard's slot.
    guard_limits: Option<GuardLimits>,
    /// When to tell the leader again that the named terms are in force. `None` before the first time.
    report: Option<Repeat>,
}

/// Terms that heartbeats will name once the journal record `record` is on disk.
#[derive(Clone, Copy, Debug)]
struct PendingTerms {
    terms: LeaseTerms,
    record: u64,
}

/// The limits that the guard enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GuardLimits {
    /// The slot accepts no deadline that is further away.
    lease: Span,
    /// The time that killing may take after the deadline.
    kill: Span,
}

impl Terms {
    pub fn new(named: LeaseTerms) -> Terms {
        Terms { named, pending: None, guard_limits: None, report: None }
    }

    /// Takes over the limits that the last agent wrote to the slot.
    pub fn recall(&mut self, guard: &GuardReport) {
        self.guard_limits = Some(GuardLimits { lease: guard.lease, kill: guard.kill });
    }

    /// Begins a new incarnation. It has no lease, so its terms can be named as soon as the guard has them.
    pub fn begin_incarnation(&mut self, named: LeaseTerms) {
        *self = Terms::new(named);
    }

    /// Returns the terms to change to, or `None` if no change is needed. `wanted` are those of the desired set.
    fn target(&self, wanted: Option<LeaseTerms>) -> Option<LeaseTerms> {
        // A change that has been written is finished first, because a restarted agent would name its terms.
        let target = match self.pending {
            Some(pending) => pending.terms,
            None => wanted?,
        };
        if target == self.named { None } else { Some(target) }
    }

    /// Returns the kill time that the guard was last given, or the named one before that.
    fn guard_kill(&self) -> Span {
        self.guard_limits.map_or(self.named.kill, |limits| limits.kill)
    }

    /// Whether the guard accepts every deadline that these terms can earn, and kills within their kill time.
    pub fn are_enforced_by(&self, guard: &GuardReport) -> bool {
        let Some(limits) = self.guard_limits else { return false };
        if guard.lease < limits.lease {
            return false;
        }
        guard.kill <= self.named.kill || planted!("terms-named-at-once")
    }

    /// Makes the report of the terms due again, because the leader has changed.
    pub fn repeat(&mut self) {
        self.report = None;
    }
}

impl Agent {
    /// Takes the next step towards the terms of the desired set.
    pub(crate) fn advance_terms(&mut self, now: Moment) {
        if !self.is_serving() {
            return;
        }
        self.name_durable_terms(now);
        match self.terms.target(self.desired.terms()) {
            Some(target) => self.prepare_change_of_terms(now, target),
            None => self.apply_named_terms(),
        }
    }

    /// Has the guard enforce limits that fit both the named terms and `target`, and then writes `target` to the journal.
    fn prepare_change_of_terms(&mut self, now: Moment, target: LeaseTerms) {
        let named = self.terms.named;
        let skips_guard = planted!("terms-named-at-once");

        // During the change some voters count by the old terms and some by the new, so the guard keeps the shorter.
        let limits = GuardLimits {
            lease: named.lease.min(target.lease),
            kill: self.terms.guard_kill().min(named.kill).min(target.kill),
        };
        if !skips_guard {
            self.order_guard_limits(limits);
            let earlier_end = self.lease.tighten(now, limits.lease);
            if let Some(at) = earlier_end {
                self.out.push(Effect::Deadline { incarnation: self.journal.incarnation, at: Some(at) });
            }
        }

        // If shorter terms were named before the guard enforces them, the members could end their wait while
        // containers still run here *(a3)*.
        if self.terms.pending.is_none() && (self.guard_enforces(limits) || skips_guard) {
            let record = self.write(Record::Terms { terms: target });
            self.terms.pending = Some(PendingTerms { terms: target, record });
        }
    }

    /// Lets heartbeats name the pending terms, once those are on disk.
    fn name_durable_terms(&mut self, now: Moment) {
        let Some(PendingTerms { terms, record }) = self.terms.pending else { return };
        if self.durable < record {
            return;
        }
        self.say(format!("terms: {} -> {} leases", self.terms.named.lease, terms.lease));
        self.terms.named = terms;
        self.terms.pending = None;
        self.terms.report = None;
        // Answers to heartbeats with the old terms no longer count, so a new heartbeat goes out at once.
        self.lease.rename(terms.lease);
        self.heartbeats.send_soon(now);
    }

    /// Brings the lease and the guard to the named terms, while no change is under way.
    fn apply_named_terms(&mut self) {
        let named = self.terms.named;
        let is_lease_of_named_terms = self.lease.rests_on_named();
        if planted!("terms-named-at-once") && !is_lease_of_named_terms {
            return;
        }
        // A change that was called off may have shortened the lease.
        self.lease.loosen(named.lease);
        // The voters of a lease from before the change wait only for the old kill time. So the guard gets no more time
        // until the lease has been renewed under the named terms.
        let kill = if is_lease_of_named_terms { named.kill } else { self.terms.guard_kill().min(named.kill) };
        self.order_guard_limits(GuardLimits { lease: named.lease, kill });
    }

    /// Writes `limits` to the guard's slot, unless they were the last to be written.
    fn order_guard_limits(&mut self, limits: GuardLimits) {
        if self.terms.guard_limits != Some(limits) {
            self.terms.guard_limits = Some(limits);
            self.out.push(Effect::GuardTerms { lease: limits.lease, kill: limits.kill });
        }
    }

    /// Whether the slot shows a kill time within `limits`, and no deadline beyond the end of the shortened lease.
    fn guard_enforces(&self, limits: GuardLimits) -> bool {
        if !self.may_send_heartbeats() {
            return false;
        }
        let Some(guard) = self.guard else { return false };
        let is_deadline_within_lease = match guard.deadline {
            Some(deadline) => self.lease.end().is_some_and(|lease_end| deadline <= lease_end),
            None => true,
        };
        guard.kill <= limits.kill && is_deadline_within_lease
    }

    /// Whether the cluster may rely on the named terms alone.
    fn terms_are_in_force(&self) -> bool {
        // A voter that has restarted counts by the terms in force alone. So the lease must have been earned under the
        // named terms, and not under longer ones before them.
        if !self.may_send_heartbeats() || !self.lease.rests_on_named() {
            return false;
        }
        let is_changing = self.terms.target(self.desired.terms()).is_some();
        let named = self.terms.named;
        let guard_has_them = self.guard.is_some_and(|guard| guard.kill == named.kill && guard.lease == named.lease);
        !is_changing && guard_has_them
    }

    /// Tells the leader that the named terms are in force, if they are and the message is due.
    pub(crate) fn tell_terms(&mut self, now: Moment) {
        if !self.terms_are_in_force() {
            return;
        }
        let report = self.terms.report.get_or_insert(Repeat::at_once(now));
        if now < report.due {
            return;
        }
        report.said(now);
        let message = ToLeader::TermsInForce { incarnation: self.journal.incarnation, terms: self.terms.named };
        self.out.push(Effect::ToLeader(message));
    }

    /// Returns when `tell_terms` has to run next.
    pub(crate) fn next_terms_message(&self) -> Option<Moment> {
        let report = self.terms.report?;
        self.terms_are_in_force().then_some(report.due)
    }
}
