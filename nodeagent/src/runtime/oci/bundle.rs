//! Builds config.json.
//! In: what was prepared outside, and what is to run. Out: a `Spec`. Absent: I/O.

use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Capabilities, Capability, LinuxBuilder, LinuxCapabilitiesBuilder, LinuxIdMapping, LinuxIdMappingBuilder,
    LinuxNamespace, LinuxNamespaceBuilder, LinuxNamespaceType, LinuxResources, Mount, MountBuilder, ProcessBuilder,
    RootBuilder, Spec, SpecBuilder, UserBuilder,
};

use super::privileges::{self, System, ids};
use super::system::{self, Init, LIMITED};
use super::tmpfs::{self, RUN, SHM};
use super::{limits, seccomp, user_namespace};
use crate::host::starters::PATH;
use crate::runtime::StartSpec;
use crate::storage::OWN;

/// Mount point of the volume in the container.
pub(super) const DATA: &str = "/data";

/// Capabilities of the container's root: what ordinary services need, and nothing that reaches the node.
const CAPABILITIES: [Capability; 11] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::NetBindService,
    Capability::Setfcap,
    Capability::Setgid,
    Capability::Setpcap,
    Capability::Setuid,
    Capability::SysChroot,
];

const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Everything that was prepared on this node before the container begins.
#[derive(Default)]
pub(super) struct Prepared {
    /// Path of its root file system.
    pub root: PathBuf,
    /// Its network namespace. `None`: the runtime makes an empty one.
    pub netns: Option<PathBuf>,
    /// Its user namespace; `None` is that of the node.
    pub users: Option<Users>,
    /// Further mounts, in order: resolv.conf, hosts, volumes.
    pub mounts: Vec<Mount>,
}

/// The user namespace of a container. Capabilities beyond [`CAPABILITIES`] can be expressed only here.
pub(super) enum Users {
    /// Made outside, for the privileges of a program.
    Program {
        path: PathBuf,
        /// The container's root on the node, for runtimes that do not read it from the namespace.
        first: Option<u32>,
    },
    /// Made by the runtime, and the network namespace within it.
    System(System),
}

impl Prepared {
    pub fn system(&self) -> Option<&System> {
        match &self.users {
            Some(Users::System(system)) => Some(system),
            Some(Users::Program { .. }) | None => None,
        }
    }
}

/// Content of config.json.
pub(super) struct Bundle<'a> {
    pub prepared: Prepared,
    pub command: Vec<String>,
    pub env: Vec<String>,
    pub data: &'a Path,
    pub working_dir: &'a str,
    pub hostname: &'a str,
    pub cgroups_path: Option<PathBuf>,
    pub resources: Option<LinuxResources>,
    /// Its memory, of which file systems in memory may use a part. 0 means no limit.
    pub memory_bytes: u64,
    /// The kind of init, if it runs one.
    pub init: Option<Init>,
    /// It has a terminal as its console. Otherwise it inherits its output from the runtime.
    pub console: bool,
    pub user: super::users::User,
    /// 0 for SIGTERM, or for the signal of its init.
    pub stop_signal: u32,
}

