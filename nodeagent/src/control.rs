//! Control socket of the agent in the run folder, for `quorate-agent status` and `leave`, and `quoratectl reconnect`.
//! In: one request a line. Out: the status as JSON, or `left` when nothing runs here any more. Everybody who may open
//! the run folder may use it.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proto::wire;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};

use crate::guarding::GUARD_PID;
use crate::identity::check_address;

const SOCKET: &str = "agent.sock";
/// File that exists from the moment at which the node has left until the next agent starts.
const LEFT: &str = "left";
/// The answer of an agent that should have left by now.
const HANGS: &str = "hangs";
/// Time in which an agent that has been started opens its socket.
const STARTS_WITHIN: Duration = Duration::from_secs(20);
/// Time in which systemd restarts an agent, if it does.
const RESTARTS_WITHIN: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Status of the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub node: u64,
    pub name: String,
    pub version: String,
    pub pid: u32,
    pub standing: String,
    pub incarnation: u64,
    pub boot: String,
    /// Milliseconds left of the lease, negative after its end. `None` before the first lease.
    pub lease_left_ms: Option<i64>,
    /// Least time that was left when a lease was renewed, since the agent started. `None` before the first renewal.
    pub lease_left_least_ms: Option<i64>,
    /// The member that the agent is connected to.
    pub leader: Option<u64>,
    /// A problem that needs a person, with what to do.
    pub trouble: Option<String>,
    pub guard: GuardStatus,
    /// `F0` or `F1`.
    pub class: String,
    pub class_reason: String,
    pub runtimes: Vec<String>,
    pub runtimes_refused: Vec<String>,
    /// Containers that were begun and not closed.
    pub containers: Vec<ContainerStatus>,
    /// Containers with orders under way.
    pub busy: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardStatus {
    pub pid: i32,
    pub alive: bool,
    pub latched: bool,
    pub lateness_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerStatus {
    pub container: u64,
    pub epoch: u64,
    pub ran: bool,
}

/// A request to the agent.
pub enum Request {
    Status(oneshot::Sender<Status>),
    /// The answer is the time after which something must be hanging.
    Leave(oneshot::Sender<Duration>),
    /// Tells the leader. The sender is dropped if there is none.
    ShuttingDown(proto::wire::ShuttingDown, oneshot::Sender<()>),
    Prospect(oneshot::Sender<Prospect>),
    /// The members are at these addresses now.
    Reconnect {
        addresses: Vec<String>,
        is_new_hardware: bool,
        answer: oneshot::Sender<Reconnected>,
    },
}

pub enum Reconnected {
    Done,
    /// The agent uses the addresses, but will not know them after a restart.
    NotSaved,
    /// The machine seems to be a copy, and nothing was done.
    Refused,
}

/// Whether a node whose machine goes down can count on a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prospect {
    HasLeader,
    SeeksLeader,
    /// The leader has let it go, or there is no majority.
    Leaves,
}

/// The listening socket. Dropping it removes the file.
pub struct Control {
    path: PathBuf,
    left: watch::Sender<bool>,
}

impl Drop for Control {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Control {
    /// Listens in `run_dir`. Must be called within a runtime and under the lock of the state folder.
    pub fn listen(run_dir: &Path, requests: mpsc::UnboundedSender<Request>) -> io::Result<Control> {
        let path = run_dir.join(SOCKET);
        for stale in [&path, &run_dir.join(LEFT)] {
            match std::fs::remove_file(stale) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let listener = by_short_path(&path, |path| UnixListener::bind(path))?;
        let (left, _) = watch::channel(false);
        let for_callers = left.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, requests.clone(), for_callers.subscribe()));
            }
        });
        Ok(Control { path, left })
    }

    /// Tells every waiting caller that the node has left, and returns when they were told. Later callers find a file.
    pub async fn say_left(&self) {
        if let Err(error) = std::fs::write(self.path.with_file_name(LEFT), "") {
            tracing::warn!(%error, "cannot record in the run directory that the node has left");
        }
        self.left.send_replace(true);
        let _ = tokio::time::timeout(Duration::from_secs(1), self.left.closed()).await;
    }
}

