//! Carries out orders for containers: for one container strictly in order, for many in parallel, within limits.
//! In: orders from the core. Out: `Input::Happened`. Stops have threads of their own, so that no slow start delays
//! them. A second stop with a shorter grace overtakes the first.
//! Absent: how it is done (`driver`), and whether (`decide`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::agent::WantedSpec;
use cluster::{
    ContainerId, Epoch, Exit, Incarnation, LiveOrder, Name, OnQuorumLoss, Receiver, Resources, Revision, Span,
};
use decide::{Happened, Input, Workload};
use guard::SlotError;
use guard::starter::StarterError;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::chain;
use crate::host::clock;
use crate::host::error::{DriverError, StepError};
use crate::host::names::name_of;
use crate::runtime::check::Unsuited;
use crate::storage::StorageError;
use crate::storage::claims::ClaimFault;
use crate::workers::{self, Ticket, Workers};

/// The lowest real-time priority: before all containers, and after the guard.
pub(crate) const HEARTBEAT_PRIORITY: i32 = 1;
/// Maximum number of stops at the same time. Most of them only wait for a container to end.
const STOPS: usize = 256;
/// Maximum number of starts at the same time, including those that wait for a storage. Together with the stops this
/// leaves threads for other work.
const STARTS: usize = 128;
/// Time after which a start no longer counts as working but as waiting, perhaps for a storage that hangs. It then
/// holds up no other start. It counts once for each worker that the start takes.
const AT_WORK: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(500);

pub type Key = (ContainerId, Epoch);

/// Everything needed to start one epoch of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartOrder {
    pub key: Key,
    pub incarnation: Incarnation,
    pub policy: OnQuorumLoss,
    pub spec: Arc<WantedSpec>,
}

/// The source's order in a live migration.
#[derive(Clone, Debug)]
pub struct Departure {
    pub attempt: Revision,
    pub receiver: Receiver,
    pub pause_max: Duration,
    /// Time for which memory may be sent before the freeze.
    pub pre_copy_max: Duration,
}

/// Reason why work on a container failed. The texts go into events.
#[derive(Debug, thiserror::Error)]
pub enum WorkError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Backup(#[from] crate::storage::backup::BackupError),
    #[error(transparent)]
    Unsuited(#[from] Unsuited),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Starter(#[from] StarterError),
    #[error(transparent)]
    Step(#[from] StepError),
    #[error("no container runtime works on this node")]
    NoRuntime,
    #[error("this node is still testing its container runtimes")]
    RuntimeNotChosen,
    #[error("the guard created no namespace for {incarnation} within {seconds} s; see guard.log in the run directory")]
    NoNamespace { incarnation: Incarnation, seconds: u64 },
    #[error("the namespace of {0} is gone")]
    NamespaceGone(Incarnation),
    #[error("{} {} does not run on this node; if it keeps restarting, stop it first", .0.0, .0.1)]
    NotHere(Key),
    #[error("the container has ended")]
    Ended,
    #[error("it is a plain process without a root file system; restore it under another name instead")]
    NoOwnRoot,
    #[error("it is to be paused without a majority, and the disk would accept its late writes")]
    NotContained,
    #[error("it was killed")]
    Killed,
    #[error("tasks of its last epoch on this node still wait for a storage")]
    LastEpochWaits,
    #[error("shared disks need a guard with a pid namespace; run it as root")]
    DisksNeedNamespace,
    #[error("only an image has snapshots")]
    DeviceHasNoSnapshots,
    #[error("the work on a shared disk has not ended yet")]
    DiskBusy,
    /// The last line of the program that works on a disk.
    #[error("{0}")]
    DiskProgram(String),
}

/// Reason why a start failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotStarted {
    Claim(String),
    Failed(String),
    /// Its saved memory was not used, and no process of it has run.
    NotResumed(String),
    VolumeMissing(String),
}

impl From<WorkError> for NotStarted {
    fn from(error: WorkError) -> NotStarted {
        match &error {
            // If the storage failed and not the claim, another try or another node may succeed.
            WorkError::Storage(StorageError::Claim(claim)) if !matches!(claim.fault, ClaimFault::Storage { .. }) => {
                NotStarted::Claim(chain(&error))
            }
            WorkError::Storage(StorageError::VolumeMissing(_)) => NotStarted::VolumeMissing(chain(&error)),
            // The report names the container and the epoch already. Without control characters, the runtime's words
            // cannot be mistaken for an encoded reason.
            WorkError::Driver(DriverError::Runtime { reason, .. }) => {
                NotStarted::Failed(reason.replace(char::is_control, " "))
            }
            WorkError::Driver(DriverError::Starter { source, .. }) => NotStarted::Failed(chain(source)),
            _ => NotStarted::Failed(chain(&error)),
        }
    }
}

/// Reason why this node's part in a live migration failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotMoved {
    /// The container runs on, and another attempt would fail alike.
    Refused(String),
    /// The container runs on.
    Failed(String),
    /// The container may have been damaged, and was killed.
    Killed,
}

