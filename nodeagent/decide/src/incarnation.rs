//! Tracks the node's current incarnation, and ends it when necessary. An incarnation is *latched* (barred for good from
//! heartbeats and starts) before its end is reported *(4, b9)*. It ends when the leader says so, when its lease
//! expires, or when its guard latches it. Refused heartbeats do not end it *(b11)*. `registration` asks for the next
//! incarnation. `docs/internals/design/leases.md` has the rules.

use cluster::agent::ToLeader;
use cluster::{End, Incarnation, Moment, OnQuorumLoss, Proof};
use planted::planted;

use crate::actual::{Phase, Work};
use crate::agent::Agent;
use crate::interface::{Effect, GuardReport};
use crate::journal::{Life, Record};
use crate::lease::Lease;

#[derive(Clone, Debug)]
pub(crate) enum AgentPhase {
    /// The agent has not yet seen what runs, or not yet heard from the guard.
    Waking,
    /// The incarnation is current. `registered` is the sequence number of its registration in the journal, or 0 if an
    /// earlier agent wrote that.
    Serving { registered: u64 },
    /// The incarnation is latched. The agent waits until nothing of it is left.
    Ending(Ending),
    /// Nothing of the last incarnation is left. The agent asks for the next incarnation, and repeats that at `repeat_at`.
    /// While `awaits_answer` is true, the cluster may already have created that incarnation.
    Registering { repeat_at: Moment, awaits_answer: bool },
    /// The node has left, and tells the leader again at `repeat_at`. That is `None` once the leader knows, or the agent has
    /// given up waiting.
    Left { repeat_at: Option<Moment> },
}

/// The progress of an incarnation's end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ending {
    pub scope: EndScope,
    /// The incarnation whose end the guard must record first, if any.
    to_latch: Option<Incarnation>,
    /// The number of the listing of workloads that must show that nothing is left.
    final_listing: Option<u64>,
    /// The sequence number of the journal record of the end.
    end_record: Option<u64>,
}

/// The containers that end together with an incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndScope {
    /// Those of policy `stop`. The next incarnation may adopt `keep` and `pause` containers.
    StopContainers,
    /// All containers, whatever their policy.
    Everything,
}

impl EndScope {
    fn covers(self, work: &Work) -> bool {
        self == EndScope::Everything || work.policy == OnQuorumLoss::Stop
    }
}

impl Agent {
    /// Takes every step of waking, ending and leaving that is possible now.
    pub(crate) fn advance_phase(&mut self, now: Moment) {
        // A new agent decides nothing before it has seen what runs and has heard from the guard.
        if self.listings_ordered == 0 {
            self.list_workloads();
        }
        if matches!(self.phase, AgentPhase::Waking)
            && self.listings_answered > 0
            && let Some(guard) = self.guard
        {
            self.wake_up(now, guard);
        }

        self.advance_leaving(now);
        self.advance_ending(now);
        self.leave_without_incarnation(now);
        self.give_up_on_leader(now);
        self.give_up_on_journal(now);
    }

    /// Decides, once for each agent, whether the incarnation in the journal goes on or ends.
    fn wake_up(&mut self, now: Moment, guard: GuardReport) {
        let incarnation = self.journal.incarnation;

        // After a disaster recovery the new members may have assigned any container elsewhere, so even `keep`
        // containers must end *(8)*.
        let changes_generation = self.changes_generation() && !planted!("crosses-with-what-it-keeps");
        if changes_generation {
            let served = self.journal.generation;
            let told = self.config.generation;
            self.say(format!("changing from generation {served} to {told}: all containers stop first"));
        }
        let scope = if changes_generation { EndScope::Everything } else { EndScope::StopContainers };

        // The guard may still watch an incarnation, whatever the journal says. That one must end before the next begins.
        let guard_is_busy = guard.incarnation != Incarnation(0) && !guard.ended;
        let to_latch = guard_is_busy.then_some(guard.incarnation);

        // A journal of another boot, or one that is older than the guard's slot, does not describe what runs here.
        let was_registered = incarnation != Incarnation(0);
        let journal_fits = self.is_same_boot() && was_registered && guard.incarnation <= incarnation;

        match self.journal.life {
            Life::Over(_) => self.begin_ending(scope, to_latch),
            Life::Current | Life::Latched if !journal_fits => {
                // The end gets no proof: this machine may be a clone, and the original may still run *(a6)*.
                self.say(format!("{incarnation}: ended by a reboot"));
                self.write(Record::Over { incarnation, proof: None });
                self.begin_ending(scope, to_latch);
            }
            Life::Current | Life::Latched if changes_generation => {
                self.end_incarnation("it is of an earlier generation", EndScope::Everything);
            }
            Life::Current if guard.incarnation == incarnation => self.resume_serving(now, guard),
            // The guard does not know the incarnation. No container runs, so it is safe to open it in the slot now.
            Life::Current if self.actual.is_empty() => self.begin_serving(0),
            Life::Current | Life::Latched => {
                self.end_incarnation("it was ending before, or its guard does not know it", EndScope::StopContainers);
            }
        }
    }

