//! The namespace of policy `pause`. Its workloads are frozen when their incarnation ends, and thawed when the agent
//! says that a later one has adopted all of them and that one holds a lease. They are killed after a time limit.
//! Rule: the slot says `Runs` before a thaw, and `Frozen` only after the freeze.

use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::namespaces::adopt_init;
use super::{Init, MILLISECOND, SWEEP_NS, Switch};
use crate::cgroup::{self, Freezer};
use crate::init::Groups;
use crate::network::{self, Change};
use crate::record::{LogPipe, Note};
use crate::slot::pause::word;
use crate::slot::{PauseState, Slot};
use crate::sys::{self, boottime_ns};
use crate::watchdog::Watchdog;
use crate::{Policy, starter};

/// Time after a freeze by which every task has stopped or waits in the kernel. It takes an interrupt on each processor.
const STILL_AFTER_NS: u64 = 20 * MILLISECOND;
/// Least time between the births of two inits.
const BIRTHS_APART_NS: u64 = 200 * MILLISECOND;
/// Tries of a change of the interfaces. Nothing is thawed meanwhile.
const TRIES: u8 = 5;

pub(super) struct Pauses {
    freezer: Freezer,
    init: Option<Init>,
    born_at: u64,
    socket: PathBuf,
    interfaces: Interfaces,
    /// Workloads were killed, and some may wait for a FUSE server that has died with them.
    has_killed: bool,
    /// The incarnation whose end caused the last freeze; `None` if that was before a re-execution.
    frozen_for: Option<u64>,
}

/// Changes the interfaces of the workloads, one change at a time, so that the last one holds.
struct Interfaces {
    group: u32,
    wanted: Change,
    /// The last change that was begun, and its process while that lives.
    begun: Option<Change>,
    process: Option<i32>,
    /// Changes that have failed in a row.
    failures: u8,
}

impl Interfaces {
    /// Returns whether the wanted change is done.
    fn tend(&mut self, watchdog: Option<RawFd>) -> bool {
        if self.process.is_none() && self.begun != Some(self.wanted) {
            self.process = network::change_apart(self.group, self.wanted, watchdog);
            self.begun = self.process.map(|_| self.wanted);
        }
        self.process.is_none() && self.begun == Some(self.wanted)
    }

    fn reaped(&mut self, pid: i32, has_succeeded: bool) -> bool {
        let is_own = self.process.take_if(|process| *process == pid).is_some();
        if is_own {
            self.failures = if has_succeeded { 0 } else { (self.failures + 1) % TRIES };
            self.begun.take_if(|_| self.failures > 0);
        }
        is_own
    }
}

impl Pauses {
    /// Takes over after a re-execution. What a dead guard has left is killed.
    pub(super) fn inherit(slot: &Slot, root: &Path, run_dir: &Path) -> Option<Pauses> {
        let freezer = Freezer::create(root).inspect_err(|error| crate::say!("quorate-guard: WARN no freezer: {error}"));
        let init = slot.pause_init().and_then(|(pid, _)| adopt_init(pid, slot.read(word::INIT_TICKS), Policy::Pause));
        let state = slot.pause_state();
        let wanted = if matches!(state, PauseState::Runs { .. }) { Change::SwitchOn } else { Change::SwitchOff };
        let is_unused = state == PauseState::Nothing && slot.thaw_wanted() == 0;
        let mut pauses = Pauses {
            freezer: freezer.ok()?,
            init,
            born_at: 0,
            socket: starter::socket_path(run_dir, Policy::Pause, starter::PAUSE_NUMBER),
            interfaces: Interfaces {
                group: network::pause_group(run_dir),
                wanted,
                begun: None,
                process: None,
                failures: 0,
            },
            has_killed: false,
            frozen_for: None,
        };
        if pauses.init.is_none() || state == PauseState::Nothing {
            pauses.kill(slot);
        }
        pauses.interfaces.begun = is_unused.then_some(Change::Remove);
        Some(pauses)
    }

    /// Freezes what runs under `incarnation`. Returns whether nothing of it can run any more.
    pub(super) fn freeze(&mut self, incarnation: u64, slot: &Slot, log_pipe: &LogPipe) -> bool {
        if slot.pause_state() == (PauseState::Runs { incarnation }) {
            if self.freezer.work.is_empty() || self.freezer.set_frozen(true).is_err() {
                self.kill(slot);
            } else {
                slot.set_pause_state(PauseState::Frozen { since_ns: boottime_ns() });
                self.frozen_for = Some(incarnation);
                self.interfaces.wanted = Change::SwitchOff;
                log_pipe.note(Note::Paused { incarnation });
            }
        }
        match slot.pause_state() {
            PauseState::Frozen { .. } if self.frozen_for.is_some_and(|later| later > incarnation) => true,
            PauseState::Frozen { since_ns } => {
                boottime_ns() > since_ns + STILL_AFTER_NS || self.freezer.work.is_frozen()
            }
            PauseState::Nothing | PauseState::Runs { .. } => true,
        }
    }

