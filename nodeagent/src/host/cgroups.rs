//! Reads from cgroups what containers use of this node.
//! In: workloads and their groups. Out: sums since each workload began; a caller that wants rates asks twice. What
//! the groups of a host do not count is added up over the processes, or is 0.
//! Absent: limits.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proto::wire;

use super::mountinfo::{self, Mount};

/// Mount points of cgroups: one for each controller of version 1, and one of version 2.
pub struct Hierarchies {
    controllers: BTreeMap<String, PathBuf>,
    unified: Option<PathBuf>,
}

impl Hierarchies {
    pub fn find() -> Hierarchies {
        Hierarchies::among(mountinfo::own())
    }

    pub(crate) fn among(mounts: Vec<Mount>) -> Hierarchies {
        let mut found = Hierarchies { controllers: BTreeMap::new(), unified: None };
        for Mount { kind, point, file_system_options, .. } in mounts {
            match &*kind {
                "cgroup2" => found.unified = Some(point),
                "cgroup" => found
                    .controllers
                    .extend(file_system_options.split(',').map(|controller| (controller.to_owned(), point.clone()))),
                _ => {}
            }
        }
        found
    }

    /// Folder of the group at `path` in the hierarchy that has `controller`, named as in version 1.
    pub fn group(&self, controller: &str, path: &Path) -> Option<PathBuf> {
        let mount = self.controllers.get(controller).or(self.unified.as_ref())?;
        Some(mount.join(path.trim_prefix("/")))
    }

    /// Number of processes of the group at `path` that the kernel has killed for want of memory.
    pub fn oom_kills(&self, path: &Path) -> u64 {
        let text =
            self.read("memory", path, "memory.oom_control").or_else(|| self.read("memory", path, "memory.events"));
        text.map_or(0, |text| killed(&text))
    }

    fn read(&self, controller: &str, path: &Path, file: &str) -> Option<String> {
        fs::read_to_string(self.group(controller, path)?.join(file)).ok()
    }

