//! Looks at a running container, without stopping it, for things that CRIU cannot save. The list of those that CRIU refuses
//! is not complete: what it misses costs one pause, after which the container runs on.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::deleted::Mounts;
use super::network::{self, Namespace};
use super::{proof, sessions, systemd, user_namespace};
use crate::host::mountinfo::{self, Mount};

/// Namespaces that all processes of a container must share, each with the setting by which systemd makes one.
const SHARED: [(&str, &str, &str); 4] = [
    ("pid", "a pid", "PrivatePIDs="),
    ("user", "a user", "PrivateUsers="),
    ("ipc", "an IPC", "PrivateIPC="),
    ("uts", "a UTS", "ProtectHostname="),
];
/// Beginnings of what /proc shows for open files that cannot be saved.
const FILES: [(&str, &str); 7] = [
    ("anon_inode:[io_uring]", "io_uring"),
    ("anon_inode:[perf_event]", "performance counters"),
    ("anon_inode:[userfaultfd]", "userfaultfd"),
    ("anon_inode:bpf-prog", "a BPF program"),
    ("/dev/fuse", "FUSE"),
    ("/dev/kvm", "/dev/kvm"),
    ("/dev/dri/", "a graphics card"),
];
/// The kernel's names for the protocols whose sockets can be saved.
const PROTOCOLS: [&str; 10] =
    ["UNIX", "UNIX-STREAM", "TCP", "TCPv6", "UDP", "UDPv6", "RAW", "RAWv6", "NETLINK", "PACKET"];

/// Files of lxcfs, which has other sizes for them on the target, and may be frozen together with the container.
const OF_LXCFS: [&str; 8] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
    "/sys/devices/system/cpu/online",
];

/// A reason why a container cannot be saved.
pub struct Obstacle {
    pub reason: String,
    /// The process with whose end it goes away.
    pub process: Option<i32>,
}

impl Obstacle {
    pub fn of_container(reason: String) -> Obstacle {
        Obstacle { reason, process: None }
    }

    /// `what` continues a sentence about the process.
    fn of_process(pid: i32, what: &str) -> Obstacle {
        Obstacle { reason: format!("{} {what}", describe(pid)), process: Some(pid) }
    }
}

/// Returns the first obstacle in the container with this cgroup and first process.
pub fn find(group: &Path, first: i32) -> Option<Obstacle> {
    let processes = processes(group, first);
    let in_sessions =
        || sessions::obstacle(&processes, proof::restores_stand_ins).map(|(pid, what)| Obstacle::of_process(pid, what));
    let in_networks = || {
        let identity = |netns: &fs::File| netns.metadata().ok().map(|found| found.ino());
        let own = own_network(first).and_then(|netns| identity(&netns));
        let which = |netns: &fs::File| if identity(netns) == own { Namespace::First } else { Namespace::Nested };
        networks(&processes, first).iter().find_map(|netns| network::obstacle(netns, which(netns)))
    };
    let found = in_processes(&processes, first).or_else(in_sessions).or_else(|| deleted_file(&processes, first));
    found.or_else(|| in_networks().map(Obstacle::of_container))
}

/// Whether the container has state that only an agent of 0.6.0 or later restores.
pub fn needs_new_target(group: &Path, first: i32) -> bool {
    systemd::is_affected(first) || network::needs_new_target(&processes(group, first), own_network(first).as_ref())
}

/// Returns the network namespace of the first process, if CRIU saves it.
pub(super) fn own_network(first: i32) -> Option<fs::File> {
    user_namespace::first_user(first).and_then(|_| fs::File::open(format!("/proc/{first}/ns/net")).ok())
}

/// Returns the processes of a container. The one that holds the console is in the group too, but outside the container.
pub(super) fn processes(group: &Path, first: i32) -> Vec<i32> {
    let depth = |pid: i32| super::status(pid, "NSpid:").map(|pids| pids.split_whitespace().count());
    let Some(inside) = depth(first) else { return Vec::new() };
    super::members(group).into_iter().filter(|pid| depth(*pid) >= Some(inside)).collect()
}

