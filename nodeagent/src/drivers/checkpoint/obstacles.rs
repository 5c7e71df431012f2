//! Looks at a running container, without stopping it, for things that CRIU refuses. The list is not complete: what it
//! misses costs one pause, after which the container runs on.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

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

/// Returns the first obstacle in the container with this control group and first process.
pub fn find(group: &Path, first: i32) -> Option<String> {
    let namespace = |pid: i32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let depth = |pid: i32| super::status(pid, "NSpid:").map(|pids| pids.split_whitespace().count());
    let (own, inside) = (SHARED.map(|(kind, _)| namespace(first, kind)), depth(first)?);
    let mounts = |pid: i32| fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let (of_first, mut seen) = (mounts(first), BTreeSet::from([namespace(first, "mnt")]));
    let has_lxcfs = of_first.contains(" - fuse.lxcfs ");
    // The process that holds the console is in the group too, but outside the container.
    super::members(group).into_iter().filter(|pid| depth(*pid) >= Some(inside)).find_map(|pid| {
        let differs = |((kind, _), own): &(&(&str, &str), &Option<_>)| {
            namespace(pid, kind).is_some_and(|found| own.as_ref().is_some_and(|own| *own != found))
        };
        let nested =
            SHARED.iter().zip(&own).find(differs).map(|((_, name), _)| format!("a {name} namespace of its own"));
        let is_new = seen.insert(namespace(pid, "mnt"));
        let disconnected =
            || (is_new && has_part_of_a_tmpfs(&mounts(pid), &of_first)).then_some("PrivateTmp=disconnected");
        let what = nested.or_else(|| open_file(pid, has_lxcfs).or_else(disconnected).map(str::to_owned))?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let name: String = name.chars().filter(char::is_ascii_graphic).collect();
        Some(format!("its process {name} uses {what}, which cannot be saved"))
    })
}

fn open_file(pid: i32, has_lxcfs: bool) -> Option<&'static str> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    files.filter_map(|file| fs::read_link(file.path()).ok()).find_map(|target| {
        let target = target.to_string_lossy();
        let of_lxcfs = || OF_LXCFS.into_iter().find(|file| has_lxcfs && target == *file);
        FILES.iter().find(|(begins, _)| target.starts_with(begins)).map(|(_, what)| *what).or_else(of_lxcfs)
    })
}

/// Whether a table of mounts has a folder of a tmpfs whose top is mounted neither there nor in the table `of_first`. CRIU
/// saves a tmpfs from its top.
fn has_part_of_a_tmpfs(mounts: &str, of_first: &str) -> bool {
    fn tmpfs(table: &str) -> impl Iterator<Item = (&str, &str)> {
        table.lines().filter(|line| line.contains(" - tmpfs ")).filter_map(|line| {
            let mut fields = line.split(' ');
            Some((fields.nth(2)?, fields.next()?))
        })
    }
    let whole = tmpfs(mounts).filter(|(_, folder)| *folder == "/");
    let known: BTreeSet<&str> = whole.chain(tmpfs(of_first)).map(|(device, _)| device).collect();
    tmpfs(mounts).any(|(device, _)| !known.contains(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tmpfs_must_be_mounted_as_a_whole_somewhere() {
        let of_first = "1 0 0:7 / /run rw - tmpfs tmpfs rw\n2 0 0:8 /tun /dev/net/tun rw - tmpfs tmpfs rw\n";
        let has_part = |more: &str| has_part_of_a_tmpfs(&format!("{of_first}{more}"), of_first);
        assert!(!has_part("3 0 0:7 /inaccessible /home ro - tmpfs tmpfs rw\n4 0 0:9 / /dev rw - tmpfs tmpfs rw\n"));
        assert!(!has_part("3 0 0:5 /tmp/private /tmp rw - overlay overlay rw\n"));
        assert!(has_part("3 0 0:9 /tmp /tmp rw shared:3 - tmpfs tmpfs rw\n"));
    }
}
