//! Describes the machine, from /proc and /sys. The lines about CRIU come from `live`.
//! In: the folder of the agent's own files. Out: a `Machine`. What cannot be read is left out.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cluster::{CgroupMode, Machine, Resources};
use rustix::fs::statvfs;
use tokio::sync::oneshot;

use super::Findings;
use crate::containers::Containers;
use crate::host::mountinfo::{self, Mount};
use crate::host::{command, programs};

/// Interval of looks. Only the free space of the disk changes often.
const EVERY: Duration = Duration::from_secs(30);
/// Interval while the runtimes are still being tried.
const AT_FIRST: Duration = Duration::from_millis(500);
/// Time for a runtime to print its version.
const VERSION_WITHIN: Duration = Duration::from_secs(10);

/// Looks again and again until the agent ends.
pub async fn monitor(findings: Findings, own: PathBuf, containers: Arc<Containers>) {
    let mut was_low = false;
    while !findings.inputs.is_closed() {
        let (own, has_chosen, runtime) = (own.clone(), containers.has_chosen(), containers.runtime_name());
        let look = move || Machine {
            runtime: runtime.and_then(version).unwrap_or_default().into(),
            is_disk_low: proto::own_disk::is_low(&own, was_low),
            ..machine(&own)
        };
        // Its own thread, because nothing waits for it when the agent ends.
        let (done, looked) = oneshot::channel();
        let spawned = std::thread::Builder::new().name("machine".to_owned()).spawn(move || done.send(look()).is_ok());
        if let Err(error) = spawned {
            return tracing::warn!(%error, "cannot start a thread to check this machine");
        }
        let Ok(machine) = looked.await else { return };
        was_low = machine.is_disk_low;
        findings.note(|report| report.machine = Arc::new(steady(&report.machine, machine)));
        tokio::time::sleep(if has_chosen { EVERY } else { AT_FIRST }).await;
    }
}

/// Keeps the size that was reported before until it has really changed. Sizes vary a little on file systems with a
/// common pool, and where the host lends memory.
fn steady(before: &Machine, mut now: Machine) -> Machine {
    let told = |before: u64, now: u64| if before.abs_diff(now) <= before / 20 { before } else { now };
    now.disk_bytes = told(before.disk_bytes, now.disk_bytes);
    now.total.memory_bytes = told(before.total.memory_bytes, now.total.memory_bytes);
    Machine { checkpoint: before.checkpoint.clone(), checkpoint_fault: before.checkpoint_fault.clone(), ..now }
}

fn machine(own: &Path) -> Machine {
    let uname = rustix::system::uname();
    let (release, architecture) = (uname.release().to_string_lossy(), uname.machine().to_string_lossy());
    Machine {
        total: Resources {
            cpu_millis: std::thread::available_parallelism().map_or(0, |cores| cores.get() as u64 * 1_000),
            memory_bytes: crate::config::machine_memory().unwrap_or(0),
        },
        disk_bytes: statvfs(own).map_or(0, |room| room.f_blocks.saturating_mul(room.f_frsize)),
        is_disk_low: false,
        kernel: format!("{release} {architecture}").into(),
        cgroups: cgroups(&mountinfo::own()),
        os: os(&fs::read_to_string("/etc/os-release").unwrap_or_else(|_| text("/usr/lib/os-release"))).into(),
        clock_source: text("/sys/devices/system/clocksource/clocksource0/current_clocksource").into(),
        hypervisor: guard::hypervisor::name().into(),
        ..Machine::default()
    }
}

/// Returns `ID` and `VERSION_ID` of an os-release file.
fn os(release: &str) -> String {
    let value = |key: &str| release.lines().find_map(|line| line.strip_prefix(key)).map(word);
    ["ID=", "VERSION_ID="].into_iter().filter_map(value).collect::<Vec<_>>().join(" ")
}

/// Returns the name of a runtime with the last word of `crun version 1.21`. Plain processes have no program.
fn version(runtime: &str) -> Option<String> {
    let mut program = Command::new(programs::find(runtime).filter(|_| runtime != "process")?);
    let child = program.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let output = String::from_utf8(command::output(child.ok()?, VERSION_WITHIN).ok()?.stdout).ok()?;
    Some(format!("{runtime} {}", word(output.lines().next()?.split_whitespace().last()?)))
}

/// Returns `text` without quotes, and in a form that fits into a report.
fn word(text: &str) -> String {
    text.chars().filter(|letter| letter.is_ascii_alphanumeric() || "._-+~".contains(*letter)).take(64).collect()
}

/// Text of a file, empty if there is none.
fn text(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

fn cgroups(mounts: &[Mount]) -> CgroupMode {
    let mounted = |kind: &str| mounts.iter().any(|mount| mount.kind == kind);
    match (mounted("cgroup"), mounted("cgroup2")) {
        (true, true) => CgroupMode::Hybrid,
        (true, false) => CgroupMode::V1,
        (false, true) => CgroupMode::V2,
        (false, false) => CgroupMode::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_described() {
        let found = machine(Path::new("/"));
        assert!(found.total.cpu_millis >= 1_000 && found.total.memory_bytes > 1 << 20 && found.disk_bytes > 1 << 20);
        assert!(found.kernel.contains('.') && found.kernel.contains(' '), "{}", found.kernel);
    }

    #[test]
    fn os_is_named_with_its_release_if_it_has_one() {
        assert_eq!(os("PRETTY_NAME=\"Debian 13\"\r\nVERSION_ID=\"13\"\r\nID=debian\r\nID_LIKE=x\r\n"), "debian 13");
        assert_eq!([os("ID='arch'\n"), os("")], ["arch", ""]);
    }

    #[test]
    fn sizes_that_tremble_are_told_once() {
        let sized = |disk_bytes| Machine { disk_bytes, ..Machine::default() };
        assert_eq!(steady(&sized(0), sized(1_000)).disk_bytes, 1_000);
        assert_eq!(steady(&sized(1_000), sized(1_040)).disk_bytes, 1_000);
        assert_eq!(steady(&sized(1_000), sized(2_000)).disk_bytes, 2_000);
    }

    #[test]
    fn control_groups_are_told_by_what_is_mounted() {
        let line = |kind: &str| format!("31 23 0:27 / /sys/fs/cgroup/x rw,nosuid shared:9 - {kind} {kind} rw\n");
        let of = |kinds: &[&str]| cgroups(&mountinfo::parse(kinds.iter().map(|kind| line(kind)).collect::<String>()));
        assert_eq!(of(&["tmpfs", "cgroup2"]), CgroupMode::V2);
        assert_eq!(of(&["cgroup", "cgroup2", "cgroup"]), CgroupMode::Hybrid);
        assert_eq!((of(&["cgroup"]), of(&["ext4"])), (CgroupMode::V1, CgroupMode::Unknown));
    }
}
