//! Starts and stops containers with the drivers.
//! In: orders from `work`. Out: success, or the reason. Running containers are found through the starters,
//! whichever runtime and whichever agent started them.
//! `balancer`, `disk_steps` and `health_probes` carry out the core's other orders about running containers.
//! Absent: the order of work on different containers, which `work` keeps.

mod start;
mod outages;
mod reconcile;
mod usage;
mod rescues;
mod moves;
mod disks;
mod thaw;
pub mod pause;
pub(crate) mod backups;
pub(crate) mod files;
pub(crate) mod exits;
pub mod balancer;
pub(crate) mod disk_steps;
pub(crate) mod health_probes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use cluster::agent::WantedSpec;
use cluster::{
    BootId, ClusterId, End, Generation, Incarnation, Name, NodeId, OnQuorumLoss, Receiver, Resources, Revision,
};
use decide::{Shape, Workload};
use guard::Policy;
use guard::containment::Note;
use guard::starter::Greeting;

use crate::config::Config;
use crate::guarding::Guarding;
use crate::host::error::{self, Step as _};
use crate::host::exec::{Console, Inside, Program, Size};
use crate::host::guard_link::GuardLink;
use crate::host::starters::{Starters, leaf, leaf_of};
use crate::host::workload::{self, Exited};
use crate::host::{programs, progress};
use crate::identity::Identity;
use crate::runtime::Runtime;
use crate::runtime::check::{self, RuntimeChoice};
use crate::runtime::oci::OciRuntime;
use crate::runtime::process::ProcessRuntime;
use crate::storage::backup::{FilesPlan, Tools};
use crate::storage::claims::Claim;
use crate::storage::templates::inventory::TemplateInventory;
use crate::storage::volume::{Volume, mount_points};
use crate::storage::{Storages, jobs};
use crate::work::{Departure, Driver, Key, NotMoved, NotStarted, StartOrder, WorkError};
use crate::{chain, network};

/// Time for the guard to make the namespaces of a new registration. It needs milliseconds.
const NAMESPACE_WITHIN: Duration = Duration::from_secs(5);
const NAMESPACE_LOOK: Duration = Duration::from_millis(5);

/// Carries out work on containers with the drivers of this node.
pub struct Containers {
    cluster: ClusterId,
    generation: Generation,
    node: NodeId,
    node_name: String,
    boot: BootId,
    choice: RuntimeChoice,
    state_dir: PathBuf,
    /// Addresses of members from the configuration.
    seeds: Vec<String>,
    link: Arc<GuardLink>,
    starters: Arc<Starters>,
    /// All kinds of runtimes, because an earlier agent may have used any of them.
    runtimes: Vec<Arc<dyn Runtime>>,
    /// Runs our own program for work on volumes, in a namespace of the guard.
    programs: Arc<dyn Runtime>,
    /// Path of this agent's program when it was started. An upgrade may have replaced the file.
    program: PathBuf,
    /// The runtime for new containers. `None` if none works here.
    chosen: OnceLock<Option<Arc<dyn Runtime>>>,
    started: Mutex<BTreeMap<Key, Started>>,
    inventory: TemplateInventory,
    /// Set once interfaces that an earlier agent left half plugged in were removed, before anything is started.
    swept: OnceLock<()>,
    filters: network::filter::FilterRefresh,
    storage_paths: std::sync::Mutex<Vec<PathBuf>>,
    moves: moves::Moves,
    storages: Storages,
    clearing: outages::Clearing,
    backups: backups::Backups,
    /// Held while paused containers are killed or released for a thaw.
    thawing: Mutex<()>,
    rescues: rescues::Rescues,
    fill_levels: usage::FillLevels,
}

/// A workload that this agent has started.
#[derive(Clone)]
struct Started {
    runtime: Arc<dyn Runtime>,
    workload: workload::Workload,
}

/// Reason why a program was not run inside a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotRun {
    /// The container's fault: it has no such program, or the program may not run.
    Refused(String),
    /// The node's fault.
    Unable(String),
}

/// The runtime that started a workload.
type Known = Arc<dyn Runtime>;

/// Result of trying the runtimes, in words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proven {
    /// Best first.
    pub works: Vec<String>,
    /// "name: reason".
    pub refused: Vec<String>,
}

