//! Runs one test in namespaces of its own: the test program is started once more, as the first process of a pid
//! namespace with its own mounts. When it ends, the kernel ends everything in it. Afterwards the test fails if
//! processes, cgroups, mounts, interfaces or folders are left. A test that needs something this machine lacks
//! (root, a runtime, a tool) reports that it was not run.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};

use super::power::Switch;
use super::{Lab, NODES};
use crate::processes::{die_with_test, program};

const INSIDE: &str = "QUORATE_LAB_INSIDE";
/// Names the file by which a story says that it has begun.
const BEGUN: &str = "QUORATE_LAB_BEGUN";
/// Prefix of the labs' folders. A folder that exists while no lab runs was left by a lab that was killed.
const PREFIX: &str = "quorate-lab-";
/// Mount point of the small file system that a test may ask for. Every system has this folder for such uses.
pub const DISK: &str = "/mnt";
/// Folders that all agents of a machine share. A lab ends like a power cut, which leaves entries there.
const AGENT_FOLDERS: [&str; 2] = ["/run/quorate-containers", "/run/quorate-disks"];
/// Size of the switch's file system, which holds a few small files.
const SWITCH_BYTES: u64 = 1 << 20;

/// The expected end of a test.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Told,
    /// For the test that checks this file itself.
    Killed,
}

/// Returns the lease profile of a test. Only one whose name begins with `timed_` has the short leases of users, because
/// only those run alone.
pub fn profile(test: &str) -> &'static str {
    if test.rsplit("::").next().is_some_and(|name| name.starts_with("timed_")) { "default" } else { "relaxed" }
}

/// Runs `story` on a lab of its own. `test` is the name of the calling test.
#[track_caller]
pub fn tell(test: &str, story: impl FnOnce(&Lab)) {
    tell_until(test, End::Told, story);
}

/// Does the same with a file system of its own at [`DISK`], which all machines share and which holds no more than
/// `bytes`.
#[track_caller]
pub fn tell_with_disk(test: &str, bytes: u64, story: impl FnOnce(&Lab)) {
    tell_in(test, End::Told, Some(bytes), None, story);
}

/// Does the same with XFS at [`DISK`], which has reflinks.
#[track_caller]
pub fn tell_with_reflinks(test: &str, story: impl FnOnce(&Lab)) {
    if !tool("mkfs.xfs") {
        return crate::processes::not_run(test, "xfsprogs is not installed");
    }
    tell_of(test, End::Told, &[], |dir, runtime| {
        // The file has no name once it is mounted, so it goes with the namespace.
        let script =
            format!("truncate -s 1G $0 && mkfs.xfs -q $0 && mount -o loop $0 {DISK}; done=$?; rm $0; exit $done");
        if !Command::new("sh").args(["-c", &script]).arg(dir.join("xfs")).status().expect("sh runs").success() {
            return crate::processes::not_run(test, "this kernel does not mount XFS");
        }
        story(&Lab::up(dir, runtime, NODES, profile(test), "F1"));
    });
}

/// Does the same where time proves no node's end: the members have a power switch, which `story` controls.
#[track_caller]
pub fn tell_with_switch(test: &str, story: impl FnOnce(&Lab, &Switch)) {
    let switch = Switch::new(DISK);
    tell_in(test, End::Told, Some(SWITCH_BYTES), Some(&switch), |lab| story(lab, &switch));
}

/// Does the same for a story that must end as `end` says.
#[track_caller]
pub fn tell_until(test: &str, end: End, story: impl FnOnce(&Lab)) {
    tell_in(test, end, None, None, story);
}

/// Does the same with two nodes that are also members, and a third member that runs no containers.
#[track_caller]
pub fn tell_with_witness(test: &str, story: impl FnOnce(&Lab)) {
    tell_of(test, End::Told, &[], |dir, runtime| story(&Lab::up_with_witness(dir, runtime, profile(test))));
}

