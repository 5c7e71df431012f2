//! Everything that a node must know about the shared disks of one container.

use std::sync::Arc;

use crate::agent::{JobOrder, MountOrder, Source, WantedDisk, WatchedDevice};
use crate::model::backup::Work;
use crate::model::container::Container;
use crate::model::disk::{Backing, Disk, DiskMode, DiskOperation, DiskUse};
use crate::model::names::Names as _;
use crate::state::{Claim, State};

pub(crate) fn watched_devices(state: &State) -> Vec<WatchedDevice> {
    let watched = |disk: &Arc<Disk>| {
        let Backing::Device { path } = &disk.spec.backing else { return None };
        let reserves = disk.spec.mode == DiskMode::OneWriter;
        Some(WatchedDevice { disk: disk.name.clone(), path: Arc::clone(path), reserves })
    };
    state.disks().filter_map(watched).collect()
}

/// Returns the disks of `container` for a node with that claim; `None` if one of them is no longer registered.
pub(crate) fn wanted_disks(state: &State, container: &Container, claim: Claim) -> Option<Arc<[Arc<WantedDisk>]>> {
    let wanted = |part: &DiskUse| {
        let disk = state.disk(&part.disk)?;
        let source = match &disk.spec.backing {
            Backing::Image { storage, bytes } => {
                Source::Image { storage: state.storage(storage)?.clone(), bytes: *bytes }
            }
            Backing::Device { path } => Source::Device { path: Arc::clone(path) },
        };
        let (id, part, mode) = (disk.id, part.clone(), disk.spec.mode);
        let mut wanted = WantedDisk { id, part, source, mode, mount: None, holder: None, job: None };
        if claim == Claim::Owner {
            wanted.mount = disk.reservations.get(&container.id).map(|held| MountOrder {
                number: held.number,
                confirmed: disk.confirmed,
                is_blank: disk.is_blank,
                release: held.release.as_ref().map(|release| (release.urgency, release.reason.to_string().into())),
            });
            let other = disk.writer().filter(|(holder, _)| *holder != container.id);
            wanted.holder = other.map(|(holder, held)| (state.container_name(holder).into(), held.number));
            wanted.job = job_order(state, disk, container);
        }
        Some(Arc::new(wanted))
    };
    claim.spec(container).disks.iter().filter(|_| container.job.is_none()).map(wanted).collect()
}

fn job_order(state: &State, disk: &Disk, container: &Container) -> Option<JobOrder> {
    let job = disk.job.as_ref().filter(|job| job.container == container.id)?;
    let snapshot = disk.snapshot(&job.snapshot).map_or(job.number, |snapshot| snapshot.number);
    let mut keep: Vec<u64> = disk.snapshots.iter().map(|it| it.number).filter(|number| *number != snapshot).collect();
    keep.extend(state.backups().runs.values().filter_map(|run| match &run.work {
        Work::FillDisk(fill) if fill.disk == disk.name => Some(fill.snapshot),
        _ => None,
    }));
    keep.extend((job.operation != DiskOperation::RemoveSnapshot).then_some(snapshot));
    Some(JobOrder { number: job.number, operation: job.operation, snapshot, is_held: disk.writer().is_some(), keep })
}