    /// Moves this process into the groups of `pid`, in every hierarchy that is mounted here.
    pub fn join_groups_of(&self, pid: i32) -> std::io::Result<()> {
        let (own, theirs) =
            (fs::read_to_string("/proc/self/cgroup")?, fs::read_to_string(format!("/proc/{pid}/cgroup"))?);
        let group = |line: &str| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            let mount = if controllers.is_empty() {
                self.unified.as_ref()
            } else {
                self.controllers.get(controllers.split(',').next()?)
            };
            Some(mount?.join(path))
        };
        let others = theirs.lines().filter(|line| own.lines().all(|own| own != *line));
        others.filter_map(group).try_for_each(|group| fs::write(group.join("cgroup.procs"), "0"))
    }

    /// Memory of the group at `path` that the kernel cannot take back by forgetting cached files.
    pub fn held_memory(&self, path: &Path) -> Option<u64> {
        let group = self.group("memory", path)?;
        let text = |file: &str| fs::read_to_string(group.join(file)).ok();
        let used = text("memory.usage_in_bytes").or_else(|| text("memory.current"))?;
        let statistics = text("memory.stat")?;
        // Version 1 counts the groups below in lines of their own.
        let cached = |name: &str| field(&statistics, &format!("total_{name}")).or_else(|| field(&statistics, name));
        let files: u64 = ["active_file ", "inactive_file "].into_iter().filter_map(cached).sum();
        // Version 1 has one figure for all kernel memory, most of which caches the names and inodes of files.
        let names = cached("slab_reclaimable ").or_else(|| text("memory.kmem.usage_in_bytes")?.trim().parse().ok());
        Some(used.trim().parse::<u64>().ok()?.saturating_sub(files + names.unwrap_or_default()))
    }

    /// Usage of the group at `path`, and its first process. `None` if no hierarchy has such a group. `with_processes` adds
    /// its processes.
    pub fn usage(&self, path: &Path, with_processes: bool) -> Option<(wire::ContainerUsage, Option<u32>)> {
        let below = |mount: &Path| mount.join(path.trim_prefix("/"));
        let unified = self.unified.as_deref().map(below).unwrap_or_default();
        let counted = |controller: &&str| self.controllers.get(*controller).map(|mount| below(mount));
        let is_there = |group: &PathBuf| group.is_dir();
        let group = [&unified]
            .into_iter()
            .cloned()
            .chain(["pids", "memory", "cpuacct"].iter().filter_map(counted))
            .find(is_there)?;
        let of =
            |controller: &str, file: &str| fs::read_to_string(below(self.controllers.get(controller)?).join(file)).ok();
        let own = |file: &str| fs::read_to_string(unified.join(file)).ok();
        let members = inside(members(&group));
        let described = || members.iter().copied().filter_map(process).take(PROCESSES_MAX);
        let cpu_ns = || of("cpuacct", "cpuacct.usage").and_then(|text| text.trim().parse::<u64>().ok());
        let cpu_us = own("cpu.stat").and_then(|text| field(&text, "usage_usec")).or_else(|| Some(cpu_ns()? / 1_000));
        let memory = of("memory", "memory.usage_in_bytes").or_else(|| own("memory.current"));
        let summed = || described().map(|process| process.memory_bytes).sum();
        let (read_bytes, written_bytes) = match of("blkio", "blkio.throttle.io_service_bytes_recursive") {
            Some(text) => (once(&text, |it| blkio(it, "Read")), once(&text, |it| blkio(it, "Write"))),
            None => own("io.stat").map_or((0, 0), |text| {
                (once(&text, |it| pairs(it, "rbytes=")), once(&text, |it| pairs(it, "wbytes=")))
            }),
        };
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
        let first = members.first().copied();
        let throttling = self.read("cpu", path, "cpu.stat").unwrap_or_default();
        let throttled_us =
            field(&throttling, "throttled_usec ").or_else(|| Some(field(&throttling, "throttled_time ")? / 1_000));
        // A plain process has the network of the node.
        let network = first
            .filter(|pid| namespace(&pid.to_string()) != namespace("self"))
            .and_then(|pid| fs::read_to_string(format!("/proc/{pid}/net/dev")).ok());
        let (received_bytes, sent_bytes) = network.map_or((0, 0), |text| traffic(&text, |name| name != "lo"));
        let usage = wire::ContainerUsage {
            oom_kills: self.oom_kills(path),
            forks_refused: self
                .read("pids", path, "pids.events")
                .and_then(|text| field(&text, "max "))
                .unwrap_or_default(),
            throttled_us: throttled_us.unwrap_or_default(),
            // Version 1 charges buffered writes to no group.
            is_io_unknown: !unified.join("io.stat").exists(),
            cpu_us: cpu_us.unwrap_or_default(),
            memory_held_bytes: self.held_memory(path).unwrap_or_default(),
            memory_bytes: memory.and_then(|text| text.trim().parse().ok()).unwrap_or_else(summed),
            process_count: members.len() as u32,
            read_bytes,
            written_bytes,
            received_bytes,
            sent_bytes,
            processes: if with_processes { described().collect() } else { Vec::new() },
            ..wire::ContainerUsage::default()
        };
        Some((usage, first))
    }
}

