//! Self-test: proves on this machine what the guard relies on.
//! In: a slot, if there is one. Out: one line per finding. The guard runs it before it replaces itself by a new
//! binary, so that a binary that does not know the slot's layout never takes over.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pipe::PipeFlags;
use rustix::process::{Pid, Signal, WaitOptions};

use crate::cgroup::{self, Branch, Hierarchy};
use crate::init::namespace;
use crate::slot::Slot;
use crate::sys::{self, Fork};

/// Answers of the test's child process when its set-up worked. Anything else is an error.
const YES: &str = "yes";
const NO: &str = "no";

/// Prints what works. Fails at the first thing that the guard cannot do without.
pub fn run(slot: Option<&Path>) -> Result<(), String> {
    if let Some(path) = slot {
        Slot::open(path).map_err(|error| error.to_string())?;
        println!("slot layout: known");
    }
    let before = sys::boottime_ns();
    if before == 0 || sys::boottime_ns() < before {
        return Err("the boot time clock does not run".to_owned());
    }
    println!("boot time clock: runs");
    match namespaces(false) {
        Ok(_) => println!("pid namespace: yes"),
        Err(error) => match namespaces(true) {
            Ok(_) => println!("pid namespace: by user namespace ({error})"),
            Err(by_user) => println!("pid namespace: no ({error}; by user namespace: {by_user}); fencing class F0"),
        },
    }
    match Hierarchy::find() {
        None => println!("cgroup.kill: no (cgroup2 is not mounted)"),
        Some(hierarchy) => {
            let place = std::env::temp_dir().join(format!("self-test-{}", std::process::id()));
            let outcome = cgroup::default_root(&hierarchy, &place).and_then(|root| {
                let outcome = cgroup_kill(&root);
                cgroup::remove_empty(&root);
                outcome
            });
            match outcome {
                Ok(()) => println!("cgroup.kill: yes"),
                Err(error) => println!("cgroup.kill: no ({error})"),
            }
        }
    }
    Ok(())
}

/// Makes a pid namespace and sets it up as inits do, then kills its first process. The error says which step is refused.
/// True if a /proc of its own could be mounted in it. The calling program must have one thread.
///
/// Creating the namespace proves little: with `kernel.apparmor_restrict_unprivileged_userns=1`, the default of Ubuntu since
/// 24.04, that succeeds, and everything inside is denied.
pub fn namespaces(by_user_namespace: bool) -> io::Result<bool> {
    let user = if by_user_namespace { sys::CLONE_NEWUSER } else { 0 };
    let (user_id, group_id) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    // SAFETY: called by programs with one thread.
    let fork = || unsafe { sys::fork_into(sys::CLONE_NEWPID | sys::CLONE_NEWNS | sys::CLONE_NEWIPC | user, None) };
    let set_up = || {
        if by_user_namespace {
            namespace::map_user(user_id, group_id)?;
        }
        namespace::own_mounts()
    };
    die_by_kill(fork, set_up, |pidfd| Ok(rustix::process::pidfd_send_signal(pidfd, Signal::KILL)?))
}

/// Starts a child in a cgroup, kills it by that group, and waits until it is dead.
pub fn cgroup_kill(root: &Path) -> io::Result<()> {
    let folder = root.join("probe");
    cgroup::remove_empty(&folder);
    std::fs::create_dir_all(&folder)?;
    let outcome = Branch::open(&folder).and_then(|branch| {
        // SAFETY: called by programs with one thread.
        die_by_kill(
            || unsafe { sys::fork_into(0, Some(branch.folder.as_fd())) },
            || Ok(true),
            |_| {
                branch.kill();
                Ok(())
            },
        )
        .map(drop)
    });
    cgroup::remove_empty(&folder);
    outcome
}

/// Forks, has the child run `set_up`, waits for its outcome, kills the child and waits until it is dead.
fn die_by_kill(
    fork: impl FnOnce() -> io::Result<Fork>,
    set_up: impl FnOnce() -> Result<bool, String>,
    kill: impl FnOnce(&OwnedFd) -> io::Result<()>,
) -> io::Result<bool> {
    let (reader, writer) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
    match fork()? {
        Fork::Child => {
            let outcome = match set_up() {
                Ok(true) => YES.to_owned(),
                Ok(false) => NO.to_owned(),
                Err(error) => error,
            };
            let _ = rustix::io::write(&writer, outcome.as_bytes());
            sleep_for_ever()
        }
        Fork::Parent { pid, pidfd } => {
            drop(writer);
            let mut outcome = [0u8; 256];
            let length = rustix::io::read(&reader, &mut outcome)?;
            kill(&pidfd)?;
            wait_for_death(pid, &pidfd)?;
            match &*String::from_utf8_lossy(&outcome[..length]) {
                YES => Ok(true),
                NO => Ok(false),
                "" => Err(io::Error::other("the first process was killed at its start")),
                error => Err(io::Error::other(error)),
            }
        }
    }
}

/// Sleeps until this process is killed, at the latest together with its parent.
pub(crate) fn sleep_for_ever() -> ! {
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    loop {
        let _ = poll(&mut [], None);
    }
}

fn wait_for_death(pid: i32, pidfd: &impl AsFd) -> io::Result<()> {
    let mut set = [PollFd::new(pidfd, PollFlags::IN)];
    if poll(&mut set, Some(&Timespec { tv_sec: 2, tv_nsec: 0 }))? == 0 {
        return Err(io::Error::new(io::ErrorKind::TimedOut, "a killed child did not die"));
    }
    rustix::process::waitpid(Pid::from_raw(pid), WaitOptions::empty())?;
    Ok(())
}
