//! Holds back the first report of an agent that continues an incarnation until everything has been checked once. The
//! cluster keeps the report of the agent before it meanwhile. It would take each missing finding for a "no": it would
//! restart containers instead of migrating them live, and refuse the node for folders, disks and mirrors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::agent::Watch;
use cluster::{Incarnation, NodeReport};

use crate::containers::Containers;

/// Longest wait for checks that take moments, and longest delay of the news of a lost storage or network.
const SHORT_WAIT: Duration = Duration::from_secs(10);
/// Longest wait for the proof of CRIU and the first checks of storages.
const LONG_WAIT: Duration = Duration::from_secs(60);

pub struct FirstReport {
    containers: Arc<Containers>,
    incarnation: Incarnation,
    /// The newest list of what to check, and when the first one came.
    watch: Option<(Arc<Watch>, Instant)>,
}

impl FirstReport {
    /// Returns `None` if there is no incarnation to continue.
    pub fn hold(containers: &Arc<Containers>) -> Option<FirstReport> {
        Some(FirstReport { incarnation: containers.open_incarnation()?, containers: containers.clone(), watch: None })
    }

    pub fn watch(&mut self, watch: Arc<Watch>) {
        self.watch = Some((watch, self.watch.as_ref().map_or_else(Instant::now, |(_, since)| *since)));
    }

    pub fn is_due(&self, report: &NodeReport) -> bool {
        self.containers.open_incarnation() != Some(self.incarnation)
            || self.watch.as_ref().is_some_and(|(watch, since)| since.elapsed() >= wait(watch, report))
    }
}

/// Returns how long `report` may wait for the findings that it lacks.
fn wait(watch: &Watch, report: &NodeReport) -> Duration {
    let has_slow_checks = (report.live.works || !report.machine.checkpoint_fault.is_empty())
        && watch.storages.iter().all(|it| report.storages.contains_key(&it.name));
    let has_quick_checks = report.machine.total.memory_bytes != 0
        && report.storages.iter().all(|(name, it)| !it.is_usable() || report.templates.by_storage.contains_key(name))
        && watch.networks.iter().all(|it| report.networks.contains_key(&it.name))
        && watch.devices.iter().all(|it| report.devices.contains_key(&it.disk))
        && watch.folders.iter().all(|it| report.folders.contains_key(&it.name));
    let has_loss = !report.networks_lost.is_empty() || report.storages.values().any(|it| !it.is_usable());
    match (has_slow_checks, has_quick_checks) {
        (true, true) => Duration::ZERO,
        (false, _) if !has_loss => LONG_WAIT,
        _ => SHORT_WAIT,
    }
}

#[cfg(test)]
mod tests {
    use cluster::agent::WatchedDevice;
    use cluster::{Name, Revision, Storage, StorageFinding, StorageKind};

    use super::*;

    #[test]
    fn report_waits_for_each_missing_finding_and_briefly_if_it_has_a_loss() {
        let name = Name::new("data").expect("a good name");
        let (mut watch, mut report) = (Watch::default(), NodeReport::default());
        assert_eq!(wait(&watch, &report), LONG_WAIT, "CRIU");
        Arc::make_mut(&mut report.live).works = true;
        assert_eq!(wait(&watch, &report), SHORT_WAIT, "the machine");
        Arc::make_mut(&mut report.machine).total.memory_bytes = 1;
        assert_eq!(wait(&watch, &report), Duration::ZERO);

        watch.devices.push(WatchedDevice { disk: name.clone(), path: "/dev/sdb".into(), reserves: false });
        assert_eq!(wait(&watch, &report), SHORT_WAIT, "the device");
        report.devices = Arc::new([(name.clone(), "".into())].into());

        let kind = StorageKind::Directory { path: "/srv".into() };
        watch.storages.push(Arc::new(Storage::new(name.clone(), kind, Revision(2))));
        assert_eq!(wait(&watch, &report), LONG_WAIT, "the storage");
        report.storages = Arc::new([(name.clone(), StorageFinding::default())].into());
        assert_eq!(wait(&watch, &report), SHORT_WAIT, "its templates");
        report.storages = Arc::new([(name, StorageFinding { fault: "gone".into(), ..Default::default() })].into());
        assert_eq!(wait(&watch, &report), Duration::ZERO);
        report.live = Arc::default();
        assert_eq!(wait(&watch, &report), SHORT_WAIT, "a loss does not wait long for CRIU");
    }
}
