//! Building blocks of the tests that cover the whole system:
//! - `sim`: the simulator and its stories;
//! - `processes`: real programs that are started and killed, and an independent HTTP client;
//! - `lab`: the same on separate hosts, with real containers;
//! - `vm_lab`: the same on separate kernels, with a real NFS server;
//! - `nemesis`: the lab under random faults;
//! - `history`: the judge of what clients saw, used by all of them;
//! - `outside_judge`: compares `status` with the outages that clients saw;
//! - `backup_histories`: seeded lives of containers and disks, with what a restore must bring back;
//! - `figures`: the measurements of `docs/reference/performance.md`.

pub mod backup_histories;
#[cfg(feature = "live")]
pub mod figures;
pub mod history;
pub mod outside_judge;
// The build with planted bugs is for the simulator alone.
#[cfg(not(quorate_mutants))]
pub mod lab;
#[cfg(not(quorate_mutants))]
pub mod nemesis;
#[cfg(not(quorate_mutants))]
pub mod processes;
pub mod sim;
#[cfg(not(quorate_mutants))]
pub mod vm_lab;
