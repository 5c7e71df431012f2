//! The names of containers and shared disks, for the log only. Drivers know ids, and people know names.
//!
//! A name is never removed, because the last lines about a container come after the last order that names it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cluster::VolumeId;

/// By the id of the volume, which is that of its container or disk.
static NAMES: Mutex<BTreeMap<VolumeId, Box<str>>> = Mutex::new(BTreeMap::new());

pub fn learn(id: impl Into<VolumeId>, name: &str) {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner).insert(id.into(), name.into());
}

/// Returns the name, or the id if this agent has not heard one yet.
pub fn name_of(id: impl Into<VolumeId> + std::fmt::Display + Copy) -> String {
    let names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    names.get(&id.into()).map_or_else(|| id.to_string(), ToString::to_string)
}
