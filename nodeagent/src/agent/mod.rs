//! The agent's loop: one task owns the core, gives it what arrives, and carries out its effects in order.
//! It runs on a thread of its own together with the heartbeats, so that no work on containers delays either.
//! Everything that may have to wait (disk, containers, connection to the leader) is on other threads.
//! Absent: choices. `link`, `work`, `guarding` and `journal` know how to carry out an effect.

mod container_log;
mod leaving;
mod status;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster::agent::MembershipIdentity;
use cluster::{AgentRun, FencingClass, MemberId, NodeFacts, NodeReport, Profile, Span, addresses};
use decide::{Effect, Input, Journal};
use tokio::runtime::{Builder, Handle, Runtime as Threads};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::chain;
use crate::config::{Config, OnShutdown};
use crate::containers::balancer::Balancer;
use crate::containers::disk_steps::Disks;
use crate::containers::health_probes::Prober;
use crate::containers::{Containers, exits};
use crate::control::{Control, Reconnected, Request};
use crate::guarding::{Guarding, GuardingError};
use crate::host::clock;
use crate::host_checks::HostChecks;
use crate::identity::{self, Identity, IdentityError};
use crate::journal::{Found, JournalError, Keeper, StateLock, Writer};
use crate::link::members::Members;
use crate::link::path_health::PathHealth;
use crate::link::{Credentials, HeartbeatAge};
use crate::network::tunnel::Tunnel;
use crate::network::{self, forwards};
use crate::session::Leader;
use crate::storage::Storages;
use crate::storage::templates::inventory::TemplateInventory;
use crate::tasks::Tasks;
use crate::tasks::backups::Backups;
use crate::tasks::machine_check::MachineCheck;
use crate::tasks::streams::Inside;
use crate::tasks::updates::Updater;
use crate::work::{Departure, HEARTBEAT_PRIORITY, StartOrder, Work};
use crate::workers::{self, Throttle};

/// Interval of looks at the guard's slot, while nothing is expected from the guard and while something is.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOK_SOON: Duration = Duration::from_millis(4);
/// Interval of looks on an idle node. Each heartbeat brings a look too, so by default one more falls between two of them.
const LOOK_IDLE: Duration = Duration::from_millis(320);
/// Time without news of containers or of the journal after which the node counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Time after a request to the guard in which its answer is looked for at the shorter interval.
const LOOK_SOON_FOR: Duration = Duration::from_secs(1);
/// Interval at which firewall rules and bridges that others have removed are restored. Ports may lead nowhere for so
/// long.
const MEND_EVERY: Duration = Duration::from_secs(5);
/// First wake-up, before the core orders any.
const FIRST_WAKE: Duration = Duration::from_millis(10);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Generation(#[from] decide::OtherGeneration),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Guarding(#[from] GuardingError),
    #[error("{operation}")]
    Start { operation: &'static str, source: io::Error },
    #[error(
        "the node could not leave within {}; its containers stop when its lease expires",
        Span::seconds(.0.as_secs())
    )]
    NotLeft(Duration),
}

/// How the agent ended, if all went well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Containers run on, and the next agent adopts them.
    Kept,
    /// Nothing runs here any more.
    Left,
}

fn start_error(operation: &'static str) -> impl FnOnce(io::Error) -> AgentError {
    move |source| AgentError::Start { operation, source }
}

