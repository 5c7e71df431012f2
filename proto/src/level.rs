//! The feature level of this build. What each level brought, and what needs which, is in [`cluster::level`].

use cluster::Command;
use cluster::level::{FIRST, Level};

pub use cluster::command::reduced::{made_plain, of_report, plain, reduced};
pub use cluster::level::{
    ACCESS, BACKUPS, BALANCE, BUDGETS, CAPACITY, DEFAULTS, DRAINS, EXTERNALS, NETWORK_LOSS, PORTS_AND_USERS,
    PRIVILEGES, RECOVERY, SYSTEM, TEMPLATE_REPLICATION, TEMPLATES, UPDATES,
};

/// The highest level that this build reads, and says in its hellos. Raised with every change of what logs, snapshots or orders mean.
pub const FEATURE_LEVEL: u32 = cluster::level::NEWEST;

/// States hash alike since this level: a snapshot of an older one is not compared with its hash.
pub(crate) const HASHES: u32 = FIRST;

/// Returns the lowest level that can apply `entry`.
pub fn of_entry(entry: &cluster::Entry) -> u32 {
    let actor = if entry.actor.is_some() { ACCESS } else { FIRST };
    let request = if entry.request.is_some_and(|it| it.fingerprint != 0) { cluster::level::RULES } else { FIRST };
    of_command(&entry.command).max(actor).max(request)
}

/// Returns the lowest level that can apply `command`.
pub fn of_command(command: &Command) -> u32 {
    command.level()
}
