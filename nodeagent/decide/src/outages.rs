//! Handles storages that do not answer. Health probes of their containers do not count. Such a container cannot be
//! stopped, because its tasks wait in the kernel. If the storage refuses late writes, the container is killed and
//! *abandoned*: the agent does not wait for its tasks, so that it can start elsewhere *(d4)*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::{Source, WantedDisk, WantedSpec};
use cluster::{LateWrites, Moment, Name, Span};

use crate::actual::{Key, Phase};
use crate::agent::Agent;
use crate::interface::Effect;

/// Interval of orders to abandon what does not stop.
const ABANDON_EVERY: Span = Span::millis(500);

#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// The storages whose check is overdue. That is known long before they count as lost.
    pub stalled: BTreeSet<Name>,
    /// The storages that are lost here and refuse late writes.
    lost: BTreeSet<Name>,
    /// The storages with a mirror whose writes are frozen until the log lets them resume. The node may need a new
    /// incarnation before it can request that.
    pub frozen: BTreeSet<Name>,
    /// The epochs whose mirror hangs for good while its storage answers, each with that storage.
    pub hung: BTreeMap<Key, Name>,
    /// The value of `Watch::takeovers_fence` in the newest desired set: a node that takes over an image fences it.
    pub takeovers_fence: bool,
    /// When to order `Effect::Abandon` again, while anything is to be abandoned.
    next_abandon: Option<Moment>,
}

impl Outages {
    /// Takes from the node's report the storages that are lost and refuse late writes.
    pub fn note(&mut self, report: &cluster::NodeReport) {
        self.lost.clear();
        for (name, storage) in report.storages.iter() {
            if !storage.is_usable() && storage.late_writes == LateWrites::Refused {
                self.lost.insert(name.clone());
            }
        }
    }

    /// Whether the container or one of its disks is on a storage that stalls.
    pub fn stalls(&self, spec: &WantedSpec) -> bool {
        let mut disk_storages = spec.disks.iter().filter_map(|disk| storage_of(disk));
        disk_storages.any(|storage| self.is_stalling(storage)) || self.is_stalling(&spec.storage.name)
    }

    fn is_stalling(&self, storage: &Name) -> bool {
        self.stalled.contains(storage) || self.frozen.contains(storage)
    }

    /// Whether the storage of the container is lost here, and refuses late writes.
    pub fn has_lost_storage_of(&self, spec: &WantedSpec) -> bool {
        self.lost.contains(&spec.storage.name)
    }

    /// Whether the disk's storage is lost and the disk's next holder will fence this node. The disk then cannot be
    /// unmounted, but it is safe to leave it mounted.
    pub fn has_lost(&self, disk: &WantedDisk) -> bool {
        self.takeovers_fence && storage_of(disk).is_some_and(|storage| self.lost.contains(storage))
    }

    pub fn next_abandon(&self) -> Option<Moment> {
        self.next_abandon
    }

    /// Returns the storages on which the stop of this epoch may hang.
    fn blocking_storages(&self, key: Key) -> BTreeSet<Name> {
        let mut storages = self.lost.clone();
        storages.extend(self.frozen.iter().cloned());
        if let Some(storage) = self.hung.get(&key) {
            storages.insert(storage.clone());
        }
        storages
    }
}

/// Returns the storage that holds the image of a shared disk, or `None` if the disk is a device.
fn storage_of(disk: &WantedDisk) -> Option<&Name> {
    match &disk.source {
        Source::Image { storage, .. } => Some(&storage.name),
        Source::Device { .. } => None,
    }
}

impl Agent {
    /// During an outage, orders the driver to abandon the containers that are being stopped. The driver knows what each
    /// has mounted, and ignores the order for those that do not use an affected storage.
    pub(crate) fn abandon_hung_stops(&mut self, now: Moment) {
        let outages = &mut self.outages;
        let has_outage = !outages.lost.is_empty() || !outages.frozen.is_empty() || !outages.hung.is_empty();
        // An abandoned container may still write when its storage returns. That is safe only if the node that takes it
        // over makes the storage refuse those writes *(d4)*.
        if !has_outage || !outages.takeovers_fence {
            outages.next_abandon = None;
            return;
        }
        if outages.next_abandon.is_some_and(|due| now < due) {
            return;
        }

        let stopping = self.actual.keys_where(|_, work| matches!(work.phase, Phase::Stopping { .. }));
        outages.next_abandon = if stopping.is_empty() { None } else { Some(now + ABANDON_EVERY) };
        for key in stopping {
            let lost = outages.blocking_storages(key);
            if !lost.is_empty() {
                let (container, epoch) = key;
                self.out.push(Effect::Abandon { container, epoch, lost: Arc::new(lost) });
            }
        }
    }
}
