//! Mounts the volumes of [`Engine`](super::Engine)s in the run folder, and unmounts each when its last user has left.
//!
//! A user is a workload, or a loan of this agent. Everything about a mount is in its folder, so any agent can end it:
//! `note` names the device, `mount` is the mount point, and `users` has a file for each user. Work on a device may hang, so
//! it has the lock of that mount alone, and nobody waits for that for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::{Loan, WatchedVolume};
use cluster::{Name, Storage, VolumeAccess, VolumeId};
use rustix::fs::CWD;
use rustix::mount::{MountAttrFlags, MoveMountFlags, move_mount};
use serde::{Deserialize, Serialize};

use super::gauges::Gauges;
use super::layer::{self, Layered};
use super::{Opened, size_of, turn_of};
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::host::progress::Progress;
use crate::storage::block::ext4::{self, BLOCK_BYTES, Format, Superblock};
use crate::storage::block::image::WRITTEN_WITHIN;
use crate::storage::block::watch::{self, WATCHED, Watched};
use crate::storage::block::{Access, device, fence, repair};
use crate::storage::driver::{Storages, template_folder};
use crate::storage::error::{Result, StorageError};
use crate::storage::folder::layout::Layout;
use crate::storage::stalls::LONG_STALL;

const WRITING: &[&str] = &["errors=remount-ro"];
const READING: &[&str] = &["ro", "noload"];
/// Time for which a user waits for the lock, for a mount of somebody else, or for more room.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time for which a workload that has ended waits for loans, so that its successor finds the volume free.
const LOANS_END_WITHIN: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);
/// Time for which a trim holds the lock in each round, and before the end of a mount that only a job has used.
const TRIM_STEP: Duration = Duration::from_millis(250);
const LAST_TRIM: Duration = Duration::from_secs(5);
/// A file in the folder of a mount: a container has used it, whose stop or move must not wait for a trim.
const HAS_RUN: &str = "has-run";
/// Beginning of the name of a user that is a loan, and extension of one that has left.
const LOAN: &str = "loan-";
const LEFT: &str = "left";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub storage: Name,
    pub volume: VolumeId,
    pub is_read_only: bool,
}

pub struct Want<'a> {
    /// The name of a workload's cgroup. With `+` and a word it is a further user, which ends with that workload too.
    pub user: &'a str,
    /// `None` uses the mount of the holder, and makes none.
    pub turn: Option<u64>,
    /// The room that it needs, if the leader's orders do not name the volume.
    pub bytes: u64,
    /// It waits until the file system has grown.
    pub needs_room: bool,
    /// Whether a file system may be made or must be repaired, if the volume is not mounted yet.
    pub access: VolumeAccess,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Note {
    storage: Storage,
    volume: VolumeId,
    opened: Opened,
    /// The size of the file system.
    bytes: u64,
    /// `None` for a reader, for a mount of an older agent, and without a device mapper.
    #[serde(default)]
    layer: Option<PathBuf>,
}

impl Note {
    /// Returns the device that is mounted.
    fn mounted(&self) -> &Path {
        self.layer.as_ref().unwrap_or(&self.opened.device)
    }
}

pub struct Mounts {
    folder: PathBuf,
    /// The room that each volume of the newest orders is to offer.
    sizes: Mutex<BTreeMap<(Name, VolumeId), u64>>,
    locked: Mutex<BTreeSet<PathBuf>>,
    unlocked: Condvar,
    /// The mounts that a thread is ending or growing.
    tended: Mutex<BTreeSet<PathBuf>>,
    loans: AtomicU64,
    gauges: Gauges,
}

struct Lock<'a>(&'a Mounts, &'a Path);

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        lock(&self.0.locked).remove(self.1);
        self.0.unlocked.notify_all();
    }
}

