//! Work that only the leader does beside the replica, because it needs the agents or takes long.

mod rounds;
pub(crate) mod voter_promotion;
pub(crate) mod idle_groups;
pub(crate) mod usage_sampling;
pub(crate) mod template_imports;
pub(crate) mod template_copies;
pub(crate) mod template_sync;
pub(crate) mod template_replication;
pub(crate) mod backups;
pub(crate) mod definitions;
pub(crate) mod files;
pub(crate) mod updates;
pub(crate) mod dhcp;
