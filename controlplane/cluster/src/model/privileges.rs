//! The rights of a container's root. See docs/guides/system-containers.md.

use serde::{Deserialize, Serialize};

use super::container::ContainerSpec;
use crate::model::digest::StableHash;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Privileges {
    /// The few capabilities that ordinary services need. Containers of earlier versions have these.
    #[default]
    Program,
    /// Users of its own, and nearly all capabilities among them.
    System,
}

impl ContainerSpec {
    /// Whether it runs in a user namespace.
    pub fn has_own_users(&self) -> bool {
        self.user_namespace || self.privileges == Privileges::System
    }
}