impl NotMoved {
    fn happened(self, attempt: Revision) -> Happened {
        match self {
            NotMoved::Refused(reason) => Happened::NotLive { attempt, reason: reason.into(), refused: true },
            NotMoved::Failed(reason) => Happened::NotLive { attempt, reason: reason.into(), refused: false },
            NotMoved::Killed => Happened::Exited { exit: Exit::Signal(9) },
        }
    }
}

/// The work itself. Every call may block.
pub trait Driver: Send + Sync + 'static {
    /// Prepares and claims the volume, then starts the first process. After an error `stop` removes what is
    /// left.
    fn start(&self, order: &StartOrder) -> Result<(), NotStarted>;

    /// Asks the container to end and kills it after `grace`. Returns when nothing of it is left and its volume
    /// is free. A container that was never here is no error. A call with a shorter grace hastens one that is under
    /// way.
    fn stop(&self, key: Key, grace: Duration) -> Result<(), WorkError>;

    /// Kills a container that is being stopped and does not wait for it, if it uses a storage among `lost` and can do no
    /// harm. Returns whether it did. May be called during any other call.
    fn abandon(&self, key: Key, lost: &BTreeSet<Name>) -> Result<bool, WorkError>;

    /// Checks room, templates and storage for the epoch after `key.1`, without mounting the volume.
    fn prepare(&self, key: Key, spec: &WantedSpec) -> Result<(), WorkError>;

    fn unprepare(&self, key: Key);

    /// Waits for the memory of a live migration, after `prepare`.
    fn receive(&self, key: Key, attempt: Revision, spec: &WantedSpec) -> Result<Receiver, NotMoved>;

    /// Freezes the container and sends its memory. After a success it stays frozen until `stop` or `resume`.
    fn depart(&self, key: Key, order: &Departure) -> Result<(), NotMoved>;

    /// Makes a `depart` that is under way give up, unless it has frozen the container. Does not block.
    fn interrupt(&self, key: Key);

    fn resume(&self, key: Key);

    /// Changes the limits of a running container.
    fn resize(&self, key: Key, resources: Resources) -> Result<(), WorkError>;

    /// Lists everything that runs here, of any epoch.
    fn list_workloads(&self) -> Result<Vec<Workload>, WorkError>;
}

#[derive(Clone, Debug)]
enum Operation {
    Start(StartOrder),
    Stop { epoch: Epoch, until: Instant },
    Prepare { epoch: Epoch, spec: Arc<WantedSpec> },
    Unprepare { epoch: Epoch },
    Resize { epoch: Epoch, resources: Resources },
    Depart { epoch: Epoch, order: Departure },
    Resume { epoch: Epoch },
}