impl Containers {
    pub fn new(
        config: &Config,
        identity: &Identity,
        guarding: &Guarding,
        storages: Storages,
        inventory: TemplateInventory,
    ) -> Containers {
        let starters = Starters::new(&config.run_dir);
        let oci = |name: &'static str| -> Arc<dyn Runtime> {
            let program = programs::find(name).unwrap_or_else(|| PathBuf::from(name));
            Arc::new(OciRuntime::new(name, program, starters.clone()))
        };
        let programs: Arc<dyn Runtime> = Arc::new(ProcessRuntime::new(starters.clone()));
        let runtimes = vec![oci("crun"), oci("runc"), programs.clone()];
        Containers {
            cluster: identity.cluster,
            generation: identity.generation,
            node: identity.node,
            node_name: identity.name.clone(),
            boot: config.boot,
            choice: config.runtime,
            state_dir: config.state_dir.clone(),
            seeds: [config.members.clone(), identity.members.clone()].concat(),
            link: guarding.link().clone(),
            starters,
            runtimes,
            programs,
            program: std::env::current_exe().unwrap_or_else(|_| PathBuf::from("quorate-agent")),
            chosen: OnceLock::new(),
            started: Mutex::default(),
            inventory,
            swept: OnceLock::new(),
            filters: network::filter::FilterRefresh::default(),
            storage_paths: Default::default(),
            moves: moves::Moves::new(config, identity),
            storages,
            clearing: Mutex::default(),
            backups: backups::Backups::default(),
            thawing: Mutex::default(),
            rescues: Mutex::default(),
            fill_levels: Default::default(),
        }
    }

    /// Tries every allowed runtime with a throw-away container. New containers get the best one that works.
    pub fn prove(&self) -> Proven {
        let until = Instant::now() + NAMESPACE_WITHIN;
        // The guard makes the namespace for proofs.
        let socket = guard::starter::socket_path(self.link.run_dir(), Policy::Stop, 0);
        while !socket.exists() && Instant::now() < until {
            std::thread::sleep(NAMESPACE_LOOK);
        }
        let check::Probed { runtimes: works, refused } =
            check::probe(&self.starters, self.choice, &programs::search_path());
        let proven = Proven {
            works: works.iter().map(|runtime| runtime.name().to_owned()).collect(),
            refused: refused.into_iter().map(|(name, fault)| format!("{name}: {}", chain(&fault))).collect(),
        };
        match works.first() {
            Some(best) => tracing::info!(runtime = best.name(), refused = ?proven.refused, "container runtime chosen"),
            None => {
                tracing::error!(refused = ?proven.refused, "no container runtime works on this node, so it can run no containers")
            }
        }
        let _ = self.chosen.set(works.into_iter().next());
        proven
    }

    pub fn storages(&self) -> &Storages {
        &self.storages
    }

    /// Calls [`GuardLink::newest_root`].
    pub fn newest_root(&self) -> Option<PathBuf> {
        self.link.newest_root()
    }

    /// Reports every exit from now on.
    pub fn watch(&self, exits: Sender<Exited>) {
        for runtime in &self.runtimes {
            runtime.watch(exits.clone());
        }
    }

    /// Whether the runtimes have been tried.
    pub fn has_chosen(&self) -> bool {
        self.chosen.get().is_some()
    }

    pub fn runtime_name(&self) -> Option<&'static str> {
        self.chosen().ok().map(|runtime| runtime.name())
    }

    fn chosen(&self) -> Result<&Arc<dyn Runtime>, WorkError> {
        match self.chosen.get() {
            Some(Some(runtime)) => Ok(runtime),
            Some(None) => Err(WorkError::NoRuntime),
            None => Err(WorkError::RuntimeNotChosen),
        }
    }

    fn await_namespace(&self, incarnation: Incarnation, policy: OnQuorumLoss) -> Result<(), WorkError> {
        let until = Instant::now() + NAMESPACE_WITHIN;
        loop {
            if self.link.namespace_ready(incarnation, workload::guard_policy(policy))? {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(WorkError::NoNamespace { incarnation, seconds: NAMESPACE_WITHIN.as_secs() });
            }
            std::thread::sleep(NAMESPACE_LOOK);
        }
    }

    /// Finds every workload with the runtime that started it.
    fn found(&self) -> Result<Vec<(Known, workload::Found)>, WorkError> {
        let mut all = Vec::new();
        for runtime in &self.runtimes {
            let found = runtime.found()?;
            all.extend(found.into_iter().map(|found| (runtime.clone(), found)));
        }
        Ok(all)
    }

    /// Runs `program` in a container, whichever agent started that.
    pub fn run_inside(&self, key: Key, program: &Program) -> Result<Inside, NotRun> {
        let (runtime, workload) = self.known(key).map_err(|error| NotRun::Unable(chain(&error)))?;
        runtime.run_inside(&workload, program).map_err(|error| match &error {
            error::DriverError::Runtime { .. } => NotRun::Refused(chain(&error)),
            _ => NotRun::Unable(chain(&error)),
        })
    }

    /// Attaches to the console of a container, whichever agent started that.
    pub fn console(&self, key: Key, size: Option<Size>) -> Result<Console, WorkError> {
        let (runtime, workload) = self.known(key)?;
        Ok(runtime.console(&workload, size)?)
    }

    /// Calls [`Runtime::booting`]. Fails if the container is not here.
    pub fn booting(&self, key: Key) -> Result<Option<PathBuf>, WorkError> {
        let (runtime, workload) = self.known(key)?;
        Ok(runtime.booting(&workload))
    }

    /// Finds a workload, whichever agent started it.
    fn known(&self, key: Key) -> Result<(Known, workload::Workload), WorkError> {
        if let Some(began) = self.started().get(&key) {
            return Ok((began.runtime.clone(), began.workload));
        }
        let mut found = self.found()?.into_iter();
        let here = found.find(|(_, found)| (found.workload.container, found.workload.epoch) == key);
        here.map(|(runtime, found)| (runtime, found.workload)).ok_or(WorkError::NotHere(key))
    }

    /// Calls `open` in the network namespace of a container, with the address at which the container can be reached
    /// there.
    pub fn socket_to(
        &self,
        key: Key,
        open: impl FnOnce(IpAddr) -> io::Result<OwnedFd> + Send,
    ) -> Result<(OwnedFd, IpAddr), WorkError> {
        let (runtime, workload) = self.known(key)?;
        // A container without networks has a loopback of its own, which is not the node's.
        let own = || Ok::<_, WorkError>(PathBuf::from(format!("/proc/{}/ns/net", self.pid_of(key)?)));
        let own = || (runtime.name() != self.programs.name()).then(own).transpose();
        let netns = match runtime.netns(&workload).map_or_else(own, |netns| Ok(Some(netns)))? {
            Some(netns) => Some(
                self.link
                    .in_namespace(workload.incarnation, workload.policy, &netns)
                    .ok_or(WorkError::NamespaceGone(workload.incarnation))?,
            ),
            None => None,
        };
        Ok(network::socket_in(netns.as_deref(), open).step("its network")?)
    }

    /// Whether this epoch of the container runs here.
    pub fn lives(&self, key: Key) -> bool {
        let found = self.found().unwrap_or_default();
        found.iter().any(|(_, found)| found.alive && (found.workload.container, found.workload.epoch) == key)
    }

    /// Whether this epoch of the container is known to have ended. While its starter cannot be asked, nothing is known.
    pub fn has_ended(&self, key: Key) -> bool {
        let is_it = |found: &workload::Found| found.alive && (found.workload.container, found.workload.epoch) == key;
        self.found().is_ok_and(|found| !found.iter().any(|(_, found)| is_it(found)))
    }

    /// Volumes of all running containers, whichever agent started them.
    pub fn volumes(&self) -> Vec<Volume> {
        let found = self.found().unwrap_or_default().into_iter().filter(|(_, found)| found.alive);
        found.filter_map(|(_, found)| self.storages.volume_of(&leaf_of(&found.workload))).collect()
    }

    /// Description of the workload's starter. All workloads of one policy and incarnation have the same
    /// starter.
    fn greeting(&self, workload: &workload::Workload) -> Option<Greeting> {
        self.starters.client(workload).and_then(|mut client| client.greeting()).ok()
    }

    /// Folder on this node in which the job's program writes its result.
    fn room_of_job(&self, key: Key) -> PathBuf {
        self.starters.run_dir().join("jobs").join(leaf(key.0, key.1))
    }

    /// Result of a finished job. `None` if `key` was no job, or was killed first.
    pub fn job_over(&self, key: Key) -> Option<End> {
        if self.is_rescue(key) { Some(End::Done { bytes: 0 }) } else { jobs::outcome(&self.room_of_job(key)) }
    }

    /// Returns this node's claim on the volume or disk with that id, under `epoch` or the number of a reservation.
    fn claim(&self, (container, epoch): Key, incarnation: Incarnation) -> Claim {
        let Containers { cluster, generation, node, boot, .. } = *self;
        Claim { cluster, generation, container, epoch, node, incarnation, boot }
    }

    fn started(&self) -> std::sync::MutexGuard<'_, BTreeMap<Key, Started>> {
        self.started.lock().expect("nothing panics while it holds what was started")
    }
}