#[track_caller]
fn tell_in(test: &str, end: End, disk: Option<u64>, switch: Option<&Switch>, story: impl FnOnce(&Lab)) {
    let environment = switch.map(|switch| Vec::from(switch.environment())).unwrap_or_default();
    tell_of(test, end, &environment, |dir, runtime| {
        if let Some(bytes) = disk {
            // Mounted only in these namespaces. All machines inherit it from here.
            let size = format!("size={bytes},mode=755");
            let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "disk", DISK]).status();
            assert!(mounted.expect("mount runs").success(), "mount {bytes} bytes on {DISK}");
        }
        if let Some(switch) = switch {
            switch.install();
        }
        let class = if switch.is_some() { "F0" } else { "F1" };
        story(&Lab::up(dir, runtime, NODES, profile(test), class));
    });
}

/// Runs `story` in namespaces of its own, with an empty folder and the container runtime.
#[track_caller]
pub fn tell_of(test: &str, end: End, environment: &[(&str, String)], story: impl FnOnce(&Path, &'static str)) {
    if let Some(dir) = std::env::var_os(INSIDE) {
        note_start();
        mount_own_folders();
        return story(Path::new(&dir), runtime().expect("it was there outside"));
    }
    if let Some(reason) = lacks() {
        crate::processes::not_run(test, &reason);
        return;
    }
    // Tests of one process run one after another, because folders are named by the process. Several processes run side
    // by side.
    static TELLING: Mutex<()> = Mutex::new(());
    let _telling = TELLING.lock().unwrap_or_else(PoisonError::into_inner);
    let _lock = beside_others();
    for left in folders(PREFIX).into_iter().filter(|left| !is_of_another(left)) {
        clean(&left);
    }
    let interfaces = interfaces();
    let dir = std::env::temp_dir().join(format!("{PREFIX}{}", std::process::id()));
    fs::create_dir(&dir).expect("a folder");
    let mut world = once_more(test, &[]);
    world.env(INSIDE, &dir).envs(environment.iter().map(|(name, value)| (name, value)));
    let ended = run_story(test, &mut world);
    let remains = remains(&dir, &interfaces);
    let homes = clean(&dir);
    match end {
        End::Told => {
            assert!(ended.success(), "the story in {test} did not end well ({ended})");
            assert!(remains.is_empty(), "left behind: {}", remains.join(", "));
        }
        End::Killed => {
            assert!(!ended.success(), "the story was to be killed");
            // Cgroups outlive their processes. They can all be removed, because nothing is in them.
            let other: Vec<&String> = remains.iter().filter(|it| !it.starts_with("control group")).collect();
            assert!(other.is_empty() && homes.is_empty(), "left behind: {other:?} {homes:?}");
        }
    }
}

/// The command that runs this program once more, as the first process of pid and mount namespaces of its own. `more` are
/// further options of `unshare`.
pub fn this_program(more: &[&str]) -> Command {
    let mut world = Command::new("unshare");
    world.args(["--pid", "--fork", "--kill-child", "--mount", "--mount-proc", "--propagation", "private"]).args(more);
    world.arg(std::env::current_exe().expect("this program has a path")).stdin(Stdio::null());
    world.env("QUORATE_BIN_DIR", program("quoratectl").parent().expect("a folder of programs"));
    die_with_test(&mut world);
    world
}

/// Like [`this_program`], for one test.
fn once_more(test: &str, more: &[&str]) -> Command {
    let mut world = this_program(more);
    world.args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads=1"]);
    world
}

/// Runs a command of [`once_more`]. Panics unless the story began: a test program succeeds if no test has that name.
#[track_caller]
fn run_story(test: &str, world: &mut Command) -> ExitStatus {
    let note = std::env::temp_dir().join(format!("quorate-begun-{}-{test}", std::process::id()));
    let ended = world.env(BEGUN, &note).status().expect("unshare runs");
    assert!(fs::remove_file(note).is_ok(), "the story of {test} has not begun ({ended}); is that the test's name?");
    ended
}

/// Gives this lab empty [`AGENT_FOLDERS`], so that it neither sees the entries of other labs nor leaves any.
fn mount_own_folders() {
    for folder in AGENT_FOLDERS {
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "X-mount.mkdir,mode=711", "lab", folder]).status();
        assert!(mounted.expect("mount runs").success(), "mount {folder}");
    }
}