/// Runs the agent of this node until it is told to end.
pub fn run(config: Config) -> Result<Ended, AgentError> {
    // Otherwise a few starts of containers can keep the heartbeats from the processor for a whole lease.
    if let Err(error) = guard::become_realtime(HEARTBEAT_PRIORITY) {
        tracing::info!(%error, "heartbeats have no real-time priority, so a busy machine can delay them");
    }
    let lock = StateLock::take(&config.state_dir)?;
    let identity = Identity::read(&config.identity)?;
    identity::claim_state_dir(&config.state_dir, &identity)?;
    let (keeper, found) = Keeper::open(&config.state_dir, Journal::fresh(config.boot, Profile::Default.terms()))?;
    if let Found::Damaged { reason, set_aside } = &found {
        tracing::error!(
            reason,
            set_aside = %set_aside.display(),
            "journal is damaged: nothing is adopted, all containers here stop, and the node registers again"
        );
    }
    keeper.sum().admits(identity.generation)?;
    let guarding = Guarding::begin(&config)?;
    // Everything that may block runs on these threads. The core and the heartbeats have the calling one.
    let threads = Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("containers")
        .enable_all()
        .build()
        .map_err(start_error("start threads"))?;
    let quiet = Builder::new_current_thread().enable_all().build().map_err(start_error("start threads"))?;
    let outcome = quiet.block_on(live(config, identity, keeper, guarding, &threads));
    // Calls that are still under way are left. The next agent finds what they began, and adopts or ends it.
    threads.shutdown_background();
    drop(lock);
    outcome
}