/// Usage of the whole machine.
pub fn node() -> wire::NodeUsage {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    // Fields are user, nice, system, idle, iowait, irq, softirq, steal. All but idle and iowait count.
    let ticks: Vec<u64> =
        stat.lines().next().unwrap_or_default().split_whitespace().skip(1).map_while(|it| it.parse().ok()).collect();
    let busy: u64 = ticks.iter().take(8).enumerate().filter(|(at, _)| !matches!(at, 3 | 4)).map(|(_, it)| it).sum();
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = |name: &str| field(&memory, name).unwrap_or_default() * 1024;
    let disks = fs::read_to_string("/proc/diskstats").unwrap_or_default();
    let (read_bytes, written_bytes) = moved(&disks, |name| is_hardware(&format!("/sys/block/{name}")));
    let interfaces = fs::read_to_string("/proc/net/dev").unwrap_or_default();
    // Traffic of containers crosses their own interfaces too, so only hardware counts.
    let (received_bytes, sent_bytes) = match traffic(&interfaces, |name| is_hardware(&format!("/sys/class/net/{name}")))
    {
        (0, 0) => traffic(&interfaces, |name| name != "lo"),
        counted => counted,
    };
    wire::NodeUsage {
        read_bytes,
        written_bytes,
        received_bytes,
        sent_bytes,
        cpu_us: busy * TICK_US,
        memory_bytes: kib("MemTotal:").saturating_sub(kib("MemAvailable:")),
        memory_total_bytes: kib("MemTotal:"),
    }
}

/// False for loop devices, partitions, bridges and virtual cables.
fn is_hardware(place: &str) -> bool {
    Path::new(place).join("device").exists()
}

/// Bytes read from and written to the disks that count. proc(5) gives them in sectors of 512 bytes, in fields 6 and
/// 10, whatever the sector size of the disk is.
fn moved(diskstats: &str, counts: impl Fn(&str) -> bool) -> (u64, u64) {
    let of = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let sectors = |field: usize| words.get(field - 1).and_then(|word| word.parse::<u64>().ok()).unwrap_or_default();
        words.get(2).is_some_and(|name| counts(name)).then(|| (sectors(6) * 512, sectors(10) * 512))
    };
    diskstats.lines().filter_map(of).fold((0, 0), |(read, written), (more, out)| (read + more, written + out))
}

/// USER_HZ has been 100 on every architecture for as long as /proc counts in it.
const TICK_US: u64 = 10_000;

/// Every process in a group and below it.
fn members(group: &Path) -> Vec<u32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let mut found: Vec<u32> = text.lines().filter_map(|line| line.parse().ok()).collect();
    for below in fs::read_dir(group).into_iter().flatten().flatten() {
        if below.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(members(&below.path()));
        }
    }
    found
}

/// Returns the members in the container's pid namespace or below it, its process 1 first. The others serve its console
/// and its /proc. Without such a namespace all count.
fn inside(members: Vec<u32>) -> Vec<u32> {
    let rank = |pid: u32| {
        let status = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/status")).ok()?).into_owned();
        let mut pids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?.split_whitespace();
        Some((pids.next_back() != Some("1"), pids.count(), pid))
    };
    let mut ranked: Vec<_> = members.into_iter().filter_map(rank).collect();
    ranked.sort_unstable();
    let depth = ranked.first().map_or(0, |(_, depth, _)| *depth);
    ranked.into_iter().filter(|(_, own, _)| *own >= depth).map(|(.., pid)| pid).collect()
}

/// The line that the kernel gives about a process, with fields as numbered in proc(5).
struct Stat {
    name: String,
    /// Fields from number 3 on.
    fields: Vec<String>,
}

impl Stat {
    /// `None` if it has ended meanwhile.
    fn of(pid: u32) -> Option<Stat> {
        let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let text = String::from_utf8_lossy(&text);
        // The name may hold spaces and brackets.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        Some(Stat { name: name.to_owned(), fields: rest.split_whitespace().map(str::to_owned).collect() })
    }

