//! Carries out the steps with shared disks, on one thread for each disk of each running container.
//! In: `DiskStep`s, in order. Out: `Input::Disk`. The thread also waits for the boot of the container, runs its programs
//! `up` and `down`, and listens to its requests. It ends when the container is ordered to stop.
//! Absent: whether a disk may be mounted (`decide`), and how (`storage::disks`).

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use cluster::DiskId;
use cluster::agent::{MountOrder, Source, WantedDisk};
use decide::{DiskHappened, DiskStep, Happened, Input};
use proto::program_output::loggable;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Containers, NotRun};
use crate::host::clock;
use crate::host::exec::{Guest, Inside, Program, Streams};
use crate::host::names::name_of;
use crate::storage::block::registrar::Registrar;
use crate::storage::disks::state_files::Asks;
use crate::work::Key;

/// Interval of looks for requests, and while a program runs.
const LOOK: Duration = Duration::from_millis(100);
const LOOK_SOON: Duration = Duration::from_millis(10);
/// Time until systemd is asked again whether it has booted. Early in the boot it does not listen yet.
const BOOT_AGAIN: Duration = Duration::from_millis(300);
/// Bytes of a fault that are reported, and of a program's output that are kept.
const FAULT_BYTES: usize = 600;

type Order = (Arc<WantedDisk>, DiskStep);

pub struct Disks {
    containers: Arc<Containers>,
    inputs: UnboundedSender<Input>,
    attachments: BTreeMap<(Key, DiskId), Sender<Order>>,
}

impl Disks {
    pub fn new(containers: Arc<Containers>, inputs: UnboundedSender<Input>) -> Disks {
        Disks { containers, inputs, attachments: BTreeMap::new() }
    }

    pub fn take(&mut self, key: Key, disk: Arc<WantedDisk>, step: DiskStep) {
        let start = || {
            let (sender, orders) = channel();
            let attachment = Attachment {
                containers: self.containers.clone(),
                inputs: self.inputs.clone(),
                key,
                disk: disk.clone(),
                asks: None,
                boot: Boot::AskAt(Instant::now()),
                work: Work::Nothing,
                outputs: Vec::new(),
            };
            std::thread::spawn(move || attachment.serve_orders(&orders));
            sender
        };
        // The thread lives as long as its sender.
        let _ = self.attachments.entry((key, disk.id)).or_insert_with(start).send((disk, step));
    }

    /// Ends the threads of a container that is being stopped.
    pub fn forget(&mut self, key: Key) {
        self.attachments.retain(|(of, _), _| *of != key);
    }
}

/// One disk of one container.
struct Attachment {
    containers: Arc<Containers>,
    inputs: UnboundedSender<Input>,
    key: Key,
    disk: Arc<WantedDisk>,
    asks: Option<Asks>,
    boot: Boot,
    work: Work,
    /// The outputs of programs that have ended. Their children may still write there, and would get SIGPIPE.
    outputs: Vec<OwnedFd>,
}

enum Boot {
    AskAt(Instant),
    Asked(Running),
    Over,
}

enum Work {
    Nothing,
    Up(Running),
    /// From `until` on, `down` and the users of the disk are killed.
    Releasing {
        down: Option<Running>,
        until: Instant,
    },
}

