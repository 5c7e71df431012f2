//! Moves one epoch of a container through its phases: stops it, closes it, and takes the driver's events about it.
//! An epoch is closed only when nothing of it is left, and reported as closed only when that is on disk, because the
//! leader answers the report by starting the container elsewhere.

use std::sync::Arc;

use cluster::command::Reported;
use cluster::{End, Exit, Moment, Observed, OnQuorumLoss, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::interface::{Effect, Happened};
use crate::journal::Record;

/// Time before a failed stop is tried again. If stops keep failing, the handover's time limit or fencing takes effect.
const STOP_AGAIN: Span = Span::millis(1_000);

impl Agent {
    /// Takes the next step to stop a living epoch with its grace.
    pub(crate) fn stop_gracefully(&mut self, now: Moment, key: Key) {
        // A grace would thaw a frozen container, which may by now run on another node *(p3)*.
        if self.is_paused(key) {
            self.kill(now, key, End::Stopped);
            return;
        }
        // The container first releases its shared disks. A later turn continues the stop.
        let still_has_disks = self.begin_releasing_disks(key);
        if still_has_disks {
            return;
        }
        let Some(work) = self.actual.get(key) else { return };
        let Work { policy, stop_grace, .. } = *work;
        let was_started = matches!(work.phase, Phase::Starting | Phase::Running);

        // A `keep` container outlives its agent and its incarnation, so a later agent could adopt it half stopped. To
        // prevent that, the stop waits until the intent to stop is on disk: see `stop_halting_epochs`.
        if was_started && policy == OnQuorumLoss::Keep {
            let intent = self.write_intent_to_stop(key);
            self.actual.set_phase(key, Phase::Halting { intent });
            return;
        }

        // If the leader has not ordered this stop, a restarted agent can learn of it only from the journal. The stop
        // does not wait for that record, because a full disk must not delay it.
        let is_wanted = self.desired.item_of_epoch(key).is_some_and(|item| item.wanted.is_begun());
        if was_started && (self.leaving || is_wanted) {
            self.write_intent_to_stop(key);
        }
        self.stop(now, key, End::Stopped, stop_grace);
    }

    /// Writes that the epoch is to stop, so that the next agent goes on stopping it. Returns the record's sequence number.
    pub(crate) fn write_intent_to_stop(&mut self, (container, epoch): Key) -> u64 {
        self.write(Record::Stopping { container, epoch })
    }

    /// Stops the epochs whose intent to stop has reached the disk.
    pub(crate) fn stop_halting_epochs(&mut self, now: Moment) {
        let ready = self.actual.keys_where(|_, work| match work.phase {
            Phase::Halting { intent } => intent <= self.durable,
            _ => false,
        });
        for key in ready {
            let grace = self.actual.stop_grace(key);
            self.stop(now, key, End::Stopped, grace);
        }
    }

    /// Kills every epoch that `is_selected` accepts, unless the driver is stopping it already. This does not wait for
    /// the journal, because the containers of an ending incarnation must die even if the disk hangs.
    pub(crate) fn kill_where(&mut self, now: Moment, is_selected: impl Fn(Key, &Work) -> bool) {
        for key in self.actual.keys_where(|key, work| work.has_no_stop_order() && is_selected(key, work)) {
            self.kill(now, key, End::Stopped);
        }
    }

    pub(crate) fn kill_unhealthy(&mut self, now: Moment, key: Key, reason: Arc<str>) {
        let (container, epoch) = key;
        self.say_about((container, epoch), format!("is killed: {reason}"));
        self.kill(now, key, End::Unhealthy { reason });
    }

    /// Stops an epoch without a grace.
    pub(crate) fn kill(&mut self, now: Moment, key: Key, end: End) {
        // A `keep` container can outlive the incarnation. The record makes the next agent stop it and not adopt it.
        if self.actual.has_policy(key, OnQuorumLoss::Keep) {
            self.write_intent_to_stop(key);
        }
        self.stop(now, key, end, Span::ZERO);
    }

    /// Orders the driver to stop an epoch, unless that is under way. `end` is reported when the epoch is closed.
    pub(crate) fn stop(&mut self, now: Moment, key: Key, end: End, grace: Span) {
        let (container, epoch) = key;
        let Some(work) = self.actual.get_mut(key) else { return };
        let policy = work.policy;
        match work.phase {
            // The driver has never heard of this epoch, so there is nothing to stop.
            Phase::Beginning { .. } => self.close(key, end),
            Phase::Starting | Phase::Running | Phase::Halting { .. } => {
                work.phase = Phase::Stopping { end: end.clone(), repeat_at: None };
                self.out.push(Effect::Stop { container, epoch, grace });
                if end == End::Stopped {
                    self.report_observed(now, key, policy, Observed::Stopping);
                }
            }
            Phase::Stopping { .. } | Phase::Closing { .. } => {}
        }
    }

    /// Repeats the stops that have failed and are due again, this time without a grace.
    pub(crate) fn retry_failed_stops(&mut self, now: Moment) {
        let due = self.actual.keys_where(|_, work| work.next_stop_retry().is_some_and(|at| at <= now));
        for key in due {
            if let Some(work) = self.actual.get_mut(key)
                && let Phase::Stopping { repeat_at, .. } = &mut work.phase
            {
                *repeat_at = None;
            }
            let (container, epoch) = key;
            self.out.push(Effect::Stop { container, epoch, grace: Span::ZERO });
        }
    }

    /// Writes that an epoch never starts again. Nothing of it may be left. `finish_closings` reports it later.
    pub(crate) fn close(&mut self, key: Key, end: End) {
        let (container, epoch) = key;
        // Older agents must be able to read this journal, so it stores only the kinds of `End` that they know. The
        // report to the leader still has the full `end`.
        let stored_end = match end {
            End::Exited(exit) => End::Exited(exit.plain()),
            End::VolumeMissing { ref reason } => End::StartFailed { reason: reason.clone() },
            _ => end.without_memory(),
        };
        let record = self.write(Record::Closed { container, epoch, end: stored_end });
        self.actual.set_phase(key, Phase::Closing { end, record });
    }

    /// Reports and forgets the epochs whose closing has reached the disk. The report must not go out sooner: a crash
    /// could then lose the record, and a late order could start the epoch beside its successor.
    pub(crate) fn finish_closings(&mut self, now: Moment) {
        let closed = self.actual.keys_where(|_, work| match work.phase {
            Phase::Closing { record, .. } => record <= self.durable,
            _ => false,
        });
        for key in closed {
            let Some(work) = self.actual.remove(key) else { continue };
            let Phase::Closing { end, .. } = work.phase else { continue };
            // The next epoch of the container may have waited for this one.
            self.needs_reconcile = true;
            self.report_observed(now, key, work.policy, Observed::Closed { end });
        }
    }

    /// Takes an event of the driver about one epoch.
    pub(crate) fn take_event(&mut self, now: Moment, key: Key, event: Happened) {
        match event {
            // This node is the source of a live migration.
            Happened::Sent { attempt } => self.take_memory_sent(now, key, attempt),
            Happened::NotLive { attempt, reason, refused } if self.is_departing(key) => {
                self.report_not_live(now, key, attempt, reason, refused);
            }
            // This node is the target of a handover.
            Happened::Prepared
            | Happened::CannotPrepare { .. }
            | Happened::Receiving { .. }
            | Happened::NotLive { .. } => self.report_preparation(now, key, event),
            // The meaning of any other event depends on the phase of the epoch.
            _ => {
                let Some(work) = self.actual.get(key) else { return };
                let policy = work.policy;
                match work.phase.clone() {
                    Phase::Starting => self.take_event_while_starting(now, key, policy, event),
                    Phase::Running => self.take_event_while_running(now, key, policy, event),
                    Phase::Halting { .. } => self.take_event_while_halting(now, key, event),
                    Phase::Stopping { end, .. } => self.take_event_while_stopping(now, key, end, event),
                    Phase::Beginning { .. } | Phase::Closing { .. } => {}
                }
            }
        }
    }

    /// Takes the result of a start. A failed start may leave parts behind, so it is stopped before it is closed.
    fn take_event_while_starting(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, event: Happened) {
        match event {
            Happened::Started => self.mark_running(now, key),
            Happened::NotResumed { reason } => self.stop(now, key, End::NotResumed { reason }, Span::ZERO),
            Happened::VolumeMissing { reason } => self.stop(now, key, End::VolumeMissing { reason }, Span::ZERO),
            Happened::StartFailed { reason } if planted!("late-failure-goes-back") => {
                self.stop(now, key, End::NotResumed { reason }, Span::ZERO);
            }
            Happened::StartFailed { reason } => self.stop(now, key, End::StartFailed { reason }, Span::ZERO),
            Happened::ClaimRefused { reason } => self.stop(now, key, End::Refused { reason }, Span::ZERO),
            _ => self.take_unordered_end(now, key, policy, event),
        }
    }

    fn take_event_while_running(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, event: Happened) {
        match event {
            Happened::Exited { exit } if planted!("stop-before-unmount") => self.close(key, End::Exited(exit)),
            Happened::FileSystemFailed { reason } => self.kill_unhealthy(now, key, reason),
            _ => self.take_unordered_end(now, key, policy, event),
        }
    }

    /// Takes an event that says that a container has ended although the agent did not stop it. Ignores other events.
    fn take_unordered_end(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, event: Happened) {
        let end = match event {
            // A frozen container does not end by itself, so this exit is not its fault.
            Happened::Exited { .. } if self.is_paused(key) => End::Stopped,
            Happened::Exited { exit } => End::Exited(exit),
            Happened::JobOver { end } => end,
            Happened::EndedWithGuard => end_without_guard(policy, Exit::Signal(9)),
            // `Stopped` is the only event that says that nothing is left, so the epoch can be closed at once.
            Happened::Stopped => {
                self.close(key, End::Exited(Exit::Unknown));
                return;
            }
            _ => return,
        };
        // Stop the epoch before closing it. Its volume may still be mounted, and the next node would mount it too.
        self.stop(now, key, end, Span::ZERO);
    }

    /// Takes an event about an epoch whose intent to stop is not on disk yet.
    fn take_event_while_halting(&mut self, now: Moment, key: Key, event: Happened) {
        match event {
            // It has ended by itself, or never started. It was to stop anyway, so that is no failure.
            Happened::Exited { .. }
            | Happened::JobOver { .. }
            | Happened::EndedWithGuard
            | Happened::StartFailed { .. }
            | Happened::NotResumed { .. }
            | Happened::VolumeMissing { .. }
            | Happened::ClaimRefused { .. } => self.stop(now, key, End::Stopped, Span::ZERO),
            Happened::Stopped => self.close(key, End::Stopped),
            _ => {}
        }
    }

    /// Takes the result of a stop. `end` is the reason for which the stop was ordered.
    fn take_event_while_stopping(&mut self, now: Moment, key: Key, end: End, event: Happened) {
        match event {
            Happened::Exited { .. } if planted!("stop-before-unmount") => self.close(key, end),
            Happened::Stopped => self.close(key, end),
            // The files of an abandoned container lack their last writes, so its saved memory does not fit them *(d4)*.
            Happened::Abandoned => self.close(key, end.without_memory()),
            Happened::StopFailed { reason } => {
                let (container, epoch) = key;
                self.say_about((container, epoch), format!("does not stop: {reason}"));
                self.actual.set_phase(key, Phase::Stopping { end, repeat_at: Some(now + STOP_AGAIN) });
            }
            _ => {}
        }
    }

    /// Records and reports that an epoch runs.
    pub(crate) fn mark_running(&mut self, now: Moment, key: Key) {
        let (container, epoch) = key;
        let Some(work) = self.actual.get_mut(key) else { return };
        work.phase = Phase::Running;
        let policy = work.policy;
        // If the container is gone after a restart, this record tells the next agent that its start had succeeded.
        if let Some(begun) = self.journal.begun(container, epoch)
            && !begun.ran
        {
            self.write(Record::Ran { container, epoch });
        }
        self.report_observed(now, key, policy, Observed::Running);
    }

    pub(crate) fn report_observed(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, observed: Observed) {
        self.reports.report_state(now, key, policy, Reported::Observed(observed));
    }
}

/// Returns the end to report for a container whose guard is gone too.
pub(crate) fn end_without_guard(policy: OnQuorumLoss, exit: Exit) -> End {
    match policy {
        // The kernel kills these containers when the guard dies. That is not their fault, so it is no failure.
        OnQuorumLoss::Stop | OnQuorumLoss::Pause => End::Stopped,
        OnQuorumLoss::Keep => End::Exited(exit),
    }
}