impl Bundle<'_> {
    pub fn spec(mut self) -> Result<Spec, OciSpecError> {
        // A system ends by rebooting, which ends only its own pid namespace. The seccomp filter refuses to load
        // another kernel.
        let reboots = self.init.map(|_| Capability::SysBoot);
        let system = self.prepared.system();
        let wider = system.into_iter().flat_map(System::capabilities);
        let capabilities: Capabilities = CAPABILITIES.into_iter().chain(reboots).chain(wider).collect();
        // A program that root runs as another user starts without any. The user of an image may use low ports, as in Docker.
        let ambient: Capabilities = (self.user.uid != 0).then_some(Capability::NetBindService).into_iter().collect();
        let capabilities = LinuxCapabilitiesBuilder::default()
            .bounding(capabilities.clone())
            .effective(capabilities.clone())
            .permitted(capabilities)
            .inheritable(ambient.clone())
            .ambient(ambient)
            .build()?;
        let mut user = UserBuilder::default().uid(self.user.uid).gid(self.user.gid).build()?;
        user.set_additional_gids(Some(self.user.groups).filter(|groups| !groups.is_empty()));
        let mut process = ProcessBuilder::default()
            .terminal(self.console)
            .user(user)
            .args(self.command)
            .env(self.env)
            .cwd(self.working_dir)
            .rlimits(limits::of_processes(system.is_some())?)
            .capabilities(capabilities)
            // Systems need `su`, `sudo` and programs with the set-user-id bit.
            .no_new_privileges(self.init.is_none() && system.is_none())
            .build()?;
        process.set_apparmor_profile(system.and_then(|system| system.profile).map(str::to_owned));
        let groups = (self.init.is_some() || system.is_some()) && self.resources.is_some();
        let read_only = match system {
            // The files with its limits belong to the node.
            Some(_) => privileges::READ_ONLY.to_vec(),
            None => [&READ_ONLY[..], if groups { &LIMITED[..] } else { &[] }].concat(),
        };
        let mut linux = LinuxBuilder::default()
            .namespaces(namespaces(self.resources.is_some(), &self.prepared)?)
            .masked_paths(words(&[
                "/proc/acpi",
                "/proc/asound",
                "/proc/kcore",
                "/proc/keys",
                "/proc/latency_stats",
                "/proc/sched_debug",
                "/proc/scsi",
                "/proc/timer_list",
                "/proc/timer_stats",
                "/sys/devices/virtual/powercap",
                "/sys/firmware",
            ]))
            .readonly_paths(words(&read_only))
            .seccomp(seccomp::filter(system)?);
        let mapped = match &self.prepared.users {
            Some(Users::System(system)) => Some(shifted(system.first, ids::USERS)?),
            Some(Users::Program { first: Some(first), .. }) => Some(shifted(*first, user_namespace::USERS)?),
            Some(Users::Program { first: None, .. }) | None => None,
        };
        if let Some(mapped) = mapped {
            linux = linux.uid_mappings(mapped.clone()).gid_mappings(mapped);
        }
        if let Some(system) = system {
            self.resources.iter_mut().try_for_each(|resources| system.allow_devices(resources))?;
            let mounts = system.mounts()?;
            // A folder within one of these, such as /var/lib/docker, is mounted after it, or it would be covered.
            let is_within = |folder: &Mount| mounts.iter().any(|it| folder.destination().starts_with(it.destination()));
            let (inner, outer): (Vec<_>, Vec<_>) = self.prepared.mounts.drain(..).partition(is_within);
            self.prepared.mounts = [outer, mounts, inner].concat();
        }
        if let Some(path) = self.cgroups_path {
            linux = linux.cgroups_path(path);
        }
        let mut linux = linux.build()?;
        linux.set_resources(self.resources);
        SpecBuilder::default()
            .version("1.0.2")
            .root(RootBuilder::default().path(&self.prepared.root).readonly(false).build()?)
            .hostname(self.hostname)
            .process(process)
            .mounts(mounts(self.data, self.memory_bytes, groups, &self.prepared)?)
            .annotations(system::annotations(self.init, self.stop_signal))
            .linux(linux)
            .build()
    }
}

