//! The namespaces of an incarnation: made when the agent asks for them, and adopted after a re-execution.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use rustix::process::{Pid, PidfdFlags, WaitOptions};

use super::{GuardedIncarnation, Init, Switch, lost};
use crate::init::{self, Birth, Groups};
use crate::record::Note;
use crate::slot::{NamespaceState, entry, facts};
use crate::sys::{self, Fork};
use crate::wire::Greeting;
use crate::{IncarnationState, Policy, cgroup, starter};

impl Switch {
    /// Makes the namespace that the agent asked for, and notices when its starter listens.
    pub(super) fn serve_namespace(&mut self, index: usize, at: usize, policy: Policy) {
        let which = policy as usize;
        let wanted = self.slot.read(at + entry::WANTED + which);
        let Some(guarded) = &mut self.incarnations[index] else { return };
        let incarnation = guarded.incarnation;
        // An adopted init of policy `keep` may be the child of a dead guard, so that `wait` never returns it.
        if policy == Policy::Keep
            && guarded.inits[which].take_if(|init| init.ready.is_none() && has_ended(init)).is_some()
        {
            lost(&self.slot, &self.log_pipe, at, incarnation, policy);
        }
        if let Some(init) = &mut guarded.inits[which] {
            let Some(ready) = &init.ready else { return };
            if rustix::io::read(ready, &mut [0u8; 1]) == Ok(1) {
                init.ready = None;
                self.slot.write(at + entry::NAMESPACE + which, NamespaceState::Ready as u64);
                self.log_pipe.note(Note::NamespaceReady { incarnation, policy: which as u64 });
            }
            return;
        }
        if wanted == self.slot.read(at + entry::SERVED + which) {
            return;
        }
        let Some(guarded) = self.incarnations[index].take() else { return };
        let born = self.bear(&guarded, policy);
        self.incarnations[index] = Some(guarded);
        self.slot.write(at + entry::SERVED + which, wanted);
        match born {
            Ok(init) => {
                self.slot.write(at + entry::NAMESPACE + which, NamespaceState::None as u64);
                self.slot.write(at + entry::INIT_TICKS + which, sys::start_ticks(init.pid).unwrap_or(0));
                self.slot.write(at + entry::INIT_PID + which, init.pid as u64);
                if let Some(guarded) = &mut self.incarnations[index] {
                    guarded.inits[which] = Some(init);
                }
            }
            Err(error) => {
                crate::say!("quorate-guard: ERROR namespace for {} workloads: {error}", policy.word());
                self.slot.write(at + entry::NAMESPACE + which, NamespaceState::Failed as u64);
            }
        }
    }

    /// Returns the init that an earlier guard made, or reports its loss. That guard may have ended at any step of
    /// [`Switch::serve_namespace`], and the agent asks again only after a loss.
    pub(super) fn inherit_namespace(&self, at: usize, state: &IncarnationState, policy: Policy) -> Option<Init> {
        let which = policy as usize;
        let init = adopt_init(state.init_pid[which], self.slot.read(at + entry::INIT_TICKS + which), policy);
        let was_being_made =
            state.namespace[which] == NamespaceState::None && self.slot.read(at + entry::SERVED + which) != 0;
        if init.is_some() {
            // The socket was bound before the fork, so a client can connect before the starter accepts.
            self.slot.write(at + entry::NAMESPACE + which, NamespaceState::Ready as u64);
        } else if was_being_made || state.init_pid[which] != 0 {
            lost(&self.slot, &self.log_pipe, at, state.incarnation, policy);
        }
        init
    }