/// Queue of orders. Clones share it.
#[derive(Clone)]
pub struct Work {
    driver: Arc<dyn Driver>,
    inputs: mpsc::UnboundedSender<Input>,
    runtime: Handle,
    lanes: Arc<Mutex<BTreeMap<ContainerId, Lane>>>,
    /// The containers for which [`Driver::abandon`] is being called.
    abandoning: Arc<Mutex<BTreeSet<Key>>>,
    workers: Arc<Workers>,
    /// See [`AT_WORK`].
    at_work: Duration,
    starts: Arc<Semaphore>,
    stops: Arc<Semaphore>,
}

/// Orders for one container. It exists only while there are any.
#[derive(Default)]
struct Lane {
    /// A task is working on it.
    running: bool,
    waiting: VecDeque<Operation>,
    /// The stop that is under way, and the end of its grace.
    stopping: Option<(Epoch, Instant)>,
}

/// Fate of a new order.
enum Taken {
    Waits,
    Begins,
    /// Hastens the stop that is under way.
    Hastens(Key, Instant),
}

impl Work {
    /// `workers` is the number of starts that may keep this node busy at the same time.
    pub fn new(driver: Arc<dyn Driver>, inputs: mpsc::UnboundedSender<Input>, workers: usize, runtime: Handle) -> Work {
        Work {
            driver,
            inputs,
            runtime,
            lanes: Arc::default(),
            abandoning: Arc::default(),
            workers: Arc::new(Workers::new(workers)),
            at_work: AT_WORK,
            starts: Arc::new(Semaphore::new(STARTS)),
            stops: Arc::new(Semaphore::new(STOPS)),
        }
    }

    pub fn start(&self, order: StartOrder) {
        self.take(order.key.0, Operation::Start(order));
    }

    /// Stops a container. May be called again with a shorter grace, which then counts.
    pub fn stop(&self, container: ContainerId, epoch: Epoch, grace: Span) {
        self.driver.interrupt((container, epoch));
        self.take(container, Operation::Stop { epoch, until: Instant::now() + clock::duration(grace) });
    }

