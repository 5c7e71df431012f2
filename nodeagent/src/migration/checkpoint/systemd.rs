//! Lets a restored systemd recognize its services again. From version 257 on it knows a process by the inode number of its
//! pidfd, which a restore changes. It would ignore all notifications, and kill the services with `WatchdogSec=`.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::io::Errno;
use rustix::net::{SocketType, sockopt::socket_type};
use rustix::thread::UnshareFlags;

use super::borrow_file;

/// `SIGRTMIN+25` of glibc. With another C library this number means something else.
const REEXECUTE: i32 = 59;
/// Time for which the report that the container runs waits for systemd. Its services run meanwhile.
pub const BACK_WITHIN: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(20);

/// Returns the processes of the container that are such a systemd.
pub(super) fn affected(first: i32) -> Vec<i32> {
    super::processes_beside(first).into_iter().filter(|pid| is_affected(*pid)).collect()
}

/// Makes them execute themselves again, as `systemctl daemon-reexec` does. No process may have run yet.
pub(super) fn reexecute(pids: &[i32]) -> io::Result<()> {
    // A failure with one of them does not skip the others.
    pids.iter().copied().map(reexecute_one).fold(Ok(()), Result::and)
}

/// Waits until each has been idle in its event loop. Before that `systemctl` fails, and so does another migration.
pub(super) fn await_return(pids: &[i32]) {
    let is_busy = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/wchan"))
            .is_ok_and(|call| !call.contains("ep_poll") && !call.contains("epoll"))
    };
    let until = Instant::now() + BACK_WITHIN;
    for pid in pids {
        while is_busy(pid) && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
    }
}

fn reexecute_one(pid: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    if unsafe { libc::kill(pid, REEXECUTE) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // It reads notifications before signals, and services notify as soon as they wake. The loss of one is enough for a
    // watchdog. So they are left in their socket, which the new systemd watches again.
    unwatch_datagram_sockets(pid)
}

pub(super) fn is_affected(pid: i32) -> bool {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    // It reads its signals from a signalfd, so it blocks them. One that is not blocked would end the process.
    let awaits_signal = || {
        let blocked = super::status(pid, "SigBlk:").and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        blocked.is_some_and(|mask| mask & (1 << (REEXECUTE - 1)) != 0)
            && String::from_utf8_lossy(&read("maps")).contains("/libc.so.6")
    };
    read("comm") == b"systemd\n" && !descriptors(pid, "pidfd").is_empty() && awaits_signal()
}

/// Returns the descriptors of a process whose link in /proc contains `word`.
fn descriptors(pid: i32, word: &str) -> Vec<RawFd> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let has_word =
        |entry: &fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|it| it.to_string_lossy().contains(word));
    entries.filter(has_word).filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Takes the datagram sockets of a process out of its epoll sets.
fn unwatch_datagram_sockets(pid: i32) -> io::Result<()> {
    let sets = descriptors(pid, "anon_inode:[eventpoll]");
    for number in descriptors(pid, "socket:[") {
        let socket = borrow_file(pid, number)?;
        if socket_type(&socket) == Ok(SocketType::DGRAM) {
            sets.iter().try_for_each(|set| unwatch(&borrow_file(pid, *set)?, &socket, number))?;
        }
    }
    Ok(())
}

/// An epoll set knows a file only together with the `number` under which it was added. That may be in use here, so the
/// work is done by a thread with descriptors of its own.
fn unwatch(set: &OwnedFd, file: &OwnedFd, number: RawFd) -> io::Result<()> {
    let work = || {
        // SAFETY: this thread passes no descriptor on, and ends afterwards.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FILES) }?;
        let set = rustix::io::fcntl_dupfd_cloexec(set, number + 1)?;
        // SAFETY: the call takes no pointers, and replaces a descriptor only for this thread.
        if unsafe { libc::dup2(file.as_raw_fd(), number) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: it is open until the thread ends.
        match epoll::delete(&set, unsafe { BorrowedFd::borrow_raw(number) }) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    };
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn socket_is_unwatched_through_a_copy_and_keeps_its_message() {
        let (sender, receiver) = UnixDatagram::pair().expect("sockets");
        let set = epoll::create(epoll::CreateFlags::CLOEXEC).expect("a set");
        epoll::add(&set, &receiver, epoll::EventData::new_u64(0), epoll::EventFlags::IN).expect("added");
        sender.send(b"WATCHDOG=1").expect("sent");
        let copy = OwnedFd::from(receiver.try_clone().expect("a copy"));
        for _ in 0..2 {
            unwatch(&set, &copy, receiver.as_raw_fd()).expect("it is taken out, or was not in");
        }
        assert_eq!(epoll::delete(&set, &receiver), Err(Errno::NOENT));
        assert_eq!(receiver.recv(&mut [0; 16]).expect("it is still open"), 10);
    }
}
