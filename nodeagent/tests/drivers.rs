//! One contract for all runtimes: fake, process, crun, runc. The real ones run under a real guard, in real
//! namespaces. A runtime that does not work on this machine is reported with its own reason.
//! The guard is this test program itself, started again with `QUORATE_TEST_GUARD` (see `guard_process`).

#[path = "drivers/boxes.rs"]
mod boxes;
#[path = "../../tests/src/processes/not_run.rs"]
mod not_run;
#[path = "../../tests/src/processes/wait.rs"]
mod wait;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use cluster::{ContainerId, Epoch, Incarnation, OnQuorumLoss};
use guard::{CgroupChoice, Config, NamespaceChoice, NamespaceState, Slot, boottime_ns};
use nodeagent::host::error::DriverError;
use nodeagent::host::exec::{Inside, Program, Size, Streams};
use nodeagent::host::starters::Starters;
use nodeagent::host::workload::{Exited, Workload};
use nodeagent::runtime::check::{Probed, RuntimeChoice, RuntimeFault, probe};
use nodeagent::runtime::fake::FakeRuntime;
use nodeagent::runtime::{Runtime, StartSpec};
use nodeagent::storage::volume::Volume;
use not_run::not_run;

const PATIENCE: Duration = Duration::from_secs(30);
const NO_GRACE: Duration = Duration::ZERO;
const GUARD: &str = "QUORATE_TEST_GUARD";

/// No test: the other tests start this as their guard.
#[test]
fn guard_process() {
    let Some(folder) = std::env::var_os(GUARD).map(PathBuf::from) else { return };
    let Err(error) = guard::run_guard(Config {
        slot: folder.join("slot"),
        run_dir: folder.join("run"),
        state_dir: folder.join("state"),
        kill_ms: 5_000,
        allow_reboot: false,
        watchdog: None,
        cgroup_root: CgroupChoice::Auto,
        namespaces: NamespaceChoice::Auto,
    });
    panic!("{error}");
}

fn until(what: &str, holds: impl FnMut() -> bool) {
    crate::wait::closely(PATIENCE, what, holds);
}

/// Number of live processes on this machine with `marker` among their arguments. A shell that is about to run a
/// program exists twice for a moment and counts once.
fn living(marker: &str) -> usize {
    let entries = std::fs::read_dir("/proc").expect("/proc").flatten();
    let marked = |entry: std::fs::DirEntry| {
        let arguments = std::fs::read(entry.path().join("cmdline")).ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned();
        let is_marked = arguments.split(|byte| *byte == 0).any(|argument| argument == marker.as_bytes());
        is_marked.then_some((entry.file_name().into_string().ok()?, (parent, arguments)))
    };
    let found: BTreeMap<String, (String, Vec<u8>)> = entries.filter_map(marked).collect();
    let is_twice = |(parent, arguments): &(String, Vec<u8>)| found.get(parent).is_some_and(|it| it.1 == *arguments);
    found.values().filter(|it| !is_twice(it)).count()
}

/// A node for one test: a guard, a storage, an incarnation with a lease.
struct Node {
    folder: PathBuf,
    marker: String,
    guard: Child,
    slot: Slot,
    share: PathBuf,
}

impl Drop for Node {
    fn drop(&mut self) {
        let keep: Vec<i32> = self.slot.state().incarnations.iter().map(|state| state.init_pid[1]).collect();
        let _ = self.guard.kill();
        let _ = self.guard.wait();
        for pid in keep.into_iter().filter_map(rustix::process::Pid::from_raw) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        until("nothing of the test lives", || living(&self.marker) == 0);
        for hierarchy in std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten() {
            if let Some(hierarchy_root) = guard::cgroup::Hierarchy::find()
                && let Ok(root) = guard::cgroup::default_root(&hierarchy_root, &self.folder.join("run"))
                && let Some(name) = root.file_name()
            {
                guard::cgroup::remove_empty(&hierarchy.path().join(name));
            }
        }
        // The files of a failed test are kept for a look.
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.folder);
        }
    }
}

impl Node {
    /// Returns the folder of a container's volume, and creates it if it is missing.
    fn area(&self, container: u64) -> PathBuf {
        let area = self.share.join(container.to_string());
        std::fs::create_dir_all(area.join(".quorate")).expect("a folder");
        area
    }

