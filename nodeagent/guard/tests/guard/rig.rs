//! A guard for one test: its folder, slot and cgroups, and workloads that are known by a marker in their
//! arguments. Everything ends with the test, even with a failed one.

#[path = "../../../../tests/src/processes/not_run.rs"]
mod not_run;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use guard::starter::{Action, Client, Label, Mode, Start};
use guard::{NamespaceState, Policy, Slot, boottime_ns};

pub const PATIENCE: Duration = Duration::from_secs(20);
pub const HOUR_NS: u64 = 3_600_000_000_000;

/// A guard with its own folder. Dropping it ends everything.
pub struct Rig {
    pub folder: PathBuf,
    pub marker: String,
    pub guard: Child,
    pub slot: Slot,
    pub user: Option<u32>,
}

impl Drop for Rig {
    fn drop(&mut self) {
        let keep: Vec<i32> = self.slot.state().incarnations.iter().map(|state| state.init_pid[1]).collect();
        let _ = self.guard.kill();
        let _ = self.guard.wait();
        for pid in keep.into_iter().filter_map(rustix::process::Pid::from_raw) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        until("nothing of the test lives", || processes_with(&self.marker).is_empty());
        // A process that the kernel has just killed leaves its group a moment later.
        if let Some(root) = self.groups() {
            until("its control groups are empty", || guard::cgroup::remove_empty(&root));
        }
        // The files of a failed test are kept for a look.
        if std::thread::panicking() {
            // One test logs to /dev/full, which has no end.
            let log = Some(self.folder.join("guard.log")).filter(|log| log.is_file());
            eprintln!("{}", log.and_then(|log| std::fs::read_to_string(log).ok()).unwrap_or_default());
        } else {
            let _ = std::fs::remove_dir_all(&self.folder);
        }
    }
}

pub fn until(what: &str, holds: impl FnMut() -> bool) {
    crate::wait::closely(PATIENCE, what, holds);
}

/// Pids of live processes with `marker` among their arguments, as the host numbers them.
pub fn processes_with(marker: &str) -> Vec<i32> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").expect("/proc").flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // A zombie has no command line any more.
        let arguments = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if arguments.split(|byte| *byte == 0).any(|argument| argument == marker.as_bytes()) {
            found.push(pid);
        }
    }
    found
}

impl Rig {
    pub fn new(name: &str) -> Rig {
        Rig::with(name, None, &[])
    }

