//! Runs two threads for each LUN. One keeps the key and the gate, and may wait long for the array. The other reports to
//! the leader and takes volumes away from their mounts, and never waits for the array.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cluster::agent::{LunOrder, Watch};
use cluster::{Lun, LunNode, LunReport, Moment, Name, Storage, Survey, UseStage, VolumeId};
use decide::Input;
use decide::san::{Array as _, Keeper};

use super::super::load;
use super::super::mounts::Key;
use super::device::{Device, open_direct};
use super::error::SanError;
use super::gate::{Gate, PREFIX, RealArray};
use super::labels::Header;
use super::link::{End, Found, Link};
use crate::host::error::Step as _;
use crate::storage::block::{device, mapper, registrar};
use crate::storage::driver::Storages;
use crate::storage::error::Result;

/// Interval of the keeper's rounds and of the reports.
const EVERY: Duration = Duration::from_secs(1);
/// Interval of the reports while a volume is asked for. The log decides only when a report comes.
const WHILE_ASKING: Duration = Duration::from_millis(100);
const LOOK: Duration = Duration::from_millis(10);
/// Time after the agent's start in which a fault is not told. At boot, udev and multipathd work on after the iSCSI login.
const APPEARS_WITHIN: Duration = Duration::from_secs(12);

/// Passes a report to the agent. Returns false once that has ended.
type Reporter = Box<dyn Fn(Input) -> bool + Send + Sync>;

/// The LUNs of this node.
#[derive(Default)]
pub struct Luns {
    running: Mutex<Running>,
    reporter: OnceLock<Reporter>,
    lease_end: Arc<AtomicU64>,
}

#[derive(Default)]
struct Running {
    /// Each with the thread of its keeper. That of a removed storage stays until its name is used again.
    links: BTreeMap<Name, (Arc<Link>, JoinHandle<()>)>,
    has_followed: bool,
    has_left: bool,
}

impl Luns {
    pub fn report_to(&self, reporter: impl Fn(Input) -> bool + Send + Sync + 'static) {
        self.reporter.get_or_init(|| Box::new(reporter));
    }

    pub fn note_lease(&self, end: Moment) {
        self.lease_end.store(end.0, Ordering::Relaxed);
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn link(&self, storage: &Name) -> Option<Arc<Link>> {
        self.running().links.get(storage).map(|(link, _)| Arc::clone(link)).filter(|link| link.lock().end.is_none())
    }

    /// Takes the leader's orders. Does not block.
    pub fn follow(&self, storages: &Storages, watch: &Watch) {
        let mut running = self.running();
        if running.has_left {
            return;
        }
        for (link, _) in running.links.values() {
            let registered = link.lock().storage.registered;
            if !watch.storages.iter().any(|storage| storage.registered == registered) {
                link.change(|shared| shared.end = Some(End::StorageRemoved));
            }
        }
        for order in &watch.luns {
            let Some(storage) = watch.storages.iter().find(|storage| storage.name == order.storage) else { continue };
            match running.links.get(&order.storage).filter(|(link, _)| link.lock().end.is_none()) {
                Some((link, _)) => pass_on(link, storage, order),
                None => {
                    let earlier = running.links.remove(&order.storage).map(|(_, keeper)| keeper);
                    let link = Arc::new(Link::new(Arc::clone(storage), order.clone()));
                    let grace = if running.has_followed { Duration::ZERO } else { APPEARS_WITHIN };
                    let keeper = start(storages, Arc::clone(&link), earlier, Instant::now() + grace);
                    running.links.insert(order.storage.clone(), (link, keeper));
                }
            }
        }
        if !std::mem::replace(&mut running.has_followed, true) && storages.luns.reporter.get().is_some() {
            shut_unknown(running.links.keys());
        }
    }

    /// Shuts all gates, for a node that has left. The keys stay. Returns whether the gates were gone within `limit`.
    pub fn take_down(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        self.running().has_left = true;
        for (link, _) in self.running().links.values() {
            link.change(|shared| shared.end = shared.end.or(Some(End::NodeLeaves)));
        }
        let are_down = || self.running().links.values().all(|(_, keeper)| keeper.is_finished());
        while !are_down() && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
        are_down()
    }
}

fn pass_on(link: &Link, storage: &Arc<Storage>, order: &LunOrder) {
    if link
        .wait(Duration::ZERO, |shared| (shared.order == *order && shared.storage == *storage).then_some(()))
        .is_some()
    {
        return;
    }
    link.change(|shared| {
        let of_keeper = |it: &LunOrder| (it.key, it.preempts.clone(), it.takes_over, it.survey, it.is_ready);
        shared.is_round_due |= of_keeper(&shared.order) != of_keeper(order);
        (shared.storage, shared.order) = (Arc::clone(storage), order.clone());
    });
}

/// Shuts the devices of storages that were removed while no agent ran.
fn shut_unknown<'a>(known: impl Iterator<Item = &'a Name>) {
    let prefixes: Vec<String> = known.map(|storage| format!("{PREFIX}{storage}.")).collect();
    let is_unknown = |name: &String| name.starts_with(PREFIX) && !prefixes.iter().any(|it| name.starts_with(it));
    for name in mapper::list().unwrap_or_default().into_iter().filter(is_unknown) {
        std::thread::spawn(move || mapper::shut(&name));
    }
}

