//! Lets the gettys in the /etc/inittab of busybox work as they do under LXC.
//! crun and runc make the console the controlling terminal of the init. systemd gives it up, but busybox does not, and
//! only the node's root may take it away. Sources: `init/init.c` and `loginutils/getty.c` of busybox.

use std::ffi::OsString;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::{Context as _, Result};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use super::identity::{has, make_folder, read_whole, write_bytes};
use super::privileges::two_step_start::command;

const INITTAB: &str = "etc/inittab";
/// Folder for the inittab as it was before its first change.
const ORIGINALS: &str = "etc/quorate/original/etc";
const DISABLED: &[u8] = b"# Quorate has no such terminal: ";

/// The start of a container in two steps, between which its console is released.
#[derive(Serialize, Deserialize)]
pub(super) struct GettyPlan {
    pub pid_file: PathBuf,
    pub create: Vec<OsString>,
    pub start: Vec<OsString>,
}

impl GettyPlan {
    /// Creates the container, and replaces this process by the runtime that starts it.
    pub fn carry_out(&self) -> Result<!> {
        let status = command(&self.create)?.status().context("run the runtime")?;
        if !status.success() {
            // The runtime has logged the reason.
            std::process::exit(status.code().unwrap_or(1));
        }
        self.release_console();
        Err(command(&self.start)?.exec()).context("run the runtime")
    }

    /// Releases the console of a container that is created and not yet started. It boots even if that fails.
    pub fn release_console(&self) {
        if let Err(error) = fs::read_to_string(&self.pid_file).and_then(|pid| release_terminal(pid.trim())) {
            guard::say!("quorate-agent: release the console for logins: {error}");
        }
    }
}

/// Lets a new session take the terminal of `pid` and end. The terminal then belongs to no session.
fn release_terminal(pid: &str) -> io::Result<()> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(format!("/proc/{pid}/fd/0"), flags, Mode::empty())?;
    let mut session = Command::new("/");
    // SAFETY: the child makes only system calls, on a descriptor that it owns, and ends before it executes anything.
    unsafe {
        session.pre_exec(move || {
            rustix::process::setsid()?;
            // The argument 1 takes the terminal even from another session.
            if libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 1_usize) != 0 {
                return Err(io::Error::last_os_error());
            }
            libc::_exit(0)
        });
    }
    session.status().map(drop)
}

/// Whether the system at `root` starts a getty on its console.
pub(super) fn is_on_console(root: &Path) -> bool {
    let inittab = read_whole(root, INITTAB).unwrap_or_default();
    inittab.split(|byte| *byte == b'\n').any(|line| terminal_of(line) == Some("console"))
}

/// Turns the gettys on tty1 and its like into comments. busybox would restart them every second, and log each failure.
pub(super) fn disable_on_virtual_terminals(root: &Path) -> io::Result<()> {
    let original = read_whole(root, INITTAB)?;
    let is_virtual = |name: &str| name.strip_prefix("tty").is_some_and(|number| number.parse::<u8>().is_ok());
    let mut inittab = Vec::new();
    for line in original.split_inclusive(|byte| *byte == b'\n') {
        if terminal_of(line).is_some_and(is_virtual) {
            inittab.extend(DISABLED);
        }
        inittab.extend(line);
    }
    if inittab == original {
        return Ok(());
    }
    if !has(root, &format!("{ORIGINALS}/inittab")) {
        make_folder(root, ORIGINALS)?;
        write_bytes(root, ORIGINALS, "inittab", 0o600, &original)?;
    }
    write_bytes(root, "etc", "inittab", 0o644, &inittab)
}

/// Returns the terminal of a line `terminal:levels:action:command` that starts a getty.
fn terminal_of(line: &[u8]) -> Option<&str> {
    let entry = std::str::from_utf8(line).ok()?.trim_start_matches('\u{feff}').split('#').next()?;
    let mut fields = entry.trim().splitn(4, ':').map(|field| field.trim_start_matches("/dev/"));
    let (input, mut words) = (fields.next()?, fields.nth(2)?.split_whitespace());
    words.find(|word| word.ends_with("getty"))?;
    let mut arguments = words.map(|word| word.trim_start_matches("/dev/"));
    // A getty without a terminal among its arguments uses its input, which is the console by default.
    let argument = arguments.find(|word| *word == "console" || word.starts_with("tty"));
    Some(argument.unwrap_or(if input.is_empty() { "console" } else { input }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_terminal_of_a_getty_is_its_argument_or_its_input() {
        for (line, terminal) in [
            ("::respawn:/sbin/getty 38400 console", Some("console")),
            ("\u{feff}console::respawn:/bin/busybox getty -L 0 - vt100\r\n", Some("console")),
            ("::respawn:/sbin/agetty - 9600 # not tty1", Some("console")),
            ("::askfirst:/sbin/getty /dev/tty2 38400", Some("tty2")),
            (" #::respawn:/sbin/getty 38400 console", None),
            ("::respawn:-/bin/sh", None),
        ] {
            assert_eq!(terminal_of(line.as_bytes()), terminal, "{line}");
        }
    }

    #[test]
    fn only_gettys_on_virtual_terminals_are_disabled_and_the_original_is_kept() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let root = folder.path();
        disable_on_virtual_terminals(root).expect("a system needs no inittab");
        assert!(!is_on_console(root));
        fs::create_dir(root.join("etc")).expect("a folder");
        let (kept, tty) = (&b"# \xff\n::respawn:/sbin/getty 0 console\n"[..], b"tty1::respawn:/sbin/getty 0 tty1\r\n");
        fs::write(root.join(INITTAB), [kept, tty].concat()).expect("a file");
        for _ in 0..2 {
            disable_on_virtual_terminals(root).expect("it is writable");
            assert_eq!(fs::read(root.join(INITTAB)).expect("a file"), [kept, DISABLED, tty].concat());
            assert_eq!(fs::read(root.join(ORIGINALS).join("inittab")).expect("a file"), [kept, tty].concat());
        }
        assert!(is_on_console(root));
    }
}
