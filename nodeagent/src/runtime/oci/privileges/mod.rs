//! The privileges of a system: nearly all capabilities, within a user namespace. See docs/guides/system-containers.md.
//! In: the ids and folders that were prepared for a container. Out: parts of its bundle.
//! The user namespace is the border to the node. Masks and read-only mounts of the bundle are hints to programs: the
//! container's root can unmount them.
//! Modules: `ids` (its users on the node), `devices`, `two_step_start` (between `create` and `start`
//! of the runtime), `lxcfs`, `cores` (its processors), `apparmor`.

mod apparmor;
pub mod two_step_start;
pub(super) mod cores;
pub(crate) mod devices;
pub(super) mod ids;
pub mod lxcfs;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use oci_spec::OciSpecError;
use oci_spec::runtime::{Capability, LinuxDeviceCgroupBuilder, LinuxDeviceType, LinuxResources, Mount, MountBuilder};

use self::devices::{BOOT_ID, DEVICES, Device};
use crate::storage::volume::shifted::{STORED, STORES};

/// Capabilities beyond those of a program. Those that are left out do nothing in a user namespace, and programs that see
/// them missing skip that work. `audit_write` and `ipc_lock` do nothing either, but Docker and MariaDB demand them.
const CAPABILITIES: [Capability; 18] = [
    Capability::AuditWrite,
    Capability::CheckpointRestore,
    Capability::DacReadSearch,
    Capability::IpcLock,
    Capability::IpcOwner,
    Capability::Lease,
    Capability::LinuxImmutable,
    Capability::Mknod,
    Capability::NetAdmin,
    Capability::NetBroadcast,
    Capability::NetRaw,
    Capability::SysAdmin,
    Capability::SysBoot,
    Capability::SysNice,
    Capability::SysPacct,
    Capability::SysPtrace,
    Capability::SysResource,
    Capability::SysTtyConfig,
];

/// All of /proc/sys but `net` is named folder by folder: crun makes everything below a read-only path read-only, too.
pub(super) const READ_ONLY: [&str; 11] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys/abi",
    "/proc/sys/debug",
    "/proc/sys/dev",
    "/proc/sys/fs",
    "/proc/sys/kernel",
    "/proc/sys/user",
    "/proc/sys/vm",
    "/proc/sysrq-trigger",
];

/// Kinds and places of two further mounts. The kernel lets a nested user namespace, as of rootless Podman, mount these
/// kinds only where one without covers exists. `two_step_start` mounts them, because runtimes refuse to do that here.
const UNCOVERED: [(&str, &str); 2] = [("proc", "/dev/.quorate/proc"), ("sysfs", "/dev/.quorate/sys")];

/// `two_step_start` mounts this file over the boot id of the node, so that the journal tells the boots of a system apart.
const OWN_BOOT_ID: &str = "/dev/.quorate/boot_id";

/// Time after SIGKILL until a container that still lives is taken to wait for FUSE.
const FUSE_PATIENCE: Duration = Duration::from_millis(500);

/// The additions for a container with the privileges of a system. Its capabilities cannot be had without its users.
pub(super) struct System {
    /// Its root on this node.
    pub first: u32,
    pub devices: Vec<Device>,
    /// Folder with the mount points that `devices` has filled.
    pub folder: PathBuf,
    /// It may make cgroup namespaces. With groups of version 1 it could get around its limits by that.
    pub nests_groups: bool,
    /// Name of its AppArmor profile.
    pub profile: Option<&'static str>,
}

impl System {
    pub fn new(first: u32, fuse: bool, folder: PathBuf) -> System {
        let nests_groups = guard::cgroup::Hierarchy::find().is_some_and(|found| !found.hybrid);
        System { first, devices: Device::all(fuse), folder, nests_groups, profile: apparmor::profile() }
    }

    pub fn capabilities(&self) -> impl Iterator<Item = Capability> {
        CAPABILITIES.into_iter()
    }

    pub fn mounts(&self) -> Result<Vec<Mount>, OciSpecError> {
        let mount = |target: &str, kind: &str, source: &Path, options: &[&str]| {
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            MountBuilder::default().destination(target).typ(kind).source(source).options(options).build()
        };
        let mut mounts = Vec::new();
        for (_, target) in UNCOVERED {
            // Makes the mount point.
            mounts.push(mount(target, "tmpfs", Path::new("tmpfs"), &["size=4k"])?);
        }
        mounts.push(mount(OWN_BOOT_ID, "bind", &self.folder.join(DEVICES).join(BOOT_ID), &["bind"])?);
        for device in &self.devices {
            mounts.push(mount(device.path, "bind", &device.below(&self.folder), &["bind"])?);
        }
        for store in STORES {
            mounts.push(mount(&format!("/var/lib/{store}"), "bind", &self.folder.join(STORED).join(store), &["bind"])?);
        }
        Ok(mounts)
    }

    /// Adds the rules for its devices.
    pub fn allow_devices(&self, resources: &mut LinuxResources) -> Result<(), OciSpecError> {
        let mut rules = resources.devices().clone().unwrap_or_default();
        for device in &self.devices {
            let rule = LinuxDeviceCgroupBuilder::default().allow(true).typ(LinuxDeviceType::C).access("rwm");
            rules.push(rule.major(device.major).minor(device.minor).build()?);
        }
        resources.set_devices(Some(rules));
        Ok(())
    }
}

/// Reason why this machine cannot run systems.
#[derive(Debug, thiserror::Error)]
pub enum NoSystems {
    #[error("the agent does not run as root")]
    NotRoot,
    #[error("Linux {0} is older than 5.19")]
    OldKernel(String),
    #[error("user namespaces are switched off; raise the sysctl user.max_user_namespaces")]
    NoUserNamespaces,
}

/// Returns why this machine cannot run systems, as far as that shows without starting one.
pub fn possible() -> Result<(), NoSystems> {
    if !rustix::process::geteuid().is_root() {
        return Err(NoSystems::NotRoot);
    }
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if !shifts_overlays(&release) {
        return Err(NoSystems::OldKernel(release));
    }
    match std::fs::read_to_string("/proc/sys/user/max_user_namespaces") {
        Ok(most) if most.trim() != "0" => Ok(()),
        _ => Err(NoSystems::NoUserNamespaces),
    }
}

/// Whether this kernel lays an overlay over idmapped mounts. Red Hat has added that to its 5.14.
fn shifts_overlays(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0_u32));
    [(); 2].map(|()| numbers.next().unwrap_or(0)) >= [5, 19] || release.contains(".el9")
}

/// Calls `end`, which kills the container of `bundle` after `grace`. A process that waits for a FUSE server cannot be
/// killed, so from then on its FUSE connections are aborted.
pub(super) fn aborting_fuse<T>(bundle: &Path, grace: Duration, end: impl FnOnce() -> T) -> T {
    let Some(owner) = guard::fuse::Owner::of(bundle) else { return end() };
    std::thread::scope(|scope| {
        let (over, is_over) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut wait = grace + FUSE_PATIENCE;
            while is_over.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                owner.abort();
                wait = FUSE_PATIENCE;
            }
            // If its starter died, `end` has not waited for its processes.
            owner.abort();
        });
        let ended = end();
        drop(over);
        ended
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_judged_by_their_release() {
        let releases = ["5.15.0-91-generic", "5.19.0", "6.1.0-18-amd64", "5.14.0-427.13.1.el9_4.x86_64", "4.18.0.el8"];
        assert_eq!(releases.map(shifts_overlays), [false, true, true, true, false]);
    }
}