/// The given environment, with the volume at its path in the container.
pub(super) fn environment(spec: &StartSpec) -> Vec<String> {
    let seen = |name: &str, value: &str| match name {
        "QUORATE_PRIVATE_AREA" => DATA.to_owned(),
        _ => value.to_owned(),
    };
    let mut env: Vec<String> = spec.env.iter().map(|(name, value)| format!("{name}={}", seen(name, value))).collect();
    if spec.command.is_empty() {
        // An init recognises by this that it runs in a container. OpenRC knows only a few names, and looks for
        // hardware under any other.
        env.push(format!("container={}", if spec.is_system() { "lxc" } else { "quorate" }));
        // Logins need the type of the console's terminal.
        if !spec.env.iter().any(|(name, _)| name == "TERM") {
            env.push("TERM=xterm".to_owned());
        }
    }
    if !spec.env.iter().any(|(name, _)| name == "PATH") {
        env.push(format!("PATH={PATH}"));
    }
    env
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn shifted(first: u32, users: u32) -> Result<Vec<LinuxIdMapping>, OciSpecError> {
    Ok(vec![LinuxIdMappingBuilder::default().container_id(0u32).host_id(first).size(users).build()?])
}

fn namespaces(with_cgroup: bool, prepared: &Prepared) -> Result<Vec<LinuxNamespace>, OciSpecError> {
    use LinuxNamespaceType::{Cgroup, Ipc, Mount, Network, Pid, User, Uts};
    let network = LinuxNamespaceBuilder::default().typ(Network);
    let network = match &prepared.netns {
        Some(path) => network.path(path),
        None => network,
    };
    let users = prepared.users.as_ref().map(|users| match users {
        Users::Program { path, .. } => LinuxNamespaceBuilder::default().typ(User).path(path).build(),
        Users::System(_) => LinuxNamespaceBuilder::default().typ(User).build(),
    });
    [Pid, Ipc, Uts, Mount]
        .into_iter()
        .chain(with_cgroup.then_some(Cgroup))
        .map(|kind| LinuxNamespaceBuilder::default().typ(kind).build())
        .chain([network.build()])
        .chain(users)
        .collect()
}

/// `groups`: mount the container's cgroups, for an init that makes more of them.
fn mounts(data: &Path, memory_bytes: u64, groups: bool, prepared: &Prepared) -> Result<Vec<Mount>, OciSpecError> {
    let part = |percent: u64| format!("size={}", tmpfs::size(percent, memory_bytes));
    let mount = |target: &str, kind: &str, source: &Path, options: &[&str]| {
        MountBuilder::default().destination(target).typ(kind).source(source).options(words(options)).build()
    };
    let mut mounts = vec![
        mount("/proc", "proc", Path::new("proc"), &["nosuid", "noexec", "nodev"])?,
        mount("/dev", "tmpfs", Path::new("tmpfs"), &["nosuid", "strictatime", "mode=755", "size=65536k"])?,
        mount(
            "/dev/pts",
            "devpts",
            Path::new("devpts"),
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"],
        )?,
        mount(SHM.0, "tmpfs", Path::new("shm"), &["nosuid", "noexec", "nodev", "mode=1777", &part(SHM.1)])?,
        mount("/dev/mqueue", "mqueue", Path::new("mqueue"), &["nosuid", "noexec", "nodev"])?,
        mount("/sys", "sysfs", Path::new("sysfs"), &["nosuid", "noexec", "nodev", "ro"])?,
        mount(RUN.0, "tmpfs", Path::new("tmpfs"), &["nosuid", "nodev", "mode=755", &part(RUN.1)])?,
        mount(DATA, "bind", data, &["rbind", "rw", "nosuid", "nodev"])?,
    ];
    // Claim, log and overlay are ours. The container neither sees nor changes them. The owner of that folder closes it to a
    // system, and to a runtime that works as the system's root.
    if prepared.system().is_none() {
        let options = ["ro", "nosuid", "nodev", "noexec", "size=4k"];
        mounts.push(mount(&format!("{DATA}/{OWN}"), "tmpfs", Path::new("tmpfs"), &options)?);
    }
    if groups {
        mounts.push(mount(
            "/sys/fs/cgroup",
            "cgroup",
            Path::new("cgroup"),
            &["nosuid", "noexec", "nodev", "relatime"],
        )?);
        mounts.push(mount("/run/lock", "tmpfs", Path::new("tmpfs"), &["nosuid", "noexec", "nodev", "mode=1777"])?);
    }
    mounts.extend_from_slice(&prepared.mounts);
    Ok(mounts)
}
