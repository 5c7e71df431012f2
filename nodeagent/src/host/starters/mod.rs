//! All starters of this node, of every incarnation: finds, ends and watches what was born there.
//! In: labels. Out: tasks with the connection to their starter. The runtimes share it. When a starter is gone,
//! everything in it is dead, and that is reported as exits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::{ContainerId, Epoch, Incarnation, OnQuorumLoss};
use guard::starter::{self, Action, Client, Label, Mode, Start, StarterError, Task, TaskState};
use serde::Serialize;
use tokio::sync::oneshot;

use super::command;
use super::error::DriverError;
use super::exec::{self, Guest, ScratchDir};
use super::workload::{Exited, Found, Workload, guard_policy};

mod hang_up;
mod kills;
mod remains;

const POLICIES: [OnQuorumLoss; 3] = [OnQuorumLoss::Stop, OnQuorumLoss::Keep, OnQuorumLoss::Pause];
/// Time for a start to die after SIGKILL. One that takes longer is stuck in the kernel. Far below a lease, because
/// the lease goes on running.
const SETTLE: Duration = Duration::from_millis(500);
/// Time from SIGKILL until no process is left. Long, because the guard and not this code limits what safety needs.
const DEATH: Duration = Duration::from_secs(10);
/// Interval of looks while a start is being ended, because nothing wakes this code then.
const LOOK: Duration = Duration::from_millis(50);

/// The usual search path for programs.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Asks an ordinary program to end.
pub const SIGTERM: i32 = 15;
/// Label of a program beside a workload, in place of a runtime's name, so that no runtime takes it for its own.
pub const GUEST: &str = "inside";
/// Time from the order to run a program inside to its first instruction.
const JOIN: Duration = Duration::from_secs(10);

/// The starter of one policy of one incarnation.
type StarterKey = (OnQuorumLoss, u64);

/// Tells apart the starters of policy `pause`, which all have one place: the inode and the time of the socket.
type Birth = Option<(u64, i64, i64)>;

fn place_of(workload: &Workload) -> StarterKey {
    (
        workload.policy,
        if workload.policy == OnQuorumLoss::Pause { starter::PAUSE_NUMBER } else { workload.incarnation.0 },
    )
}

/// Shared by all runtimes of an agent.
pub struct Starters {
    run_dir: PathBuf,
    /// Starts of an earlier agent that do not end. `None` before the attempt to end them.
    stuck: Mutex<Option<BTreeSet<(StarterKey, u64)>>>,
    watchers: Arc<Mutex<Watchers>>,
    starts: Mutex<kills::Starts>,
}

#[derive(Default)]
struct Watchers {
    subscribers: Vec<(&'static str, Sender<Exited>)>,
    /// Workloads by starter and task id. `None` once the exit was reported.
    known: BTreeMap<(StarterKey, u64), Option<(String, Workload)>>,
    watched: BTreeMap<StarterKey, Birth>,
}

impl Starters {
    pub fn new(run_dir: impl Into<PathBuf>) -> Arc<Starters> {
        Arc::new(Starters {
            run_dir: run_dir.into(),
            stuck: Mutex::default(),
            watchers: Arc::default(),
            starts: Mutex::default(),
        })
    }

    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    /// Connects to the starter of `workload`.
    pub fn client(&self, workload: &Workload) -> Result<Client, StarterError> {
        Client::connect(&self.run_dir, guard_policy(workload.policy), workload.incarnation.0)
    }

    /// Lists everything that `runtime` has started and nobody cleared away. The first call ends what an earlier agent
    /// was still starting. A start that does not end is listed as a rest, because it might begin to run later.
    pub fn found(&self, runtime: &str) -> Result<Vec<Found>, DriverError> {
        let unreachable = |source| DriverError::Unreachable { operation: "look for workloads", source };
        let stuck = {
            let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
            match &*stuck {
                Some(stuck) => stuck.clone(),
                None => stuck.insert(self.settle().map_err(unreachable)?).clone(),
            }
        };
        let tasks = self.tasks(|label| label.runtime == runtime).map_err(unreachable)?;
        let is_told = |(place, task): &(StarterKey, Task)| {
            task.state != TaskState::Starting || stuck.contains(&(*place, task.id))
        };
        let found = tasks.into_iter().filter(is_told);
        Ok(found
            .map(|(place, task)| Found {
                workload: workload_of(place, &task.label),
                since_ns: task.since_ns,
                alive: task.state == TaskState::Running,
            })
            .collect())
    }

