//! The device of the device mapper between a volume and its file system. It passes everything through, and lets a backup
//! take a block snapshot whatever the engine is. The snapshot keeps the old content of overwritten blocks in a nameless
//! file on the node's disk, and goes with the backup's program.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fcntl_setfl};
use serde::{Deserialize, Serialize};

use super::size_of;
use crate::host::files::missing_is_fine;
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::block::{loop_device, mapper};

/// A file in the folder of a mount: the layer has the table for a snapshot, which takes no discards. The lock of that
/// folder is held for as long as the table must stay.
const HAS_SNAPSHOT: &str = "snapshot";
/// Further files there: the device is needed without its snapshot; the room of a snapshot that has overflowed.
const IS_RECALLED: &str = "recalled";
const OVERFLOWED: &str = "overflowed";
/// Sectors that are copied for the first write to one of them. Each such chunk costs 32 bytes of the kernel's memory.
const CHUNK_SECTORS: u32 = 64;
/// With less room than this, no snapshot is tried.
const ROOM_MIN: u64 = 32 << 20;

fn name_of(device: &Path) -> String {
    format!("quorate-{}", device.file_name().unwrap_or_default().display())
}

fn snapshot_of(device: &Path) -> String {
    format!("{}-snapshot", name_of(device))
}

fn pass_through(device: &Path) -> io::Result<()> {
    mapper::load(&name_of(device), size_of(device), "linear", &format!("{} 0", mapper::number_of(device)?))?;
    mapper::activate(&name_of(device))
}

/// Returns the new layer above `device`.
pub fn add(device: &Path) -> io::Result<PathBuf> {
    let layer = mapper::create(&name_of(device))?;
    pass_through(device).and_then(|()| layer.metadata()).inspect_err(|_| remove(device)).map(|_| layer)
}

/// Makes the kernel drop all flushes to `layer`, until its next table. On DRBD's own device this would last only until the
/// next connection or resize (`drbd_reconsider_queue_parameters`).
pub fn drop_flushes(layer: &Path) -> io::Result<()> {
    fs::write(loop_device::settings(layer).join("queue/write_cache"), "write through")
}

/// Removes what is above `device`, as soon as nobody uses it. After a failure, `device` stays in use.
pub fn remove(device: &Path) {
    let _ = (mapper::remove(&snapshot_of(device)), mapper::remove(&name_of(device)));
}

/// Gives the layer of the mount in `folder` the size of its device and its plain table, unless a backup uses it.
pub fn refresh(folder: &Path, device: &Path, layer: &Path) -> io::Result<()> {
    if size_of(layer) >= size_of(device) && !folder.join(HAS_SNAPSHOT).exists() {
        return Ok(());
    }
    let Some(_lock) = try_lock(folder)? else { return Ok(()) };
    mapper::remove(&snapshot_of(device)).and_then(|()| pass_through(device))?;
    missing_is_fine(fs::remove_file(folder.join(HAS_SNAPSHOT)))
}

/// Makes the backup give up that has a snapshot of the mount in `folder`, if there is one.
pub fn recall(folder: &Path) {
    let _ = fs::write(folder.join(IS_RECALLED), "");
}

fn try_lock(folder: &Path) -> io::Result<Option<File>> {
    let file = File::open(folder)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Ok(None),
        locked => Ok(locked.map(|()| Some(file))?),
    }
}

/// A mounted volume that has a layer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Layered {
    /// The folder of its mount, and its mount point.
    pub(super) folder: PathBuf,
    pub(crate) top: PathBuf,
    pub(super) device: PathBuf,
    /// A folder on the node's own disk.
    pub(super) scratch: PathBuf,
}

pub struct BlockSnapshot {
    pub device: PathBuf,
    of: Layered,
    room: u64,
    _open: File,
    _lock: File,
}

/// Returns the free room above the floor.
fn spare(folder: &Path) -> io::Result<u64> {
    let room = rustix::fs::statvfs(folder)?;
    Ok((room.f_bavail * room.f_frsize)
        .saturating_sub(cluster::query::volumes::space::floor(room.f_blocks * room.f_frsize)))
}

impl Layered {
    /// Prepares a snapshot. Returns `None` while another backup has one.
    pub fn prepare(&self) -> io::Result<Option<BlockSnapshot>> {
        let Some(lock) = try_lock(&self.folder)? else { return Ok(None) };
        let (name, bytes, origin) =
            (snapshot_of(&self.device), size_of(&self.device), mapper::number_of(&self.device)?);
        let room = (spare(&self.scratch)? / 2).min(bytes + ROOM_MIN) >> 20 << 20;
        let too_little = fs::read_to_string(self.folder.join(OVERFLOWED)).ok().and_then(|it| it.parse::<u64>().ok());
        if room < ROOM_MIN || too_little.is_some_and(|it| room < bytes.min(2 * it)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file =
            File::from(rustix::fs::open(&self.scratch, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR)?);
        file.set_len(room)?;
        // Some file systems have no direct I/O.
        let _ = fcntl_setfl(&file, OFlags::DIRECT);
        let (_store, store) = loop_device::with_blocks_of(&file, BLOCK_BYTES as u32)?;
        missing_is_fine(fs::remove_file(self.folder.join(IS_RECALLED)))?;
        fs::write(self.folder.join(HAS_SNAPSHOT), "")?;
        let device = match mapper::remove(&name).and_then(|()| mapper::create(&name)) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Ok(None),
            device => device?,
        };
        mapper::load(&name, bytes, "snapshot", &format!("{origin} {} N {CHUNK_SECTORS}", mapper::number_of(&store)?))?;
        let open = File::open(&device)?;
        mapper::remove(&name)?;
        // The origin learns the size of the chunks from the snapshots that are loaded (`origin_resume` in dm-snap.c).
        mapper::load(&name_of(&self.device), bytes, "snapshot-origin", &origin)?;
        mapper::activate(&name_of(&self.device))?;
        Ok(Some(BlockSnapshot { device, of: self.clone(), room, _open: open, _lock: lock }))
    }
}

impl BlockSnapshot {
    /// Fixes its moment. The kernel waits for the writes in flight first (`snapshot_resume`).
    pub fn take(&self) -> io::Result<()> {
        mapper::activate(&snapshot_of(&self.of.device))
    }

    /// Whether the kernel has dropped it, or its room is needed by containers. The next backup then takes none, unless
    /// there is more room.
    pub fn has_overflowed(&self) -> io::Result<bool> {
        let is_valid = mapper::status(&snapshot_of(&self.of.device))?.line.starts_with(|it: char| it.is_ascii_digit());
        if is_valid && spare(&self.of.scratch)? >= ROOM_MIN / 2 {
            return Ok(false);
        }
        fs::write(self.of.folder.join(OVERFLOWED), self.room.to_string()).map(|()| true)
    }

    pub fn is_recalled(&self) -> bool {
        self.of.folder.join(IS_RECALLED).exists()
    }
}
