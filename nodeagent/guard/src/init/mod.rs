//! The init of one policy's namespace, which is also its starter: every workload and every helper is born here.
//! In: requests on a socket, exits of children. Out: replies, exits. The guard forks one per incarnation and policy.
//! Those of `stop` and `pause` get SIGKILL when the guard dies, and the kernel then ends the whole pid namespace. The init
//! outlives the agent, so it also remembers what runs.
//! Absent: decisions, except that nothing starts without a lease.

mod child;
mod connection;
mod entry;
pub(crate) mod namespace;
mod lease;
mod strays;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::AtFlags;
use rustix::pipe::PipeFlags;
use rustix::process::{Signal, WaitOptions};

use self::connection::Connection;
use self::entry::{Entry, pid_in};
use crate::cgroup;
use crate::slot::Slot;
use crate::sys::{self, Fork, boottime_ns};
use crate::wire::{Action, Greeting, Message, Mode, Reply, Request, Start, Task, TaskState};

/// Number of exits kept of processes that no task has claimed yet. The container of a runtime may end before the
/// runtime does.
const ORPHANS_KEPT: usize = 256;
/// Time for a runtime to let go of its workload. One that takes longer keeps it, and the starter could never reap it.
const INHERIT_NS: u64 = 2_000_000_000;
/// Time for a helper in a container's group, such as its console, to write the last output before it is killed.
const FAREWELL_NS: u64 = 200_000_000;
/// Interval at which orphans are reaped and latches noticed when nothing else happens.
const LOOK_MS: i64 = 200;
/// The same while the slot is idle and nothing starts, if nothing runs or one interval has passed without an event.
/// It is shorter than every lease, so a freeze that becomes due meanwhile is seen in time.
const IDLE_MS: i64 = 1_000;
/// Interval of looks at a killed group until it is empty.
const BUSY_MS: i64 = 5;

/// Everything that the guard gives to a new init.
pub(crate) struct Birth {
    pub greeting: Greeting,
    pub listener: UnixListener,
    /// Gets a byte when the starter listens.
    pub ready: OwnedFd,
    /// Readable once the guard is dead.
    pub guard: OwnedFd,
    pub groups: Groups,
    /// Mount point of cgroup2, if it has to be hidden.
    pub hide: Option<PathBuf>,
    pub log: PathBuf,
    pub user_id: u32,
    pub group_id: u32,
}

/// The cgroups in which an init starts processes.
#[derive(Default)]
pub(crate) struct Groups {
    /// Group of the workloads.
    pub branch: Option<OwnedFd>,
    /// Group for short helpers. Under policy `pause` it takes only those that come without a lease.
    pub starters: Option<OwnedFd>,
    /// For policy `pause`: the folder with the trees of the incarnations.
    pub root: Option<OwnedFd>,
}

/// Becomes the init. Never returns.
pub(crate) fn live(birth: Birth, slot: &Slot) -> ! {
    if let Err(error) = namespace::set_up(&birth) {
        crate::say!("quorate-guard: ERROR namespace for {} workloads: {error}", birth.greeting.policy.word());
        std::process::exit(1);
    }
    let _ = rustix::io::write(&birth.ready, b"r");
    drop(birth.ready);
    let mut init = Init {
        slot,
        greeting: birth.greeting,
        listener: Some(birth.listener),
        groups: birth.groups,
        overdue_since: None,
        was_quiet: false,
        connections: BTreeMap::new(),
        entries: BTreeMap::new(),
        orphans: VecDeque::new(),
        next: 1,
    };
    loop {
        init.turn();
    }
}

