//! The state of a cluster and every rule by which it changes.
//!
//! A command asks for a change, an event records one, and a decision gives its reason. Only `apply` changes the state.
//! Everything here is a value: it gives the same result on every member and reads no clock, disk or network.
//! This crate keeps the first promise of the cluster: a container is assigned to at most one node, and an assignment
//! ends only by a closed epoch or by a receipt that covers it. `invariants::check` proves that after every step of every
//! test.
//!
//! The modules are layers, and each uses only those declared before it. See docs/internals/architecture.md.

pub mod level;
pub mod model;
pub mod event;
pub mod command;
pub mod agent;
pub mod state;
pub mod query;
pub mod apply;
pub mod planner;
pub mod leader;
pub mod invariants;
#[cfg(test)]
mod test_cluster;

pub use apply::{apply, apply_membership};
pub use command::{Applied, Outcome, Rejected};
pub use command::{Brought, ChangeOfSpec, Command, Entry, IntentOrder, Registration, Report, Reported, SettingsChange};
pub use event::{Event, ExternalsEvent, SiteEvent};
pub use model::access::*;
pub use model::alarm::*;
pub use model::backup::*;
pub use model::catalogue_and_folders::*;
pub use model::container::*;
pub use model::decision::*;
pub use model::dhcp::*;
pub use model::digest::StateHash;
pub use model::disk::*;
pub use model::failback::Failback;
pub use model::failures::*;
pub use model::fence::*;
pub use model::group::*;
pub use model::health::*;
pub use model::ids::*;
pub use model::inventory::*;
pub use model::job::*;
pub use model::lease::*;
pub use model::link_options::*;
pub use model::live::*;
pub use model::machine::*;
pub use model::member::*;
pub use model::mirror::*;
pub use model::mirror_disk::*;
pub use model::mirror_work::*;
pub use model::names::{Names, Tell};
pub use model::network::*;
pub use model::node::*;
pub use model::node_history::*;
pub use model::notification::*;
pub use model::oidc::*;
pub use model::planned_work::*;
pub use model::port::*;
pub use model::privileges::*;
pub use model::reason::{Reason, StoredReason};
pub use model::rebalancing::*;
pub use model::rejection::Rejection;
pub use model::repairs::*;
pub use model::replaced::*;
pub use model::report::*;
pub use model::resources::Resources;
pub use model::san::*;
pub use model::score::Score;
pub use model::service::*;
pub use model::settings::*;
pub use model::shutdown::*;
pub use model::site::*;
pub use model::start_condition::After;
pub use model::storage::*;
pub use model::template::*;
pub use model::time::*;
pub use model::tunnel::*;
pub use model::update::*;
pub use model::volume::{VolumeAccess, VolumeState};
pub use state::{Bootstrap, Brake, Claim, PersistentState, State};
