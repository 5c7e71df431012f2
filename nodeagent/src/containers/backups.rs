//! Runs the program that makes backups and snapshots, and does for it what needs the agent: pauses the container, and runs
//! the container's programs before and after. Whatever becomes of that program, the container goes on and `after` runs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use cluster::agent::WantedSpec;
use cluster::{BackupSpec, ContainerId};
use proto::program_output::loggable;

use super::disk_steps::Running;
use super::pause::{self, Pause};
use super::{Containers, NotRun};
use crate::chain;
use crate::host::error::Step as _;
use crate::host::exec::Program;
use crate::host::names::name_of;
use crate::host::starters::{GUEST, exec, label_of, leaf};
use crate::storage::backup::link::{Cause, Failure, Reply, Request, write_line};
use crate::storage::backup::relay::Relay;
use crate::storage::backup::{BackupPlan, Live, Operation, Outcome, Template, Tools, cache};
use crate::storage::disks::note_of;
use crate::storage::volume::mount_points;
use crate::work::{Key, WorkError};

/// Time for the program to connect, and to end after it was told to.
const BEGINS_WITHIN: Duration = Duration::from_secs(30);
const ENDS_WITHIN: Duration = Duration::from_secs(15);
/// Time limit of the container's programs `before` and `after`.
const HOOK_MAX: Duration = Duration::from_secs(10 * 60);
/// Time for which a stop or a live migration waits until the container's backups have ended.
const YIELDS_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of repeated tries to thaw the containers that an earlier agent may have left paused.
const THAWS_MAX: u64 = 20;
/// Interval of looks for caches that are no longer used.
const CACHES_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
const LOOK: Duration = Duration::from_millis(10);
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The state that a run shares with those who follow it.
#[derive(Default)]
pub struct Control {
    pub is_cancelled: AtomicBool,
    /// Bytes that are done, and bytes in all.
    pub progress: Mutex<(u64, u64)>,
    has_ended: AtomicBool,
}

/// The running container whose files are read or written.
pub struct Beside {
    pub key: Key,
    pub hooks: BackupSpec,
    pub pause_max: Duration,
}

impl From<WorkError> for Failure {
    fn from(error: WorkError) -> Failure {
        failure(matches!(error, WorkError::NotHere(_) | WorkError::Ended), chain(&error))
    }
}

fn failure(is_interrupted: bool, text: String) -> Failure {
    Failure { cause: if is_interrupted { Cause::Interrupted } else { Cause::Other }, text }
}

fn interrupted(text: &str) -> Failure {
    failure(true, text.to_owned())
}

#[derive(Default)]
pub(super) struct Backups {
    runs: Mutex<Vec<(Key, Weak<Control>)>>,
    /// When the last pause of each container ended, or will end at the latest.
    pauses: Mutex<BTreeMap<Key, Instant>>,
    sockets: AtomicU64,
    /// What earlier agents left has been cleared away.
    is_swept: AtomicBool,
    failed_thaws: AtomicU64,
    caches_swept: Mutex<Option<Instant>>,
    /// Held while the files of a container arrive, or under `None` those of a template.
    receiving: Mutex<BTreeMap<Option<ContainerId>, Arc<super::files::Turns>>>,
}

impl Backups {
    pub fn receiving(&self, container: Option<ContainerId>) -> Arc<super::files::Turns> {
        let mut all = lock(&self.receiving);
        all.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(all.entry(container).or_default())
    }
}

impl Control {
    /// For work whose size is not known.
    pub fn note_progress(&self, bytes: u64) {
        *lock(&self.progress) = (bytes, 0);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What is owed to the container while the program runs.
struct Debts<'a> {
    containers: &'a Containers,
    beside: &'a Beside,
    pause: Option<Pause>,
    is_after_due: bool,
    /// Why the program after the backup has failed.
    after_fault: Option<String>,
}

impl Containers {
    pub fn tools(&self) -> Result<Tools, WorkError> {
        Ok(Tools::find(&self.state_dir, self.cluster)?)
    }

    pub fn templates_of(&self, spec: &WantedSpec) -> Vec<Template> {
        let template = |it: &Arc<cluster::Template>| Template {
            name: it.name.to_string(),
            digest: it.digest.to_string(),
            path: it.path.to_string(),
            is_imported: it.is_imported(),
            found: self.inventory.layer(&spec.storage, it).ok(),
        };
        spec.layers().map(template).collect()
    }

