//! The guard's process and `decide::Guardian`, its twin in the simulator, are told the same stories and must show the
//! same.
//! In: what an agent, a kill or a signal does, step by step. Out: what both show after each step. Where they differ,
//! the simulator's results about leases do not hold for a real machine.
//! Absent: a second incarnation before the first has ended, which no agent opens; and one that was opened while no
//! guard lived. The simulated guard ends that one at its start, the process only if something of it was served.

use std::fmt;

use cluster::{Incarnation, Moment, Span};
use decide::{GuardEffect, GuardInput, GuardReport, Guardian};
use guard::slot::facts;
use guard::{NamespaceState, Policy, Slot, boottime_ns};
use rustix::process::{Pid, Signal, kill_process};

use crate::rig::*;

/// In milliseconds, like all times here.
const MINUTE: u32 = 60_000;
const HOUR: u32 = 60 * MINUTE;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The agent asks for this L and this K.
    Terms(u32, u32),
    /// The agent opens an incarnation.
    Open(u64),
    /// The agent sets its deadline this far from now.
    Extend(u64, u32),
    Latch(u64),
    /// A new agent finds the slot.
    RestartAgent,
    /// A workload of the incarnation begins.
    Run(u64),
    /// A workload does not die when it is killed, like a task that waits in the kernel.
    Hang,
    LetGo,
    /// A new process appears in the cgroup of the incarnation.
    Intrude(u64),
    StopGuard,
    ContinueGuard,
    /// The guard is killed, and the kernel ends what runs with it.
    KillGuard,
    StartGuard,
}
use Step::*;

/// The newest incarnation as the slot shows it.
struct Shown {
    incarnation: u64,
    latched: bool,
    ended: bool,
    /// In ns, by the same clock as `now`.
    deadline: Option<u64>,
    now: u64,
    runs: bool,
    overdue: bool,
}

impl fmt::Display for Shown {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shown { incarnation, now, .. } = self;
        match self.deadline {
            _ if *incarnation == 0 => write!(out, "nothing")?,
            _ if self.ended => write!(out, "i{incarnation} ended")?,
            // Whether a guard has noticed it yet makes no difference: nothing may start, and nothing brings the lease
            // back.
            _ if self.latched || self.deadline.is_some_and(|at| at <= *now) => write!(out, "i{incarnation} over")?,
            None => write!(out, "i{incarnation} without a lease")?,
            Some(at) => {
                // Rounded to ten minutes, because a process takes its time.
                let minutes = (at - now) / 1_000_000 / u64::from(MINUTE);
                write!(out, "i{incarnation} for {} min", (minutes + 5) / 10 * 10)?;
            }
        }
        out.write_str(if self.runs { ", runs" } else { "" })?;
        out.write_str(if self.overdue { ", K is over" } else { "" })
    }
}

/// The guard's process.
struct Process {
    // Dropped first, because it would outlive the rig.
    frozen: Option<Frozen>,
    strays: Vec<Stray>,
    rig: Rig,
    awake: bool,
}

impl Process {
    fn take(&mut self, step: Step) {
        let rig = &mut self.rig;
        match step {
            Terms(lease_ms, kill_ms) => rig.slot.want_terms(guard::Terms { lease_ms, kill_ms }, 100),
            // Like an agent, the test ignores refusals: the slot shows them.
            Open(incarnation) => {
                let _ = rig.slot.open_incarnation(incarnation);
            }
            Extend(incarnation, by) => {
                let _ = rig.slot.set_deadline(incarnation, boottime_ns() + u64::from(by) * 1_000_000);
            }
            Latch(incarnation) => {
                let _ = rig.slot.open_incarnation(incarnation).and_then(|()| rig.slot.latch(incarnation));
            }
            RestartAgent => rig.slot = Slot::open(&rig.folder.join("slot")).expect("slot"),
            Run(incarnation) => {
                until("a namespace", || {
                    let state = rig.slot.incarnation(incarnation).expect("known");
                    state.namespace[Policy::Stop as usize] == NamespaceState::Ready
                });
                rig.start(&mut rig.client(Policy::Stop, incarnation), 1, TICKING);
            }
            Hang => self.frozen = Some(rig.freeze(processes_with(&rig.marker)[0])),
            LetGo => self.frozen = None,
            Intrude(incarnation) => {
                let stray = rig.stray(&rig.group(incarnation, "stop").expect("asked before"));
                self.strays.push(stray);
            }
            StopGuard => {
                self.awake = false;
                self.signal(Signal::STOP);
                let stat = format!("/proc/{}/stat", self.rig.guard.id());
                until("it stands still", || std::fs::read_to_string(&stat).expect("stat").contains(") T "));
            }
            ContinueGuard => {
                self.signal(Signal::CONT);
                self.awake = true;
            }
            KillGuard => {
                self.awake = false;
                rig.kill_guard();
            }
            StartGuard => {
                rig.restart_guard();
                self.awake = true;
            }
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.rig.guard.id() as i32).expect("a pid"), signal).expect("signal");
    }

    /// The state once the guard has had its turn. The test waits as long as it may still become what is
    /// `expected`.
    fn shows(&self, expected: &str) -> String {
        let tick = || self.rig.slot.state().guard_tick_ns;
        // The guard ticks before it looks. After two more ticks it has looked at everything once.
        for _ in 0..if self.awake { 2 } else { 0 } {
            let before = tick();
            until("the guard looks", || tick() > before);
        }
        let begun = std::time::Instant::now();
        loop {
            let shown = self.shown().to_string();
            if shown == expected || begun.elapsed() > PATIENCE {
                return shown;
            }
            std::thread::yield_now();
        }
    }

    fn shown(&self) -> Shown {
        let runs = !processes_with(&self.rig.marker).is_empty();
        let state = self.rig.slot.state();
        let newest = state.incarnations.iter().max_by_key(|found| found.incarnation);
        Shown {
            incarnation: newest.map_or(0, |found| found.incarnation),
            latched: newest.is_some_and(|found| found.latched.is_some()),
            ended: newest.is_some_and(|found| found.ended),
            deadline: newest.map(|found| found.deadline_ns).filter(|at| *at != 0),
            now: boottime_ns(),
            runs,
            overdue: newest.is_some_and(|found| found.overdue_at_ns.is_some()),
        }
    }
}

