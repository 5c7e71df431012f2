//! A runtime in memory, for tests: processes are numbers, and nothing takes time unless asked to. Clones share their
//! containers, like two agents one after another.
//! The first word of a command says how it behaves: `exit N` ends at once with N, `deaf` ignores SIGTERM, `broken`
//! cannot be started, anything else runs until it is stopped.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;

use super::{Runtime, StartSpec};
use crate::host::error::DriverError;
use crate::host::exec::{Guest, Inside, Program, Streams};
use crate::host::workload::{Exited, Found, Workload};

#[derive(Clone, Default)]
pub struct FakeRuntime {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    containers: BTreeMap<Workload, Container>,
    watchers: Vec<Sender<Exited>>,
    started: u64,
}

struct Container {
    since_ns: u64,
    deaf: bool,
    code: Option<i32>,
}

impl FakeRuntime {
    /// Ends a workload as if it had ended by itself.
    pub fn exit(&self, workload: &Workload, code: i32) {
        self.lock().exit(workload, code);
    }

    /// Ends every workload, like the kernel when the guard is killed.
    pub fn kill_all(&self) {
        let mut shared = self.lock();
        let living: Vec<Workload> =
            shared.containers.iter().filter(|(_, found)| found.code.is_none()).map(|(key, _)| *key).collect();
        living.iter().for_each(|workload| shared.exit(workload, 137));
        shared.containers.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no thread panics while it holds the containers")
    }
}

impl Shared {
    fn exit(&mut self, workload: &Workload, code: i32) {
        if let Some(container) = self.containers.get_mut(workload).filter(|found| found.code.is_none()) {
            container.code = Some(code);
            self.watchers.retain(|exits| exits.send(Exited { workload: *workload, code }).is_ok());
        }
    }
}

impl Runtime for FakeRuntime {
    fn name(&self) -> &'static str {
        "fake"
    }

    fn start(&self, spec: &StartSpec) -> Result<(), DriverError> {
        let mut shared = self.lock();
        let workload = spec.workload;
        let living = |(key, found): (&Workload, &Container)| {
            (key.container == workload.container && found.code.is_none()).then_some(*key)
        };
        if let Some(living) = shared.containers.iter().find_map(living) {
            return Err(DriverError::StillLives { workload, living });
        }
        shared.containers.retain(|key, _| key.container != workload.container);
        let words: Vec<&str> = spec.command.iter().flat_map(|word| word.split(' ')).collect();
        if words.first() == Some(&"broken") {
            let reason = "broken, as ordered".to_owned();
            return Err(DriverError::Runtime { operation: "start", workload, reason });
        }
        shared.started += 1;
        let container = Container { since_ns: shared.started, deaf: words.first() == Some(&"deaf"), code: None };
        shared.containers.insert(workload, container);
        if let ["exit", code] = words[..] {
            shared.exit(&workload, code.parse().unwrap_or(255));
        }
        Ok(())
    }

    fn stop(&self, workload: &Workload, _grace: Duration) -> Result<(), DriverError> {
        let mut shared = self.lock();
        let deaf = shared.containers.get(workload).is_some_and(|found| found.deaf);
        shared.exit(workload, if deaf { 137 } else { 143 });
        shared.containers.remove(workload);
        Ok(())
    }

    /// `sh -c "exit N"` ends with N, `cat` returns its input, anything else prints its own command.
    fn run_inside(&self, workload: &Workload, program: &Program) -> Result<Inside, DriverError> {
        let refused =
            |reason: &str| DriverError::Runtime { operation: "run inside", workload: *workload, reason: reason.into() };
        if self.lock().containers.get(workload).is_none_or(|found| found.code.is_some()) {
            return Err(refused("it does not run"));
        }
        let pipe = || std::io::pipe().map_err(DriverError::io("create pipe", ""));
        let ((mut given, input), (output, mut say), (errors, _)) = (pipe()?, pipe()?, pipe()?);
        let (code, ended) = oneshot::channel();
        let words = program.command.clone();
        std::thread::spawn(move || {
            let status = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["sh", _, script] => script.trim_start_matches("exit ").parse().unwrap_or(255),
                ["cat"] => i32::from(std::io::copy(&mut given, &mut say).is_err()),
                _ => i32::from(say.write_all(words.join(" ").as_bytes()).is_err()),
            };
            drop(say);
            let _ = code.send(status);
        });
        let streams = [OwnedFd::from(input), output.into(), errors.into()];
        for stream in &streams {
            rustix::io::ioctl_fionbio(stream, true).map_err(|error| DriverError::io("open pipe", "")(error.into()))?;
        }
        let [input, output, errors] = streams;
        Ok(Inside {
            streams: Streams::Pipes { input, output, errors },
            guest: Guest { code: ended, end: Box::new(|| {}) },
        })
    }

    fn netns(&self, _workload: &Workload) -> Option<PathBuf> {
        None
    }

    fn found(&self) -> Result<Vec<Found>, DriverError> {
        let found = |(workload, container): (&Workload, &Container)| Found {
            workload: *workload,
            since_ns: container.since_ns,
            alive: container.code.is_none(),
        };
        Ok(self.lock().containers.iter().map(found).collect())
    }

    fn watch(&self, exits: Sender<Exited>) {
        let mut shared = self.lock();
        for (workload, container) in &shared.containers {
            if let Some(code) = container.code {
                let _ = exits.send(Exited { workload: *workload, code });
            }
        }
        shared.watchers.push(exits);
    }
}
