//! The console of a container that runs an init: a terminal for its first program and for logins.
//! The process `quorate-console` holds the terminal, in the cgroup that ends with the container *(c19)*, so
//! that it outlives the agent. It writes the output to the container's log and passes it on to attached viewers, who
//! get the terminal itself to type into.
//! In: the terminal, from the runtime; viewers, by a socket. Absent: where the output is shown.

use std::fs::{self, File};
use std::io::{self, IoSlice, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, IoSliceMut};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer};
use rustix::termios::{Action, tcflow};

/// File in the working directory to which the runtime writes the pid of the container's first process.
const PID_FILE: &str = "pid";
/// Longest time that a container needs to begin.
const BEGINS_WITHIN: Duration = Duration::from_secs(60);
/// Pause between two looks for the pid file. Nothing wakes this process when the container begins.
const LOOK_MS: i64 = 20;
/// Bytes of earlier output that a new viewer is shown: about one screen, with the question at which the system waits.
const SHOWN_BYTES: usize = 4 << 10;
const PIECE_BYTES: usize = 16 << 10;
/// Pieces of output taken in before everything else is looked at. A system that says more at once has to pause, so
/// that others get their share of the processor.
const PIECES: usize = 16;
const PAUSE: Duration = Duration::from_millis(10);
/// Bytes that a viewer may be behind. Beyond that it misses output, because a system does not wait for a screen.
const BEHIND_BYTES: usize = 1 << 20;
/// Time for the last output to reach every viewer. The end of the container waits for it.
const FAREWELL: Duration = Duration::from_millis(100);

/// Holds the console until the container has ended. Standard input, output and error are a socket for the runtime,
/// one for viewers, and the log.
pub fn hold() -> io::Result<()> {
    let terminal = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    let log = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    if !is_readable(&terminal, BEGINS_WITHIN)? {
        return Ok(());
    }
    let master = received(&terminal.accept()?.0)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    // An init closes its own side of the terminal now and then. While this one is open, the kernel does not hang up.
    let other_side = ioctl_tiocgptpeer(&master, OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    let mut held = Held {
        master,
        _other_side: other_side,
        log: Log { to: log, returned: false },
        last_said: Vec::new(),
        viewers: Vec::new(),
    };
    held.until_it_ends(&listener)
}

struct Held {
    master: OwnedFd,
    _other_side: OwnedFd,
    log: Log<File>,
    /// The latest output, for new viewers.
    last_said: Vec<u8>,
    viewers: Vec<Viewer>,
}

/// An attached viewer, and the output that it has not read yet.
struct Viewer {
    stream: UnixStream,
    waiting: Vec<u8>,
}

impl Viewer {
    /// Passes output on. False if the viewer is gone.
    fn hears(&mut self, said: &[u8]) -> bool {
        self.waiting.extend_from_slice(said);
        while !self.waiting.is_empty() {
            match self.stream.write(&self.waiting) {
                Ok(length) => drop(self.waiting.drain(..length)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if self.waiting.len() > BEHIND_BYTES {
                        self.waiting.drain(..self.waiting.len() - SHOWN_BYTES);
                    }
                    return true;
                }
                Err(_) => return false,
            }
        }
        true
    }
}

impl Held {
    /// Continues the terminal. A viewer that left may have stopped it with Ctrl-S, and every program that writes to
    /// it would wait for ever.
    fn go_on(&self) {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let Ok(other_side) = ioctl_tiocgptpeer(&self.master, flags) else { return };
        // After a stop by character only a stop and a start by call continue it.
        for action in [Action::OOff, Action::OOn] {
            let _ = tcflow(&other_side, action);
        }
    }

    fn until_it_ends(&mut self, listener: &UnixListener) -> io::Result<()> {
        let until = Instant::now() + BEGINS_WITHIN;
        let mut life = None;
        loop {
            if life.is_none() {
                life = match first_program() {
                    Some(pid) => match pidfd_open(pid, PidfdFlags::empty()) {
                        Ok(life) => Some(life),
                        Err(_) => return self.listen().map(drop),
                    },
                    None if Instant::now() > until => return Ok(()),
                    None => None,
                };
            }
            let mut set = vec![PollFd::new(&self.master, PollFlags::IN), PollFd::new(listener, PollFlags::IN)];
            set.extend(life.iter().map(|life| PollFd::new(life, PollFlags::IN)));
            let wanted = |viewer: &Viewer| {
                if viewer.waiting.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT }
            };
            set.extend(self.viewers.iter().map(|viewer| PollFd::new(&viewer.stream, wanted(viewer))));
            let soon = Timespec { tv_sec: 0, tv_nsec: LOOK_MS * 1_000_000 };
            match poll(&mut set, life.is_none().then_some(&soon)) {
                Ok(_) => {}
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            }
            let ready: Vec<PollFlags> = set.iter().map(PollFd::revents).collect();
            drop(set);
            let mut of_viewers = ready[2 + usize::from(life.is_some())..].iter();
            // Viewers send nothing here. Any event but room to write means that they are gone.
            let goes = |ready: &PollFlags| !(*ready - PollFlags::OUT).is_empty();
            let before = self.viewers.len();
            self.viewers.retain_mut(|viewer| !of_viewers.next().is_some_and(goes) && viewer.hears(&[]));
            if self.viewers.len() < before {
                self.go_on();
            }
            let is_silent = self.listen()?;
            if !ready[1].is_empty() {
                self.welcome(listener.accept()?.0);
            }
            if life.is_some() && !ready[2].is_empty() {
                // The last output may have come in meanwhile.
                self.listen()?;
                self.take_leave();
                return Ok(());
            }
            if !is_silent {
                std::thread::sleep(PAUSE);
            }
        }
    }

    fn take_leave(&mut self) {
        let until = Instant::now() + FAREWELL;
        let soon = Timespec { tv_sec: 0, tv_nsec: LOOK_MS * 1_000_000 };
        while Instant::now() < until {
            self.viewers.retain_mut(|viewer| viewer.hears(&[]) && !viewer.waiting.is_empty());
            if self.viewers.is_empty() {
                return;
            }
            let mut set: Vec<PollFd<'_>> =
                self.viewers.iter().map(|viewer| PollFd::new(&viewer.stream, PollFlags::OUT)).collect();
            let _ = poll(&mut set, Some(&soon));
        }
    }

    /// Reads output and passes it on. True at its end.
    fn listen(&mut self) -> io::Result<bool> {
        let mut piece = vec![0; PIECE_BYTES];
        for _ in 0..PIECES {
            match rustix::io::read(&self.master, &mut piece[..]) {
                Ok(0) | Err(Errno::AGAIN | Errno::IO) => return Ok(true),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
                Ok(length) => {
                    let piece = &piece[..length];
                    self.log.tell(piece);
                    self.viewers.retain_mut(|viewer| viewer.hears(piece));
                    self.last_said.extend_from_slice(piece);
                    let over = self.last_said.len().saturating_sub(SHOWN_BYTES);
                    self.last_said.drain(..over);
                }
            }
        }
        Ok(false)
    }

    /// Gives a new viewer the terminal and the latest output.
    fn welcome(&mut self, stream: UnixStream) {
        let begun = || -> io::Result<()> {
            stream.set_nonblocking(true)?;
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut sent = SendAncillaryBuffer::new(&mut space);
            let master = [self.master.as_fd()];
            sent.push(SendAncillaryMessage::ScmRights(&master));
            sendmsg(&stream, &[IoSlice::new(b"t")], &mut sent, SendFlags::NOSIGNAL)?;
            Ok(())
        };
        if begun().is_err() {
            return;
        }
        // Begins at a whole line, not within one or within an escape sequence.
        let start = match self.last_said.len() < SHOWN_BYTES {
            true => 0,
            false => self.last_said.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1),
        };
        let mut viewer = Viewer { stream, waiting: Vec::new() };
        if viewer.hears(&self.last_said[start..]) {
            self.viewers.push(viewer);
        }
    }
}

