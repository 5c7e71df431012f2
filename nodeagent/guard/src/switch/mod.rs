//! The guard's loop: waits for deadlines and kills the workloads whose deadline has passed.
//! In: deadlines, latches and requests in the slot; exits of the inits. Out: kills, and what happened, in the slot
//! and to the scribe. Order of an end: latch, namespace, freeze, cgroups, interfaces, again until nothing
//! lives, then the record.
//! Absent while nothing is to be ended: allocation, disk, locks, and everything else that could make it wait, except
//! its own timer. Making the namespaces of a new incarnation is the exception: a fork and a few files take
//! milliseconds.

mod exit;
mod host_clock;
mod namespaces;
mod pauses;
mod rehearsal;
mod setup;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::mm::MlockAllFlags;
use rustix::process::{PidfdFlags, Signal, WaitOptions};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use crate::cgroup::{self, Hierarchy, Tree};
use crate::config::{CgroupChoice, Config, GuardError};
use crate::network::Change;
use crate::record::{self, LogPipe, Note};
use crate::slot::{ENTRIES, LatchReason, NamespaceState, Slot, Terms, entries, entry, facts};
use crate::sys::{self, boottime_ns};
use crate::watchdog::Watchdog;
use crate::{Policy, containment, fuse, network};
use host_clock::HostClock;
use pauses::Pauses;
use rehearsal::Rehearsal;
pub(crate) use setup::make_private_folder;
use setup::{namespace_facts, take_lock, usable_cgroup_root};

const MILLISECOND: u64 = 1_000_000;
/// Real-time priority: that of the kernel's interrupt threads, and above the agent's.
const PRIORITY: i32 = 50;
/// Interval of ticks in the slot, and the longest time until a latch or a request is noticed.
const TICK_NS: u64 = 20 * MILLISECOND;
/// The same while the slot is idle. It stays below the 200 ms after which an older agent that takes over would find the
/// guard stopped. The timer of a deadline does not depend on it.
const IDLE_TICK_NS: u64 = 150 * MILLISECOND;
/// Time that a guard gives its kills after it stood still beyond K itself, for example with its whole machine.
/// Everything may die at once then, and that is no reason to reboot.
const A_KILL_TAKES_NS: u64 = 100 * MILLISECOND;
/// Pause between two sweeps of an end that is not done.
const SWEEP_NS: u64 = MILLISECOND;
/// Time after which a workload that its kill has not ended is taken to wait for FUSE. Far below every K.
const FUSE_NS: u64 = 20 * MILLISECOND;
/// Time beyond K for which the guard waits to hear whether what it has killed is contained. It takes a millisecond.
const JUDGE_NS: u64 = 1_000 * MILLISECOND;
/// Silence of an agent after which the log mentions it. Only the deadline counts.
const AGENT_SILENCE_NS: u64 = 1_000 * MILLISECOND;
/// Interval of writes to the hardware watchdog. Watchdogs count in seconds.
const PET_NS: u64 = 500 * MILLISECOND;
/// Number of the namespace for proofs. Registration numbers begin above it.
const PROVING: u64 = 0;
const PROVING_RETRY_NS: u64 = 1_000 * MILLISECOND;

/// Set by SIGTERM if there is a watchdog that has to be stopped first.
static END: AtomicBool = AtomicBool::new(false);

extern "C" fn ask_to_end(_: std::ffi::c_int) {
    END.store(true, Ordering::Relaxed);
}

/// SIGURG only interrupts the sleep. If it comes just before one, the request waits for the next tick.
extern "C" fn wake(_: std::ffi::c_int) {}

/// Runs the guard in this process, which must have one thread. Returns only if it cannot start.
pub fn run_guard(config: Config) -> Result<!, GuardError> {
    let mut switch = Switch::start(config)?;
    sys::on_signal(sys::SIGURG, wake as *const () as usize);
    loop {
        if END.load(Ordering::Relaxed) {
            switch.end_in_order();
        }
        let wake_at = switch.turn();
        switch.sleep_until(wake_at);
    }
}

