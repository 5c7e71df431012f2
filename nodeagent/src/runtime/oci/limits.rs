//! Limits of a container: those that the runtime sets, and those that it would set wrongly or not at all.
//! In: numbers of its specification and what the starter knows of this machine's cgroups.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use cluster::{PIDS_MAX_DEFAULT, Resources};
use guard::starter::Greeting;
use oci_spec::OciSpecError;
use oci_spec::runtime::{
    LinuxCpuBuilder, LinuxDeviceCgroupBuilder, LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources,
    LinuxResourcesBuilder, PosixRlimit, PosixRlimitBuilder, PosixRlimitType,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::host::cgroups::Hierarchies;

const CPU_PERIOD_US: u64 = 100_000;
/// The kernel's default for a group, which stands for one core here, and the least that it accepts.
const SHARES_PER_CORE: u64 = 1024;
const SHARES_MIN: u64 = 2;
/// The kernel's default for `cpu.weight`, which stands for one core here.
const CPU_WEIGHT_PER_CORE: u64 = 100;
/// Largest weight of BFQ, whose default is 100 as well. Greater weights count as this one.
const BFQ_WEIGHT_MAX: u16 = 1_000;

/// Limits that the runtime does not set as wanted, because it takes them on the scale of version 1 only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    /// On the scale of `io.weight`, whose default is 100. 0 sets none.
    pub io_weight: u16,
}

impl Limits {
    /// Sets the remaining limits on the group of a running container.
    pub(super) fn finish(self, hierarchies: &Hierarchies, path: &Path) -> io::Result<()> {
        let set = |controller: &str, settings: &[(&str, String)]| set(hierarchies, path, controller, settings);
        if self.cpu_millis > 0 {
            // Runtimes convert shares by different formulas, and none keeps the proportions.
            set("cpu", &[("cpu.weight", cpu_weight(self.cpu_millis).to_string())])?;
        }
        if self.memory_bytes > 0 {
            // Otherwise a container that leaks memory would go on with the swap space of the whole node. Version 1
            // limits the sum of memory and swap.
            let sum = ("memory.memsw.limit_in_bytes", self.memory_bytes.to_string());
            set("memory", &[("memory.swap.max", "0".to_owned()), sum])?;
        }
        if self.io_weight > 0 {
            let bfq = self.io_weight.min(BFQ_WEIGHT_MAX).to_string();
            let weights = [("io.weight", self.io_weight.to_string()), ("io.bfq.weight", bfq.clone())];
            set("blkio", &weights)?;
            set("blkio", &[("blkio.bfq.weight", bfq)])?;
        }
        Ok(())
    }
}

/// Changes CPU and memory of a running container. Memory that it uses cannot be taken away: the kernel would kill it.
pub(super) fn resize(hierarchies: &Hierarchies, path: &Path, resources: Resources) -> io::Result<()> {
    let Resources { cpu_millis, memory_bytes } = resources;
    let set = |controller: &str, settings: &[(&str, String)]| set(hierarchies, path, controller, settings);
    let (quota, shares) = (cpu_quota(cpu_millis), cpu_shares(cpu_millis));
    let second = [("cpu.max", format!("{quota} {CPU_PERIOD_US}")), ("cpu.weight", cpu_weight(cpu_millis).to_string())];
    set("cpu", &second)?;
    set("cpu", &[("cpu.cfs_quota_us", quota.to_string()), ("cpu.shares", shares.to_string())])?;
    if let Some(held) = hierarchies.held_memory(path).filter(|held| *held > memory_bytes) {
        return Err(io::Error::other(format!("it uses {held} bytes of memory, more than {memory_bytes}")));
    }
    // In version 1 memory alone may never exceed the sum with swap, so a higher limit begins with the sum.
    let sum = [("memory.memsw.limit_in_bytes", memory_bytes.to_string())];
    let _ = set("memory", &sum);
    set("memory", &["memory.max", "memory.limit_in_bytes"].map(|file| (file, memory_bytes.to_string())))?;
    set("memory", &sum)
}

fn set(hierarchies: &Hierarchies, path: &Path, controller: &str, settings: &[(&str, String)]) -> io::Result<()> {
    let Some(group) = hierarchies.group(controller, path) else { return Ok(()) };
    settings.iter().try_for_each(|(file, value)| write(&group, file, value))
}

/// Writes a setting if the kernel has it. That depends on the version of the groups and on the kernel's
/// configuration.
fn write(group: &Path, file: &str, value: &str) -> io::Result<()> {
    let path = group.join(file);
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("write {value} to {}: {error}", path.display()));
    match fs::File::options().write(true).open(&path) {
        Ok(mut file) => file.write_all(value.as_bytes()).map_err(named),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(named(error)),
    }
}

