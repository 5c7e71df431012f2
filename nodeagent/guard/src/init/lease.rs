//! The init's part in the lease: nothing starts without one. The init of policy `pause` serves one incarnation after
//! another, so each connection belongs to the incarnation that held the lease when it was made.

use std::os::fd::OwnedFd;

use super::{Init, Refused};
use crate::sys::boottime_ns;
use crate::wire::{Mode, Start, TaskState};
use crate::{Policy, cgroup};

/// Time that the guard gets for a freeze after this process has stood still with it, such as with the whole machine.
const GUARD_WAKES_NS: u64 = 50_000_000;

impl Init<'_> {
    /// The incarnation for which a new connection speaks; 0 for none.
    pub(super) fn present_incarnation(&self) -> u64 {
        match self.greeting.policy {
            Policy::Pause => self.slot.pause_lease().unwrap_or(0),
            Policy::Stop | Policy::Keep => self.greeting.incarnation,
        }
    }

    pub(super) fn incarnation_of(&self, token: u64) -> u64 {
        self.connections.get(&token).map_or(0, |connection| connection.incarnation)
    }

    /// Refuses a start that needs a lease and has none. Returns the group for helpers of policy `pause` under a lease:
    /// they end with it, as those of policy `stop` do.
    pub(super) fn check_lease(&self, token: u64, start: &Start) -> Result<Option<OwnedFd>, Refused> {
        let incarnation = self.incarnation_of(token);
        let root = self.groups.root.as_ref().filter(|_| incarnation != 0);
        if (start.mode != Mode::Run || root.is_some()) && !self.slot.may_start(incarnation) {
            let reason = match self.greeting.policy {
                Policy::Pause => "the container is paused, because its node has no lease".to_owned(),
                Policy::Stop | Policy::Keep => format!("incarnation {incarnation} holds no lease or is latched"),
            };
            return Err(Refused { no_lease: true, reason });
        }
        let helpers = root.map(|root| cgroup::leaf_there(root, &format!("i{incarnation}/starters")));
        helpers.transpose().map_err(|error| Refused { no_lease: false, reason: format!("open cgroup: {error}") })
    }

    /// Kills runtimes that are still starting something when the latch falls.
    pub(super) fn refuse_what_lost_its_lease(&mut self) {
        let is_over = match self.greeting.policy {
            Policy::Pause => self.slot.pause_lease().is_none(),
            _ if self.greeting.incarnation == 0 => false,
            _ => self.slot.incarnation(self.greeting.incarnation).is_none_or(|state| state.latched.is_some()),
        };
        if !is_over {
            return;
        }
        if self.entries.is_empty() && self.greeting.policy == Policy::Keep {
            // Nothing runs here, and nothing ever will.
            std::process::exit(0);
        }
        for entry in self.entries.values() {
            if entry.mode != Mode::Run && entry.task.state == TaskState::Starting {
                self.kill(entry);
            }
        }
    }

    /// Ends the namespace if the guard has not frozen it in time. A freeze needs the lock of all cgroups, which
    /// containers can keep busy; the end of an init needs none.
    pub(super) fn end_unless_frozen(&mut self) {
        let now = boottime_ns();
        let is_overdue = self.freeze_due_ns().is_some_and(|due| due <= now);
        self.overdue_since = is_overdue.then(|| self.overdue_since.unwrap_or(now));
        if self.overdue_since.is_some_and(|since| now >= since + GUARD_WAKES_NS) {
            crate::say!("quorate-guard: ERROR the pause workloads were not frozen in time, so they are killed");
            std::process::exit(1);
        }
    }

    /// Time until `end_unless_frozen` has to look again.
    pub(super) fn until_freeze_ms(&self) -> i64 {
        let due = self.overdue_since.map(|since| since + GUARD_WAKES_NS).or(self.freeze_due_ns());
        due.map_or(i64::MAX, |due| due.saturating_sub(boottime_ns()).div_ceil(1_000_000) as i64)
    }

    fn freeze_due_ns(&self) -> Option<u64> {
        let due = self.slot.freeze_due_ns().filter(|_| self.greeting.policy == Policy::Pause);
        due.map(|due| due.saturating_sub(GUARD_WAKES_NS))
    }
}
