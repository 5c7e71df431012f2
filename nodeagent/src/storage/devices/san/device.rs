//! Finds a LUN on this node: its multipath device, its paths, and what speaks against its use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::Lun;
use decide::san::Registrations;
use rustix::fs::OFlags;

use super::super::{run, size_of};
use super::error::SanError;
use super::gpt;
use super::labels::{self, Header};
use crate::storage::block::paths::{self, DevicePath};
use crate::storage::block::{device, loop_device, mapper, registrations};
use crate::storage::error::{DeviceError, Result};

const MULTIPATHD_ANSWERS_WITHIN: Duration = Duration::from_secs(20);
/// From version 0.11 on, multipathd checks a reinstated path at its next tick, which comes once a second.
const CHECKED_WITHIN: Duration = Duration::from_millis(1_500);
/// Number of waits for a check. Together they outlast the 5 s between the checks of older versions.
const CHECKS_MAX: u32 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The multipath device, or else the only path.
    pub top: PathBuf,
    /// The name of the multipath device.
    map: Option<String>,
    pub wwid: String,
}

fn holders_of(device: &Path) -> Vec<PathBuf> {
    let holders = fs::read_dir(loop_device::settings(device).join("holders")).into_iter().flatten().flatten();
    holders.map(|holder| Path::new("/dev").join(holder.file_name())).collect()
}

fn setting(device: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(loop_device::settings(device).join(name)).ok()?.trim().to_owned())
}

/// Opens a device past the page cache, which knows nothing of the writes of other nodes.
pub fn open_direct(device: &Path, is_written: bool) -> io::Result<File> {
    File::options().read(true).write(is_written).custom_flags(OFlags::DIRECT.bits() as i32).open(device)
}

impl Device {
    /// `path` may name the multipath device or one of its paths.
    pub fn find(path: &Path) -> Result<Device> {
        let folder = paths::folder_of(device::number_of(path)?).canonicalize()?;
        let named = Path::new("/dev").join(folder.file_name().unwrap_or_default());
        let top = holders_of(&named).into_iter().find(|holder| paths::is_multipath(holder)).unwrap_or(named);
        let paths = paths::of(&top)?;
        if paths.iter().any(|path| path.name.starts_with("nvme")) {
            return Err(SanError::Nvme(path.into()).into());
        }
        let wwid = match paths.iter().find_map(DevicePath::wwid) {
            Some(wwid) => wwid,
            None if paths.is_empty() => return Err(DeviceError::Offline(path.into()).into()),
            None => return Err(SanError::NoReservations(path.into()).into()),
        };
        Ok(Device { map: setting(&top, "dm/name"), top, wwid })
    }

    /// Returns all paths, also those that are down, and those that multipathd does not use yet.
    pub fn paths(&self) -> Vec<DevicePath> {
        paths::with_wwid(&self.wwid)
    }

    pub fn running_paths(&self) -> Vec<DevicePath> {
        self.paths().into_iter().filter(DevicePath::is_running).collect()
    }

    /// Returns the number of paths that carry writes.
    pub fn paths_up(&self) -> u32 {
        let status = self.map.as_ref().and_then(|map| mapper::status(map).ok());
        let is_active = |path: &DevicePath| {
            let active = mapper::number_of(path.node()).map(|number| format!(" {number} A "));
            status.as_ref().is_none_or(|status| active.is_ok_and(|active| status.line.contains(&active)))
        };
        self.running_paths().iter().filter(|path| is_active(path)).count() as u32
    }

    /// Returns the number of extents for volumes. The first extent has the labels, and the last MiB a copy of the GPT.
    pub fn extents(&self) -> u32 {
        let whole = size_of(&self.top).saturating_sub(labels::GPT_BYTES) / Lun::EXTENT_BYTES;
        whole.saturating_sub(1).min(Lun::EXTENTS_MAX.into()) as u32
    }

    pub fn block_bytes(&self) -> u64 {
        setting(&self.top, "queue/logical_block_size").and_then(|text| text.parse().ok()).unwrap_or(512)
    }

    /// Returns the node's name as an iSCSI initiator; empty on other transports.
    pub fn initiator(&self) -> String {
        let of_path = |path: &DevicePath| {
            let folder = loop_device::settings(path.node()).canonicalize().ok()?;
            let mut names = folder.iter().filter_map(|name| name.to_str());
            let session = names.find(|name| name.starts_with("session"))?;
            fs::read_to_string(Path::new("/sys/class/iscsi_session").join(session).join("initiatorname")).ok()
        };
        // RFC 3722 ignores the case of these names.
        self.paths().iter().find_map(of_path).map(|name| name.trim().to_lowercase()).unwrap_or_default()
    }

