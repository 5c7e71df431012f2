//! The agent's connection to a starter: the init of one policy's namespace, from which every workload is born.
//! In: orders to start, signal and list. Out: what runs, and what ended. A connection carries one request at a time;
//! a second connection carries the exits. An agent that restarts connects again and finds every task still listed.
//! Absent: decisions. The starter itself checks the lease.

use std::fmt;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode as FileMode, OFlags};

use crate::Policy;
use crate::wire::{self, Message};
pub use crate::wire::{Action, Greeting, Label, Mode, Reply, Request, Start, Task, TaskState};

/// Reason why the starter did not carry out a request.
#[derive(Debug)]
pub enum StarterError {
    /// No process listens, or it went away during the call. Everything inside is dead then, for policy `stop`.
    Gone { operation: &'static str, source: io::Error },
    /// The the starter cannot be reached, for a reason that says nothing about it, for example because this process has no
    /// descriptors left.
    Unreachable { operation: &'static str, source: io::Error },
    /// The starter refused. `no_lease`: the incarnation holds no lease now, or is latched.
    Refused { no_lease: bool, reason: String },
    /// The answer does not fit the request: agent and guard are of different releases.
    Unexpected { operation: &'static str },
    /// No answer came in time. The request may still take effect.
    TimedOut { operation: &'static str },
}

impl fmt::Display for StarterError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StarterError::Gone { operation, .. } => write!(out, "{operation}: the starter is gone"),
            StarterError::Unreachable { operation, .. } => write!(out, "{operation}: the starter cannot be reached"),
            StarterError::Refused { reason, .. } => write!(out, "the starter refused: {reason}"),
            StarterError::Unexpected { operation } => {
                write!(out, "{operation}: the starter sent an unexpected answer; use agent and guard of one release")
            }
            StarterError::TimedOut { operation } => write!(out, "{operation}: the starter did not answer in time"),
        }
    }
}

impl std::error::Error for StarterError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            StarterError::Gone { source, .. } | StarterError::Unreachable { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// Stands for the incarnation in the socket of policy `pause`, which all incarnations share.
pub const PAUSE_NUMBER: u64 = 1;

/// Path of the socket on which the starter of `policy` and `incarnation` listens.
pub fn socket_path(run_dir: &Path, policy: Policy, incarnation: u64) -> PathBuf {
    let number = if policy == Policy::Pause { PAUSE_NUMBER } else { incarnation };
    run_dir.join(format!("starter-{}-{number}.sock", policy.word()))
}

/// Incarnations with a starter socket of `policy` in `run_dir`, rising. Only connecting shows whether the starter
/// still lives.
pub fn incarnations(run_dir: &Path, policy: Policy) -> io::Result<Vec<u64>> {
    let prefix = format!("starter-{}-", policy.word());
    let mut found = Vec::new();
    for entry in std::fs::read_dir(run_dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_circumfix(&prefix, ".sock"));
        found.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    found.sort_unstable();
    Ok(found)
}

/// Calls `with` on a path to the socket that is short enough for a socket address, however deep the folder lies.
pub fn by_short_path<T>(socket: &Path, with: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let folder = socket.parent().unwrap_or(Path::new("."));
    let name = socket.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let folder = rustix::fs::open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, FileMode::empty())?;
    with(&Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name))
}

/// One connection to a starter.
pub struct Client {
    stream: UnixStream,
    buffer: Vec<u8>,
}