/// Starts the threads of a LUN, and returns that of the keeper. It begins when the `earlier` one of that name has ended.
fn start(storages: &Storages, link: Arc<Link>, earlier: Option<JoinHandle<()>>, due: Instant) -> JoinHandle<()> {
    let (for_reports, for_paths) = ((storages.clone(), Arc::clone(&link)), Arc::clone(&link));
    std::thread::spawn(move || report(&for_reports.0, &for_reports.1));
    // A new path must be registered before multipathd uses it.
    std::thread::spawn(move || {
        registrar::on_new_disks(|| for_paths.lock().end.is_none(), || for_paths.change(|it| it.is_round_due = true));
    });
    let cluster = storages.cluster.to_string();
    let array = RealArray::new(link.name.clone(), storages.run_dir.clone(), Arc::clone(&storages.luns.lease_end));
    std::thread::spawn(move || {
        let _ = earlier.map(JoinHandle::join);
        let _ = load("dm_mod");
        KeeperThread { link, cluster, array, keeper: Keeper::default(), header: None, survey: None, due }.run();
    })
}

struct KeeperThread {
    link: Arc<Link>,
    cluster: String,
    array: RealArray,
    keeper: Keeper,
    /// The last header that could be read.
    header: Option<Header>,
    survey: Option<Arc<Survey>>,
    /// The time from which the LUN has to be there.
    due: Instant,
}

impl KeeperThread {
    fn run(mut self) {
        let end = loop {
            if let Some(end) = self.link.lock().end {
                break end;
            }
            self.round();
            self.link
                .wait(EVERY, |shared| (std::mem::take(&mut shared.is_round_due) || shared.end.is_some()).then_some(()));
        };
        self.link.change(|shared| shared.gate = None);
        let Ok(Some(key)) = self.array.find_gate() else { return };
        if self.array.shut_gate(key)
            && end == End::StorageRemoved
            && let Some(lun) = &self.array.device
        {
            let _ = device::unregister(&lun.top, key);
        }
    }

    fn round(&mut self) {
        let (storage, order, has_gate) = {
            let shared = self.link.lock();
            (Arc::clone(&shared.storage), shared.order.clone(), shared.gate.is_some())
        };
        let Some(path) = storage.kind.device() else { return };
        let found = Device::find(Path::new(path));
        // An open gate keeps its LUN, whatever becomes of the name.
        let is_other = |new: &&Device| has_gate && self.array.device.as_ref().is_some_and(|old| old.top != new.top);
        if let Some(lun) = found.as_ref().ok().filter(|new| !is_other(new)) {
            self.array.device = Some(lun.clone());
        }
        // With an open gate a new path cannot wait for these checks, which read from the array.
        let needs_checks = !has_gate || !order.preempts.is_empty() || order.survey.is_some();
        let checked = if needs_checks { found.and_then(|_| self.check(&storage, &order, has_gate)) } else { Ok(()) };
        self.keeper.round(&order, checked.is_ok(), &mut self.array);
        let checked = if needs_checks { checked } else { self.check(&storage, &order, has_gate) };

        let gate = self.current_gate();
        let fault = checked.and_then(|()| self.survey(&order, gate.as_deref())).err().map(|error| crate::chain(&error));
        let fault = fault.filter(|_| gate.is_some() || Instant::now() >= self.due);
        let found = self.array.device.clone().zip(self.header.clone()).map(|(device, header)| Found { device, header });
        let report = found.as_ref().map(|found| self.report(found, gate.as_deref()));
        self.link.change(|shared| {
            if let Some(fault) = fault.as_ref().filter(|_| shared.fault != fault) {
                tracing::warn!(storage = %storage.name, fault, "the LUN has a fault");
            }
            (shared.found, shared.fault, shared.gate, shared.report) = (found, fault, gate, report);
        });
    }

