//! Saves the processes of a container with CRIU, and resumes them, for live migrations.
//! CRIU is called directly and not through the runtime, so that any version of crun and runc will do, and so that the
//! container stays frozen after its dump until the agent has decided. Each call runs in a process of its own, a hidden
//! command of this program.
//! Modules: `criu` (its protocol), `image` (the folder of one attempt), `pre_copy` with `page_tables`, `dump`,
//! `restore` with `adoption`,
//! `user_namespace`, `mount_flags`, `cgroup_mounts`, `cgroup_tree`, `terminal`, `programs`, `dumpable`, `systemd` and
//! `post_restore`, `obstacles` (what CRIU cannot save) with `sessions` and `deleted`, `network` (what it leaves out there)
//! with `losses`, `proof` (whether it works on this machine).

mod criu;
pub mod image;
pub mod dump;
pub mod pre_copy;
mod page_tables;
pub mod restore;
mod adoption;
mod user_namespace;
mod mount_flags;
mod cgroup_mounts;
mod cgroup_tree;
mod terminal;
mod programs;
mod dumpable;
pub mod systemd;
pub mod post_restore;
pub mod obstacles;
mod sessions;
mod network;
pub mod losses;
mod deleted;
pub mod proof;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use rustix::thread::{LinkNameSpaceType, UnshareFlags};

use crate::storage::{LOG, OWN};

/// Devices of the node that a runtime mounts into a container with users of its own, where it cannot make them.
const DEVICES: [&str; 5] = ["/dev/full", "/dev/random", "/dev/tty", "/dev/urandom", "/dev/zero"];

/// Returns the processes of a cgroup and of all groups below it.
pub fn members(group: &Path) -> Vec<i32> {
    let own = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let below = fs::read_dir(group).into_iter().flatten().flatten();
    let below = below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    own.lines().filter_map(|pid| pid.parse().ok()).chain(below.flat_map(|entry| members(&entry.path()))).collect()
}

/// Returns the processes in the pid namespace of `first`. Unlike [`members`], this works in a starter that hides cgroup2.
fn processes_beside(first: i32) -> Vec<i32> {
    let namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let (own, all) = (namespace(first), fs::read_dir("/proc").into_iter().flatten().flatten());
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| own.is_some() && namespace(*pid) == own).collect()
}

/// Returns one process for each mount namespace of a container, `first` before all others.
fn mount_namespaces(first: i32) -> Vec<i32> {
    let mut seen = BTreeSet::new();
    let is_new = |pid: &i32| fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok_and(|namespace| seen.insert(namespace));
    std::iter::once(first).chain(processes_beside(first)).filter(is_new).collect()
}

/// Calls `work` in the mount namespace of a process.
fn in_mounts_of(pid: i32, work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let mounts = fs::File::open(format!("/proc/{pid}/ns/mnt"))?;
    let enter = || {
        // SAFETY: this thread ends here, and only its working directory and root become its own.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
        rustix::thread::move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Finds the first process of a container in its cgroup. `in_starter` is its pid as the starter sees it.
pub fn first_process(group: &Path, in_starter: i32) -> Option<i32> {
    let ends = format!("\t{in_starter}\t1");
    members(group).into_iter().find(|pid| status(*pid, "NSpid:").is_some_and(|pids| pids.ends_with(&ends)))
}

/// Returns the rest of a line in the status of a process.
fn status(pid: i32, name: &str) -> Option<String> {
    // The name of the process may be no text.
    let bytes = fs::read(format!("/proc/{pid}/status")).ok()?;
    String::from_utf8_lossy(&bytes).lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
}

/// Returns a copy of a descriptor of a process.
fn borrow_file(pid: i32, fd: RawFd) -> io::Result<OwnedFd> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    Ok(pidfd_getfd(process, fd, PidfdGetfdFlags::empty())?)
}

/// Returns the pid of a process in its own pid namespace.
fn inner_pid(pid: i32) -> Option<i32> {
    status(pid, "NSpid:")?.split_whitespace().next_back()?.parse().ok()
}

/// Returns a name that a container has chosen, in a form that fits into a report.
fn printable(name: &str) -> String {
    name.chars().filter(char::is_ascii_graphic).take(100).collect()
}

/// Returns destination and source of the bind mounts that a runtime makes for a bundle's config.json.
fn binds(config: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let spec: oci_spec::runtime::Spec = serde_json::from_slice(&fs::read(config)?)?;
    let mounts = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("bind"));
    let named = mounts.filter_map(|mount| Some((mount.destination().clone(), mount.source().clone()?)));
    Ok(named.chain(DEVICES.map(|device| (device.into(), device.into()))).collect())
}

/// Returns the paths by which the starter may open the log of a container with users of its own, each with its mount
/// point: that of our folder, and that of its data. The first that is mounted counts.
fn shifted_outputs(config: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let data = binds(config)?.into_iter().find(|(destination, _)| destination == Path::new("/data"));
    let area = data.as_ref().and_then(|(_, source)| source.ancestors().take(2).find(|it| it.ends_with("area")));
    let both = |area: &Path| {
        let own = area.with_file_name("own");
        [(own.join(LOG), own), (area.join(OWN).join(LOG), area.to_owned())]
    };
    Ok(area.into_iter().flat_map(both).collect())
}