    /// Ends what an earlier agent was in the middle of: starts, and programs beside workloads, whose callers were
    /// connected through it. Returns the starts that did not end.
    fn settle(&self) -> Result<BTreeSet<(StarterKey, u64)>, StarterError> {
        let mut stuck = BTreeSet::new();
        for place in self.places()? {
            let Some(mut client) = self.connect(place)? else { continue };
            match client.settle(SETTLE) {
                // Everything that a lost starter was starting is gone, too.
                Ok(()) | Err(StarterError::Gone { .. }) => {}
                Err(StarterError::TimedOut { .. }) => {
                    let Some(mut client) = self.connect(place)? else { continue };
                    let starting = client.list()?.into_iter().filter(|task| task.state == TaskState::Starting);
                    stuck.extend(starting.filter(|task| task.label.runtime != GUEST).map(|task| (place, task.id)));
                }
                Err(error) => return Err(error),
            }
        }
        // These are not waited for here. The next start or stop of their container does that.
        for (place, task) in self.tasks(|label| label.runtime == GUEST)? {
            if task.state == TaskState::Running && exec::is_session(&task.label.name) {
                let _ = self.hang_up(place, task.id);
            } else if let Some(mut client) = self.connect(place)? {
                let _ = client.signal(task.id, 9, true);
            }
        }
        exec::sweep(&self.run_dir);
        Ok(stuck)
    }

    /// Clears away exited tasks of the container. Fails if something of it still lives.
    pub fn make_way(&self, workload: &Workload) -> Result<(), DriverError> {
        let unreachable = |source| DriverError::Unreachable { operation: "look for leftovers", source };
        let is_own = |label: &Label| label.container == workload.container.0;
        if self.tasks(is_own).map_err(unreachable)?.is_empty() {
            return Ok(());
        }
        self.end_guests(is_own).map_err(unreachable)?;
        for (place, task) in self.tasks(is_own).map_err(unreachable)? {
            if !matches!(task.state, TaskState::Exited { .. }) {
                return Err(DriverError::StillLives { workload: *workload, living: workload_of(place, &task.label) });
            }
            self.forget(place, task.id).map_err(unreachable)?;
        }
        Ok(())
    }

    /// Remembers a task that was just started, so that its end is reported even if its starter dies with it.
    pub fn started(&self, workload: &Workload, runtime: &str, id: u64) {
        let place = place_of(workload);
        let mut watchers = self.lock();
        // A starter that was killed may hang in an unmount, with its connections open.
        if watchers.watched.get(&place).is_some_and(|watched| *watched != self.birth_of(place)) {
            watchers.gone(place);
        }
        watchers.known.entry((place, id)).or_insert_with(|| Some((runtime.to_owned(), *workload)));
        drop(watchers);
        self.watch_place(place);
    }

    /// Ends every task of `workload`: sends `signal`, after `grace` SIGKILL, and waits until none is left. No task at
    /// all is a success.
    pub fn end(&self, workload: &Workload, signal: i32, grace: Duration) -> Result<(), DriverError> {
        let failed = |source| DriverError::Starter { operation: "stop", workload: *workload, source };
        let same = |label: &Label| (label.container, label.epoch) == (workload.container.0, workload.epoch.0);
        // Programs beside the workload end with it. Where the kernel does not do that, they are ended afterwards.
        for (place, task) in self.tasks(|label| same(label) && label.runtime != GUEST).map_err(failed)? {
            match self.end_task(place, &task, signal, grace) {
                Ok(true) => {}
                Ok(false) => {
                    let waited_ms = DEATH.as_millis() as u64;
                    return Err(DriverError::WillNotDie { workload: *workload, waited_ms });
                }
                // Its starter died meanwhile, and the task with it.
                Err(StarterError::Gone { .. }) => {}
                Err(error) => return Err(failed(error)),
            }
        }
        self.end_guests(same).map_err(failed)
    }

    /// Kills the programs that run beside one epoch of a container.
    pub fn end_guests_of(&self, (container, epoch): (ContainerId, Epoch)) -> Result<(), StarterError> {
        self.end_guests(|label| (label.container, label.epoch) == (container.0, epoch.0))
    }

    /// Kills the programs of such names beside one epoch of a container. Returns whether all of them are gone.
    pub fn end_named_guests(
        &self,
        (container, epoch): (ContainerId, Epoch),
        is_named: impl Fn(&str) -> bool,
    ) -> Result<bool, StarterError> {
        let whose = |label: &Label| (label.container, label.epoch) == (container.0, epoch.0) && is_named(&label.name);
        self.end_guests(whose)?;
        Ok(self.tasks(|label| label.runtime == GUEST && whose(label))?.is_empty())
    }