    /// Forks the init of one policy of an incarnation. Never returns in the child.
    pub(super) fn bear(&mut self, guarded: &GuardedIncarnation, policy: Policy) -> io::Result<Init> {
        let branch = guarded.tree.as_ref().map(|tree| &tree.branch(policy).folder);
        let starters = match (&guarded.tree, policy) {
            // Stopping a `keep` workload in order needs its runtime, even after the latch.
            (Some(tree), Policy::Keep) => Some(cgroup::leaf(&tree.keep.folder, "helpers")?),
            (Some(tree), _) => Some(tree.starters().folder.try_clone()?),
            (None, _) => None,
        };
        let home = branch.map(|branch| cgroup::leaf(branch, "init")).transpose()?;
        let cgroup =
            guarded.tree.as_ref().and_then(|tree| self.hierarchy.as_ref()?.name_of(&tree.path.join(policy.word())));
        let groups = Groups { branch: branch.map(OwnedFd::try_clone).transpose()?, starters, root: None };
        self.fork_init(policy, guarded.incarnation, groups, home, cgroup)
    }

    /// Forks an init into the group `home`. `cgroup` is the name of the group of its workloads.
    pub(super) fn fork_init(
        &mut self,
        policy: Policy,
        incarnation: u64,
        groups: Groups,
        home: Option<OwnedFd>,
        cgroup: Option<String>,
    ) -> io::Result<Init> {
        let run_dir = &self.config.run_dir;
        let socket = starter::socket_path(run_dir, policy, incarnation);
        match fs::remove_file(&socket) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = starter::by_short_path(&socket, |path| UnixListener::bind(path))?;
        listener.set_nonblocking(true)?;
        let (ready, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
        rustix::fs::fcntl_setfl(&ready, OFlags::NONBLOCK)?;

        let has = |fact| self.facts & fact != 0;
        let hide = self.hierarchy.as_ref().filter(|found| found.hybrid && !has(facts::USER_NAMESPACE));
        let birth = Birth {
            greeting: Greeting {
                incarnation,
                policy,
                pid_namespace: has(facts::PID_NAMESPACE),
                user_namespace: has(facts::USER_NAMESPACE),
                cgroup,
                unified_hidden: hide.is_some() && has(facts::PID_NAMESPACE),
            },
            listener,
            ready: writer,
            guard: self.own_pidfd.try_clone()?,
            groups,
            hide: hide.map(|found| found.mount.clone()),
            log: run_dir.join(format!("starter-{}-{incarnation}.log", policy.word())),
            user_id: rustix::process::getuid().as_raw(),
            group_id: rustix::process::getgid().as_raw(),
        };
        // SAFETY: the guard has one thread.
        match unsafe { sys::fork_into(self.namespaces(), home.as_ref().map(AsFd::as_fd)) }? {
            Fork::Parent { pid, pidfd } => Ok(Init { pid, pidfd, ready: Some(ready) }),
            Fork::Child => {
                drop((ready, home));
                self.let_go();
                init::live(birth, &self.slot)
            }
        }
    }

    /// Flags for the namespaces of a new init.
    pub(super) fn namespaces(&self) -> u64 {
        let mut flags = 0;
        if self.facts & facts::PID_NAMESPACE != 0 {
            flags |= sys::CLONE_NEWPID | sys::CLONE_NEWNS | sys::CLONE_NEWIPC;
        }
        if self.facts & facts::USER_NAMESPACE != 0 {
            flags |= sys::CLONE_NEWUSER;
        }
        flags
    }
}

fn has_ended(init: &Init) -> bool {
    poll(&mut [PollFd::new(&init.pidfd, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
}

/// Finds an init that an earlier guard made, if it is still the same process. After a re-execution it is a child of
/// this one; one of policy `keep` may also be the child of a dead guard.
pub(super) fn adopt_init(number: i32, ticks: u64, policy: Policy) -> Option<Init> {
    let pid = Pid::from_raw(number)?;
    if sys::start_ticks(number)? != ticks {
        return None;
    }
    let ours = rustix::process::waitpid(Some(pid), WaitOptions::NOHANG);
    match (ours, policy) {
        (Ok(None), _) | (Err(_), Policy::Keep) => {}
        // It is not our child: its guard died, and the kernel is ending it.
        (Err(_), Policy::Stop | Policy::Pause) | (Ok(Some(_)), _) => return None,
    }
    let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok()?;
    Some(Init { pid: number, pidfd, ready: None })
}
