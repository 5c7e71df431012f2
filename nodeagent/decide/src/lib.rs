//! Decides what an agent does: which incarnation its node is, until when it may run containers, and which ones it runs.
//!
//! The crate does no I/O and is deterministic: `Agent::handle(now, Input) -> Vec<Effect>`. The `nodeagent` crate, or the
//! simulator, carries out the effects in order and reports facts back. Only the journal outlives an agent, and only the
//! guard's slot works without one.
//! The crate keeps two promises: nothing of an incarnation runs later than K (the time the guard needs to kill it) after the
//! end of a lease that a majority granted, and no epoch ever runs twice. Marks such as *(b9)* name the rules in
//! `docs/internals/design/leases.md`.

pub mod interface;
pub mod journal;
pub mod claims;
pub mod mirror;
pub mod extents;
pub mod gauges;
pub mod trims;
pub mod tunnel;
pub mod holders;
pub mod san;
pub mod fence;
pub mod lease;
pub mod guard_model;
pub mod desired;

mod actual;
mod reports;
mod incarnation;
mod registration;
mod adoption;
mod leaving;
mod terms;
mod fencing_class;
mod findings;
mod heartbeats;
mod handover;
mod departure;
mod health;
mod limits;
mod services;
mod disks;
mod outages;
mod pauses;
mod reconcile;
mod epochs;
mod leader_messages;
mod backoff;
mod agent;

pub use agent::Agent;
pub use backoff::Backoff;
pub use disks::{DiskHappened, DiskStep};
pub use guard_model::{GuardEffect, GuardInput, Guardian, STUCK_AFTER, Watched};
pub use interface::{Audience, Config, Effect, GuardReport, Happened, Input, PauseState, Shape, Workload};
pub use journal::{Begun, Closed, Journal, Life, OtherGeneration, Record};
pub use services::{Balanced, Balancing, Readiness};