fn note_start() {
    fs::write(std::env::var_os(BEGUN).expect("it is set together with the folder"), "").expect("a note");
}

/// Runs `story` in pid, mount and network namespaces of its own, for a test that needs certain paths and ports and no lab.
/// `test` is the name of the test that calls this.
#[track_caller]
pub fn enclose(test: &str, story: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        note_start();
        let up = Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip runs");
        assert!(up.success(), "loopback is up");
        return story();
    }
    if let Some(reason) = lacks() {
        return crate::processes::not_run(test, &reason);
    }
    let ended = run_story(test, once_more(test, &["--net"]).env(INSIDE, "/"));
    assert!(ended.success(), "{test} failed in its own namespaces ({ended})");
}

/// Waits until no lab runs, and makes others wait for as long as the returned file is open. Measurements need this.
/// `QUORATE_LAB_LOCK` names another lock file for runs that are meant to disturb each other.
pub fn alone() -> File {
    let (turn, lock) = locks();
    turn.lock().expect("a lock");
    lock.lock().expect("a lock");
    lock
}

/// Waits only while [`alone`] is held. Ordinary labs run side by side.
fn beside_others() -> File {
    let (turn, lock) = locks();
    turn.lock().expect("a lock");
    lock.lock_shared().expect("a lock");
    lock
}

/// Returns two lock files. The first decides who may take the second next, so that nobody waits for ever.
fn locks() -> (File, File) {
    let usual = || std::env::temp_dir().join("quorate-lab.lock");
    let lock = std::env::var_os("QUORATE_LAB_LOCK").map_or_else(usual, PathBuf::from);
    let turn = lock.with_extension("turn");
    (File::create(turn).expect("a lock file"), File::create(lock).expect("a lock file"))
}

/// Returns the container runtime for the lab: the one named by `QUORATE_LAB_RUNTIME`, else the best installed one.
pub fn runtime() -> Option<&'static str> {
    let wanted = std::env::var("QUORATE_LAB_RUNTIME").ok();
    let fits = |name: &&str| wanted.as_ref().is_none_or(|wanted| wanted == name) && tool(name);
    ["crun", "runc"].into_iter().find(fits)
}

pub fn tool(name: &str) -> bool {
    let path = format!("{}:/usr/local/sbin:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    std::env::split_paths(&path).any(|folder| folder.join(name).is_file())
}

/// Returns why this machine cannot run a lab, if so.
pub fn lacks() -> Option<String> {
    if !rustix::process::getuid().is_root() {
        return Some("the lab needs root: it makes network, pid and mount namespaces".into());
    }
    let missing: Vec<&str> = ["unshare", "nsenter", "ip"].into_iter().filter(|name| !tool(name)).collect();
    if !missing.is_empty() {
        return Some(format!("not installed: {} (packages util-linux, iproute2)", missing.join(", ")));
    }
    if runtime().is_none() {
        return Some(
            "neither crun nor runc (or not the one wanted) is installed: the lab runs real OCI containers".into(),
        );
    }
    let mut probe = Command::new("unshare");
    probe.args(["--net", "--pid", "--fork", "--mount", "ip", "link", "add", "name", "t", "type", "bridge"]);
    match probe.stdin(Stdio::null()).output() {
        Ok(out) if out.status.success() => None,
        Ok(out) => Some(format!("no namespaces here: {}", String::from_utf8_lossy(&out.stderr).trim())),
        Err(error) => Some(format!("unshare does not run: {error}")),
    }
}

/// Returns what is still there of the lab in `dir` after its end.
pub fn remains(dir: &Path, interfaces_before: &BTreeSet<String>) -> Vec<String> {
    let mut found: Vec<String> = machines(dir)
        .iter()
        .flat_map(|machine| cgroups(machine))
        .filter(|path| path.exists())
        .map(|path| format!("control group {}", path.display()))
        .collect();
    found.extend(living(dir));
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    found.extend(mounts.lines().filter(|line| names(dir, line.as_bytes())).map(|line| format!("mount {line}")));
    found.extend(interfaces().difference(interfaces_before).map(|name| format!("interface {name}")));
    found
}

/// Describes each process whose arguments name `dir`.
pub fn living(dir: &Path) -> Vec<String> {
    let describe = |pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        names(dir, &line).then(|| format!("process {pid}: {}", String::from_utf8_lossy(&line).replace('\0', " ")))
    };
    super::pids().into_iter().filter_map(describe).collect()
}

