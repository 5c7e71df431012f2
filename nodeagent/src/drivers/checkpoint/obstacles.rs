//! Looks at a running container, without stopping it, for things that CRIU refuses. The list is not complete: what it
//! misses costs one pause, after which the container runs on.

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

/// Returns the first obstacle in the container with this control group and first process.
pub fn find(group: &Path, first: i32) -> Option<String> {
    let namespace = |pid: i32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let depth = |pid: i32| super::status(pid, "NSpid:").map(|pids| pids.split_whitespace().count());
    let (own, inside) = (SHARED.map(|(kind, _)| namespace(first, kind)), depth(first)?);
    // The process that holds the console is in the group too, but outside the container.
    super::members(group).into_iter().filter(|pid| depth(*pid) >= Some(inside)).find_map(|pid| {
        let differs = |((kind, _), own): &(&(&str, &str), &Option<_>)| {
            namespace(pid, kind).is_some_and(|found| own.as_ref().is_some_and(|own| *own != found))
        };
        let nested =
            SHARED.iter().zip(&own).find(differs).map(|((_, name), _)| format!("a {name} namespace of its own"));
        let what = nested.or_else(|| open_file(pid).map(str::to_owned))?;
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let name: String = name.chars().filter(char::is_ascii_graphic).collect();
        Some(format!("its process {name} uses {what}, which cannot be saved"))
    })
}

fn open_file(pid: i32) -> Option<&'static str> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    files.filter_map(|file| fs::read_link(file.path()).ok()).find_map(|target| {
        let target = target.to_string_lossy();
        FILES.iter().find(|(begins, _)| target.starts_with(begins)).map(|(_, what)| *what)
    })
}
