//! The storage engine for mirrors. This file has the state that its threads share with the rest of the agent.
//!
//! The *monitor* thread reads DRBD's state, asks [`decide::mirror::Keeper`] for the next *step* of each copy, and
//! reports to the leader. One such pass is called a *look*. The monitor touches no disk. Each step runs on a thread of
//! its own, because a disk or a frozen device may block it for ever.

pub mod disk_mark;
mod local_copy;
mod monitor;
mod steps;
mod engine;
mod drbd;
mod proc_drbd;
mod attach;
mod copy_files;
mod tasks;
mod blocks;
mod metadata;
mod durability;
mod next_kernel;
mod orphans;
mod stamps;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::{MirrorOrder, Watch};
use cluster::{Name, Storage, VolumeId};
use decide::mirror::Stage;

pub use self::engine::Mirrored;
use self::local_copy::LocalCopy;
pub use self::monitor::OwnAddress;
use super::mounts::Key;
use crate::storage::driver::Storages;
use crate::storage::error::Result;

/// The monitor and its threads log under the name of this module.
const LOG_TARGET: &str = module_path!();
/// Maximum time that a container's start waits for the promotion of its copy, including the wait for the log.
const PROMOTED_WITHIN: Duration = Duration::from_secs(90);
/// The promotion of a copy that nobody needs is put off until no container has started for this long.
const YIELDS_FOR: Duration = Duration::from_secs(5);

/// A mirror's volume, and the name of its storage.
type Id = (VolumeId, Name);

/// The rest of the agent, as far as mirrors need it.
pub trait Host: Send + Sync {
    /// Returns the address at which other nodes reach this one.
    fn address(&self) -> Option<IpAddr>;

    /// Returns the addresses of the control plane's members. The route to them determines `address`.
    fn members(&self) -> Vec<String>;

    /// Sends SIGKILL to the workload with that cgroup.
    fn kill(&self, leaf: &str) -> std::io::Result<()>;
}

/// The copies on this node.
#[derive(Default)]
pub struct Mirrors {
    shared: Mutex<Shared>,
    /// Notified when `shared` has changed.
    changed: Condvar,
    /// Notified when a start has asked for its volume.
    start_asked: Condvar,
    /// The folder in which the marks of disks are remembered. If it is `None`, disks are not checked.
    state_dir: Option<PathBuf>,
    stamps: stamps::Stamps,
    next_kernel: next_kernel::NextKernel,
}

#[derive(Default)]
struct Shared {
    /// The newest orders. `None` before the first.
    orders: Option<BTreeMap<Id, Ordered>>,
    /// By port, which is also the number of the device.
    copies: BTreeMap<u32, LocalCopy>,
    /// The volumes that somebody waits for.
    wanted: BTreeSet<Id>,
    /// Something has changed that the monitor has not looked at and reported yet.
    needs_look: bool,
    stage: Stage,
    /// The time at which the last start has asked for its volume.
    last_start_at: Option<Instant>,
}

/// The leader's order for one mirror, with the storage that the mirror is on.
struct Ordered {
    order: MirrorOrder,
    storage: Arc<Storage>,
}

impl Shared {
    fn order_of(&self, id: &Id) -> Option<&MirrorOrder> {
        let ordered = self.orders.as_ref()?.get(id)?;
        Some(&ordered.order)
    }

    fn has_orders(&self) -> bool {
        self.orders.as_ref().is_some_and(|orders| !orders.is_empty())
    }
}

impl Mirrors {
    pub fn new(state_dir: &Path) -> Mirrors {
        Mirrors { state_dir: Some(state_dir.to_owned()), ..Mirrors::default() }
    }

    /// Takes the leader's newest orders.
    pub fn follow(&self, watch: &Watch) {
        self.update(|shared| {
            // A node that has left takes its devices down, whatever the orders say.
            let orders = if shared.stage == Stage::TakingDown { BTreeMap::new() } else { orders_in(watch) };
            shared.orders = Some(orders);
        });
    }

