//! Registers the paths of a held SCSI device that come up after the mount, because the array refuses their writes until
//! then. A new path is registered as soon as the kernel announces it, which is usually before multipathd uses it.
//! The kernel does not repeat a refused write on another path, so such a write is reported as a failure of the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use libc::NETLINK_KOBJECT_UEVENT;
use netlink_sys::{Socket, SocketAddr};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::device;
use super::hold::{Holds, Mounted};
use super::paths::{self, DevicePath};
use super::watch::WATCHED;

/// Interval of looks at the paths. A path that returns is not announced; multipathd checks it every 5 s by default.
const EVERY: Duration = Duration::from_millis(250);
/// The netlink group of the kernel's own device events.
const KERNEL_EVENTS: u32 = 1;

/// A thread that looks after one disk of one container, whenever that is mounted. It ends with this value.
pub struct Registrar {
    _alive: Sender<()>,
}

impl Registrar {
    /// `note` is the file of [`crate::storage::disks::note_of`]. `refused` gets the name of a path on which a write was refused.
    pub fn start(note: PathBuf, refused: impl Fn(&str) + Send + 'static) -> Registrar {
        let (alive, owner) = channel();
        std::thread::spawn(move || {
            let events = listen().inspect_err(|error| tracing::warn!(%error, "new paths of devices are noticed late"));
            let mut known: Option<Known> = None;
            while owner.try_recv() == Err(TryRecvError::Empty) {
                let added = added_disks(events.as_ref().ok());
                let Some((device, key, writes)) = held(&note) else { continue };
                known.take_if(|known| known.key != key);
                let known = known.get_or_insert_with(|| Known { key, writes, ..Known::default() });
                // The keys go when the disk is let go, which is no failure.
                let is_held = || held(&note).is_some_and(|(_, now, _)| now == key);
                if let Some(path) = known.look(&device, &added, is_held).filter(|_| is_held()) {
                    refused(&path);
                }
            }
        });
        Registrar { _alive: alive }
    }
}

/// Returns the device, its key, and the writes of all disks before the mount; `None` unless it is mounted for writing.
fn held(note: &Path) -> Option<(PathBuf, u64, BTreeMap<String, u64>)> {
    note.with_extension(WATCHED).exists().then_some(())?;
    match Mounted::read(note).ok()??.holds {
        Holds::Device { path, key, writes, .. } => Some((path, key?, writes)),
        Holds::Loop { .. } => None,
    }
}

/// The paths of one mount, by their names.
#[derive(Default)]
struct Known {
    key: u64,
    /// Number of failed commands of each path when it last had the key. It is asked again when that changes.
    registered: BTreeMap<String, u64>,
    /// Number of writes of each path that are accounted for.
    writes: BTreeMap<String, u64>,
    /// Paths that may have got the key after this node lost the disk. They prove nothing until it is taken back.
    doubted: BTreeSet<String>,
    /// Paths that could not be registered, and were logged.
    logged: BTreeSet<String>,
}

impl Known {
    /// Registers the paths that lack the key. Returns the name of one that has had a write without it.
    fn look(&mut self, device: &Path, added: &[DevicePath], is_held: impl Fn() -> bool) -> Option<String> {
        let all = paths::of(device).ok()?;
        let ids: BTreeSet<String> = match !added.is_empty() && paths::is_multipath(device) {
            true => all.iter().filter_map(DevicePath::wwid).collect(),
            false => BTreeSet::new(),
        };
        for path in added {
            self.registered.remove(&path.name);
            self.doubted.remove(&path.name);
            self.writes.remove(&path.name);
        }
        let coming = added.iter().filter(|path| !all.contains(path) && path.wwid().is_some_and(|id| ids.contains(&id)));
        self.doubted.retain(|name| !device::take_back(&DevicePath::named(name), self.key));
        let mut refused = None;
        for path in coming.chain(&all) {
            if !self.doubted.contains(&path.name) && self.lacks_key(path) && self.register(path, &all, &is_held) {
                refused = Some(path.name.clone());
            }
        }
        refused
    }

