//! Looks for the devices of shared disks.
//! Out: for each disk, why this node cannot use its device.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::Name;
use cluster::agent::{Watch, WatchedDevice};
use tokio::sync::watch;

use super::{Findings, MissingSince};
use crate::storage::DeviceError;
use crate::storage::block::device;

/// Interval of looks. They ask only the kernel, once a device has answered.
const EVERY: Duration = Duration::from_secs(2);

pub async fn monitor(mut watch: watch::Receiver<Arc<Watch>>, findings: Findings) {
    let (mut proven, mut doubts) = (BTreeSet::new(), BTreeMap::<Name, MissingSince>::new());
    loop {
        let watched = watch.borrow_and_update().clone();
        // A device that hangs blocks this thread and nothing else.
        let look = tokio::task::spawn_blocking(move || (look(&watched.devices, &mut proven), proven));
        let Ok((faults, now_proven)) = look.await else { return };
        proven = now_proven;
        let is_idle = faults.is_empty();
        doubts.retain(|disk, _| faults.contains_key(disk));
        findings.note(|report| {
            let certain = faults.into_iter().filter_map(|(disk, fault)| {
                let is_certain = doubts.entry(disk.clone()).or_default().is_over(fault.is_empty(), EVERY);
                let said = if is_certain { fault } else { report.devices.get(&disk)?.clone() };
                Some((disk, said))
            });
            report.devices = Arc::new(certain.collect());
        });
        tokio::select! {
            changed = watch.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(EVERY), if !is_idle => {}
        }
    }
}

/// `proven` has the numbers of the devices that are known to have reservations.
fn look(devices: &[WatchedDevice], proven: &mut BTreeSet<u64>) -> BTreeMap<Name, Arc<str>> {
    let before = std::mem::take(proven);
    let mut check = |watched: &WatchedDevice| {
        let path = Path::new(&*watched.path);
        let number = device::number_of(path)?;
        if watched.reserves {
            if !before.contains(&number) {
                device::can_reserve(path)?;
            }
            proven.insert(number);
        }
        Ok::<(), DeviceError>(())
    };
    devices
        .iter()
        .map(|watched| {
            (watched.disk.clone(), check(watched).err().map(|error| crate::chain(&error)).unwrap_or_default().into())
        })
        .collect()
}
