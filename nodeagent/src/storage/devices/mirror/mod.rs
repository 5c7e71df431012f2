//! The engine of the kind mirror. One thread looks at DRBD, asks [`Keeper`] for the next step of each copy, and reports to the
//! leader. It touches no disk: each step has a thread of its own, because a disk or a frozen device may hold it for ever.
//! The notes of each copy lie in the run folder, so they last as long as its device does.

pub mod disk_mark;
mod blocks;
mod drbd;
mod durability;
mod engine;
mod metadata;
mod orphans;
mod stamps;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::{MirrorOrder, Watch};
use cluster::{
    ContainerId, CopyState, CopyStep, CopyTaskResult, CopyUsage, Epoch, Generation, MirrorAsk, MirrorFinding, Name,
    Storage, VolumeId,
};
use decide::Input;
use decide::mirror::{Action, Device, Fault, Keeper, Link, Notes, Stage, Turn};
use serde::{Deserialize, Serialize};

use self::drbd::Resource;
pub use self::engine::Mirrored;
use super::mounts::Key;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::{clock, starters};
use crate::storage::driver::{Storages, template_folder};
use crate::storage::error::{Result, StorageError};

/// Interval of looks at DRBD. Writes stand still for this much longer when a link breaks.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Interval at which the copies are judged while neither DRBD's states nor the orders change.
const UNCHANGED_EVERY: Duration = Duration::from_millis(500);
/// Time after the last start for which copies that nobody needs are not promoted.
const YIELDS_FOR: Duration = Duration::from_secs(5);
/// Interval at which reports are repeated.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the thread of a node without mirrors checks whether the agent has ended.
const UNUSED_EVERY: Duration = Duration::from_secs(30);
/// Time for which a start waits for its copy, with the log's answer.
const PROMOTED_WITHIN: Duration = Duration::from_secs(90);
/// Writes that are frozen for longer wait for a log that this node does not reach.
const LONG_FROZEN: Duration = Duration::from_secs(2);
/// A device that has not answered for this long, without waiting for the log, is taken to hang for good.
const HANGS_AFTER: Duration = Duration::from_secs(30);
/// Pause before a task that has failed is repeated.
const TASK_AGAIN: Duration = Duration::from_secs(15);
/// Interval at which the time left of a sync is reported.
const ESTIMATE_EVERY: Duration = Duration::from_secs(15);
const FAULT_BYTES: usize = 600;

type Id = (VolumeId, Name);

/// The rest of the agent, as far as mirrors need it.
pub trait Host: Send + Sync {
    /// Returns the address at which other nodes reach this one.
    fn address(&self) -> Option<IpAddr>;

    /// Returns the addresses of the members, from which `address` follows.
    fn members(&self) -> Vec<String>;

    /// Sends SIGKILL to the workload with that cgroup.
    fn kill(&self, leaf: &str) -> std::io::Result<()>;
}

/// The copies on this node.
#[derive(Default)]
pub struct Mirrors {
    shared: Mutex<Shared>,
    changed: Condvar,
    /// A start has asked for its volume.
    asked: Condvar,
    /// Where the marks of disks are remembered. Without it none are checked.
    state_dir: Option<PathBuf>,
    stamps: stamps::Stamps,
}

#[derive(Default)]
struct Shared {
    /// The newest orders, each with its storage. `None` before the first.
    orders: Option<BTreeMap<Id, (MirrorOrder, Arc<Storage>)>>,
    /// By port, which is also the number of the device.
    copies: BTreeMap<u32, Kept>,
    /// The volumes that somebody waits for.
    wanted: BTreeSet<Id>,
    /// The thread has something new to look at, and to report.
    is_stirred: bool,
    stage: Stage,
    /// The time at which the last start has asked for its volume.
    asked: Option<Instant>,
}

struct Kept {
    id: Id,
    keeper: Keeper,
    /// The notes as they were last written to the run folder.
    saved: Option<Notes>,
    is_busy: bool,
    frozen_since: Option<Instant>,
    /// The result of the last look, and its version.
    turn: (Turn, u64),
    /// Why its last step has failed.
    trouble: String,
    /// The size of its device while that is in use.
    bytes: u64,
    usage: CopyUsage,
    estimated: Instant,
    /// The number of the last task that was begun, and its last result.
    task: Option<(u64, Option<Arc<CopyTaskResult>>)>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    id: Id,
    generation: Generation,
    #[serde(alias = "notes_without_flushes")]
    notes: Notes,
}

