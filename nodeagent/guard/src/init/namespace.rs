//! Sets up the namespace of one policy: mounts of its own, /proc, and an end together with the guard.
//! In: what the guard gives at birth. Out: the failed step in words. A namespace that is only half set up is never
//! used.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::process::Signal;

use super::{Birth, is_readable};
use crate::Policy;

/// Hides the cgroup2 mount from runtimes that refuse a host with both versions. A mount from a more privileged
/// namespace is locked and can only be covered. Where neither is allowed, the probe reports which runtime refuses.
fn hide(mount: &Path) {
    if rustix::mount::unmount(mount, UnmountFlags::DETACH).is_err() {
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        let _ = rustix::mount::mount("none", mount, "tmpfs", flags, None);
    }
}

pub(super) fn set_up(birth: &Birth) -> Result<(), String> {
    if birth.greeting.user_namespace {
        map_user(birth.user_id, birth.group_id)?;
    }
    if birth.greeting.pid_namespace {
        own_mounts()?;
        if let Some(mount) = &birth.hide {
            hide(mount);
        }
    }
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    let _ = rustix::thread::set_name(match birth.greeting.policy {
        Policy::Stop => c"quorate-stop",
        Policy::Keep => c"quorate-keep",
        Policy::Pause => c"quorate-pause",
    });
    // A process that outlives the guard must not keep the guard's terminal or pipes open.
    let log =
        fs::File::options().append(true).create(true).open(&birth.log).map_err(|error| format!("open log: {error}"))?;
    let null = fs::File::open("/dev/null").map_err(|error| format!("open /dev/null: {error}"))?;
    rustix::stdio::dup2_stdin(&null).map_err(step("redirect stdin"))?;
    rustix::stdio::dup2_stdout(&log).map_err(step("redirect stdout"))?;
    rustix::stdio::dup2_stderr(&log).map_err(step("redirect stderr"))?;
    let _ = rustix::process::setsid();
    if !birth.greeting.pid_namespace {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid())).map_err(step("adopt orphans"))?;
    }
    if birth.greeting.policy != Policy::Keep {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(step("tie to the guard"))?;
        // If the guard died before the line above, no signal will come.
        if is_readable(birth.guard.as_fd()) {
            return Err("the guard is gone".to_owned());
        }
    }
    Ok(())
}

/// Names the step that failed.
fn step(name: &'static str) -> impl FnOnce(rustix::io::Errno) -> String {
    move |error| format!("{name}: {}", io::Error::from(error))
}

/// Makes this process root in its new user namespace. Outside it stays the unprivileged user with these ids.
pub(crate) fn map_user(user_id: u32, group_id: u32) -> Result<(), String> {
    fs::write("/proc/self/setgroups", "deny")
        .and_then(|()| fs::write("/proc/self/uid_map", format!("0 {user_id} 1")))
        .and_then(|()| fs::write("/proc/self/gid_map", format!("0 {group_id} 1")))
        .map_err(|error| format!("map user: {error}"))
}

/// Gives the new mount namespace of this process mounts that nobody outside sees, and a /proc. True if that /proc shows the
/// new pid namespace.
pub(crate) fn own_mounts() -> Result<bool, String> {
    // Mounts made outside come in, mounts made in here stay in here and end with the namespace.
    rustix::mount::mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .map_err(step("make mounts private"))?;
    // Isolated tasks get copies of these mounts. Unmounting here must unmount the copies too: a file system is closed only
    // with its last mount.
    rustix::mount::mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)
        .map_err(step("share mounts with child processes"))?;
    mount_proc().map_err(step("mount /proc"))
}

/// False where the kernel refuses: inside a container whose /proc is partly masked it allows no unmasked one. The namespace
/// holds without; only `ps` in it shows other numbers.
pub(super) fn mount_proc() -> rustix::io::Result<bool> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    match rustix::mount::mount("proc", "/proc", "proc", flags, None) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::PERM) => Ok(false),
        Err(error) => Err(error),
    }
}
