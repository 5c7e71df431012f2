//! Makes the devices of a system. Runs in `quorate-agent shift-users`, in the starter's mounts.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::mount::{MountFlags, mount};
use serde::{Deserialize, Serialize};

use crate::host::files::write_readable;

/// Names of mount points in the container's folder.
pub const DEVICES: &str = "devices";
/// File beside the devices with an id for this boot.
pub const BOOT_ID: &str = "boot_id";
pub const NUMBERS: &str = "numbers";

/// A character device beyond those that every container has.
#[derive(Clone, Copy, Debug)]
pub struct Device {
    pub path: &'static str,
    pub major: u32,
    pub minor: u32,
}

impl Device {
    pub fn all(fuse: bool) -> Vec<Device> {
        let fuse = fuse.then_some(Device { path: "/dev/fuse", major: 10, minor: 229 });
        [Device { path: "/dev/net/tun", major: 10, minor: 200 }].into_iter().chain(fuse).collect()
    }

    /// Path of the node that is made for one container. That of the machine may be closed to its users.
    pub fn below(&self, folder: &Path) -> PathBuf {
        folder.join(DEVICES).join(Path::new(self.path).file_name().unwrap_or_default())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevicePlan {
    pub fuse: bool,
    /// Read only by the programs before 0.2.0, which an agent runs if the files are put back to such a version.
    pub kept: PathBuf,
}

impl DevicePlan {
    /// `folder` holds the container's mount points.
    pub fn make_devices(&self, folder: &Path, first: u32) -> anyhow::Result<()> {
        mount("tmpfs", folder.join(DEVICES), "tmpfs", MountFlags::NOSUID | MountFlags::NOEXEC, c"size=64k,mode=755")?;
        write_readable(&folder.join(DEVICES).join(BOOT_ID), format!("{}\n", uuid::Uuid::new_v4()).as_bytes())?;
        for device in Device::all(self.fuse) {
            let path = device.below(folder);
            mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), makedev(device.major, device.minor))?;
            chown(&path, Some(first), Some(first))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
        }
        Ok(())
    }
}