    /// Abandons a container at once: its queue may hang with the storage.
    pub fn abandon(&self, key: Key, lost: Arc<BTreeSet<Name>>) {
        let work = self.clone();
        if !self.abandoning().insert(key) {
            return;
        }
        self.runtime.spawn_blocking(move || {
            match work.driver.abandon(key, &lost) {
                Ok(true) => work.ended(key, Happened::Abandoned),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(
                        container = name_of(key.0),
                        epoch = key.1.0,
                        error = chain(&error),
                        "cannot abandon it; trying again"
                    )
                }
            }
            work.abandoning().remove(&key);
        });
    }

    pub fn prepare(&self, container: ContainerId, epoch: Epoch, spec: Arc<WantedSpec>) {
        self.take(container, Operation::Prepare { epoch, spec });
    }

    pub fn unprepare(&self, container: ContainerId, epoch: Epoch) {
        self.take(container, Operation::Unprepare { epoch });
    }

    pub fn depart(&self, (container, epoch): Key, order: Departure) {
        self.take(container, Operation::Depart { epoch, order });
    }

    pub fn resume(&self, (container, epoch): Key) {
        self.take(container, Operation::Resume { epoch });
    }

    pub fn resize(&self, container: ContainerId, epoch: Epoch, resources: Resources) {
        self.take(container, Operation::Resize { epoch, resources });
    }

    /// Finds out what runs here and answers with `Input::Found`. Tries until it works, because the core does nothing
    /// before that.
    pub fn list_workloads(&self, ask: u64) {
        let work = self.clone();
        std::thread::spawn(move || {
            // The first heartbeat waits for the first list, while the lease of the last agent runs out.
            if ask == 1 {
                let _ = guard::become_realtime(HEARTBEAT_PRIORITY);
            }
            let _within = work.runtime.enter();
            loop {
                match work.driver.list_workloads() {
                    Ok(workloads) => {
                        let _ = work.inputs.send(Input::Found { ask, workloads });
                        return;
                    }
                    Err(error) => tracing::error!(
                        error = chain(&error),
                        "cannot list running containers, trying again; nothing is started or stopped before that"
                    ),
                }
                std::thread::sleep(LOOK_AGAIN);
            }
        });
    }

    /// Reports that the first process of `key` has ended.
    pub fn ended(&self, (container, epoch): Key, what: Happened) {
        let _ = self.inputs.send(Input::Happened { container, epoch, what });
    }

    pub fn workers(&self) -> &Arc<Workers> {
        &self.workers
    }

    /// Number of containers with orders under way.
    pub fn busy(&self) -> usize {
        self.lanes().len()
    }

    fn take(&self, container: ContainerId, operation: Operation) {
        let start = if let Operation::Start(order) = &operation { Some(order.spec.clone()) } else { None };
        let taken = self.lanes().entry(container).or_default().take(container, operation);
        let work = self.clone();
        match taken {
            Taken::Waits => {}
            Taken::Begins => {
                // The tasks begin in any order, so a start takes its place in the queue here.
                let mut ticket = start.map(|spec| self.ticket_for(&spec));
                self.runtime.spawn(async move {
                    while let Some(operation) = work.next(container) {
                        work.carry_out(container, operation, ticket.take()).await;
                    }
                });
            }
            Taken::Hastens(key, until) => {
                self.runtime.spawn(async move {
                    let driver = work.driver.clone();
                    // The stop that is under way reports the result.
                    if let Err(error) = blocking(move || driver.stop(key, left(until))).await {
                        tracing::warn!(
                            container = name_of(key.0),
                            epoch = key.1.0,
                            error = chain(&error),
                            "a stop with a shorter grace failed; the first one goes on"
                        );
                    }
                });
            }
        }
    }

    /// Takes the next order of a container. An empty queue is removed under the same lock, so that no order is lost.
    fn next(&self, container: ContainerId) -> Option<Operation> {
        let mut lanes = self.lanes();
        let lane = lanes.get_mut(&container)?;
        let operation = lane.waiting.pop_front();
        lane.stopping = match &operation {
            Some(Operation::Stop { epoch, until }) => Some((*epoch, *until)),
            _ => None,
        };
        if operation.is_none() {
            lanes.remove(&container);
        }
        operation
    }

    /// A start on a device takes two workers, because it also runs the programs of its engine and replays a journal.
    fn ticket_for(&self, spec: &WantedSpec) -> Ticket {
        self.workers.ticket(workers::rank_of(&spec.spec), if spec.storage.kind.has_devices() { 2 } else { 1 })
    }

    async fn carry_out(&self, container: ContainerId, operation: Operation, ticket: Option<Ticket>) {
        let driver = self.driver.clone();
        let (epoch, what) = match operation {
            Operation::Start(order) => {
                let epoch = order.key.1;
                let ticket = ticket.unwrap_or_else(|| self.ticket_for(&order.spec));
                let what = match self.work_with(ticket, move || driver.start(&order)).await {
                    Ok(()) => Happened::Started,
                    Err(NotStarted::Claim(reason)) => Happened::ClaimRefused { reason: reason.into() },
                    Err(NotStarted::Failed(reason)) => Happened::StartFailed { reason: reason.into() },
                    Err(NotStarted::VolumeMissing(reason)) => Happened::VolumeMissing { reason: reason.into() },
                    Err(NotStarted::NotResumed(reason)) => Happened::NotResumed { reason: reason.into() },
                };
                (epoch, what)
            }
            Operation::Stop { epoch, until } => {
                let _thread = self.stops.acquire().await;
                let what = match blocking(move || driver.stop((container, epoch), left(until))).await {
                    Ok(()) => Happened::Stopped,
                    Err(reason) => Happened::StopFailed { reason: chain(&reason).into() },
                };
                (epoch, what)
            }
            Operation::Prepare { epoch, spec } => {
                let prepare = move || match (driver.prepare((container, epoch), &spec), spec.live.as_deref()) {
                    (Err(reason), _) => Happened::CannotPrepare { reason: chain(&reason).into() },
                    (Ok(()), Some(&LiveOrder::Receive { attempt })) => {
                        match driver.receive((container, epoch), attempt, &spec) {
                            Ok(receiver) => Happened::Receiving { attempt, receiver },
                            Err(failure) => failure.happened(attempt),
                        }
                    }
                    (Ok(()), _) => Happened::Prepared,
                };
                (epoch, self.work(prepare).await)
            }
            Operation::Depart { epoch, order } => {
                let attempt = order.attempt;
                let sent = self.work(move || driver.depart((container, epoch), &order)).await;
                (epoch, sent.map_or_else(|failure| failure.happened(attempt), |()| Happened::Sent { attempt }))
            }
            Operation::Resume { epoch } => return blocking(move || driver.resume((container, epoch))).await,
            Operation::Unprepare { epoch } => {
                return self.work(move || driver.unprepare((container, epoch))).await;
            }
            Operation::Resize { epoch, resources } => {
                if let Err(error) = self.work(move || driver.resize((container, epoch), resources)).await {
                    tracing::warn!(container = name_of(container), epoch = epoch.0, %resources, error = chain(&error), "the limits of this container stay as they are until its next start");
                }
                return;
            }
        };
        let _ = self.inputs.send(Input::Happened { container, epoch, what });
    }

    /// Runs `operation` once a worker is free.
    async fn work<T: Send + 'static>(&self, operation: impl FnOnce() -> T + Send + 'static) -> T {
        self.work_with(self.workers.ticket(workers::FIRST, 1), operation).await
    }

    async fn work_with<T: Send + 'static>(
        &self,
        mut ticket: Ticket,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        ticket.turn().await;
        let _place = self.starts.acquire().await;
        let mut done = std::pin::pin!(blocking(operation));
        match tokio::time::timeout(self.at_work * ticket.count as u32, &mut done).await {
            Ok(done) => done,
            Err(_) => {
                drop(ticket);
                done.await
            }
        }
    }

    fn abandoning(&self) -> std::sync::MutexGuard<'_, BTreeSet<Key>> {
        self.abandoning.lock().expect("nothing panics while it holds the keys")
    }

    fn lanes(&self) -> std::sync::MutexGuard<'_, BTreeMap<ContainerId, Lane>> {
        self.lanes.lock().expect("nothing panics while it holds the lanes")
    }
}