async fn serve(
    stream: UnixStream,
    requests: mpsc::UnboundedSender<Request>,
    mut left: watch::Receiver<bool>,
) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut lines = tokio::io::BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let mut line = line.trim();
        if let Some((within, asked)) = shutdown(line) {
            // The node leaves afterwards, however far the drain has come.
            let _ = tokio::time::timeout(within, crate::control::announce(asked, &requests, left.clone())).await;
            line = "leave";
        }
        match line {
            "status" => {
                let (answer, status) = oneshot::channel();
                let _ = requests.send(Request::Status(answer));
                let Ok(status) = status.await else { return Ok(()) };
                let mut text = serde_json::to_string(&status)?;
                text.push('\n');
                writer.write_all(text.as_bytes()).await?;
            }
            "leave" => {
                let (answer, within) = oneshot::channel();
                let _ = requests.send(Request::Leave(answer));
                let hangs = async {
                    match within.await {
                        Ok(within) => tokio::time::sleep(within).await,
                        Err(_) => std::future::pending().await,
                    }
                };
                let answer = tokio::select! {
                    has_left = left.wait_for(|left| *left) => if has_left.is_ok() { "left" } else { "" },
                    () = hangs => HANGS,
                };
                writer.write_all(format!("{answer}\n").as_bytes()).await?;
                return Ok(());
            }
            _ if let Some(words) = line.strip_prefix("reconnect") => {
                let is_new_hardware = words.split_whitespace().any(|word| word == "new-hardware");
                let addresses = words.split_whitespace().filter(|word| check_address(word).is_ok());
                let (addresses, (answer, is_done)) = (addresses.map(str::to_owned).collect(), oneshot::channel());
                let _ = requests.send(Request::Reconnect { addresses, is_new_hardware, answer });
                let answer = match is_done.await {
                    Ok(Reconnected::Done) => "done\n",
                    Ok(Reconnected::NotSaved) => "not-saved\n",
                    Ok(Reconnected::Refused) => "copy\n",
                    Err(_) => return Ok(()),
                };
                writer.write_all(answer.as_bytes()).await?;
            }
            other => writer.write_all(format!("error: unknown request {other:?}\n").as_bytes()).await?,
        }
    }
    Ok(())
}

/// Reads `shutdown WITHIN BACK_WITHIN [DRAIN_WITHIN]`, all in milliseconds.
fn shutdown(line: &str) -> Option<(Duration, wire::ShuttingDown)> {
    let mut times = line.strip_prefix("shutdown ")?.split(' ').map(|time| time.parse::<u64>().ok());
    let (within, back_within_ms, drain_within_ms) = (times.next()??, times.next()??, times.next().unwrap_or(Some(0))?);
    Some((Duration::from_millis(within), wire::ShuttingDown { back_within_ms, drain_within_ms, at_once: false }))
}

/// Asks the agent of `run_dir` for its status. Fails with `NotFound` or `ConnectionRefused` if none runs.
pub fn status(run_dir: &Path) -> io::Result<Status> {
    Ok(serde_json::from_str(&ask(run_dir, "status", Some(ANSWER_WITHIN))?)?)
}

/// Makes that agent leave and returns when it has, also if it had left already. Fails if the agent ended without
/// leaving, because its containers may still run.
pub fn leave(run_dir: &Path, within: Duration) -> io::Result<()> {
    ask_to_leave(run_dir, &["leave"], within)
}

/// As [`leave`], but tells the leader first, and waits two thirds of the time for its word. It drains the node, for at
/// most `drain_within`. With `back_within` the containers wait that long for the node instead.
pub fn shut_down(
    run_dir: &Path,
    within: Duration,
    drain_within: Option<Duration>,
    back_within: Option<Duration>,
) -> io::Result<()> {
    let (word, back) = ((within / 3 * 2).as_millis(), back_within.unwrap_or_default().as_millis());
    let drain = drain_within.map_or(word, |it| it.as_millis().min(word));
    ask_to_leave(
        run_dir,
        &[&format!("shutdown {word} {back} {drain}"), &format!("shutdown {drain} {back}"), "leave"],
        within,
    )
}

/// Calls `leave`, and runs `agent` for it if the last agent has ended without leaving, before or meanwhile. systemd starts
/// none while the machine goes off, and a frozen mirror that nobody takes down would block the unmounts for minutes.
pub fn with_agent(run_dir: &Path, mut agent: Command, leave: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let lacks_agent = || {
        await_socket(run_dir, RESTARTS_WITHIN, || true);
        run_dir.join(GUARD_PID).exists() && !listens_or_has_left(run_dir)
    };
    if !lacks_agent() {
        let left = leave();
        if left.is_ok() || !lacks_agent() {
            return left;
        }
    }
    // The lock of the state folder ends this one if another is starting after all.
    let mut agent = agent.spawn()?;
    await_socket(run_dir, STARTS_WITHIN, || matches!(agent.try_wait(), Ok(None)));
    leave()
}