impl Client {
    /// Connects. Fails with `Gone` only if nothing listens: there is no such incarnation, or its namespace is dead.
    pub fn connect(run_dir: &Path, policy: Policy, incarnation: u64) -> Result<Client, StarterError> {
        let path = socket_path(run_dir, policy, incarnation);
        let operation = "connect";
        let stream = by_short_path(&path, |path| UnixStream::connect(path)).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => StarterError::Gone { operation, source },
            _ => StarterError::Unreachable { operation, source },
        })?;
        Ok(Client { stream, buffer: Vec::new() })
    }

    /// Returns a second handle of the connection. Shutting it down makes every further request fail.
    pub fn handle(&self) -> io::Result<UnixStream> {
        self.stream.try_clone()
    }

    pub fn greeting(&mut self) -> Result<Greeting, StarterError> {
        match self.call("greet", &Request::Hello, Duration::from_secs(5))? {
            Reply::Greeting(greeting) => Ok(greeting),
            _ => Err(StarterError::Unexpected { operation: "greet" }),
        }
    }

    /// Starts a workload (`Mode::Workload` or `Mode::Through`) and returns its task id. After `TimedOut` the start is
    /// still under way.
    pub fn start(&mut self, start: Start, within: Duration) -> Result<u64, StarterError> {
        match self.call("start", &Request::Start(Box::new(start)), within)? {
            Reply::Started { id, .. } => Ok(id),
            _ => Err(StarterError::Unexpected { operation: "start" }),
        }
    }

    /// Runs a short task to its end and returns its exit code.
    pub fn run(&mut self, label: Label, action: Action, within: Duration) -> Result<i32, StarterError> {
        let start = Start { label, mode: Mode::Run, action, leaf: None };
        match self.call("run", &Request::Start(Box::new(start)), within)? {
            Reply::Ended { code } => Ok(code),
            _ => Err(StarterError::Unexpected { operation: "run" }),
        }
    }

    /// Lists every task that was not forgotten, by rising id.
    pub fn list(&mut self) -> Result<Vec<Task>, StarterError> {
        match self.call("list", &Request::List, Duration::from_secs(5))? {
            Reply::Tasks(tasks) => Ok(tasks),
            _ => Err(StarterError::Unexpected { operation: "list" }),
        }
    }

    /// Sends `signal` to the first process of a task. With `tree`, everything in its cgroup is killed as well.
    /// An exited task is no error.
    pub fn signal(&mut self, id: u64, signal: i32, tree: bool) -> Result<(), StarterError> {
        self.done("signal", &Request::Signal { id, signal, tree }, Duration::from_secs(5))
    }

    /// Sends `signal` to the process group of a task's first process. Under a guard before 0.6.0 it reaches only that
    /// process.
    pub fn signal_group(&mut self, id: u64, signal: i32) -> Result<(), StarterError> {
        match self.signal(id, -signal, false) {
            Err(StarterError::Refused { .. }) => self.signal(id, signal, false),
            outcome => outcome,
        }
    }

    /// Forgets an exited task. Fails with `Refused` while it lives.
    pub fn forget(&mut self, id: u64) -> Result<(), StarterError> {
        self.done("forget", &Request::Forget { id }, Duration::from_secs(5))
    }

    /// Ends every start that is still under way, so that `list` afterwards shows what runs.
    pub fn settle(&mut self, within: Duration) -> Result<(), StarterError> {
        self.done("settle", &Request::Settle, within)
    }

    /// Turns the connection into a stream of exits. It begins with those that were not forgotten.
    pub fn watch(mut self) -> Result<Watch, StarterError> {
        self.send("watch", &Request::Watch)?;
        Ok(Watch { client: self })
    }

    fn done(&mut self, operation: &'static str, request: &Request, within: Duration) -> Result<(), StarterError> {
        match self.call(operation, request, within)? {
            Reply::Done => Ok(()),
            _ => Err(StarterError::Unexpected { operation }),
        }
    }

    fn call(&mut self, operation: &'static str, request: &Request, within: Duration) -> Result<Reply, StarterError> {
        self.send(operation, request)?;
        match self.receive(operation, within)? {
            Some(Reply::Refused { no_lease, reason }) => Err(StarterError::Refused { no_lease, reason }),
            Some(reply) => Ok(reply),
            None => {
                // A late answer would be taken for that of the next request.
                let _ = self.stream.shutdown(std::net::Shutdown::Both);
                Err(StarterError::TimedOut { operation })
            }
        }
    }

    fn send(&mut self, operation: &'static str, request: &Request) -> Result<(), StarterError> {
        self.stream.write_all(&request.frame()).map_err(|source| StarterError::Gone { operation, source })
    }

    /// Reads the next message. `None` if none came in time.
    fn receive(&mut self, operation: &'static str, within: Duration) -> Result<Option<Reply>, StarterError> {
        let gone = |source| StarterError::Gone { operation, source };
        let until = std::time::Instant::now() + within;
        loop {
            if let Some(frame) =
                wire::take_frame(&mut self.buffer).map_err(|_| StarterError::Unexpected { operation })?
            {
                return Reply::parse(&frame).map(Some).map_err(|_| StarterError::Unexpected { operation });
            }
            let left = until.saturating_duration_since(std::time::Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            self.stream.set_read_timeout(Some(left)).map_err(gone)?;
            let mut bytes = [0u8; 4096];
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(gone(io::ErrorKind::UnexpectedEof.into())),
                Ok(length) => self.buffer.extend_from_slice(&bytes[..length]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
                Err(error) => return Err(gone(error)),
            }
        }
    }
}

/// A connection that carries exits only.
pub struct Watch {
    client: Client,
}

impl Watch {
    /// Waits for the next exit. `None` if nothing ended in time. Fails with `Gone` if the starter died: everything in
    /// it is dead then, for policy `stop`.
    pub fn next(&mut self, within: Duration) -> Result<Option<Task>, StarterError> {
        match self.client.receive("watch", within)? {
            Some(Reply::Exited(task)) => Ok(Some(task)),
            Some(_) => Err(StarterError::Unexpected { operation: "watch" }),
            None => Ok(None),
        }
    }
}
