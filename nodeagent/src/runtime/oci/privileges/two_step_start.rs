//! Starts a system in two steps. The runtime makes its namespaces, so that its network belongs to its users and a
//! checkpoint counts it as part of the container. Before its first program runs, it gets its cgroup, its
//! interfaces and their filters.
//! Runs in `quorate-agent begin-system`, in the starter. Both steps are one task there, so no agent ever finds a
//! container that was created and never started.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::fs::{FsWord, statfs};
use rustix::mount::{MountFlags, mount, mount_bind, mount_remount};
use rustix::thread::move_into_link_name_space;
use serde::{Deserialize, Serialize};

use super::{OWN_BOOT_ID, System, UNCOVERED, devices, lxcfs};
use crate::host::idmap::lift_shared_limits;
use crate::network::filter::{self, Filters};
use crate::network::plug;
use crate::runtime::oci::state::BundleDir;
use crate::runtime::oci::user_namespace;

/// Limits for the cgroups that a system makes. The kernel is slow to remove many of them.
const GROUP_LIMITS: [(&str, &str); 2] = [("cgroup.max.descendants", "4096"), ("cgroup.max.depth", "32")];
/// Files of its group that a system may write. All others, with its limits, stay the node's.
const DELEGATED: [&str; 4] = ["cgroup.procs", "cgroup.threads", "cgroup.subtree_control", "memory.oom.group"];
/// SYSFS_MAGIC of linux/magic.h.
const SYSFS: FsWord = 0x6265_6572;

#[derive(Serialize, Deserialize)]
pub struct TwoStepPlan {
    /// The container's root on this node.
    first: u32,
    /// The command that starts the created container.
    start: Vec<OsString>,
    pid_file: PathBuf,
    runtime_log: PathBuf,
    netns: PathBuf,
    /// Folder of its cgroup, on a node with version 2 alone.
    group: Option<PathBuf>,
    /// Mount point for lxcfs.
    numbers: PathBuf,
    /// `None` without interfaces.
    network: Option<(plug::PlugPlan, filter::FilterPlan)>,
}

impl TwoStepPlan {
    /// `runtime` is the program with its options before the verb, `group` the name of the container's cgroup.
    pub(in crate::runtime::oci) fn new(
        system: &System,
        place: &BundleDir,
        mut runtime: Vec<OsString>,
        group: Option<PathBuf>,
        network: Option<(plug::PlugPlan, filter::FilterPlan)>,
    ) -> TwoStepPlan {
        runtime.extend(["start".into(), place.id.clone().into()]);
        let unified = guard::cgroup::Hierarchy::find().filter(|found| !found.hybrid);
        TwoStepPlan {
            first: system.first,
            start: runtime,
            pid_file: place.pid_file.clone(),
            runtime_log: place.runtime_log.clone(),
            netns: place.netns(),
            group: unified.zip(group).map(|(found, name)| found.mount.join(name.trim_prefix("/"))),
            numbers: system.folder.join(devices::NUMBERS),
            network,
        }
    }

    /// Runs `create` for the bundle `config`, prepares the container, and replaces this process by the runtime that
    /// starts it. Returns only the reason of a failure. The starter then kills what was created.
    pub fn carry_out(&self, create: &[OsString], config: &Path, after_create: impl FnOnce()) -> Result<!> {
        if let Some(group) = &self.group {
            enable_controllers(group);
        }
        if let Err(error) = lxcfs::provide(&self.numbers, &self.pid_file, config) {
            guard::say!("quorate-agent: this system sees the memory and load of its node: {error:#}");
        }
        lift_shared_limits();
        let created = command(create)?.status().context("run the runtime")?;
        if !created.success() {
            // The runtime has said why.
            std::process::exit(created.code().unwrap_or(1));
        }
        after_create();
        let Err(error) = self.prepare().and_then(|()| Err::<!, _>(command(&self.start)?.exec().into()));
        // The agent reports the last line of this log.
        let log = fs::File::options().append(true).create(true).open(&self.runtime_log);
        let _ = log.and_then(|mut log| writeln!(log, "{error:#}"));
        Err(error)
    }