    /// Returns where the program finds the volume of a running container, or one of its shared disks.
    pub fn live_source(&self, key: Key, disk: Option<cluster::DiskId>) -> Result<Live, WorkError> {
        let leaf = leaf(key.0, key.1);
        Ok(match disk {
            None => Live::Volume(mount_points::image(&self.run_dir().join("bundles").join(leaf))),
            Some(disk) => Live::Disk { note: note_of(self.run_dir(), &leaf, disk), pid: self.pid_of(key)? },
        })
    }

    /// Returns the container's first process, in its starter.
    pub fn pid_of(&self, key: Key) -> Result<i32, WorkError> {
        Ok(self.starters.task_of(&self.known(key)?.1)?.ok_or(WorkError::Ended)?.pid)
    }

    /// Returns [`Containers::pid_of`] of a container whose root is not that of the node.
    pub fn pid_in_own_root(&self, key: Key) -> Result<i32, WorkError> {
        if self.known(key)?.0.name() == self.programs.name() { Err(WorkError::NoOwnRoot) } else { self.pid_of(key) }
    }

    /// Whether a backup has had the container paused at any time since `since`.
    pub fn was_paused(&self, key: Key, since: Instant) -> bool {
        lock(&self.backups.pauses).get(&key).is_some_and(|until| *until >= since)
    }

    /// Tells the backups of a container to end, because it is stopped or moved, or gives up a disk.
    pub(super) fn cancel_backups(&self, key: Key) -> Vec<Arc<Control>> {
        let runs: Vec<_> =
            lock(&self.backups.runs).iter().filter(|run| run.0 == key).filter_map(|run| run.1.upgrade()).collect();
        runs.iter().for_each(|run| run.is_cancelled.store(true, Ordering::Relaxed));
        runs
    }

    /// Cancels them, and waits a moment, so that `after` can run before the container is stopped or its memory is saved.
    pub(super) fn end_backups(&self, key: Key) {
        let (runs, until) = (self.cancel_backups(key), Instant::now() + YIELDS_WITHIN);
        while runs.iter().any(|run| !run.has_ended.load(Ordering::Relaxed)) && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
    }

    pub fn drop_backup_cache(&self, address: &str) {
        cache::remove(&Tools::folder(&self.state_dir), address);
    }

    /// Removes the caches of repositories that are no longer used. Call it every few seconds.
    pub(super) fn sweep_backup_caches(&self) {
        let mut last = lock(&self.backups.caches_swept);
        if last.is_none_or(|last| last.elapsed() > CACHES_EVERY) {
            *last = Some(Instant::now());
            let folder = Tools::folder(&self.state_dir);
            std::thread::spawn(move || cache::sweep(&folder));
        }
    }

    /// Pays the debts of an earlier agent. Needed every few seconds, until the containers are known.
    pub(super) fn sweep_backups(&self) {
        if self.swept.get().is_none() || self.link.is_frozen() || self.backups.is_swept.swap(true, Ordering::Relaxed) {
            return;
        }
        let agent = std::process::id().to_string();
        for note in self.old_debts().filter(|note| note.path().extension() != Some(agent.as_ref())) {
            let owed = read_debt(&note.path());
            let Some((key, hooks)) = owed.filter(|(key, _)| self.known(*key).is_ok()) else {
                let _ = fs::remove_file(note.path());
                continue;
            };
            let beside = Beside { key, hooks, pause_max: Duration::ZERO };
            let debts =
                Debts { containers: self, beside: &beside, pause: None, is_after_due: false, after_fault: None };
            let is_thawed = debts.pause_plan().is_some_and(|plan| pause::thaw(&plan.group, &plan.bundle).is_ok());
            // A guard without cgroups never names one, so this is not tried for ever.
            if !is_thawed && self.backups.failed_thaws.fetch_add(1, Ordering::Relaxed) < THAWS_MAX {
                self.backups.is_swept.store(false, Ordering::Relaxed);
                continue;
            }
            // A repeated sweep must not start `after` again.
            let paid = note.path().with_extension(&agent);
            let _ = fs::rename(note.path(), &paid);
            let mut after = debts.start(&beside.hooks.after).ok().flatten();
            std::thread::spawn(move || {
                let until = Instant::now() + HOOK_MAX;
                while after.as_mut().is_some_and(|after| after.outcome().is_none()) && Instant::now() < until {
                    std::thread::sleep(LOOK);
                }
                fs::remove_file(paid)
            });
        }
    }