    /// Kills programs that run beside workloads, and forgets them.
    fn end_guests(&self, whose: impl Fn(&Label) -> bool) -> Result<(), StarterError> {
        for (place, task) in self.tasks(|label| label.runtime == GUEST && whose(label))? {
            match self.end_task(place, &task, SIGTERM, Duration::ZERO) {
                Ok(_) | Err(StarterError::Gone { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Runs `action` beside `workload`, and in its `leaf` if one is named. Returns when it has begun.
    pub(crate) fn join(
        self: &Arc<Self>,
        workload: &Workload,
        scratch: &ScratchDir,
        action: Action,
        leaf: Option<String>,
    ) -> Result<Guest, StarterError> {
        let place = place_of(workload);
        let label = label_of(workload, GUEST, &scratch.name);
        let watch = self.client(workload)?.watch()?;
        let start = Start { label, mode: Mode::Beside { pid_file: scratch.pid_file() }, action, leaf };
        let id = match self.client(workload)?.start(start, JOIN) {
            Ok(id) => id,
            Err(error) => {
                // A start that timed out may still succeed.
                if matches!(error, StarterError::TimedOut { .. }) {
                    self.end_guests(|label| label.name == scratch.name)?;
                }
                return Err(error);
            }
        };
        let (say, code) = oneshot::channel();
        let shared = Arc::clone(self);
        std::thread::spawn(move || {
            if let Some(code) = exit_of(watch, id) {
                let _ = shared.forget(place, id);
                // The receiver may be gone.
                let _ = say.send(code);
            }
        });
        let (shared, is_session) = (Arc::clone(self), exec::is_session(&scratch.name));
        let end = move || {
            if is_session {
                let _ = shared.hang_up(place, id);
            } else if let Ok(Some(mut client)) = shared.connect(place) {
                // A task that has ended is no error. With a lost starter everything has ended.
                let _ = client.signal(id, 9, true);
            }
        };
        Ok(Guest { code, end: Box::new(end) })
    }

    /// The task of `workload` in its starter. `None` if it does not run.
    pub fn task_of(&self, workload: &Workload) -> Result<Option<Task>, StarterError> {
        let same = |label: &Label| {
            (label.container, label.epoch) == (workload.container.0, workload.epoch.0) && label.runtime != GUEST
        };
        let mut tasks = self.tasks(same)?.into_iter().map(|(_, task)| task);
        Ok(tasks.find(|task| task.state == TaskState::Running))
    }

    /// True if nothing of the task is left.
    fn end_task(&self, place: StarterKey, task: &Task, signal: i32, grace: Duration) -> Result<bool, StarterError> {
        let Some(mut client) = self.connect(place)? else { return Ok(true) };
        let Some(watch) = self.connect(place)? else { return Ok(true) };
        let mut watch = watch.watch()?;
        let gentle = task.state == TaskState::Running;
        if gentle && !grace.is_zero() {
            client.signal(task.id, signal, false)?;
        }
        let kill_at = Instant::now() + if gentle { grace } else { Duration::ZERO };
        let mut killed = false;
        loop {
            match client.list()?.into_iter().find(|found| found.id == task.id).map(|found| found.state) {
                None => return Ok(true),
                Some(TaskState::Exited { .. }) => {
                    self.forget(place, task.id)?;
                    return Ok(true);
                }
                Some(_) => {}
            }
            let now = Instant::now();
            if now >= kill_at && !killed {
                client.signal(task.id, 9, true)?;
                killed = true;
            }
            let until = if killed { kill_at + DEATH } else { kill_at };
            if killed && now >= until {
                return Ok(false);
            }
            let wait = until.saturating_duration_since(now);
            // Any exit wakes this thread, which then looks again.
            watch.next(if gentle { wait } else { wait.min(LOOK) })?;
        }
    }

    /// Reports to `exits` what `runtime` started: first everything that has exited already.
    pub fn watch(&self, runtime: &'static str, exits: Sender<Exited>) {
        for (place, task) in self.tasks(|label| label.runtime == runtime).unwrap_or_default() {
            if let TaskState::Exited { code, .. } = task.state {
                let _ = exits.send(Exited { workload: workload_of(place, &task.label), code });
            }
        }
        self.lock().subscribers.push((runtime, exits));
        for place in self.places().unwrap_or_default() {
            self.watch_place(place);
        }
    }

    /// All starters with a socket, dead ones included, by policy, then rising incarnation.
    pub fn places(&self) -> Result<Vec<StarterKey>, StarterError> {
        let mut places = Vec::new();
        for policy in POLICIES {
            let incarnations = match starter::incarnations(&self.run_dir, guard_policy(policy)) {
                Ok(incarnations) => incarnations,
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                Err(source) => return Err(StarterError::Unreachable { operation: "look for starters", source }),
            };
            // 0 is the namespace for proofs, which never has a workload.
            places.extend(incarnations.into_iter().filter(|number| *number != 0).map(|number| (policy, number)));
        }
        Ok(places)
    }

    /// Connects to a starter. `None` if nothing listens any more, which means that the namespace is dead. Any other
    /// failure says nothing about it *(c21)*.
    fn connect(&self, (policy, incarnation): StarterKey) -> Result<Option<Client>, StarterError> {
        match Client::connect(&self.run_dir, guard_policy(policy), incarnation) {
            Ok(client) => Ok(Some(client)),
            Err(StarterError::Gone { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn tasks(&self, wanted: impl Fn(&Label) -> bool) -> Result<Vec<(StarterKey, Task)>, StarterError> {
        let mut found = Vec::new();
        for place in self.places()? {
            let Some(mut client) = self.connect(place)? else { continue };
            match client.list() {
                Ok(tasks) => {
                    found.extend(tasks.into_iter().filter(|task| wanted(&task.label)).map(|task| (place, task)))
                }
                Err(StarterError::Gone { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    fn forget(&self, place: StarterKey, id: u64) -> Result<(), StarterError> {
        self.lock().known.remove(&(place, id));
        match self.connect(place)? {
            Some(mut client) => client.forget(id),
            None => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().expect("no thread panics while it holds the list of watchers")
    }

    fn birth_of(&self, (policy, number): StarterKey) -> Birth {
        let socket = starter::socket_path(&self.run_dir, guard_policy(policy), number);
        let found = std::fs::metadata(socket).ok().filter(|_| policy == OnQuorumLoss::Pause)?;
        Some((found.ino(), found.mtime(), found.mtime_nsec()))
    }

    /// Follows one starter on a thread of its own until it is gone.
    fn watch_place(&self, place: StarterKey) {
        let mut watchers = self.lock();
        if watchers.watched.contains_key(&place) {
            return;
        }
        let birth = self.birth_of(place);
        let Ok(Some(mut client)) = self.connect(place) else { return };
        let Ok(tasks) = client.list() else { return };
        let Ok(mut watch) = client.watch() else { return };
        for task in tasks.into_iter().filter(|task| !matches!(task.state, TaskState::Exited { .. })) {
            let workload = workload_of(place, &task.label);
            watchers.known.entry((place, task.id)).or_insert(Some((task.label.runtime, workload)));
        }
        watchers.watched.insert(place, birth);
        drop(watchers);
        let shared = Arc::clone(&self.watchers);
        std::thread::spawn(move || {
            let over = loop {
                let task = match watch.next(Duration::from_secs(3600)) {
                    Ok(Some(task)) => task,
                    Ok(None) => continue,
                    Err(error) => break error,
                };
                if let TaskState::Exited { code, .. } = task.state {
                    let workload = workload_of(place, &task.label);
                    let mut watchers = shared.lock().expect("no thread panics while it holds the list of watchers");
                    watchers.known.insert((place, task.id), None);
                    watchers.tell(&task.label.runtime, Exited { workload, code });
                }
            };
            let mut watchers = shared.lock().expect("no thread panics while it holds the list of watchers");
            match over {
                _ if watchers.watched.get(&place) != Some(&birth) => {}
                StarterError::Gone { .. } => watchers.gone(place),
                // It may live on. The next start there begins to watch it again, with everything in it.
                _ => drop(watchers.watched.remove(&place)),
            }
        });
    }
}

impl Watchers {
    fn tell(&mut self, runtime: &str, exited: Exited) {
        self.subscribers.retain(|(name, exits)| *name != runtime || exits.send(exited).is_ok());
    }

    /// Reports everything that lived in a dead namespace as killed.
    fn gone(&mut self, place: StarterKey) {
        self.watched.remove(&place);
        let dead: Vec<(StarterKey, u64)> = self.known.keys().copied().filter(|(known, _)| *known == place).collect();
        for key in dead {
            if let Some(Some((runtime, workload))) = self.known.remove(&key) {
                self.tell(&runtime, Exited { workload, code: 128 + 9 });
            }
        }
    }
}

/// Waits until task `id` has ended and returns its exit code. `None` if its starter died, and the task with it.
fn exit_of(mut watch: starter::Watch, id: u64) -> Option<i32> {
    loop {
        match watch.next(Duration::from_secs(3_600)) {
            Ok(Some(Task { id: found, state: TaskState::Exited { code, .. }, .. })) if found == id => {
                return Some(code);
            }
            Ok(_) => {}
            Err(_) => return None,
        }
    }
}

/// The label of a workload in its starter.
pub fn label_of(workload: &Workload, runtime: &str, name: &str) -> Label {
    Label {
        container: workload.container.0,
        epoch: workload.epoch.0,
        incarnation: workload.incarnation.0,
        runtime: runtime.to_owned(),
        name: name.to_owned(),
    }
}

/// Name of its cgroup, unique among workloads that may live at the same time.
pub fn leaf_of(workload: &Workload) -> String {
    leaf(workload.container, workload.epoch)
}

pub fn leaf(container: ContainerId, epoch: Epoch) -> String {
    format!("c{}-{}", container.0, epoch.0)
}

/// Undoes [`leaf`].
pub fn key_of(leaf: &str) -> Option<(ContainerId, Epoch)> {
    let (container, epoch) = leaf.strip_prefix('c')?.split_once('-')?;
    Some((ContainerId(container.parse().ok()?), Epoch(epoch.parse().ok()?)))
}

/// Runs this agent's own program in a starter, for work that needs the starter's mounts or a process of its own.
pub struct Own<'a> {
    /// Verb for error messages, such as `plug in`.
    pub doing: &'static str,
    pub workload: Workload,
    pub agent: &'a Path,
    pub verb: &'a str,
    /// File for its output.
    pub log: &'a Path,
    pub label: &'a Label,
}

impl Own<'_> {
    /// Runs the program with `plan` and waits for its end. Fails with its last line.
    pub fn run(&self, client: &mut Client, plan: &impl Serialize, within: Duration) -> Result<(), DriverError> {
        let Own { doing: operation, workload, agent, verb, log, label } = *self;
        let failed = |reason| DriverError::Runtime { operation, workload, reason };
        let plan = serde_json::to_string(plan).map_err(|error| failed(error.to_string()))?;
        let action = Action::Exec {
            argv: vec![agent.into(), verb.into(), plan.into()],
            env: vec![("PATH".into(), std::env::var_os("PATH").unwrap_or_default())],
            cwd: "/".into(),
            log: Some(log.to_owned()),
            isolate: None,
        };
        match client.run(label.clone(), action, within) {
            Ok(0) => Ok(()),
            Ok(code) => {
                Err(failed(stderr_tail(log).unwrap_or_else(|| format!("ended with code {code} and printed nothing"))))
            }
            Err(source) => Err(DriverError::starter(operation, workload)(source)),
        }
    }
}

/// Returns the action that runs a program with the usual search path, and appends its output to `log`.
pub fn exec(argv: Vec<std::ffi::OsString>, log: &Path) -> Action {
    exec_in("/".into(), argv, log)
}

pub fn exec_in(cwd: PathBuf, argv: Vec<std::ffi::OsString>, log: &Path) -> Action {
    Action::Exec { argv, env: vec![("PATH".into(), PATH.into())], cwd, log: Some(log.to_owned()), isolate: None }
}

/// The last line that such a program wrote.
pub(crate) fn stderr_tail(log: &Path) -> Option<String> {
    let text = std::fs::read_to_string(log).ok()?;
    command::last_line(&text).map(str::to_owned)
}

fn workload_of((policy, incarnation): StarterKey, label: &Label) -> Workload {
    Workload {
        container: ContainerId(label.container),
        epoch: Epoch(label.epoch),
        incarnation: Incarnation(if policy == OnQuorumLoss::Pause { label.incarnation } else { incarnation }),
        policy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_ask_a_starter_concludes_nothing() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let socket = starter::socket_path(folder.path(), guard::Policy::Stop, 3);
        // Nothing listens: every task there has ended.
        drop(std::os::unix::net::UnixListener::bind(&socket).expect("a socket"));
        assert_eq!(Starters::new(folder.path()).found("crun").expect("asked"), []);
        // Something may listen, but cannot be reached.
        std::fs::remove_file(&socket).expect("removed");
        std::os::unix::fs::symlink(&socket, &socket).expect("a loop");
        let found = Starters::new(folder.path()).found("crun");
        assert!(matches!(found, Err(DriverError::Unreachable { .. })), "{found:?}");
    }
}