impl Lane {
    fn take(&mut self, container: ContainerId, operation: Operation) -> Taken {
        if let Operation::Stop { epoch, until } = operation {
            if let Some((stopping, held)) = &mut self.stopping
                && *stopping == epoch
            {
                if until >= *held {
                    return Taken::Waits;
                }
                *held = until;
                return Taken::Hastens((container, epoch), until);
            }
            let waiting = self.waiting.iter_mut().find_map(|waiting| match waiting {
                Operation::Stop { epoch: theirs, until: held } if *theirs == epoch => Some(held),
                _ => None,
            });
            if let Some(held) = waiting {
                *held = until.min(*held);
                return Taken::Waits;
            }
        }
        let idle = !self.running;
        self.running = true;
        self.waiting.push_back(operation);
        if idle { Taken::Begins } else { Taken::Waits }
    }
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

async fn blocking<T: Send + 'static>(operation: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(operation).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Condvar;

    use cluster::{ContainerSpec, Storage, StorageKind, Template, TemplateKind};

    use super::*;

    /// A driver that notes what it does, and whose starts wait for permission.
    #[derive(Default)]
    struct Slow {
        log: Mutex<Vec<String>>,
        changed: Condvar,
        starts_may_go_on: Mutex<bool>,
        /// The shortest grace that was asked for.
        grace: Mutex<Option<Duration>>,
        stops_wait: bool,
    }