    pub fn with(name: &str, user: Option<u32>, options: &[&str]) -> Rig {
        let folder = std::env::temp_dir().join(format!("quorate-guard-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder).expect("folder");
        if let Some(user) = user {
            std::os::unix::fs::chown(&folder, Some(user), Some(user)).expect("chown");
        }
        let (guard, slot) = launch(&folder, user, options);
        Rig { marker: format!("{name}-{}", std::process::id()), folder, guard, slot, user }
    }

    pub fn run_dir(&self) -> PathBuf {
        self.folder.join("run")
    }

    /// Opens an incarnation, gives it a lease of an hour, and waits for its namespaces.
    pub fn incarnation(&self, incarnation: u64) {
        self.slot.open_incarnation(incarnation).expect("open");
        self.slot.set_deadline(incarnation, boottime_ns() + HOUR_NS).expect("deadline");
        until("namespaces are ready", || {
            let state = self.slot.incarnation(incarnation).expect("known");
            assert!(!state.namespace.contains(&NamespaceState::Failed), "{state:?}");
            state.namespace == [NamespaceState::Ready; 2]
        });
    }

    pub fn client(&self, policy: Policy, incarnation: u64) -> Client {
        Client::connect(&self.run_dir(), policy, incarnation).expect("connect")
    }

    pub fn exec(&self, script: &str) -> Action {
        Action::Exec {
            argv: ["/bin/sh", "-c", script, self.marker.as_str()].map(OsString::from).to_vec(),
            env: vec![("PATH".into(), "/usr/bin:/bin".into())],
            cwd: self.folder.clone(),
            log: Some(self.folder.join("log")),
            isolate: Some("inside".into()),
        }
    }

    pub fn start(&self, client: &mut Client, container: u64, script: &str) -> u64 {
        let start = Start {
            label: Label { container, epoch: 1, incarnation: 1, runtime: "process".into(), name: "test".into() },
            mode: Mode::Workload,
            action: self.exec(script),
            leaf: Some(format!("c{container}")),
        };
        client.start(start, PATIENCE).expect("start")
    }

    /// The cgroup `branch` of an incarnation; `None` where there is no cgroup2.
    pub fn group(&self, incarnation: u64, branch: &str) -> Option<PathBuf> {
        let group = self.groups()?.join(format!("i{incarnation}")).join(branch);
        group.exists().then_some(group)
    }

    fn groups(&self) -> Option<PathBuf> {
        guard::cgroup::default_root(&guard::cgroup::Hierarchy::find()?, &self.run_dir()).ok()
    }

    /// Starts a process that belongs to the test and to no starter, and moves it into `group`.
    pub fn stray(&self, group: &Path) -> Stray {
        let stray = Stray(Command::new("/bin/sh").args(["-c", STILL, &self.marker]).spawn().expect("spawn"));
        std::fs::write(group.join("cgroup.procs"), stray.0.id().to_string()).expect("moved");
        stray
    }

    /// Freezes a task with the freezer of version 1. It does not die before it is thawed, like a task whose kill
    /// hangs. See [`can_freeze`].
    pub fn freeze(&self, pid: i32) -> Frozen {
        let frozen = Frozen(Path::new(FREEZER).join(&self.marker));
        let state = frozen.0.join("freezer.state");
        std::fs::create_dir(&frozen.0).expect("group");
        std::fs::write(frozen.0.join("cgroup.procs"), pid.to_string()).expect("move");
        std::fs::write(&state, "FROZEN").expect("freeze");
        until("frozen", || std::fs::read_to_string(&state).is_ok_and(|text| text == "FROZEN\n"));
        frozen
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    pub fn kill_guard(&mut self) {
        self.guard.kill().expect("kill");
        self.guard.wait().expect("wait");
    }

    pub fn restart_guard(&mut self) {
        let (guard, slot) = launch(&self.folder, self.user, &[]);
        (self.guard, self.slot) = (guard, slot);
    }
}

/// A child of the test. It is reaped only when this is dropped.
pub struct Stray(pub Child);

impl Drop for Stray {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The freezer group of one task. Dropping it thaws the task.
pub struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = std::fs::write(self.0.join("freezer.state"), "THAWED");
        // Live processes move to the top group. Dying ones leave by themselves.
        for pid in std::fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = std::fs::write(Path::new(FREEZER).join("cgroup.procs"), pid);
        }
        until("the group is empty", || std::fs::remove_dir(&self.0).is_ok());
    }
}

const FREEZER: &str = "/sys/fs/cgroup/freezer";

pub fn can_freeze() -> bool {
    root() && Path::new(FREEZER).join("cgroup.procs").exists()
}

/// Copies the guard in a process of its own. A child of another test would inherit a file that this process writes, and
/// the kernel starts no program that is open for writing.
pub fn copy_program(to: &Path) {
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_quorate-guard")).arg(to).status();
    assert!(copied.expect("cp runs").success());
}

pub fn launch(folder: &Path, user: Option<u32>, options: &[&str]) -> (Child, Slot) {
    let built = Path::new(env!("CARGO_BIN_EXE_quorate-guard"));
    // Another user may have no access to the build folder.
    let near = folder.join("quorate-guard");
    if user.is_some() && !near.exists() {
        copy_program(&near);
    }
    let mut command = Command::new(if user.is_some() { &near } else { built });
    command.arg("--slot").arg(folder.join("slot"));
    command.arg("--run-dir").arg(folder.join("run"));
    command.arg("--state-dir").arg(folder.join("state"));
    let log = std::fs::File::options().create(true).append(true).open(folder.join("guard.log")).expect("a log");
    command.args(options).stdin(Stdio::null()).stderr(log);
    if let Some(user) = user {
        command.uid(user).gid(user);
    }
    let guard = command.spawn().expect("spawn");
    let pid = guard.id() as i32;
    let mut slot = None;
    until("the guard ticks", || {
        slot = Slot::open(&folder.join("slot")).ok();
        slot.as_ref().is_some_and(|slot| slot.state().guard_pid == pid && slot.guard_silence_ns() < 1_000_000_000)
    });
    (guard, slot.expect("opened"))
}

/// Reports why a test is left out.
pub fn skip(why: &str) {
    not_run::not_run("", why);
}

pub fn root() -> bool {
    rustix::process::getuid().is_root()
}

pub const TICKING: &str = "while :; do sleep 1; done";
/// A script that never forks, so that it is exactly one process at every moment.
pub const STILL: &str = "kill -STOP $$";