    fn prepare(&self) -> Result<()> {
        let pid = fs::read_to_string(&self.pid_file).context("read its pid")?;
        user_namespace::keep(Path::new(&format!("/proc/{}/ns/net", pid.trim())), &self.netns)?;
        mount_uncovered(pid.trim()).context("mount its second /proc and /sys")?;
        if let Some(group) = &self.group {
            delegate(group, self.first).context("give it its cgroup")?;
        }
        let Some((interfaces, rules)) = &self.network else { return Ok(()) };
        // Opened first, because plugging in moves this process into the container's network.
        let mut filters = Filters::open().context("open netlink")?;
        plug::run(interfaces).context("plug in")?;
        filters.attach(&interfaces.ends, rules)?;
        let bundle = self.pid_file.parent().expect("it is in the bundle");
        filter::note(bundle, &interfaces.ends).context("record its interfaces")
    }
}

pub(in crate::runtime::oci) fn command(argv: &[OsString]) -> Result<Command> {
    let (program, words) = argv.split_first().context("no runtime is named")?;
    let mut command = Command::new(program);
    command.args(words);
    Ok(command)
}

/// Mounts [`UNCOVERED`] and the boot id in the created container whose first process is `pid`. The former show the
/// namespaces of the process that mounts them, and only a new process can enter a pid namespace.
fn mount_uncovered(pid: &str) -> io::Result<()> {
    let open = |process: &str, kind: &str| fs::File::open(format!("/proc/{process}/ns/{kind}"));
    let enter = |namespace: &fs::File| move_into_link_name_space(namespace.as_fd(), None);
    let (own, others) = (open("self", "pid")?, [open(pid, "net")?, open(pid, "mnt")?]);
    let mut child = Command::new("/");
    // SAFETY: this process has one thread. The child ends here, and never executes anything of the container.
    unsafe {
        child.pre_exec(move || {
            others.iter().try_for_each(enter)?;
            let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            // Some runtimes make sysfs itself read-only, not only its mount. The kernel then refuses `mount -t sysfs`.
            if statfs("/sys").is_ok_and(|found| found.f_type == SYSFS) && mount_remount("/sys", flags, "").is_ok() {
                mount_remount("/sys", flags | MountFlags::BIND | MountFlags::RDONLY, "")?;
            }
            for (kind, target) in UNCOVERED {
                mount(kind, target, kind, if kind == "sysfs" { flags | MountFlags::RDONLY } else { flags }, None)?;
            }
            mount_bind(OWN_BOOT_ID, "/proc/sys/kernel/random/boot_id")?;
            std::process::exit(0)
        });
    }
    enter(&open(pid, "pid")?)?;
    let mounted = child.status();
    enter(&own)?;
    mounted.map(drop)
}

/// Enables the controllers for `group` and its siblings. The runtime does that too, but lxcfs starts before it, and uses
/// only those that the starter's own group has then.
fn enable_controllers(group: &Path) {
    let above: Vec<&Path> = group.ancestors().skip(1).collect();
    for switch in above.iter().rev().map(|folder| folder.join("cgroup.subtree_control")).filter(|it| it.exists()) {
        for controller in ["+cpu", "+cpuset", "+io", "+memory"] {
            // The runtime reports one that is needed and missing.
            let _ = fs::write(&switch, controller);
        }
    }
}

/// Gives the group to the container's root, but not its limits. Runtimes differ in what they give.
fn delegate(group: &Path, first: u32) -> io::Result<()> {
    for (file, most) in GROUP_LIMITS {
        fs::write(group.join(file), most)?;
    }
    for file in fs::read_dir(group)? {
        let file = file?;
        let is_given = file.file_type()?.is_dir() || DELEGATED.iter().any(|name| file.file_name() == *name);
        let owner = Some(if is_given { first } else { 0 });
        chown(file.path(), owner, owner)?;
    }
    chown(group, Some(first), Some(first))
}