    impl Slow {
        fn note(&self, line: String) {
            self.log.lock().expect("log").push(line);
        }

        fn log(&self) -> Vec<String> {
            self.log.lock().expect("log").clone()
        }

        fn let_go(&self) {
            *self.starts_may_go_on.lock().expect("gate") = true;
            self.changed.notify_all();
        }
    }

    impl Driver for Slow {
        fn resize(&self, _key: Key, _resources: Resources) -> Result<(), WorkError> {
            Ok(())
        }

        fn start(&self, order: &StartOrder) -> Result<(), NotStarted> {
            self.note(format!("start {} {}", order.key.0, order.key.1));
            let mut open = self.starts_may_go_on.lock().expect("gate");
            while !*open {
                open = self.changed.wait(open).expect("gate");
            }
            self.note(format!("started {} {}", order.key.0, order.key.1));
            Ok(())
        }

        fn stop(&self, key: Key, grace: Duration) -> Result<(), WorkError> {
            let mut held = self.grace.lock().expect("grace");
            let shorter = held.is_none_or(|held| grace < held);
            *held = Some(if shorter { grace } else { held.expect("not shorter than none") });
            self.changed.notify_all();
            while self.stops_wait && held.is_some_and(|held| held > Duration::from_secs(1)) {
                held = self.changed.wait(held).expect("grace");
            }
            drop(held);
            self.note(format!("stopped {} {}", key.0, key.1));
            Ok(())
        }

        fn prepare(&self, _: Key, _: &WantedSpec) -> Result<(), WorkError> {
            Ok(())
        }

        fn unprepare(&self, _: Key) {}

        fn abandon(&self, _: Key, _: &BTreeSet<Name>) -> Result<bool, WorkError> {
            Ok(false)
        }

        fn receive(&self, _: Key, _: Revision, _: &WantedSpec) -> Result<Receiver, NotMoved> {
            Err(NotMoved::Refused("it moves nothing".to_owned()))
        }

        fn interrupt(&self, _: Key) {}

        fn depart(&self, _: Key, _: &Departure) -> Result<(), NotMoved> {
            Err(NotMoved::Refused("it moves nothing".to_owned()))
        }

        fn resume(&self, _: Key) {}

        fn list_workloads(&self) -> Result<Vec<Workload>, WorkError> {
            // The 40th field is the real-time priority; the second one ends with the bracket.
            let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("/proc");
            self.note(stat.rsplit(") ").next().and_then(|it| it.split(' ').nth(37)).expect("a priority").to_owned());
            Ok(Vec::new())
        }
    }

    fn order(container: u64) -> StartOrder {
        let name = || Name::new("a").expect("good");
        let spec = ContainerSpec::new(name(), name(), name(), Resources::default());
        let template = Template {
            name: name(),
            version: "".into(),
            digest: "".into(),
            kind: TemplateKind::Os,
            path: "".into(),
            registered: Revision(1),
            bytes: 0,
            defaults: Default::default(),
            origin: "".into(),
            architecture: "".into(),
        };
        let storage = Storage::new(name(), StorageKind::Directory { path: "/".into() }, Revision(1));
        StartOrder {
            key: (ContainerId(container), Epoch(1)),
            incarnation: Incarnation(1),
            policy: OnQuorumLoss::Stop,
            spec: Arc::new(WantedSpec {
                volume_access: Default::default(),
                container: ContainerId(container),
                spec: Arc::new(spec),
                template: Arc::new(template),
                storage: Arc::new(storage),
                applications: Arc::default(),
                health: None,
                interfaces: Arc::default(),
                job: None,
                live: None,
                disks: Arc::default(),
                folders: Default::default(),
            }),
        }
    }

