//! Finds the paths of a device in /sys. A multipath device has several; any other device is its own only path.
//! Reservation commands go to each path directly: the device mapper gives up at the first path that is down, and in
//! Linux 6.1 it turns "preempt and abort" into "preempt" (drivers/md/dm.c).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

const DISKS: &str = "/sys/block";

/// One way from this node to a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DevicePath {
    /// The kernel's name, such as `sdb`.
    pub name: String,
    /// The file in /dev.
    node: PathBuf,
}

/// Returns the folder in /sys of the block device with this number.
pub(crate) fn folder_of(number: u64) -> PathBuf {
    PathBuf::from(format!("/sys/dev/block/{}:{}", major(number), minor(number)))
}

/// Returns all paths of `device`, also those that are down.
pub(crate) fn of(device: &Path) -> io::Result<Vec<DevicePath>> {
    let folder = folder_of(fs::metadata(device)?.rdev()).canonicalize()?;
    if !is_multipath(device) {
        let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        return Ok(vec![DevicePath { name, node: device.to_owned() }]);
    }
    let mut paths = listed(&folder.join("slaves"));
    paths.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(paths)
}

/// Returns all paths of the SCSI device with that id, also those that no multipath device has.
pub(crate) fn with_wwid(wwid: &str) -> Vec<DevicePath> {
    let mut paths = listed(Path::new(DISKS));
    paths.retain(|path| path.is_scsi() && path.wwid().is_some_and(|own| own == wwid));
    paths.sort_by(|one, other| one.name.cmp(&other.name));
    paths
}

/// Returns the number of writes so far of each disk of this node that has had any, by its name.
pub(crate) fn all_writes() -> BTreeMap<String, u64> {
    let count = |path: DevicePath| path.writes().filter(|writes| *writes > 0).map(|writes| (path.name, writes));
    listed(Path::new(DISKS)).into_iter().filter_map(count).collect()
}

/// Only the multipath target has request queues (`mq`). In its other mode it is known by the id that multipathd gives it.
pub(crate) fn is_multipath(device: &Path) -> bool {
    let Ok(folder) = fs::metadata(device).map(|found| folder_of(found.rdev())) else { return false };
    fs::read_to_string(folder.join("dm/uuid")).is_ok_and(|id| id.starts_with("mpath-") || folder.join("mq").exists())
}

fn listed(folder: &Path) -> Vec<DevicePath> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| DevicePath::named(&entry.file_name().to_string_lossy())).collect()
}

impl DevicePath {
    pub fn named(name: &str) -> DevicePath {
        DevicePath { name: name.to_owned(), node: Path::new("/dev").join(name) }
    }

    pub fn node(&self) -> &Path {
        &self.node
    }

    /// Opens it for reading, which is enough for root. udev would examine the disk after each close for writing.
    pub fn open(&self) -> io::Result<File> {
        let file = File::open(&self.node)?;
        let number = file.metadata()?.rdev();
        match self.read("dev") == Some(format!("{}:{}", major(number), minor(number))) {
            true => Ok(file),
            false => Err(io::Error::other(format!("{} is not the kernel's {}", self.node.display(), self.name))),
        }
    }

    /// False while a command would fail, or would wait for the transport to reconnect.
    pub fn is_running(&self) -> bool {
        self.read("device/state").is_none_or(|state| matches!(state.as_str(), "running" | "live"))
    }

    pub fn is_scsi(&self) -> bool {
        self.name.starts_with("sd")
    }

    /// Whether it leads to a controller that keeps keys, but neither reads nor writes for now (ALUA).
    pub fn is_standby(&self) -> bool {
        self.read("device/access_state").is_some_and(|state| state == "standby")
    }

    /// Whether the array gives the vendor name of Linux's own target.
    pub fn is_lio(&self) -> bool {
        self.read("device/vendor").is_some_and(|vendor| vendor == "LIO-ORG")
    }

    /// Returns the id that all paths of one SCSI device share.
    pub fn wwid(&self) -> Option<String> {
        self.read("device/wwid").filter(|id| !id.is_empty())
    }

    /// Returns the number of commands that have failed. Only SCSI counts them.
    pub fn errors(&self) -> Option<u64> {
        u64::from_str_radix(self.read("device/ioerr_cnt")?.trim_start_matches("0x"), 16).ok()
    }

    /// Returns the number of writes that have ended, well or not.
    pub fn writes(&self) -> Option<u64> {
        self.read("stat")?.split_whitespace().nth(4)?.parse().ok()
    }

    /// Whether a write is under way, or one has ended since there were `before`.
    pub fn is_written(&self, before: u64) -> bool {
        let under_way = self.read("inflight").is_some_and(|both| both.split_whitespace().nth(1) != Some("0"));
        under_way || self.writes() != Some(before)
    }

    fn read(&self, file: &str) -> Option<String> {
        Some(fs::read_to_string(Path::new(DISKS).join(&self.name).join(file)).ok()?.trim().to_owned())
    }
}
