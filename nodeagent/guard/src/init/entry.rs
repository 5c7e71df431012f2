//! One task as its starter follows it, from the process that begins it to the one that is left in the end.

use std::cell::Cell;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};

use crate::sys;
use crate::wire::{Mode, Task, TaskState};

pub(super) struct Entry {
    pub task: Task,
    pub mode: Mode,
    /// Pid of the process followed now: with `Through` first the runtime, then what it left behind.
    pub pid: i32,
    pub pidfd: Option<OwnedFd>,
    /// Closed by a successful exec. Otherwise it brings the reason of the failure.
    pub failure: Option<OwnedFd>,
    pub reason: Vec<u8>,
    /// Connection that waits for the answer.
    pub asker: Option<u64>,
    /// Exit code of the followed process, once reaped.
    pub ended: Option<i32>,
    pub ended_at_ns: u64,
    /// It is to be killed, and so is every process that takes its place.
    pub condemned: Cell<bool>,
}

impl Entry {
    pub fn is_over(&self) -> bool {
        matches!(self.task.state, TaskState::Exited { .. })
    }

    /// Reads why the child could not begin. The pipe closes when it could.
    pub fn hear_failure(&mut self) {
        let Some(pipe) = &self.failure else { return };
        let mut bytes = [0u8; 1024];
        loop {
            match rustix::io::read(pipe, &mut bytes) {
                Ok(0) => break self.failure = None,
                Ok(length) => self.reason.extend_from_slice(&bytes[..length]),
                Err(rustix::io::Errno::INTR) => {}
                Err(_) => break,
            }
        }
    }

    /// Kills the followed process. One that joins a workload and has not begun yet is known only by its pid file: it
    /// may wait for streams that nobody opens.
    pub fn kill(&self) {
        let beside = matches!(self.mode, Mode::Beside { .. });
        self.condemned.set(true);
        if self.ended.is_none() {
            if beside {
                let _ = sys::signal_group_of(self.pid, Signal::KILL.as_raw());
            }
            let _ = sys::send_signal(self.pid, Signal::KILL.as_raw());
        } else if beside
            && self.failure.is_some()
            && let Some(heir) = self.mode.pid_file().and_then(pid_in).filter(|heir| is_child(*heir))
        {
            let _ = sys::send_signal(heir.as_raw_nonzero().get(), Signal::KILL.as_raw());
        }
    }
}

/// It is not reaped yet, so no other process can have its number.
fn is_child(pid: Pid) -> bool {
    let look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    rustix::process::waitid(WaitId::Pid(pid), look).is_ok()
}

pub(super) fn pid_in(file: &Path) -> Option<Pid> {
    fs::read_to_string(file).ok()?.trim().parse().ok().and_then(Pid::from_raw)
}
