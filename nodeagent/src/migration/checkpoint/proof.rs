//! Finds out whether CRIU works on this machine: saves and resumes a throw-away process with two threads and an open TCP
//! connection. `criu check` would not do; it passes on kernels where every socket is refused.
//! `quorate-agent prove-criu` calls itself twice: into new namespaces, which end with it, and as that process.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::Signal;
use rustix::thread::UnshareFlags;

use super::criu::{self, Criu, Options};
use crate::host::programs;
use crate::network::pause;

/// First version that can do without firewall rules. From there on the proof decides.
const VERSION_MIN: [u32; 2] = [3, 19];
/// First version that works on Linux 6.16 and later, and that restores a daemon which has forked twice.
const VERSION_MENDED: [u32; 2] = [4, 2];
/// CRIU packs the files of /run, /dev and /tmp with these.
const TOOLS: [&str; 2] = ["tar", "gzip"];
/// In a network namespace of its own, so it is free.
const ADDRESS: &str = "127.0.0.1:7442";
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// Takes the image, in the mounts of the proof alone.
const ROOM: &str = "/dev/shm";

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Part {
    Outside,
    Inside,
    Subject,
}

/// Returns the program `criu`.
pub fn program() -> Option<PathBuf> {
    programs::find("criu")
}

/// Reason why CRIU is not tried.
#[derive(Debug, thiserror::Error)]
pub enum NoCriu {
    #[error("criu {0} is too old; install version {major}.{minor} or later", major = VERSION_MIN[0], minor = VERSION_MIN[1])]
    TooOld(String),
    #[error("criu needs {0}, which is not installed")]
    ToolMissing(&'static str),
    #[error("the agent does not run as root")]
    NotRoot,
}

/// Errs with the reason why this version of CRIU is not tried.
pub fn admits(version: &str) -> Result<(), NoCriu> {
    if is_too_old(version) {
        return Err(NoCriu::TooOld(version.to_owned()));
    }
    match TOOLS.into_iter().find(|tool| programs::find(tool).is_none()) {
        Some(tool) => Err(NoCriu::ToolMissing(tool)),
        None if rustix::process::geteuid().is_root() => Ok(()),
        None => Err(NoCriu::NotRoot),
    }
}

fn is_too_old(version: &str) -> bool {
    numbers(version) < VERSION_MIN
}

fn numbers(version: &str) -> [u32; 2] {
    let mut numbers = version.split(|it: char| !it.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    [(); 2].map(|()| numbers.next().unwrap_or(0))
}

/// Returns the version from the output of `criu --version`.
pub fn version_in(output: &str) -> &str {
    output.lines().find_map(|line| line.strip_prefix("Version:")).unwrap_or_default().trim()
}

/// Whether this node's CRIU restores a process whose leader has ended; see `sessions`.
pub(super) fn restores_stand_ins() -> bool {
    let output = program().and_then(|criu| Command::new(criu).arg("--version").stdin(Stdio::null()).output().ok());
    output.is_some_and(|output| numbers(version_in(&String::from_utf8_lossy(&output.stdout))) >= VERSION_MENDED)
}

/// Whether this version fails on this kernel for a known reason: it asks every socket for an option that only Unix
/// sockets still have.
pub fn is_older_than_kernel(version: &str) -> bool {
    let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None);
    numbers(version) < VERSION_MENDED && socket.is_ok_and(|it| sockopt::socket_passcred(it) == Err(Errno::OPNOTSUPP))
}

/// Returns the command that makes the proof. Its last line of errors is the reason of a failure.
pub fn command(part: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.args(["prove-criu", part]).stdin(Stdio::null());
    command
}

pub fn run(part: Part) -> anyhow::Result<()> {
    match part {
        Part::Outside => {
            let all = UnshareFlags::NEWPID | UnshareFlags::NEWNET | UnshareFlags::NEWNS;
            // SAFETY: this process has one thread.
            unsafe { rustix::thread::unshare_unsafe(all) }.context("create namespaces")?;
            std::process::exit(command("inside").status()?.code().unwrap_or(1))
        }
        Part::Inside => prove(),
        Part::Subject => {
            close_inherited();
            let stream = TcpStream::connect(ADDRESS)?;
            let echo = std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
            echo.join().map_or_else(|_| bail!("the echo has failed"), |echoed| Ok(echoed.map(drop)?))
        }
    }
}

fn prove() -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    let program = program().context("criu is not installed")?;
    rustix::mount::mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    rustix::mount::mount("proc", "/proc", "proc", MountFlags::empty(), None).context("mount /proc")?;
    rustix::mount::mount("tmpfs", ROOM, "tmpfs", MountFlags::empty(), None)
        .context("mount a directory for the image")?;
    pause::switch_loopback_on()?;
    let listener = TcpListener::bind(ADDRESS)?;
    // By its path: /proc/self/exe would lead to a mount of another namespace, which CRIU refuses.
    let mut subject = Command::new(std::env::current_exe()?);
    subject.args(["prove-criu", "subject"]).current_dir("/");
    subject.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: one system call.
    let mut subject = unsafe { subject.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) }.spawn()?;
    let (mut stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
    let mut echoes = |byte: u8| -> anyhow::Result<()> {
        let mut answer = [0];
        stream.write_all(&[byte]).and_then(|()| stream.read_exact(&mut answer))?;
        // An acknowledgement that comes while the other end is gone would be answered by a reset.
        rustix::net::sockopt::set_tcp_quickack(&stream, true)?;
        ensure!(answer == [byte], "the answer is wrong");
        Ok(())
    };
    echoes(1)?;
    let usual = Options::usual(criu::CGROUPS_IGNORED);
    let options = Options { pid: Some(subject.id().cast_signed()), ..usual.clone() };
    Criu::start(&program, options)?.dump(Path::new(ROOM)).context("a test process could not be saved")?;
    subject.wait()?;
    Criu::start(&program, usual)?
        .restore(Path::new(ROOM), |_, _| Ok(()))
        .context("a test process could not be resumed")?;
    echoes(2).context("a test process lost its connection")
}

/// Closes files that the agent has inherited from whoever started it. CRIU would refuse them.
fn close_inherited() {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> = open.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|fd| *fd > 2 && Path::new(&format!("/proc/self/fd/{fd}")).is_symlink()) {
        // SAFETY: it is open, and this process has opened nothing yet.
        unsafe { rustix::io::close(fd) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_from_3_19_on_are_tried() {
        assert_eq!(
            ["", "3.9", "3.18.1", "3.19", "4", "4.1.1"].map(is_too_old),
            [true, true, true, false, false, false]
        );
    }
}
