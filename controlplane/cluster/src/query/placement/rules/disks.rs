//! The node must see every shared disk of the container, and have no other member of a disk whose members are apart.

use std::sync::Arc;

use super::Case;
use crate::model::container::Container;
use crate::model::rejection::Rejection;
use crate::query::disks::{fault_on, loss_on};

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let (state, node) = (case.request.state(), case.node.id);
    let parts = case.container.spec.disks.iter().filter(|_| case.container.job.is_none());
    for disk in parts.filter_map(|part| state.disk(&part.disk)) {
        // The rule about copies judges those.
        let is_mirrored = disk.storage().is_some_and(|storage| state.mirror(disk.id.into(), storage).is_some());
        if let Some(fault) = if is_mirrored { loss_on(state, disk, node) } else { fault_on(state, disk, node) } {
            return Err(Rejection::DiskUnseen { disk: disk.name.clone(), fault });
        }
        let is_there = |other: &Arc<Container>| {
            other.id != case.container.id && other.job.is_none() && state.claim(node, other.id).is_some()
        };
        if !disk.spec.together && state.disk_members(&disk.name).any(is_there) {
            return Err(Rejection::DiskMemberThere { disk: disk.name.clone() });
        }
    }
    Ok(())
}
