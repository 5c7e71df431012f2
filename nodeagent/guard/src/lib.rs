//! The guard of a node: ends or freezes the workloads when the lease is over, whatever became of the agent.
//! In: a deadline that the agent moves in shared memory. Out: dead namespaces, and a record on disk that says so.
//! Reading order: `slot` (what agent and guard share), `switch` (the loop that watches deadlines), `init` (the
//! process that workloads are born from), `starter` (how the agent speaks to it). `console` and `relay` are other
//! processes that outlive the agent.
//! Absent: async code, threads, allocation once the loop runs, decisions about leases.
#![deny(clippy::print_stderr, reason = "`eprintln!` panics if the log is full; use `say!`")]

pub mod cgroup;
mod config;
pub mod console;
pub mod containment;
pub mod fuse;
pub mod hypervisor;
mod init;
pub mod network;
pub mod nfs;
pub mod record;
pub mod relay;
pub mod selftest;
pub mod slot;
pub mod starter;
mod switch;
mod sys;
mod watchdog;
pub mod wire;

pub use config::{CgroupChoice, Config, GuardError, NamespaceChoice};
pub use slot::{FencingClass, IncarnationState, NamespaceState, PauseState, Slot, SlotError, SlotState, Terms};
pub use switch::run_guard;
pub use sys::{become_realtime, boottime_ns};

/// Prints a line to the standard error, or drops it if the log is full. `eprintln!` would panic then, and the death of
/// a guard kills its workloads.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($words)*)));
    }};
}

/// Fate of a workload when the lease of its node ends. The numbers travel in the slot and on the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Policy {
    /// Ends with the lease. If the guard dies, the kernel ends it.
    Stop = 0,
    /// Runs on. Only an outside fence or an operator's confirmation lets the cluster move it.
    Keep = 1,
    /// Frozen when the lease ends, until a later incarnation may run it. If the guard dies, the kernel ends it.
    Pause = 2,
}

impl Policy {
    pub const ALL: [Policy; 3] = [Policy::Stop, Policy::Keep, Policy::Pause];
    /// The policies that have a namespace in each incarnation. All incarnations share that of `Pause`.
    pub const PER_INCARNATION: [Policy; 2] = [Policy::Stop, Policy::Keep];

    /// The word used in paths and on the wire.
    pub fn word(self) -> &'static str {
        match self {
            Policy::Stop => "stop",
            Policy::Keep => "keep",
            Policy::Pause => "pause",
        }
    }

    pub(crate) fn from_number(number: u8) -> Option<Policy> {
        Policy::ALL.into_iter().find(|policy| *policy as u8 == number)
    }
}
