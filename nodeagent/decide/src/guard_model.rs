//! A model of the guard for the simulator. It follows the same rules as the process in `nodeagent/guard`, which allocates no
//! memory and does not use this crate. `guard/tests/guard/stories.rs` gives both the same inputs and compares the results.
//! `docs/internals/design/leases.md` gives the rules. A deadline that has passed stays passed, whatever the agent says *(a2)*. There is
//! one incarnation at a time: an agent opens the next one when the last has ended.

use cluster::{Incarnation, Moment, Span};
use planted::planted;

use crate::interface::{Effect, GuardReport, PauseState};

/// The guard of one node. It outlives the agent, and both can read `slot`.
#[derive(Clone, Debug)]
pub struct Guardian {
    slot: GuardReport,
    /// While latched: the time of the next sweep.
    next_sweep: Moment,
    /// While latched: when the lease ended. K, the time limit for killing, counts from there.
    lease_ended_at: Moment,
    /// The time of the last look at a latched incarnation.
    looked_at: Moment,
    /// For how long the guard has been killing that incarnation, without pauses of the machine.
    killing_for: Span,
    /// A sweep found nothing left.
    is_emptied: bool,
    has_reported_overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardInput {
    Tick,
    /// The agent wrote to the slot.
    Deadline {
        incarnation: Incarnation,
        at: Option<Moment>,
    },
    Terms {
        lease: Span,
        kill: Span,
    },
    Latch {
        incarnation: Incarnation,
    },
    /// The agent has killed the `pause` containers that the incarnation has not adopted.
    Thaw {
        incarnation: Incarnation,
    },
    /// A sweep found no live process in the `stop` group. It is unmounted and its network is gone.
    Emptied {
        incarnation: Incarnation,
    },
    /// The record of the end is on disk.
    Recorded {
        incarnation: Incarnation,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardEffect {
    /// Kill the starters, then the `stop` group, unmount, and remove addresses. Answer `Emptied` when nothing is left.
    Sweep {
        incarnation: Incarnation,
    },
    /// Freeze, thaw or kill all containers of policy `pause`.
    Freeze,
    Thaw,
    KillFrozen,
    /// Write that the incarnation has ended, then answer `Recorded`.
    Record {
        incarnation: Incarnation,
    },
    /// K has passed and something still lives. Reboot, if the operator allowed it.
    Overdue {
        incarnation: Incarnation,
    },
    /// The slot has changed. Show it to the agent, if one runs.
    Show(GuardReport),
    Wake {
        at: Moment,
    },
}

/// K until the agent has set one.
const DEFAULT_KILL_TIME: Span = Span::millis(300);
/// Minimum time that the guard spends on killing before it reports `Overdue`. This matters when the machine was paused
/// for longer than K, because the processes may die a moment after it continues.
const KILLING_TIME_MIN: Span = Span::millis(100);
/// Interval of sweeps, well below every K.
const SWEEP: Span = Span::millis(20);
/// Interval of sweeps once the incarnation's group is empty. They kill processes that appear there late *(5)*.
const SWEEP_WHEN_EMPTY: Span = Span::millis(200);

/// Time after which frozen containers are killed. Far below the real default, so that simulations reach it.
const FROZEN_MAX: Span = Span::seconds(40);

impl Guardian {
    /// Returns a guard with an empty slot, as after a boot.
    pub fn new() -> Guardian {
        Guardian::restarted(GuardReport::default(), Moment(0))
    }

    /// Returns a guard that takes over the slot of an earlier guard. If the slot's incarnation has no valid deadline,
    /// the new guard latches it at once.
    pub fn restarted(slot: GuardReport, now: Moment) -> Guardian {
        let slot = GuardReport { alive: true, can_pause: true, pause: PauseState::Nothing, ..slot };
        let mut guardian = Guardian {
            slot,
            next_sweep: now,
            lease_ended_at: now,
            looked_at: Moment(0),
            killing_for: Span::ZERO,
            is_emptied: slot.ended,
            has_reported_overdue: false,
        };
        let has_incarnation = slot.incarnation != Incarnation(0);
        let has_valid_lease = !slot.latched && slot.deadline.is_some_and(|deadline| now < deadline);
        if has_incarnation && !has_valid_lease {
            guardian.latch(now);
        }
        guardian
    }

    /// Returns the slot as it is after the agent has written to it while no guard runs.
    pub fn unwatched(slot: GuardReport, now: Moment, written: GuardInput) -> GuardReport {
        // The slot has the same rules with and without a guard, so a temporary one applies the write.
        let mut temporary = Guardian::restarted(slot, now);
        temporary.handle(now, written);
        GuardReport { alive: false, pause: slot.pause, ..temporary.slot }
    }

    pub fn slot(&self) -> GuardReport {
        self.slot
    }

    /// Returns the input that an agent's effect causes at its guard, if there is one.
    pub fn input_of(effect: &Effect) -> Option<GuardInput> {
        match *effect {
            Effect::Deadline { incarnation, at } => Some(GuardInput::Deadline { incarnation, at }),
            Effect::GuardTerms { lease, kill } => Some(GuardInput::Terms { lease, kill }),
            Effect::Latch { incarnation } => Some(GuardInput::Latch { incarnation }),
            _ => None,
        }
    }

    /// Takes one input, and returns what the guard does then.
    pub fn handle(&mut self, now: Moment, input: GuardInput) -> Vec<GuardEffect> {
        let slot_before = self.slot;
        let mut effects = self.apply(now, input);
        self.tend_pauses(now, &mut effects);
        if self.slot.latched {
            self.sweep_if_due(now, &mut effects);
            self.report_if_overdue(now, &mut effects);
        }
        if self.slot != slot_before {
            effects.push(GuardEffect::Show(self.slot));
        }
        if let Some(at) = self.next_wake() {
            effects.push(GuardEffect::Wake { at });
        }
        effects
    }

    /// Applies a write of the agent while the guard is stopped. The guard sees it when it continues.
    pub fn written(&mut self, now: Moment, input: GuardInput) -> GuardReport {
        self.apply(now, input);
        self.slot
    }

    fn apply(&mut self, now: Moment, input: GuardInput) -> Vec<GuardEffect> {
        // The deadline is checked before the input, or a late renewal would revive a lease that has ended.
        self.latch_if_expired(now);

        let mut effects = Vec::new();
        match input {
            GuardInput::Tick => {}
            GuardInput::Deadline { incarnation, at } => self.take_deadline(now, incarnation, at),
            GuardInput::Terms { lease, kill } => self.take_terms(now, lease, kill),
            GuardInput::Latch { incarnation } => {
                self.open(incarnation);
                if self.is_unlatched(incarnation) {
                    self.latch(now);
                }
            }
            GuardInput::Thaw { incarnation } => self.slot.thaw_wanted = self.slot.thaw_wanted.max(incarnation),
            GuardInput::Emptied { incarnation } => {
                let is_being_killed = incarnation == self.slot.incarnation && self.slot.latched;
                if is_being_killed && !self.is_emptied {
                    self.is_emptied = true;
                    effects.push(GuardEffect::Record { incarnation });
                }
            }
            GuardInput::Recorded { incarnation } => {
                // `ended` tells the agent that nothing is left, so it needs both an empty sweep and the record.
                if incarnation == self.slot.incarnation && self.is_emptied {
                    self.slot.ended = true;
                }
            }
        }
        effects
    }

    fn latch_if_expired(&mut self, now: Moment) {
        let Some(deadline) = self.slot.deadline else { return };
        if self.slot.latched || now < deadline {
            return;
        }
        if planted!("gap-is-forgiven") && now.since(deadline) > Span::millis(500) {
            self.slot.deadline = Some(now + self.slot.lease);
            return;
        }
        self.latch(now);
    }

    /// Puts a new incarnation into the slot, if it may begin.
    fn open(&mut self, incarnation: Incarnation) {
        // The slot holds one incarnation. If it were replaced before its end, nobody would kill its containers.
        let is_slot_free = self.slot.incarnation == Incarnation(0) || self.slot.ended;
        // An incarnation that has ended never comes back, because its containers may run elsewhere.
        let is_new = incarnation > self.slot.incarnation;
        if is_slot_free && is_new {
            self.slot = GuardReport { incarnation, deadline: None, latched: false, ended: false, ..self.slot };
            self.is_emptied = false;
            self.has_reported_overdue = false;
        }
    }

    /// Whether `incarnation` is the one in the slot, and may still get a deadline.
    fn is_unlatched(&self, incarnation: Incarnation) -> bool {
        incarnation == self.slot.incarnation && !self.slot.latched
    }

    /// Takes a deadline. Ignores one that is earlier than the deadline in the slot.
    fn take_deadline(&mut self, now: Moment, incarnation: Incarnation, deadline: Option<Moment>) {
        self.open(incarnation);
        if self.is_unlatched(incarnation) {
            let deadline = deadline.map(|deadline| self.within_a_lease(now, deadline));
            self.slot.deadline = self.slot.deadline.max(deadline);
        }
    }

    /// Takes new lease terms. Shorter ones also cut the deadline that was accepted under the old terms.
    fn take_terms(&mut self, now: Moment, lease: Span, kill: Span) {
        self.slot.lease = lease;
        self.slot.kill = kill;
        if let Some(deadline) = self.slot.deadline {
            self.slot.deadline = Some(self.within_a_lease(now, deadline));
        }
    }

    /// Limits a deadline to what the lease terms allow *(a3)*. Without terms every deadline is accepted.
    fn within_a_lease(&self, now: Moment, deadline: Moment) -> Moment {
        if self.slot.lease == Span::ZERO { deadline } else { deadline.min(now + self.slot.lease) }
    }

    /// Ends the lease for good, and makes the first sweep due.
    fn latch(&mut self, now: Moment) {
        self.slot.latched = true;
        self.next_sweep = now;
        self.killing_for = Span::ZERO;
        self.lease_ended_at = match self.slot.deadline {
            Some(deadline) => deadline.min(now),
            None => now,
        };
    }

    /// Freezes, thaws or kills the containers of policy `pause`.
    fn tend_pauses(&mut self, now: Moment, effects: &mut Vec<GuardEffect>) {
        let GuardReport { incarnation, latched, deadline, thaw_wanted, .. } = self.slot;
        // The agent asks for the thaw after it has killed the frozen containers that may run elsewhere by now.
        let has_lease = !latched && deadline.is_some();
        let may_thaw = has_lease && thaw_wanted == incarnation;
        match self.slot.pause {
            PauseState::Runs(_) if latched => {
                self.slot.pause = PauseState::Frozen { since: now };
                effects.push(GuardEffect::Freeze);
            }
            PauseState::Frozen { since } if now.since(since) > FROZEN_MAX => {
                self.slot.pause = PauseState::Nothing;
                effects.push(GuardEffect::KillFrozen);
            }
            PauseState::Nothing | PauseState::Frozen { .. } if may_thaw => {
                self.slot.pause = PauseState::Runs(incarnation);
                effects.push(GuardEffect::Thaw);
            }
            _ => {}
        }
    }

    /// Kills what is left of the latched incarnation, at the interval of sweeps.
    fn sweep_if_due(&mut self, now: Moment, effects: &mut Vec<GuardEffect>) {
        // Count at most one interval. A longer gap means that the machine was paused and could kill nothing.
        self.killing_for = self.killing_for + now.since(self.looked_at).min(SWEEP);
        self.looked_at = now;
        if now < self.next_sweep {
            return;
        }

        // Sweeps go on after the end, because a process may appear late in the incarnation's group.
        let interval = if self.is_emptied { SWEEP_WHEN_EMPTY } else { SWEEP };
        self.next_sweep = now + interval;
        if planted!("guard-sweeps-once") {
            self.next_sweep = now + Span::seconds(3_600);
        }
        let incarnation = self.slot.incarnation;
        effects.push(GuardEffect::Sweep { incarnation });
        if planted!("nobody-looks-what-is-left") && !self.is_emptied {
            self.is_emptied = true;
            effects.push(GuardEffect::Record { incarnation });
        }
    }

    /// Reports once that something of the latched incarnation has outlived the time limit for killing.
    fn report_if_overdue(&mut self, now: Moment, effects: &mut Vec<GuardEffect>) {
        // Without an order from the agent the configured K counts.
        let kill_limit = if self.slot.kill == Span::ZERO { DEFAULT_KILL_TIME } else { self.slot.kill };
        let has_limit_passed = self.lease_ended_at + kill_limit <= now;
        // After a long pause of the machine the limit has passed at the first look, which alone is no reason to reboot.
        let had_time_to_kill = self.killing_for >= KILLING_TIME_MIN;
        let is_overdue = !self.is_emptied && has_limit_passed && had_time_to_kill;
        if is_overdue && !self.has_reported_overdue {
            self.has_reported_overdue = true;
            effects.push(GuardEffect::Overdue { incarnation: self.slot.incarnation });
        }
    }

    fn next_wake(&self) -> Option<Moment> {
        if self.slot.latched { Some(self.next_sweep) } else { self.slot.deadline }
    }
}

/// Time after which a silent guard counts as stuck. A kernel that is busy with the guard's kills delays it less than this.
pub const STUCK_AFTER: Span = Span::seconds(3);

/// The state of one incarnation in the slot of a guard that does not respond.
#[derive(Clone, Copy, Debug)]
pub struct Watched {
    pub deadline: Option<Moment>,
    /// K in force.
    pub kill: Span,
    /// The guard has recorded that the incarnation is latched. The latch alone proves nothing, because the agent sets it too.
    pub noted: bool,
    /// The guard has recorded the end.
    pub ended: bool,
    /// This is the newest incarnation in the slot. Earlier ones have no processes left, so recording their end is not
    /// urgent.
    pub newest: bool,
}

impl Watched {
    /// Whether the agent must kill the guard. The kernel then kills the guarded containers too.
    ///
    /// `silent_for` is the time since the guard's last sign of life. The caller passes `None` if a new guard could not
    /// see surviving processes, because that guard would wrongly report the incarnation as ended.
    pub fn is_left_undone(&self, now: Moment, silent_for: Option<Span>) -> bool {
        let Some(deadline) = self.deadline else { return false };
        // The guard did not act when the deadline passed, so the containers would run on without a lease.
        if deadline < now && !self.noted {
            return true;
        }

        // The guard has begun to kill, but is stuck. Only a new guard can finish the killing or reset the machine.
        let has_kill_limit_passed = deadline + self.kill < now;
        let may_have_survivors = self.newest && !self.ended;
        let is_stuck = silent_for.is_some_and(|silent_for| silent_for >= STUCK_AFTER);
        has_kill_limit_passed && may_have_survivors && is_stuck
    }
}

impl Default for Guardian {
    fn default() -> Guardian {
        Guardian::new()
    }
}