/// The simulator's guard, with as much of a machine as it needs.
struct Simulated {
    /// `None` while it is dead.
    guardian: Option<Guardian>,
    slot: GuardReport,
    now: Moment,
    awake: bool,
    runs: bool,
    hangs: bool,
    overdue: Incarnation,
}

impl Simulated {
    fn new() -> Simulated {
        Simulated {
            guardian: Some(Guardian::new()),
            slot: GuardReport::default(),
            now: Moment(1),
            awake: true,
            runs: false,
            hangs: false,
            overdue: Incarnation(0),
        }
    }

    fn take(&mut self, step: Step) {
        let millis = |millis: u32| Span::millis(u64::from(millis));
        match step {
            Terms(lease, kill) => self.tell(GuardInput::Terms { lease: millis(lease), kill: millis(kill) }),
            Open(incarnation) => self.tell(GuardInput::Deadline { incarnation: Incarnation(incarnation), at: None }),
            Extend(incarnation, by) => {
                let at = Some(self.now + millis(by));
                self.tell(GuardInput::Deadline { incarnation: Incarnation(incarnation), at });
            }
            Latch(incarnation) => self.tell(GuardInput::Latch { incarnation: Incarnation(incarnation) }),
            RestartAgent => {}
            Run(_) | Intrude(_) => self.runs = true,
            Hang => self.hangs = true,
            LetGo => self.hangs = false,
            StopGuard => self.awake = false,
            ContinueGuard => self.awake = true,
            KillGuard => (self.guardian, self.awake, self.runs) = (None, false, false),
            StartGuard => {
                (self.guardian, self.awake) = (Some(Guardian::restarted(self.slot, self.now)), true);
            }
        }
    }

    fn tell(&mut self, input: GuardInput) {
        let Some(guardian) = &mut self.guardian else {
            self.slot = Guardian::unwatched(self.slot, self.now, input);
            return;
        };
        let effects = guardian.handle(self.now, input);
        self.slot = guardian.slot();
        // The agent's words stand in the slot, but a sleeping guard does nothing about it.
        for effect in if self.awake { effects } else { Vec::new() } {
            match effect {
                GuardEffect::Sweep { incarnation } => {
                    self.runs &= self.hangs;
                    if !self.runs {
                        self.tell(GuardInput::Emptied { incarnation });
                    }
                }
                GuardEffect::Record { incarnation } => self.tell(GuardInput::Recorded { incarnation }),
                GuardEffect::Overdue { incarnation } => self.overdue = incarnation,
                GuardEffect::Freeze | GuardEffect::Thaw | GuardEffect::KillFrozen => {
                    unreachable!("nothing pauses in these stories")
                }
                GuardEffect::Show(_) | GuardEffect::Wake { .. } => {}
            }
        }
    }

    /// The state a second later.
    fn shows(&mut self) -> String {
        for _ in 0..100 {
            self.now = self.now + Span::millis(10);
            if self.awake {
                self.tell(GuardInput::Tick);
            }
        }
        let GuardReport { incarnation, deadline, latched, ended, .. } = self.slot;
        let shown = Shown {
            incarnation: incarnation.0,
            latched,
            ended,
            deadline: deadline.map(|at| at.0),
            now: self.now.0,
            runs: self.runs,
            overdue: incarnation != Incarnation(0) && self.overdue == incarnation,
        };
        shown.to_string()
    }
}

/// Tells both the story. Each step names what must be visible after it.
fn tell(rig: Rig, story: &[(Step, &str)]) {
    let mut process = Process { frozen: None, strays: Vec::new(), rig, awake: true };
    let mut simulated = Simulated::new();
    for (place, (step, expected)) in story.iter().enumerate() {
        process.take(*step);
        simulated.take(*step);
        let shown = [process.shows(expected), simulated.shows()];
        assert_eq!(shown, [*expected; 2], "process and simulated guard after step {place}, {step:?}");
    }
}