    fn desk(driver: &Arc<Slow>, workers: usize) -> (Work, mpsc::UnboundedReceiver<Input>) {
        let (sender, inputs) = mpsc::unbounded_channel();
        (Work::new(driver.clone(), sender, workers, Handle::current()), inputs)
    }

    #[tokio::test]
    async fn first_list_has_the_priority_of_the_heartbeats_that_wait_for_it() {
        let driver = Arc::new(Slow::default());
        let (work, mut inputs) = desk(&driver, 1);
        for ask in [1, 2] {
            work.list_workloads(ask);
            assert!(matches!(inputs.recv().await, Some(Input::Found { .. })));
        }
        let is_allowed = std::thread::spawn(|| guard::become_realtime(1).is_ok()).join().expect("no panic");
        assert_eq!(driver.log(), [if is_allowed { "1" } else { "0" }, "0"]);
    }

    async fn happened(inputs: &mut mpsc::UnboundedReceiver<Input>) -> (ContainerId, Happened) {
        match inputs.recv().await {
            Some(Input::Happened { container, what, .. }) => (container, what),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn orders_on_one_container_are_carried_out_in_order() {
        let driver = Arc::new(Slow::default());
        let (work, mut inputs) = desk(&driver, 4);
        work.start(order(1));
        work.stop(ContainerId(1), Epoch(1), Span::ZERO);
        work.start(StartOrder { key: (ContainerId(1), Epoch(2)), ..order(1) });
        driver.let_go();
        assert_eq!(happened(&mut inputs).await.1, Happened::Started);
        assert_eq!(happened(&mut inputs).await.1, Happened::Stopped);
        assert_eq!(happened(&mut inputs).await.1, Happened::Started);
        assert_eq!(driver.log(), ["start c1 e1", "started c1 e1", "stopped c1 e1", "start c1 e2", "started c1 e2"]);
    }

    #[tokio::test]
    async fn stops_do_not_wait_for_starts_and_starts_are_bounded() {
        let driver = Arc::new(Slow::default());
        let (work, mut inputs) = desk(&driver, 2);
        for container in 1..=3 {
            work.start(order(container));
        }
        work.stop(ContainerId(9), Epoch(1), Span::ZERO);
        assert_eq!(happened(&mut inputs).await, (ContainerId(9), Happened::Stopped));
        assert!(driver.log().iter().filter(|line| line.starts_with("start ")).count() <= 2, "{:?}", driver.log());
        driver.let_go();
        for _ in 1..=3 {
            assert_eq!(happened(&mut inputs).await.1, Happened::Started);
        }
        while work.busy() > 0 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_start_that_hangs_holds_up_no_other() {
        let driver = Arc::new(Slow::default());
        let (mut work, mut inputs) = desk(&driver, 1);
        work.at_work = Duration::ZERO;
        let begun = async |count| {
            while driver.log().len() < count {
                tokio::task::yield_now().await;
            }
        };
        work.start(order(1));
        begun(1).await;
        work.start(order(2));
        begun(2).await;
        driver.let_go();
        for _ in 1..=2 {
            assert_eq!(happened(&mut inputs).await.1, Happened::Started);
        }
    }

    #[tokio::test]
    async fn stop_that_comes_again_with_a_shorter_grace_overtakes_the_first() {
        let driver = Arc::new(Slow { stops_wait: true, ..Slow::default() });
        let (work, mut inputs) = desk(&driver, 1);
        work.stop(ContainerId(1), Epoch(1), Span::seconds(3_600));
        while driver.grace.lock().expect("grace").is_none() {
            tokio::task::yield_now().await;
        }
        work.stop(ContainerId(1), Epoch(1), Span::seconds(7_200));
        work.stop(ContainerId(1), Epoch(1), Span::ZERO);
        assert_eq!(happened(&mut inputs).await, (ContainerId(1), Happened::Stopped));
        assert!(inputs.try_recv().is_err(), "one order, one answer");
    }
}
