//! Compares what is wanted with what runs, and orders the difference. One epoch of a container runs at a time, and never one at
//! or below a closed one. The intent is on disk before anything is done, and the closing is on disk before it is reported
//! *(epochs)*. The agent never restarts a container by itself: an epoch that has ended is closed, and the leader gives the next.

use std::sync::Arc;

use cluster::agent::{DesiredItem, DesiredSet, Wanted};
use cluster::command::Reported;
use cluster::{Class, ContainerId, End, Exit, Moment, Observed, OnQuorumLoss, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::{Effect, Happened};
use crate::journal::{Begun, Record};

/// Time before a failed stop is tried again. If stops keep failing, the handover's time limit or fencing takes effect.
const STOP_AGAIN: Span = Span::millis(1_000);
pub(crate) const INTERRUPTED: &str = "the agent ended while it was starting";

impl Agent {
    pub(crate) fn accept(&mut self, set: &DesiredSet) {
        self.session.owe_holding();
        if let Err(why) = self.desired.accept(set, &self.journal) {
            return self.say(format!("desired set dropped: {why}"));
        }
        if set.revision > self.journal.revision {
            self.write(Record::Seen { revision: set.revision });
        }
        let desired = &self.desired;
        self.reports
            .settle(set.revision, |container, epoch| desired.item(container).is_some_and(|item| item.epoch <= epoch));
        self.forget_what_cannot_come();
        self.look_after(&set.watch);
        self.health.reports_ready = set.watch.reports_ready;
        self.services.wanted = set.services.clone();
    }

    /// Removes closed epochs of containers that are neither in the desired set just accepted nor on this node. No acceptable
    /// set can name such an epoch: sets of a lower revision or another incarnation are dropped, and at this revision the node
    /// has no assignment of the container, so a later one has a higher epoch than any before. A registration can take over
    /// `keep` and `pause` epochs, but only those that the last incarnation was assigned. Its last set names them, or they came after it.
    fn forget_what_cannot_come(&mut self) {
        let gone = |container: &&ContainerId| {
            self.desired.item(**container).is_none()
                && !self.actual.has(**container)
                && !self.journal.begun.contains_key(*container)
        };
        let containers: Vec<ContainerId> = self.journal.closed.keys().filter(gone).copied().collect();
        if !containers.is_empty() {
            self.write(Record::Forgotten { containers });
        }
    }

    pub(crate) fn reconcile(&mut self, now: Moment) {
        self.stop_again(now);
        self.stop_what_halts(now);
        if !std::mem::take(&mut self.stirred) || !matches!(self.phase, AgentPhase::Serving { .. }) {
            return;
        }
        self.attach_disks();
        if self.leaving {
            return self.stop_gracefully(now, self.actual.keys_where(|_, work| work.is_living()));
        }
        if !self.desired.is_known() {
            return;
        }
        self.end_interrupted(now);
        self.force_stops(now);
        let must_stop = |key| !self.is_wanted(key) && !self.awaits_thaw(key) || self.disks.is_ending(key);
        self.stop_gracefully(now, self.actual.keys_where(|key, work| work.is_living() && must_stop(key)));
        self.forget_departures();
        self.thaw(now);
        for item in self.desired.items().copied().collect::<Vec<_>>() {
            self.move_live(now, &item);
            match item.wanted {
                Wanted::Run | Wanted::Job => self.bring_up(now, &item),
                Wanted::Prepare if planted!("target-starts-at-prepare") => self.bring_up(now, &item),
                Wanted::Stop => self.see_closed(now, &item),
                Wanted::Prepare => self.prepare(now, &item),
            }
        }
        self.drop_stale_preparations();
        self.resize();
    }

    /// Ends the starts that the last agent did not finish. Neither container nor node is at fault, so they count as stopped, and
    /// the leader places them again at once. It would not do that for a container without failover, so that one has failed.
    fn end_interrupted(&mut self, now: Moment) {
        for key in std::mem::take(&mut self.interrupted) {
            let item = self.desired.item(key.0).filter(|item| item.epoch == key.1 && item.wanted == Wanted::Run);
            let spec = item.and_then(|item| self.desired.spec(item.spec));
            let stays_down = spec.is_some_and(|it| it.spec.class == Class::None || it.spec.priority == 0);
            let end = if stays_down { End::StartFailed { reason: INTERRUPTED.into() } } else { End::Stopped };
            self.stop(now, key, end, Span::ZERO);
        }
    }

    /// Kills the containers whose grace an operator has taken away.
    fn force_stops(&mut self, now: Moment) {
        let is_forced = |(container, epoch): Key, work: &Work| {
            let item = self.desired.item(container).filter(|item| item.epoch == epoch && item.wanted == Wanted::Stop);
            let spec = item.and_then(|item| self.desired.spec(item.spec));
            work.stop_grace > Span::ZERO && spec.is_some_and(|spec| spec.stop_grace() == Span::ZERO)
        };
        for key @ (container, epoch) in self.actual.keys_where(is_forced) {
            let Some(work) = self.actual.get_mut(key) else { continue };
            work.stop_grace = Span::ZERO;
            if matches!(work.phase, Phase::Stopping { .. }) {
                self.out.push(Effect::Stop { container, epoch, grace: Span::ZERO });
            } else if work.is_living() {
                self.kill(now, key, End::Stopped);
            }
        }
    }

    fn is_wanted(&self, (container, epoch): Key) -> bool {
        self.desired.item(container).is_some_and(|item| item.epoch == epoch && item.wanted.is_begun())
    }

    /// Takes the next step to run an item: writes the intent, and starts the container when that is on disk.
    fn bring_up(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        if let Some(Work { phase: Phase::Beginning { intent }, .. }) = self.actual.get(key) {
            if self.durable >= *intent {
                self.start(now, item);
            }
            return;
        }
        if self.actual.has(item.container) {
            return;
        }
        if self.journal.is_closed(item.container, item.epoch) {
            return self.say_closed(now, item);
        }
        let Some(spec) = self.desired.spec(item.spec) else { return };
        let policy = self.policy_for(item);
        if self.may_start(now) && !(policy == OnQuorumLoss::Pause && self.are_paused()) {
            let begun = Begun {
                incarnation: self.journal.incarnation,
                policy,
                stop_grace: spec.stop_grace(),
                ran: false,
                stopping: false,
            };
            let intent = self.write(Record::Begun { container: key.0, epoch: key.1, begun });
            self.actual.insert(key, begun.work(Phase::Beginning { intent }));
        }
    }

    /// Starts the container with the policy of the intent, which belongs to the epoch whatever later sets say *(7, a4)*.
    fn start(&mut self, now: Moment, item: &DesiredItem) {
        let key @ (container, epoch) = (item.container, item.epoch);
        let Some(spec) = self.desired.spec(item.spec).cloned() else { return };
        let Some(work) = self.actual.get_mut(key) else { return };
        work.phase = Phase::Starting;
        let (incarnation, policy) = (work.incarnation, work.policy);
        self.given.insert(key, spec.spec.resources);
        self.out.push(Effect::Start { container, epoch, incarnation, policy, spec });
        self.observe(now, key, policy, Observed::Starting);
    }

    /// Closes an epoch that is to stop, even one that was never here, so that no late order can start it.
    fn see_closed(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        if self.journal.is_closed(item.container, item.epoch) {
            self.say_closed(now, item);
        } else if !self.actual.has(item.container) {
            let begun = Begun {
                incarnation: self.journal.incarnation,
                policy: item.on_quorum_loss,
                stop_grace: Span::ZERO,
                ran: false,
                stopping: false,
            };
            self.actual.insert(key, begun.work(Phase::Running));
            self.close(key, End::Stopped);
        }
    }

    /// Reports again that an epoch is over, because the leader still asks for it.
    fn say_closed(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        if self.actual.get(key).is_some() {
            return;
        }
        let end = match self.journal.closed.get(&item.container) {
            Some(closed) if closed.epoch == item.epoch => closed.end.clone(),
            _ if item.wanted == Wanted::Stop => End::Stopped,
            _ => End::Refused { reason: "a higher epoch is closed on this node".into() },
        };
        self.observe(now, key, item.on_quorum_loss, Observed::Closed { end });
    }

    /// Stops containers. For those that can outlive the incarnation the intent is written first, so that the next agent goes on
    /// stopping them. A container that is still paused is killed.
    fn stop_gracefully(&mut self, now: Moment, keys: Vec<Key>) {
        for key in keys {
            if self.is_paused(key) {
                self.kill(now, key, End::Stopped);
                continue;
            }
            if self.releases_first(key) {
                continue;
            }
            let Some(work) = self.actual.get(key) else { continue };
            let begun = matches!(work.phase, Phase::Starting | Phase::Running);
            if begun && work.policy == OnQuorumLoss::Keep {
                let intent = self.write(Record::Stopping { container: key.0, epoch: key.1 });
                if let Some(work) = self.actual.get_mut(key) {
                    work.phase = Phase::Halting { intent };
                }
            } else {
                let grace = work.stop_grace;
                // No order would make the next agent finish this stop. A full disk must not delay it.
                if begun && (self.leaving || self.is_wanted(key)) {
                    self.write(Record::Stopping { container: key.0, epoch: key.1 });
                }
                self.stop(now, key, End::Stopped, grace);
            }
        }
    }

    /// Stops the containers whose intent to stop is on disk.
    fn stop_what_halts(&mut self, now: Moment) {
        let durable = self.durable;
        let noted = |_, work: &Work| matches!(work.phase, Phase::Halting { intent } if intent <= durable);
        for key in self.actual.keys_where(noted) {
            let grace = self.actual.get(key).map_or(Span::ZERO, |work| work.stop_grace);
            self.stop(now, key, End::Stopped, grace);
        }
    }

    /// Stops everything for which `claim` holds, unless that is under way. The end of an incarnation does not wait for a disk.
    pub(crate) fn stop_all(&mut self, now: Moment, claim: impl Fn(Key, &Work) -> bool) {
        for key in self.actual.keys_where(|key, work| work.is_untouched() && claim(key, work)) {
            self.kill(now, key, End::Stopped);
        }
    }

    pub(crate) fn stop(&mut self, now: Moment, key @ (container, epoch): Key, end: End, grace: Span) {
        let Some(work) = self.actual.get_mut(key) else { return };
        let policy = work.policy;
        match work.phase {
            Phase::Beginning { .. } => self.close(key, end),
            Phase::Starting | Phase::Running | Phase::Halting { .. } => {
                work.phase = Phase::Stopping { end: end.clone(), again: None };
                self.out.push(Effect::Stop { container, epoch, grace });
                if end == End::Stopped {
                    self.observe(now, key, policy, Observed::Stopping);
                }
            }
            Phase::Stopping { .. } | Phase::Closing { .. } => {}
        }
    }

    /// Kills a container at once. For one that can outlive the incarnation, the next agent goes on with that.
    pub(crate) fn kill(&mut self, now: Moment, key: Key, end: End) {
        if self.actual.get(key).is_some_and(|work| work.policy == OnQuorumLoss::Keep) {
            self.write(Record::Stopping { container: key.0, epoch: key.1 });
        }
        self.stop(now, key, end, Span::ZERO);
    }

    pub(crate) fn kill_unhealthy(&mut self, now: Moment, key: Key, reason: Arc<str>) {
        self.say(format!("{} {} is killed: {reason}", key.0, key.1));
        self.kill(now, key, End::Unhealthy { reason });
    }

    fn stop_again(&mut self, now: Moment) {
        let due = |_, work: &Work| matches!(work.phase, Phase::Stopping { again: Some(at), .. } if at <= now);
        for key @ (container, epoch) in self.actual.keys_where(due) {
            if let Some(Work { phase: Phase::Stopping { again, .. }, .. }) = self.actual.get_mut(key) {
                *again = None;
            }
            self.out.push(Effect::Stop { container, epoch, grace: Span::ZERO });
        }
    }

    /// Writes that an epoch never starts again, when nothing of it is left. It is reported when that is on disk.
    pub(crate) fn close(&mut self, key @ (container, epoch): Key, end: End) {
        // Older agents must be able to read this journal.
        let kept = if let End::Exited(exit) = end { End::Exited(exit.plain()) } else { end.without_memory() };
        let record = self.write(Record::Closed { container, epoch, end: kept });
        if let Some(work) = self.actual.get_mut(key) {
            work.phase = Phase::Closing { end, record };
        }
    }

    pub(crate) fn finish_closings(&mut self, now: Moment) {
        let durable = self.durable;
        let done = |_, work: &Work| matches!(work.phase, Phase::Closing { record, .. } if record <= durable);
        for key in self.actual.keys_where(done) {
            if let Some(Work { phase: Phase::Closing { end, .. }, policy, .. }) = self.actual.remove(key) {
                self.stirred = true;
                self.observe(now, key, policy, Observed::Closed { end });
            }
        }
    }

    pub(crate) fn happened(&mut self, now: Moment, key: Key, what: Happened) {
        match what {
            Happened::Sent { attempt } => return self.sent(now, key, attempt),
            Happened::NotLive { attempt, reason, refused } if self.is_departing(key) => {
                return self.stay(now, key, attempt, reason, refused);
            }
            Happened::Prepared
            | Happened::CannotPrepare { .. }
            | Happened::Receiving { .. }
            | Happened::NotLive { .. } => {
                return self.prepared(now, key, what);
            }
            _ => {}
        }
        let Some(work) = self.actual.get(key) else { return };
        match (what, work.phase.clone()) {
            (Happened::Started, Phase::Starting) => self.run(now, key),
            (Happened::NotResumed { reason }, Phase::Starting) => {
                self.stop(now, key, End::NotResumed { reason }, Span::ZERO)
            }
            (Happened::StartFailed { reason }, Phase::Starting) if planted!("late-failure-goes-back") => {
                self.stop(now, key, End::NotResumed { reason }, Span::ZERO)
            }
            (Happened::StartFailed { reason }, Phase::Starting) => {
                self.stop(now, key, End::StartFailed { reason }, Span::ZERO)
            }
            (Happened::ClaimRefused { reason }, Phase::Starting) => {
                self.stop(now, key, End::Refused { reason }, Span::ZERO)
            }
            (Happened::Exited { exit }, Phase::Running) if planted!("stop-before-unmount") => {
                self.close(key, End::Exited(exit))
            }
            (Happened::Exited { .. }, Phase::Stopping { end, .. }) if planted!("stop-before-unmount") => {
                self.close(key, end)
            }
            // A frozen container does not end by itself.
            (Happened::Exited { .. }, Phase::Starting | Phase::Running) if self.is_paused(key) => {
                self.stop(now, key, End::Stopped, Span::ZERO)
            }
            (Happened::Exited { exit }, Phase::Starting | Phase::Running) => {
                self.stop(now, key, End::Exited(exit), Span::ZERO)
            }
            (Happened::JobOver { end }, Phase::Starting | Phase::Running) => self.stop(now, key, end, Span::ZERO),
            (Happened::EndedWithGuard, Phase::Starting | Phase::Running) => {
                let end = end_without_guard(work.policy, Exit::Signal(9));
                self.stop(now, key, end, Span::ZERO)
            }
            // It ended by itself, or never started, before the order to stop it was carried out.
            (
                Happened::Exited { .. }
                | Happened::JobOver { .. }
                | Happened::EndedWithGuard
                | Happened::StartFailed { .. }
                | Happened::NotResumed { .. }
                | Happened::ClaimRefused { .. },
                Phase::Halting { .. },
            ) => self.stop(now, key, End::Stopped, Span::ZERO),
            (Happened::Stopped, Phase::Stopping { end, .. }) => self.close(key, end),
            // Saved memory does not fit files that lack their last writes.
            (Happened::Abandoned, Phase::Stopping { end, .. }) => self.close(key, end.without_memory()),
            (Happened::FileSystemFailed { reason }, Phase::Running) => self.kill_unhealthy(now, key, reason),
            (Happened::Stopped, Phase::Halting { .. }) => self.close(key, End::Stopped),
            (Happened::Stopped, Phase::Starting | Phase::Running) => self.close(key, End::Exited(Exit::Unknown)),
            (Happened::StopFailed { reason }, Phase::Stopping { end, .. }) => {
                self.say(format!("{} {} does not stop: {reason}", key.0, key.1));
                if let Some(work) = self.actual.get_mut(key) {
                    work.phase = Phase::Stopping { end, again: Some(now + STOP_AGAIN) };
                }
            }
            _ => {}
        }
    }

    pub(crate) fn run(&mut self, now: Moment, key @ (container, epoch): Key) {
        let Some(work) = self.actual.get_mut(key) else { return };
        work.phase = Phase::Running;
        let policy = work.policy;
        if self.journal.begun(container, epoch).is_some_and(|begun| !begun.ran) {
            self.write(Record::Ran { container, epoch });
        }
        self.observe(now, key, policy, Observed::Running);
    }

    fn observe(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, observed: Observed) {
        self.reports.say(now, key, policy, Reported::Observed(observed));
    }
}

/// Translates the end of a container whose guard is gone too. If the kernel ended it with the guard, the container's restart
/// budget is not charged.
pub(crate) fn end_without_guard(policy: OnQuorumLoss, exit: Exit) -> End {
    match policy {
        OnQuorumLoss::Stop | OnQuorumLoss::Pause => End::Stopped,
        OnQuorumLoss::Keep => End::Exited(exit),
    }
}

impl Begun {
    pub(crate) fn work(self, phase: Phase) -> Work {
        Work { incarnation: self.incarnation, policy: self.policy, stop_grace: self.stop_grace, phase }
    }
}
