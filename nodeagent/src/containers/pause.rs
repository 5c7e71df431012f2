//! Pauses a container for a backup or snapshot (`quorate-agent pause`). The container goes on when the agent closes this
//! program's input, when the agent dies, and after the longest pause, even if the agent hangs.
//! The freezer is that of cgroup2, where SIGKILL still works, so the guard ends a paused container like any other.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::migration::checkpoint::dump::MARK;
use crate::storage::backup::link::Reply;

const FREEZE_LOOK: Duration = Duration::from_micros(500);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PausePlan {
    /// Folder of the container's cgroup in cgroup2.
    pub group: PathBuf,
    pub bundle: PathBuf,
    pub pause_max: Duration,
}

/// The running program, as the agent holds it.
pub struct Pause {
    process: Child,
    replies: BufReader<ChildStdout>,
}

impl Pause {
    /// Returns when the container is paused, or cannot be.
    pub fn begin(plan: &PausePlan) -> io::Result<(Pause, Reply)> {
        let mut command = Command::new("/proc/self/exe");
        command.arg("pause").arg(serde_json::to_string(plan)?).process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut pause = Pause { replies: BufReader::new(process.stdout.take().expect("it was piped")), process };
        let reply = pause.reply();
        Ok((pause, reply))
    }

    /// Lets the container go on. The reply says whether it was paused until now.
    pub fn end(mut self) -> Reply {
        drop(self.process.stdin.take());
        let reply = self.reply();
        let _ = self.process.wait();
        reply
    }

    fn reply(&mut self) -> Reply {
        let mut line = String::new();
        self.replies.read_line(&mut line).ok().and_then(|_| serde_json::from_str(&line).ok()).unwrap_or_default()
    }
}

/// The program itself. It prints one [`Reply`] when the container is paused, and one when that is over.
pub fn run(PausePlan { group, bundle, pause_max }: &PausePlan) -> io::Result<()> {
    let say = |reply: Reply| drop(writeln!(io::stdout(), "{}", serde_json::to_string(&reply).unwrap_or_default()));
    // A live migration holds this lock while it has the container frozen, and a thaw would let it run on two nodes.
    let lock = lock_file(bundle)?;
    if lock.try_lock().is_err() || lock.metadata()?.len() > 0 {
        return Ok(());
    }
    let (close, closed) = mpsc::channel::<()>();
    std::thread::spawn(move || (io::copy(&mut io::stdin(), &mut io::sink()), drop(close)));
    let is_wanted = |within| closed.recv_timeout(within) == Err(mpsc::RecvTimeoutError::Timeout);
    let began = Instant::now();
    fs::write(group.join("cgroup.freeze"), "1")?;
    let has_frozen = || fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events.contains("frozen 1"));
    while !has_frozen() && began.elapsed() < *pause_max && is_wanted(FREEZE_LOOK) {}
    let mut is_frozen = has_frozen();
    say(Reply { is_frozen, pause_ms: 0 });
    is_frozen = is_frozen && !is_wanted(pause_max.saturating_sub(began.elapsed()));
    fs::write(group.join("cgroup.freeze"), "0")?;
    say(Reply { is_frozen, pause_ms: (began.elapsed().as_millis() as u64).max(1) });
    Ok(())
}

/// Lets a container go on whose pause program was killed. Waits while such a program or a live migration has the
/// container.
pub fn thaw(group: &Path, bundle: &Path) -> io::Result<()> {
    let lock = lock_file(bundle)?;
    lock.lock()?;
    // A dump that was broken off may have left code of CRIU in the container, which is killed for that.
    if lock.metadata()?.len() > 0 { Ok(()) } else { fs::write(group.join("cgroup.freeze"), "0") }
}

fn lock_file(bundle: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(bundle.join(MARK))
}
