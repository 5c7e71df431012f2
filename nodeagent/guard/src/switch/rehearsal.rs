//! Rehearsals: after an end that took longer than K, the guard ends throw-away processes as it would a real
//! incarnation, until enough rehearsals in a row were in time.
//! In: the boot time, K. Out: in the slot, how each went. It goes a step at a time, so that no real end ever waits
//! for a rehearsal.
//! Absent: how many are needed for class F1; the slot counts.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::OFlags;
use rustix::process::Signal;

use super::{GuardedIncarnation, Init, MILLISECOND, SWEEP_NS, Switch, TICK_NS};
use crate::cgroup::{self, Tree};
use crate::record::Note;
use crate::slot::{entries, facts};
use crate::sys::{self, Fork, boottime_ns};
use crate::{Policy, selftest};

/// Number of the rehearsal's cgroup, above every registration. One that is found at a start is left over and
/// is ended.
const NUMBER: u64 = u64::MAX;
const STOP: usize = Policy::Stop as usize;
/// Pause between two rehearsals. They cause next to no load.
const PAUSE_NS: u64 = 500 * MILLISECOND;
/// Time for the processes to start. After that the rehearsal is given up, because it would show nothing.
const GROWN_WITHIN_NS: u64 = 10_000 * MILLISECOND;
/// Number of processes below the first one. Each has some memory that the kernel must free.
const CHILDREN: usize = 8;
const BYTES_EACH: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Rehearsal {
    guarded: Option<GuardedIncarnation>,
    /// Boot time at which its end is due, like the end of a lease. `None` until all its processes run.
    due: Option<u64>,
    /// K was over before the end was done, and that was noted.
    late: bool,
    since: u64,
    next: u64,
}

impl Rehearsal {
    /// Notices that the first process, and with it the namespace, has ended.
    pub(super) fn lost(&mut self, pid: i32) -> bool {
        let Some(guarded) = &mut self.guarded else { return false };
        let ours = guarded.inits[STOP].as_ref().is_some_and(|init| init.pid == pid);
        if ours {
            guarded.inits[STOP] = None;
        }
        ours
    }
}

impl Switch {
    /// Does the next step of a rehearsal, if one is needed. Returns when to look again.
    pub(super) fn rehearse(&mut self, now: u64) -> u64 {
        if self.rehearsal.guarded.is_none() {
            // Without pid namespaces there is nothing to show, and a real end that hangs shows enough.
            let needed = self.slot.overrun().is_some() && self.facts & facts::PID_NAMESPACE != 0 && !self.is_ending();
            if !needed {
                return u64::MAX;
            }
            if now < self.rehearsal.next {
                return self.rehearsal.next;
            }
            self.raise(now);
        }
        let Some(guarded) = &mut self.rehearsal.guarded else { return self.rehearsal.next };
        match (self.rehearsal.due, &mut guarded.inits[STOP]) {
            // It ended before its end was due, which shows nothing.
            (None, None) => self.clear_away(now),
            (None, Some(init)) => {
                let stands = init.ready.as_ref().is_some_and(|ready| rustix::io::read(ready, &mut [0u8; 1]) == Ok(1));
                if stands {
                    self.rehearsal.due = Some(now + TICK_NS);
                } else if now > self.rehearsal.since + GROWN_WITHIN_NS {
                    let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
                }
                now + TICK_NS
            }
            (Some(due), _) if now < due => due,
            (Some(due), _) => self.end_rehearsed(due),
        }
    }

    fn is_ending(&self) -> bool {
        let hangs = |at| self.slot.entry_state(at).is_some_and(|it| it.latched.is_some() && it.dead_at_ns.is_none());
        entries().any(hangs)
    }

    /// Does one sweep, like `end`.
    fn end_rehearsed(&mut self, due: u64) -> u64 {
        let kill_ns = u64::from(self.slot.terms_in_force().kill_ms) * MILLISECOND;
        let Some(guarded) = &self.rehearsal.guarded else { return u64::MAX };
        if let Some(tree) = &guarded.tree {
            tree.kill_stop();
        }
        if let Some(init) = &guarded.inits[STOP] {
            let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
        }
        let dead = guarded.inits[STOP].is_none() && guarded.tree.as_ref().is_none_or(Tree::stop_is_empty);
        let now = boottime_ns();
        let in_time = now <= due + kill_ns;
        if (dead || !in_time) && !self.rehearsal.late {
            self.rehearsal.late = !in_time;
            let left = self.slot.rehearsed(in_time);
            self.log_pipe.note(Note::Rehearsed { after_ns: now - due, in_time, left: left.into() });
        }
        if dead { self.clear_away(now) } else { now + SWEEP_NS }
    }

    fn clear_away(&mut self, now: u64) -> u64 {
        if let Some(tree) = self.rehearsal.guarded.take().and_then(|guarded| guarded.tree) {
            // Newer kernels kill whatever is born into a group that was killed before, so the next rehearsal gets new
            // groups.
            cgroup::remove_empty(&tree.path);
        }
        self.rehearsal = Rehearsal { next: now + PAUSE_NS, ..Rehearsal::default() };
        self.rehearsal.next
    }

    fn raise(&mut self, now: u64) {
        self.rehearsal.next = now + PAUSE_NS;
        let mut guarded = self.guarded(NUMBER);
        match self.grow(&guarded) {
            Ok(init) => {
                guarded.inits[STOP] = Some(init);
                self.rehearsal.since = now;
                self.rehearsal.guarded = Some(guarded);
            }
            Err(error) => crate::say!("quorate-guard: ERROR rehearsal of a kill: {error}"),
        }
    }

    /// Forks the first process of a rehearsal. Never returns in the child.
    fn grow(&mut self, guarded: &GuardedIncarnation) -> io::Result<Init> {
        let (ready, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
        rustix::fs::fcntl_setfl(&ready, OFlags::NONBLOCK)?;
        let branch = guarded.tree.as_ref().map(|tree| &tree.branch(Policy::Stop).folder);
        let home = branch.map(|branch| cgroup::leaf(branch, "init")).transpose()?;
        // SAFETY: the guard has one thread.
        match unsafe { sys::fork_into(self.namespaces(), home.as_ref().map(AsFd::as_fd)) }? {
            Fork::Parent { pid, pidfd } => Ok(Init { pid, pidfd, ready: Some(ready) }),
            Fork::Child => {
                drop((ready, home));
                self.let_go();
                live(writer)
            }
        }
    }
}

/// In the child: starts some processes and waits to be killed.
fn live(ready: OwnedFd) -> ! {
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let _ = std::fs::write("/proc/self/oom_score_adj", "0");
    for _ in 0..CHILDREN {
        // SAFETY: forked from a process with one thread, so this one has one as well.
        match unsafe { sys::fork_into(0, None) } {
            Ok(Fork::Parent { .. }) => {}
            Ok(Fork::Child) => {
                drop(ready);
                let _ = rustix::process::setsid();
                let memory = vec![1u8; BYTES_EACH];
                std::hint::black_box(&memory);
                selftest::sleep_for_ever()
            }
            Err(_) => std::process::exit(1),
        }
    }
    // If the guard has died meanwhile, it sends no signal any more, and nobody reads this.
    if rustix::io::write(&ready, b"r") != Ok(1) {
        std::process::exit(1);
    }
    drop(ready);
    selftest::sleep_for_ever()
}
