//! The deterministic simulator: the real deciding code and the real record format, in a world where everything may
//! break. A run is a function of its plan: it uses no threads, clocks, hash maps or files.
//!
//! Suggested reading order:
//! - `actions` describes what is done to a cluster; `swarm`, `operator_schedule`, `episodes`, `operations` and `specs`
//!   draw that from a seed;
//! - `clock`, `table`, `net`, `disk`, `host`, `log_mirror` and `snapshot_bodies` are the parts of the world;
//! - `events`, `queue` and `world` deliver everything in the order of time;
//! - `setup`, `members`, `replica_effects`, `agents`, `guards`, `kernel`, `moves`, `sessions`, `stray_messages`, `recovery`, `clients`,
//!   `programs`, `site`, `loops`, `operator` and `inject` define the behaviour of each part;
//! - `checks`, `rules` and `harm` are the oracles, `histories` records what clients saw for `crate::history`, and `coverage`
//!   counts transitions; `excuses` limits how often an oracle looks away;
//! - `run` runs one seed, `shrink` and `regression` turn a failure into a short file, and `tally` runs many hours in
//!   pieces;
//! - `false_fencing` measures mistakes on busy machines, and `script` runs stories;
//! - `mirrors` and `san` are small worlds of their own over a `single_log`, for a mirrored volume and for a LUN.

pub mod random;
pub mod clock;
pub mod table;
pub mod net;
pub mod disk;
pub mod actions;
mod swarm;
mod operator_schedule;
mod os_shutdown;
mod pauses;
mod episodes;
mod operations;
pub mod specs;
mod action_text;
mod granted_lease;
mod claims;
mod images;
pub mod checks;
pub mod excuses;
pub mod coverage;
pub mod rules;
mod harm;
mod availability;
pub mod transcript;
mod log_mirror;
mod snapshot_bodies;
pub mod host;
pub mod events;
mod queue;
mod timer;
pub mod world;
mod setup;
mod members;
mod replica_effects;
mod agents;
mod guards;
mod kernel;
mod jobs;
pub mod programs;
pub mod externals;
mod loops;
pub mod moves;
mod drains_and_groups;
pub mod disks;
pub mod services;
mod sessions;
mod stray_messages;
mod recovery;
mod clients;
mod operator;
mod histories;
mod inject;
mod power_switch;
pub mod run;
pub mod shrink;
pub mod tally;
pub mod false_fencing;
pub mod single_log;
pub mod mirrors;
pub mod san;
pub mod regression;
pub mod mutants;
pub mod script;