    /// Goes on with the incarnation, the lease and the terms that the last agent left in the guard's slot.
    fn resume_serving(&mut self, now: Moment, guard: GuardReport) {
        self.say(format!("{}: waking -> serving, same boot", self.journal.incarnation));
        // An earlier agent has registered the incarnation, perhaps with another fencing class.
        self.class.send_soon(now);
        self.phase = AgentPhase::Serving { registered: 0 };
        self.lease = Lease::recalled(self.terms.announced.lease, guard.deadline);
        self.terms.recall(&guard);
        // The lease may have run out while no agent lived. That must be seen before the first heartbeat.
        self.end_if_expired_or_latched(now);
    }

    /// Opens the incarnation in the guard's slot, without a lease. Heartbeats begin when the slot shows it.
    pub(crate) fn begin_serving(&mut self, registered: u64) {
        self.phase = AgentPhase::Serving { registered };
        self.lease = Lease::none(self.terms.announced.lease);
        self.out.push(Effect::Deadline { incarnation: self.journal.incarnation, at: None });
    }

    /// Ends the incarnation if its lease is over or its guard has latched it.
    pub(crate) fn end_if_expired_or_latched(&mut self, now: Moment) {
        if !self.is_serving() {
            return;
        }
        // Once the lease is over, the cluster may start the containers elsewhere. So no later renewal may continue it.
        if self.lease.is_over(now) && !planted!("gap-is-forgiven") {
            self.end_incarnation("its lease has expired", EndScope::StopContainers);
            return;
        }
        if let Some(guard) = self.guard
            && guard.incarnation == self.journal.incarnation
            && guard.latched
        {
            self.end_incarnation("its guard latched it", EndScope::StopContainers);
        }
    }

    /// Takes the newest content of the guard's slot.
    pub(crate) fn take_guard_report(&mut self, now: Moment, report: GuardReport) {
        let previous = self.guard.replace(report);
        self.end_pauses_killed_by_guard(now);

        // If the slot has lost the incarnation, nothing would kill its containers at the end of the lease.
        let incarnation = self.journal.incarnation;
        let was_in_slot = previous.is_some_and(|previous| previous.incarnation == incarnation);
        let is_in_slot = report.incarnation == incarnation;
        if self.is_serving() && was_in_slot && !is_in_slot {
            self.end_incarnation("its guard does not know it any more", EndScope::StopContainers);
        }

        let was_alive = previous.is_none_or(|previous| previous.alive);
        if was_alive && !report.alive {
            self.say("guard: alive -> gone; no heartbeats and no starts until it is back".to_owned());
        }
    }

    /// Takes the leader's message that the cluster has recorded `incarnation` as ended.
    pub(crate) fn take_void(&mut self, incarnation: Incarnation) {
        // A late message about an earlier incarnation must not end this one.
        if incarnation != self.journal.incarnation {
            return;
        }
        match self.phase {
            AgentPhase::Serving { .. } => {
                // If the incarnation had a lease, even `keep` containers end. If it never had one, the link may only
                // have failed again just after the registration. `keep` containers then run on, as they do when a lease
                // expires.
                let had_lease = self.lease.end().is_some();
                let scope = if had_lease { EndScope::Everything } else { EndScope::StopContainers };
                self.end_incarnation("the cluster has recorded it as ended", scope);
            }
            // For a node that has left, this is the confirmation that it waits for.
            AgentPhase::Left { repeat_at: Some(_) } => {
                self.say_farewell();
                self.say(format!("left: the cluster has recorded {incarnation} as ended"));
            }
            _ => {}
        }
    }

    /// Begins to end the incarnation, by latching it in the journal and in the guard's slot. From then on nothing
    /// starts, no heartbeat is sent, and no desired set counts.
    pub(crate) fn end_incarnation(&mut self, reason: &str, scope: EndScope) {
        let incarnation = self.journal.incarnation;
        self.say(format!("{incarnation}: serving -> ending, {reason}"));
        // Without the latch on disk, a restarted agent could renew the lease after the end was reported *(b9)*.
        if self.journal.life == Life::Current {
            self.write(Record::Latched { incarnation });
        }
        self.begin_ending(scope, Some(incarnation));
    }

