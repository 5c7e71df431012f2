//! A standing connection to Ceph (`quorate-agent ceph`), so that a failover need not start a program for each step. It is
//! a process of its own, because a failed assertion of Ceph's library ends the process. Each request is one line of JSON
//! on a connection to its socket.

use std::io::{self, BufRead as _, BufReader};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::librados::Pool;
use crate::host::files::make_folder;
use crate::storage::backup::link::write_line;

#[derive(Serialize, Deserialize)]
pub enum Request {
    SetKey { object: String, key: String, is_there: bool },
    Keys(String),
    Command(serde_json::Value),
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Done(String),
    Failed(String),
}

/// The process ends when this is dropped, or with the agent.
pub struct Session {
    process: Child,
    socket: PathBuf,
}

impl Session {
    /// `place` has the configuration, the user and the pool.
    pub fn start(run_dir: &Path, place: [&str; 3]) -> io::Result<Session> {
        static STARTED: AtomicU64 = AtomicU64::new(0);
        make_folder(&run_dir.join("ceph"), 0o700)?;
        let socket = run_dir.join("ceph").join(STARTED.fetch_add(1, Ordering::Relaxed).to_string());
        let _ = std::fs::remove_file(&socket);
        let (listener, mut command) = (OwnedFd::from(UnixListener::bind(&socket)?), Command::new("/proc/self/exe"));
        command
            .arg0("quorate-agent")
            .arg("ceph")
            .args(place)
            .stdin(Stdio::piped())
            .stdout(listener)
            .stderr(Stdio::null());
        Ok(Session { process: command.spawn()?, socket })
    }

    pub fn has_ended(&self) -> bool {
        UnixStream::connect(&self.socket).is_err()
    }

    /// Errs with [`io::ErrorKind::TimedOut`] after `limit`.
    pub fn ask(&self, request: &Request, limit: Duration) -> io::Result<String> {
        let asked = UnixStream::connect(&self.socket).and_then(|stream| {
            stream.set_read_timeout(Some(limit)).and_then(|()| write_line(&stream, request))?;
            read_line(&stream)
        });
        match asked {
            Ok(Answer::Done(output)) => Ok(output),
            Ok(Answer::Failed(text)) => Err(io::Error::other(text)),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", limit.as_secs())))
            }
            Err(error) => Err(io::Error::other(format!("its client has ended: {error}"))),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait(), std::fs::remove_file(&self.socket));
    }
}

fn read_line<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// The program itself. Its output is the socket, and it ends with its input.
pub fn run(config: &str, user: &str, pool: &str) -> io::Result<()> {
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        // The destructors of the library would wait for its threads.
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
    });
    let (listener, pool) =
        (UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?), Pool::connect(config, user, pool));
    let answer = |request| {
        let pool = pool.as_ref().map_err(ToString::to_string)?;
        let answer = match request {
            Request::SetKey { object, key, is_there } => pool.set_key(&object, &key, is_there).map(|()| String::new()),
            Request::Keys(object) => pool.keys(&object).map(|keys| keys.join("\n")),
            Request::Command(json) => pool.command(&json.to_string()),
        };
        answer.map_err(|error| error.to_string())
    };
    std::thread::scope(|scope| {
        loop {
            let (stream, _) = listener.accept()?;
            scope.spawn(move || {
                write_line(&stream, &answer(read_line(&stream)?).map_or_else(Answer::Failed, Answer::Done))
            });
        }
    })
}