struct Switch {
    slot: Slot,
    config: Config,
    /// Keeps a record lock, which children do not inherit.
    _lock: OwnedFd,
    log_pipe: LogPipe,
    timer: OwnedFd,
    watchdog: Option<Watchdog>,
    /// Refers to this process. Inits get a copy and see by it whether the guard still lives.
    own_pidfd: OwnedFd,
    hierarchy: Option<Hierarchy>,
    cgroup_root: Option<PathBuf>,
    facts: u64,
    incarnations: [Option<GuardedIncarnation>; ENTRIES],
    /// A namespace without an incarnation. It has no lease, so nothing but proofs of runtimes can be started in it.
    proving: GuardedIncarnation,
    proving_since: u64,
    /// `None` where workloads cannot be paused.
    pauses: Option<Pauses>,
    host_clock: Option<HostClock>,
    rehearsal: Rehearsal,
    petted_at: u64,
    agent_reported_silent: bool,
}

/// State that the guard keeps for one incarnation.
struct GuardedIncarnation {
    incarnation: u64,
    tree: Option<Tree>,
    inits: [Option<Init>; 2],
    /// Found at the guard's start, with namespaces. Without a valid deadline it is ended first.
    inherited: bool,
    latch_noted: bool,
    death_noted: bool,
    latched_at: u64,
    /// Time of the last sweep of its end, and the time that this guard has spent on it, without standstills.
    looked_at: u64,
    awake_ns: u64,
    /// Group of its network interfaces.
    interfaces: u32,
    /// The removal of its network interfaces has begun.
    unplugged: bool,
    /// Value of `awake_ns` at which FUSE connections are aborted next.
    abort_at_ns: u64,
    /// Earliest time for the next kill of its cgroups.
    kill_at: u64,
    /// The newest process that judges whether its killed workloads are contained.
    judge: Option<i32>,
    /// Its remaining tasks can do no harm, however long they wait in the kernel.
    is_contained: bool,
}

impl GuardedIncarnation {
    fn of(incarnation: u64) -> GuardedIncarnation {
        GuardedIncarnation {
            incarnation,
            tree: None,
            inits: [None, None],
            inherited: false,
            latch_noted: false,
            death_noted: false,
            latched_at: 0,
            looked_at: 0,
            awake_ns: 0,
            interfaces: 0,
            unplugged: false,
            abort_at_ns: FUSE_NS,
            kill_at: 0,
            judge: None,
            is_contained: false,
        }
    }
}

struct Init {
    pid: i32,
    pidfd: OwnedFd,
    /// Pipe that is readable once the starter listens; `None` after that.
    ready: Option<OwnedFd>,
}