    /// Returns the notes of an earlier agent.
    fn old_debts(&self) -> impl Iterator<Item = fs::DirEntry> {
        let own = format!("{}-", std::process::id());
        let notes = fs::read_dir(self.run_dir().join(DEBTS)).into_iter().flatten().flatten();
        notes.filter(move |note| !note.file_name().to_string_lossy().starts_with(&own))
    }

    /// Carries out `plan`, and returns when the program has ended.
    pub fn back_up(
        self: &Arc<Self>,
        mut plan: BackupPlan,
        beside: Option<&Beside>,
        control: &Arc<Control>,
    ) -> Result<Outcome, Failure> {
        if let Some(beside) = beside {
            let mut runs = lock(&self.backups.runs);
            runs.retain(|(_, run)| run.upgrade().is_some_and(|run| !run.has_ended.load(Ordering::Relaxed)));
            runs.push((beside.key, Arc::downgrade(control)));
        }
        let name = format!("{}-{}", std::process::id(), self.backups.sockets.fetch_add(1, Ordering::Relaxed));
        let folder = plan.repository.as_ref().map(|(_, it)| Path::new(&*it.address)).filter(|it| it.is_absolute());
        let folder = folder.filter(|_| matches!(plan.operation, Operation::Save(_)));
        plan.relay = folder.map(|_| self.run_dir().join(format!("r{name}")));
        let relay = folder.zip(plan.relay.as_ref()).map(|(folder, socket)| Relay::start(folder, socket)).transpose();
        let (socket, note) = (self.run_dir().join(format!("b{name}")), self.run_dir().join(DEBTS).join(name));
        let mut debts = beside.map(|beside| Debts {
            containers: self,
            beside,
            pause: None,
            is_after_due: false,
            after_fault: None,
        });
        let connected = relay.step("start its relay").map_err(WorkError::from);
        let connected = connected.and_then(|relay| Ok((self.start_program(&socket, beside.map(|it| it.key))?, relay)));
        let _ = (fs::remove_file(&socket), fs::remove_file(socket.with_extension("log")));
        let outcome = connected.map_err(Failure::from).and_then(|(stream, _relay)| {
            write_line(&stream, &plan).map_err(|_| interrupted("its program was ended"))?;
            converse(&stream, &mut debts, &note, control)
        });
        debts.iter_mut().for_each(|debts| {
            debts.thaw();
            debts.after();
        });
        // The backup is whole, but a database may still be locked.
        let after_fault = debts.as_mut().and_then(|debts| debts.after_fault.take());
        let outcome = outcome.map(|outcome| Outcome { note: after_fault.unwrap_or(outcome.note), ..outcome });
        let _ = fs::remove_file(note);
        control.has_ended.store(true, Ordering::Relaxed);
        if let (Operation::RestoreFiles(files), Some((tools, _))) = (&plan.operation, &plan.repository) {
            // The next start of the agent tries again.
            let _ = files.clear(tools);
        }
        outcome
    }

    /// Starts the program, in the starter of `key` if there is one, and returns its connection.
    fn start_program(self: &Arc<Self>, socket: &Path, key: Option<Key>) -> Result<UnixStream, WorkError> {
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket).and_then(|it| it.set_nonblocking(true).map(|()| it));
        let listener = listener.step(format_args!("listen at {}", socket.display()))?;
        let program = match key {
            Some(key) => {
                let workload = self.known(key)?.1;
                let (starters, mut client) = (Arc::clone(&self.starters), self.starters.client(&workload)?);
                let action = exec(
                    vec![self.program.clone().into(), "backup".into(), socket.into()],
                    &socket.with_extension("log"),
                );
                let label = label_of(&workload, GUEST, "backup");
                let run = move |client: &mut guard::starter::Client| Ok(client.run(label, action, FOR_EVER));
                std::thread::spawn(move || drop(starters.unless_killed(&workload, &mut client, run)))
            }
            None => {
                let mut command = Command::new("/proc/self/exe");
                let mut child = command
                    .arg("backup")
                    .arg(socket)
                    .stdin(Stdio::null())
                    .process_group(0)
                    .spawn()
                    .step("start its program")?;
                std::thread::spawn(move || drop(child.wait()))
            }
        };
        let until = Instant::now() + BEGINS_WITHIN;
        loop {
            match listener.accept() {
                // The plan has secrets, and the folder of the socket may be open to others.
                Ok((stream, _))
                    if rustix::net::sockopt::socket_peercred(&stream)
                        .is_ok_and(|it| it.uid == rustix::process::geteuid()) =>
                {
                    return Ok(stream);
                }
                _ if program.is_finished() || Instant::now() > until => return Err(WorkError::Ended),
                _ => std::thread::sleep(LOOK / 5),
            }
        }
    }
}

