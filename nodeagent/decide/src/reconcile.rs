//! Compares the desired set with the epochs that run, and orders the difference. Only one epoch of a container runs at
//! a time. Once an epoch is closed, neither it nor an earlier epoch starts. The agent never restarts a container by
//! itself: an epoch that has ended is closed, and the leader assigns the next. `epochs` moves each epoch through its
//! phases.

use cluster::agent::{DesiredItem, DesiredSet, Wanted, WantedSpec};
use cluster::{Class, ContainerId, End, Moment, Observed, OnQuorumLoss, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::adoption::INTERRUPTED;
use crate::agent::Agent;
use crate::interface::Effect;
use crate::journal::{Begun, Record};

impl Agent {
    /// Takes a desired set from the leader, unless it is outdated or meant for another incarnation.
    pub(crate) fn take_desired_set(&mut self, set: &DesiredSet) {
        // The leader learns from the answer which revision this node has, even if the set is dropped.
        self.session.send_holding_soon();
        if let Err(reason) = self.desired.accept(set, &self.journal) {
            self.say(format!("desired set dropped: {reason}"));
            return;
        }
        // With the revision in the journal, a restarted agent drops older sets too *(9)*.
        if set.revision > self.journal.revision {
            self.write(Record::Seen { revision: set.revision });
        }
        self.reports.drop_confirmed_closings(set.revision, &self.desired);
        self.forget_closed_epochs();
        self.order_watch(&set.watch);
        self.health.reports_ready = set.watch.reports_ready;
        self.services.wanted = set.services.clone();
    }

    /// Removes from the journal the closed epochs of containers that are neither in the desired set just accepted nor on
    /// this node. Otherwise the journal would grow with every container that ever ran here.
    ///
    /// This is safe, because no acceptable set can name such an epoch again:
    /// - Sets of a lower revision or of another incarnation are dropped *(9)*.
    /// - At this revision the container is not assigned to the node, so a later assignment has a higher epoch.
    /// - A registration can take over `keep` and `pause` epochs, but only those that were assigned to the last
    ///   incarnation. Its last set names them, or they came after that set.
    fn forget_closed_epochs(&mut self) {
        let mut containers: Vec<ContainerId> = Vec::new();
        for &container in self.journal.closed.keys() {
            let is_in_use = self.desired.item(container).is_some()
                || self.actual.has(container)
                || self.journal.begun.contains_key(&container);
            if !is_in_use {
                containers.push(container);
            }
        }
        if !containers.is_empty() {
            self.write(Record::Forgotten { containers });
        }
    }

    /// Orders the stops, starts and other steps that bring this node closer to the desired set.
    pub(crate) fn reconcile(&mut self, now: Moment) {
        // Stops that have begun go on in every phase, with or without a desired set.
        self.retry_failed_stops(now);
        self.stop_halting_epochs(now);

        let needs_reconcile = std::mem::take(&mut self.needs_reconcile);
        if !needs_reconcile || !self.is_serving() {
            return;
        }
        self.attach_disks();
        if self.leaving {
            for key in self.actual.keys_where(|_, work| work.is_living()) {
                self.stop_gracefully(now, key);
            }
            return;
        }
        // Before the first desired set every container would look unwanted, and a restart of the agent would stop them all.
        if !self.desired.is_known() {
            return;
        }

        self.end_interrupted_starts(now);
        self.force_stops(now);
        for key in self.actual.keys_where(|key, work| work.is_living() && self.must_stop(key)) {
            self.stop_gracefully(now, key);
        }
        self.forget_departures();
        // The thaw follows the stops. Otherwise a frozen container that now belongs to another node would run *(p3)*.
        self.thaw(now);

        let items: Vec<DesiredItem> = self.desired.items().copied().collect();
        for item in &items {
            self.advance_departure(now, item);
            match item.wanted {
                Wanted::Run | Wanted::Job => self.bring_up(now, item),
                Wanted::Prepare if planted!("target-starts-at-prepare") => self.bring_up(now, item),
                Wanted::Prepare => self.prepare(now, item),
                Wanted::Stop => self.ensure_closed(now, item),
            }
        }
        self.drop_stale_preparations();
        self.resize();
    }

    /// Ends the starts that the last agent did not finish.
    fn end_interrupted_starts(&mut self, now: Moment) {
        for key in std::mem::take(&mut self.interrupted) {
            // Neither the container nor the node is at fault, so the epoch is reported as stopped, and the leader
            // places the container again at once. The leader would not do that for a container without failover, so
            // such a container is reported as a failed start.
            let spec = self.desired.spec_if_wanted(key, Wanted::Run);
            let end = match spec {
                Some(spec) if !has_failover(spec) => End::StartFailed { reason: INTERRUPTED.into() },
                _ => End::Stopped,
            };
            self.stop(now, key, end, Span::ZERO);
        }
    }

    /// Kills the containers that an operator has ordered to stop without a grace.
    fn force_stops(&mut self, now: Moment) {
        for key in self.actual.keys_where(|key, work| self.is_stop_forced(key, work)) {
            let Some(work) = self.actual.get_mut(key) else { continue };
            work.stop_grace = Span::ZERO;
            if matches!(work.phase, Phase::Stopping { .. }) {
                // The driver is waiting out the old grace. A second order shortens that.
                let (container, epoch) = key;
                self.out.push(Effect::Stop { container, epoch, grace: Span::ZERO });
            } else if work.is_living() {
                self.kill(now, key, End::Stopped);
            }
        }
    }

    /// Whether the epoch began with a stop grace, and is now to stop without one.
    fn is_stop_forced(&self, key: Key, work: &Work) -> bool {
        let Some(spec) = self.desired.spec_if_wanted(key, Wanted::Stop) else { return false };
        work.stop_grace > Span::ZERO && spec.stop_grace() == Span::ZERO
    }

    /// Whether a living epoch is to be stopped now.
    fn must_stop(&self, key: Key) -> bool {
        let is_wanted = self.desired.item_of_epoch(key).is_some_and(|item| item.wanted.is_begun());
        // A frozen container that is ordered to stop is thawed first, or it would be killed without its grace.
        if !is_wanted && !self.awaits_thaw(key) {
            return true;
        }
        // A stop that began by releasing the container's shared disks goes on, whatever is wanted now.
        self.disks.is_ending(key)
    }

    /// Takes the next step to run `item`: writes the intent, and starts the container when that is on disk.
    fn bring_up(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        if let Some(work) = self.actual.get(key)
            && let Phase::Beginning { intent } = work.phase
        {
            // Without the intent on disk, an agent that restarts would not know that this epoch has run.
            if self.durable >= intent {
                self.start(now, item);
            }
            return;
        }
        // An epoch of the container is here already. If it is a different epoch, its closing must reach the disk before
        // this epoch may begin.
        if self.actual.has(item.container) {
            return;
        }
        // A closed epoch never runs again: the leader may have started the next one elsewhere.
        if self.journal.is_closed(item.container, item.epoch) {
            self.report_closed_again(now, item);
            return;
        }
        self.write_intent_to_start(now, item);
    }

    /// Begins the epoch of `item` in the journal, if it may start now.
    fn write_intent_to_start(&mut self, now: Moment, item: &DesiredItem) {
        let DesiredItem { container, epoch, .. } = *item;
        let Some(spec) = self.desired.spec(item.spec) else { return };
        let policy = self.policy_for(item);
        if !self.may_start(now) {
            return;
        }
        // All `pause` containers are frozen together, so a new one has to wait for the thaw.
        if policy == OnQuorumLoss::Pause && self.are_paused() {
            return;
        }
        let begun = Begun {
            incarnation: self.journal.incarnation,
            policy,
            stop_grace: spec.stop_grace(),
            ran: false,
            stopping: false,
        };
        let intent = self.write(Record::Begun { container, epoch, begun });
        self.actual.insert((container, epoch), begun.work(Phase::Beginning { intent }));
    }

    /// Orders the driver to start an epoch whose intent is on disk.
    fn start(&mut self, now: Moment, item: &DesiredItem) {
        let DesiredItem { container, epoch, .. } = *item;
        let key = (container, epoch);
        let Some(spec) = self.desired.spec(item.spec).cloned() else { return };
        let Some(work) = self.actual.get_mut(key) else { return };
        work.phase = Phase::Starting;
        // Use the policy that was written with the intent. A changed policy applies from the next epoch *(7, a4)*.
        let Work { incarnation, policy, .. } = *work;
        self.given.insert(key, spec.spec.resources);
        self.out.push(Effect::Start { container, epoch, incarnation, policy, spec });
        self.report_observed(now, key, policy, Observed::Starting);
    }

    /// Ensures that an epoch that is to stop gets closed and reported, even if it never ran here.
    fn ensure_closed(&mut self, now: Moment, item: &DesiredItem) {
        if self.journal.is_closed(item.container, item.epoch) {
            self.report_closed_again(now, item);
            return;
        }
        // An epoch that is here gets closed at the end of its stop.
        if self.actual.has(item.container) {
            return;
        }
        // The epoch never ran here. Close it anyway, because a late order could otherwise start it after the report.
        let key = (item.container, item.epoch);
        let work = Work {
            incarnation: self.journal.incarnation,
            policy: item.on_quorum_loss,
            stop_grace: Span::ZERO,
            phase: Phase::Running,
        };
        self.actual.insert(key, work);
        self.close(key, End::Stopped);
    }

    /// Reports again that an epoch is closed, because the leader still names it.
    fn report_closed_again(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        // While the epoch is in `actual`, its closing may not be on disk yet, and a crash could undo it. So wait.
        if self.actual.contains(key) {
            return;
        }
        // The journal keeps only the end of the highest closed epoch.
        let end = match self.journal.closed.get(&item.container) {
            Some(closed) if closed.epoch == item.epoch => closed.end.clone(),
            _ if item.wanted == Wanted::Stop => End::Stopped,
            _ => End::Refused { reason: "a higher epoch is closed on this node".into() },
        };
        self.report_observed(now, key, item.on_quorum_loss, Observed::Closed { end });
    }
}

/// Whether the leader places the container again by itself after it was stopped.
fn has_failover(wanted: &WantedSpec) -> bool {
    wanted.spec.class != Class::None && wanted.spec.priority != 0
}