/// Returns the network namespaces that CRIU saves. The first one of a container with the node's users is not among them.
pub(super) fn networks(processes: &[i32], first: i32) -> Vec<fs::File> {
    let open = |pid: &i32| {
        let netns = fs::File::open(format!("/proc/{pid}/ns/net")).ok()?;
        Some((netns.metadata().ok()?.ino(), netns))
    };
    let external = open(&first).filter(|_| user_namespace::first_user(first).is_none());
    let mut seen: BTreeSet<u64> = external.into_iter().map(|(inode, _)| inode).collect();
    processes.iter().filter_map(open).filter(|(inode, _)| seen.insert(*inode)).map(|(_, netns)| netns).collect()
}

fn deleted_file(processes: &[i32], first: i32) -> Option<Obstacle> {
    let mounts = Mounts::of(first);
    let (pid, path) = processes.iter().find_map(|pid| Some((*pid, mounts.lost_file(*pid)?)))?;
    let what = format!("uses the deleted or replaced file {path}, which cannot be saved; restart that process");
    Some(Obstacle::of_process(pid, &what))
}

/// Names a process for people, as `its process rsyslogd (rsyslog.service)`.
pub(super) fn describe(pid: i32) -> String {
    let name = super::printable(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/comm")).unwrap_or_default()));
    unit(pid).map_or_else(|| format!("its process {name}"), |unit| format!("its process {name} ({unit})"))
}

fn unit(pid: i32) -> Option<String> {
    unit_in(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?).map(super::printable)
}

/// Returns the service of the container's systemd from the cgroups of a process. The node's own units lie above the
/// container's group, such as `c1-2`.
fn unit_in(groups: &str) -> Option<&str> {
    let is_container = |name: &str| {
        name.strip_prefix('c').and_then(|it| it.split_once('-')).is_some_and(|(id, _)| id.parse::<u64>().is_ok())
    };
    let inside = groups.lines().flat_map(|line| line.split('/').skip_while(|name| !is_container(name)));
    inside.filter(|name| name.ends_with(".service")).last()
}

fn in_processes(processes: &[i32], first: i32) -> Option<Obstacle> {
    let namespace = |pid: i32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let own = SHARED.map(|(kind, ..)| namespace(first, kind));
    let mounts = |pid: i32| mountinfo::of(pid).unwrap_or_default();
    let (of_first, mut seen) = (mounts(first), BTreeSet::from([namespace(first, "mnt")]));
    let has_lxcfs = of_first.iter().any(|mount| mount.kind == "fuse.lxcfs");
    processes.iter().copied().find_map(|pid| {
        let differs = |((kind, ..), own): &(&(&str, &str, &str), &Option<_>)| {
            namespace(pid, kind).is_some_and(|found| own.as_ref().is_some_and(|own| *own != found))
        };
        let nested: Vec<_> = SHARED.iter().zip(&own).filter(differs).map(|(shared, _)| shared).collect();
        let nested = nested.first().map(|(_, name, _)| {
            let settings = nested.iter().map(|(.., setting)| *setting).collect::<Vec<_>>().join(", ");
            let settings = unit(pid).map(|_| format!(" ({settings})")).unwrap_or_default();
            format!("{name} namespace of its own{settings}")
        });
        let is_new = seen.insert(namespace(pid, "mnt"));
        let disconnected =
            || (is_new && has_part_of_a_tmpfs(&mounts(pid), &of_first)).then_some("PrivateTmp=disconnected");
        let what = nested.or_else(|| open_file(pid, has_lxcfs));
        let what = what.or_else(|| disconnected().or_else(|| shared_code(pid)).map(str::to_owned))?;
        Some(Obstacle::of_process(pid, &format!("uses {what}, which cannot be saved")))
    })
}

fn open_file(pid: i32, has_lxcfs: bool) -> Option<String> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    files.map(|file| file.path()).find_map(|link| {
        let target = fs::read_link(&link).ok()?;
        let target = target.to_string_lossy();
        if target.starts_with("socket:") {
            let name = protocol(&link).filter(|name| !PROTOCOLS.contains(&name.as_str()))?;
            return Some(if name.starts_with("MPTCP") {
                "multipath TCP (MPTCP)".to_owned()
            } else {
                format!("a socket of protocol {name}")
            });
        }
        let of_lxcfs = || OF_LXCFS.into_iter().find(|file| has_lxcfs && target == *file);
        let what = FILES.iter().find(|(begins, _)| target.starts_with(begins)).map(|(_, what)| *what);
        what.or_else(of_lxcfs).map(str::to_owned)
    })
}