fn is_readable(fd: BorrowedFd<'_>) -> bool {
    let mut set = [PollFd::from_borrowed_fd(fd, PollFlags::IN)];
    poll(&mut set, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

struct Init<'a> {
    slot: &'a Slot,
    greeting: Greeting,
    /// `None` in children.
    listener: Option<UnixListener>,
    groups: Groups,
    /// Since when this init has seen that the guard is late with a freeze.
    overdue_since: Option<u64>,
    /// The last wait ended without an event.
    was_quiet: bool,
    connections: BTreeMap<u64, Connection>,
    entries: BTreeMap<u64, Entry>,
    orphans: VecDeque<(i32, i32)>,
    next: u64,
}

/// Reason why a start was not begun.
struct Refused {
    no_lease: bool,
    reason: String,
}

impl Init<'_> {
    fn turn(&mut self) {
        self.wait();
        self.end_unless_frozen();
        self.accept();
        for token in self.connections.keys().copied().collect::<Vec<_>>() {
            self.read(token);
        }
        self.reap();
        self.refuse_what_lost_its_lease();
        for id in self.entries.keys().copied().collect::<Vec<_>>() {
            self.advance(id);
        }
        self.answer_settled();
        self.flush();
    }

    fn wait(&mut self) {
        let mut set = Vec::with_capacity(1 + self.connections.len() + 2 * self.entries.len());
        set.extend(self.listener.iter().map(|listener| PollFd::new(listener, PollFlags::IN)));
        for connection in self.connections.values() {
            let out = if connection.output.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
            set.push(PollFd::new(&connection.stream, PollFlags::IN | out));
        }
        let is_starting = self.entries.values().any(|entry| entry.task.state == TaskState::Starting);
        let is_idle = (self.was_quiet || self.entries.is_empty()) && !is_starting && self.slot.is_idle();
        let mut timeout_ms = self.until_freeze_ms().min(if is_idle { IDLE_MS } else { LOOK_MS });
        for entry in self.entries.values() {
            match (&entry.pidfd, entry.ended) {
                (Some(pidfd), None) => set.push(PollFd::new(pidfd, PollFlags::IN)),
                _ if !matches!(entry.task.state, TaskState::Exited { .. }) => timeout_ms = timeout_ms.min(BUSY_MS),
                _ => {}
            }
            set.extend(entry.failure.iter().map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        }
        let timeout = Timespec { tv_sec: timeout_ms / 1_000, tv_nsec: timeout_ms % 1_000 * 1_000_000 };
        self.was_quiet = poll(&mut set, Some(&timeout)) == Ok(0);
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    fn serve(&mut self, token: u64, request: Request) {
        let reply = match request {
            Request::Hello => {
                Reply::Greeting(Greeting { incarnation: self.incarnation_of(token), ..self.greeting.clone() })
            }
            Request::List => Reply::Tasks(self.entries.values().map(|entry| entry.task.clone()).collect()),
            Request::Start(start) => match self.start(token, *start) {
                Ok(()) => return,
                Err(Refused { no_lease, reason }) => Reply::Refused { no_lease, reason },
            },
            Request::Signal { id, signal, tree } => self.signal(id, signal, tree),
            Request::Forget { id } => self.forget(id),
            Request::Watch => {
                if let Some(connection) = self.connections.get_mut(&token) {
                    connection.watching = true;
                    for entry in self.entries.values().filter(|entry| entry.is_over()) {
                        connection.output.extend(Reply::Exited(entry.task.clone()).frame());
                    }
                }
                return;
            }
            Request::Settle => {
                if let Some(connection) = self.connections.get_mut(&token) {
                    connection.settling = true;
                }
                for entry in self.entries.values().filter(|entry| entry.task.state == TaskState::Starting) {
                    self.kill(entry);
                }
                return;
            }
        };
        self.reply(token, &reply);
    }

    fn start(&mut self, token: u64, start: Start) -> Result<(), Refused> {
        let refused = |reason: String| Refused { no_lease: false, reason };
        let helpers = self.check_lease(token, &start)?;
        if let Some(leaf) = &start.leaf
            && !cgroup::is_leaf_name(leaf)
        {
            return Err(refused(format!("{leaf:?} cannot be the name of a cgroup")));
        }
        if let Action::Exec { argv, .. } | Action::Join { argv, .. } = &start.action
            && argv.is_empty()
        {
            return Err(refused("the program has no arguments, not even its name".to_owned()));
        }
        let beside = matches!(start.mode, Mode::Beside { .. });
        if beside && !self.greeting.pid_namespace && self.groups.branch.is_none() {
            return Err(refused(
                "this node cannot stop child processes together with the container: it has neither pid \
                 namespaces nor cgroup.kill"
                    .to_owned(),
            ));
        }
        let leaf = match (&self.groups.branch, &start.leaf) {
            (Some(branch), Some(name)) => {
                let opened = if beside { cgroup::leaf_there(branch, name) } else { cgroup::fresh_leaf(branch, name) };
                Some(opened.map_err(|error| refused(format!("open cgroup {name}: {error}")))?)
            }
            _ => None,
        };
        let joined_task = self.namespaces_to_join(&start.action).map_err(refused)?;
        if let Some(pid_file) = start.mode.pid_file() {
            // The pid of an earlier start must not be taken for this one's.
            match fs::remove_file(pid_file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(refused(format!("remove old {}: {error}", pid_file.display())));
                }
                _ => {}
            }
        }
        let isolated = matches!(&start.action, Action::Exec { isolate: Some(_), .. }) && self.greeting.pid_namespace;
        let flags =
            if isolated { sys::CLONE_NEWPID | sys::CLONE_NEWNS | sys::CLONE_NEWIPC | sys::CLONE_NEWUTS } else { 0 };
        let (failure, writer) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)
            .map_err(|error| refused(format!("create pipe: {}", io::Error::from(error))))?;
        let home = leaf.as_ref().or(helpers.as_ref()).or(self.groups.starters.as_ref()).map(AsFd::as_fd);
        // SAFETY: the init has one thread.
        match unsafe { sys::fork_into(flags, home) }.map_err(|error| refused(format!("fork: {error}")))? {
            Fork::Child => {
                drop((failure, leaf, helpers));
                self.let_go();
                child::begin(
                    start,
                    child::Birth { failure: writer, isolated, joined_task },
                    self.greeting.pid_namespace,
                )
            }
            Fork::Parent { pid, pidfd } => {
                let id = self.number();
                let task = Task {
                    id,
                    label: start.label,
                    pid,
                    since_ns: boottime_ns(),
                    state: TaskState::Starting,
                    // The group of another workload is not this task's to kill, wait for or remove.
                    leaf: start.leaf.filter(|_| leaf.is_some() && !beside),
                };
                let entry = Entry {
                    task,
                    mode: start.mode,
                    pid,
                    pidfd: Some(pidfd),
                    failure: Some(failure),
                    reason: Vec::new(),
                    asker: Some(token),
                    ended: None,
                    ended_at_ns: 0,
                    condemned: Cell::new(false),
                };
                self.entries.insert(id, entry);
                Ok(())
            }
        }
    }

    /// Finds the namespaces of the task that is to be joined. `None` if they are those of the starter.
    fn namespaces_to_join(&self, action: &Action) -> Result<Option<OwnedFd>, String> {
        let Action::Join { task: Some(task), .. } = action else { return Ok(None) };
        let joined =
            self.entries.get(task).filter(|entry| entry.task.state == TaskState::Running && entry.ended.is_none());
        let pidfd = joined.and_then(|entry| entry.pidfd.as_ref()).ok_or(format!("task {task} does not run"))?;
        let pidfd = self.greeting.pid_namespace.then(|| pidfd.try_clone()).transpose();
        pidfd.map_err(|error| format!("hold task {task}: {error}"))
    }

    /// Closes the starter's descriptors in a child. Otherwise a peer could wait for an end of file that never comes.
    fn let_go(&mut self) {
        self.listener = None;
        self.connections.clear();
        self.entries.clear();
        self.groups = Groups::default();
    }

    fn signal(&mut self, id: u64, signal: i32, tree: bool) -> Reply {
        let Some(entry) = self.entries.get(&id) else {
            return Reply::Refused { no_lease: false, reason: format!("no task {id}") };
        };
        let send = if signal < 0 { sys::signal_group_of } else { sys::send_signal };
        if entry.ended.is_none()
            && let Err(error) = send(entry.pid, signal.saturating_abs())
        {
            return Reply::Refused { no_lease: false, reason: format!("signal {signal} to task {id}: {error}") };
        }
        if tree {
            self.kill(entry);
        }
        Reply::Done
    }

    fn forget(&mut self, id: u64) -> Reply {
        match self.entries.get(&id) {
            Some(entry) if !entry.is_over() => {
                Reply::Refused { no_lease: false, reason: format!("task {id} has not ended") }
            }
            Some(_) => {
                self.remove(id);
                Reply::Done
            }
            None => Reply::Done,
        }
    }

    fn remove(&mut self, id: u64) {
        if let Some(leaf) = self.entries.remove(&id).and_then(|entry| entry.task.leaf)
            && let Some(branch) = &self.groups.branch
        {
            let _ = rustix::fs::unlinkat(branch, leaf, AtFlags::REMOVEDIR);
        }
    }

    fn kill(&self, entry: &Entry) {
        entry.kill();
        if let (Some(branch), Some(leaf)) = (&self.groups.branch, &entry.task.leaf) {
            cgroup::groups_of(leaf).for_each(|group| cgroup::kill_leaf(branch, group));
        }
        for stray in self.strays(entry) {
            let _ = sys::send_signal(stray, Signal::KILL.as_raw());
        }
    }

    /// Processes left by a runtime that was killed while it started a container. Needed only where there are no
    /// cgroups.
    fn strays(&self, of: &Entry) -> Vec<i32> {
        let at_work = of.condemned.get() && of.task.state == TaskState::Starting;
        if self.groups.branch.is_some()
            || !self.greeting.pid_namespace
            || !at_work
            || !matches!(of.mode, Mode::Through { .. })
        {
            return Vec::new();
        }
        let others = self.entries.values().filter(|entry| entry.task.id != of.task.id && !entry.condemned.get());
        let theirs: Vec<i32> = others
            .flat_map(|entry| {
                let left = entry.mode.pid_file().and_then(pid_in).map(|pid| pid.as_raw_nonzero().get());
                [Some(entry.pid), left]
            })
            .flatten()
            .collect();
        strays::children().into_iter().filter(|pid| !theirs.contains(pid)).collect()
    }

    /// Reaps every ended process, orphans included.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let (pid, code) = (pid.as_raw_nonzero().get(), sys::exit_code(status));
            match self.entries.values_mut().find(|entry| entry.pid == pid && entry.ended.is_none()) {
                Some(entry) => {
                    entry.ended = Some(code);
                    entry.ended_at_ns = boottime_ns();
                    entry.pidfd = None;
                }
                None => {
                    self.orphans.push_back((pid, code));
                    if self.orphans.len() > ORPHANS_KEPT {
                        self.orphans.pop_front();
                    }
                }
            }
        }
    }

    /// Moves one task on as far as possible.
    fn advance(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.hear_failure();
        if entry.is_over() {
            return;
        }
        let begun = entry.failure.is_none() && entry.reason.is_empty();
        match (entry.ended, &entry.mode) {
            (None, Mode::Workload) if begun && entry.task.state == TaskState::Starting => {
                entry.task.state = TaskState::Running;
                self.answer(id, |entry| Reply::Started { id, pid: entry.pid });
            }
            (None, _) => {}
            (Some(_), _) if !entry.reason.is_empty() => {
                self.answer(id, |entry| Reply::Refused {
                    no_lease: false,
                    reason: String::from_utf8_lossy(&entry.reason).into_owned(),
                });
                self.remove(id);
            }
            (Some(code), Mode::Run) => {
                self.answer(id, |_| Reply::Ended { code });
                self.remove(id);
            }
            // A program that joins a workload reports last whether it has begun.
            (Some(0), Mode::Through { .. } | Mode::Beside { .. }) if entry.failure.is_some() => {
                // The process that was to be killed has left another one in its place.
                if let Some(entry) = self.entries.get(&id).filter(|entry| entry.condemned.get()) {
                    self.kill(entry);
                }
            }
            (Some(0), Mode::Through { pid_file } | Mode::Beside { pid_file })
                if entry.task.state == TaskState::Starting =>
            {
                let pid_file = pid_file.clone();
                self.take_over(id, &pid_file);
            }
            (Some(code), Mode::Through { .. } | Mode::Beside { .. }) if entry.task.state == TaskState::Starting => {
                self.give_up(id, code);
            }
            (Some(code), _) => self.finish(id, code),
        }
    }

    /// The runtime has done its work. From now on the task is the process that it left behind.
    fn take_over(&mut self, id: u64, pid_file: &Path) {
        let Some((entry, pid)) = self.entries.get_mut(&id).zip(pid_in(pid_file)) else { return self.give_up(id, 0) };
        let number = pid.as_raw_nonzero().get();
        match rustix::process::waitpid(Some(pid), WaitOptions::NOHANG) {
            Ok(None) => {
                entry.pidfd = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok();
                entry.ended = None;
            }
            Ok(Some((_, status))) => entry.ended = Some(sys::exit_code(status)),
            Err(_) => match self.orphans.iter().rev().find(|(orphan, _)| *orphan == number) {
                Some((_, code)) => entry.ended = Some(*code),
                // A helper of the runtime may still be ending. The container becomes a child of this process in a
                // moment.
                None if sys::send_signal(number, 0).is_ok() && boottime_ns() < entry.ended_at_ns + INHERIT_NS => return,
                None => return self.give_up(id, 0),
            },
        }
        entry.pid = number;
        entry.task.pid = number;
        entry.task.state = TaskState::Running;
        let condemned = entry.condemned.get();
        self.answer(id, |_| Reply::Started { id, pid: number });
        // It was to be killed before its pid was known.
        if let Some(entry) = self.entries.get(&id).filter(|_| condemned) {
            self.kill(entry);
        }
    }

    /// Clears away a failed start.
    fn give_up(&mut self, id: u64, code: i32) {
        let Some(entry) = self.entries.get(&id) else { return };
        if !self.is_empty(entry) {
            return self.kill(entry);
        }
        self.answer(id, |_| Reply::Refused {
            no_lease: false,
            reason: match code {
                0 => "the runtime left no process behind".to_owned(),
                code => format!("the runtime ended with code {code}"),
            },
        });
        self.remove(id);
    }

    /// Reports that a task is over, once no process of it is left.
    fn finish(&mut self, id: u64, code: i32) {
        let Some(entry) = self.entries.get(&id) else { return };
        // Without a namespace of its own, its session shows what is left of it.
        if !matches!(entry.mode, Mode::Beside { .. }) {
            let _ = sys::send_signal(-entry.pid, Signal::KILL.as_raw());
        }
        if !self.is_empty(entry) {
            let may_end_itself = matches!(entry.mode, Mode::Through { .. }) && !entry.condemned.get();
            return match may_end_itself && boottime_ns() < entry.ended_at_ns + FAREWELL_NS {
                true => {}
                false => self.kill(entry),
            };
        }
        // It ended before its start was answered. Both are told, in this order.
        self.answer(id, |entry| Reply::Started { id, pid: entry.pid });
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.task.state = TaskState::Exited { code, at_ns: boottime_ns() };
            let exited = Reply::Exited(entry.task.clone()).frame();
            for connection in self.connections.values_mut().filter(|connection| connection.watching) {
                connection.output.extend_from_slice(&exited);
            }
        }
    }

    fn is_empty(&self, entry: &Entry) -> bool {
        match (&self.groups.branch, &entry.task.leaf) {
            (Some(branch), Some(leaf)) => cgroup::groups_of(leaf).all(|group| cgroup::leaf_is_empty(branch, group)),
            _ => self.strays(entry).is_empty(),
        }
    }

    fn answer(&mut self, id: u64, reply: impl FnOnce(&Entry) -> Reply) {
        if let Some(entry) = self.entries.get_mut(&id)
            && let Some(asker) = entry.asker.take()
        {
            let reply = reply(entry);
            self.reply(asker, &reply);
        }
    }

    /// Answers `Settle` when no start is under way. Programs that join a workload do not count: they end with it.
    fn answer_settled(&mut self) {
        let starts =
            |entry: &Entry| entry.task.state == TaskState::Starting && !matches!(entry.mode, Mode::Beside { .. });
        if !self.entries.values().any(starts) {
            for connection in self.connections.values_mut().filter(|connection| connection.settling) {
                connection.settling = false;
                connection.output.extend(Reply::Done.frame());
            }
        }
    }
}
