//! A control-plane member as a process: threads, disk, network and API around the core in `replica`.
//!
//! `store` is the data folder. `runtime` holds the threads that carry out what the replica orders, and `member` is a running
//! one. A call comes in through `http`, passes `rpc`, and is answered by a handler in `api`. `agents` holds the sessions
//! of agents, and `leader` the tasks that only the leader runs. `server` puts all of them together, and `recovery` begins
//! a new generation of a cluster while no member runs.
//!
//! The state and its rules are in `cluster`, and what a member does when is in `replica`.

pub mod clock;
pub mod secret;
mod acting;
pub mod encryption;
pub mod store;
pub mod events;
pub mod runtime;
mod stderr;
mod event_log;
mod private_file;
pub mod identity_file;
mod long_tasks;
pub mod agent_sessions;
pub mod usage_history;
mod hindrances;
mod run_progress;
pub mod member;
mod ca_sync;
pub mod rpc;
pub mod agents;
mod alarms;
mod notify;
mod leader;
mod loops;
mod api;
pub mod http;
pub mod config;
pub mod telemetry;
pub mod server;
pub mod recovery;
pub mod cli;