    fn number(&self, field: usize) -> u64 {
        self.fields.get(field - 3).and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

/// `None` if it has ended meanwhile.
fn process(pid: u32) -> Option<wire::ProcessUsage> {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).ok();
    let stat = Stat::of(pid)?;
    let words = read("cmdline").unwrap_or_default();
    let words = String::from_utf8_lossy(words.trim_suffix(b"\0")).replace('\0', " ");
    let status = String::from_utf8_lossy(&read("status")?).into_owned();
    let inside =
        status.lines().find_map(|line| line.strip_prefix("NSpid:")?.split_whitespace().next_back()?.parse().ok());
    Some(wire::ProcessUsage {
        pid,
        pid_inside: inside.unwrap_or(pid),
        user: user_inside(field(&status, "Uid:").unwrap_or_default(), &read("uid_map").unwrap_or_default()) as u32,
        cpu_us: (stat.number(14) + stat.number(15)) * TICK_US,
        memory_bytes: field(&status, "VmRSS:").unwrap_or_default() * 1024,
        command: if words.is_empty() { format!("[{}]", stat.name) } else { cut(&words).to_owned() },
    })
}

/// Converts a user id of this node to that inside a process with this user map.
fn user_inside(user: u64, map: &[u8]) -> u64 {
    let map = String::from_utf8_lossy(map);
    let within = |line: &str| {
        let mut numbers = line.split_whitespace().map_while(|word| word.parse::<u64>().ok());
        let (inside, here, count) = (numbers.next()?, numbers.next()?, numbers.next()?);
        (here..here + count).contains(&user).then(|| user - here + inside)
    };
    map.lines().find_map(within).unwrap_or(user)
}

/// Bytes of a command line that are reported. All processes together have to fit into one message.
const COMMAND_MAX: usize = 256;
const PROCESSES_MAX: usize = 4_096;

fn cut(words: &str) -> &str {
    &words[..words.floor_char_boundary(COMMAND_MAX)]
}

/// The number after `name` at the beginning of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Number of processes killed for want of memory. Both versions have it on a line of its own, in version 1 beside
/// `oom_kill_disable`.
fn killed(events: &str) -> u64 {
    field(events, "oom_kill ").unwrap_or_default()
}

/// Sums lines such as `8:0 Read 4096` over all devices.
fn blkio(text: &str, kind: &str) -> u64 {
    let of = |line: &str| {
        let mut words = line.split(' ').skip(1);
        (words.next() == Some(kind)).then(|| words.next()?.parse::<u64>().ok()).flatten()
    };
    text.lines().filter_map(of).sum()
}

/// Sums lines such as `8:0 rbytes=4096 wbytes=0 …` over all devices.
fn pairs(text: &str, name: &str) -> u64 {
    text.split_whitespace().filter_map(|word| word.strip_prefix(name)?.parse::<u64>().ok()).sum()
}

/// Bytes received and sent over the interfaces that count.
fn traffic(text: &str, counts: impl Fn(&str) -> bool) -> (u64, u64) {
    let lines = text.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| counts(name.trim()));
    let counted = lines.map(|(_, numbers)| {
        let numbers: Vec<u64> = numbers.split_whitespace().map_while(|it| it.parse().ok()).collect();
        (numbers.first().copied().unwrap_or_default(), numbers.get(8).copied().unwrap_or_default())
    });
    counted.fold((0, 0), |(received, sent), (more, out)| (received + more, sent + out))
}

