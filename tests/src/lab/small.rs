//! A small machine: a cgroup with a limit of memory, and a disk whose syncs are slow.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Lab;

const SHIM: &str = include_str!("slow_disk.c");

/// The cgroup that a machine was started in.
pub struct Memory {
    group: PathBuf,
    is_first: bool,
}

impl Lab {
    /// Switches a machine on in a cgroup of `bytes`, with syncs that take `sync_ms` more. `None` if this machine
    /// has no cgroup of that kind.
    pub fn power_on_small(&self, name: &str, bytes: u64, sync_ms: u64) -> Option<Memory> {
        let shim = self.dir.join("slow_disk.so");
        if !shim.exists() {
            let source = self.dir.join("slow_disk.c");
            fs::write(&source, SHIM).expect("a file");
            let built = Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&shim).arg(&source).status();
            assert!(built.expect("cc runs").success(), "cc builds the library for slow disks");
        }
        let memory = Memory::limited(&format!("quorate-lab-{}-{name}", std::process::id()), bytes)?;
        // What a process starts is in its group.
        let home = memory.take(None);
        let (shim, sync_ms) = (shim.display().to_string(), sync_ms.to_string());
        self.dev_with("power-on", &[name], &[("LD_PRELOAD", &shim), ("LAB_SYNC_MS", &sync_ms)]);
        memory.take(Some(&home));
        Some(memory)
    }
}

impl Memory {
    /// Makes a group below that of this process (version 1), or at the top (version 2, where a group with processes has
    /// none below it).
    fn limited(name: &str, bytes: u64) -> Option<Memory> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let mount = |is_its: &dyn Fn(&str) -> bool| {
            let line = mounts.lines().find(|line| line.split_once(" - ").is_some_and(|(_, kind)| is_its(kind)))?;
            line.split(' ').nth(4).map(PathBuf::from)
        };
        let first = mount(&|kind| kind.starts_with("cgroup ") && kind.split([' ', ',']).any(|it| it == "memory"));
        let made = |group: PathBuf, is_first, limits: &[&str]| {
            fs::create_dir(&group).ok()?;
            let memory = Memory { group, is_first };
            limits.iter().for_each(|limit| fs::write(memory.group.join(limit), bytes.to_string()).expect("a limit"));
            Some(memory)
        };
        if let Some(mount) = first {
            return made(own_group(&mount, "memory")?.join(name), true, &["memory.limit_in_bytes"]);
        }
        let mount = mount(&|kind| kind.starts_with("cgroup2 "))?;
        fs::write(mount.join("cgroup.subtree_control"), "+memory").ok()?;
        let memory = made(mount.join(name), false, &["memory.max"])?;
        // Absent without swap.
        let _ = fs::write(memory.group.join("memory.swap.max"), "0");
        Some(memory)
    }

    /// Moves this process into the group, or to `back`. Returns where it was.
    fn take(&self, back: Option<&Path>) -> PathBuf {
        let controller = if self.is_first { "memory" } else { "" };
        let top = self.group.ancestors().filter(|it| it.join("cgroup.procs").exists()).last().expect("a mount");
        let home = own_group(top, controller).expect("this process has a group");
        let procs = back.unwrap_or(&self.group).join("cgroup.procs");
        fs::write(&procs, std::process::id().to_string())
            .unwrap_or_else(|error| panic!("{}: {error}", procs.display()));
        home
    }

    /// Returns the number of processes that were killed for want of memory, and the most that was used.
    pub fn suffered(&self) -> (u64, u64) {
        let (events, peak) = match self.is_first {
            true => ("memory.oom_control", "memory.max_usage_in_bytes"),
            false => ("memory.events", "memory.peak"),
        };
        let read = |file: &str| fs::read_to_string(self.group.join(file)).unwrap_or_default();
        let killed = read(events).lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        (killed.expect("the kernel counts them"), read(peak).trim().parse().unwrap_or_default())
    }

    /// Returns the memory that could not be taken back: neither files nor what lies in caches.
    pub fn held(&self) -> u64 {
        let stat = fs::read_to_string(self.group.join("memory.stat")).unwrap_or_default();
        let names = if self.is_first { ["total_rss "] } else { ["anon "] };
        stat.lines().find_map(|line| names.iter().find_map(|name| line.strip_prefix(name)?.parse().ok())).unwrap_or(0)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // Empty once the machine is off; the test that made the namespaces reports what is left.
        let _ = fs::remove_dir(&self.group);
    }
}

/// Returns the group of this process in the hierarchy at `mount`. A line of `/proc/self/cgroup` is
/// `number:controllers:path`.
fn own_group(mount: &Path, controller: &str) -> Option<PathBuf> {
    let text = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = text.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        parts.next().filter(|names| names.split(',').any(|name| name == controller)).and(parts.next())
    })?;
    Some(mount.join(path.trim_start_matches('/')))
}