    fn new(name: &str) -> Node {
        let folder = std::env::temp_dir().join(format!("quorate-drivers-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(folder.join("share")).expect("folder");
        let guard = Command::new(std::env::current_exe().expect("own program"))
            .args(["--exact", "guard_process", "--nocapture", "--test-threads=1"])
            .env(GUARD, &folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("spawn");
        let mut slot = None;
        until("the guard ticks", || {
            slot = Slot::open(&folder.join("slot")).ok();
            slot.as_ref().is_some_and(|slot| slot.state().guard_pid == guard.id() as i32)
        });
        let node = Node {
            marker: format!("{name}-{}", std::process::id()),
            share: folder.join("share"),
            guard,
            slot: slot.expect("opened"),
            folder,
        };
        node.open(1);
        node
    }

    fn open(&self, incarnation: u64) {
        self.slot.open_incarnation(incarnation).expect("open");
        self.slot.set_deadline(incarnation, boottime_ns() + 3_600_000_000_000).expect("deadline");
        until("namespaces are ready", || {
            self.slot.incarnation(incarnation).expect("known").namespace == [NamespaceState::Ready; 2]
        });
    }

    fn probe(&self) -> Probed {
        probe(&Starters::new(self.folder.join("run")), RuntimeChoice::Auto, "/usr/bin:/bin")
    }

    /// The runtime `name` as a new agent finds it. `None`, with the reason printed, if it does not work.
    fn runtime(&self, name: &str) -> Option<Arc<dyn Runtime>> {
        let probed = self.probe();
        if let Some((_, reason)) = probed.refused.iter().find(|(refused, _)| *refused == name) {
            not_run("", &format!("{name}: {reason}"));
        }
        probed.runtimes.into_iter().find(|runtime| runtime.name() == name)
    }

    fn spec(&self, container: u64, epoch: u64, script: &str) -> StartSpec {
        let area = self.area(container);
        StartSpec {
            command: ["/bin/sh", "-c", script, self.marker.as_str()].map(str::to_owned).to_vec(),
            env: vec![
                ("QUORATE_EPOCH".into(), epoch.to_string()),
                ("QUORATE_PRIVATE_AREA".into(), area.display().to_string()),
                ("PATH".into(), "/usr/bin:/bin".into()),
            ],
            volume: Volume::of_folder(area),
            cpu_millis: 500,
            memory_bytes: 64 << 20,
            machine_id: 7,
            hostname: format!("host-{container}"),
            ..StartSpec::new(workload(container, epoch), format!("test-{container}"))
        }
    }

    /// Sockets, bundles and cgroups of an incarnation.
    fn traces_of(&self, incarnation: u64) -> Vec<PathBuf> {
        let run = self.folder.join("run");
        let hierarchy = guard::cgroup::Hierarchy::find();
        let root = hierarchy.and_then(|found| guard::cgroup::default_root(&found, &run).ok());
        let name = root.as_ref().and_then(|root| root.file_name()).unwrap_or_default();
        let groups = std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
        let groups = groups.map(|entry| entry.path().join(name).join(format!("i{incarnation}")));
        let sockets = ["stop", "keep"].map(|policy| run.join(format!("starter-{policy}-{incarnation}.sock")));
        let bundles = std::fs::read_dir(run.join("bundles")).into_iter().flatten().flatten().map(|entry| entry.path());
        groups.chain(sockets).filter(|path| path.exists()).chain(bundles).collect()
    }

    /// Content of a file that the container wrote to its volume.
    fn wrote(&self, container: u64, file: &str) -> String {
        let area = self.area(container);
        std::fs::read_to_string(area.join(file)).unwrap_or_default()
    }
}

fn workload(container: u64, epoch: u64) -> Workload {
    Workload {
        container: ContainerId(container),
        epoch: Epoch(epoch),
        incarnation: Incarnation(1),
        policy: OnQuorumLoss::Stop,
    }
}

fn found(runtime: &dyn Runtime) -> Vec<(Workload, bool)> {
    let mut found: Vec<_> =
        runtime.found().expect("found").into_iter().map(|found| (found.workload, found.alive)).collect();
    found.sort();
    found
}

fn next(exits: &Receiver<Exited>) -> Exited {
    exits.recv_timeout(PATIENCE).expect("an exit in time")
}

const RUNS: &str = "trap 'exit 0' TERM; echo up >> $QUORATE_PRIVATE_AREA/out; while :; do sleep 0.1; done";
const DEAF: &str = "trap '' TERM; echo deaf >> $QUORATE_PRIVATE_AREA/out; while :; do sleep 1; done";

/// The contract of every runtime. `again` is the runtime as an agent finds it after a restart, `spec` takes container,
/// epoch and script, and `settled` waits until the container has written `word`.
fn contract(
    runtime: &dyn Runtime,
    again: &dyn Fn() -> Arc<dyn Runtime>,
    spec: &dyn Fn(u64, u64, &str) -> StartSpec,
    settled: &dyn Fn(u64, &str),
) {
    assert_eq!(found(runtime), []);
    let (sender, exits) = channel();
    runtime.watch(sender);

    // A started container is found by this agent and by the next one.
    runtime.start(&spec(1, 1, RUNS)).expect("start");
    runtime.start(&spec(2, 5, RUNS)).expect("start");
    settled(1, "up");
    let both = [(workload(1, 1), true), (workload(2, 5), true)];
    assert_eq!(found(runtime), both);
    assert_eq!(found(&*again()), both);

    runs_inside(runtime, &workload(1, 1));

    // A container runs only once.
    let twice = runtime.start(&spec(1, 2, RUNS));
    assert!(matches!(twice, Err(DriverError::StillLives { .. })), "{twice:?}");
    assert_eq!(found(runtime), both);

    // An exit is reported with its code, also to the next agent, until it is cleared away.
    runtime.start(&spec(3, 1, "exit 7")).expect("start");
    assert_eq!(next(&exits), Exited { workload: workload(3, 1), code: 7 });
    let (sender, later) = channel();
    again().watch(sender);
    assert_eq!(next(&later), Exited { workload: workload(3, 1), code: 7 });
    assert!(found(runtime).contains(&(workload(3, 1), false)));
    runtime.stop(&workload(3, 1), NO_GRACE).expect("clear away");
    assert_eq!(found(runtime), both);

    // A stop waits for the program. One that ignores SIGTERM is killed after its grace.
    runtime.stop(&workload(1, 1), PATIENCE).expect("stop");
    assert_eq!(found(runtime), both[1..]);
    assert_eq!(next(&exits).workload, workload(1, 1));
    runtime.start(&spec(4, 1, DEAF)).expect("start");
    settled(4, "deaf");
    runtime.stop(&workload(4, 1), Duration::from_millis(100)).expect("stop");
    assert_eq!(next(&exits), Exited { workload: workload(4, 1), code: 137 });

    // Stopping a container again, or one that was never there, is no error.
    runtime.stop(&workload(4, 1), PATIENCE).expect("stop");
    runtime.stop(&workload(77, 1), PATIENCE).expect("stop");

    // A failed start gives its reason, leaves nothing, and does not prevent the next epoch.
    let broken = StartSpec { command: vec!["broken".to_owned()], ..spec(5, 1, "") };
    match runtime.start(&broken) {
        Err(DriverError::Runtime { reason, .. }) => assert!(reason.contains("broken"), "{reason}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(found(runtime), both[1..]);
    runtime.start(&spec(5, 2, RUNS)).expect("start");
    // The same container starts again after an exit, without a stop in between.
    runtime.stop(&workload(5, 2), NO_GRACE).expect("stop");
    runtime.start(&spec(5, 3, "exit 0")).expect("start");
    until("it has ended", || found(runtime).contains(&(workload(5, 3), false)));
    runtime.start(&spec(5, 4, RUNS)).expect("start");
    assert_eq!(found(runtime), [(workload(2, 5), true), (workload(5, 4), true)]);
}

/// Output of a program that got `input`, and its exit code. With a terminal, errors are output too.
fn spoken(inside: Inside, input: &str) -> (String, Option<i32>) {
    let blocking = |stream: OwnedFd| {
        rustix::io::ioctl_fionbio(&stream, false).expect("a descriptor");
        std::fs::File::from(stream)
    };
    let (given, said) = match inside.streams {
        Streams::Pipes { input, output, .. } => (blocking(input), blocking(output)),
        Streams::Terminal(master) => (blocking(master.try_clone().expect("a descriptor")), blocking(master)),
    };
    let mut text = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut given = given;
            // A program that does not read its input may have ended.
            let _ = given.write_all(input.as_bytes());
        });
        // The end of a terminal's output is an error.
        let _ = (&said).read_to_end(&mut text);
    });
    (String::from_utf8(text).expect("UTF-8"), inside.guest.code.blocking_recv().ok())
}

fn program(command: &[&str]) -> Program {
    Program { command: command.iter().map(|word| (*word).to_owned()).collect(), ..Program::default() }
}

/// Programs run inside: streams, exit codes, and reasons of failures.
fn runs_inside(runtime: &dyn Runtime, workload: &Workload) {
    let long = "what it is told\n".repeat(100_000);
    let (said, code) = spoken(runtime.run_inside(workload, &program(&["cat"])).expect("run"), &long);
    assert!(said == long, "{} of {} bytes came back", said.len(), long.len());
    assert_eq!(code, Some(0));
    let seven = runtime.run_inside(workload, &program(&["sh", "-c", "exit 7"])).expect("run");
    assert_eq!(spoken(seven, ""), (String::new(), Some(7)));
    let nobody = Workload { container: ContainerId(99), ..*workload };
    assert!(runtime.run_inside(&nobody, &program(&["cat"])).is_err());
}

/// The same with real processes: terminals, namespaces, ends.
fn runs_inside_for_real(node: &Node, runtime: &dyn Runtime, workload: &Workload) {
    let size = Some(Size { rows: 33, columns: 101 });
    let asks = Program { terminal: size, ..program(&["sh", "-c", "tty && stty size && hostname && echo $$"]) };
    let (said, code) = spoken(runtime.run_inside(workload, &asks).expect("run"), "");
    let lines: Vec<&str> = said.lines().collect();
    assert_eq!(code, Some(0), "{said}");
    assert!(lines[0].starts_with("/dev/pts/"), "{said}");
    assert_eq!(lines[1..3], ["33 101", &format!("host-{}", workload.container.0)], "{said}");
    assert!(lines[3].parse::<u32>().is_ok_and(|pid| pid < 1_000), "numbered as in the container: {said}");

    let missing = runtime.run_inside(workload, &program(&["no-such-program"])).map(drop);
    assert!(missing.as_ref().is_err_and(|error| error.to_string().contains("no-such-program")), "{missing:?}");

    // A program that ignores every signal is killed, and nothing of it is left.
    let before = living(&node.marker);
    let deaf = program(&["sh", "-c", "trap '' TERM HUP; while :; do sleep 1; done", &node.marker]);
    let inside = runtime.run_inside(workload, &deaf).expect("run");
    until("it runs", || living(&node.marker) == before + 1);
    (inside.guest.end)();
    assert_eq!(inside.guest.code.blocking_recv(), Ok(137));
    // The exit code is that of the shell. A child that it has just forked dies of the same signal a moment later.
    until("its process group is gone", || living(&node.marker) == before);
    let left = std::fs::read_dir(node.folder.join("run/exec")).expect("folder").count();
    assert_eq!(left, 0, "files of starts");

    // Processes that it leaves behind belong to the container.
    let leaves = format!("(exec sh -c 'while :; do sleep 1; done' {}) >/dev/null 2>&1 &", node.marker);
    let inside = runtime.run_inside(workload, &program(&["sh", "-c", &leaves])).expect("run");
    assert_eq!(spoken(inside, "").1, Some(0));
    until("it goes on", || living(&node.marker) == before + 1);
}

/// The contract under a guard, and what only a guard can show.
fn contract_under_guard(name: &str) {
    let mut node = Node::new(name);
    let Some(runtime) = node.runtime(name) else { return };
    let settled = |container: u64, word: &str| {
        until("the container wrote", || node.wrote(container, "out").contains(word));
    };
    contract(&*runtime, &|| node.runtime(name).expect("still works"), &|a, b, c| node.spec(a, b, c), &settled);
    // runc returns a moment before its container has become the program.
    until("what is found is what lives", || living(&node.marker) == 2);

    // A program run inside ends with its container.
    let deaf = program(&["sh", "-c", "trap '' TERM HUP; while :; do sleep 1; done", &node.marker]);
    runtime.start(&node.spec(8, 1, RUNS)).expect("start");
    runs_inside_for_real(&node, &*runtime, &workload(8, 1));
    let inside = runtime.run_inside(&workload(8, 1), &deaf).expect("run");
    runtime.stop(&workload(8, 1), NO_GRACE).expect("stop");
    assert_eq!(inside.guest.code.blocking_recv(), Ok(137));
    assert_eq!(living(&node.marker), 2);

    // The deadline ends everything. That is reported as exits, and nothing starts any more.
    let _inside = runtime.run_inside(&workload(2, 5), &deaf).expect("run");
    until("it runs", || living(&node.marker) == 3);
    let (sender, exits) = channel();
    runtime.watch(sender);
    node.slot.latch(1).expect("latch");
    until("ended", || node.slot.incarnation(1).expect("known").ended);
    assert_eq!(living(&node.marker), 0);
    let mut told = [next(&exits).workload, next(&exits).workload];
    told.sort();
    assert_eq!(told, [workload(2, 5), workload(5, 4)]);
    assert_eq!(found(&*runtime), []);
    let late = runtime.start(&node.spec(6, 1, RUNS));
    assert!(late.is_err(), "a latched incarnation starts nothing");

    // The rests of it are removed from every hierarchy. Running workloads stay.
    let starters = Starters::new(node.folder.join("run"));
    starters.sweep(&node.slot);
    for bundle in starters.orphaned_bundles(&node.slot, &[].into()) {
        nodeagent::storage::volume::mount_points::remove(&bundle).expect("nothing is mounted");
        std::fs::remove_dir_all(bundle).expect("removed");
    }
    assert_eq!(node.traces_of(1), Vec::<PathBuf>::new());

    // In a new incarnation guard and agent are killed together, and the kernel ends the workloads.
    node.open(2);
    let second = |container| {
        let spec = node.spec(container, 9, RUNS);
        StartSpec { workload: Workload { incarnation: Incarnation(2), ..spec.workload }, ..spec }
    };
    runtime.start(&second(2)).expect("start");
    runtime.start(&second(7)).expect("start");
    until("two live", || living(&node.marker) == 2);
    node.guard.kill().expect("kill");
    node.guard.wait().expect("wait");
    until("the kernel has ended both", || living(&node.marker) == 0);
    assert_eq!(found(&*runtime), []);
}

#[test]
fn fake_keeps_the_contract() {
    let runtime = FakeRuntime::default();
    let spec = |container, epoch, script: &str| StartSpec {
        command: vec![if script == DEAF { "deaf".to_owned() } else { script.to_owned() }],
        ..StartSpec::new(workload(container, epoch), String::new())
    };
    contract(&runtime.clone(), &|| Arc::new(runtime.clone()), &spec, &|_, _| {});
    runtime.kill_all();
    assert_eq!(found(&runtime), []);
}

#[test]
fn process_keeps_the_contract() {
    contract_under_guard("process");
}

#[test]
fn crun_keeps_the_contract() {
    contract_under_guard("crun");
}

#[test]
fn runc_keeps_the_contract() {
    contract_under_guard("runc");
}

#[test]
fn keep_lives_on_without_guard_and_lease_and_is_still_stopped_in_order() {
    let mut node = Node::new("keep");
    for name in ["process", "crun", "runc"] {
        let Some(runtime) = node.runtime(name) else { continue };
        let spec = node.spec(1, 1, RUNS);
        let kept = Workload { policy: OnQuorumLoss::Keep, ..spec.workload };
        runtime.start(&StartSpec { workload: kept, ..spec }).expect("start");
        node.slot.open_incarnation(1).expect("known");
        if name == "process" {
            node.slot.latch(1).expect("latch");
            until("ended", || node.slot.incarnation(1).expect("known").ended);
            assert_eq!(found(&*runtime), [(kept, true)], "the end of the lease spares it");
            runtime.stop(&kept, NO_GRACE).expect("stop");
            assert_eq!(living(&node.marker), 0);
            return;
        }
        runtime.stop(&kept, NO_GRACE).expect("stop");
    }
    node.guard.kill().expect("kill");
}

#[test]
fn every_runtime_has_a_verdict_and_a_missing_one_says_so() {
    let node = Node::new("verdicts");
    let probed = node.probe();
    let working = probed.runtimes.iter().map(|runtime| runtime.name());
    let mut tried: Vec<&str> = working.chain(probed.refused.iter().map(|(name, _)| *name)).collect();
    tried.sort_unstable();
    assert_eq!(tried, ["crun", "process", "runc"]);
    assert!(
        probed
            .runtimes
            .iter()
            .is_sorted_by_key(|runtime| ["crun", "runc", "process"].iter().position(|it| *it == runtime.name()))
    );
    assert!(probed.refused.iter().all(|(_, fault)| !fault.to_string().is_empty()));
    let bundles = std::fs::read_dir(node.folder.join("run/bundles")).map(Iterator::count).unwrap_or(0);
    assert_eq!(bundles, 0, "proofs leave nothing behind");
    let missing = RuntimeFault::Missing { name: "crun", path: "/opt/bin".to_owned() }.to_string();
    assert!(["/opt/bin", "install crun", "--runtime"].iter().all(|part| missing.contains(part)), "{missing}");
}