impl Driver for Containers {
    fn start(&self, order: &StartOrder) -> Result<(), NotStarted> {
        self.start_with_memory(order, |memory| self.start_epoch(order, memory))
    }

    fn stop(&self, key: Key, grace: Duration) -> Result<(), WorkError> {
        self.end_backups(key);
        self.before_stop(key, grace);
        let began = self.started().get(&key).cloned();
        match &began {
            Some(began) => began.runtime.stop(&began.workload, grace)?,
            None => {
                for (runtime, found) in self.found()? {
                    if (found.workload.container, found.workload.epoch) == key {
                        runtime.stop(&found.workload, grace)?;
                    }
                }
            }
        }
        let leaf = leaf(key.0, key.1);
        // The container may be reported as stopped only when nothing here answers for its addresses any more.
        network::unplug(self.link.run_dir(), &leaf)?;
        // The same holds for writes to its volume and its shared disks.
        self.end_disk_programs(key)?;
        self.storages.release(&leaf)?;
        self.started().remove(&key);
        self.end_note(&leaf);
        // The result of a job was read by now.
        let _ = fs::remove_dir_all(self.room_of_job(key));
        Ok(())
    }

    fn abandon(&self, key: Key, lost: &BTreeSet<Name>) -> Result<bool, WorkError> {
        self.abandon_if_contained(key, lost)
    }

