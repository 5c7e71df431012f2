//! Changes the lease terms (lease length and kill time) so that the members never wait for less time than the guard may
//! take *(a3)*. Each heartbeat carries the terms by which the voters are to wait: these are the *announced* terms. A
//! change has four steps:
//!
//! 1. The guard gets the shorter lease and the shorter kill time of both terms, and its deadline is cut to that lease.
//! 2. The new terms are written to the journal.
//! 3. Heartbeats announce the new terms.
//! 4. Once the lease has been renewed under the new terms, the guard gets their kill time, even if that is longer.

use cluster::agent::ToLeader;
use cluster::{LeaseTerms, Moment, Span};
use planted::planted;

use crate::agent::Agent;
use crate::interface::{Effect, GuardReport};
use crate::journal::Record;
use crate::reports::Repeat;

#[derive(Clone, Debug)]
pub(crate) struct Terms {
    /// The terms that each heartbeat carries.
    pub announced: LeaseTerms,
    /// New terms that are being written to the journal.
    pending: Option<PendingTerms>,
    /// The limits that were last written to the guard's slot.
    guard_limits: Option<GuardLimits>,
    /// When to tell the leader again that the announced terms are in force. `None` before the first time.
    report: Option<Repeat>,
}

/// Terms that heartbeats will announce once the journal record `record` is on disk.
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
    pub fn new(announced: LeaseTerms) -> Terms {
        Terms { announced, pending: None, guard_limits: None, report: None }
    }

    /// Takes over the limits that the last agent wrote to the slot.
    pub fn recall(&mut self, guard: &GuardReport) {
        self.guard_limits = Some(GuardLimits { lease: guard.lease, kill: guard.kill });
    }

    /// Begins a new incarnation. It has no lease yet, so heartbeats can announce its terms as soon as the guard has
    /// them.
    pub fn begin_incarnation(&mut self, announced: LeaseTerms) {
        *self = Terms::new(announced);
    }

    /// Returns the terms to change to, or `None` if no change is needed. `wanted` are those of the desired set.
    fn target(&self, wanted: Option<LeaseTerms>) -> Option<LeaseTerms> {
        // A change that is in the journal is finished first, because a restarted agent would announce those terms.
        let target = match self.pending {
            Some(pending) => pending.terms,
            None => wanted?,
        };
        if target == self.announced { None } else { Some(target) }
    }

    /// Returns the kill time that the guard was last given. If it was given none, returns the announced kill time.
    fn guard_kill(&self) -> Span {
        self.guard_limits.map_or(self.announced.kill, |limits| limits.kill)
    }

    /// Whether the guard accepts deadlines as far away as was last ordered, and kills within the announced kill time.
    pub fn are_enforced_by(&self, guard: &GuardReport) -> bool {
        let Some(limits) = self.guard_limits else { return false };
        if guard.lease < limits.lease {
            return false;
        }
        guard.kill <= self.announced.kill || planted!("terms-named-at-once")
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
        self.announce_durable_terms(now);
        match self.terms.target(self.desired.terms()) {
            Some(target) => self.prepare_change_of_terms(now, target),
            None => self.apply_announced_terms(),
        }
    }

    /// Gives the guard limits that satisfy both the announced terms and `target`. Once the guard enforces those limits,
    /// writes `target` to the journal.
    fn prepare_change_of_terms(&mut self, now: Moment, target: LeaseTerms) {
        let announced = self.terms.announced;
        let skips_guard = planted!("terms-named-at-once");

        // During the change, some voters wait by the old terms and some by the new. So the guard gets the shorter lease
        // and the shorter kill time.
        let limits = GuardLimits {
            lease: announced.lease.min(target.lease),
            kill: self.terms.guard_kill().min(announced.kill).min(target.kill),
        };
        if !skips_guard {
            self.order_guard_limits(limits);
            let earlier_end = self.lease.tighten(now, limits.lease);
            if let Some(at) = earlier_end {
                self.out.push(Effect::Deadline { incarnation: self.journal.incarnation, at: Some(at) });
            }
        }

        // If heartbeats announced shorter terms before the guard enforces them, the members could end their wait while
        // containers still run here *(a3)*.
        if self.terms.pending.is_none() && (self.guard_enforces(limits) || skips_guard) {
            let record = self.write(Record::Terms { terms: target });
            self.terms.pending = Some(PendingTerms { terms: target, record });
        }
    }

    /// Makes the pending terms the announced terms, once they are on disk.
    fn announce_durable_terms(&mut self, now: Moment) {
        let Some(PendingTerms { terms, record }) = self.terms.pending else { return };
        if self.durable < record {
            return;
        }
        self.say(format!("terms: {} -> {} leases", self.terms.announced.lease, terms.lease));
        self.terms.announced = terms;
        self.terms.pending = None;
        self.terms.report = None;
        // Answers to heartbeats with the old terms no longer count, so a new heartbeat goes out at once.
        self.lease.rename(terms.lease);
        self.heartbeats.send_soon(now);
    }

    /// Applies the announced terms to the lease and the guard. Called only while no change is under way.
    fn apply_announced_terms(&mut self) {
        let announced = self.terms.announced;
        let may_hold_lease_of_old_terms = !self.lease.rests_on_announced();
        if planted!("terms-named-at-once") && may_hold_lease_of_old_terms {
            return;
        }
        // Restore the full lease length, which a cancelled change may have shortened.
        self.lease.loosen(announced.lease);
        // Voters that granted the lease under the old terms wait only for the old kill time. So the guard's kill time
        // must not grow until the lease has been renewed under the announced terms.
        let mut kill = announced.kill;
        if may_hold_lease_of_old_terms {
            kill = kill.min(self.terms.guard_kill());
        }
        self.order_guard_limits(GuardLimits { lease: announced.lease, kill });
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

    /// Whether the change of terms is complete, so that the cluster may forget the earlier terms.
    fn terms_are_in_force(&self) -> bool {
        // A restarted voter waits only as long as the terms in force require. So this node must no longer hold a lease
        // that was granted under earlier, longer terms.
        if !self.may_send_heartbeats() || !self.lease.rests_on_announced() {
            return false;
        }
        let is_changing = self.terms.target(self.desired.terms()).is_some();
        let announced = self.terms.announced;
        let guard_has_them =
            self.guard.is_some_and(|guard| guard.kill == announced.kill && guard.lease == announced.lease);
        !is_changing && guard_has_them
    }

    /// Tells the leader that the announced terms are in force. Does nothing before they are, or before the message is
    /// due.
    pub(crate) fn tell_terms(&mut self, now: Moment) {
        if !self.terms_are_in_force() {
            return;
        }
        let report = self.terms.report.get_or_insert(Repeat::at_once(now));
        if now < report.due {
            return;
        }
        report.mark_sent(now);
        let message = ToLeader::TermsInForce { incarnation: self.journal.incarnation, terms: self.terms.announced };
        self.out.push(Effect::ToLeader(message));
    }

    /// Returns when `tell_terms` has to run next.
    pub(crate) fn next_terms_message(&self) -> Option<Moment> {
        let report = self.terms.report?;
        self.terms_are_in_force().then_some(report.due)
    }
}
