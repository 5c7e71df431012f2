//! Work that only the leader does beside the replica, because it needs the agents or takes long.

pub(crate) mod usage_sampling;
pub(crate) mod templates;
pub(crate) mod backups;
pub(crate) mod files;
pub(crate) mod dhcp;
pub(crate) mod catch_up;
