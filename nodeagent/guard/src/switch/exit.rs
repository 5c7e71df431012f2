//! The two ways in which a guard ends on purpose: when it is told to, and when it replaces itself by a newer binary.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;

use super::pauses::Pauses;
use super::{FUSE_NS, MILLISECOND, PET_NS, SWEEP_NS, Switch};
use crate::cgroup::Tree;
use crate::sys::boottime_ns;
use crate::watchdog::Watchdog;
use crate::{PauseState, Policy, fuse};

/// Time for everything to die after SIGTERM. A kill takes milliseconds, and a supervisor waits longer than this.
const END_NS: u64 = 5_000 * MILLISECOND;

impl Switch {
    /// Ends this process so that the watchdog does not reset the machine afterwards. The workloads of policies `stop`
    /// and `pause` end too, as with every end of the guard. If one of them cannot be killed, the watchdog stays on as the last
    /// resort.
    pub(super) fn end_in_order(&mut self) -> ! {
        let until = boottime_ns() + END_NS;
        let mut abort_at = boottime_ns() + FUSE_NS;
        while !self.kill_all() {
            if boottime_ns() > abort_at {
                abort_at += PET_NS;
                for guarded in self.incarnations.iter().flatten() {
                    let watchdog = self.watchdog.as_ref().map(Watchdog::number);
                    fuse::abort_apart(
                        &self.config.run_dir,
                        |it| (it.incarnation, it.policy) == (guarded.incarnation, Policy::Stop),
                        watchdog,
                    );
                }
            }
            if boottime_ns() > until {
                crate::say!(
                    "quorate-guard: ERROR a workload is still alive after its kill; the watchdog will reset this machine"
                );
                std::process::exit(1);
            }
            self.sleep_until(boottime_ns() + SWEEP_NS);
        }
        if let Some(watchdog) = self.watchdog.take() {
            watchdog.stop();
        }
        std::process::exit(0);
    }

    /// Kills everything but the workloads of policy `keep`. True if nothing of it lives.
    fn kill_all(&mut self) -> bool {
        self.reap();
        self.pauses.iter_mut().for_each(|pauses| pauses.kill(&self.slot));
        let incarnations = self.incarnations.iter().flatten().chain([&self.proving]);
        incarnations.fold(self.pauses.as_ref().is_none_or(Pauses::is_empty), |dead, guarded| {
            let init = guarded.inits[Policy::Stop as usize].as_ref();
            if let Some(init) = init {
                let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
            }
            if let Some(tree) = &guarded.tree {
                tree.kill_stop();
            }
            dead && init.is_none() && guarded.tree.as_ref().is_none_or(Tree::stop_is_empty)
        })
    }

    /// Replaces this process by the binary on disk, if that one passes its self-test with this slot.
    pub(super) fn reexec(&mut self) {
        let refuse = |reason: &dyn std::fmt::Display| {
            crate::say!("quorate-guard: WARN keeps running the old binary: {reason}");
            self.slot.reexec_answered(true);
        };
        let program = match std::env::current_exe() {
            // The kernel marks a replaced binary this way. The new one has the old name.
            Ok(path) => PathBuf::from(path.to_string_lossy().trim_end_matches(" (deleted)")),
            Err(error) => return refuse(&error),
        };
        // An older binary refuses this flag. It would never freeze what runs in that namespace.
        let needs = (self.slot.pause_state() != PauseState::Nothing).then_some("--with-pause");
        match Command::new(&program).arg("--self-test").arg("--slot").arg(&self.config.slot).args(needs).status() {
            Ok(status) if status.success() => {}
            Ok(status) => return refuse(&format_args!("the self-test of {} ended with {status}", program.display())),
            Err(error) => return refuse(&error),
        }
        if let Some(init) = &self.proving.inits[Policy::Stop as usize] {
            let _ = rustix::process::pidfd_send_signal(&init.pidfd, Signal::KILL);
        }
        // The arguments stay the same, the inits stay children of this process, and the new binary answers the
        // request.
        let error = Command::new(&program).args(std::env::args_os().skip(1)).exec();
        refuse(&error);
    }
}