    /// Whether the array says that `path` is not registered.
    fn lacks_key(&mut self, path: &DevicePath) -> bool {
        // In this order: the kernel counts the error of a write before the write.
        let (Some(writes), Some(errors)) = (path.writes(), path.errors()) else { return false };
        if !path.is_running() {
            // The kernel has repeated its writes on other paths.
            self.registered.remove(&path.name);
        } else if self.registered.get(&path.name) != Some(&errors) {
            match device::has_key(path, self.key) {
                Some(true) => drop(self.registered.insert(path.name.clone(), errors)),
                Some(false) => return true,
                None => return false,
            }
        }
        self.writes.insert(path.name.clone(), writes);
        false
    }

    /// Tries to register `path`. Returns whether it has had a write before that.
    fn register(&mut self, path: &DevicePath, all: &[DevicePath], is_held: impl Fn() -> bool) -> bool {
        let (errors, writes) = (path.errors(), path.writes().unwrap_or_default());
        let has_written = self.writes.insert(path.name.clone(), writes).unwrap_or_default() != writes && writes > 0;
        // A later holder has removed the key from all paths. Registering it again would let this node write.
        let still_holds = || {
            let has_key = |other: &DevicePath| other.is_running() && device::has_key(other, self.key) == Some(true);
            is_held() && all.iter().any(|other| other != path && !self.doubted.contains(&other.name) && has_key(other))
        };
        match device::register_if(path, self.key, still_holds) {
            Ok(()) => {
                tracing::info!(path = path.name, "registered a new path of a shared disk");
                self.logged.remove(&path.name);
                // The count of errors also grows by udev's probes and by notices of the array.
                has_written || path.errors() != errors && all.contains(path) && path.is_written(writes)
            }
            Err(error) => {
                // A command that fails may have reached the device all the same.
                if !device::take_back(path, self.key) {
                    self.doubted.insert(path.name.clone());
                }
                if self.logged.insert(path.name.clone()) {
                    tracing::warn!(
                        path = path.name,
                        error = crate::chain(&error),
                        "a path of a shared disk stays unregistered"
                    );
                }
                has_written
            }
        }
    }
}

/// Calls `tell` as soon as the kernel announces a SCSI disk, for as long as `goes_on`.
pub(crate) fn on_new_disks(goes_on: impl Fn() -> bool, tell: impl Fn()) {
    let events = listen().inspect_err(|error| tracing::warn!(%error, "new paths of devices are noticed late"));
    while goes_on() {
        if added_disks(events.as_ref().ok()).iter().any(|disk| disk.name.starts_with("sd")) {
            tell();
        }
    }
}

fn listen() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_KOBJECT_UEVENT)?;
    socket.bind(&SocketAddr::new(0, KERNEL_EVENTS))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Waits for an event of a block device, at most for [`EVERY`]. Returns the disks that were added.
fn added_disks(events: Option<&Socket>) -> Vec<DevicePath> {
    let Some(events) = events else {
        std::thread::sleep(EVERY);
        return Vec::new();
    };
    let until = Instant::now() + EVERY;
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        let timeout = Timespec { tv_sec: 0, tv_nsec: i64::from(left.subsec_nanos()) };
        // After an error the next look comes sooner, and finds the paths that are in use.
        let _ = poll(&mut [PollFd::new(events, PollFlags::IN)], Some(&timeout));
        let messages: Vec<_> = std::iter::from_fn(|| events.recv_from_full().ok()).collect();
        let of_disks: Vec<_> = messages.iter().filter_map(|(message, _)| disk_event(message)).collect();
        if !of_disks.is_empty() {
            let added = of_disks.into_iter().filter(|(action, _)| *action == "add");
            return added.map(|(_, name)| DevicePath::named(name)).collect();
        }
    }
    Vec::new()
}

/// Returns action and name from an event of a whole disk, which begins like `add@/devices/…/block/sdb`.
fn disk_event(message: &[u8]) -> Option<(&str, &str)> {
    let (action, path) = str::from_utf8(message.split(|byte| *byte == 0).next()?).ok()?.split_once('@')?;
    let (folder, name) = path.rsplit_once('/')?;
    folder.ends_with("/block").then_some((action, name))
}