/// One core has the kernel's usual weight.
fn cpu_weight(cpu_millis: u64) -> u64 {
    (cpu_millis * CPU_WEIGHT_PER_CORE / 1000).clamp(1, 10_000)
}

/// Time on processors in each period, the upper limit.
fn cpu_quota(cpu_millis: u64) -> u64 {
    (cpu_millis * CPU_PERIOD_US / 1000).max(1000)
}

/// Shares divide a busy processor in proportion.
fn cpu_shares(cpu_millis: u64) -> u64 {
    (cpu_millis * SHARES_PER_CORE / 1000).max(SHARES_MIN)
}

/// Whether this node divides busy disks by weight: by the scheduler BFQ, or by the cost model of `io.cost.qos`. The
/// files for weights exist without either. `blocks` is /sys/block.
pub(super) fn weighs_disks(blocks: &Path, hierarchies: &Hierarchies) -> bool {
    let text = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let disks = fs::read_dir(blocks).into_iter().flatten().flatten();
    let has_bfq = disks.into_iter().any(|disk| text(disk.path().join("queue/scheduler")).contains("[bfq]"));
    let costs = hierarchies.group("blkio", Path::new("/")).map(|root| text(root.join("io.cost.qos")));
    has_bfq || costs.is_some_and(|costs| costs.contains("enable=1"))
}

/// Name of the container's cgroup. It is below that of its policy, so that one write ends both. Without
/// cgroup2 it is below a folder of our own.
pub fn cgroups_path(greeting: &Greeting, id: &str) -> Option<PathBuf> {
    if greeting.user_namespace {
        return None;
    }
    let branch =
        greeting.cgroup.clone().unwrap_or(format!("/quorate/i{}/{}", greeting.incarnation, greeting.policy.word()));
    Some(Path::new(&branch).join(id))
}

/// Open files of a process, soft and hard, as on a machine with systemd. The soft limit is low because programs with
/// select(2) break above it; those that need more raise it themselves.
const FILES: (u64, u64) = (1_024, 524_288);
/// Bytes of POSIX message queues and number of queued signals of each user, as on a machine with 16 GiB. They are set because
/// the runtime of a system has no such limits to hand down.
const QUEUE_BYTES: (u64, u64) = (819_200, 819_200);
const SIGNALS: (u64, u64) = (65_536, 65_536);
const UNLIMITED: (u64, u64) = (u64::MAX, u64::MAX);

/// Limits of each process. Cgroups limit how many there are and how much memory they use.
pub(super) fn of_processes(is_system: bool) -> Result<Vec<PosixRlimit>, OciSpecError> {
    let limits = [
        (PosixRlimitType::RlimitNofile, Resource::Nofile, FILES),
        (PosixRlimitType::RlimitNproc, Resource::Nproc, UNLIMITED),
        (PosixRlimitType::RlimitMemlock, Resource::Memlock, UNLIMITED),
    ];
    let of_systems = [
        (PosixRlimitType::RlimitMsgqueue, Resource::Msgqueue, QUEUE_BYTES),
        (PosixRlimitType::RlimitSigpending, Resource::Sigpending, SIGNALS),
    ];
    let limit = |(kind, resource, (soft, hard)): (PosixRlimitType, Resource, (u64, u64))| {
        let most = raised(resource, hard);
        PosixRlimitBuilder::default().typ(kind).soft(soft.min(most)).hard(hard.min(most)).build()
    };
    limits.into_iter().chain(of_systems.into_iter().filter(|_| is_system)).map(limit).collect()
}

/// Raises this agent's own hard limit to `wanted` and returns it. An agent without the rights of root cannot, and then
/// its containers cannot either.
fn raised(resource: Resource, wanted: u64) -> u64 {
    let own = getrlimit(resource);
    let is_enough = own.maximum.is_none_or(|most| most >= wanted);
    let maximum = Some(wanted).filter(|wanted| *wanted < u64::MAX);
    if is_enough || setrlimit(resource, Rlimit { current: own.current, maximum }).is_ok() {
        return wanted;
    }
    own.maximum.unwrap_or(u64::MAX)
}

