//! The threads of a member. They carry out what the replica orders and tell it what happened. Nothing here decides.
//!
//! `task` owns the replica on a thread of its own, and everybody else reaches it through `handle`. `disk` syncs,
//! `snapshots` encodes, `planning` runs the planner and `admission_check` checks the reserve for failures; each has its
//! own thread, so that none of them delays a heartbeat. `peers` holds the connections to other members, `fencing` runs
//! the programs that power off machines.

mod task;
mod handle;
mod agent_queue;
mod heartbeats;
mod disk;
mod snapshots;
mod planning;
mod admission_check;
mod peers;
mod new_addresses;
mod low_disks;
mod commit_notices;
mod suspects;
pub mod wire;
pub mod fencing;

pub use admission_check::CapacityHold;
pub use agent_queue::{QueueReceiver, agent_queue};
pub use disk::StoreMeter;
pub use handle::{Handle, OpenLink, View, applied};
pub use new_addresses::NewAddress;
pub use peers::{Credentials, FRAME_BYTES, HandshakeError, Hello, STREAM, identify};
pub use snapshots::Arrivals;
pub use task::{Ended, MemberSetup, Runtime};