#[test]
fn a_deadline_moves_forward_and_no_further_than_a_lease_and_what_ended_stays_so() {
    let story = [
        (Terms(HOUR, HOUR), "nothing"),
        (Open(1), "i1 without a lease"),
        (Extend(1, 30 * MINUTE), "i1 for 30 min"),
        (Run(1), "i1 for 30 min, runs"),
        (Extend(1, 10 * MINUTE), "i1 for 30 min, runs"),
        (Extend(1, 10 * HOUR), "i1 for 60 min, runs"),
        (Open(1), "i1 for 60 min, runs"),
        // Shorter terms hold before the agent names them *(a3)*. Longer ones give nothing back.
        (Terms(20 * MINUTE, HOUR), "i1 for 20 min, runs"),
        (Terms(HOUR, HOUR), "i1 for 20 min, runs"),
        (RestartAgent, "i1 for 20 min, runs"),
        (Terms(1, HOUR), "i1 ended"),
        (Terms(HOUR, HOUR), "i1 ended"),
        (Extend(1, 30 * MINUTE), "i1 ended"),
        (Open(1), "i1 ended"),
        (Open(2), "i2 without a lease"),
        (Extend(1, 30 * MINUTE), "i2 without a lease"),
        (Latch(1), "i2 without a lease"),
        (Extend(2, 30 * MINUTE), "i2 for 30 min"),
    ];
    tell(Rig::new("forward"), &story);
}

#[test]
fn a_latch_is_terminal_with_and_without_a_lease_and_what_turns_up_late_dies() {
    let rig = Rig::new("latched");
    if rig.slot.facts() & facts::CGROUP_KILL == 0 {
        return skip("no cgroup.kill");
    }
    let story = [
        // The agent has not named any terms yet.
        (Open(1), "i1 without a lease"),
        (Extend(1, 10 * HOUR), "i1 for 600 min"),
        (Run(1), "i1 for 600 min, runs"),
        (Latch(1), "i1 ended"),
        (Extend(1, 10 * HOUR), "i1 ended"),
        (RestartAgent, "i1 ended"),
        (Intrude(1), "i1 ended"),
        (Open(2), "i2 without a lease"),
        (Latch(2), "i2 ended"),
        (Latch(3), "i3 ended"),
        (Open(2), "i3 ended"),
    ];
    tell(rig, &story);
}

/// *(a2)*: a guard that slept through a deadline finds it passed, whatever was written meanwhile.
#[test]
fn a_deadline_that_passes_while_the_guard_stands_still_stays_passed() {
    let story = [
        (Terms(HOUR, HOUR), "nothing"),
        (Open(1), "i1 without a lease"),
        (Extend(1, 30 * MINUTE), "i1 for 30 min"),
        (Run(1), "i1 for 30 min, runs"),
        (StopGuard, "i1 for 30 min, runs"),
        (ContinueGuard, "i1 for 30 min, runs"),
        (StopGuard, "i1 for 30 min, runs"),
        (Terms(1, HOUR), "i1 over, runs"),
        (Terms(HOUR, HOUR), "i1 over, runs"),
        (Extend(1, 30 * MINUTE), "i1 over, runs"),
        (ContinueGuard, "i1 ended"),
    ];
    tell(Rig::new("asleep"), &story);
}

#[test]
fn a_guard_that_starts_goes_on_under_a_valid_deadline_and_ends_first_without_one() {
    let rig = Rig::new("successor");
    if !rig.slot.state().fencing_class().enforced {
        return skip("no pid namespaces");
    }
    let story = [
        (Terms(HOUR, HOUR), "nothing"),
        (Open(1), "i1 without a lease"),
        (Extend(1, 30 * MINUTE), "i1 for 30 min"),
        (Run(1), "i1 for 30 min, runs"),
        (KillGuard, "i1 for 30 min"),
        (StartGuard, "i1 for 30 min"),
        (KillGuard, "i1 for 30 min"),
        (Terms(1, HOUR), "i1 over"),
        (Terms(HOUR, HOUR), "i1 over"),
        (Extend(1, 30 * MINUTE), "i1 over"),
        (StartGuard, "i1 ended"),
        (Open(2), "i2 without a lease"),
        (KillGuard, "i2 without a lease"),
        (StartGuard, "i2 ended"),
        (Open(3), "i3 without a lease"),
    ];
    tell(rig, &story);
}

#[test]
fn an_end_that_takes_many_sweeps_is_said_when_it_is_done_and_k_counts_meanwhile() {
    if !can_freeze() {
        return skip("needs root and a version 1 freezer hierarchy");
    }
    let story = [
        (Terms(HOUR, HOUR), "nothing"),
        (Open(1), "i1 without a lease"),
        (Extend(1, 30 * MINUTE), "i1 for 30 min"),
        (Run(1), "i1 for 30 min, runs"),
        (Hang, "i1 for 30 min, runs"),
        (Latch(1), "i1 over, runs"),
        (Terms(HOUR, 300), "i1 over, runs, K is over"),
        (LetGo, "i1 ended, K is over"),
        (Open(2), "i2 without a lease"),
    ];
    tell(Rig::new("sweeps"), &story);
}
