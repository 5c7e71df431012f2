//! The thread that looks at DRBD and at the orders, begins the next step of each copy, and reports what it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::agent::MirrorOrder;
use cluster::{ContainerId, CopyUsage, Epoch, MirrorFinding, Name};
use decide::Input;
use decide::mirror::Device;

use super::super::size_of;
use super::local_copy::{self, LocalCopy};
use super::steps::{self, Look};
use super::{Host, Id, Mirrors, Shared, copy_directory, drbd, mount_key, proc_drbd};
use crate::host::starters;
use crate::storage::driver::Storages;

/// Interval at which DRBD's state is read. When a link breaks, the freeze of writes is noticed up to this much later.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Interval at which the copies are judged while neither DRBD's states nor the orders change.
const UNCHANGED_EVERY: Duration = Duration::from_millis(500);
/// Interval at which reports are repeated.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the thread of a node without mirrors checks whether the agent has ended.
const UNUSED_EVERY: Duration = Duration::from_secs(30);
/// Writes that are frozen for longer than this are assumed to wait for the log, which this node cannot reach.
const LONG_FROZEN: Duration = Duration::from_secs(2);
/// A device counts as hung when it has not answered for this long. Time spent waiting for the log does not count.
const HANGS_AFTER: Duration = Duration::from_secs(30);

impl Mirrors {
    /// Runs the monitor's loop until `report` returns false. Needs a thread of its own.
    pub fn monitor(&self, storages: &Storages, host: &Arc<dyn Host>, report: impl Fn(Input) -> bool) {
        let adopted = local_copy::adopt_all(storages);
        self.lock().copies = adopted;

        let mut own_address = OwnAddress::default();
        let mut last_findings = Vec::new();
        let mut report_at = Instant::now();
        let mut last_drbd_state = String::new();
        let mut looked_at = Instant::now();
        loop {
            let pause = self.pause_before_look(&last_drbd_state);
            self.wait_until(pause, |shared| shared.needs_look);

            let has_orders = self.lock().has_orders();
            if has_orders && (own_address.ip.is_none() || report_at <= Instant::now()) {
                own_address.refresh(host.as_ref());
            }

            // Read DRBD's state under the lock, so that no new order can arrive after the read. Otherwise a request to
            // the leader could combine an old state with the version of a newer order, and undo the newer decision.
            let mut shared = self.lock();
            let is_report_due = shared.needs_look || report_at <= Instant::now();
            shared.needs_look = false;
            let drbd_state = proc_drbd::read().ok();
            let is_look_due = is_report_due || looked_at.elapsed() >= UNCHANGED_EVERY;
            let has_drbd_changed = drbd_state.as_ref().is_none_or(|state| proc_drbd::differ(state, &last_drbd_state));
            if !is_look_due && !has_drbd_changed {
                continue;
            }

            // Without DRBD's state no step is decided, because every device would seem to be gone.
            let findings = match &drbd_state {
                Some(state) => look_at_copies(storages, host, &mut shared, state, own_address.ip),
                None => Vec::new(),
            };
            last_drbd_state = drbd_state.unwrap_or_default();
            looked_at = Instant::now();
            let frozen = frozen_storages(&shared);
            let hung = check_for_hangs(storages, &shared);
            drop(shared);
            self.changed.notify_all();

            if is_report_due || findings != last_findings {
                last_findings = findings.clone();
                report_at = Instant::now() + REPORT_EVERY;
                let is_agent_running = report(Input::Mirrors { findings, frozen, hung });
                if !is_agent_running {
                    return;
                }
            }
        }
    }

    /// Returns how long the monitor sleeps if nobody wakes it.
    fn pause_before_look(&self, last_drbd_state: &str) -> Duration {
        let has_copies = !self.lock().copies.is_empty();
        if !has_copies {
            let has_orders = self.lock().has_orders();
            return if has_orders { REPORT_EVERY } else { UNUSED_EVERY };
        }
        // Only a device with a link can freeze, so only that needs quick looks.
        if proc_drbd::has_links(last_drbd_state) { LOOK_EVERY } else { UNCHANGED_EVERY }
    }
}

/// The address at which other nodes reach the mirrors of this one.
#[derive(Default)]
pub struct OwnAddress {
    ip: Option<IpAddr>,
    /// The addresses of the members at the last refresh. The route to them decides `ip`.
    members: Vec<String>,
}

impl OwnAddress {
    /// Chooses the address again if the members have changed, or if peers can no longer reach the current address.
    pub fn refresh(&mut self, host: &dyn Host) -> Option<IpAddr> {
        // The current address was chosen by the route to the old member addresses, which may have led through another
        // network.
        let members = host.members();
        if members != self.members {
            self.members = members;
            if let Some(ip) = host.address() {
                self.ip = Some(ip);
            }
        }

        let is_usable = self.ip.is_some_and(|ip| !ip.is_loopback() && tls::is_own_address(ip));
        if !is_usable {
            self.ip = host.address();
        }
        self.ip
    }
}