/// Folder in the run folder with a note for each run whose `before` has begun.
const DEBTS: &str = "backups";

fn read_debt(note: &Path) -> Option<(Key, BackupSpec)> {
    serde_json::from_slice(&fs::read(note).ok()?).ok()
}

/// Answers the program until it has a result.
fn converse(
    stream: &UnixStream,
    debts: &mut Option<Debts<'_>>,
    note: &Path,
    control: &Control,
) -> Result<Outcome, Failure> {
    let lost = || interrupted("its program was ended, for example because the container was stopped or moved");
    stream.set_read_timeout(Some(LOOK)).map_err(|_| lost())?;
    let (mut reader, mut line) = (BufReader::new(stream), Vec::new());
    // Why the program was told to end, and until when it may take.
    let mut ending: Option<(Failure, Instant)> = None;
    loop {
        let read = reader.read_until(b'\n', &mut line);
        let is_waiting = read
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut));
        let request = if is_waiting { None } else { serde_json::from_slice(&std::mem::take(&mut line)).ok() };
        let answer = match (request, debts.as_mut().filter(|_| ending.is_none())) {
            (Some(Request::Done(outcome)), _) => return Ok(*outcome),
            (Some(Request::Failed(failure)), _) => return Err(ending.map_or(failure, |it| it.0)),
            (None, _) if !is_waiting || ending.as_ref().is_some_and(|it| Instant::now() > it.1) => {
                return Err(ending.map_or_else(lost, |it| it.0));
            }
            (Some(Request::Progress { bytes, bytes_total }), _) => {
                *lock(&control.progress) = (bytes, bytes_total);
                Ok(None)
            }
            (Some(Request::Before), Some(debts)) => debts.before(note, control).map(|()| Some(Reply::default())),
            (Some(Request::After), Some(debts)) => {
                debts.after();
                Ok(Some(Reply::default()))
            }
            (Some(Request::Freeze), Some(debts)) => Ok(Some(debts.freeze())),
            (Some(Request::Thaw), Some(debts)) => Ok(Some(debts.thaw())),
            (Some(_), None) | (None, _) => Ok(None),
        };
        let is_cancelled = control.is_cancelled.load(Ordering::Relaxed) && ending.is_none();
        match answer.and_then(|reply| {
            if is_cancelled {
                Err(interrupted("it was interrupted by a stop, a move or a new leader"))
            } else {
                Ok(reply)
            }
        }) {
            Ok(reply) => reply.iter().for_each(|reply| drop(write_line(stream, reply))),
            Err(failure) => {
                let _ = stream.shutdown(Shutdown::Write);
                ending = Some((failure, Instant::now() + ENDS_WITHIN));
                // The program interrupts restic first, so that it saves nothing that it reads after the pause.
                std::thread::sleep(LOOK * 5);
                debts.as_mut().map(Debts::thaw);
            }
        }
    }
}