    /// Notes how far the node is with leaving.
    pub fn enter(&self, stage: Stage) {
        self.update(|shared| {
            shared.stage = stage;
            if stage == Stage::TakingDown {
                shared.orders = Some(BTreeMap::new());
                shared.wanted.clear();
            }
        });
    }

    /// Waits for at most `limit` until no device is left, and returns whether that is so.
    pub fn are_down(&self, limit: Duration) -> bool {
        self.wait_until(limit, |shared| shared.copies.is_empty())
    }

    /// Errs unless the folder of `storage` is on the disk that this node has used before.
    fn check_disk(&self, storage: &Storage) -> Result<()> {
        match &self.state_dir {
            Some(state_dir) => disk_mark::check(state_dir, storage),
            None => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the shared state, and wakes the monitor to look at it.
    fn update(&self, change: impl FnOnce(&mut Shared)) {
        let mut shared = self.lock();
        change(&mut shared);
        shared.needs_look = true;
        self.changed.notify_all();
    }

    /// Waits until `find` returns something, and returns that. Returns `None` after `limit`.
    fn wait_for<T>(&self, limit: Duration, mut find: impl FnMut(&Shared) -> Option<T>) -> Option<T> {
        let mut shared = self.lock();
        let began = Instant::now();
        loop {
            if let Some(value) = find(&shared) {
                return Some(value);
            }
            let time_left = limit.checked_sub(began.elapsed())?;
            (shared, _) = self.changed.wait_timeout(shared, time_left).ok()?;
        }
    }

    /// Waits for at most `limit` until `condition` holds, and returns whether it does.
    fn wait_until(&self, limit: Duration, condition: impl Fn(&Shared) -> bool) -> bool {
        self.wait_for(limit, |shared| condition(shared).then_some(())).is_some()
    }

    /// Delays a step of the copy `id` while other containers are being started, for at most `limit`.
    ///
    /// After the loss of a node, all copies that were mirrored with it need a promotion, and each promotion runs
    /// several programs. If all ran at once, the first container would start as late as the last.
    fn yield_to_starts(&self, id: &Id, limit: Duration) {
        let began = Instant::now();
        let mut shared = self.lock();
        loop {
            // The first start may be yet to come, so the quiet time counts from this call at the earliest.
            let quiet_since = shared.last_start_at.map_or(began, |start| start.max(began));
            if quiet_since.elapsed() >= YIELDS_FOR {
                return;
            }
            // Stop waiting if a start now needs this copy, or if the node is leaving.
            let is_awaited = shared.wanted.contains(id) || shared.stage != Stage::Staying;
            if is_awaited || began.elapsed() >= limit {
                return;
            }
            let pause = YIELDS_FOR.min(limit.saturating_sub(began.elapsed()));
            (shared, _) = self.start_asked.wait_timeout(shared, pause).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Returns the orders for mirrors in `watch`.
fn orders_in(watch: &Watch) -> BTreeMap<Id, Ordered> {
    let mut orders = BTreeMap::new();
    for watched in watch.volumes.iter() {
        let Some(order) = &watched.mirror else { continue };
        let Some(storage) = watch.storages.iter().find(|storage| storage.name == watched.storage) else { continue };
        let id = (watched.volume, watched.storage.clone());
        orders.insert(id, Ordered { order: order.clone(), storage: Arc::clone(storage) });
    }
    orders
}

/// Returns the key of a mirror's writable mount.
fn mount_key((volume, storage): &Id) -> Key {
    Key { storage: storage.clone(), volume: *volume, is_read_only: false }
}

/// Returns the directory of one copy in the run folder.
fn copy_directory(storages: &Storages, port: u32) -> PathBuf {
    storages.run_dir.join("mirrors").join(port.to_string())
}

/// Returns the folder with the copies of a storage. Other storages and clusters may have been given the same `folder`.
fn copies_in(storages: &Storages, storage: &Name, folder: &Path) -> PathBuf {
    folder.join("copies").join(format!("{}-{storage}", storages.cluster))
}