/// Returns the kernel's name for the protocol of the socket behind a link in /proc. `None` for other files.
pub(super) fn protocol(link: &Path) -> Option<String> {
    // The server of another file may be frozen.
    fs::read_link(link).ok().filter(|target| target.to_string_lossy().starts_with("socket:"))?;
    let mut name = [0_u8; 32];
    rustix::fs::getxattr(link, "system.sockprotoname", &mut name).ok()?;
    Some(super::printable(&String::from_utf8_lossy(&name)))
}

/// CRIU writes a system call into the first executable mapping of a process. The kernel forbids that if the mapping is
/// shared and read-only.
fn shared_code(pid: i32) -> Option<&'static str> {
    let maps = BufReader::new(fs::File::open(format!("/proc/{pid}/maps")).ok()?).split(b'\n').map_while(Result::ok);
    let mut rights = maps.filter_map(|line| <[u8; 4]>::try_from(line.split(|it| *it == b' ').nth(1)?).ok());
    matches!(rights.find(|rights| rights[2] == b'x')?, [_, b'-', _, b's'])
        .then_some("shared executable memory (in PHP, opcache.jit_buffer_size)")
}

/// Whether a table of mounts has a folder of a tmpfs whose top is mounted neither there nor in the table `of_first`. CRIU
/// saves a tmpfs from its top.
fn has_part_of_a_tmpfs(mounts: &[Mount], of_first: &[Mount]) -> bool {
    let is_tmpfs = |mount: &&Mount| mount.kind == "tmpfs";
    let whole = mounts.iter().filter(|mount| mount.root == Path::new("/"));
    let known: BTreeSet<u64> = whole.chain(of_first).filter(is_tmpfs).map(|mount| mount.device).collect();
    mounts.iter().filter(is_tmpfs).any(|mount| !known.contains(&mount.device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_of_the_container_is_named() {
        let node = "0::/system.slice/quorate-guard.service/i0/stop/c1-2";
        let unit = |below: &str| unit_in(&format!("4:memory:/\n{node}{below}\n")).map(str::to_owned);
        assert_eq!(unit("/system.slice/rsyslog.service").as_deref(), Some("rsyslog.service"));
        assert_eq!(unit("/system.slice/system-a.slice/a@1.service/worker").as_deref(), Some("a@1.service"));
        assert_eq!([unit(""), unit("/init.scope"), unit("/user.slice/session-1.scope")], [None, None, None]);
    }

    #[test]
    fn a_tmpfs_must_be_mounted_as_a_whole_somewhere() {
        let of_first = "1 0 0:7 / /run rw - tmpfs tmpfs rw\n2 0 0:8 /tun /dev/net/tun rw - tmpfs tmpfs rw\n";
        let has_part = |more: &str| {
            has_part_of_a_tmpfs(&mountinfo::parse(format!("{of_first}{more}")), &mountinfo::parse(of_first))
        };
        assert!(!has_part("3 0 0:7 /inaccessible /home ro - tmpfs tmpfs rw\n4 0 0:9 / /dev rw - tmpfs tmpfs rw\n"));
        assert!(!has_part("3 0 0:5 /tmp/private /tmp rw - overlay overlay rw\n"));
        assert!(has_part("3 0 0:9 /tmp /tmp rw shared:3 - tmpfs tmpfs rw\n"));
    }
}