/// Sums the lines of devices. The kernel counts a byte for every layer that it passes, so devices that lie on others are left
/// out. A loop device, which has the major number 7, may lie on a disk or on a share.
fn once(text: &str, bytes: impl Fn(&str) -> u64) -> u64 {
    let below = |line: &str| fs::read_dir(format!("/sys/dev/block/{}/slaves", line.split(' ').next()?)).ok()?.next();
    let lowest = text.lines().filter(|line| below(line).is_none());
    let (loops, disks): (Vec<&str>, Vec<&str>) = lowest.partition(|line| line.starts_with("7:"));
    u64::max(loops.into_iter().map(&bytes).sum(), disks.into_iter().map(&bytes).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_as_the_kernel_writes_them() {
        assert_eq!(blkio("8:0 Read 4096\n8:0 Write 10\n8:16 Read 4\nTotal 4110\n", "Read"), 4_100);
        assert_eq!(pairs("8:0 rbytes=5 wbytes=7 rios=1\n8:16 rbytes=6 wbytes=0\n", "rbytes="), 11);
        let dev = "Inter-|   Receive |  Transmit\n face |bytes |bytes\n    lo: 9 0 0 0 0 0 0 0 9 0\n  eth0: 100 1 0 0 0 0 0 0 70 1\n";
        assert_eq!(traffic(dev, |name| name != "lo"), (100, 70));
        let disks = "   7 0 loop0 1 0 9 0 0 0 0 0 0 0 0\n 254 0 vda 10 0 4 3 5 0 6 9 0 1 1 0 0\n";
        assert_eq!(moved(disks, |name| name == "vda"), (2_048, 3_072));
        assert_eq!(killed("oom_kill_disable 0\nunder_oom 0\noom_kill 3\n"), 3);
        assert_eq!(killed("low 0\nhigh 0\nmax 7\noom 2\noom_kill 1\noom_group_kill 0\n"), 1);
        let map = b"         0 1073741824      65536\n";
        assert_eq!([1_073_741_824 + 33, 33].map(|user| user_inside(user, map)), [33, 33]);
        assert_eq!(field("usage_usec 12\nuser_usec 5\n", "usage_usec"), Some(12));
    }

    #[test]
    fn hierarchies_of_both_kinds_are_found() {
        let hybrid = "1 2 0:3 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      4 2 0:5 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = Hierarchies::among(mountinfo::parse(hybrid));
        assert_eq!(found.unified.as_deref(), Some(Path::new("/sys/fs/cgroup/unified")));
        assert_eq!(found.controllers["cpuacct"], Path::new("/sys/fs/cgroup/cpu"));
        let disks = |table: &str| Hierarchies::among(mountinfo::parse(table)).group("blkio", Path::new("/quorate/c1"));
        assert_eq!(disks(hybrid).as_deref(), Some(Path::new("/sys/fs/cgroup/unified/quorate/c1")));
        let weighed = format!("{hybrid}5 2 0:6 / /sys/fs/cgroup/blkio rw - cgroup cgroup rw,blkio\n");
        assert_eq!(disks(&weighed).as_deref(), Some(Path::new("/sys/fs/cgroup/blkio/quorate/c1")));
    }

    /// A host with groups of version 1 only.
    #[test]
    fn groups_of_the_first_version_are_counted_too() {
        let root = tempfile::tempdir().expect("a folder");
        let group = |controller: &str| root.path().join(controller).join("quorate/i1/stop/c1");
        let files = [
            ("pids", "cgroup.procs", "1\n"),
            ("cpuacct", "cpuacct.usage", "5000000\n"),
            ("memory", "memory.usage_in_bytes", "4096\n"),
            ("memory", "memory.stat", "total_inactive_file 1000\n"),
            ("memory", "memory.kmem.usage_in_bytes", "3000\n"),
        ];
        for (controller, file, text) in files {
            fs::create_dir_all(group(controller)).expect("a folder");
            fs::write(group(controller).join(file), text).expect("written");
        }
        let controllers = files.map(|(controller, ..)| (controller.to_owned(), root.path().join(controller))).into();
        let hierarchies = Hierarchies { controllers, unified: None };
        let (used, _) = hierarchies.usage(Path::new("/quorate/i1/stop/c1"), false).expect("it is there");
        assert_eq!((used.process_count, used.cpu_us, used.memory_bytes), (1, 5_000, 4_096));
        assert_eq!(used.memory_held_bytes, 96, "cached files and their inodes do not count");
        assert_eq!(hierarchies.usage(Path::new("/quorate/i1/stop/c2"), false), None);
    }

    #[test]
    fn this_process_and_this_machine_use_something() {
        let own = process(std::process::id()).expect("it lives");
        assert!(own.memory_bytes > 0 && !own.command.is_empty(), "{own:?}");
        let node = node();
        assert!(node.cpu_us > 0 && node.memory_bytes > 0 && node.memory_bytes < node.memory_total_bytes, "{node:?}");
    }
}
