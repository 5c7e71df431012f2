//! Tracks which incarnation the node is and whether it may go on. The incarnation is latched before its end is reported. A
//! registration names the incarnation that it ends, with proof that nothing of it is left. Only the leader's applied state and
//! the node's own lease can end an incarnation; refused heartbeats cannot *(b11)*. `docs/internals/design/leases.md` has the rules.

use cluster::agent::ToLeader;
use cluster::command::Registration;
use cluster::{End, Exit, Generation, Incarnation, LeaseTerms, Moment, NodeFacts, OnQuorumLoss, Proof, Revision, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::interface::{Effect, GuardReport, Shape, Workload};
use crate::journal::{Begun, Life, Record};
use crate::lease::Lease;
use crate::reconcile::{INTERRUPTED, end_without_guard};

#[derive(Clone, Debug)]
pub(crate) enum AgentPhase {
    /// The agent has not seen what runs, or not heard from the guard.
    Waking,
    /// The incarnation is current. Its registration is the journal record `registered`.
    Serving { registered: u64 },
    /// The incarnation is latched. Waits until nothing of it is left.
    Ending(Ending),
    /// Nothing of the last incarnation is left. Asks for the next one, again at the given time. `asked`: a request is
    /// unanswered, and the cluster may have the next incarnation already.
    Registering { again: Moment, asked: bool },
    /// The node has left. Repeats that until the leader knows. `None`: it knows, or has had its time.
    Left { again: Option<Moment> },
}

#[derive(Clone, Debug)]
pub(crate) struct Ending {
    /// `keep` and `pause` containers must end as well.
    pub everything: bool,
    /// Waiting for the guard's record of this incarnation's end.
    guard: Option<Incarnation>,
    /// The number of the look that has to show that nothing is left.
    look: Option<u64>,
    /// The journal record of the end.
    over: Option<u64>,
}

/// Time before an unanswered registration or report of leaving is repeated.
const UNANSWERED: Span = Span::millis(1_000);

impl Agent {
    /// Ends the incarnation as soon as its lease is over or its guard has latched it.
    pub(crate) fn watch(&mut self, now: Moment) {
        if !matches!(self.phase, AgentPhase::Serving { .. }) {
            return;
        }
        if self.lease.is_over(now) && !planted!("gap-is-forgiven") {
            self.end("its lease has expired", false);
        } else if self.guard.is_some_and(|guard| guard.incarnation == self.journal.incarnation && guard.latched) {
            self.end("its guard latched it", false);
        }
    }

    pub(crate) fn hear_guard(&mut self, now: Moment, says: GuardReport) {
        let before = self.guard.replace(says);
        self.close_killed(now);
        let incarnation = self.journal.incarnation;
        let held = before.is_some_and(|before| before.incarnation == incarnation);
        if matches!(self.phase, AgentPhase::Serving { .. }) && held && says.incarnation != incarnation {
            self.end("its guard does not know it any more", false);
        }
        if before.is_none_or(|before| before.alive) && !says.alive {
            self.say("guard: alive -> gone; no heartbeats and no starts until it is back".to_owned());
        }
    }

    /// The leader's state has `incarnation` as ended. Everything of it must end, `keep` or not. But an incarnation that
    /// never got a lease has no other way to end, so it ends like one whose lease is over.
    pub(crate) fn void(&mut self, incarnation: Incarnation) {
        if incarnation != self.journal.incarnation {
            return;
        }
        match &mut self.phase {
            AgentPhase::Serving { .. } => self.end("the cluster has recorded it as ended", self.lease.end().is_some()),
            AgentPhase::Left { again: Some(_) } => {
                self.say_farewell();
                self.say(format!("left: the cluster has recorded {incarnation} as ended"));
            }
            _ => {}
        }
    }

    pub(crate) fn begin_leaving(&mut self) {
        self.leaving = true;
        self.say(format!("leaving: {} stops all its containers", self.journal.incarnation));
        if let AgentPhase::Ending(ending) = &mut self.phase {
            *ending = Ending { everything: true, look: None, over: None, ..ending.clone() };
        }
    }

    /// Begins to end the incarnation. Latches it on disk and in the guard's slot. From then on nothing starts, no heartbeat
    /// leaves, and no order counts. `keep` and `pause` containers stay unless `everything` is set.
    pub(crate) fn end(&mut self, reason: &str, everything: bool) {
        let incarnation = self.journal.incarnation;
        self.say(format!("{incarnation}: serving -> ending, {reason}"));
        if self.journal.life == Life::Current {
            self.write(Record::Latched { incarnation });
        }
        self.begin_ending(everything, Some(incarnation));
    }

    fn begin_ending(&mut self, everything: bool, guard: Option<Incarnation>) {
        if let Some(incarnation) = guard {
            self.out.push(Effect::Latch { incarnation });
        }
        if planted!("ended-said-before-it-is") {
            let incarnation = self.journal.incarnation;
            self.out.push(Effect::ToLeader(ToLeader::Ended { incarnation, proof: Proof::Guard }));
        }
        self.desired.clear();
        self.drop_preparations();
        self.lease = Lease::none(self.terms.named.lease);
        for key in self.actual.keys_where(|_, work| matches!(work.phase, Phase::Beginning { .. })) {
            self.close(key, End::Stopped);
        }
        let everything = everything || self.leaving;
        self.phase = AgentPhase::Ending(Ending { everything, guard, look: None, over: None });
    }

    /// Takes every step of waking, ending and registering that is possible now.
    pub(crate) fn advance_phase(&mut self, now: Moment) {
        if self.asked == 0 {
            self.look();
        }
        if let (AgentPhase::Waking, Some(guard), 1..) = (&self.phase, self.guard, self.seen) {
            self.wake_up(now, guard);
        }
        self.advance_leaving(now);
        self.advance_ending(now);
        if self.leaving
            && let AgentPhase::Registering { asked, .. } = self.phase
        {
            self.leave_unregistered(now, asked);
        }
        self.leave_unheard(now);
        self.leave_unrecorded(now);
    }

    /// Decides once whether the incarnation in the journal goes on. It does if the boot is the same, it is not latched, and the
    /// guard knows it; then the containers are adopted. Otherwise it ends.
    fn wake_up(&mut self, now: Moment, guard: GuardReport) {
        let incarnation = self.journal.incarnation;
        let ours = self.is_same_boot() && incarnation != Incarnation(0) && guard.incarnation <= incarnation;
        let unfinished = (guard.incarnation != Incarnation(0) && !guard.ended).then_some(guard.incarnation);
        let crossing = self.is_crossing() && !planted!("crosses-with-what-it-keeps");
        if crossing {
            let (of, told) = (self.journal.generation, self.config.generation);
            self.say(format!("changing from generation {of} to {told}: all containers stop first"));
        }
        match (&self.journal.life, ours) {
            (Life::Current | Life::Latched, true) if crossing => self.end("it is of an earlier generation", true),
            (Life::Current, true) if guard.incarnation == incarnation => {
                self.say(format!("{incarnation}: waking -> serving, same boot"));
                // Another run of the agent has registered it, perhaps with another class.
                self.class.owe(now);
                self.phase = AgentPhase::Serving { registered: 0 };
                self.lease = Lease::recalled(self.terms.named.lease, guard.deadline);
                self.terms.recall(&guard);
                self.watch(now);
            }
            (Life::Current, true) if self.actual.is_empty() => self.serve(0),
            (Life::Current | Life::Latched, true) => {
                self.end("it was ending before, or its guard does not know it", false)
            }
            (Life::Over(_), true) => self.begin_ending(crossing, unfinished),
            (life, false) => {
                if !matches!(life, Life::Over(_)) {
                    self.say(format!("{incarnation}: ended by a reboot"));
                    self.write(Record::Over { incarnation, proof: None });
                }
                self.begin_ending(crossing, unfinished);
            }
        }
    }

    pub(crate) fn is_same_boot(&self) -> bool {
        self.journal.boot == self.config.boot
    }

    /// Opens the incarnation in the guard's slot. Heartbeats begin when it is there.
    fn serve(&mut self, registered: u64) {
        self.phase = AgentPhase::Serving { registered };
        self.lease = Lease::none(self.terms.named.lease);
        self.out.push(Effect::Deadline { incarnation: self.journal.incarnation, at: None });
    }

    /// Takes the steps of the end in order: the guard has recorded it; every stop is confirmed; a new look shows nothing that
    /// must go; the end is on disk, and with it the latch, which was written earlier.
    fn advance_ending(&mut self, now: Moment) {
        let AgentPhase::Ending(ending) = self.phase.clone() else { return };
        let everything = ending.everything;
        if everything {
            self.stop_all(now, |_, work| work.policy != OnQuorumLoss::Stop);
        }
        self.kill_unsettled(now);
        let guarded =
            |of: Incarnation| self.guard.is_some_and(|guard| guard.incarnation >= of && guard.latched && guard.ended);
        if !ending.guard.is_none_or(guarded) {
            return;
        }
        self.stop_all(now, |_, work| everything || work.policy == OnQuorumLoss::Stop);
        let nobody_looks = planted!("nobody-looks-what-is-left");
        if self.actual.iter().any(|(_, work)| work.must_go(everything)) && !nobody_looks {
            self.note_ending(|ending| ending.look = None);
            return;
        }
        let Some(look) = ending.look else {
            let look = self.look();
            return self.note_ending(|ending| ending.look = Some(look));
        };
        if self.seen < look && !nobody_looks {
            return;
        }
        let over = match (ending.over, &self.journal.life) {
            (Some(over), _) => over,
            (None, Life::Over(_)) if self.leaving && self.claims_too_little() => self.write_over(Proof::Left),
            (None, Life::Over(_)) => self.written,
            (None, _) => {
                let proof = if self.leaving { Proof::Left } else { Proof::Guard };
                self.write_over(proof)
            }
        };
        self.note_ending(|ending| ending.over = Some(over));
        if self.durable >= over {
            self.say(format!("{}: ending -> registering anew, nothing of it is left", self.journal.incarnation));
            self.phase = AgentPhase::Registering { again: now, asked: false };
        }
    }

    fn write_over(&mut self, proof: Proof) -> u64 {
        self.write(Record::Over { incarnation: self.journal.incarnation, proof: Some(proof) })
    }

    fn note_ending(&mut self, note: impl FnOnce(&mut Ending)) {
        if let AgentPhase::Ending(ending) = &mut self.phase {
            note(ending);
        }
    }

    fn look(&mut self) -> u64 {
        self.asked += 1;
        self.out.push(Effect::ListWorkloads { ask: self.asked });
        self.asked
    }

    /// Takes a list of what runs. At the first look, containers that were begun and live are adopted, those that were stopping
    /// go on stopping, and those that are gone are closed. Everything else, then and later, must end.
    pub(crate) fn found(&mut self, now: Moment, ask: u64, workloads: &[Workload]) {
        if ask <= self.seen || ask > self.asked {
            return;
        }
        self.seen = ask;
        let waking = matches!(self.phase, AgentPhase::Waking);
        for workload in workloads {
            let key = (workload.container, workload.epoch);
            if self.actual.get(key).is_some() {
                continue;
            }
            if waking && self.may_adopt(workload) {
                self.adopt(now, workload);
            } else if waking && self.was_starting(key) {
                // `close_what_is_gone` takes it, and its remains go when it is stopped.
            } else {
                self.say(format!("{} {} cannot be adopted and is stopped", workload.container, workload.epoch));
                self.clear_away(key, workload);
            }
        }
        if waking {
            self.close_what_is_gone();
        }
    }

    /// Whether a container may be adopted: this node began it in this boot, it outlasts incarnations or is of the current one,
    /// it is not closed, and it lives.
    fn may_adopt(&self, workload: &Workload) -> bool {
        let current = workload.incarnation == self.journal.incarnation && self.journal.life == Life::Current;
        workload.shape == Shape::Alive
            && self.is_same_boot()
            && (current || workload.policy != OnQuorumLoss::Stop)
            && self.journal.begun(workload.container, workload.epoch).is_some()
            && !self.journal.is_closed(workload.container, workload.epoch)
    }

    /// Whether the last agent ended while it started this epoch, in an incarnation that can go on.
    fn was_starting(&self, (container, epoch): Key) -> bool {
        let is_open = |begun: &Begun| !begun.ran && !begun.stopping && begun.incarnation == self.journal.incarnation;
        self.is_same_boot()
            && self.journal.life == Life::Current
            && self.journal.begun(container, epoch).is_some_and(is_open)
    }

    fn adopt(&mut self, now: Moment, workload: &Workload) {
        let key @ (container, epoch) = (workload.container, workload.epoch);
        let Some(begun) = self.journal.begun(container, epoch).copied() else { return };
        let work = Work {
            incarnation: workload.incarnation,
            policy: workload.policy,
            stop_grace: begun.stop_grace,
            phase: Phase::Starting,
        };
        self.actual.insert(key, work);
        if begun.stopping {
            return self.stop(now, key, End::Stopped, begun.stop_grace);
        }
        self.health.adopted.insert(key);
        self.run(now, key);
    }

    fn clear_away(&mut self, key: Key, workload: &Workload) {
        let end = match self.journal.begun(key.0, key.1) {
            Some(_) => self.end_of_unseen(workload.policy),
            None => End::Stopped,
        };
        let work = Work {
            incarnation: workload.incarnation,
            policy: workload.policy,
            stop_grace: Span::ZERO,
            phase: Phase::Stopping { end, again: None },
        };
        self.actual.insert(key, work);
        self.out.push(Effect::Stop { container: key.0, epoch: key.1, grace: Span::ZERO });
    }

    /// Closes epochs whose end nobody has seen. They never start again. Nothing is reported about epochs of another boot: this
    /// machine may be a clone, and the original may still run them *(a6)*.
    fn close_what_is_gone(&mut self) {
        for (key @ (container, epoch), begun) in self.journal.begun_epochs() {
            if self.actual.get(key).is_some() {
                continue;
            }
            if self.was_starting(key) {
                self.actual.insert(key, begun.work(Phase::Starting));
                self.interrupted.push(key);
                continue;
            }
            let end = match (begun.stopping, begun.ran) {
                (true, _) => End::Stopped,
                (false, true) => self.end_of_unseen(begun.policy),
                (false, false) => End::StartFailed { reason: INTERRUPTED.into() },
            };
            if self.is_same_boot() {
                self.actual.insert(key, begun.work(Phase::Running));
                self.close(key, end);
            } else {
                self.write(Record::Closed { container, epoch, end });
            }
        }
    }

    fn end_of_unseen(&self, policy: OnQuorumLoss) -> End {
        match self.config.guard_found {
            true => End::Exited(Exit::Unknown),
            false => end_without_guard(policy, Exit::Unknown),
        }
    }

    /// Reports the end of the incarnation, if it is proven, and asks for the next one. While a `keep` epoch lives on, the
    /// guard's record covers the rest, and the new incarnation takes over the kept ones. That record would free the frozen
    /// epochs too, so with those the registration alone stands for it.
    pub(crate) fn register(&mut self, now: Moment) {
        let (paused, paused_for) = self.paused(now);
        if let Some(ended) = self.ended().filter(|_| paused.is_empty()) {
            self.out.push(Effect::ToLeader(ended));
        }
        let facts = NodeFacts { terms: self.journal.terms, ..self.config.facts.clone() };
        let registration = Registration {
            node: self.config.node,
            ends: self.journal.incarnation,
            boot: self.config.boot,
            empty: self.is_same_boot() && (self.actual.is_empty() || planted!("empty-without-a-look")),
            facts,
            run: self.config.run,
            paused,
            paused_for,
        };
        self.out.push(Effect::ToLeader(ToLeader::Register(Box::new(registration))));
        self.phase = AgentPhase::Registering { again: now + UNANSWERED, asked: true };
    }

    fn ended(&self) -> Option<ToLeader> {
        let Life::Over(Some(proof)) = &self.journal.life else { return None };
        Some(ToLeader::Ended { incarnation: self.journal.incarnation, proof: proof.clone() })
    }

    /// Takes the answer to a registration, however late. It must end the incarnation that this node ends now.
    pub(crate) fn registered(
        &mut self,
        now: Moment,
        generation: Generation,
        incarnation: Incarnation,
        revision: Revision,
        terms: LeaseTerms,
    ) {
        if !matches!(self.phase, AgentPhase::Registering { .. }) || incarnation <= self.journal.incarnation {
            return;
        }
        if generation != self.config.generation {
            let told = self.config.generation;
            return self.say(format!(
                "registration ignored: it is of generation {generation}, and this node was told to serve {told}"
            ));
        }
        self.say(format!("registered: {} -> {incarnation} at {revision}", self.journal.incarnation));
        let boot = self.config.boot;
        let registered = self.write(Record::Registered { generation, incarnation, boot, terms, revision });
        self.terms.begin_anew(terms);
        self.desired.clear();
        self.reports.begin_anew(now);
        self.findings.repeat(now);
        self.disks.repeat(now);
        self.serve(registered);
        self.session.owe_holding();
    }

    /// Asks again after a heartbeat. If the cluster has another incarnation than the one that this node would end, that one is
    /// latched here first and must have nothing left. The members tell by the boot id whose it is.
    pub(crate) fn not_registered(&mut self, now: Moment, current: Incarnation, reason: &str) {
        if !matches!(self.phase, AgentPhase::Registering { .. }) {
            return;
        }
        self.say(format!("registration refused: {reason}; the cluster has {current}"));
        self.phase = AgentPhase::Registering { again: now + self.terms.named.heartbeat, asked: false };
        if current != self.journal.incarnation {
            self.write(Record::Adopted { incarnation: current, boot: self.config.boot });
            let crossing = self.is_crossing();
            self.begin_ending(crossing, (current != Incarnation(0)).then_some(current));
        }
    }

    /// Leaves without a current incarnation: stops what was kept. Waits for the answer to an open registration, because the
    /// cluster may have made a new incarnation, which is then the one that leaves.
    fn leave_unregistered(&mut self, now: Moment, asked: bool) {
        self.stop_all(now, |_, _| true);
        if asked {
            return;
        }
        if self.actual.is_empty() && !self.claims_too_little() {
            return self.depart(now);
        }
        self.begin_ending(true, None);
        self.advance_ending(now);
    }

    /// Whether the node can prove more than the guard's record, which does not cover `keep` containers. A leaving node stops
    /// these as well. It cannot prove that for another boot, because the original of a cloned machine may run them.
    fn claims_too_little(&self) -> bool {
        self.journal.life == Life::Over(Some(Proof::Guard)) && self.is_same_boot()
    }

    /// Goes from ended to left. Without a proof there is nothing to report: the cluster sees a reboot by its boot id.
    fn depart(&mut self, now: Moment) {
        match self.ended() {
            Some(_) => self.phase = AgentPhase::Left { again: Some(now) },
            None => self.say_farewell(),
        }
    }

    pub(crate) fn say_left(&mut self, now: Moment) {
        if let Some(ended) = self.ended() {
            self.out.push(Effect::ToLeader(ended));
        }
        self.phase = AgentPhase::Left { again: Some(now + UNANSWERED) };
    }
}

impl Work {
    /// Whether a container must end before the end of the incarnation can be reported.
    fn must_go(&self, everything: bool) -> bool {
        everything || self.policy == OnQuorumLoss::Stop || !self.is_living()
    }
}