fn names(dir: &Path, text: &[u8]) -> bool {
    // The folder of another lab may have this one's name with one more digit.
    ["/", " ", "\0"].iter().any(|end| super::contains(text, format!("{}{end}", dir.display()).as_bytes()))
}

/// Removes what is left of a lab whose processes are gone. Returns the cgroups that could not be removed.
pub fn clean(dir: &Path) -> Vec<PathBuf> {
    let mut homes: Vec<PathBuf> = machines(dir).iter().flat_map(|machine| cgroups(machine)).collect();
    homes.extend(homes.clone().iter().filter_map(|home| home.parent().map(Path::to_owned)));
    for home in &homes {
        guard::cgroup::remove_empty(home);
    }
    let _ = fs::remove_dir_all(dir);
    homes.into_iter().filter(|home| home.exists()).collect()
}

/// Returns the temporary folders named `prefix` and a number.
pub fn folders(prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    let is_ours = |name: &str| name.strip_prefix(prefix).is_some_and(|pid| pid.parse::<u32>().is_ok());
    let ours = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_ours));
    ours.map(|entry| entry.path()).collect()
}

/// Returns whether the folder, whose name ends with a process id, belongs to another process that still runs.
fn is_of_another(folder: &Path) -> bool {
    let number = folder.to_str().and_then(|path| path.rsplit('-').next()).unwrap_or_default();
    number != std::process::id().to_string() && Path::new("/proc").join(number).exists()
}

fn machines(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.join("machine.json").exists()).collect()
}

/// Returns the folder of that machine's agent in every hierarchy of cgroups, whether it exists or not.
pub fn cgroups(machine: &Path) -> Vec<PathBuf> {
    let spec = fs::read(machine.join("machine.json")).unwrap_or_default();
    let spec: serde_json::Value = serde_json::from_slice(&spec).unwrap_or_default();
    let words = spec["services"].as_array().into_iter().flatten().flat_map(|it| it["argv"].as_array().cloned());
    let words: Vec<String> = words.flatten().filter_map(|word| word.as_str().map(str::to_owned)).collect();
    let root = words.iter().position(|word| word == "--cgroup-root").and_then(|at| words.get(at + 1));
    let (Some(root), Some(hierarchy)) = (root, guard::cgroup::Hierarchy::find()) else { return Vec::new() };
    let Ok(below) = Path::new(root).strip_prefix(&hierarchy.mount) else { return Vec::new() };
    let mut tops = vec![hierarchy.mount.clone()];
    if let (true, Some(beside)) = (hierarchy.hybrid, hierarchy.mount.parent()) {
        tops.extend(fs::read_dir(beside).into_iter().flatten().flatten().map(|entry| entry.path()));
    }
    let all: BTreeSet<PathBuf> = tops.into_iter().map(|top| top.join(below)).collect();
    all.into_iter().collect()
}

pub fn interfaces() -> BTreeSet<String> {
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
