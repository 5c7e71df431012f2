//! The agent's connection to the guard: writes deadlines, reads facts, and kills a guard that was stopped.
//! In: orders of the core. Out: `GuardReport`, and the fencing class of this node with its reason.
//! Absent: decisions about leases.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{Incarnation, Moment, OnQuorumLoss, Span};
use decide::{GuardReport, PauseState};
use guard::{FencingClass, IncarnationState, NamespaceState, Policy, Slot, SlotError, SlotState, Terms};
use rustix::process::{Pid, Signal};

use super::workload::guard_policy;

/// Silence after which the guard counts as stopped. It ticks every 20 ms, so ten missed ticks are no accident of
/// scheduling.
const STOPPED_AFTER: Duration = Duration::from_millis(200);

/// The open slot of this node.
pub struct GuardLink {
    slot: Slot,
    run_dir: PathBuf,
}

impl GuardLink {
    /// Opens the slot. Fails until a guard has made it.
    pub fn attach(slot: &Path, run_dir: impl Into<PathBuf>) -> Result<GuardLink, SlotError> {
        Ok(GuardLink { slot: Slot::open(slot)?, run_dir: run_dir.into() })
    }

    pub fn slot(&self) -> &Slot {
        &self.slot
    }

    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    /// State of the newest incarnation, for the core.
    pub fn says(&self) -> GuardReport {
        let state = self.slot.state();
        let newest = newest(&state);
        let span = |milliseconds: u32| Span::millis(u64::from(milliseconds));
        GuardReport {
            incarnation: newest.map_or(Incarnation(0), |found| Incarnation(found.incarnation)),
            deadline: newest.filter(|found| found.deadline_ns != 0).map(|found| Moment(found.deadline_ns)),
            lease: span(state.terms.lease_ms),
            kill: span(state.terms.kill_ms),
            latched: newest.is_some_and(|found| found.latched.is_some()),
            // Reported only once it is on disk, because a crash could undo it before.
            ended: newest.is_some_and(|found| found.ended),
            alive: self.is_alive(),
            can_pause: self.slot.can_pause(),
            pause: match self.slot.pause_state() {
                guard::PauseState::Nothing => PauseState::Nothing,
                guard::PauseState::Runs { incarnation } => PauseState::Runs(Incarnation(incarnation)),
                guard::PauseState::Frozen { since_ns } => PauseState::Frozen { since: Moment(since_ns) },
            },
            thaw_wanted: Incarnation(self.slot.thaw_wanted()),
        }
    }

    /// Opens `incarnation` without a lease, or moves its deadline forward.
    pub fn set_deadline(&self, incarnation: Incarnation, at: Option<Moment>) -> Result<(), SlotError> {
        self.slot.open_incarnation(incarnation.0)?;
        match at {
            Some(at) => self.slot.set_deadline(incarnation.0, at.0),
            None => Ok(()),
        }
    }

    /// Asks the guard to enforce L and K; `says` shows when it does. `margin` is μ: later wake-ups cause a warning.
    pub fn want_terms(&self, lease: Span, kill: Span, margin: Span) {
        let milliseconds = |span: Span| u32::try_from(span.as_millis()).unwrap_or(u32::MAX);
        let terms = Terms { lease_ms: milliseconds(lease), kill_ms: milliseconds(kill) };
        self.slot.want_terms(terms, milliseconds(margin));
        self.wake();
    }

    /// Lets `incarnation` run the containers of policy `pause`.
    pub fn want_thaw(&self, incarnation: Incarnation) {
        self.slot.want_thaw(incarnation.0);
        self.wake();
    }

    /// Ends the sleep of an idle guard. Older guards ignore the signal, and need none.
    fn wake(&self) {
        self.signal(Signal::URG);
    }

    /// Latches `incarnation`, and opens it first if needed.
    pub fn latch(&self, incarnation: Incarnation) -> Result<(), SlotError> {
        match self.slot.open_incarnation(incarnation.0) {
            // It is older than the newest: it ended long ago, and its entry was used again.
            Err(SlotError::Reused { .. }) => Ok(()),
            other => other.and_then(|()| self.slot.latch(incarnation.0)).map(|()| self.wake()),
        }
    }

    /// Whether a starter listens for `policy` under `incarnation`. Asks for a new namespace if one was lost.
    pub fn namespace_ready(&self, incarnation: Incarnation, policy: Policy) -> Result<bool, SlotError> {
        if policy == Policy::Pause {
            return Ok(self.slot.pause_lease() == Some(incarnation.0));
        }
        let state = self.slot.incarnation(incarnation.0).ok_or(SlotError::Unknown { incarnation: incarnation.0 })?;
        match state.namespace[policy as usize] {
            NamespaceState::Ready => Ok(true),
            NamespaceState::None => Ok(false),
            NamespaceState::Lost | NamespaceState::Failed => {
                self.slot.ask_namespace(incarnation.0, policy)?;
                Ok(false)
            }
        }
    }

    /// Converts `path` for processes in a namespace with mounts of its own. `None` if the namespace is gone.
    pub fn in_namespace(&self, incarnation: Incarnation, policy: OnQuorumLoss, path: &Path) -> Option<PathBuf> {
        let init = match policy {
            OnQuorumLoss::Pause => self.slot.pause_init()?.0,
            policy => self.slot.incarnation(incarnation.0)?.init_pid[guard_policy(policy) as usize],
        };
        (init != 0).then(|| Path::new(&format!("/proc/{init}/root")).join(path.trim_prefix("/")))
    }

    /// Returns the root folder as the containers of the newest incarnation get their mounts from it. A namespace of
    /// policy `pause` that has outlasted an incarnation is older, and may lack more.
    pub fn newest_root(&self) -> Option<PathBuf> {
        let incarnation = Incarnation(newest(&self.slot.state())?.incarnation);
        let is_older = self.slot.pause_init().is_some_and(|(_, born_under)| born_under < incarnation.0);
        self.in_namespace(incarnation, if is_older { OnQuorumLoss::Pause } else { OnQuorumLoss::Stop }, Path::new("/"))
    }

    /// Whether the containers of policy `pause` are frozen.
    pub fn is_frozen(&self) -> bool {
        matches!(self.slot.pause_state(), guard::PauseState::Frozen { .. })
    }

    /// F0 or F1, with the reason.
    pub fn fencing_class(&self) -> FencingClass {
        self.slot.state().fencing_class()
    }

    /// Whether a guard ticks.
    pub fn is_alive(&self) -> bool {
        self.slot.guard_silence_ns() < STOPPED_AFTER.as_nanos() as u64
    }

    /// Shows that the agent lives, and wakes a stopped guard. True if the guard is well.
    pub fn tick(&self) -> bool {
        self.slot.agent_tick();
        let alive = self.is_alive();
        if !alive {
            self.signal(Signal::CONT);
        }
        alive
    }

    /// Kills the guard, for when the lease is over and it does not act. The kernel ends every `stop` and `pause`
    /// workload with it.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        let number = self.slot.state().guard_pid;
        let name = std::fs::read_to_string(format!("/proc/{number}/comm")).unwrap_or_default();
        // Another process may have the number by now.
        if name.trim_end().starts_with("quorate-guard")
            && let Some(pid) = Pid::from_raw(number)
        {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

fn newest(state: &SlotState) -> Option<&IncarnationState> {
    state.incarnations.iter().max_by_key(|found| found.incarnation)
}