/// The pid that the runtime has written, in the numbers of this process's namespace.
fn first_program() -> Option<Pid> {
    fs::read_to_string(PID_FILE).ok()?.trim().parse().ok().and_then(Pid::from_raw)
}

fn is_readable(stream: impl AsFd, within: Duration) -> io::Result<bool> {
    let within = Timespec { tv_sec: within.as_secs() as i64, tv_nsec: 0 };
    Ok(poll(&mut [PollFd::new(&stream, PollFlags::IN)], Some(&within))? > 0)
}

/// Turns terminal output into lines of a log.
struct Log<W> {
    to: W,
    /// The last byte was a carriage return. It is written only if something else than the end of a line follows.
    returned: bool,
}

impl<W: Write> Log<W> {
    fn tell(&mut self, said: &[u8]) {
        let mut text = Vec::with_capacity(said.len() + 1);
        for byte in said {
            if *byte == b'\r' {
                self.returned = true;
                continue;
            }
            if std::mem::take(&mut self.returned) && *byte != b'\n' {
                text.push(b'\r');
            }
            text.push(*byte);
        }
        // A full or lost storage must not end the system.
        let _ = self.to.write_all(&text);
    }
}

/// Receives the terminal that the process at the other end of `stream` sends.
pub fn received(stream: &UnixStream) -> io::Result<OwnedFd> {
    // Runtimes send the terminal's name along.
    let mut words = [0_u8; 256];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut sent = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut words)], &mut sent, RecvFlags::CMSG_CLOEXEC)?;
    let received = sent.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    received.ok_or_else(|| io::Error::other("no terminal was sent"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_has_lines_and_no_returns_at_their_ends() {
        let mut log = Log { to: Vec::new(), returned: false };
        for said in [&b"one\r\ntwo\r"[..], b"\nthree\r", b"\r\n50 %\r100 %\r\n"] {
            log.tell(said);
        }
        assert_eq!(String::from_utf8(log.to).expect("text"), "one\ntwo\nthree\n50 %\r100 %\n");
    }
}