/// A volume that stays mounted until this is dropped.
pub struct Borrowed {
    storages: Storages,
    user: String,
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        self.storages.mounts.leave(&self.storages, &self.user, None);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn name_of(user: &Path) -> &str {
    user.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the workload or loan that the file of a user stands for.
fn owner_of(user: &Path) -> &str {
    name_of(user).split(['+', '.']).next().unwrap_or_default()
}

fn has_left(user: &Path) -> bool {
    user.extension().is_some_and(|extension| extension == LEFT)
}

fn users(mount: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(&mount.join("users"))
}

fn read_note(mount: &Path) -> Option<Note> {
    serde_json::from_slice(&fs::read(mount.join("note")).ok()?).ok()
}

fn write_note(mount: &Path, note: &Note) -> Result<()> {
    fs::write(mount.join("note.new"), serde_json::to_vec(note).map_err(std::io::Error::from)?)?;
    Ok(fs::rename(mount.join("note.new"), mount.join("note"))?)
}

/// The note for [`watch::fault`] is written last, and removed first.
fn is_mounted(mount: &Path) -> bool {
    mount.join(WATCHED).exists()
}

impl Mounts {
    pub fn new(run_dir: &Path) -> Mounts {
        let (sizes, locked, unlocked, tended, loans, gauges) = Default::default();
        Mounts { folder: run_dir.join("volumes"), sizes, locked, unlocked, tended, loans, gauges }
    }

    fn folder_of(&self, key: &Key) -> PathBuf {
        self.folder.join(format!("{}.{}{}", key.storage, key.volume.0, if key.is_read_only { ".ro" } else { "" }))
    }

    /// Returns the mount point, whether the volume is mounted or not.
    pub fn point(&self, key: &Key) -> PathBuf {
        self.folder_of(key).join("mount")
    }

    /// Returns the mount point of a volume that is mounted.
    pub fn top(&self, key: &Key) -> Result<PathBuf> {
        if is_mounted(&self.folder_of(key)) { Ok(self.point(key)) } else { Err(StorageError::NotHeldHere) }
    }

    pub fn layered(&self, key: &Key) -> Option<Layered> {
        let Note { storage, opened, .. } = read_note(&self.folder_of(key)).filter(|note| note.layer.is_some())?;
        let scratch = template_folder(&storage).to_owned();
        Some(Layered { folder: self.folder_of(key), top: self.point(key), device: opened.device, scratch })
    }

    pub fn has_stalled(&self, leaf: &str, since: Instant) -> Option<bool> {
        let own = entries(&self.folder).filter(|mount| users(mount).any(|user| owner_of(&user) == leaf));
        own.map(|mount| self.gauges.has_stalled(&mount, since)).max()
    }

    /// Returns for how long the device of the volume has not answered.
    pub fn hangs_for(&self, key: &Key) -> Option<Duration> {
        self.gauges.hangs_for(&self.folder_of(key))
    }

    /// Does not count the time so far as a hang of the volume's device.
    pub fn excuse(&self, key: &Key) {
        self.gauges.excuse(&self.folder_of(key));
    }

    /// Whether the device of the volume is open.
    pub fn has(&self, key: &Key) -> bool {
        self.folder_of(key).join("note").exists()
    }

    /// Returns the device of the volume, if that is open.
    pub fn opened(&self, key: &Key) -> Option<Opened> {
        read_note(&self.folder_of(key)).map(|note| note.opened)
    }

    /// Returns the devices that are open on one storage.
    pub fn opened_on(&self, storage: &Name) -> Vec<(VolumeId, Opened)> {
        let own = entries(&self.folder).filter(|mount| name_of(mount).split('.').next() == Some(storage.as_str()));
        own.filter_map(|mount| read_note(&mount)).map(|note| (note.volume, note.opened)).collect()
    }

    /// Returns the size of the content of a volume that is mounted. Does not block: ext4 counts that in memory.
    pub fn bytes_used(&self, key: &Key) -> Option<u64> {
        let room = rustix::fs::statvfs(self.top(key).ok()?).ok().filter(|_| is_mounted(&self.folder_of(key)))?;
        Some(room.f_blocks.saturating_sub(room.f_bfree) * room.f_frsize)
    }

    /// Makes the users of a mount end, as if its file system had failed.
    pub fn note_fault(&self, key: &Key, fault: &str) {
        watch::note_fault(&self.folder_of(key).join(WATCHED), fault);
    }

    pub fn follow(&self, volumes: &[WatchedVolume]) {
        *lock(&self.sizes) = volumes.iter().map(|it| ((it.storage.clone(), it.volume), it.bytes)).collect();
    }

    fn lock<'a>(&'a self, mount: &'a Path) -> Result<Lock<'a>> {
        let waited = self.unlocked.wait_timeout_while(lock(&self.locked), PATIENCE, |locked| locked.contains(mount));
        let is_free = waited.unwrap_or_else(PoisonError::into_inner).0.insert(mount.to_owned());
        if is_free { Ok(Lock(self, mount)) } else { Err(StorageError::Busy) }
    }

    /// Mounts a volume for a workload, or for this agent if that is all that `user` names. Returns the mount point.
    pub fn lend(&self, storages: &Storages, loan: &Loan, user: &str, needs_room: bool) -> Result<PathBuf> {
        let key = Key { storage: loan.storage.name.clone(), volume: loan.volume, is_read_only: false };
        let turn = loan.after.map(|number| turn_of(number) + 1);
        let want = Want { user, turn, bytes: loan.bytes, needs_room, access: VolumeAccess::Create };
        Ok(self.attach(storages, &loan.storage, &key, &want).step(format_args!("storage {}", key.storage))?)
    }

    pub fn borrow(&self, storages: &Storages, loan: &Loan, needs_room: bool) -> Result<Borrowed> {
        let user = format!("{LOAN}{}-{}", std::process::id(), self.loans.fetch_add(1, Ordering::Relaxed));
        let borrowed = Borrowed { storages: storages.clone(), user };
        self.lend(storages, loan, &borrowed.user, needs_room).map(|_| borrowed)
    }

    /// Makes the user one of the volume, mounts that if need be, and returns the mount point.
    pub fn attach(&self, storages: &Storages, storage: &Storage, key: &Key, want: &Want<'_>) -> Result<PathBuf> {
        let (mount, until) = (self.folder_of(key), Instant::now() + PATIENCE);
        let progress = Progress::of_area(&storages.run_dir, want.user.split('+').next().unwrap_or_default());
        loop {
            match self.try_attach(storages, storage, key, want, &progress) {
                Err(StorageError::NotHeldHere | StorageError::Busy | StorageError::NotClosed)
                    if Instant::now() < until =>
                {
                    std::thread::sleep(LOOK * 20)
                }
                attached => break attached?,
            }
        }
        let until = Instant::now() + PATIENCE;
        while want.needs_room && !self.lock(&mount).and_then(|_locked| self.fit(storages, &mount))? {
            if Instant::now() >= until {
                return Err(StorageError::NotGrown);
            }
            progress.waits_for("its volume to grow");
            std::thread::sleep(LOOK * 20);
        }
        Ok(self.point(key))
    }

    fn try_attach(
        &self,
        storages: &Storages,
        storage: &Storage,
        key: &Key,
        want: &Want<'_>,
        progress: &Progress,
    ) -> Result<()> {
        let mount = self.folder_of(key);
        let (_locked, engine) = (self.lock(&mount)?, storages.engine(storage)?);
        let join = || {
            make_folder(&mount.join("users"), 0o700)?;
            let is_job = want.needs_room || want.user.starts_with(LOAN);
            if !is_job {
                fs::write(mount.join(HAS_RUN), "")?;
            }
            fs::write(mount.join("users").join(want.user), want.bytes.to_string())
        };
        if let Some(mut note) = read_note(&mount) {
            let is_sound = is_mounted(&mount) && watch::fault(&mount.join(WATCHED)).is_none();
            let later = want.turn.filter(|turn| *turn > note.opened.turn);
            if is_sound && later.map_or(Ok(true), |turn| engine.renew(key.volume, &mut note.opened, turn))? {
                return write_note(&mount, &note).and_then(|()| Ok(join()?));
            } else if users(&mount).any(|user| !has_left(&user)) {
                return Err(StorageError::Busy);
            }
            self.close(storages, &mount)?;
        }
        let turn = want.turn.ok_or(StorageError::NotHeldHere)?;
        join()?;
        let mounted = (|| {
            let (opened, _device) = match (key.is_read_only, self.room_of(&mount, key)) {
                (true, _) => engine.open_read_only(key.volume)?,
                (false, 0) => return Err(StorageError::NotAssigned),
                (false, bytes) => (engine.open(key.volume, turn, bytes, want.access, progress)?, None),
            };
            let mut note = Note { storage: storage.clone(), volume: key.volume, opened, bytes: 0, layer: None };
            // Without a note, nothing else would give the device back.
            write_note(&mount, &note).inspect_err(|_| drop(engine.close(key.volume, &note.opened)))?;
            mount_device(
                &mount,
                &mut note,
                if key.is_read_only { Access::Read } else { want.access.into() },
                progress,
            )?;
            write_note(&mount, &note)?;
            // From here on the layer is measured, which also counts the requests that a frozen device keeps out.
            self.gauges.forget(&mount);
            Watched::note(&mount.join(WATCHED), note.mounted(), None, progress)
        })();
        if mounted.is_err() {
            let _ = fs::remove_file(mount.join("users").join(want.user));
            let _ = self.close(storages, &mount);
        } else if let Err(error) = self.fit(storages, &mount) {
            tracing::warn!(volume = %key.volume, error = crate::chain(&error), "the volume keeps its size");
        }
        mounted
    }

    /// Returns the room that the orders and the users of a mount ask for; 0 if none does.
    fn room_of(&self, mount: &Path, key: &Key) -> u64 {
        let asked =
            users(mount).filter(|user| !has_left(user)).filter_map(|user| fs::read_to_string(user).ok()?.parse().ok());
        asked.chain(lock(&self.sizes).get(&(key.storage.clone(), key.volume)).copied()).max().unwrap_or(0)
    }

    /// Grows a file system that is too small, and keeps back what is above its size or what its disks lack. Returns whether it
    /// has grown enough. Needs the lock.
    fn fit(&self, storages: &Storages, mount: &Path) -> Result<bool> {
        let Some(mut note) = read_note(mount).filter(|note| note.opened.turn != 0 && is_mounted(mount)) else {
            return Ok(true);
        };
        let key = Key { storage: note.storage.name.clone(), volume: note.volume, is_read_only: false };
        let (bytes, device) = (self.room_of(mount, &key), note.mounted().to_owned());
        let engine = storages.engine(&note.storage)?;
        if bytes > size_of(&note.opened.device) {
            engine.grow(note.volume, bytes)?;
        }
        if note.layer.is_some() {
            layer::refresh(mount, &note.opened.device, &device).step("reload its device")?;
        }
        if bytes > note.bytes && size_of(&device) > note.bytes {
            note.bytes = size_of(&device);
            ext4::grow(&File::open(mount.join("mount"))?.into(), note.bytes / BLOCK_BYTES)
                .step("grow its file system")?;
            write_note(mount, &note)?;
        }
        if bytes != 0 {
            let image = Layout::new(mount.join("mount")).disk(cluster::DiskId(note.volume.0));
            let unbacked_on = |disks| self.gauges.unbacked(mount, &image, &disks, note.opened.writes_through);
            let unbacked = engine.disks(note.volume).map_or(Ok(0), unbacked_on);
            unbacked
                .and_then(|least| ext4::keep_back(&device, note.bytes, note.bytes.saturating_sub(bytes), least))
                .step("limit its file system")?;
        }
        Ok(note.bytes >= bytes)
    }

    /// Unmounts the volume everywhere, and gives its device back. Needs the lock.
    fn close(&self, storages: &Storages, mount: &Path) -> Result<()> {
        missing_is_fine(fs::remove_file(mount.join(WATCHED)))?;
        crate::storage::volume::mount_points::remove_one(&mount.join("mount")).step("unmount it")?;
        if let Some(note) = read_note(mount) {
            let (device, until) = (&note.opened.device, Instant::now() + WRITTEN_WITHIN);
            // The loop device of a reader goes by itself, and may be another's by now.
            let is_loop = note.opened.turn == 0 && name_of(device).starts_with("loop");
            if note.opened.turn != 0 {
                layer::recall(mount);
                layer::remove(device);
            }
            while !is_loop && !device::is_unused(device)? {
                if Instant::now() >= until {
                    return Err(StorageError::DeviceInUse {
                        device: device.clone(),
                        seconds: WRITTEN_WITHIN.as_secs(),
                    });
                }
                std::thread::sleep(LOOK);
            }
            // An engine takes the device for unused from here on.
            fs::rename(mount.join("note"), mount.join("note.old"))?;
            storages.engine(&note.storage)?.close(note.volume, &note.opened).inspect_err(|_| {
                let _ = fs::rename(mount.join("note.old"), mount.join("note"));
            })?;
        }
        self.gauges.forget(mount);
        Ok(missing_is_fine(fs::remove_dir_all(mount))?)
    }

    /// Ends a user and those named after it, on one volume or on all. Returns their files, which go when all is written.
    pub fn leave(&self, storages: &Storages, user: &str, volume: Option<VolumeId>) -> Vec<PathBuf> {
        let is_chosen =
            |mount: &PathBuf| volume.is_none_or(|it| name_of(mount).split('.').nth(1) == Some(&it.0.to_string()));
        let mut left = Vec::new();
        for mount in entries(&self.folder).filter(is_chosen) {
            let is_named = |file: &PathBuf| owner_of(file) == user || name_of(file).split('.').next() == Some(user);
            let own: Vec<PathBuf> = users(&mount).filter(is_named).collect();
            own.iter().for_each(|file| drop(fs::rename(file, file.with_extension(LEFT))));
            if !own.is_empty() {
                self.tend(storages, mount);
            }
            left.extend(own.iter().map(|file| file.with_extension(LEFT)));
        }
        left
    }

    /// Ends a user, and waits until everything that it has written is on the storage.
    pub fn release(&self, storages: &Storages, user: &str, volume: Option<VolumeId>) -> Result<()> {
        let (left, until) = (self.leave(storages, user, volume), Instant::now() + WRITTEN_WITHIN);
        while let Some(mount) = left.iter().find(|file| file.exists()).and_then(|file| file.ancestors().nth(2)) {
            if Instant::now() >= until {
                let device = read_note(mount).map_or_else(|| mount.to_owned(), |note| note.opened.device);
                return Err(StorageError::DeviceInUse { device, seconds: WRITTEN_WITHIN.as_secs() });
            }
            self.tend(storages, mount.to_owned());
            std::thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Starts a thread that ends a mount without users, or else writes and fits it. There is one at most for each mount.
    fn tend(&self, storages: &Storages, mount: PathBuf) {
        if !lock(&self.tended).insert(mount.clone()) {
            return;
        }
        let storages = storages.clone();
        std::thread::spawn(move || {
            if let Err(error) = storages.mounts.settle(&storages, &mount) {
                tracing::warn!(mount = %mount.display(), error = crate::chain(&error), "a volume cannot be released or grown yet");
                std::thread::sleep(LOANS_END_WITHIN);
            }
            lock(&storages.mounts.tended).remove(&mount);
        });
    }

    fn settle(&self, storages: &Storages, mount: &Path) -> Result<()> {
        let until = Instant::now() + LOANS_END_WITHIN;
        let is_loan = |user: &PathBuf| name_of(user).starts_with(LOAN);
        let waits = || {
            users(mount).any(|it| has_left(&it) && !is_loan(&it))
                && users(mount).any(|it| !has_left(&it) && is_loan(&it))
        };
        while waits() && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
        // A start may take long, and the next round looks again.
        let Ok(_locked) = self.lock(mount) else { return Ok(()) };
        let (left, staying): (Vec<PathBuf>, Vec<PathBuf>) = users(mount).partition(|user| has_left(user));
        if staying.is_empty() {
            // A job may have removed a snapshot, and the container may stay stopped for long.
            if !mount.join(HAS_RUN).exists() && self.fit(storages, mount).is_ok() {
                self.gauges.hurry_trim(mount);
                self.trim(storages, mount, LAST_TRIM);
            }
            return self.close(storages, mount);
        }
        if !left.is_empty() && is_mounted(mount) {
            // A file system that has failed has nothing more to write.
            let _ = File::open(mount.join("mount")).map(rustix::fs::syncfs);
        }
        left.iter().for_each(|user| drop(fs::remove_file(user)));
        self.fit(storages, mount)?;
        self.trim(storages, mount, TRIM_STEP);
        Ok(())
    }

    /// Gives free blocks back to the disks, if the volume is mounted without `discard`. Needs the lock.
    fn trim(&self, storages: &Storages, mount: &Path, limit: Duration) {
        let Some(note) = read_note(mount).filter(|note| note.opened.writes_through && is_mounted(mount)) else {
            return;
        };
        if let Some(copy) = storages.engine(&note.storage).ok().and_then(|engine| engine.thin_file(note.volume)) {
            self.gauges.trim(mount, &copy, limit);
        }
    }

    /// Ends and fits what is due. Needed every second or so. Returns the users of the volumes that hang.
    pub fn keep_up(&self, storages: &Storages) -> Vec<String> {
        let mut stalled = Vec::new();
        let own = format!("{LOAN}{}-", std::process::id());
        for mount in entries(&self.folder) {
            let mut users: Vec<PathBuf> = users(&mount).collect();
            for old in
                users.iter_mut().filter(|user| name_of(user).starts_with(LOAN) && !name_of(user).starts_with(&own))
            {
                let _ = fs::rename(&*old, old.with_extension(LEFT));
                old.set_extension(LEFT);
            }
            if self.gauges.sample(&mount, || Some(read_note(&mount)?.mounted().to_owned())) > Some(LONG_STALL) {
                stalled.extend(users.iter().map(|user| owner_of(user).to_owned()));
            }
            if self.gauges.is_fit_due(&mount) || users.is_empty() || users.iter().any(|user| has_left(user)) {
                self.tend(storages, mount);
            }
        }
        stalled
    }

    /// Ends every user, for a node that has left. Returns whether all volumes were unmounted by `until`.
    pub fn end_all(&self, storages: &Storages, until: Instant) -> bool {
        for user in entries(&self.folder).flat_map(|mount| users(&mount)) {
            let _ = fs::rename(&user, user.with_extension(LEFT));
        }
        while entries(&self.folder).next().is_some() && Instant::now() < until {
            self.keep_up(storages);
            std::thread::sleep(LOOK * 10);
        }
        entries(&self.folder).next().is_none()
    }

    /// Returns the cgroups of the workloads that use one volume.
    pub fn workloads_of(&self, key: &Key) -> Vec<String> {
        users(&self.folder_of(key))
            .map(|user| owner_of(&user).to_owned())
            .filter(|user| !user.starts_with(LOAN))
            .collect()
    }

    /// Returns each workload that uses a volume, with the note for [`watch::fault`].
    pub fn workloads(&self) -> Vec<(String, PathBuf)> {
        let of_mount =
            |mount: PathBuf| users(&mount).map(move |user| (owner_of(&user).to_owned(), mount.join(WATCHED)));
        entries(&self.folder).flat_map(of_mount).filter(|(user, _)| !user.starts_with(LOAN)).collect()
    }
}

/// Mounts the file system of the note's device at the mount point in `mount`, and completes the note. Makes it on a new device.
fn mount_device(mount: &Path, note: &mut Note, access: Access, progress: &Progress) -> Result<()> {
    let is_read_only = access == Access::Read;
    if !is_read_only {
        let warn = |error: &std::io::Error| tracing::warn!(%error, "the device mapper fails, so backups of this volume pause longer");
        note.layer = layer::add(&note.opened.device).inspect_err(warn).ok();
    }
    // DRBD 8.4 never ends a flush that is under way when it freezes: it resumes only the requests of its transfer log,
    // and `drbd_send_and_submit` leaves flushes out of that. So the layer drops those of mkfs and e2fsck.
    if let Some(layer) = note.layer.as_ref().filter(|_| note.opened.writes_through) {
        layer::drop_flushes(layer).step("set the write cache of its device")?;
    }
    let device = note.mounted();
    let (file, bytes) = (fence::read(device)?, size_of(device).saturating_sub(note.opened.spare_bytes));
    // On a LUN a new volume has the blocks of earlier ones, so its engine has formatted it.
    let began_as_zeros = !note.storage.kind.is_san();
    let superblock = Superblock::find(&file)?;
    if superblock.is_none() && !is_read_only && began_as_zeros && !ext4::has_spare_superblock(&file)? {
        if access != Access::Create {
            return Err(StorageError::VolumeMissing("file system on its device".to_owned()));
        }
        ext4::format(device, &Format { grows_from: Some(bytes), is_zeroed: true, ..Format::default() })?;
    }
    let growth = match is_read_only {
        // A backup may have it open for a while.
        true if !superblock.ok_or(StorageError::NoFileSystem)?.closed => return Err(StorageError::NotClosed),
        true => None,
        false => repair::prepare(device, access, Some(bytes), progress)?,
    };
    let mut options = if is_read_only { READING } else { WRITING }.to_vec();
    if began_as_zeros && !is_read_only {
        options.push("noinit_itable");
    }
    if note.opened.writes_through {
        // The layer takes flushes again when it gets a new table, for growth or a snapshot.
        options.push("nobarrier");
    } else if !is_read_only {
        // Removed files give their room back. On a device that writes through, each would cost a flush.
        options.push("discard");
    }
    let tree = repair::mount(device, &options, MountAttrFlags::empty())?;
    if note.storage.kind.is_mirror() {
        // A copy writes data through, but not the ranges that it is told to zero.
        ext4::tune(device, "extent_max_zeroout_kb", 0).step("set up its file system")?;
    }
    // The journal may have held a growth, which the mount has completed.
    let blocks = if is_read_only { 0 } else { Superblock::read(&file).step("read its superblock")?.blocks };
    let growth = growth.filter(|wanted| *wanted > blocks);
    growth.map(|wanted| ext4::grow(&tree, wanted)).transpose().step("grow its file system")?;
    let point = mount.join("mount");
    make_folder(&point, 0o700)?;
    move_mount(&tree, "", CWD, &point, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).step("mount it")?;
    note.bytes = bytes.max(blocks * BLOCK_BYTES);
    Ok(())
}
