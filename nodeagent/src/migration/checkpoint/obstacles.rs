//! Looks at a running container, without stopping it, for things that CRIU cannot save. The list of those that CRIU refuses
//! is not complete: what it misses costs one pause, after which the container runs on.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::deleted::Mounts;
use super::{network, user_namespace};
use crate::host::mountinfo::{self, Mount};

/// Namespaces that all processes of a container must share.
const SHARED: [(&str, &str); 4] = [("pid", "pid"), ("user", "user"), ("ipc", "IPC"), ("uts", "UTS")];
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
/// Beginnings of the kernel's names for protocols whose sockets cannot be saved.
const PROTOCOLS: [(&str, &str); 2] = [("MPTCP", "multipath TCP (MPTCP)"), ("SCTP", "SCTP")];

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

/// Returns the first obstacle in the container with this cgroup and first process.
pub fn find(group: &Path, first: i32) -> Option<String> {
    let processes = processes(group, first);
    let in_networks = || networks(&processes, first).iter().find_map(network::obstacle);
    in_processes(&processes, first).or_else(|| deleted_file(&processes, first)).or_else(in_networks)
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

fn deleted_file(processes: &[i32], first: i32) -> Option<String> {
    let mounts = Mounts::of(first);
    let (pid, path) = processes.iter().find_map(|pid| Some((*pid, mounts.lost_file(*pid)?)))?;
    Some(format!(
        "its process {} uses the deleted or replaced file {path}, which cannot be saved; restart that process",
        name(pid)
    ))
}

fn name(pid: i32) -> String {
    super::printable(&fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default())
}

fn in_processes(processes: &[i32], first: i32) -> Option<String> {
    let namespace = |pid: i32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let own = SHARED.map(|(kind, _)| namespace(first, kind));
    let mounts = |pid: i32| mountinfo::of(pid).unwrap_or_default();
    let (of_first, mut seen) = (mounts(first), BTreeSet::from([namespace(first, "mnt")]));
    let has_lxcfs = of_first.iter().any(|mount| mount.kind == "fuse.lxcfs");
    processes.iter().copied().find_map(|pid| {
        let differs = |((kind, _), own): &(&(&str, &str), &Option<_>)| {
            namespace(pid, kind).is_some_and(|found| own.as_ref().is_some_and(|own| *own != found))
        };
        let nested =
            SHARED.iter().zip(&own).find(differs).map(|((_, name), _)| format!("a {name} namespace of its own"));
        let is_new = seen.insert(namespace(pid, "mnt"));
        let disconnected =
            || (is_new && has_part_of_a_tmpfs(&mounts(pid), &of_first)).then_some("PrivateTmp=disconnected");
        let what = nested.or_else(|| open_file(pid, has_lxcfs).or_else(disconnected).map(str::to_owned))?;
        Some(format!("its process {} uses {what}, which cannot be saved", name(pid)))
    })
}

fn open_file(pid: i32, has_lxcfs: bool) -> Option<&'static str> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    files.map(|file| file.path()).find_map(|link| {
        let target = fs::read_link(&link).ok()?;
        let target = target.to_string_lossy();
        if target.starts_with("socket:") {
            return protocol(&link);
        }
        let of_lxcfs = || OF_LXCFS.into_iter().find(|file| has_lxcfs && target == *file);
        FILES.iter().find(|(begins, _)| target.starts_with(begins)).map(|(_, what)| *what).or_else(of_lxcfs)
    })
}

/// Returns the protocol of a socket, if it is one of [`PROTOCOLS`].
fn protocol(link: &Path) -> Option<&'static str> {
    let mut name = [0_u8; 32];
    rustix::fs::getxattr(link, "system.sockprotoname", &mut name).ok()?;
    PROTOCOLS.iter().find(|(begins, _)| name.starts_with(begins.as_bytes())).map(|(_, what)| *what)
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
