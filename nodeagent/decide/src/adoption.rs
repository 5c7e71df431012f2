//! Compares the driver's listing of workloads with the journal. A new agent adopts the containers that the last one
//! began and that still live, and closes the epochs that are gone. Every other workload is stopped, in the first
//! listing and in all later ones.

use cluster::{End, Exit, Moment, OnQuorumLoss, Span};

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::epochs::end_without_guard;
use crate::incarnation::AgentPhase;
use crate::interface::{Effect, Shape, Workload};
use crate::journal::{Life, Record};

/// The reason that is reported for a start that the last agent did not finish.
pub(crate) const INTERRUPTED: &str = "the agent ended while it was starting";

impl Agent {
    /// Orders a listing of the workloads on this node. Returns the number that its answer will carry.
    pub(crate) fn list_workloads(&mut self) -> u64 {
        self.listings_ordered += 1;
        self.out.push(Effect::ListWorkloads { ask: self.listings_ordered });
        self.listings_ordered
    }

    /// Takes the answer to the listing with the number `listing`.
    pub(crate) fn take_listing(&mut self, now: Moment, listing: u64, workloads: &[Workload]) {
        let is_outdated = listing <= self.listings_answered;
        let was_ordered = listing <= self.listings_ordered;
        if is_outdated || !was_ordered {
            return;
        }
        self.listings_answered = listing;

        let is_waking = matches!(self.phase, AgentPhase::Waking);
        for workload in workloads {
            let key = (workload.container, workload.epoch);
            if self.actual.contains(key) {
                continue;
            }
            if is_waking && self.may_adopt(workload) {
                self.adopt(now, workload);
            } else if is_waking && self.was_start_interrupted(key) {
                // Nothing to do here: `close_vanished_epochs` notes the interrupted start, and a later stop cleans up.
            } else {
                self.say_about((workload.container, workload.epoch), "cannot be adopted and is stopped".to_owned());
                self.stop_stray(workload);
            }
        }
        if is_waking {
            self.close_vanished_epochs();
        }
    }

    /// Whether a new agent may let `workload` run on.
    fn may_adopt(&self, workload: &Workload) -> bool {
        if workload.shape != Shape::Alive || !self.is_same_boot() {
            return false;
        }
        // A `stop` container ends with its incarnation, and the cluster may then start it elsewhere.
        let is_of_current_incarnation =
            workload.incarnation == self.journal.incarnation && self.journal.life == Life::Current;
        if workload.policy == OnQuorumLoss::Stop && !is_of_current_incarnation {
            return false;
        }
        // An epoch that the journal has closed, or has never begun, may have a successor on another node.
        let was_begun = self.journal.begun(workload.container, workload.epoch).is_some();
        was_begun && !self.journal.is_closed(workload.container, workload.epoch)
    }

    /// Whether the last agent ended in the middle of starting this epoch, and the epoch's incarnation is still current.
    fn was_start_interrupted(&self, (container, epoch): Key) -> bool {
        let incarnation_goes_on = self.is_same_boot() && self.journal.life == Life::Current;
        if !incarnation_goes_on {
            return false;
        }
        let Some(begun) = self.journal.begun(container, epoch) else { return false };
        begun.incarnation == self.journal.incarnation && !begun.ran && !begun.stopping
    }

    /// Takes over a container that the last agent has started.
    fn adopt(&mut self, now: Moment, workload: &Workload) {
        let key = (workload.container, workload.epoch);
        let Some(begun) = self.journal.begun(workload.container, workload.epoch).copied() else { return };
        let work = Work {
            incarnation: workload.incarnation,
            policy: workload.policy,
            stop_grace: begun.stop_grace,
            phase: Phase::Starting,
        };
        self.actual.insert(key, work);

        // A stop is never revoked, because a handover may rely on it *(b14)*.
        if begun.stopping {
            self.stop(now, key, End::Stopped, begun.stop_grace);
            return;
        }
        self.health.adopted.insert(key);
        self.mark_running(now, key);
    }

    /// Kills a workload that cannot be adopted, and has its remains removed.
    fn stop_stray(&mut self, workload: &Workload) {
        let Workload { container, epoch, incarnation, policy, .. } = *workload;
        let was_begun = self.journal.begun(container, epoch).is_some();
        let end = if was_begun { self.end_while_no_agent_ran(policy) } else { End::Stopped };
        let phase = Phase::Stopping { end, repeat_at: None };
        self.actual.insert((container, epoch), Work { incarnation, policy, stop_grace: Span::ZERO, phase });
        self.out.push(Effect::Stop { container, epoch, grace: Span::ZERO });
    }

    /// Closes the epochs that are begun in the journal but missing from the first listing, so that they never start
    /// again.
    fn close_vanished_epochs(&mut self) {
        for (key, begun) in self.journal.begun_epochs() {
            if self.actual.contains(key) {
                continue;
            }
            // The first desired set decides how an interrupted start is reported.
            if self.was_start_interrupted(key) {
                self.actual.insert(key, begun.work(Phase::Starting));
                self.interrupted.push(key);
                continue;
            }

            let end = if begun.stopping {
                End::Stopped
            } else if begun.ran {
                self.end_while_no_agent_ran(begun.policy)
            } else {
                End::StartFailed { reason: INTERRUPTED.into() }
            };
            if self.is_same_boot() {
                // The epoch enters `actual` so that its closing is reported once that is on disk.
                self.actual.insert(key, begun.work(Phase::Running));
                self.close(key, end);
            } else {
                // An epoch of another boot is closed without a report. This machine may be a clone, and the original
                // may still run the epoch *(a6)*.
                let (container, epoch) = key;
                self.write(Record::Closed { container, epoch, end });
            }
        }
    }

    /// Returns the end to report for a container whose exit no agent has seen.
    fn end_while_no_agent_ran(&self, policy: OnQuorumLoss) -> End {
        if self.config.guard_found { End::Exited(Exit::Unknown) } else { end_without_guard(policy, Exit::Unknown) }
    }
}
