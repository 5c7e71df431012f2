//! Values read from the slot: terms, namespaces, incarnations, and the fencing class that follows from them.
//! Absent: access to the page, which is in `Slot`.

use super::facts;

/// Counts ends that took longer than K, and rehearsals since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overrun {
    /// Number since the boot; at least 1.
    pub times: u8,
    /// Rehearsals in a row that were in time since the last overrun.
    pub rehearsed: u8,
}

impl Overrun {
    /// Number of rehearsals in a row that make up for the overruns. It doubles with each overrun: one late end under
    /// a moment's load proves little, repeated ones prove a slow machine.
    pub fn needed(self) -> u8 {
        const FIRST: u8 = 3;
        const DOUBLED_AT_MOST: u8 = 5;
        FIRST << self.times.saturating_sub(1).min(DOUBLED_AT_MOST)
    }

    pub(super) fn read(facts: u64) -> Option<Overrun> {
        let byte = |from: u32| (facts >> from) as u8;
        let found = Overrun { times: byte(facts::OVERRUNS), rehearsed: byte(facts::REHEARSED) };
        (facts & facts::WAS_OVERDUE != 0).then_some(found)
    }
}

/// Why an incarnation was latched. The numbers are in the slot and in the record on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatchReason {
    /// The deadline passed.
    Deadline = 1,
    /// The agent asked for it: the node leaves or registers again.
    Agent = 2,
    /// The guard started and found no valid deadline.
    NoDeadline = 3,
}

impl LatchReason {
    pub fn from_number(number: u64) -> Option<LatchReason> {
        match number {
            1 => Some(LatchReason::Deadline),
            2 => Some(LatchReason::Agent),
            3 => Some(LatchReason::NoDeadline),
            _ => None,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            LatchReason::Deadline => "deadline",
            LatchReason::Agent => "agent",
            LatchReason::NoDeadline => "no-deadline",
        }
    }
}

/// The lease terms that the guard enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// L: deadlines further away than this are cut.
    pub lease_ms: u32,
    /// K: time from the deadline until no task can run.
    pub kill_ms: u32,
}

impl Terms {
    pub(super) fn pack(self) -> u64 {
        u64::from(self.lease_ms) << 32 | u64::from(self.kill_ms)
    }

    pub(super) fn unpack(word: u64) -> Terms {
        Terms { lease_ms: (word >> 32) as u32, kill_ms: word as u32 }
    }
}

/// State of the namespace of one policy of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceState {
    /// Not requested, or requested and not yet made.
    None = 0,
    /// The starter listens.
    Ready = 1,
    /// It could not be made. The guard's log says why.
    Failed = 2,
    /// Its init ended, and everything inside with it. The agent has to ask for a new one.
    Lost = 3,
}

impl NamespaceState {
    pub(super) fn from_number(number: u64) -> NamespaceState {
        match number {
            1 => NamespaceState::Ready,
            2 => NamespaceState::Failed,
            3 => NamespaceState::Lost,
            _ => NamespaceState::None,
        }
    }
}

/// State of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationState {
    pub incarnation: u64,
    /// Boot time in ns; 0 before the first lease.
    pub deadline_ns: u64,
    /// Set for ever: it never sends a heartbeat again and starts nothing.
    pub latched: Option<LatchReason>,
    /// The latch is on disk. Nobody may be told before that.
    pub latch_recorded: bool,
    /// Boot time in ns at which nothing of policy `stop` was left.
    pub dead_at_ns: Option<u64>,
    /// The record that everything of policy `stop` has ended is on disk. This is the proof that may leave the node.
    pub ended: bool,
    /// Boot time in ns at which K was over and something still lived.
    pub overdue_at_ns: Option<u64>,
    /// One for each policy.
    pub namespace: [NamespaceState; 2],
    /// Pids as the guard sees them, by policy; 0 where there is none.
    pub init_pid: [i32; 2],
}

/// Everything that the slot shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotState {
    pub guard_pid: i32,
    /// Boot time in ns of the guard's last tick; at most 20 ms old while it runs.
    pub guard_tick_ns: u64,
    /// The longest delay with which the guard ever woke, in ns. Above μ the node's promise of K is in doubt.
    pub lateness_ns: u64,
    pub guard_starts: u64,
    pub agent_pid: i32,
    pub agent_tick_ns: u64,
    pub facts: u64,
    pub terms: Terms,
    /// At most eight, in no order.
    pub incarnations: Vec<IncarnationState>,
}

/// Fencing class that the guard alone supports, F0 or F1, with the reason in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingClass {
    /// True for F1. False for F0: time alone proves nothing.
    pub enforced: bool,
    pub reason: String,
}

impl SlotState {
    /// Whether a guard sees by itself what is left of workloads, also of those that an earlier guard had to end.
    pub fn sees_what_is_left(&self) -> bool {
        self.facts & facts::CGROUP_KILL != 0
    }

    /// Works out the class. F1 needs pid namespaces, and ends that are done within K. After one that was not,
    /// `Overrun::needed` rehearsals in a row must be in time.
    pub fn fencing_class(&self) -> FencingClass {
        let has = |bit| self.facts & bit != 0;
        let overrun = Overrun::read(self.facts);
        let enforced = has(facts::PID_NAMESPACE) && overrun.is_none();
        let mut reason = if let Some(overrun) = overrun {
            let Overrun { rehearsed, .. } = overrun;
            format!(
                "killing containers took longer than K and a reboot is not allowed; {rehearsed} of {} rehearsals in a \
                 row were in time",
                overrun.needed()
            )
        } else if has(facts::USER_NAMESPACE) {
            "workloads run in a pid namespace (user namespace) that ends with the guard".to_owned()
        } else if has(facts::PID_NAMESPACE) {
            "workloads run in a pid namespace that ends with the guard".to_owned()
        } else {
            "no pid namespace: nothing stops the workloads if agent and guard are killed together".to_owned()
        };
        reason.push_str(if has(facts::CGROUP_KILL) { "; cgroup.kill works" } else { "; no cgroup.kill" });
        reason.push_str(match (has(facts::REBOOT_ALLOWED), has(facts::WATCHDOG)) {
            (true, _) => "; the machine reboots if a kill hangs",
            (false, true) => "; a hardware watchdog resets the machine if a kill hangs",
            (false, false) => "; a kill that hangs is only reported",
        });
        match (self.facts >> facts::OVERRUNS) as u8 {
            0 => {}
            times if enforced => reason.push_str(&format!("; class lost and regained {times}× since boot")),
            _ => {}
        }
        FencingClass { enforced, reason }
    }
}
