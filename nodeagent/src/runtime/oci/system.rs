//! Runs the init of a template as the container's first program, with what it needs, and knows the signal by which it
//! shuts down in order.
//! In: the layers of the root file system, and the command of the runtime. Out: parts of the bundle, and a command
//! that prepares everything first.
//! Tried with systemd 252 (which reports `running`) and busybox, under crun and runc, on a host with both versions of
//! cgroups.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::getty;
use super::identity::{self, Identity};
use super::privileges::two_step_start;
use crate::host::console;
use crate::storage::volume::{Volume, last_start};

/// First program of a template if no command is given.
pub(super) const INIT: &str = "/sbin/init";
/// Shuts down a system whose init has no known signal for that.
pub(super) const POWER_OFF: &str = "/sbin/poweroff";

/// Known inits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Init {
    Systemd,
    /// Alone or below OpenRC.
    Busybox,
    Other,
}

/// Files and folders that hold limits, read-only for the container: of version 1 whole hierarchies, of version 2
/// files in the container's own group. A system may make groups below its own, but never raise its own limits.
/// Missing ones are skipped.
/// Among them are aliases (`cpu.weight.nice`), switches that reset a weight to its default (`cpu.idle`), and settings
/// that take memory or disks from others.
pub(super) const LIMITED: [&str; 31] = [
    "/sys/fs/cgroup/blkio",
    "/sys/fs/cgroup/cpu",
    "/sys/fs/cgroup/cpu,cpuacct",
    "/sys/fs/cgroup/cpu.idle",
    "/sys/fs/cgroup/cpu.max",
    "/sys/fs/cgroup/cpu.max.burst",
    "/sys/fs/cgroup/cpu.uclamp.min",
    "/sys/fs/cgroup/cpu.weight",
    "/sys/fs/cgroup/cpu.weight.nice",
    "/sys/fs/cgroup/cpuacct",
    "/sys/fs/cgroup/cpuset",
    "/sys/fs/cgroup/devices",
    "/sys/fs/cgroup/freezer",
    "/sys/fs/cgroup/hugetlb",
    "/sys/fs/cgroup/io.bfq.weight",
    "/sys/fs/cgroup/io.latency",
    "/sys/fs/cgroup/io.prio.class",
    "/sys/fs/cgroup/io.weight",
    "/sys/fs/cgroup/memory",
    "/sys/fs/cgroup/memory.high",
    "/sys/fs/cgroup/memory.low",
    "/sys/fs/cgroup/memory.max",
    "/sys/fs/cgroup/memory.min",
    "/sys/fs/cgroup/memory.swap.max",
    "/sys/fs/cgroup/misc",
    "/sys/fs/cgroup/net_cls",
    "/sys/fs/cgroup/net_prio",
    "/sys/fs/cgroup/perf_event",
    "/sys/fs/cgroup/pids",
    "/sys/fs/cgroup/pids.max",
    "/sys/fs/cgroup/rdma",
];

impl Init {
    /// Finds the init of a root file system of `layers`, the lowest first, by the name of the program behind the
    /// link.
    pub fn of(layers: &[PathBuf]) -> Init {
        let found = layers.iter().rev().find_map(|layer| {
            let links = ["sbin/init", "usr/sbin/init"].map(|path| layer.join(path));
            links.into_iter().find(|link| fs::symlink_metadata(link).is_ok())
        });
        let program = found.and_then(|link| fs::read_link(link).ok()).unwrap_or_default();
        Init::named(program.file_name().and_then(|name| name.to_str()))
    }

    /// As [`Init::of`]. The init of an imported container is not in a template, so its import has noted the name.
    pub fn of_container(layers: &[PathBuf], volume: &Volume) -> Init {
        let noted = fs::read_to_string(last_start::folder(volume).join(last_start::INIT));
        noted.map_or_else(|_| Init::of(layers), |name| Init::named(Some(&name)))
    }

    fn named(program: Option<&str>) -> Init {
        match program {
            Some("systemd") => Init::Systemd,
            Some("busybox") => Init::Busybox,
            _ => Init::Other,
        }
    }

    /// The signal that shuts it down. Each init has its own, and takes SIGTERM for something else.
    pub fn stop_signal(self) -> i32 {
        match self {
            // SIGRTMIN+3 halts.
            Init::Systemd => 37,
            // SIGUSR2 powers off.
            Init::Busybox => 12,
            // Some shut down; others, such as sysvinit, ignore it and need `POWER_OFF`.
            Init::Other => 15,
        }
    }
}

