//! Handles storages that do not answer. Health probes of their containers do not count. A container that is
//! to stop cannot end, because its tasks wait in the kernel; where the storage refuses late writes, it is killed and
//! abandoned, so that it can start elsewhere *(d4)*.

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
    /// The storages with a mirror whose writes wait for the log. Only a new incarnation may be able to ask it.
    pub frozen: BTreeSet<Name>,
    /// The epochs whose mirror hangs for good while its storage answers, each with that storage.
    pub hung: BTreeMap<Key, Name>,
    /// As in the newest `Watch`.
    pub takeovers_fence: bool,
    /// Time of the next orders, while anything is to be abandoned.
    due: Option<Moment>,
}

impl Outages {
    pub fn note(&mut self, report: &cluster::NodeReport) {
        let lost = report.storages.iter().filter(|(_, it)| !it.is_usable() && it.late_writes == LateWrites::Refused);
        self.lost = lost.map(|(storage, _)| storage.clone()).collect();
    }

    /// Whether the container or one of its disks is on a storage that stalls.
    pub fn stalls(&self, spec: &WantedSpec) -> bool {
        let of_disks = spec.disks.iter().filter_map(|disk| storage_of(disk));
        of_disks
            .chain([&spec.storage.name])
            .any(|storage| self.stalled.contains(storage) || self.frozen.contains(storage))
    }

    /// Whether the storage of the container is lost here, and refuses late writes.
    pub fn hangs(&self, spec: &WantedSpec) -> bool {
        self.lost.contains(&spec.storage.name)
    }

    /// Whether the disk cannot be unmounted now, and need not be.
    pub fn has_lost(&self, disk: &WantedDisk) -> bool {
        self.takeovers_fence && storage_of(disk).is_some_and(|storage| self.lost.contains(storage))
    }

    pub fn next(&self) -> Option<Moment> {
        self.due
    }
}

fn storage_of(disk: &WantedDisk) -> Option<&Name> {
    match &disk.source {
        Source::Image { storage, .. } => Some(&storage.name),
        Source::Device { .. } => None,
    }
}

impl Agent {
    /// Offers every container that is being stopped to the driver, which knows what each has mounted.
    pub(crate) fn abandon(&mut self, now: Moment) {
        let Outages { lost, frozen, hung, takeovers_fence, due, .. } = &mut self.outages;
        if lost.is_empty() && frozen.is_empty() && hung.is_empty() || !*takeovers_fence {
            *due = None;
        } else if due.is_none_or(|due| due <= now) {
            let stopping = self.actual.keys_where(|_, work| matches!(work.phase, Phase::Stopping { .. }));
            *due = (!stopping.is_empty()).then_some(now + ABANDON_EVERY);
            let order = |key @ (container, epoch): Key| {
                let lost: BTreeSet<Name> = lost.iter().chain(&*frozen).chain(hung.get(&key)).cloned().collect();
                (!lost.is_empty()).then(|| Effect::Abandon { container, epoch, lost: Arc::new(lost) })
            };
            self.out.extend(stopping.into_iter().filter_map(order));
        }
    }
}