/// Looks at every copy once, and returns the reports about them. The caller holds the lock, so no new order and no
/// result of a step can arrive meanwhile.
fn look_at_copies(
    storages: &Storages,
    host: &Arc<dyn Host>,
    shared: &mut Shared,
    drbd_state: &str,
    address: Option<IpAddr>,
) -> Vec<MirrorFinding> {
    // Before the first orders every device would look unwanted, and be taken down beneath its container.
    let Shared { orders: Some(orders), copies, wanted, stage, .. } = shared else { return Vec::new() };
    if orders.is_empty() && copies.is_empty() {
        return Vec::new();
    }
    let mut devices = proc_drbd::parse(drbd_state, |port| super::drbd::needs_flushes(&copy_directory(storages, port)));
    for (id, ordered) in orders.iter() {
        copies.entry(ordered.order.port).or_insert_with(|| LocalCopy::new(id.clone()));
    }

    let mut findings = Vec::new();
    let mut forgotten_ports = Vec::new();
    for (&port, copy) in copies.iter_mut() {
        let ordered = orders.get(&copy.id).filter(|ordered| ordered.order.port == port);
        let order = ordered.map(|ordered| &ordered.order);
        measure_device(port, copy, order, devices.get_mut(&port));
        let device = devices.get(&port);

        // Forget a copy without an order only when its device is down and no step runs. If it were forgotten earlier,
        // nobody would take the device down.
        let has_own_device = device.is_some() && !copy.is_foreign();
        if ordered.is_none() && !has_own_device && !copy.is_busy {
            let _ = fs::remove_dir_all(copy_directory(storages, port));
            forgotten_ports.push(port);
            continue;
        }

        let is_wanted = wanted.contains(&copy.id) || is_mounted(storages, &copy.id, device);
        copy.keeper.stage = *stage;
        advance_copy(Look { storages, host, port, ordered, device, is_wanted, address }, copy);
        if let Some(order) = order {
            findings.push(finding_of(copy, order, address));
        }
    }
    for port in forgotten_ports {
        copies.remove(&port);
    }
    findings
}

/// Measures the size of a device that is in use, because `/proc/drbd` does not show it. Stores the size in both `copy`
/// and `device`.
fn measure_device(port: u32, copy: &mut LocalCopy, order: Option<&MirrorOrder>, device: Option<&mut Device>) {
    let Some(device) = device.filter(|device| device.is_primary || device.is_peer_primary) else {
        copy.device_bytes = 0;
        return;
    };
    // A device only grows, so one that has its ordered size need not be measured again.
    let has_ordered_size = order.is_some_and(|order| copy.device_bytes >= order.bytes);
    if !has_ordered_size {
        copy.device_bytes = size_of(&drbd::device_of(port));
    }
    device.bytes = copy.device_bytes;
}

/// Whether the volume is mounted, which an earlier agent may have done.
fn is_mounted(storages: &Storages, id: &Id, device: Option<&Device>) -> bool {
    let is_primary = device.is_some_and(|device| device.is_primary);
    is_primary && storages.mounts.has(&mount_key(id))
}

/// Begins the next task and the next step of a copy, unless it is busy, and updates its figures.
fn advance_copy(look: Look<'_>, copy: &mut LocalCopy) {
    let is_frozen = look.device.is_some_and(|device| device.is_frozen);
    if !is_frozen {
        copy.frozen_since = None;
    } else if copy.frozen_since.is_none() {
        copy.frozen_since = Some(Instant::now());
    }

    if !copy.is_busy {
        steps::begin_task(look, copy);
    }
    // The task that has just begun may have made the copy busy.
    if !copy.is_busy {
        steps::begin_step(look, copy);
    }
    copy.update_time_left(look.device);
}

fn finding_of(copy: &LocalCopy, order: &MirrorOrder, address: Option<IpAddr>) -> MirrorFinding {
    // A result is reported for as long as its task is ordered, because any report may be lost.
    let result = match (&copy.task, &order.task) {
        (Some(begun), Some(ordered)) if begun.number == ordered.number => begun.result.clone(),
        _ => None,
    };
    let (volume, storage) = copy.id.clone();
    MirrorFinding {
        volume,
        storage,
        // Report the version that the keeper has seen, which for a busy copy may not be the newest. An old request that
        // carried the newest version could undo a decision of the leader.
        version: copy.turn_version,
        state: copy.turn.state.clone(),
        address: address.map(|ip| ip.to_string()).unwrap_or_default().into(),
        ask: copy.turn.ask,
        has_removed: copy.turn.has_removed,
        usage: if order.reports_usage { copy.usage } else { CopyUsage::default() },
        result,
    }
}

/// Returns the storages on which writes wait for the log.
fn frozen_storages(shared: &Shared) -> BTreeSet<Name> {
    let mut frozen = BTreeSet::new();
    for copy in shared.copies.values() {
        let Some(frozen_since) = copy.frozen_since else { continue };
        let frozen_for = frozen_since.elapsed();
        // A hung device does not make its storage count as frozen. Otherwise the other containers on that storage would
        // get neither health checks nor a stop grace until the node reboots.
        let hangs_for_good = frozen_for >= HANGS_AFTER && !copy.waits_for_log();
        if frozen_for > LONG_FROZEN && !hangs_for_good {
            let (_, storage) = &copy.id;
            frozen.insert(storage.clone());
        }
    }
    frozen
}

/// Returns the workloads whose device hangs for good, each with that device's storage. Restarts the hang timer of the
/// devices that only wait for the log.
fn check_for_hangs(storages: &Storages, shared: &Shared) -> BTreeMap<(ContainerId, Epoch), Name> {
    let mut hung = BTreeMap::new();
    for copy in shared.copies.values() {
        let mount = mount_key(&copy.id);
        // Waiting for the log does not count as a hang. Otherwise, after a long loss of quorum, the container would be
        // moved just as its writes resume.
        if copy.waits_for_log() {
            storages.mounts.excuse(&mount);
            continue;
        }
        let Some(hangs_for) = storages.mounts.hangs_for(&mount) else { continue };
        if hangs_for < HANGS_AFTER {
            continue;
        }
        for cgroup in storages.mounts.workloads_of(&mount) {
            if let Some(workload) = starters::key_of(&cgroup) {
                hung.insert(workload, mount.storage.clone());
            }
        }
    }
    hung
}
