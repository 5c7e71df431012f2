//! Keeps the newest report about each epoch until the leader has it. A report is repeated at growing intervals until a desired
//! set shows its effect or a newer report replaces it, because it can be lost with any leader. Repeated reports do no harm.

use std::collections::BTreeMap;

use cluster::command::{Report, Reported};
use cluster::{Moment, Observed, OnQuorumLoss, Revision, Span};

use crate::actual::Key;
use crate::desired::Desired;

/// When to send a message again that may have been lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeat {
    pub due: Moment,
    /// The time from the next sending to the one after it.
    interval: Span,
}

impl Repeat {
    /// The first interval: the longest that a lost report can delay a recovery.
    const FIRST: Span = Span::millis(1_000);
    /// The longest interval: often enough to correct a leader that was restored from a backup.
    const LAST: Span = Span::seconds(60);
    /// The longest interval for a report that a handover waits for. It is short, because the leader may have cancelled
    /// the handover and ordered it again, which this node cannot detect.
    const AWAITED: Span = Span::seconds(2);

    /// Returns a schedule whose first sending is due at `now`.
    pub fn at_once(now: Moment) -> Repeat {
        Repeat { due: now, interval: Repeat::FIRST }
    }

    /// Notes that the message was sent at `now`, and schedules the next sending.
    pub fn mark_sent(&mut self, now: Moment) {
        self.schedule_next(now, Repeat::LAST);
    }

    /// Schedules the next sending, and doubles the interval up to `longest`.
    fn schedule_next(&mut self, now: Moment, longest: Span) {
        self.due = now + self.interval;
        self.interval = (self.interval * 2).min(longest);
    }
}

/// A report that the leader may not have yet.
#[derive(Clone, Debug)]
struct PendingReport {
    content: Reported,
    /// The policy of the epoch, which decides whether the report outlives the incarnation.
    policy: OnQuorumLoss,
    repeat: Repeat,
    /// The newest revision that was known when it was first sent. `None` before that.
    sent_at_revision: Option<Revision>,
}

#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// The newest report about the state of each epoch.
    states: BTreeMap<Key, PendingReport>,
    /// Reports of live migrations after which the container runs on. They must not replace the report that it runs.
    migrations: BTreeMap<Key, PendingReport>,
}

impl Reports {
    /// Sets the report about the state of an epoch. The same report again changes nothing.
    pub fn report_state(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, content: Reported) {
        let report = PendingReport::new(now, policy, content);
        if let Some(pending) = self.states.get(&key) {
            let is_same = pending.content == report.content;
            // Keep the first report of a closing. A repetition is built from the journal, and may have less detail.
            let closes_again = pending.is_closing() && report.is_closing();
            if is_same || closes_again {
                return;
            }
        }
        self.states.insert(key, report);
    }

    /// Stops repeating the report about the state of an epoch.
    pub fn retract(&mut self, key: Key) {
        self.states.remove(&key);
    }

    /// Sets the report about a live migration of an epoch, which stands until it is retracted.
    pub fn report_migration(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, content: Reported) {
        self.migrations.insert(key, PendingReport::new(now, policy, content));
    }

    pub fn retract_migration(&mut self, key: Key) {
        self.migrations.remove(&key);
    }

    /// Drops the reports of closed epochs that the leader no longer needs. `desired` is the set just accepted, and
    /// `revision` is its revision.
    pub fn drop_confirmed_closings(&mut self, revision: Revision, desired: &Desired) {
        self.states.retain(|&(container, epoch), report| {
            if !report.is_closing() {
                return true;
            }
            // The leader still needs the report while it assigns this or an earlier epoch to the node.
            let is_still_assigned = desired.item(container).is_some_and(|item| item.epoch <= epoch);
            // Only a set that is newer than the report can show that the leader has received it.
            let is_set_newer = report.sent_at_revision.is_some_and(|sent_at| sent_at < revision);
            let is_confirmed = is_set_newer && !is_still_assigned;
            !is_confirmed
        });
    }

    /// Begins a new incarnation. Epochs of policy `stop` have ended with the last one, and its fencing proof covers
    /// them, so their reports are dropped. The other states are reported again.
    pub fn begin_incarnation(&mut self, now: Moment) {
        self.states.retain(|_, report| report.policy != OnQuorumLoss::Stop);
        self.migrations.clear();
        self.repeat_all(now);
    }

    /// Makes all reports due, because the leader has changed.
    pub fn repeat_all(&mut self, now: Moment) {
        for report in self.states.values_mut().chain(self.migrations.values_mut()) {
            report.repeat = Repeat::at_once(now);
            report.sent_at_revision = None;
        }
    }

    /// Returns the reports that are due, and notes them as sent at `revision`, the newest that this node knows. Leaves out
    /// closings while `hold_closings` is true.
    pub fn take_due(&mut self, now: Moment, revision: Revision, hold_closings: bool) -> Vec<Report> {
        let mut due = Vec::new();
        for (&(container, epoch), report) in self.states.iter_mut().chain(&mut self.migrations) {
            if now < report.repeat.due || report.is_held_back(hold_closings) {
                continue;
            }
            let longest_interval = if report.is_about_handover() { Repeat::AWAITED } else { Repeat::LAST };
            report.repeat.schedule_next(now, longest_interval);
            if report.sent_at_revision.is_none() {
                report.sent_at_revision = Some(revision);
            }
            due.push(Report { container, epoch, what: report.content.clone() });
        }
        due
    }

    /// Returns when `take_due` has a report next.
    pub fn next_due(&self, hold_closings: bool) -> Option<Moment> {
        let all = self.states.values().chain(self.migrations.values());
        all.filter(|report| !report.is_held_back(hold_closings)).map(|report| report.repeat.due).min()
    }
}

impl PendingReport {
    fn new(now: Moment, policy: OnQuorumLoss, content: Reported) -> PendingReport {
        PendingReport { content, policy, repeat: Repeat::at_once(now), sent_at_revision: None }
    }

    /// Whether a handover waits for this report. Only reports about a container's state or health are not waited for.
    fn is_about_handover(&self) -> bool {
        !matches!(
            self.content,
            Reported::Observed(_) | Reported::Unready { .. } | Reported::Ready | Reported::Rechecked { .. }
        )
    }

    fn is_closing(&self) -> bool {
        matches!(self.content, Reported::Observed(Observed::Closed { .. }))
    }

    fn is_held_back(&self, hold_closings: bool) -> bool {
        hold_closings && self.is_closing()
    }
}
