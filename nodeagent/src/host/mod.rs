//! This machine as all drivers use it: clocks, files, programs, cgroups, user namespaces, and the guard with its starters.

pub mod error;
pub mod workload;
pub mod names;
pub mod clock;
pub mod files;
pub mod folders;
pub mod durable;
pub mod programs;
pub mod command;
pub mod mountinfo;
pub mod cgroups;
pub mod idmap;
pub mod guard_link;
pub mod starters;
pub mod exec;
pub mod console;
pub mod progress;
pub mod shutdown;