async fn live(
    config: Config,
    identity: Identity,
    keeper: Keeper,
    guarding: Guarding,
    threads: &Threads,
) -> Result<Ended, AgentError> {
    let (inputs, mut arrived) = mpsc::unbounded_channel();
    let (ask, mut requests) = mpsc::unbounded_channel();
    let control = {
        let _within = threads.enter();
        Control::listen(&config.run_dir, ask).map_err(start_error("listen on the control socket"))?
    };
    let mut terminate = signal(SignalKind::terminate()).map_err(start_error("listen for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(start_error("listen for signals"))?;
    // systemd does not restart a service that SIGHUP has ended, and the lease would run out.
    let mut hangup = signal(SignalKind::hangup()).map_err(start_error("listen for signals"))?;
    let mut agent = AgentLoop::begin(&config, identity, keeper, guarding, inputs, threads.handle())?;
    let mut leave_by: Option<Instant> = None;
    loop {
        let next = agent.next_look().min(agent.wake_at());
        let mut leave = false;
        tokio::select! {
            biased;
            _ = terminate.recv() => leave = true,
            _ = interrupt.recv() => leave = true,
            _ = hangup.recv() => tracing::info!("SIGHUP is ignored; restart the agent to change its settings"),
            Some(input) = arrived.recv() => agent.take(input),
            Some(request) = requests.recv() => match request {
                Request::Status(answer) => drop(answer.send(agent.status())),
                Request::Leave(within) => {
                    agent.leave();
                    let _ = within.send(clock::duration(agent.core.leaves_within()) + leaving::DOWN_WITHIN);
                }
                Request::ShuttingDown(asked, sent) => {
                    agent.shutdown = Some(asked);
                    agent.leader.announce(asked, sent);
                }
                Request::Prospect(answer) => drop(answer.send(agent.prospect())),
                Request::Reconnect { addresses, is_new_hardware, answer } => {
                    agent.reconnect(addresses, is_new_hardware, answer);
                }
            },
            () = sleep_until(next) => agent.take_time(),
            () = sleep_until(leave_by.unwrap_or(next)), if leave_by.is_some() => {
                agent.end();
                return Err(AgentError::NotLeft(config.leave_within));
            }
        }
        if leave && (config.on_shutdown == OnShutdown::Keep || leave_by.is_some()) {
            tracing::info!("the agent was told to stop; containers keep running");
            agent.end();
            return Ok(Ended::Kept);
        }
        if leave {
            leave_by = Some(Instant::now() + config.leave_within);
            agent.leave();
        }
        if agent.farewell {
            agent.clear_kernel(&config.run_dir).await;
            tracing::info!("left");
            agent.end().dismiss();
            leaving::remove_cgroups(&config).await;
            control.say_left().await;
            return Ok(Ended::Left);
        }
    }
}

/// The core and everything that carries out its effects.
struct AgentLoop {
    identity: Identity,
    state_dir: Arc<Path>,
    facts: NodeFacts,
    /// True once the runtimes were tried. Before that the node does not say what it can do.
    facts_are_whole: bool,
    seek_wanted: bool,
    core: decide::Agent,
    container_log: container_log::ContainerLog,
    guarding: Guarding,
    journal: Writer,
    credentials: Credentials,
    members: Members,
    leader: Leader,
    containers: Arc<Containers>,
    work: Work,
    prober: Prober,
    balancer: Balancer,
    disks: Disks,
    host_checks: HostChecks,
    tunnel: Arc<Tunnel>,
    threads: Handle,
    session: Option<MemberId>,
    /// The notice of a shutdown, which every new leader gets until the node begins to leave.
    shutdown: Option<proto::wire::ShuttingDown>,
    /// Time at which a member last sent anything.
    heard: Instant,
    wake: Instant,
    look: Instant,
    look_soon_until: Instant,
    busy_until: Instant,
    /// Shortest time that was left of a lease when it was renewed.
    least_left: Option<Duration>,
    /// Facts in the slot when the core was last told the fencing class.
    guard_facts: u64,
    is_leaving: bool,
    farewell: bool,
}

impl AgentLoop {
    fn begin(
        config: &Config,
        identity: Identity,
        keeper: Keeper,
        guarding: Guarding,
        inputs: mpsc::UnboundedSender<Input>,
        threads: &Handle,
    ) -> Result<AgentLoop, AgentError> {
        // Read before the class is derived from them, so that the next look notices a change in between.
        let guard_facts = guarding.link().slot().facts();
        let facts = facts_without_runtimes(config, &guarding, keeper.sum());
        let inventory = TemplateInventory::default();
        let storages = Storages::new(identity.cluster, identity.generation, identity.node, &config.run_dir)
            .with_disk_marks(&config.state_dir);
        let containers = Arc::new(Containers::new(config, &identity, &guarding, storages.clone(), inventory.clone()));
        let work = Work::new(containers.clone(), inputs.clone(), config.workers, threads.clone());
        let prober = Prober::new(containers.clone(), inputs.clone(), threads.clone());
        let balancer = Balancer::start(config.run_dir.clone(), containers.clone(), inputs.clone())
            .map_err(start_error("start a thread"))?;
        let disks = Disks::new(containers.clone(), inputs.clone());
        exits::follow(&containers, &work, guarding.link()).map_err(start_error("start a thread"))?;
        containers.keep_mirrors(config.mirror_address, inputs.clone()).map_err(start_error("start a thread"))?;
        let for_luns = inputs.clone();
        containers.storages().report_luns(move |input| for_luns.send(input).is_ok());
        let own_address = containers.mirror_address(config.mirror_address);
        let tunnel = Arc::new(Tunnel::new(identity.cluster, identity.node, &config.run_dir, own_address));
        let (driven, kept) = (containers.clone(), containers.clone());
        let prove = {
            let (inputs, mut facts) = (inputs.clone(), facts.clone());
            move || {
                let proven = containers.prove();
                facts.runtimes = proven.works.into_iter().map(Arc::from).collect();
                facts.runtimes_refused = proven.refused.into_iter().map(Arc::from).collect();
                let _ = inputs.send(Input::Facts(Box::new(facts)));
            }
        };
        threads.spawn_blocking(prove);
        threads.spawn(reconcile(config.run_dir.clone(), kept.clone(), work.workers().throttle()));

        let seeds: Vec<String> =
            [identity::known_members(&config.state_dir), config.members.clone(), identity.members.clone()].concat();
        let (heartbeat_age, paths) = (HeartbeatAge::default(), PathHealth::default());
        let credentials = Credentials::new(&identity, config.identity.clone(), &config.state_dir);
        let members = Members::new(credentials.clone(), &seeds, inputs.clone(), heartbeat_age.clone(), paths.clone());
        let runs_systems = crate::runtime::check::runs_systems(config.runtime);
        let leader = {
            let _within = threads.enter();
            let tasks =
                Tasks::start(identity.node, storages, inventory.clone()).map_err(start_error("start a thread"))?;
            let tasks = tasks.with_backups(Backups::new(driven.clone()));
            let tasks = tasks.with_inside(Inside::start(credentials.clone(), driven, threads.clone()));
            let check = MachineCheck::new(&credentials, config.state_dir.clone(), runs_systems, threads.clone());
            let tasks = tasks.with_machine_check(check).with_reboot(config.guard.allow_reboot);
            let updater =
                config.update_program.clone().map(|program| Updater::new(program, &config.state_dir, config.boot));
            let tasks = tasks.with_balancer(balancer.clone()).with_updater(updater).with_tunnel(tunnel.clone());
            Leader::start(credentials.clone(), seeds, inputs.clone(), heartbeat_age, tasks)
        };
        let host_checks = HostChecks::start(
            kept.clone(),
            inputs.clone(),
            inventory,
            config.state_dir.clone(),
            paths,
            NodeReport { runs_systems, has_update_program: config.update_program.is_some(), ..NodeReport::default() },
            threads,
        );
        host_checks.watch_containers(kept.clone(), work.workers()).map_err(start_error("start a thread"))?;
        host_checks.watch_tunnel(tunnel.clone()).map_err(start_error("start a thread"))?;
        // Never 0, because a version 4 UUID has fixed bits.
        let run = AgentRun(uuid::Uuid::new_v4().as_u64_pair().0);
        let settings = decide::Config {
            node: identity.node,
            generation: identity.generation,
            boot: config.boot,
            run,
            facts: facts.clone(),
            guard_found: guarding.was_found(),
        };
        let core = decide::Agent::new(settings, keeper.sum().clone());
        let journal = Writer::start(keeper, move |sequence| {
            let _ = inputs.send(Input::JournalDurable { sequence });
        })
        .map_err(start_error("start a thread"))?;
        let now = Instant::now();
        let mut agent = AgentLoop {
            identity,
            state_dir: config.state_dir.as_path().into(),
            facts,
            facts_are_whole: false,
            seek_wanted: false,
            core,
            container_log: Default::default(),
            guarding,
            journal,
            credentials,
            members,
            leader,
            containers: kept,
            work,
            prober,
            balancer,
            disks,
            host_checks,
            tunnel,
            threads: threads.clone(),
            session: None,
            shutdown: None,
            heard: now,
            wake: now + FIRST_WAKE,
            look: now,
            look_soon_until: now,
            busy_until: now,
            least_left: None,
            guard_facts,
            is_leaving: false,
            farewell: false,
        };
        agent.take(Input::Tick);
        Ok(agent)
    }

    fn wake_at(&self) -> Instant {
        self.wake
    }

    fn next_look(&self) -> Instant {
        self.look
    }

    /// Looks at the slot, and tells the core the time if that is due.
    fn take_time(&mut self) {
        let now = Instant::now();
        if let Some(says) = self.guarding.look() {
            self.tell_core(Input::Guard(says));
        }
        self.look_at_class();
        let every = if now >= self.busy_until && self.guarding.is_idle() { LOOK_IDLE } else { LOOK_EVERY };
        self.look = now + if now < self.look_soon_until { LOOK_SOON } else { every };
        if now >= self.wake {
            // The core replaces this if it wants to wake earlier.
            self.wake = now + Duration::from_secs(3_600);
            self.take(Input::Tick);
        }
    }

    fn take(&mut self, input: Input) {
        if matches!(input, Input::Happened { .. } | Input::JournalDurable { .. }) {
            let now = Instant::now();
            (self.busy_until, self.look) = (now + IDLE_AFTER, self.look.min(now + LOOK_SOON));
        }
        match input {
            Input::Facts(proven) => return self.take_proven(*proven),
            Input::LeaderConnected { member } => {
                self.session = Some(member);
                self.heard = Instant::now();
                if let Some(address) = self.leader.address() {
                    self.members.also(address.clone());
                    let hardware = self.credentials.hardware.clone();
                    self.threads.spawn_blocking(move || hardware.save(&address));
                }
                if let Some(asked) = self.shutdown {
                    self.leader.announce(asked, oneshot::channel().0);
                }
            }
            Input::LeaderLost => self.session = None,
            Input::Leave => (self.shutdown, self.is_leaving) = (None, true),
            Input::Reply(_) => self.heard = Instant::now(),
            _ => {}
        }
        self.tell_core(input);
    }

    /// Takes the result of trying the runtimes. The fencing class may have changed meanwhile.
    fn take_proven(&mut self, proven: NodeFacts) {
        self.facts = with_class(proven, &self.guarding);
        self.facts_are_whole = true;
        if std::mem::take(&mut self.seek_wanted) {
            self.leader.seek();
        }
        self.tell_core(Input::Facts(Box::new(self.facts.clone())));
    }

    fn tell_core(&mut self, input: Input) {
        self.container_log.note_input(&input, self.core.journal());
        let (now, before) = (clock::now(), self.core.lease_end());
        let effects = self.core.handle(now, input);
        if let Some(end) = before.filter(|end| self.core.lease_end() > Some(*end)) {
            let left = clock::duration(end.since(now));
            self.least_left = Some(self.least_left.map_or(left, |least| least.min(left)));
        }
        let is_after_reboot = !self.core.is_same_boot();
        for effect in workers::starts_by_rank(effects) {
            container_log::ContainerLog::note_effect(&effect, is_after_reboot);
            self.carry_out(effect);
        }
    }

    /// Tells the core when the fencing class changes: an end that overran costs the class, and rehearsals bring it
    /// back.
    fn look_at_class(&mut self) {
        let facts = self.guarding.link().slot().facts();
        if facts == self.guard_facts {
            return;
        }
        self.guard_facts = facts;
        let facts = with_class(self.facts.clone(), &self.guarding);
        if facts.class != self.facts.class {
            tracing::warn!(reason = %facts.class_reason, "fencing class: {:?} -> {:?}", self.facts.class, facts.class);
        }
        self.facts = facts;
        self.tell_core(Input::Facts(Box::new(self.facts.clone())));
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Heartbeat { to, heartbeat } => self.members.send(to, heartbeat),
            Effect::Membership(membership) => self.follow(membership),
            Effect::ToLeader(said) => self.leader.say(&said),
            Effect::SeekLeader if self.facts_are_whole => self.leader.seek(),
            Effect::SeekLeader => self.seek_wanted = true,
            Effect::Journal { sequence, record } => self.journal.append(sequence, record),
            Effect::Deadline { incarnation, at } => {
                self.guarding.deadline(incarnation, at);
                match at {
                    Some(end) => self.containers.storages().note_lease(end),
                    None => self.look_soon(),
                }
            }
            Effect::GuardTerms { lease, kill } => {
                self.guarding.terms(lease, kill, self.core.journal().terms.margin);
                self.look_soon();
            }
            Effect::Latch { incarnation } => {
                self.guarding.latch(incarnation);
                self.look_soon();
            }
            Effect::KillPaused { incarnation, spared } => {
                let containers = self.containers.clone();
                self.threads.spawn_blocking(move || containers.kill_paused(incarnation, &spared));
            }
            Effect::Thaw { incarnation, spared } => {
                let containers = self.containers.clone();
                self.threads.spawn_blocking(move || containers.thaw_paused(incarnation, &spared));
                self.look_soon();
            }
            Effect::ListWorkloads { ask } => self.work.list_workloads(ask),
            Effect::Start { container, epoch, incarnation, policy, spec } => {
                self.work.start(StartOrder { key: (container, epoch), incarnation, policy, spec });
            }
            Effect::Stop { container, epoch, grace } => {
                self.disks.forget((container, epoch));
                self.work.stop(container, epoch, grace);
            }
            Effect::Abandon { container, epoch, lost } => self.work.abandon((container, epoch), lost),
            Effect::Disk { container, epoch, disk, step } => self.disks.take((container, epoch), disk, step),
            Effect::Probe { container, epoch, ask, probe } => self.prober.ask((container, epoch), ask, probe),
            Effect::Prepare { container, epoch, spec } => self.work.prepare(container, epoch, spec),
            Effect::Unprepare { container, epoch } => self.work.unprepare(container, epoch),
            Effect::Depart { container, epoch, attempt, receiver, pause_max, pre_copy_max } => {
                let (pause_max, pre_copy_max) = (clock::duration(pause_max), clock::duration(pre_copy_max));
                self.work.depart((container, epoch), Departure { attempt, receiver, pause_max, pre_copy_max });
            }
            Effect::Resume { container, epoch } => self.work.resume((container, epoch)),
            Effect::Resize { container, epoch, resources } => self.work.resize(container, epoch, resources),
            Effect::Watch(watch) => {
                self.guarding.link().slot().limit_pause(watch.kill_paused_after.as_millis());
                self.containers.note_nodes(&watch.nodes);
                self.containers.note_storages(&watch.storages);
                self.tunnel.follow(&watch);
                self.containers.storages().follow(&watch);
                self.host_checks.watch(watch);
            }
            Effect::Balance(order) => self.balancer.order(order),
            Effect::Mirrors(stage) => self.containers.storages().leave_mirrors(stage),
            Effect::Farewell => self.farewell = true,
            Effect::Wake { at } => self.wake = Instant::now() + clock::until(at),
            // `ContainerLog` has written it.
            Effect::SayAbout { .. } => {}
            Effect::Say(line) => {
                tracing::info!(node = %self.identity.node, "{}", proto::program_output::loggable(&line))
            }
        }
    }

    fn follow(&mut self, membership: Arc<MembershipIdentity>) {
        self.members.follow(&membership);
        let all = membership.addresses.iter().flat_map(|(_, address)| addresses(address));
        self.remember(all.map(str::to_owned).collect(), |_| {});
    }

    fn reconnect(&mut self, addresses: Vec<String>, is_new_hardware: bool, answer: oneshot::Sender<Reconnected>) {
        if is_new_hardware {
            self.credentials.hardware.accept();
        }
        if self.credentials.hardware.is_copy() {
            let _ = answer.send(Reconnected::Refused);
            return;
        }
        self.remember([addresses.clone(), self.leader.asked()].concat(), move |is_saved| {
            let _ = answer.send(if is_saved { Reconnected::Done } else { Reconnected::NotSaved });
        });
        self.members.reconnect(addresses);
    }

    /// Calls `then` with whether the addresses are on the disk.
    fn remember(&mut self, members: Vec<String>, then: impl FnOnce(bool) + Send + 'static) {
        self.leader.candidates(members.iter().cloned());
        let state_dir = self.state_dir.clone();
        self.threads.spawn_blocking(move || {
            let saved = identity::remember_members(&state_dir, &members);
            if let Err(error) = &saved {
                tracing::warn!(error = %chain(error), "cannot save the addresses of the members");
            }
            then(saved.is_ok());
        });
    }

    fn look_soon(&mut self) {
        let now = Instant::now();
        self.look_soon_until = now + LOOK_SOON_FOR;
        self.look = now + LOOK_SOON;
    }

    /// Closes everything but the guard, and returns that.
    fn end(self) -> Guarding {
        self.journal.close();
        self.guarding
    }
}

/// Describes this node before any runtime was tried.
fn facts_without_runtimes(config: &Config, guarding: &Guarding, journal: &Journal) -> NodeFacts {
    let unproven = NodeFacts {
        class: FencingClass::F0,
        class_reason: "".into(),
        capacity: config.capacity,
        runtimes: [].into(),
        runtimes_refused: [].into(),
        version: env!("CARGO_PKG_VERSION").into(),
        terms: journal.terms,
    };
    with_class(unproven, guarding)
}

/// Returns `facts` with the present fencing class.
fn with_class(facts: NodeFacts, guarding: &Guarding) -> NodeFacts {
    let (class, class_reason) = guarding.fencing_class();
    NodeFacts { class, class_reason, ..facts }
}

/// Restores what others on this machine take away from containers: their bridges and the firewall rules for their
/// ports. Also runs the periodic checks of containers.
async fn reconcile(run_dir: PathBuf, containers: Arc<Containers>, mut throttle: Throttle) {
    loop {
        sleep(MEND_EVERY).await;
        if throttle.skips_round() {
            continue;
        }
        let (run_dir, containers) = (run_dir.clone(), containers.clone());
        let reconcile = move || {
            forwards::reconcile(&run_dir);
            containers.keep_up();
            network::reconcile(&run_dir, |leaf| containers.is_frozen(leaf))
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(reconcile).await {
            tracing::warn!(%error, "cannot check whether containers are connected to their networks");
        }
    }
}
