//! Runs containers as plain processes in pid, mount, ipc and uts namespaces of their own, without a root file system
//! and without limits. Used where no OCI runtime works. That a container never runs twice holds here too, because it
//! rests on the namespace above.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use guard::starter::{Action, Mode, Start};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::{Runtime, StartSpec};
use crate::host::error::DriverError;
use crate::host::exec::{Inside, Program, ScratchDir, Size, Streams};
use crate::host::starters::{PATH, SIGTERM, Starters, label_of, leaf_of};
use crate::host::workload::{Exited, Found, Workload};

/// Time from the order to the program's first instruction.
const BEGIN: Duration = Duration::from_secs(10);
const NAME: &str = "process";
const RUN_INSIDE: &str = "run a program inside";

pub struct ProcessRuntime {
    starters: Arc<Starters>,
}

impl ProcessRuntime {
    pub fn new(starters: Arc<Starters>) -> ProcessRuntime {
        ProcessRuntime { starters }
    }
}

impl Runtime for ProcessRuntime {
    fn name(&self) -> &'static str {
        NAME
    }

    fn start(&self, spec: &StartSpec) -> Result<(), DriverError> {
        let workload = spec.workload;
        self.starters.make_way(&workload)?;
        let failed = |source| DriverError::starter("start", workload)(source);
        let start = Start {
            label: label_of(&workload, NAME, &spec.name),
            mode: Mode::Workload,
            action: Action::Exec {
                argv: spec.command.iter().map(Into::into).collect(),
                env: spec.env.iter().map(|(name, value)| (name.into(), value.into())).collect(),
                cwd: spec.volume.folder().to_owned(),
                log: Some(spec.volume.prepare_log()?),
                isolate: Some(spec.hostname.clone()),
            },
            leaf: Some(leaf_of(&workload)),
        };
        let id = self.starters.client(&workload).and_then(|mut client| client.start(start, BEGIN)).map_err(failed)?;
        self.starters.started(&workload, NAME, id);
        Ok(())
    }

    fn stop(&self, workload: &Workload, grace: Duration) -> Result<(), DriverError> {
        self.starters.end(workload, SIGTERM, grace)
    }

    fn run_inside(&self, workload: &Workload, program: &Program) -> Result<Inside, DriverError> {
        let refused =
            |reason: &str| DriverError::Runtime { operation: RUN_INSIDE, workload: *workload, reason: reason.into() };
        let failed = |source| DriverError::starter(RUN_INSIDE, *workload)(source);
        if program.user.is_some() {
            return Err(refused("runtime process cannot run a program as another user"));
        }
        let task = self.starters.task_of(workload).map_err(failed)?.ok_or(refused("it does not run"))?;
        let scratch = ScratchDir::for_program(self.starters.run_dir(), program)?;
        let mut env = vec![("PATH".to_owned(), PATH.to_owned())];
        env.extend(program.env.iter().cloned());
        let join = |streams| {
            let action = Action::Join {
                argv: program.command.iter().map(Into::into).collect(),
                env: env.iter().map(|(name, value)| (name.into(), value.into())).collect(),
                cwd: program.working_dir.as_deref().unwrap_or("/").into(),
                streams,
                task: Some(task.id),
            };
            self.starters.join(workload, &scratch, action, Some(leaf_of(workload))).map_err(failed)
        };
        match program.terminal {
            None => {
                let pipes = scratch.pipes()?;
                let guest = join(pipes.paths.clone())?;
                Ok(Inside { streams: pipes.streams, guest })
            }
            Some(size) => {
                let (master, path) = terminal(size).map_err(DriverError::io("create terminal", "/dev/ptmx"))?;
                let guest = join([path.clone(), path.clone(), path])?;
                Ok(Inside { streams: Streams::Terminal(master), guest })
            }
        }
    }

    fn netns(&self, _workload: &Workload) -> Option<PathBuf> {
        None
    }

    fn found(&self) -> Result<Vec<Found>, DriverError> {
        self.starters.found(NAME)
    }

    fn watch(&self, exits: Sender<Exited>) {
        self.starters.watch(NAME, exits);
    }
}

/// Opens a terminal on this node. Returns our side, which does not block, and the path of the other.
fn terminal(size: Size) -> std::io::Result<(OwnedFd, PathBuf)> {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    size.apply(&master)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    let path = PathBuf::from(OsString::from_vec(ptsname(&master, Vec::new())?.into_bytes()));
    Ok((master, path))
}
