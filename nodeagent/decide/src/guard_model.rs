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
    /// While latched: the time of the next sweep, and when the lease ended. K counts from there.
    next_sweep: Moment,
    over_since: Moment,
    /// The time of the last look at a latched incarnation, and for how long the guard has been killing it, without pauses of the
    /// machine.
    looked: Moment,
    awake: Span,
    /// The sweep found nothing left.
    emptied: bool,
    overdue_said: bool,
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
const KILL_AT_FIRST: Span = Span::millis(300);
/// Time that killing gets after a pause of the machine longer than K: everything may die a moment later.
const A_KILL_TAKES: Span = Span::millis(100);
/// Interval of sweeps, well below every K.
const SWEEP: Span = Span::millis(20);
/// Interval of sweeps after the end, which kill what appears late in the group of a latched incarnation *(5)*.
const SWEEP_ON: Span = Span::millis(200);

/// Time after which frozen containers are killed. Far below the real default, so that simulations reach it.
const FROZEN_MAX: Span = Span::seconds(40);

impl Guardian {
    /// Returns a guard with an empty slot, as after a boot.
    pub fn new() -> Guardian {
        Guardian::restarted(GuardReport::default(), Moment(0))
    }

    /// Returns a guard that takes over the slot of an earlier one. Without a valid deadline it kills first.
    pub fn restarted(slot: GuardReport, now: Moment) -> Guardian {
        let slot = GuardReport { alive: true, can_pause: true, pause: PauseState::Nothing, ..slot };
        let mut guardian = Guardian {
            slot,
            next_sweep: now,
            over_since: now,
            looked: Moment(0),
            awake: Span::ZERO,
            emptied: slot.ended,
            overdue_said: false,
        };
        let opened = slot.incarnation != Incarnation(0);
        if opened && (slot.latched || slot.deadline.is_none_or(|at| at <= now)) {
            guardian.latch(now);
        }
        guardian
    }