    fn prepare(&self, _key: Key, spec: &WantedSpec) -> Result<(), WorkError> {
        let runtime = self.chosen()?;
        check::suits(runtime.as_ref(), spec)?;
        self.storages.driver(&spec.storage).check()?;
        Ok(self.inventory.layers(spec).map(drop)?)
    }

    fn unprepare(&self, key: Key) {
        self.end_receiving(key.0);
    }

    fn receive(&self, key: Key, attempt: Revision, spec: &WantedSpec) -> Result<Receiver, NotMoved> {
        self.begin_receiving(key, attempt, spec)
    }

    fn depart(&self, key: Key, order: &Departure) -> Result<(), NotMoved> {
        self.send_memory(key, order)
    }

    fn interrupt(&self, key: Key) {
        self.moves.interrupt(key);
    }

    fn resume(&self, key: Key) {
        self.thaw(key);
    }

    fn resize(&self, key: Key, resources: Resources) -> Result<(), WorkError> {
        let (runtime, workload) = self.known(key)?;
        Ok(runtime.resize(&workload, resources)?)
    }

    fn list_workloads(&self) -> Result<Vec<Workload>, WorkError> {
        let workload = |found: workload::Found| Workload {
            container: found.workload.container,
            epoch: found.workload.epoch,
            incarnation: found.workload.incarnation,
            policy: found.workload.policy,
            shape: if found.alive { Shape::Alive } else { Shape::Remains },
        };
        let mut found = self.found()?;
        if self.swept.get().is_none() {
            let mut known = found.iter().map(|(_, found)| leaf_of(&found.workload)).collect();
            let swept = network::sweep(self.link.run_dir(), &known);
            swept.step("look for interfaces of ended containers")?;
            progress::sweep(self.link.run_dir());
            found.iter().for_each(|(_, found)| self.end_if_rescue(&found.workload));
            FilesPlan::clear_all(Tools::folder(&self.state_dir));
            self.abandon_remains(&known).step("record what is left of ended containers")?;
            known.extend(self.abandoned());
            self.storages.sweep(&known)?;
            let bundles = self.starters.orphaned_bundles(self.link.slot(), &known);
            for bundle in bundles.iter().filter(|bundle| mount_points::remove(bundle).is_ok()) {
                let _ = fs::remove_dir_all(bundle);
            }
            let notes = Note::all(self.run_dir()).into_iter().map(|(leaf, _)| leaf);
            notes.filter(|leaf| !known.contains(leaf)).for_each(|leaf| self.end_note(&leaf));
            let _ = self.swept.set(());
        }
        let abandoned = self.abandoned();
        found.retain(|(_, found)| !abandoned.contains(&leaf_of(&found.workload)));
        Ok(found.into_iter().map(|(_, found)| workload(found)).collect())
    }
}

fn workload_of(order: &StartOrder) -> workload::Workload {
    workload::Workload {
        container: order.key.0,
        epoch: order.key.1,
        incarnation: order.incarnation,
        policy: order.policy,
    }
}