    pub fn is_lio(&self) -> bool {
        self.paths().iter().any(DevicePath::is_lio)
    }

    /// Reads on one path after the other. The multipath device would wait for ever if it had none.
    pub fn on_any_path<T>(&self, read: impl Fn(&DevicePath) -> io::Result<T>) -> io::Result<T> {
        let mut result = Err(io::Error::other("no path is up"));
        let mut paths = self.running_paths();
        // A standby path tells only the keys.
        paths.sort_by_cached_key(DevicePath::is_standby);
        for path in paths {
            result = result.or_else(|_| read(&path));
        }
        result
    }

    pub fn registrations(&self) -> io::Result<Registrations> {
        self.on_any_path(registrations::of)
    }

    pub fn header(&self) -> io::Result<Option<Header>> {
        self.on_any_path(|path| labels::read_header(&open_direct(path.node(), false)?))
    }

    /// Returns the header, unless the LUN has had another use since its format.
    pub fn intact_header(&self) -> io::Result<Option<Header>> {
        let is_ours = self.on_any_path(|path| gpt::is_ours(&open_direct(path.node(), false)?, self.block_bytes()))?;
        if is_ours { self.header() } else { Ok(None) }
    }

    /// Errs if a key would not fence this node, or a gate would keep multipathd from its paths.
    pub fn check_multipath(&self) -> Result<()> {
        let Some(map) = &self.map else {
            let number = mapper::number_of(&self.top)?;
            let of_udev = fs::read_to_string(format!("/run/udev/data/b{number}")).unwrap_or_default();
            let is_claimed = of_udev.lines().any(|line| line == "E:DM_MULTIPATH_DEVICE_PATH=1");
            return if is_claimed || self.paths().len() > 1 { Err(SanError::NoMultipath.into()) } else { Ok(()) };
        };
        match multipathd(&["getprkey", "map", map])?.trim() {
            "none" => Ok(()),
            _ => Err(SanError::ReservationKey.into()),
        }
    }

    /// Sends `command` for the multipath device, if there is one. The fence holds also if that fails.
    pub fn tell_map(&self, command: &str) {
        if let Some(map) = &self.map {
            tell(&[command, "map", map]);
        }
    }

    /// The same for one of its paths. Returns false if multipathd has failed.
    pub fn tell_path(&self, command: &str, path: &str) -> bool {
        let is_in_map = paths::of(&self.top).is_ok_and(|paths| paths.iter().any(|other| other.name == path));
        self.map.is_none() || !is_in_map || tell(&[command, "path", path])
    }

    /// Waits a few seconds until multipathd has found these reinstated paths alive. Its first check after an outage can
    /// fail. It then fails the path again, and does not queue writes until its next check, up to 20 s later.
    pub fn await_checks(&self, paths: &[String]) {
        for waits_left in (0..=CHECKS_MAX).rev() {
            let mut faulty = self.faulty_paths();
            faulty.retain(|path| paths.contains(path));
            for path in &faulty {
                self.tell_path("reinstate", path);
            }
            if faulty.is_empty() || waits_left == 0 {
                return;
            }
            std::thread::sleep(CHECKED_WITHIN);
        }
    }

    /// Returns the paths that have failed multipathd's last check; none if it does not answer.
    fn faulty_paths(&self) -> Vec<String> {
        let listed = self.map.as_ref().and_then(|_| multipathd(&["show", "paths", "raw", "format", "%d,%T"]).ok());
        let states = listed.iter().flat_map(|text| text.lines()).filter_map(|line| line.trim().split_once(','));
        states.filter(|(_, state)| ["faulty", "i/o timeout"].contains(state)).map(|(path, _)| path.to_owned()).collect()
    }

    /// Whether something on this node has it mounted or mapped. The mapping of a partition counts only if that is in use.
    pub fn is_in_use(&self) -> io::Result<bool> {
        let holders = holders_of(&self.top);
        if holders.is_empty() {
            return Ok(!device::is_unused(&self.top)?);
        }
        let is_idle_partition = |holder: &PathBuf| {
            setting(holder, "dm/uuid").is_some_and(|id| id.starts_with("part"))
                && device::is_unused(holder).unwrap_or(false)
        };
        Ok(!holders.iter().all(is_idle_partition))
    }
}

fn multipathd(arguments: &[&str]) -> Result<String> {
    run("multipathd", "multipath-tools", arguments, MULTIPATHD_ANSWERS_WITHIN)
}

fn tell(arguments: &[&str]) -> bool {
    let answer = multipathd(arguments);
    if let Err(error) = &answer {
        tracing::warn!(command = arguments.join(" "), error = crate::chain(error), "multipathd has failed");
    }
    answer.is_ok()
}
