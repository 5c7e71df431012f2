//! A program that runs inside a running workload: its command, its streams and its end.
//! In: a command, and whether it wants a terminal. Out: descriptors that do not block, and an exit code. The program
//! is born where the workload lives, so the kernel ends it together with the workload, even without this agent.
//! Absent: who asked for it, and how the streams get there.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::termios::Winsize;
use tokio::sync::oneshot;

use super::error::DriverError;
use super::files::make_folder;

/// Folder in the run directory with a folder for each program that is being started.
const ROOMS: &str = "exec";
/// End of the name of a session, by which a later agent recognises it too.
const SESSION: &str = "-session";
/// Time from SIGHUP to SIGKILL for a session that has lost its user. Package managers ignore SIGHUP while they install,
/// and need that long for a few packages.
pub const HANG_UP_GRACE: Duration = Duration::from_secs(60);

/// A program to run.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// Argument vector; not empty.
    pub command: Vec<String>,
    /// Variables in addition to those that the runtime sets.
    pub env: Vec<(String, String)>,
    /// Working directory; `None` is that of the workload.
    pub working_dir: Option<String>,
    /// `None` is the workload's own user. Only runtimes whose containers have users of their own accept one.
    pub user: Option<User>,
    /// Size of the terminal that it gets, if any.
    pub terminal: Option<Size>,
    /// A user runs it with `container exec`. It is ended gently, and what it leaves behind can migrate live.
    pub is_session: bool,
}

/// User that the program runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum User {
    /// User and group by number.
    Number(u32, u32),
    /// `USER` or `USER:GROUP`, by the names that the container knows.
    Name(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    pub rows: u16,
    pub columns: u16,
}

/// A running program.
pub struct Inside {
    pub streams: Streams,
    pub guest: Guest,
}

/// Our ends of its streams. None of them blocks.
pub enum Streams {
    Pipes { input: OwnedFd, output: OwnedFd, errors: OwnedFd },
    Terminal(OwnedFd),
}

/// The terminal of a system's console.
pub struct Console {
    /// Takes input and window sizes. All viewers share it. Does not block.
    pub master: OwnedFd,
    /// Output from shortly before the attachment until the system ends. A slow reader misses some of it. Does not
    /// block.
    pub said: OwnedFd,
}

/// The end of a running program.
pub struct Guest {
    /// Exit code, or 128 plus the signal. Closed without a value if the whole namespace died.
    pub code: oneshot::Receiver<i32>,
    /// Kills the program and its process group. A session gets SIGHUP, and is killed after [`HANG_UP_GRACE`]. Blocks,
    /// but does not wait for the end, and is harmless after it.
    pub end: Box<dyn FnOnce() + Send>,
}

impl Size {
    /// Sets the size of the terminal behind `master`.
    pub fn apply(self, master: &OwnedFd) -> io::Result<()> {
        let size = Winsize { ws_row: self.rows, ws_col: self.columns, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(rustix::termios::tcsetwinsize(master, size)?)
    }
}

/// Files for one start. They are removed afterwards, because the processes that need them have them open.
pub(crate) struct ScratchDir {
    pub path: PathBuf,
    /// Unique among all starts, also those of earlier agents.
    pub name: String,
}

/// Three pipes for the program, and our ends.
pub(crate) struct Pipes {
    pub paths: [PathBuf; 3],
    pub streams: Streams,
    /// Lets both sides open the input without waiting for each other. Dropped once the program has it.
    _reader: OwnedFd,
}

impl ScratchDir {
    pub fn new(run_dir: &Path) -> Result<ScratchDir, DriverError> {
        ScratchDir::with_suffix(run_dir, "")
    }

    pub fn for_program(run_dir: &Path, program: &Program) -> Result<ScratchDir, DriverError> {
        ScratchDir::with_suffix(run_dir, if program.is_session { SESSION } else { "" })
    }

    fn with_suffix(run_dir: &Path, suffix: &str) -> Result<ScratchDir, DriverError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{}-{}{suffix}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = run_dir.join(ROOMS).join(&name);
        // An earlier process may have had the same number.
        let _ = fs::remove_dir_all(&path);
        make_folder(&path, 0o700).map_err(DriverError::io("create directory", &path))?;
        Ok(ScratchDir { path, name })
    }

    pub fn pid_file(&self) -> PathBuf {
        self.path.join("pid")
    }

    pub fn pipes(&self) -> Result<Pipes, DriverError> {
        let paths = ["in", "out", "err"].map(|name| self.path.join(name));
        for path in &paths {
            let made = rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0);
            made.map_err(|error| DriverError::io("create pipe", path)(error.into()))?;
        }
        let open = |path: &PathBuf, flags: OFlags| {
            let opened = rustix::fs::open(path, flags | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
            opened.map_err(|error| DriverError::io("open pipe", path)(error.into()))
        };
        let reader = open(&paths[0], OFlags::RDONLY)?;
        let input = open(&paths[0], OFlags::WRONLY)?;
        let (output, errors) = (open(&paths[1], OFlags::RDONLY)?, open(&paths[2], OFlags::RDONLY)?);
        Ok(Pipes { paths, streams: Streams::Pipes { input, output, errors }, _reader: reader })
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Whether `name` is that of the [`ScratchDir`] of a session.
pub(crate) fn is_session(name: &str) -> bool {
    name.ends_with(SESSION)
}

/// Removes what earlier agents left in the middle of a start. The pid files in there are needed to end such programs,
/// so that has to happen first.
pub fn sweep(run_dir: &Path) {
    let own = format!("{}-", std::process::id());
    for scratch in fs::read_dir(run_dir.join(ROOMS)).into_iter().flatten().flatten() {
        if !scratch.file_name().to_string_lossy().starts_with(&own) {
            let _ = fs::remove_dir_all(scratch.path());
        }
    }
}
