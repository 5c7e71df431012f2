//! The steps of a new process between its fork and its exec.
//! In: a start. Out: nothing on success; the reason of a failure goes into a pipe that success closes.

use std::ffi::{CString, c_int};
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::process::{Signal, WaitOptions};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::namespace::mount_proc;
use crate::sys::{self, Fork};
use crate::wire::{Action, Mode, Start};

/// Everything that a child gets at its birth.
pub(super) struct Birth {
    /// Takes the reason why it could not begin. Closed by success.
    pub failure: OwnedFd,
    /// True in new namespaces.
    pub isolated: bool,
    /// The first process of the workload that it joins.
    pub joined_task: Option<OwnedFd>,
}

/// Carries out the action in the child, or reports why it cannot.
pub(super) fn begin(start: Start, birth: Birth, in_namespace: bool) -> ! {
    let Birth { failure, isolated, joined_task } = birth;
    let workload = start.mode == Mode::Workload;
    // The runtime creates folders in the container's root file system. Their modes must not depend on how the agent was started.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let outcome = match start.action {
        Action::Exec { argv, env, cwd, log, isolate } => {
            if workload && !in_namespace {
                // Without a pid namespace this is the best there is: the first process ends with the starter.
                let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
            }
            match isolate.filter(|_| isolated).map_or(Ok(Side::Workload), |hostname| isolate_here(&hostname)) {
                Err(error) => Err(error),
                Ok(Side::Init { workload }) => {
                    // The pipe ends with the workload's exec. This copy would keep it open.
                    drop(failure);
                    be_init_of(workload)
                }
                Ok(Side::Workload) => {
                    let _ = rustix::process::setsid();
                    if workload {
                        let _ = rustix::thread::set_no_new_privs(true);
                    }
                    Err(exec(&argv, &env, &cwd, log.as_deref()))
                }
            }
        }
        Action::Join { argv, env, cwd, streams, task } => {
            let joined = match (task, start.mode.pid_file()) {
                (Some(_), Some(pid_file)) => join(joined_task, pid_file, in_namespace),
                _ => Ok(()),
            };
            joined.and_then(|()| {
                let _ = rustix::process::setsid();
                Err(exec_beside(&argv, &env, &cwd, &streams))
            })
        }
        Action::Mount { kind, source, target, options, bind } => mount(&kind, &source, &target, &options, bind),
        Action::Unmount { target } => rustix::mount::unmount(&target, UnmountFlags::DETACH)
            .map_err(|error| format!("unmount {}: {}", target.display(), io::Error::from(error))),
    };
    if let Err(reason) = &outcome {
        let _ = rustix::io::write(&failure, reason.as_bytes());
    }
    std::process::exit(if outcome.is_ok() { 0 } else { 127 });
}

/// Replaces this process. Returns only the reason why it could not.
fn exec(
    argv: &[std::ffi::OsString],
    env: &[(std::ffi::OsString, std::ffi::OsString)],
    cwd: &Path,
    log: Option<&Path>,
) -> String {
    let output = || -> io::Result<Stdio> {
        match log {
            Some(path) => Ok(crate::nfs::append(path)?.into()),
            None => Ok(Stdio::null()),
        }
    };
    let (stdout, stderr) = match (output(), output()) {
        (Ok(stdout), Ok(stderr)) => (stdout, stderr),
        (Err(error), _) | (_, Err(error)) => {
            return format!("open log {}: {error}", log.unwrap_or(Path::new("/dev/null")).display());
        }
    };
    let error = Command::new(&argv[0])
        .args(&argv[1..])
        .env_clear()
        .envs(env.iter().map(|(name, value)| (name, value)))
        .current_dir(cwd)
        .stdin(Stdio::null())
        .stdout(stdout)
        .stderr(stderr)
        .exec();
    format!("execute {} in {}: {error}", argv[0].display(), cwd.display())
}

/// Continues as a process in the namespaces behind `joined_task`, with the starter as its parent. A parent outside could be
/// stopped and hold up the end of the namespace. The new pid is written to `pid_file`.
fn join(joined_task: Option<OwnedFd>, pid_file: &Path, in_namespace: bool) -> Result<(), String> {
    let failed = |step: &str, error: io::Error| format!("{step}: {error}");
    let mut file = fs::File::create(pid_file).map_err(|error| failed("create pid file", error))?;
    if let Some(joined_task) = joined_task {
        let all = ThreadNameSpaceType::PROCESS_ID
            | ThreadNameSpaceType::MOUNT
            | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
            | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME;
        move_into_thread_name_spaces(joined_task.as_fd(), all)
            .map_err(|error| failed("enter the container", error.into()))?;
    }
    // SAFETY: forked from a process with one thread, so this one has one as well.
    match unsafe { sys::fork_into(sys::CLONE_PARENT, None) }.map_err(|error| failed("fork", error))? {
        Fork::Parent { pid, .. } => match file.write_all(pid.to_string().as_bytes()) {
            Ok(()) => std::process::exit(0),
            Err(error) => {
                let _ = sys::send_signal(pid, Signal::KILL.as_raw());
                Err(failed("write pid file", error))
            }
        },
        Fork::Child => {
            if !in_namespace {
                let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
            }
            let _ = rustix::thread::set_no_new_privs(true);
            Ok(())
        }
    }
}

