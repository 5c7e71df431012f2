//! The node agent: the shell around the core, `decide`. Facts come in from `link`, `session`, `guarding`, `work`,
//! `host_checks` and the clock. The core decides, and `agent` carries out its effects in order. Begin to read there.
//!
//! `containers` and `tasks` do that with the drivers: `runtime`, `migration`, `storage`, `network` and `host`. Each module
//! uses only those below it in this list.
#![cfg_attr(not(test), deny(clippy::print_stderr, reason = "`eprintln!` panics if the log is full; use `guard::say!`"))]

pub mod cli;
pub mod agent;
mod session;
pub mod control;
pub mod tasks;
mod host_checks;
pub mod containers;
pub mod work;
mod workers;
pub mod link;
pub mod journal;
pub mod guarding;
pub mod config;
pub mod identity;
pub mod runtime;
pub mod migration;
pub mod storage;
pub mod network;
pub mod host;
#[cfg(test)]
#[path = "../../tests/src/processes/not_run.rs"]
mod not_run;

pub use proto::chain;
