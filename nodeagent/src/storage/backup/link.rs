//! The conversation between the program and the agent: one line of JSON for each message, on a Unix socket. The plan comes
//! this way too, so that its secrets are in no list of processes. The agent cancels the work by closing its side.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{BackupError, BackupPlan, Outcome, Result};
use crate::storage::room::Reserve;

/// Interval of progress reports.
const TELL_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Progress {
        bytes: u64,
        bytes_total: u64,
    },
    /// Run the container's programs. If the program does not ask for `After`, the agent runs that one at the end.
    Before,
    After,
    /// Pause the container. It goes on by itself after the longest pause.
    Freeze,
    Thaw,
    Done(Box<Outcome>),
    Failed(Failure),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub cause: Cause,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// Another attempt may succeed at once.
    Interrupted,
    NoBackup,
    WrongPassword,
    Other,
}

/// The answer to all requests but `Progress` and the last.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Reply {
    /// The container is paused, or was until `Thaw`.
    pub is_frozen: bool,
    pub pause_ms: u64,
}

/// Something that follows long work, and can end it.
pub trait Watcher {
    /// Errs if the work has to end. Called many times a second.
    fn goes_on(&mut self, bytes: u64, bytes_total: u64) -> Result<()>;
}

pub struct Link {
    stream: BufReader<UnixStream>,
    told: Instant,
}

impl Link {
    pub(super) fn connect(socket: &Path) -> io::Result<(Link, BackupPlan)> {
        let mut link = Link { stream: BufReader::new(UnixStream::connect(socket)?), told: Instant::now() };
        let plan = link.receive()?;
        Ok((link, plan))
    }

    pub(super) fn send(&mut self, request: &Request) -> io::Result<()> {
        write_line(self.stream.get_ref(), request)
    }

    pub(super) fn ask(&mut self, request: &Request) -> Result<Reply> {
        self.send(request).and_then(|()| self.receive()).map_err(|_| BackupError::Cancelled)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

impl Watcher for Link {
    fn goes_on(&mut self, bytes: u64, bytes_total: u64) -> Result<()> {
        let peeked = recv(self.stream.get_ref(), &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        if !matches!(peeked, Err(Errno::AGAIN | Errno::INTR)) {
            return Err(BackupError::Cancelled);
        }
        if bytes > 0 && self.told.elapsed() >= TELL_EVERY {
            self.told = Instant::now();
            let progress = Request::Progress { bytes, bytes_total: bytes_total.max(bytes) };
            self.send(&progress).map_err(|_| BackupError::Cancelled)?;
        }
        Ok(())
    }
}

impl<F: FnMut(u64, u64) -> Result<()>> Watcher for F {
    fn goes_on(&mut self, bytes: u64, bytes_total: u64) -> Result<()> {
        self(bytes, bytes_total)
    }
}

/// Returns a watcher that also ends the work at the reserve of its storage.
pub fn within<'a>(reserve: &'a Reserve, watcher: &'a mut dyn Watcher) -> impl Watcher + 'a {
    move |bytes, bytes_total| {
        reserve.check()?;
        watcher.goes_on(bytes, bytes_total)
    }
}

pub fn write_line(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}
