//! Checks the fields of a container whose limits depend on its privileges.

use super::{area, invalid};
use crate::apply::Rejected;
use crate::model::container::ContainerSpec;
use crate::model::privileges::Privileges;
use crate::model::storage::StorageKind;
use crate::state::State;

pub(super) fn check(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    if spec.fuse && spec.privileges != Privileges::System {
        return Err(invalid("fuse", "needs privileges system: a program may mount nothing"));
    }
    disk(state, spec)
}

fn disk(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "disk_bytes";
    if spec.disk_bytes == 0 {
        return Ok(());
    }
    let kind = state.storage(&spec.storage).map(|storage| &storage.kind);
    // A system gets an image on other storages too, where their file system cannot hold its files.
    let kind = kind.filter(|_| spec.privileges == Privileges::Program);
    if let Some(kind) = kind.filter(|kind| !matches!(kind, StorageKind::Loop { .. })) {
        let problem =
            format!("storage {} is of kind {}, which gives areas no size; loop does", spec.storage, kind.word());
        return Err(invalid(FIELD, problem));
    }
    area(FIELD, spec.disk_bytes)
}