impl Debts<'_> {
    fn before(&mut self, note: &Path, control: &Control) -> Result<(), Failure> {
        // The `after` that an earlier agent owes must not run beside this `before`.
        let is_own = |old: fs::DirEntry| read_debt(&old.path()).is_some_and(|(key, _)| key == self.beside.key);
        while self.containers.old_debts().any(is_own) {
            if control.is_cancelled.load(Ordering::Relaxed) {
                return Err(interrupted("it was cancelled"));
            }
            std::thread::sleep(LOOK * 10);
        }
        let owed = serde_json::to_vec(&(self.beside.key, &self.beside.hooks)).unwrap_or_default();
        let noted = fs::create_dir_all(note.with_file_name("")).and_then(|()| fs::write(note, owed));
        noted.step("record the backup").map_err(WorkError::from)?;
        self.is_after_due = true;
        self.run("before", &self.beside.hooks.before, || control.is_cancelled.load(Ordering::Relaxed))
    }

    fn after(&mut self) {
        let (containers, key) = (self.containers, self.beside.key);
        while self.is_after_due && containers.is_frozen(&leaf(key.0, key.1)) {
            std::thread::sleep(LOOK * 10);
        }
        if std::mem::take(&mut self.is_after_due)
            && let Err(failure) = self.run("after", &self.beside.hooks.after, || false)
        {
            tracing::warn!(
                container = name_of(self.beside.key.0),
                error = loggable(&failure.text),
                "the program after a backup has failed"
            );
            self.after_fault = Some(failure.text);
        }
    }

    fn start(&self, command: &[Box<str>]) -> Result<Option<Running>, NotRun> {
        let program = Program { command: command.iter().map(ToString::to_string).collect(), ..Program::default() };
        (!command.is_empty())
            .then(|| self.containers.run_inside(self.beside.key, &program).map(Running::of))
            .transpose()
    }

    fn run(&self, which: &str, command: &[Box<str>], is_cancelled: impl Fn() -> bool) -> Result<(), Failure> {
        let failed = |why: &str| {
            failure(
                is_cancelled() || self.containers.has_ended(self.beside.key),
                format!("its program `{which}` has failed: {why}"),
            )
        };
        let started = self.start(command).map_err(|(NotRun::Refused(why) | NotRun::Unable(why))| failed(&why))?;
        let (Some(mut running), until) = (started, Instant::now() + HOOK_MAX) else { return Ok(()) };
        while !is_cancelled() && Instant::now() < until {
            match running.outcome() {
                Some(outcome) => return outcome.map_err(|why| failed(&why)),
                None => std::thread::sleep(LOOK),
            }
        }
        running.kill();
        Err(failed("it was killed, after 10 minutes or because the backup was cancelled"))
    }

    /// Returns `None` if the guard has no cgroups.
    fn pause_plan(&self) -> Option<pause::PausePlan> {
        let (containers, Beside { key, pause_max, .. }) = (self.containers, self.beside);
        let (branch, leaf) = (containers.greeting(&containers.known(*key).ok()?.1)?.cgroup?, leaf(key.0, key.1));
        let group = guard::cgroup::Hierarchy::find()?.mount.join(branch.trim_start_matches('/')).join(&leaf);
        // A container without a bundle never migrates live, so any file will do as its lock.
        let bundle: PathBuf = containers.run_dir().join("bundles").join(leaf);
        let bundle = if bundle.exists() { bundle } else { containers.room_of_job(*key) };
        fs::create_dir_all(&bundle).ok()?;
        Some(pause::PausePlan { group, bundle, pause_max: *pause_max })
    }

    fn freeze(&mut self) -> Reply {
        lock(&self.containers.backups.pauses).insert(self.beside.key, Instant::now() + self.beside.pause_max);
        let Some((pause, reply)) = self.pause_plan().and_then(|plan| Pause::begin(&plan).ok()) else {
            return Reply::default();
        };
        if reply.is_frozen {
            tracing::info!(
                container = name_of(self.beside.key.0),
                epoch = self.beside.key.1.0,
                "running -> frozen, for a backup or snapshot"
            );
        }
        self.pause = Some(pause);
        reply
    }

    fn thaw(&mut self) -> Reply {
        let Some(reply) = self.pause.take().map(Pause::end) else { return Reply::default() };
        // The pause program reports at least a millisecond, unless it was killed or refused.
        if let (0, Some(plan)) = (reply.pause_ms, self.pause_plan()) {
            let _ = pause::thaw(&plan.group, &plan.bundle);
        }
        let (container, epoch) = self.beside.key;
        tracing::info!(
            container = name_of(container),
            epoch = epoch.0,
            elapsed_ms = reply.pause_ms,
            "its pause for a backup or snapshot is over"
        );
        let mut pauses = lock(&self.containers.backups.pauses);
        pauses.retain(|_, until| until.elapsed() < HOOK_MAX);
        pauses.insert(self.beside.key, Instant::now());
        reply
    }
}