    /// Has the interfaces switched off once more.
    pub(super) fn doubt_interfaces(&mut self) {
        self.interfaces.begun.take_if(|begun| *begun == Change::SwitchOff);
    }

    /// Kills the namespace. Its init is forgotten, because it may hang in an unmount.
    pub(super) fn kill(&mut self, slot: &Slot) {
        if let Some(init) = self.init.take() {
            let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
        }
        self.has_killed |= !self.freezer.work.is_empty();
        self.freezer.work.kill();
        let _ = fs::remove_file(&self.socket);
        slot.write(word::INIT_PID, 0);
        slot.set_pause_state(PauseState::Nothing);
        self.interfaces.wanted = Change::Remove;
    }

    /// Whether `pid` was one of its processes.
    pub(super) fn reaped(&mut self, pid: i32, has_succeeded: bool, slot: &Slot) -> bool {
        let Some(init) = self.init.take_if(|init| init.pid == pid) else {
            return self.interfaces.reaped(pid, has_succeeded);
        };
        if init.ready.is_some() {
            slot.cannot_pause();
        }
        self.kill(slot);
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.freezer.work.is_empty()
    }

    fn thaw(&mut self, incarnation: u64, slot: &Slot) {
        slot.set_pause_state(PauseState::Runs { incarnation });
        if self.freezer.set_frozen(false).is_err() {
            self.kill(slot);
        }
    }
}

impl Switch {
    /// Makes, thaws or kills the namespace, as the slot asks. Returns when to look again.
    pub(super) fn tend_pauses(&mut self) -> u64 {
        let (slot, now, watchdog) = (&self.slot, boottime_ns(), self.watchdog.as_ref().map(Watchdog::number));
        let Some(pauses) = &mut self.pauses else { return u64::MAX };
        let wanted = Some(slot.thaw_wanted()).filter(|incarnation| slot.may_start(*incarnation));
        let state = slot.pause_state();
        if let PauseState::Frozen { since_ns } = state {
            pauses.interfaces.wanted = if wanted.is_some() { Change::SwitchOn } else { Change::SwitchOff };
            if now.saturating_sub(since_ns) > slot.pause_limit_ns() {
                self.log_pipe.note(Note::PauseTooLong { after_ns: now - since_ns });
                pauses.kill(slot);
            } else if wanted.is_none() && pauses.is_empty() {
                pauses.kill(slot);
            }
        }
        if std::mem::take(&mut pauses.has_killed) {
            crate::fuse::abort_apart(&self.config.run_dir, |it| it.policy == Policy::Pause, watchdog);
        }
        // A thawed workload needs its interfaces at once, and a new one must not lose them.
        if !pauses.interfaces.tend(watchdog) {
            return now + SWEEP_NS;
        }
        let Some(incarnation) = wanted else { return u64::MAX };
        match (slot.pause_state(), &mut pauses.init) {
            (PauseState::Runs { .. }, _) => {}
            (PauseState::Frozen { since_ns }, _) => {
                pauses.thaw(incarnation, slot);
                self.log_pipe.note(Note::Thawed { incarnation, after_ns: now.saturating_sub(since_ns) });
            }
            (PauseState::Nothing, Some(init)) => {
                if init.ready.take_if(|ready| rustix::io::read(&*ready, &mut [0u8; 1]) == Ok(1)).is_some() {
                    (pauses.interfaces.wanted, pauses.interfaces.begun) = (Change::SwitchOn, Some(Change::SwitchOn));
                    pauses.thaw(incarnation, slot);
                }
                return now + SWEEP_NS;
            }
            (PauseState::Nothing, None) if slot.can_pause() && now > pauses.born_at + BIRTHS_APART_NS => {
                pauses.born_at = now;
                if let Err(error) = self.bear_for_pauses(incarnation) {
                    crate::say!("quorate-guard: ERROR namespace for pause workloads: {error}");
                    self.slot.cannot_pause();
                }
                return now + SWEEP_NS;
            }
            (PauseState::Nothing, None) => {}
        }
        u64::MAX
    }

    fn bear_for_pauses(&mut self, incarnation: u64) -> io::Result<()> {
        let Some(Pauses { freezer, .. }) = &self.pauses else { return Ok(()) };
        let name = self.hierarchy.as_ref().and_then(|hierarchy| hierarchy.name_of(&freezer.path));
        let home = cgroup::leaf(&freezer.folder, "init")?;
        let groups = Groups {
            branch: Some(freezer.work.folder.try_clone()?),
            starters: Some(cgroup::leaf(&freezer.folder, "cleanup")?),
            root: Some(freezer.root.try_clone()?),
        };
        let init = self.fork_init(Policy::Pause, starter::PAUSE_NUMBER, groups, Some(home), name)?;
        self.slot.write(word::BORN_UNDER, incarnation);
        self.slot.write(word::INIT_TICKS, sys::start_ticks(init.pid).unwrap_or(0));
        self.slot.write(word::INIT_PID, init.pid as u64);
        if let Some(pauses) = &mut self.pauses {
            pauses.init = Some(init);
        }
        Ok(())
    }
}