    /// Errs unless the LUN is this storage, and this cluster may change its keys.
    fn check(&mut self, storage: &Storage, order: &LunOrder, has_gate: bool) -> Result<()> {
        let lun = self.array.device.as_ref().ok_or(SanError::NoKey)?;
        let header = if storage.mark.is_empty() { lun.intact_header() } else { lun.header() };
        let header = header.step("read its header")?.ok_or(SanError::NoHeader)?;
        if !storage.mark.is_empty() && *storage.mark != header.mark(&lun.wwid) {
            return Err(SanError::OtherLun.into());
        }
        if self.header.insert(header).cluster != self.cluster && !order.takes_over {
            return Err(SanError::OtherCluster(storage.name.clone()).into());
        }
        if !has_gate && order.key.is_some() && !order.is_live { lun.check_multipath() } else { Ok(()) }
    }

    fn current_gate(&self) -> Option<Arc<Gate>> {
        let known = self.link.lock().gate.clone();
        let Ok(key) = self.array.find_gate() else { return known };
        let key = key.filter(|key| self.keeper.given_up() != Some(*key))?;
        known.filter(|gate| gate.key == key).or_else(|| self.array.open(key).ok().map(Arc::new))
    }

    /// Reads all labels, if that is ordered. The header of an adopted LUN gets this cluster's id first.
    fn survey(&mut self, order: &LunOrder, gate: Option<&Gate>) -> Result<()> {
        self.survey.take_if(|survey| Some(survey.number) != order.survey || self.keeper.registrations.is_none());
        let is_due = self.survey.is_none() && self.keeper.registrations.is_some();
        let (true, Some(number), Some(gate), Some(header), Some(lun)) =
            (is_due, order.survey, gate, &mut self.header, &self.array.device)
        else {
            return Ok(());
        };
        if header.cluster != self.cluster {
            let own = Header { lun: header.lun, cluster: self.cluster.clone() };
            own.write(&gate.file).step("write its header")?;
            *header = own;
        }
        let volumes = lun
            .on_any_path(|path| header.read_volumes(&open_direct(path.node(), false)?, lun.extents(), &self.cluster));
        self.survey = Some(Arc::new(Survey { number, volumes: volumes.step("read its labels")? }));
        Ok(())
    }

    fn report(&self, Found { device, header }: &Found, gate: Option<&Gate>) -> LunReport {
        let view = LunNode {
            initiator: device.initiator().into(),
            is_foreign: header.cluster != self.cluster,
            extents: gate.map_or_else(|| device.extents(), |gate| self.array.resize(gate)),
            paths: device.paths().len() as u32,
            paths_up: device.paths_up(),
            is_lio: device.is_lio(),
            ..LunNode::default()
        };
        LunReport {
            storage: self.link.name.clone(),
            mark: header.mark(&device.wwid).into(),
            view,
            key: gate.map(|gate| gate.key),
            given_up: self.keeper.given_up(),
            has_lost_reservation: self.keeper.has_lost_reservation(),
            keys_seen: self.keeper.registrations.clone().unwrap_or_default().keys,
            removals: self.keeper.removals(),
            uses: Vec::new(),
            survey: self.survey.clone(),
        }
    }
}