/// Like [`exec`], with streams that exist already.
fn exec_beside(
    argv: &[std::ffi::OsString],
    env: &[(std::ffi::OsString, std::ffi::OsString)],
    cwd: &Path,
    streams: &[PathBuf; 3],
) -> String {
    let [input, output, errors] = streams;
    let open = |path: &PathBuf, options: &mut fs::OpenOptions| {
        options.open(path).map_err(|error| format!("open {}: {error}", path.display()))
    };
    let opened = || -> Result<[fs::File; 3], String> {
        if input == output {
            // A terminal becomes that of the session when it is first opened, and is read and written through each
            // stream.
            let terminal = open(input, fs::File::options().read(true).write(true))?;
            let again = || terminal.try_clone().map_err(|error| format!("share the terminal: {error}"));
            return Ok([again()?, again()?, terminal]);
        }
        let writing = || fs::File::options().write(true).clone();
        Ok([open(input, fs::File::options().read(true))?, open(output, &mut writing())?, open(errors, &mut writing())?])
    };
    let [stdin, stdout, stderr] = match opened() {
        Ok(streams) => streams,
        Err(reason) => return reason,
    };
    let error = Command::new(&argv[0])
        .args(&argv[1..])
        .env_clear()
        .envs(env.iter().map(|(name, value)| (name, value)))
        .current_dir(cwd)
        .stdin(stdin)
        .stdout(stdout)
        .stderr(stderr)
        .exec();
    format!("execute {} in {}: {error}", argv[0].display(), cwd.display())
}

fn mount(kind: &str, source: &Path, target: &Path, options: &str, bind: bool) -> Result<(), String> {
    let outcome = if bind {
        rustix::mount::mount_bind_recursive(source, target).and_then(|()| match options {
            "ro" => rustix::mount::mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, c""),
            _ => Ok(()),
        })
    } else {
        let options = CString::new(options).map_err(|_| "mount options hold a zero byte".to_owned())?;
        rustix::mount::mount(source, target, kind, MountFlags::empty(), options.as_c_str())
    };
    outcome.map_err(|error| format!("mount {kind} on {}: {}", target.display(), io::Error::from(error)))
}

/// The process to which pid 1 of a workload passes signals on; 0 before there is one.
static WORKLOAD: AtomicI32 = AtomicI32::new(0);

extern "C" fn pass_on(signal: c_int) {
    let workload = WORKLOAD.load(Ordering::Acquire);
    if workload > 0 {
        let _ = sys::send_signal(workload, signal);
    }
}

enum Side {
    /// Pid 1 of the new namespace.
    Init {
        workload: i32,
    },
    Workload,
}

/// Splits into two in new namespaces: this process stays as their pid 1, because a program that is pid 1 itself would
/// ignore SIGTERM, and its child becomes the workload. Returns in both.
fn isolate_here(hostname: &str) -> Result<Side, String> {
    let step = |name: &'static str| move |error: rustix::io::Errno| format!("{name}: {}", io::Error::from(error));
    rustix::mount::mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .map_err(step("make mounts private"))?;
    mount_proc().map_err(step("mount /proc"))?;
    rustix::system::sethostname(hostname.as_bytes()).map_err(step("set host name"))?;
    for signal in [sys::SIGTERM, sys::SIGINT, sys::SIGHUP, sys::SIGQUIT, sys::SIGUSR1, sys::SIGUSR2] {
        sys::on_signal(signal, pass_on as *const () as usize);
    }
    // SAFETY: forked from a process with one thread, so this one has one as well.
    match unsafe { sys::fork_into(0, None) }.map_err(|error| format!("fork: {error}"))? {
        Fork::Child => Ok(Side::Workload),
        Fork::Parent { pid, .. } => Ok(Side::Init { workload: pid }),
    }
}

/// Reaps until the workload ends. Then it exits with the workload's code, and everything else in the namespace ends.
fn be_init_of(workload: i32) -> ! {
    WORKLOAD.store(workload, Ordering::Release);
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid.as_raw_nonzero().get() == workload => {
                std::process::exit(sys::exit_code(status));
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(_) => std::process::exit(255),
        }
    }
}