    /// Returns the slot after the agent has written to it without a guard. The next guard will find that.
    pub fn unwatched(slot: GuardReport, now: Moment, written: GuardInput) -> GuardReport {
        let mut shared = Guardian::restarted(slot, now);
        shared.handle(now, written);
        GuardReport { alive: false, pause: slot.pause, ..shared.slot }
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

    pub fn handle(&mut self, now: Moment, input: GuardInput) -> Vec<GuardEffect> {
        let before = self.slot;
        let mut effects = self.take(now, input);
        self.tend_pauses(now, &mut effects);
        self.sweep(now, &mut effects);
        if self.slot != before {
            effects.push(GuardEffect::Show(self.slot));
        }
        effects.extend(self.next().map(|at| GuardEffect::Wake { at }));
        effects
    }

    /// Applies a write of the agent while the guard is stopped. The guard sees it when it continues.
    pub fn written(&mut self, now: Moment, input: GuardInput) -> GuardReport {
        self.take(now, input);
        self.slot
    }

    fn take(&mut self, now: Moment, input: GuardInput) -> Vec<GuardEffect> {
        let mut effects = Vec::new();
        self.watch(now);
        match input {
            GuardInput::Tick => {}
            GuardInput::Deadline { incarnation, at } => self.take_deadline(now, incarnation, at),
            GuardInput::Terms { lease, kill } => {
                self.slot = GuardReport { lease, kill, ..self.slot };
                self.slot.deadline = self.slot.deadline.map(|at| self.within_a_lease(now, at));
            }
            GuardInput::Latch { incarnation } => {
                self.open(incarnation);
                if incarnation == self.slot.incarnation && !self.slot.latched {
                    self.latch(now);
                }
            }
            GuardInput::Thaw { incarnation } => self.slot.thaw_wanted = self.slot.thaw_wanted.max(incarnation),
            GuardInput::Emptied { incarnation } => {
                if incarnation == self.slot.incarnation && self.slot.latched && !self.emptied {
                    self.emptied = true;
                    effects.push(GuardEffect::Record { incarnation });
                }
            }
            GuardInput::Recorded { incarnation } => {
                self.slot.ended |= incarnation == self.slot.incarnation && self.emptied;
            }
        }
        effects
    }

    fn watch(&mut self, now: Moment) {
        if !self.slot.latched && self.slot.deadline.is_some_and(|at| at <= now) {
            if planted!("gap-is-forgiven") && self.slot.deadline.is_some_and(|at| now.since(at) > Span::millis(500)) {
                self.slot.deadline = Some(now + self.slot.lease);
                return;
            }
            self.latch(now);
        }
    }

    /// Opens an incarnation. One that was there before never comes back, and a new one must wait for the end of the last.
    fn open(&mut self, incarnation: Incarnation) {
        let free = self.slot.incarnation == Incarnation(0) || self.slot.ended;
        if free && incarnation > self.slot.incarnation {
            self.slot = GuardReport { incarnation, deadline: None, latched: false, ended: false, ..self.slot };
            (self.emptied, self.overdue_said) = (false, false);
        }
    }

    /// Takes a deadline. An earlier one never shortens a lease.
    fn take_deadline(&mut self, now: Moment, incarnation: Incarnation, at: Option<Moment>) {
        self.open(incarnation);
        if incarnation == self.slot.incarnation && !self.slot.latched {
            let at = at.map(|at| self.within_a_lease(now, at));
            self.slot.deadline = self.slot.deadline.max(at);
        }
    }

    /// Limits a deadline to what the lease terms allow *(a3)*. Without terms every deadline is accepted.
    fn within_a_lease(&self, now: Moment, at: Moment) -> Moment {
        if self.slot.lease == Span::ZERO { at } else { at.min(now + self.slot.lease) }
    }

    fn latch(&mut self, now: Moment) {
        self.slot.latched = true;
        self.next_sweep = now;
        self.awake = Span::ZERO;
        self.over_since = self.slot.deadline.unwrap_or(now).min(now);
    }

    fn tend_pauses(&mut self, now: Moment, effects: &mut Vec<GuardEffect>) {
        let GuardReport { incarnation, latched, deadline, thaw_wanted, .. } = self.slot;
        let may_run = thaw_wanted == incarnation && !latched && deadline.is_some();
        let (pause, effect) = match self.slot.pause {
            PauseState::Runs(_) if latched => (PauseState::Frozen { since: now }, GuardEffect::Freeze),
            PauseState::Frozen { since } if now.since(since) > FROZEN_MAX => {
                (PauseState::Nothing, GuardEffect::KillFrozen)
            }
            PauseState::Nothing | PauseState::Frozen { .. } if may_run => {
                (PauseState::Runs(incarnation), GuardEffect::Thaw)
            }
            _ => return,
        };
        self.slot.pause = pause;
        effects.push(effect);
    }

    fn sweep(&mut self, now: Moment, effects: &mut Vec<GuardEffect>) {
        if !self.slot.latched {
            return;
        }
        let incarnation = self.slot.incarnation;
        self.awake = self.awake + now.since(self.looked).min(SWEEP);
        self.looked = now;
        if self.next_sweep <= now {
            self.next_sweep = now + if self.emptied { SWEEP_ON } else { SWEEP };
            if planted!("guard-sweeps-once") {
                self.next_sweep = now + Span::seconds(3_600);
            }
            effects.push(GuardEffect::Sweep { incarnation });
            if planted!("nobody-looks-what-is-left") && !self.emptied {
                self.emptied = true;
                effects.push(GuardEffect::Record { incarnation });
            }
        }
        // Without an order from the agent the configured K counts.
        let kill = if self.slot.kill == Span::ZERO { KILL_AT_FIRST } else { self.slot.kill };
        let is_over = self.over_since + kill <= now && self.awake >= A_KILL_TAKES;
        if !self.emptied && !self.overdue_said && is_over {
            self.overdue_said = true;
            effects.push(GuardEffect::Overdue { incarnation });
        }
    }

    fn next(&self) -> Option<Moment> {
        match self.slot.latched {
            true => Some(self.next_sweep),
            false => self.slot.deadline,
        }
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
    /// The slot has no later incarnation. Nothing of earlier ones runs, and their records may wait.
    pub newest: bool,
}

impl Watched {
    /// Whether the agent must end the guard, which makes the kernel kill what the guard watches. That is so if the guard did
    /// not act when the deadline passed. It is also so if K has passed and the guard has been silent for too long to finish:
    /// only a successor will, and it can have the machine reset. `still_for` is the time since the guard's last sign of life,
    /// or `None` if a successor could not see that something is left and would report the end.
    pub fn is_left_undone(&self, now: Moment, still_for: Option<Span>) -> bool {
        let is_over_for = |span| self.deadline.is_some_and(|at| at + span < now);
        let is_stuck = self.newest && !self.ended && still_for.is_some_and(|still_for| still_for >= STUCK_AFTER);
        is_over_for(Span::ZERO) && !self.noted || is_over_for(self.kill) && is_stuck
    }
}

impl Default for Guardian {
    fn default() -> Guardian {
        Guardian::new()
    }
}