/// Limits for the bundle. `None` where cgroups are not ours to set.
pub(super) fn resources(
    greeting: &Greeting,
    cpu_millis: u64,
    memory_bytes: u64,
    pids_max: u32,
) -> Option<LinuxResources> {
    if greeting.user_namespace {
        return None;
    }
    let no_devices = LinuxDeviceCgroupBuilder::default().allow(false).access("rwm").build().ok()?;
    let pids_max = i64::from(if pids_max == 0 { PIDS_MAX_DEFAULT } else { pids_max });
    let mut resources = LinuxResourcesBuilder::default()
        .devices(vec![no_devices])
        .pids(LinuxPidsBuilder::default().limit(pids_max).build().ok()?);
    if cpu_millis > 0 {
        let (quota, shares) = (cpu_quota(cpu_millis) as i64, cpu_shares(cpu_millis));
        let cpu = LinuxCpuBuilder::default().shares(shares).quota(quota).period(CPU_PERIOD_US).build();
        resources = resources.cpu(cpu.ok()?);
    }
    if memory_bytes > 0 {
        resources = resources.memory(LinuxMemoryBuilder::default().limit(memory_bytes as i64).build().ok()?);
    }
    resources.build().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host with cgroups of one version, at `mount`.
    fn host(kind: &str, mount: &Path) -> Hierarchies {
        Hierarchies::among(crate::host::mountinfo::parse(format!(
            "1 2 0:3 / {} rw - {kind} x rw,cpu,memory,blkio\n",
            mount.display()
        )))
    }

    #[test]
    fn what_the_runtime_leaves_is_set_where_the_kernel_has_it() {
        let limits = Limits { cpu_millis: 8_000, memory_bytes: 512 << 20, io_weight: 200 };
        for (kind, files, values) in [
            (
                "cgroup2",
                &["cpu.weight", "memory.swap.max", "io.weight", "io.bfq.weight"][..],
                &["800", "0", "200", "200"][..],
            ),
            ("cgroup", &["memory.memsw.limit_in_bytes", "blkio.bfq.weight"], &["536870912", "200"]),
        ] {
            let folder = tempfile::tempdir().expect("temporary folder");
            let group = folder.path().join("c1");
            fs::create_dir(&group).expect("folder");
            let hierarchies = host(kind, folder.path());
            limits.finish(&hierarchies, Path::new("/c1")).expect("nothing to write to");
            assert_eq!(fs::read_dir(&group).expect("read").count(), 0);
            files.iter().for_each(|file| fs::write(group.join(file), "").expect("file"));
            limits.finish(&hierarchies, Path::new("/c1")).expect("written");
            let written = files.iter().map(|file| fs::read_to_string(group.join(file)).expect("read"));
            assert_eq!(written.collect::<Vec<_>>(), values);
        }
    }

    #[test]
    fn limits_change_while_it_runs_but_never_below_the_memory_in_use() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let group = folder.path().join("c1");
        fs::create_dir(&group).expect("folder");
        let text = |file: &str| fs::read_to_string(group.join(file)).expect("read");
        for (file, value) in [
            ("cpu.max", ""),
            ("cpu.weight", ""),
            ("memory.max", ""),
            ("memory.current", "5000000\n"),
            ("memory.stat", "anon 1\nactive_file 1000000\ninactive_file 1000000\n"),
        ] {
            fs::write(group.join(file), value).expect("file");
        }
        let resize = |cpu_millis, memory_bytes| {
            resize(&host("cgroup2", folder.path()), Path::new("/c1"), Resources { cpu_millis, memory_bytes })
        };
        resize(2_000, 4_000_000).expect("cached files can go");
        assert_eq!(["cpu.max", "cpu.weight", "memory.max"].map(text), ["200000 100000", "200", "4000000"]);
        let refused = resize(1_000, 2_000_000).expect_err("it uses more").to_string();
        assert!(refused.contains("3000000"), "{refused}");
        assert_eq!(text("memory.max"), "4000000");
    }

    #[test]
    fn cores_are_weighed_in_proportion() {
        assert_eq!([1, 250, 1_000, 2_000, 8_000, 500_000].map(cpu_weight), [1, 25, 100, 200, 800, 10_000]);
    }

    #[test]
    fn disks_are_weighed_by_a_scheduler_or_a_cost_model_that_is_switched_on() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (blocks, mount) = (folder.path().join("block"), folder.path().join("cgroup"));
        let scheduler = blocks.join("sda/queue/scheduler");
        fs::create_dir_all(scheduler.parent().expect("a folder")).expect("folder");
        fs::create_dir(&mount).expect("folder");
        let weighs = |schedulers: &str, costs: &str| {
            fs::write(&scheduler, schedulers).expect("written");
            fs::write(mount.join("io.cost.qos"), costs).expect("written");
            weighs_disks(&blocks, &host("cgroup2", &mount))
        };
        assert!(!weighs("[mq-deadline] bfq none\n", "8:0 enable=0 ctrl=auto\n"));
        assert!(weighs("mq-deadline [bfq] none\n", ""));
        assert!(weighs("[none]\n", "8:0 enable=1 ctrl=auto\n"));
    }
}
