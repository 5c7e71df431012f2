//! The part of a container that the state hash takes as one item.

use crate::model::container::Container;
use crate::model::digest::{StableHash, Stream, added};

/// A container without spec and annotations. Taken apart field by field, so that a new field cannot be forgotten.
pub(super) struct ContainerHashFields<'a>(pub &'a Container);

impl StableHash for ContainerHashFields<'_> {
    fn feed(&self, stream: &mut Stream) {
        let Container {
            id,
            spec: _,
            begun_as,
            annotations: _,
            desired,
            placement,
            epoch,
            home,
            restarts,
            start_failures,
            displacements,
            decision,
            created,
            addresses,
            failure_history,
            snapshots,
            job,
            hardware,
            revised,
            node_history,
            oom_kills,
            deleted_by,
            last_migration,
            checks_hold,
            volume,
            former_templates,
        } = self.0;
        (id, desired, placement, epoch, home, restarts, start_failures, displacements, decision, created).feed(stream);
        added(25, addresses, stream);
        added(40, snapshots, stream);
        added(41, job, stream);
        added(42, hardware, stream);
        added(43, revised, stream);
        added(44, node_history, stream);
        added(45, oom_kills, stream);
        added(46, deleted_by, stream);
        added(47, last_migration, stream);
        added(48, checks_hold, stream);
        added(49, volume, stream);
        added(50, former_templates, stream);
        // Containers without it keep the hash of older snapshots.
        if let Some(failure_history) = failure_history {
            failure_history.feed(stream);
        }
        // Added later: states without it keep their hash.
        if let Some(begun_as) = begun_as {
            begun_as.feed(stream);
        }
    }
}
