//! Notes by which any agent can release a block device without asking its storage, which may hang.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::watch::WATCHED;
use super::{device, loop_device};
use crate::host::files::missing_is_fine;

const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Written before a mount, and removed when the disk is let go. With it any agent can end the mount without asking the
/// storage, which may hang.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mounted {
    /// Number of the block device, as files on it show it.
    pub number: u64,
    pub holds: Holds,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holds {
    /// `sequence` tells this use of the loop device from later ones. Kernels before 5.15 have none.
    Loop { device: PathBuf, file: PathBuf, sequence: Option<u64> },
    /// `key` is that of its reservation; readers have none.
    Device {
        path: PathBuf,
        key: Option<u64>,
        /// Number of writes that each disk of the node had before the mount, by its name.
        #[serde(default)]
        writes: BTreeMap<String, u64>,
        /// The reservation outlasts the mount. It has shut out a node whose queued writes may arrive at any later time.
        #[serde(default)]
        keeps_key: bool,
    },
}

impl Mounted {
    pub fn read(note: &Path) -> io::Result<Option<Mounted>> {
        match fs::read(note) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn write(&self, note: &Path) -> io::Result<()> {
        let fresh = note.with_extension("new");
        fs::write(&fresh, serde_json::to_vec(self)?)?;
        fs::rename(fresh, note)
    }

    /// Whether the kernel is done with the disk.
    pub fn is_over(&self) -> io::Result<bool> {
        match &self.holds {
            Holds::Loop { device, file, sequence } => {
                Ok(loop_device::sequence(device) != *sequence || !loop_device::has(device, file)?)
            }
            // Other readers on this node may have it, and none of them writes.
            Holds::Device { key: None, .. } => Ok(true),
            Holds::Device { path, .. } => device::is_unused(path),
        }
    }

    /// Waits until the kernel is done, gives the reservation of a device back unless it is to be kept, and removes the
    /// note. Returns false if the disk is still in use after `patience`.
    pub fn end(&self, note: &Path, patience: Duration) -> io::Result<bool> {
        let until = Instant::now() + patience;
        while !self.is_over()? {
            if Instant::now() >= until {
                return Ok(false);
            }
            std::thread::sleep(LOOK_AGAIN);
        }
        // Removed first, so that the registrar adds no path any more.
        missing_is_fine(fs::remove_file(note.with_extension(WATCHED)))?;
        if let Holds::Device { path, key: Some(key), keeps_key: false, .. } = &self.holds {
            // If this fails, the next holder removes the key.
            let _ = device::unregister(path, *key);
        }
        missing_is_fine(fs::remove_file(note)).map(|()| true)
    }
}