/// Reports each change at once, and repeats the report.
fn report(storages: &Storages, link: &Arc<Link>) {
    let (mut sent, mut sent_at, mut tended) = (None, Instant::now(), None::<(Instant, LunOrder)>);
    loop {
        let (version, order) = {
            let shared = link.lock();
            (shared.version, shared.order.clone())
        };
        if tended.as_ref().is_none_or(|(at, of)| at.elapsed() >= EVERY || of.grants != order.grants) {
            tend_volumes(storages, link);
            tended = Some((Instant::now(), order));
        }
        let mut shared = link.lock();
        let state = &mut *shared;
        let interval = if state.uses.is_asking() { WHILE_ASKING } else { EVERY };
        let uses = state.uses.report(&state.order);
        let (report, has_ended) =
            (state.report.clone().map(|it| Arc::new(LunReport { uses, ..it })), state.end.is_some());
        drop(shared);

        if report != sent || sent_at.elapsed() >= interval {
            (sent, sent_at) = (report.clone(), Instant::now());
            if storages.luns.reporter.get().zip(report).is_some_and(|(send, report)| !send(Input::Lun(report))) {
                return;
            }
        }
        if has_ended {
            return;
        }
        link.wait(interval.saturating_sub(sent_at.elapsed()), |shared| (shared.version != version).then_some(()));
    }
}

/// Compares the mounts with the grants. It ends the mounts that have lost theirs, and releases the grants without a use.
fn tend_volumes(storages: &Storages, link: &Arc<Link>) {
    let key_of = |volume| Key { storage: link.name.clone(), volume, is_read_only: false };
    // Both are read before the orders, so that no device is newer than those.
    let mounts = storages.mounts.opened_on(&link.name);
    let devices = mapper::list().unwrap_or_default();
    let used: Vec<_> = mounts.iter().map(|(volume, _)| storages.mounts.bytes_used(&key_of(*volume))).collect();
    let mut shared = link.lock();
    let is_given_up = shared.report.as_ref().is_some_and(|it| it.given_up.is_some() && it.given_up == shared.order.key);
    let grants = if is_given_up { Vec::new() } else { shared.order.grants.clone() };

    let mut releases = Vec::new();
    for ((volume, opened), used) in mounts.iter().zip(used) {
        let grant = grants.iter().find(|grant| grant.ticket == opened.ticket);
        let fault = match grant {
            Some(grant) if !grant.is_recalled => {
                shared.uses.adopt(grant);
                if let Some((current, bytes)) = shared.uses.get_mut(*volume).zip(used) {
                    current.used = Lun::extents_for(bytes);
                }
                continue;
            }
            Some(_) => "another node has taken its volume".to_owned(),
            None => format!("this node has lost its key for storage {}", link.name),
        };
        // The mount may have ended meanwhile, and a new one begun.
        if storages.mounts.opened(&key_of(*volume)).as_ref() == Some(opened) {
            storages.mounts.note_fault(&key_of(*volume), &fault);
        }
        releases.extend(grant.map(|grant| (*volume, grant.ticket)));
    }
    for grant in grants.iter().filter(|grant| !shared.uses.knows(grant)) {
        let key = key_of(grant.volume);
        if !storages.mounts.has(&key) || storages.mounts.opened(&key).is_some_and(|it| it.ticket != grant.ticket) {
            releases.push((grant.volume, grant.ticket));
        }
    }
    // An agent may have ended between a device and its note, and the key may have been revoked since.
    let prefix = format!("{PREFIX}{}.", link.name);
    for (volume, ticket) in devices.iter().filter_map(|name| volume_and_ticket(name.strip_prefix(&prefix)?)) {
        if !storages.mounts.has(&key_of(volume)) && grants.iter().all(|grant| grant.ticket != ticket) {
            releases.push((volume, ticket));
        }
    }
    releases.retain(|(volume, _)| !shared.is_busy(*volume));
    drop(shared);

    for (volume, ticket) in releases {
        let link = Arc::clone(link);
        std::thread::spawn(move || link.turn(volume)?.release(ticket, UseStage::Released));
    }
}

fn volume_and_ticket(name: &str) -> Option<(VolumeId, u64)> {
    let (volume, ticket) = name.split_once('.')?;
    Some((VolumeId(volume.parse().ok()?), u64::from_str_radix(ticket, 16).ok()?))
}