/// Preparations for a system before the runtime starts it.
#[derive(Serialize, Deserialize)]
pub struct BootPlan {
    /// The program that holds its console, and the log for the console's output. `None`: no console.
    pub(super) console: Option<(PathBuf, PathBuf)>,
    /// `None` if it was written already.
    pub(super) identity: Option<Identity>,
    /// Root file system, and the bundle that is to name the host as the file in there does.
    pub(super) root: PathBuf,
    pub(super) config: PathBuf,
    /// Only with the privileges of a system. The runtime then creates the container without starting it.
    pub(super) birth: Option<two_step_start::TwoStepPlan>,
    /// Only for an init that may keep its console from a getty.
    #[serde(default)]
    pub(super) getty: Option<getty::GettyPlan>,
}

/// The command that prepares everything in its working directory and then runs the runtime `argv`.
pub(super) fn around(agent: &Path, plan: &BootPlan, argv: Vec<OsString>) -> serde_json::Result<Vec<OsString>> {
    let own = [agent.into(), "begin-system".into(), serde_json::to_string(plan)?.into(), "--".into()];
    Ok(own.into_iter().chain(argv).collect())
}

/// Prepares everything and replaces this process by the runtime. Returns only the reason of a failure.
pub fn begin(plan: &BootPlan, runtime: &[OsString]) -> Result<!> {
    if let Some((holder, log)) = &plan.console {
        console::open(holder, log)?;
    }
    if let Some(identity) = &plan.identity {
        identity.write_or_complain();
    }
    if let Err(error) = identity::name_host(&plan.root, &plan.config) {
        guard::say!("quorate-agent: read the system's host name: {error}");
    }
    let getty = plan.getty.as_ref().filter(|_| getty::is_on_console(&plan.root));
    if let Some(birth) = &plan.birth {
        return birth
            .carry_out(runtime, &plan.config, || getty.into_iter().for_each(getty::GettyPlan::release_console));
    }
    if let Some(getty) = getty {
        return getty.carry_out();
    }
    let (program, words) = runtime.split_first().context("no runtime is named")?;
    Err(Command::new(program).args(words).exec()).with_context(|| format!("execute {}", program.display()))
}

/// Standard annotation for the signal in a bundle.
const STOP_SIGNAL: &str = "org.opencontainers.image.stopSignal";

/// Annotation for the signal of a command. Older agents take the standard one for the sign of an init.
const COMMAND_SIGNAL: &str = "quorate.stopSignal";

pub(super) fn annotations(init: Option<Init>, signal: u32) -> std::collections::HashMap<String, String> {
    let of_command = (signal != 0).then(|| (COMMAND_SIGNAL.to_owned(), signal.to_string()));
    init.map(|init| (STOP_SIGNAL.to_owned(), init.stop_signal().to_string())).into_iter().chain(of_command).collect()
}

/// The signal that shuts down the system of that bundle. `None` if the bundle runs no init.
pub(super) fn stop_signal(config: &Path) -> Option<i32> {
    signal_in(config, STOP_SIGNAL)
}

pub(super) fn signal_of_command(config: &Path) -> Option<i32> {
    signal_in(config, COMMAND_SIGNAL)
}

fn signal_in(config: &Path, annotation: &str) -> Option<i32> {
    let text = fs::read(config).unwrap_or_default();
    let bundle: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    bundle["annotations"][annotation].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn an_init_is_known_by_what_its_link_names_in_the_uppermost_layer() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layer = |name: &str, target: &str| {
            let layer = folder.path().join(name);
            fs::create_dir_all(layer.join("sbin")).expect("folder");
            symlink(target, layer.join("sbin/init")).expect("link");
            layer
        };
        let (debian, alpine) = (layer("debian", "/lib/systemd/systemd"), layer("alpine", "/bin/busybox"));
        let application = folder.path().join("application");
        fs::create_dir(&application).expect("folder");
        assert_eq!(Init::of(&[debian.clone(), application]), Init::Systemd);
        assert_eq!(Init::of(&[debian, alpine]), Init::Busybox);
        assert_eq!(Init::of(&[]), Init::Other);
    }

    #[test]
    fn the_signal_is_read_from_the_bundle() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let config = folder.path().join("config.json");
        assert_eq!(stop_signal(&config), None);
        let text = serde_json::json!({ "annotations": annotations(Some(Init::Systemd), 0) });
        fs::write(&config, text.to_string()).expect("write");
        assert_eq!(stop_signal(&config), Some(37));
    }
}