    /// Enters the phase `Ending`, and drops the lease and all orders. `to_latch` is the incarnation that the guard must
    /// latch and end, if any.
    pub(crate) fn begin_ending(&mut self, scope: EndScope, to_latch: Option<Incarnation>) {
        if let Some(incarnation) = to_latch {
            self.out.push(Effect::Latch { incarnation });
        }
        if planted!("ended-said-before-it-is") {
            let incarnation = self.journal.incarnation;
            self.out.push(Effect::ToLeader(ToLeader::Ended { incarnation, proof: Proof::Guard }));
        }
        self.desired.clear();
        self.undo_all_preparations();
        self.lease = Lease::none(self.terms.announced.lease);

        // An epoch whose intent becomes durable only now must not start without a lease.
        let unstarted = self.actual.keys_where(|_, work| matches!(work.phase, Phase::Beginning { .. }));
        for key in unstarted {
            self.close(key, End::Stopped);
        }

        let scope = if self.leaving { EndScope::Everything } else { scope };
        self.phase = AgentPhase::Ending(Ending { scope, to_latch, final_listing: None, end_record: None });
    }

    /// Makes an end that is under way cover all containers.
    pub(crate) fn widen_ending(&mut self) {
        if let AgentPhase::Ending(ending) = &mut self.phase {
            ending.scope = EndScope::Everything;
            // An earlier listing or record says nothing about the `keep` and `pause` containers.
            ending.final_listing = None;
            ending.end_record = None;
        }
    }

    /// Takes the next steps of the incarnation's end. The cluster restarts containers elsewhere as soon as the end is
    /// reported. So the agent enters `Registering`, which sends that report, only after all four steps below.
    pub(crate) fn advance_ending(&mut self, now: Moment) {
        let AgentPhase::Ending(ending) = self.phase else { return };

        // The guard leaves `keep` containers running and only freezes `pause` containers. Killing those is the agent's job.
        if ending.scope == EndScope::Everything {
            self.kill_where(now, |_, work| work.policy != OnQuorumLoss::Stop);
        }
        self.kill_unsettled_pauses(now);

        // Step 1: the guard records that it has killed the `stop` containers.
        if let Some(incarnation) = ending.to_latch
            && !self.guard_has_ended(incarnation)
        {
            return;
        }

        // Step 2: the driver confirms every stop, which also removes mounts and networks.
        self.kill_where(now, |_, work| ending.scope.covers(work));
        let skips_checks = planted!("nobody-looks-what-is-left");
        let awaits_stops = self.actual.iter().any(|(_, work)| ending.scope.covers(work) || !work.is_living());
        if awaits_stops && !skips_checks {
            // Only a listing that is ordered after the last stop can show that nothing is left.
            self.phase = AgentPhase::Ending(Ending { final_listing: None, ..ending });
            return;
        }

        // Step 3: a new listing must show no unknown workload. Any that it shows is stopped, and step 2 waits again.
        let Some(final_listing) = ending.final_listing else {
            let final_listing = self.list_workloads();
            self.phase = AgentPhase::Ending(Ending { final_listing: Some(final_listing), ..ending });
            return;
        };
        if self.listings_answered < final_listing && !skips_checks {
            return;
        }

        // Step 4: the end reaches the disk. Records are stored in order, so the latch is then on disk too *(4)*.
        let end_record = match ending.end_record {
            Some(sequence) => sequence,
            None => self.record_end(),
        };
        if self.durable < end_record {
            self.phase = AgentPhase::Ending(Ending { end_record: Some(end_record), ..ending });
            return;
        }

        self.say(format!("{}: ending -> registering anew, nothing of it is left", self.journal.incarnation));
        self.phase = AgentPhase::Registering { repeat_at: now, awaits_answer: false };
    }

    /// Whether the guard has recorded the end of `incarnation`, or of a later one.
    fn guard_has_ended(&self, incarnation: Incarnation) -> bool {
        let Some(guard) = self.guard else { return false };
        guard.incarnation >= incarnation && guard.latched && guard.ended
    }

    /// Writes the end of the incarnation to the journal, unless it is there. Returns the sequence number to wait for.
    fn record_end(&mut self) -> u64 {
        let is_recorded = matches!(self.journal.life, Life::Over(_));
        let has_stronger_proof = self.leaving && self.can_prove_more_than_guard();
        if is_recorded && !has_stronger_proof {
            // The earlier record may not be on disk yet, so wait for everything that was written.
            return self.written;
        }
        let proof = if self.leaving { Proof::Left } else { Proof::Guard };
        self.write(Record::Over { incarnation: self.journal.incarnation, proof: Some(proof) })
    }

    /// Whether a leaving node can replace the recorded `Proof::Guard` by the stronger `Proof::Left`, which also covers
    /// `keep` containers. After a reboot it cannot: this machine may be a clone, and the original may still run them.
    pub(crate) fn can_prove_more_than_guard(&self) -> bool {
        self.journal.life == Life::Over(Some(Proof::Guard)) && self.is_same_boot()
    }

    /// Returns the message that reports the incarnation's end, or `None` if this node has no proof of it.
    pub(crate) fn end_report(&self) -> Option<ToLeader> {
        let Life::Over(Some(proof)) = &self.journal.life else { return None };
        Some(ToLeader::Ended { incarnation: self.journal.incarnation, proof: proof.clone() })
    }
}