impl Attachment {
    fn serve_orders(mut self, orders: &Receiver<Order>) {
        let _registrar = matches!(self.disk.source, Source::Device { .. }).then(|| self.start_registrar());
        loop {
            match orders.recv_timeout(if matches!(self.work, Work::Nothing) { LOOK } else { LOOK_SOON }) {
                Ok((disk, step)) => {
                    self.disk = disk;
                    self.take(step);
                }
                Err(RecvTimeoutError::Timeout) => self.look(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// A refused write ends the container, as a failed file system does. The next holder registers all its paths.
    fn start_registrar(&self) -> Registrar {
        let ((container, epoch), disk, inputs) = (self.key, self.disk.part.disk.clone(), self.inputs.clone());
        Registrar::start(self.containers.note_of_disk(self.key, &self.disk), move |path| {
            let reason =
                format!("the device of disk {disk} has refused a write on path {path}, which was not registered");
            let what = Happened::FileSystemFailed { reason: reason.into() };
            // The core is gone only when the agent ends.
            let _ = inputs.send(Input::Happened { container, epoch, what });
        })
    }

    fn take(&mut self, step: DiskStep) {
        let (container, disk) = (self.key.0, self.disk.part.disk.clone());
        match step {
            DiskStep::Show(line) => {
                tracing::info!(container = name_of(container), %disk, "shared disk: {}", loggable(&line));
                let shown = self.containers.shown_of(self.key);
                self.asks = self.asks.take().or_else(|| shown.listen(&disk).ok());
                if let Err(error) = shown.show(&disk, &line) {
                    tracing::warn!(container = name_of(container), %disk, %error, "the container sees an old state of its shared disk");
                }
            }
            DiskStep::Mount(order) => {
                if let Err(fault) = self.mount(&order) {
                    self.fail(&fault);
                }
            }
            DiskStep::Release { grace } => self.begin_release(clock::duration(grace)),
            DiskStep::Job => {
                let fault = self.containers.work_on_disk(self.key, &self.disk).err().map(|error| crate::chain(&error));
                self.tell(DiskHappened::JobOver { fault: fault.as_deref().map(short) });
            }
            DiskStep::EndJob => {
                while self.containers.end_earlier_work(self.key, &self.disk).is_err() {
                    std::thread::sleep(LOOK);
                }
                self.tell(DiskHappened::JobOver { fault: Some("the agent of its node was restarted".into()) });
            }
        }
    }

    fn mount(&mut self, order: &MountOrder) -> Result<(), String> {
        self.containers.mount_disk(self.key, &self.disk, order).map_err(|error| crate::chain(&error))?;
        self.tell(DiskHappened::Mounted);
        match &*self.disk.part.up {
            [] => self.tell(DiskHappened::Up),
            up => self.work = Work::Up(self.run(up).map_err(|(NotRun::Refused(why) | NotRun::Unable(why))| why)?),
        }
        Ok(())
    }

    fn begin_release(&mut self, grace: Duration) {
        let until = Instant::now() + grace;
        let before = std::mem::replace(&mut self.work, Work::Nothing);
        if let Work::Releasing { down, until: earlier } = before {
            self.work = Work::Releasing { down, until: until.min(earlier) };
            return;
        }
        if let Work::Up(up) = before {
            self.outputs.extend(up.kill());
        }
        let command = Some(&*self.disk.part.down).filter(|down| !down.is_empty() && !grace.is_zero());
        let down = command.and_then(|down| self.run(down).inspect_err(|why| self.complain(&format!("{why:?}"))).ok());
        self.work = Work::Releasing { down, until };
    }

    fn look(&mut self) {
        self.outputs.retain(|output| read(output, &mut Vec::new()));
        if let Some(ask) = self.asks.as_mut().and_then(Asks::newest) {
            self.tell(DiskHappened::Asked(ask));
        }
        self.await_boot();
        self.work = match std::mem::replace(&mut self.work, Work::Nothing) {
            Work::Up(mut up) => match up.outcome() {
                None => Work::Up(up),
                Some(outcome) => {
                    self.outputs.extend(up.outputs);
                    outcome.map_or_else(|fault| self.fail(&format!("up: {fault}")), |()| self.tell(DiskHappened::Up));
                    Work::Nothing
                }
            },
            Work::Releasing { down: Some(mut down), until } => match down.outcome() {
                None if Instant::now() < until => Work::Releasing { down: Some(down), until },
                outcome => {
                    outcome
                        .unwrap_or(Err("it did not end within the stop grace".to_owned()))
                        .unwrap_or_else(|fault| self.complain(&fault));
                    self.outputs.extend(down.kill());
                    Work::Releasing { down: None, until }
                }
            },
            Work::Releasing { down: None, until } => {
                if self.containers.unmount_disk(self.key, &self.disk, Instant::now() >= until).is_err() {
                    std::thread::sleep(LOOK);
                    Work::Releasing { down: None, until }
                } else {
                    self.tell(DiskHappened::LetGo);
                    Work::Nothing
                }
            }
            Work::Nothing => Work::Nothing,
        };
    }

    /// A container has booted at once, unless it runs systemd.
    fn await_boot(&mut self) {
        let again = || Boot::AskAt(Instant::now() + BOOT_AGAIN);
        self.boot = match std::mem::replace(&mut self.boot, Boot::Over) {
            Boot::Over => return,
            Boot::AskAt(at) if Instant::now() < at => Boot::AskAt(at),
            Boot::AskAt(_) => match self.containers.booting(self.key) {
                Ok(None) => Boot::Over,
                Ok(Some(_)) => match self.run(&["systemctl", "is-system-running", "--wait"].map(Box::from)) {
                    Ok(asked) => Boot::Asked(asked),
                    Err(NotRun::Refused(_)) if self.containers.lives(self.key) => Boot::Over,
                    Err(_) => again(),
                },
                Err(_) => again(),
            },
            Boot::Asked(mut asked) => match asked.outcome() {
                None => Boot::Asked(asked),
                Some(Err(said)) if !said.ends_with("degraded") => again(),
                Some(_) => Boot::Over,
            },
        };
        if matches!(self.boot, Boot::Over) {
            self.tell(DiskHappened::Booted);
        }
    }

    fn run(&self, command: &[Box<str>]) -> Result<Running, NotRun> {
        let part = &self.disk.part;
        let env = [("QUORATE_DISK", part.disk.as_str()), ("QUORATE_DISK_PATH", &*part.path)];
        let program = Program {
            command: command.iter().map(ToString::to_string).collect(),
            env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..Program::default()
        };
        self.containers.run_inside(self.key, &program).map(Running::of)
    }

    /// Reports a failure, unless the container has ended: then that is the cause, and the core hears of it.
    fn fail(&self, fault: &str) {
        if !self.containers.has_ended(self.key) {
            self.tell(DiskHappened::Failed { fault: short(fault) });
        }
    }

    fn complain(&self, fault: &str) {
        let (container, disk) = (self.key.0, &self.disk.part.disk);
        tracing::warn!(container = name_of(container), %disk, error = loggable(fault), "the program `down` has failed; the disk is unmounted anyway");
    }

    fn tell(&self, what: DiskHappened) {
        // The core is gone only when the agent ends.
        let _ = self.inputs.send(Input::Disk { container: self.key.0, epoch: self.key.1, disk: self.disk.id, what });
    }
}

/// A program in the container.
pub(super) struct Running {
    guest: Guest,
    outputs: Vec<OwnedFd>,
    /// The end of what it wrote.
    tail: Vec<u8>,
    has_ended: bool,
}

impl Running {
    /// Takes a program without a terminal.
    pub fn of(Inside { streams, guest }: Inside) -> Running {
        let Streams::Pipes { output, errors, .. } = streams else { unreachable!("nobody asked for a terminal") };
        Running { guest, outputs: vec![output, errors], tail: Vec::new(), has_ended: false }
    }

    /// Returns its result once it has ended; for a failure the exit code and its last line.
    pub fn outcome(&mut self) -> Option<Result<(), String>> {
        let code = self.guest.code.try_recv();
        self.outputs.retain(|output| read(output, &mut self.tail));
        let text = String::from_utf8_lossy(&self.tail);
        let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty());
        self.has_ended = code != Err(TryRecvError::Empty);
        self.has_ended.then(|| match code {
            Ok(0) => Ok(()),
            Ok(code) => Err(proto::program_output::Failure::ExitCode(code).quoting(line.unwrap_or_default())),
            Err(_) => Err("it ended with the whole container".to_owned()),
        })
    }

    /// Ends it if it still runs, and returns its outputs.
    pub fn kill(self) -> Vec<OwnedFd> {
        if !self.has_ended {
            (self.guest.end)();
        }
        self.outputs
    }
}

/// Reads what waits in a pipe, and keeps its end in `tail`. Returns whether more can come.
fn read(pipe: &OwnedFd, tail: &mut Vec<u8>) -> bool {
    let mut bytes = [0; 64 << 10];
    match rustix::io::read(pipe, &mut bytes) {
        Ok(length) => {
            tail.extend(&bytes[..length]);
            tail.drain(..tail.len().saturating_sub(FAULT_BYTES / 2));
            length > 0
        }
        Err(error) => matches!(error, rustix::io::Errno::AGAIN | rustix::io::Errno::INTR),
    }
}

/// Returns the beginning of a fault, as one line.
fn short(fault: &str) -> Arc<str> {
    fault[..fault.floor_char_boundary(FAULT_BYTES)].replace(char::is_control, " ").into()
}