/// Sends the first of `requests` that the agent knows. It may be one from before an upgrade.
fn ask_to_leave(run_dir: &Path, requests: &[&str], within: Duration) -> io::Result<()> {
    await_agent(run_dir, within.min(STARTS_WITHIN));
    let mut answers = requests.iter().map(|request| ask(run_dir, request, Some(within)));
    let answer = answers.find(|answer| !answer.as_ref().is_ok_and(|it| it.starts_with("error:")));
    let late = || io::Error::other("the node has not left in time; `quorate-agent status` shows what still runs");
    match answer.unwrap_or(Ok(String::new())) {
        _ if run_dir.join(LEFT).exists() => Ok(()),
        Ok(answer) if answer.trim() == "left" => Ok(()),
        Ok(answer) if answer.trim() == HANGS => Err(late()),
        Ok(_) => Err(io::Error::other("the agent ended without having left")),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(late()),
        Err(error) => Err(error),
    }
}

/// Waits for an agent that is being restarted, as by an upgrade just before a reboot. Its guard lives on meanwhile.
fn await_agent(run_dir: &Path, limit: Duration) {
    let guard = std::fs::read_to_string(run_dir.join(GUARD_PID)).ok().and_then(|pid| pid.trim().parse::<u32>().ok());
    await_socket(run_dir, limit, || guard.is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists()));
}

fn await_socket(run_dir: &Path, limit: Duration, mut may_come: impl FnMut() -> bool) {
    let began = Instant::now();
    while may_come() && !listens_or_has_left(run_dir) && began.elapsed() < limit {
        std::thread::sleep(LOOK);
    }
}

fn listens_or_has_left(run_dir: &Path) -> bool {
    run_dir.join(LEFT).exists() || by_short_path(&run_dir.join(SOCKET), |path| BlockingStream::connect(path)).is_ok()
}

fn ask(run_dir: &Path, word: &str, within: Option<Duration>) -> io::Result<String> {
    let mut stream = by_short_path(&run_dir.join(SOCKET), |path| BlockingStream::connect(path))?;
    stream.set_read_timeout(within)?;
    stream.write_all(format!("{word}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line)
}

/// Calls `with` on a path to `socket` that is short enough for a socket address, however deep the folder lies.
fn by_short_path<T>(socket: &Path, with: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let folder = socket.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let name = socket.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let folder = rustix::fs::open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    with(&Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name))
}

/// Interval at which the connection to the leader is looked at during a drain.
const LOOK: Duration = Duration::from_millis(250);

/// Number of looks in a row without a leader that knows of the shutdown, after which the node leaves undrained. An
/// election and a new connection take less.
const LEADERLESS_MAX: u32 = 20;

/// Tells the leader that the machine goes down; the agent repeats that to each later one. Returns when the node leaves
/// on the leader's word, or has no leader that could move anything. A node without containers waits too: its last reports
/// may be under way, and others may need its copies to shut down.
pub(crate) async fn announce(
    asked: wire::ShuttingDown,
    requests: &mpsc::UnboundedSender<Request>,
    mut left: watch::Receiver<bool>,
) {
    let (mut is_told, mut leaderless) = (false, 0);
    while leaderless < LEADERLESS_MAX {
        if !is_told {
            let (sent, was_sent) = oneshot::channel();
            let _ = requests.send(Request::ShuttingDown(asked, sent));
            is_told = tokio::time::timeout(LOOK, was_sent).await.is_ok_and(|answer| answer.is_ok());
        }
        if tokio::time::timeout(LOOK, left.changed()).await.is_ok() {
            return;
        }
        let (answer, prospect) = oneshot::channel();
        let _ = requests.send(Request::Prospect(answer));
        match prospect.await {
            Ok(Prospect::HasLeader) if is_told => leaderless = 0,
            Ok(Prospect::HasLeader | Prospect::SeeksLeader) => leaderless += 1,
            Ok(Prospect::Leaves) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leaving_succeeds_without_an_agent_only_if_the_last_one_has_left() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let listen = || Control::listen(folder.path(), mpsc::unbounded_channel().0).expect("it listens");
        let succeed = || {
            [leave(folder.path(), ANSWER_WITHIN).is_ok(), shut_down(folder.path(), ANSWER_WITHIN, None, None).is_ok()]
        };
        assert_eq!(succeed(), [false; 2], "no agent has run here");
        listen().say_left().await;
        assert_eq!(succeed(), [true; 2]);
        drop(listen());
        assert_eq!(succeed(), [false; 2], "the next agent has ended, and its containers run on");
    }
}