impl Switch {
    fn start(config: Config) -> Result<Switch, GuardError> {
        let io = |operation, path: &Path| {
            let path = path.to_owned();
            move |source: io::Error| GuardError::Io { operation, path, source }
        };
        for folder in [&config.run_dir, &config.state_dir] {
            make_private_folder(folder).map_err(io("create directory", folder))?;
        }
        // The agent recognises the guard by this name.
        let _ = rustix::thread::set_name(c"quorate-guard");
        let lock = take_lock(&config.run_dir.join("guard.lock"))?;
        record::prune(&config.state_dir).map_err(io("read records in", &config.state_dir))?;
        let slot = Slot::create(&config.slot).map_err(GuardError::Slot)?;

        let hierarchy = Hierarchy::find().filter(|_| config.cgroup_root != CgroupChoice::None);
        let cgroup_root = usable_cgroup_root(&config, hierarchy.as_ref());
        let watchdog = match &config.watchdog {
            Some(path) => {
                let opened = Watchdog::open(path).map_err(|error| io("open watchdog", path)(error.into()))?;
                sys::on_signal(sys::SIGTERM, ask_to_end as *const () as usize);
                Some(opened)
            }
            None => None,
        };
        let mut found = namespace_facts(config.namespaces);
        let pauses = cgroup_root.as_deref().filter(|_| found == facts::PID_NAMESPACE);
        let pauses = pauses.and_then(|root| Pauses::inherit(&slot, root, &config.run_dir));
        let mut note = |fact, holds: bool| found |= if holds { fact } else { 0 };
        note(facts::PAUSE, pauses.is_some());
        note(facts::CGROUP_KILL, cgroup_root.is_some());
        note(facts::REBOOT_ALLOWED, config.allow_reboot);
        note(facts::WATCHDOG, watchdog.is_some());
        note(facts::REALTIME, sys::become_realtime(PRIORITY).is_ok());
        // The kernel must not choose the guard when it kills a process for want of memory.
        let _ = fs::write("/proc/self/oom_score_adj", "-1000");

        let log_pipe = LogPipe::start(&slot, &config.state_dir, watchdog.as_ref().map(Watchdog::number))
            .map_err(io("start the record writer for", &config.state_dir))?;
        let proc = Path::new("/proc");
        let timer = rustix::time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)
            .map_err(|error| io("create timer of", proc)(error.into()))?;
        let own_pidfd = rustix::process::pidfd_open(rustix::process::getpid(), PidfdFlags::empty())
            .map_err(|error| io("open own pid in", proc)(error.into()))?;
        note(facts::MEMORY_LOCKED, rustix::mm::mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE).is_ok());
        if slot.terms_wanted().is_none() {
            slot.terms_taken(Terms { lease_ms: u32::MAX, kill_ms: config.kill_ms });
        }
        let mut switch = Switch {
            slot,
            config,
            _lock: lock,
            log_pipe,
            timer,
            watchdog,
            own_pidfd,
            hierarchy,
            cgroup_root,
            facts: found,
            incarnations: Default::default(),
            proving: GuardedIncarnation::of(PROVING),
            proving_since: 0,
            pauses,
            host_clock: HostClock::open(),
            rehearsal: Rehearsal::default(),
            petted_at: 0,
            agent_reported_silent: false,
        };
        if switch.pauses.is_none() {
            switch.slot.set_pause_state(crate::PauseState::Nothing);
        }
        switch.inherit();
        switch.prove();
        switch.slot.guard_begins(found);
        if switch.slot.reexec_asked() {
            switch.slot.reexec_answered(false);
        }
        Ok(switch)
    }

    /// Takes over from an earlier guard: adopts inits that still live and ends cgroups that belong to no known
    /// incarnation.
    fn inherit(&mut self) {
        for (index, at) in entries().enumerate() {
            let Some(state) = self.slot.entry_state(at) else { continue };
            let served =
                Policy::PER_INCARNATION.iter().any(|policy| self.slot.read(at + entry::SERVED + *policy as usize) != 0);
            let mut guarded = self.guarded(state.incarnation);
            guarded.inherited = served;
            guarded.death_noted = state.ended;
            guarded.is_contained = state.dead_at_ns.is_some();
            guarded.latch_noted = state.latch_recorded;
            guarded.latched_at = boottime_ns();
            for policy in Policy::PER_INCARNATION {
                guarded.inits[policy as usize] = self.inherit_namespace(at, &state, policy);
            }
            self.incarnations[index] = Some(guarded);
        }
        self.end_strangers();
    }

    /// Ends the cgroups of incarnations that the slot does not know. Their `keep` branch is left to the agent.
    fn end_strangers(&self) {
        let Some(found) = self.cgroup_root.as_ref().and_then(|root| fs::read_dir(root).ok()) else { return };
        for folder in found.flatten() {
            let name = folder.file_name();
            let Some(incarnation) = name.to_str().and_then(|name| name.strip_prefix('i')?.parse::<u64>().ok()) else {
                continue;
            };
            if incarnation != PROVING && self.slot.incarnation(incarnation).is_none() {
                for branch in ["starters", "stop"] {
                    if let Ok(branch) = cgroup::Branch::open(&folder.path().join(branch)) {
                        branch.kill();
                    }
                }
                cgroup::remove_empty(&folder.path());
            }
        }
    }

    /// Keeps the namespace for proofs alive. An agent looks for it first.
    fn prove(&mut self) {
        let now = boottime_ns();
        if self.proving.inits[Policy::Stop as usize].is_none() && now > self.proving_since + PROVING_RETRY_NS {
            self.proving_since = now;
            let mut proving = self.guarded(PROVING);
            match self.bear(&proving, Policy::Stop) {
                Ok(init) => proving.inits[Policy::Stop as usize] = Some(init),
                Err(error) => crate::say!("quorate-guard: ERROR namespace for proofs: {error}"),
            }
            self.proving = proving;
        }
    }

    fn guarded(&self, incarnation: u64) -> GuardedIncarnation {
        let tree = self.cgroup_root.as_ref().and_then(|root| {
            Tree::create(root, incarnation)
                .inspect_err(|error| {
                    crate::say!("quorate-guard: WARN no cgroups for incarnation {incarnation}: {error}")
                })
                .ok()
        });
        let interfaces = network::group_of(&self.config.run_dir, incarnation);
        GuardedIncarnation { tree, interfaces, ..GuardedIncarnation::of(incarnation) }
    }

    /// Looks at everything once. Returns the boot time at which to look again.
    fn turn(&mut self) -> u64 {
        let now = boottime_ns();
        self.slot.guard_tick(now);
        self.take_terms();
        self.reap();
        let mut wake_at = now + IDLE_TICK_NS;
        let pause_ns = self.host_clock.as_mut().map_or(0, HostClock::pause_ns);
        for (index, at) in entries().enumerate() {
            wake_at = wake_at.min(self.look_at(index, at, pause_ns));
        }
        if pause_ns != 0 {
            crate::say!("quorate-guard: WARN the hypervisor has paused this machine for {} ms", pause_ns / MILLISECOND);
        }
        wake_at = wake_at.min(self.tend_pauses()).min(self.rehearse(now));
        self.prove();
        self.watch_agent(now);
        self.pet(now);
        if self.slot.reexec_asked() {
            self.reexec();
        }
        if !(self.slot.allows_idling() && self.slot.is_idle()) {
            return wake_at.min(now + TICK_NS);
        }
        self.slot.excuse_until(wake_at.saturating_sub(TICK_NS));
        wake_at
    }

    fn sleep_until(&self, wake_at: u64) {
        let spec = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec { tv_sec: (wake_at / 1_000_000_000) as i64, tv_nsec: (wake_at % 1_000_000_000) as i64 },
        };
        if rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec).is_ok() {
            // Unlike a read, a poll ends with a signal. Setting the timer clears its last expiry.
            let _ = poll(&mut [PollFd::new(&self.timer, PollFlags::IN)], None);
        }
        self.slot.note_lateness(boottime_ns().saturating_sub(wake_at));
    }

    fn take_terms(&self) {
        if let Some(terms) = self.slot.terms_wanted()
            && terms != self.slot.terms_in_force()
        {
            // The agent cut the deadlines before it asked, so the guard enforces the new terms from here on.
            self.slot.terms_taken(terms);
            self.log_pipe.note(Note::TermsTaken { lease_ms: terms.lease_ms.into(), kill_ms: terms.kill_ms.into() });
        }
    }

    /// Notices inits that ended. Everything in their pid namespace ended before them.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let pid = pid.as_raw_nonzero().get();
            if pid == self.log_pipe.pid {
                // Without a scribe nothing is recorded. Notes to the old one are sent again.
                if let Ok(log_pipe) =
                    LogPipe::start(&self.slot, &self.config.state_dir, self.watchdog.as_ref().map(Watchdog::number))
                {
                    self.log_pipe = log_pipe;
                    for guarded in self.incarnations.iter_mut().flatten() {
                        (guarded.latch_noted, guarded.death_noted) = (false, false);
                    }
                }
                continue;
            }
            if self.proving.inits[Policy::Stop as usize].as_ref().is_some_and(|init| init.pid == pid) {
                self.proving.inits[Policy::Stop as usize] = None;
                continue;
            }
            if self.rehearsal.lost(pid)
                || self.pauses.as_mut().is_some_and(|it| it.reaped(pid, status.exit_status() == Some(0), &self.slot))
            {
                continue;
            }
            for (index, at) in entries().enumerate() {
                let Some(guarded) = &mut self.incarnations[index] else { continue };
                let incarnation = guarded.incarnation;
                if guarded.judge.take_if(|judge| *judge == pid).is_some() {
                    guarded.is_contained |= status.exit_status() == Some(0);
                }
                for policy in Policy::PER_INCARNATION {
                    let slot = &mut guarded.inits[policy as usize];
                    if slot.as_ref().is_some_and(|init| init.pid == pid) {
                        let failed = slot.take().is_some_and(|init| init.ready.is_some());
                        if failed {
                            self.slot.write(at + entry::NAMESPACE + policy as usize, NamespaceState::Failed as u64);
                            self.slot.write(at + entry::INIT_PID + policy as usize, 0);
                        } else {
                            lost(&self.slot, &self.log_pipe, at, incarnation, policy);
                        }
                    }
                }
            }
        }
    }

    /// Latches, ends or serves one entry. `pause_ns` has passed for the members, but not here. Returns when to look
    /// again.
    fn look_at(&mut self, index: usize, at: usize, pause_ns: u64) -> u64 {
        let never = u64::MAX;
        let Some(state) = self.slot.entry_state(at) else { return never };
        if self.incarnations[index].as_ref().is_none_or(|guarded| guarded.incarnation != state.incarnation) {
            self.incarnations[index] = Some(self.guarded(state.incarnation));
        }
        let Some(guarded) = &mut self.incarnations[index] else { return never };
        let now = boottime_ns();
        if state.latched.is_some() {
            return self.end(index, at);
        }
        if state.deadline_ns == 0 && guarded.inherited {
            self.slot.set_latch(at, LatchReason::NoDeadline);
            return self.end(index, at);
        }
        if state.deadline_ns != 0 && now.saturating_add(pause_ns) >= state.deadline_ns {
            let reason = if guarded.inherited { LatchReason::NoDeadline } else { LatchReason::Deadline };
            self.slot.set_latch(at, reason);
            return self.end(index, at);
        }
        guarded.inherited = false;
        for policy in Policy::PER_INCARNATION {
            self.serve_namespace(index, at, policy);
        }
        if state.deadline_ns == 0 { never } else { state.deadline_ns }
    }

    /// Does one sweep of an end. Returns when to sweep again.
    fn end(&mut self, index: usize, at: usize) -> u64 {
        let watchdog = self.watchdog.as_ref().map(Watchdog::number);
        let Some(guarded) = &mut self.incarnations[index] else { return u64::MAX };
        let now = boottime_ns();
        if guarded.latched_at == 0 {
            guarded.latched_at = now;
        }
        guarded.awake_ns += (now - guarded.looked_at).min(TICK_NS);
        guarded.looked_at = now;
        // The init comes first: its whole namespace dies with it, without any lock that containers can keep busy,
        // such as that of the cgroups.
        if let Some(init) = &guarded.inits[Policy::Stop as usize] {
            let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
        }
        // This note comes before everything that may take long: an agent kills a guard that lets a deadline pass and
        // does not say so.
        if !guarded.latch_noted
            && let Some(state) = self.slot.entry_state(at)
        {
            let due = if state.deadline_ns == 0 { now } else { state.deadline_ns };
            let note = Note::Latched {
                incarnation: guarded.incarnation,
                reason: state.latched.map_or(0, |reason| reason as u64),
                late_ns: guarded.latched_at.saturating_sub(due),
            };
            guarded.latch_noted = self.log_pipe.note(note);
        }
        let incarnation = guarded.incarnation;
        let are_still = self.pauses.as_mut().is_none_or(|it| it.freeze(incarnation, &self.slot, &self.log_pipe));
        // Starters are killed before workloads. Otherwise they could start something in a group that was swept
        // already.
        if let Some(tree) = guarded.tree.as_ref().filter(|_| now >= guarded.kill_at) {
            tree.kill_stop();
            // Thousands of groups take long, and the guard runs before all others: leave the dying time to die.
            let killed = boottime_ns();
            guarded.kill_at = killed + (4 * (killed - now)).min(A_KILL_TAKES_NS);
        }
        if !guarded.unplugged {
            guarded.unplugged = true;
            network::change_apart(guarded.interfaces, Change::Remove, watchdog);
        }
        let Some(state) = self.slot.entry_state(at) else { return u64::MAX };
        let dead = guarded.inits[Policy::Stop as usize].is_none()
            && guarded.tree.as_ref().is_none_or(Tree::stop_is_empty)
            // Without a namespace and a cgroup nothing proves that nothing is left.
            && (self.facts & facts::PID_NAMESPACE != 0 || guarded.tree.is_some());
        let kill_ns = u64::from(self.slot.terms_in_force().kill_ms) * MILLISECOND;
        let due = if state.deadline_ns == 0 { guarded.latched_at } else { guarded.latched_at.min(state.deadline_ns) };
        // Contained workloads get all of K to write what they have *(d4)*.
        let has_ended = are_still && (dead || guarded.is_contained && now > due + kill_ns);
        // An end is judged once. The freezer and K are shared with later incarnations, and say nothing about this one.
        if has_ended || state.dead_at_ns.is_some() {
            if state.dead_at_ns.is_none() {
                self.slot.write(at + entry::DEAD_AT, now);
                // A program that was still plugging in interfaces is dead now, too.
                self.pauses.iter_mut().for_each(Pauses::doubt_interfaces);
                network::change_apart(guarded.interfaces, Change::Remove, watchdog);
            }
            // The latch must be on disk before the end is, so that nobody ever reads the second without the first.
            if !guarded.death_noted && state.latch_recorded {
                let after_ns = now.saturating_sub(guarded.latched_at);
                guarded.death_noted = self.log_pipe.note(Note::Dead { incarnation: guarded.incarnation, after_ns });
            }
            return u64::MAX;
        }
        if guarded.awake_ns >= guarded.abort_at_ns {
            guarded.abort_at_ns = guarded.awake_ns.saturating_mul(2);
            let run_dir = &self.config.run_dir;
            // Only cgroups send the signal to every task: the init may hang before it ends its namespace.
            if let Some(tree) = guarded.tree.as_ref().filter(|_| guarded.judge.is_none() && !guarded.is_contained) {
                guarded.judge = containment::judge_apart(run_dir, incarnation, &tree.path, watchdog);
            }
            fuse::abort_apart(run_dir, |it| (it.incarnation, it.policy) == (incarnation, Policy::Stop), watchdog);
        }
        let may_die_yet = self.config.allow_reboot && guarded.awake_ns < A_KILL_TAKES_NS;
        let may_be_contained = guarded.judge.is_some() && now < due + kill_ns + JUDGE_NS;
        if state.overdue_at_ns.is_none() && now > due + kill_ns && !may_die_yet && !may_be_contained {
            self.overdue(at, state.incarnation, now);
        }
        now + SWEEP_NS
    }

    /// Resets the machine if the operator allowed it: K is over and something still lives.
    fn overdue(&self, at: usize, incarnation: u64, now: u64) {
        if self.config.allow_reboot {
            // reboot(2) instead of sysrq: it stays inside a pid namespace, should this node be one.
            let _ = rustix::system::reboot(rustix::system::RebootCommand::Restart);
        }
        self.slot.write(at + entry::OVERDUE_AT, now);
        let needed = self.slot.overran().into();
        self.log_pipe.note(Note::Overdue { incarnation, needed });
    }

    fn watch_agent(&mut self, now: u64) {
        let (pid, ticked_at) = self.slot.agent_last();
        let silence_ns = now.saturating_sub(ticked_at);
        let silent = ticked_at != 0 && silence_ns > AGENT_SILENCE_NS;
        if silent && !self.agent_reported_silent {
            self.log_pipe.note(Note::AgentSilent { pid, silence_ns });
        }
        self.agent_reported_silent = silent;
    }

    /// Writes to the hardware watchdog, as long as every end that was due is done.
    fn pet(&mut self, now: u64) {
        let Some(watchdog) = &self.watchdog else { return };
        let kill_ns = u64::from(self.slot.terms_in_force().kill_ms) * MILLISECOND;
        let right = entries().all(|at| {
            self.slot.entry_state(at).is_none_or(|state| {
                state.dead_at_ns.is_some() || state.deadline_ns == 0 || now < state.deadline_ns + kill_ns
            })
        });
        if right && now >= self.petted_at + PET_NS {
            watchdog.pet();
            self.petted_at = now;
        }
    }

    /// Closes in a child what only the guard may hold: above all the watchdog, but also the pipes of other inits.
    fn let_go(&mut self) {
        self.watchdog = None;
        self.incarnations = Default::default();
        self.proving = GuardedIncarnation::of(PROVING);
        self.pauses = None;
        self.host_clock = None;
        self.rehearsal = Rehearsal::default();
        self.log_pipe.let_go();
    }
}

fn lost(slot: &Slot, log_pipe: &LogPipe, at: usize, incarnation: u64, policy: Policy) {
    slot.write(at + entry::NAMESPACE + policy as usize, NamespaceState::Lost as u64);
    slot.write(at + entry::INIT_PID + policy as usize, 0);
    // After a latch the loss of a namespace is the end that was wanted.
    if slot.read(at + entry::LATCHED) == 0 {
        log_pipe.note(Note::NamespaceLost { incarnation, policy: policy as u64 });
    }
}