impl Saved {
    /// The agent of 0.4.0 would turn off write-through beneath a mount without flushes. It refuses to touch a device whose
    /// notes it cannot read, so such notes get another key.
    fn text(&self) -> serde_json::Result<String> {
        let text = serde_json::to_string(self)?;
        Ok(if self.notes.skips_flushes { text.replacen(r#""notes":"#, r#""notes_without_flushes":"#, 1) } else { text })
    }
}

fn key_of((volume, storage): &Id) -> Key {
    Key { storage: storage.clone(), volume: *volume, is_read_only: false }
}

fn copy_directory(storages: &Storages, port: u32) -> PathBuf {
    storages.run_dir.join("mirrors").join(port.to_string())
}

/// Returns the folder with the copies of a storage. Other storages and clusters may have been given the same `folder`.
fn copies_in(storages: &Storages, storage: &Name, folder: &Path) -> PathBuf {
    folder.join("copies").join(format!("{}-{storage}", storages.cluster))
}

impl Kept {
    fn new(id: Id, notes: Option<Notes>) -> Kept {
        let keeper = Keeper::new(notes.clone().unwrap_or_default());
        Kept {
            id,
            keeper,
            saved: notes,
            is_busy: false,
            frozen_since: None,
            turn: Default::default(),
            trouble: String::new(),
            bytes: 0,
            usage: CopyUsage::default(),
            estimated: Instant::now(),
            task: None,
        }
    }

    /// DRBD's estimate means little until the sync has run for a while.
    fn estimate(&mut self, device: Option<&Device>) {
        let left =
            device.filter(|_| matches!(self.turn.0.state, CopyState::Syncing(_))).map(|device| device.seconds_left);
        let every = if self.usage.seconds_left == 0 { ESTIMATE_EVERY / 3 } else { ESTIMATE_EVERY };
        if left.is_none() || self.estimated.elapsed() >= every {
            (self.usage.seconds_left, self.estimated) = (left.unwrap_or(0), Instant::now());
        }
    }

    /// Whether its writes go on as soon as the log has it as the only current copy.
    fn waits_for_log(&self) -> bool {
        self.frozen_since.is_some() && self.turn.0.ask == Some(MirrorAsk::Alone)
    }

    /// Whether a device with its number is not ours.
    fn is_foreign(&self) -> bool {
        self.saved.as_ref().is_none_or(|notes| notes.born == 0)
    }

    fn save(&mut self, storages: &Storages, port: u32) -> std::io::Result<()> {
        if self.saved.as_ref() != Some(&self.keeper.notes) {
            let (directory, notes) = (copy_directory(storages, port), self.keeper.notes.clone());
            make_folder(&directory, 0o700)?;
            let saved = Saved { id: self.id.clone(), generation: storages.generation, notes };
            fs::write(directory.join("notes.new"), saved.text()?)?;
            fs::rename(directory.join("notes.new"), directory.join("notes"))?;
            self.saved = Some(saved.notes);
        }
        Ok(())
    }
}

impl Mirrors {
    pub fn new(state_dir: &Path) -> Mirrors {
        Mirrors { state_dir: Some(state_dir.to_owned()), ..Mirrors::default() }
    }

    pub fn enter(&self, stage: Stage) {
        self.stir(|shared| {
            shared.stage = stage;
            if stage == Stage::TakingDown {
                (shared.orders, shared.wanted) = (Some(BTreeMap::new()), BTreeSet::new());
            }
        });
    }

    /// Waits for at most `limit` until no device is left, and returns whether that is so.
    pub fn are_down(&self, limit: Duration) -> bool {
        self.until(limit, |shared| shared.copies.is_empty().then_some(())).is_some()
    }

    fn check_disk(&self, storage: &Storage) -> Result<()> {
        self.state_dir.as_ref().map_or(Ok(()), |state_dir| disk_mark::check(state_dir, storage))
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stir<T>(&self, change: impl FnOnce(&mut Shared) -> T) {
        let mut shared = self.lock();
        change(&mut shared);
        shared.is_stirred = true;
        self.changed.notify_all();
    }

    /// Waits until `answer` returns something.
    fn until<T>(&self, limit: Duration, mut answer: impl FnMut(&Shared) -> Option<T>) -> Option<T> {
        let mut answered = None;
        let waits = |shared: &mut Shared| {
            answered = answer(shared);
            answered.is_none()
        };
        drop(self.changed.wait_timeout_while(self.lock(), limit, waits));
        answered
    }

    /// Waits while containers are being started, until it is this one's turn. After the loss of a node all its peers'
    /// copies would be promoted at once, each with several programs, and the first start would end as late as the last.
    fn yield_to_starts(&self, id: &Id, limit: Duration) {
        let (began, mut shared) = (Instant::now(), self.lock());
        let is_busy = |shared: &Shared| shared.asked.map_or(began, |asked| asked.max(began)).elapsed() < YIELDS_FOR;
        while is_busy(&shared)
            && !shared.wanted.contains(id)
            && shared.stage == Stage::Staying
            && began.elapsed() < limit
        {
            let pause = YIELDS_FOR.min(limit.saturating_sub(began.elapsed()));
            shared = self.asked.wait_timeout(shared, pause).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub fn follow(&self, watch: &Watch) {
        let storage = |name: &Name| watch.storages.iter().find(|it| it.name == *name).cloned();
        let orders = watch
            .volumes
            .iter()
            .filter_map(|it| Some(((it.volume, it.storage.clone()), (it.mirror.clone()?, storage(&it.storage)?))));
        self.stir(|shared| shared.orders = Some(orders.filter(|_| shared.stage != Stage::TakingDown).collect()));
    }

    /// Keeps the copies until `report` returns false. Needs a thread of its own.
    pub fn monitor(&self, storages: &Storages, host: &Arc<dyn Host>, report: impl Fn(Input) -> bool) {
        self.lock().copies = adopted(storages);
        let (mut own, mut reported, mut report_at) = (None, Vec::new(), Instant::now());
        let (mut seen, mut looked, mut members) = (String::new(), Instant::now(), Vec::new());
        loop {
            let is_idle = self.lock().copies.is_empty();
            let is_unused = is_idle && self.lock().orders.as_ref().is_none_or(BTreeMap::is_empty);
            self.until(
                if is_unused {
                    UNUSED_EVERY
                } else if is_idle {
                    REPORT_EVERY
                } else if drbd::has_links(&seen) {
                    LOOK_EVERY
                } else {
                    UNCHANGED_EVERY
                },
                |shared| shared.is_stirred.then_some(()),
            );
            let has_orders = self.lock().orders.as_ref().is_some_and(|orders| !orders.is_empty());
            if has_orders && (own.is_none() || report_at <= Instant::now()) {
                // While the members' addresses are outdated, the route to them may lead through another network.
                let members_before = std::mem::replace(&mut members, host.members());
                if members != members_before {
                    own = host.address().or(own);
                }
                let is_still_own = |it: &IpAddr| !it.is_loopback() && tls::is_own_address(*it);
                own = own.filter(is_still_own).or_else(|| host.address());
            }
            let mut shared = self.lock();
            let is_due = std::mem::take(&mut shared.is_stirred) || report_at <= Instant::now();
            let state = drbd::state().ok();
            if !is_due
                && looked.elapsed() < UNCHANGED_EVERY
                && state.as_ref().is_some_and(|state| !drbd::differ(state, &seen))
            {
                continue;
            }
            let findings =
                state.as_ref().map(|state| look((storages, host), &mut shared, state, own)).unwrap_or_default();
            (seen, looked) = (state.unwrap_or_default(), Instant::now());
            let (frozen, hung) = (frozen_storages(&shared), hung_workloads(storages, &shared));
            drop(shared);
            self.changed.notify_all();
            if is_due || findings != reported {
                (reported, report_at) = (findings.clone(), Instant::now() + REPORT_EVERY);
                if !report(Input::Mirrors { findings, frozen, hung }) {
                    return;
                }
            }
        }
    }
}

/// Returns the storages on which writes wait for the log. A device that stays frozen for another reason is left out, or its
/// neighbours would have neither health checks nor a stop grace until the node reboots.
fn frozen_storages(shared: &Shared) -> BTreeSet<Name> {
    let waits = |kept: &&Kept| {
        let frozen_for = kept.frozen_since.map_or(Duration::ZERO, |since| since.elapsed());
        frozen_for > LONG_FROZEN && (frozen_for < HANGS_AFTER || kept.waits_for_log())
    };
    shared.copies.values().filter(waits).map(|kept| kept.id.1.clone()).collect()
}

/// Returns the workloads whose device hangs for good, each with that device's storage.
fn hung_workloads(storages: &Storages, shared: &Shared) -> BTreeMap<(ContainerId, Epoch), Name> {
    let mut hung = BTreeMap::new();
    for kept in shared.copies.values() {
        let key = key_of(&kept.id);
        // Otherwise the end of a long loss of quorum would move the container just as its writes go on.
        if kept.waits_for_log() {
            storages.mounts.excuse(&key);
        } else if storages.mounts.hangs_for(&key) >= Some(HANGS_AFTER) {
            let workloads = storages.mounts.workloads_of(&key).into_iter().filter_map(|leaf| starters::key_of(&leaf));
            hung.extend(workloads.map(|workload| (workload, key.storage.clone())));
        }
    }
    hung
}

/// Returns the copies that earlier agents have kept.
fn adopted(storages: &Storages) -> BTreeMap<u32, Kept> {
    let read = |entry: fs::DirEntry| {
        let mut saved: Saved = serde_json::from_slice(&fs::read(entry.path().join("notes")).ok()?).ok()?;
        if let Err(error) = crate::host::files::missing_is_fine(drbd::forget_host_name(&entry.path())) {
            tracing::warn!(%error, "this copy will not sync after a change of the host name");
        }
        let kept = Some(saved.notes.clone());
        // The log of another generation may not know that this copy has fallen behind.
        saved.notes.is_proven &= saved.generation == storages.generation;
        Some((
            entry.file_name().to_str()?.parse().ok()?,
            Kept { saved: kept, ..Kept::new(saved.id, Some(saved.notes)) },
        ))
    };
    fs::read_dir(storages.run_dir.join("mirrors")).into_iter().flatten().flatten().filter_map(read).collect()
}

/// Looks at every copy once. The lock keeps orders and the ends of steps from coming in between.
fn look(
    (storages, host): (&Storages, &Arc<dyn Host>),
    shared: &mut Shared,
    state: &str,
    address: Option<IpAddr>,
) -> Vec<MirrorFinding> {
    let Shared { orders: Some(orders), copies, wanted, stage, .. } = shared else { return Vec::new() };
    if orders.is_empty() && copies.is_empty() {
        return Vec::new();
    }
    let mut devices = drbd::parse(state);
    for (id, (order, _)) in orders.iter() {
        copies.entry(order.port).or_insert_with(|| Kept::new(id.clone(), None));
    }
    let mut findings = Vec::new();
    copies.retain(|port, kept| {
        let ordered = orders.get(&kept.id).filter(|(order, _)| order.port == *port);
        kept.bytes = devices.get_mut(port).filter(|it| it.is_primary || it.is_peer_primary).map_or(0, |device| {
            let has_grown = ordered.is_some_and(|(order, _)| kept.bytes >= order.bytes);
            device.bytes = if has_grown { kept.bytes } else { super::size_of(&drbd::device_of(*port)) };
            device.bytes
        });
        let device = devices.get(port);
        if ordered.is_none() && (device.is_none() || kept.is_foreign()) && !kept.is_busy {
            let _ = fs::remove_dir_all(copy_directory(storages, *port));
            return false;
        }
        let is_wanted = wanted.contains(&kept.id)
            || device.is_some_and(|it| it.is_primary) && storages.mounts.has(&key_of(&kept.id));
        kept.frozen_since = device.filter(|it| it.is_frozen).map(|_| kept.frozen_since.unwrap_or_else(Instant::now));
        kept.keeper.stage = *stage;
        if let Some(ordered) = ordered.filter(|_| !kept.is_busy) {
            begin_task(storages, kept, ordered, device);
        }
        if !kept.is_busy {
            step((storages, host), (*port, kept), ordered, (device, is_wanted), address);
        }
        kept.estimate(device);
        let task = ordered.and_then(|(order, _)| order.task.as_ref()).map(|task| task.number);
        let result = kept.task.clone().filter(|(number, _)| Some(*number) == task).and_then(|(_, result)| result);
        let ((turn, version), (volume, storage)) = (&kept.turn, kept.id.clone());
        let address = address.map(|it| it.to_string()).unwrap_or_default().into();
        let Turn { state, ask, has_removed, .. } = turn.clone();
        findings.extend(ordered.map(|(order, _)| MirrorFinding {
            volume,
            storage,
            version: *version,
            state,
            address,
            ask,
            has_removed,
            usage: if order.reports_usage { kept.usage } else { CopyUsage::default() },
            result,
        }));
        true
    });
    findings
}

fn fault_text(error: &StorageError) -> Arc<str> {
    let text = crate::chain(error).replace(char::is_control, " ");
    text[..text.floor_char_boundary(FAULT_BYTES)].into()
}

/// Begins the ordered task on a thread of its own. One that fails is forgotten after a while, and so begun again.
fn begin_task(
    storages: &Storages,
    kept: &mut Kept,
    (order, storage): &(MirrorOrder, Arc<Storage>),
    device: Option<&Device>,
) {
    let Some(task) = order.task.clone().filter(|task| kept.task.as_ref().is_none_or(|it| it.0 != task.number)) else {
        return;
    };
    let is_own = order.own.as_ref().is_some_and(|own| own.born == kept.keeper.notes.born);
    // Nothing may promote a copy whose blocks are written. For a seed, its generation must have settled.
    let is_exclusive = task.step == CopyStep::PutBack;
    let has_settled = kept.turn.1 == order.version && matches!(kept.turn.0.action, None | Some(Action::ProbePeer));
    if !is_own || !device.is_some_and(Device::allows_tasks) || !is_exclusive && !has_settled {
        return;
    }
    kept.is_busy = is_exclusive;
    kept.task = Some((task.number, None));
    let (port, id, copies) =
        (order.port, kept.id.clone(), copies_in(storages, &storage.name, template_folder(storage)));
    let resource = Resource {
        minor: port,
        volume: id.0,
        copies,
        directory: copy_directory(storages, port),
        order: order.clone(),
        address: None,
    };
    let mirrors = Arc::clone(&storages.mirrors);
    std::thread::spawn(move || {
        let is_wanted = || {
            mirrors
                .lock()
                .orders
                .as_ref()
                .and_then(|all| all.get(&id)?.0.task.as_ref())
                .is_some_and(|it| it.number == task.number)
        };
        let work = tasks::Work { resource: &resource, task: &task, is_wanted: &is_wanted };
        let result =
            work.carry_out().unwrap_or_else(|error| CopyTaskResult { fault: fault_text(&error), ..Default::default() });
        let result = Arc::new(CopyTaskResult { number: task.number, ..result });
        tracing::debug!(volume = %id.0, fault = &*result.fault, "mirror: {:?}", task.step);
        mirrors.stir(|shared| {
            let Some(kept) = shared.copies.get_mut(&port) else { return };
            kept.is_busy &= !is_exclusive;
            kept.task.iter_mut().filter(|it| it.0 == task.number).for_each(|it| it.1 = Some(Arc::clone(&result)));
        });
        while !result.fault.is_empty() {
            std::thread::sleep(TASK_AGAIN);
            if !is_wanted() || !work.is_still_unreadable(&result) {
                return mirrors.stir(|shared| {
                    shared.copies.get_mut(&port).map(|kept| kept.task.take_if(|it| it.0 == task.number))
                });
            }
        }
    });
}

fn step(
    (storages, host): (&Storages, &Arc<dyn Host>),
    (port, kept): (u32, &mut Kept),
    ordered: Option<&(MirrorOrder, Arc<Storage>)>,
    (device, is_wanted): (Option<&Device>, bool),
    address: Option<IpAddr>,
) {
    let order = ordered.map(|(order, _)| order);
    let version = order.map_or(0, |order| order.version);
    let failed = |fault: String| (Turn { state: CopyState::Failed(fault.into()), ..Turn::default() }, version);
    if device.is_some() && kept.is_foreign() {
        return kept.turn =
            failed(format!("/dev/drbd{port} belongs to something else; give the storage another --first-port"));
    }
    let Some(turn) = kept.keeper.look(clock::now(), order, device, is_wanted) else {
        return kept.turn.0.is_writable = false;
    };
    if let Err(error) = kept.save(storages, port) {
        return kept.turn = failed(format!("its state cannot be written to the run directory: {error}"));
    }
    if let (CopyState::Failed(fault), true) = (&turn.state, is_wanted) {
        storages.mounts.note_fault(&key_of(&kept.id), &format!("its copy on this node cannot be used: {fault}"));
    }
    let action = turn.action;
    kept.turn = (turn, version);
    let Some(action) = action else { return };
    let copies = ordered.map(|(_, it)| copies_in(storages, &it.name, template_folder(it))).unwrap_or_default();
    let needs_disk = matches!(action, Action::Up { .. } | Action::RemoveDropped);
    let storage = ordered.filter(|_| needs_disk).map(|(_, storage)| Arc::clone(storage));
    let (volume, order) = (kept.id.0, order.cloned().unwrap_or_default());
    let (resource, storages) = (
        Resource { minor: port, volume, copies, directory: copy_directory(storages, port), order, address },
        storages.clone(),
    );
    let (host, key) = (Arc::clone(host), key_of(&kept.id));
    kept.is_busy = true;
    let (id, is_spare) =
        (kept.id.clone(), !is_wanted && !resource.order.is_peer_up && kept.keeper.stage == Stage::Staying);
    let has_lost_peer =
        device.is_some_and(|it| it.link == Link::Listening && !it.is_primary) && !resource.order.is_peer_leaving;
    let yields_for = match action {
        Action::Promote { .. } => Some(PROMOTED_WITHIN / 3),
        // This one is short, because the copy cannot outlive a reboot until the log has it as the only one.
        Action::Disconnect if has_lost_peer => Some(YIELDS_FOR),
        _ => None,
    };
    std::thread::spawn(move || {
        if let Some(limit) = yields_for.filter(|_| is_spare) {
            storages.mirrors.yield_to_starts(&id, limit);
        }
        // DRBD lets a frozen write succeed if the own disk had taken it.
        let writers = if action == Action::FailWrites { storages.mounts.workloads_of(&key) } else { Vec::new() };
        let killed = writers.iter().try_for_each(|leaf| host.kill(leaf)).step("kill its writers");
        let disk = storage.map_or(Ok(()), |storage| storages.mirrors.check_disk(&storage));
        let lacks_disk = disk.is_err();
        let result = killed.map_err(StorageError::from).and(disk).and_then(|()| resource.carry_out(action));
        let has_lost_files = matches!(result, Err(StorageError::CopyMissing(_) | StorageError::NotItsDisk));
        let result = result.map_err(|error| fault_text(&error).to_string());
        storages.mirrors.stir(|shared| {
            let Some(kept) = shared.copies.get_mut(&port) else { return };
            let trouble = result.clone().err().unwrap_or_default();
            if action != Action::ProbePeer && (trouble.is_empty() || trouble != kept.trouble) {
                tracing::info!(%volume, port, version, error = result.as_ref().err(), "mirror: {action:?}");
            }
            let result = result.map_err(|text| Fault { text: text.into(), has_lost_files, lacks_disk });
            kept.keeper.done(clock::now(), action, &resource.order, result);
            (kept.is_busy, kept.trouble) = (false, trouble);
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_of_a_mount_without_flushes_lack_the_key_that_older_agents_need() {
        for skips_flushes in [false, true] {
            let (id, notes) =
                ((VolumeId(1), Name::new("notes").expect("a name")), Notes { skips_flushes, ..Notes::default() });
            let text = Saved { id, generation: Generation::numbered(1), notes: notes.clone() }.text().expect("JSON");
            assert_eq!(serde_json::from_str::<Saved>(&text).expect("its own format").notes, notes);
            let keys: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(keys.get("notes").is_none(), skips_flushes);
        }
    }
}
