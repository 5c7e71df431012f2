//! Starts a member and keeps its two ports open: binds them, opens the data folder, starts what it finds there, and
//! carries out orders that change the role of the process. A quarantined or removed member keeps its public port, so
//! that somebody can learn why it stopped and what to do.

mod acceptor;
mod address;
mod creation;
pub mod leaving;
mod ports;
mod readdressing;
mod rejoining;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::{ClusterId, Generation, Member, MemberId, Moment, State};
use proto::{Problem, chain, v1};
use record::{Identity, Loaded, RaftDisk, StoreError};
use replica::{Halt, Start};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tonic::Code;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::{error, info, warn};

use self::ports::{bind, describing, http, incoming, said_end};
use self::readdressing::Readdressing;
use crate::clock;
use crate::config::Config;
use crate::encryption::{Encryption, EncryptionError, HostNames};
use crate::events::{self, Events};
use crate::http::router::{self, Router};
use crate::identity_file::{Admission, AdmissionError, Seed};
use crate::leader::{catch_up, usage_sampling};
use crate::member::{ActiveMember, Damaged, MemberRole, Order, PendingChanges};
use crate::rpc::gateway::Gateway;
use crate::runtime::fencing::Fences;
use crate::runtime::{Credentials, Ended, MemberSetup, Runtime, StoreMeter};
use crate::store::{Folder, OpenOutcome, Quarantine};
use crate::usage_history::UsageHistory;

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("{key}: {address} is in use by another process; stop that one, or give another port")]
    PortInUse { key: &'static str, address: SocketAddr },
    #[error("{key}: cannot listen on {address}")]
    Listen { key: &'static str, address: SocketAddr, source: std::io::Error },
    #[error(
        "this machine has no default route, and not exactly one address; give --advertise-api and --advertise-peer"
    )]
    NoAddress,
    #[error("cannot open the socket {path}")]
    Socket { path: String, source: std::io::Error },
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(
        "the data directory has a store without an identity file, because its creation was interrupted; \
         start with an empty directory"
    )]
    Unfinished,
    #[error("member.toml belongs to {admission}, but the store beside it to {store}; restore the matching file")]
    OtherMember { admission: Box<Identity>, store: Box<Identity> },
    #[error(
        "member.toml belongs to generation {admission}, but the store beside it to {store}; restore the matching file"
    )]
    OtherGeneration { admission: Generation, store: Generation },
    #[error("the snapshot in the data directory cannot be read: {0}")]
    Snapshot(String),
    #[error("cannot start from the stored data")]
    Replica(#[from] replica::CannotStart),
    #[error("cannot use the admission in {path}: {problem}")]
    Join { path: String, problem: String },
    #[error("this member stops: {0}")]
    Halted(Halt),
    #[error("this member stops because of a disk error")]
    Disk(#[source] StoreError),
    #[error("this member stops because of a bug; see the log")]
    Panicked,
}

/// A process with both ports open.
pub struct Server {
    config: Config,
    folder: Arc<Folder>,
    /// Time of the start by the lease clock, read after the lock on the folder was held (see docs/internals/design/leases.md).
    started: Moment,
    role: watch::Sender<MemberRole>,
    orders: mpsc::Receiver<Order>,
    running: Option<Running>,
    streams: tokio::runtime::Handle,
    health: HealthReporter,
    ports: Vec<JoinHandle<()>>,
    encryption: Encryption,
    pub api: SocketAddr,
    pub peer: SocketAddr,
}

struct Running {
    runtime: Runtime,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.ports.iter().for_each(JoinHandle::abort);
    }
}

impl Server {
    /// Binds the ports, opens the data folder and starts what it finds there. Streams of agents and members run on
    /// `streams`, so that a flood of client calls does not delay heartbeats.
    pub async fn start(config: Config, streams: tokio::runtime::Handle) -> Result<Server, ServerError> {
        let api_listener = bind("listen", config.listen)?;
        let peer_listener = bind("peer_listen", config.peer_listen)?;
        let [api, peer] = [(&api_listener, config.listen), (&peer_listener, config.peer_listen)]
            .map(|(listener, asked)| listener.local_addr().unwrap_or(asked));
        let data = config.data_dir.clone();
        let folder = Arc::new(blocking(move || Folder::lock(&data)).await?);
        let started = clock::lease_clock();

        let (role, shown) = watch::channel(MemberRole::Starting);
        let (give, orders) = mpsc::channel(4);
        let address = v1::MemberAddress {
            api: config.advertise_api.clone().unwrap_or_else(|| address::outward_at_start(api)),
            peer: config.advertise_peer.clone().unwrap_or_else(|| address::outward_at_start(peer)),
        };
        let names = address::names(&config, &address);
        let host = HostNames { names: names.clone(), files: config.tls_files.clone() };
        let data = config.data_dir.clone();
        let encryption = blocking(move || Encryption::open(&data, host)).await?;
        let gateway = Gateway::new(shown, give, &config.limits, address);
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_service_status("", ServingStatus::NotServing).await;
        let router = Router::new(
            gateway.clone(),
            config.limits.clone(),
            describing(health_service),
            config.secure,
            encryption.clone(),
        )
        .named(names);
        let incoming =
            incoming(api_listener).map_err(|source| ServerError::Listen { key: "listen", address: api, source })?;
        let mut ports =
            vec![tokio::spawn(usage_sampling::record(gateway.clone())), tokio::spawn(catch_up::run(gateway.clone()))];
        if let Some(path) = &config.socket {
            let failed = |source| ServerError::Socket { path: path.display().to_string(), source };
            let (router, connections) = (router.clone(), acceptor::local(path).map_err(failed)?);
            ports.push(tokio::spawn(async move {
                let served = http().accept_http1(true).serve_with_incoming(router, connections).await;
                said_end("socket", served);
            }));
        }
        let incoming = acceptor::connections(incoming, &encryption);
        let shown = encryption.clone();
        ports.push(tokio::spawn(async move {
            let served = http().accept_http1(true).serve_with_incoming(router, incoming).await;
            said_end("api", served);
        }));
        let inner = router::inner(&gateway);
        let (bound, is_bound) = oneshot::channel();
        ports.push(streams.spawn(async move {
            let incoming = match ports::incoming(peer_listener) {
                Ok(incoming) => incoming,
                Err(error) => return drop(bound.send(Err(error))),
            };
            let _ = bound.send(Ok(()));
            let incoming = acceptor::connections(incoming, &shown);
            let served = http().serve_with_incoming(inner, incoming).await;
            said_end("peer", served);
        }));
        let bound = is_bound.await.unwrap_or(Ok(()));
        bound.map_err(|source| ServerError::Listen { key: "peer_listen", address: peer, source })?;

        let mut server = Server {
            config,
            folder,
            started,
            role,
            orders,
            running: None,
            streams,
            health,
            ports,
            encryption,
            api,
            peer,
        };
        info!(%api, %peer, data = %server.config.data_dir.display(), "listening");
        server.open().await?;
        if matches!(*server.role.borrow(), MemberRole::Starting) {
            server.set_role(MemberRole::Empty).await;
        }
        Ok(server)
    }

    /// Serves until `shutdown`, or until the member must stop.
    pub async fn serve(mut self, shutdown: impl Future<Output = ()>) -> Result<(), ServerError> {
        tokio::pin!(shutdown);
        loop {
            let event = tokio::select! {
                order = self.orders.recv() => Happened::Order(order),
                ended = ended(&mut self.running) => Happened::Ended(ended),
                () = &mut shutdown => Happened::Shutdown,
            };
            match event {
                Happened::Order(Some(order)) => self.obey(order).await?,
                Happened::Order(None) => return Ok(()),
                Happened::Ended(ended) => self.over(ended).await?,
                Happened::Shutdown => return self.stop().await,
            }
        }
    }

    /// Returns the role of this process as a value that can be watched; for tests and for `main`.
    pub fn role(&self) -> watch::Receiver<MemberRole> {
        self.role.subscribe()
    }

    /// Returns the keys and certificates of this member.
    pub fn encryption(&self) -> Encryption {
        self.encryption.clone()
    }

    /// Lets a change of voters finish, transfers leadership and closes the store.
    async fn stop(mut self) -> Result<(), ServerError> {
        let Some(mut running) = self.running.take() else { return Ok(()) };
        // A joint configuration also needs a majority of the old voters, which may be gone without this member.
        let mut views = running.runtime.handle.views();
        let settled = views.wait_for(|view| view.state.as_ref().is_none_or(|state| !state.membership().is_joint()));
        drop(tokio::time::timeout(Duration::from_secs(5), settled).await);
        if running.runtime.handle.view().leads {
            // A failed transfer does not prevent the stop: there may be no other member.
            let transfer = running.runtime.handle.transfer_leader(None);
            let _ = tokio::time::timeout(Duration::from_secs(1), transfer).await;
        }
        running.runtime.stop();
        let active = self.role.borrow().active().cloned();
        let _ = tokio::task::spawn_blocking(move || active.map(|active| active.usage.save())).await;
        match running.runtime.ended().await {
            Ended::Store(error) => Err(ServerError::Disk(error)),
            Ended::Panicked => Err(ServerError::Panicked),
            Ended::Stopped | Ended::Halted(_) => Ok(()),
        }
    }

    async fn open(&mut self) -> Result<(), ServerError> {
        let admission = Admission::read(&self.config.data_dir);
        let cluster =
            admission.as_ref().ok().and_then(Option::as_ref).map(|admission| admission.cluster.0.to_be_bytes());
        let (folder, backend) = (Arc::clone(&self.folder), self.config.store);
        let outcome = blocking(move || folder.open(backend, cluster)).await?;
        match (outcome, admission) {
            (OpenOutcome::Quarantined(quarantine), _) => {
                self.quarantined(quarantine).await;
                Ok(())
            }
            (OpenOutcome::Ready(disk, loaded), Ok(Some(mut admission))) => {
                let (in_file, in_store) = (identity(&admission), loaded.identity);
                if in_file != in_store {
                    return Err(ServerError::OtherMember { admission: Box::new(in_file), store: Box::new(in_store) });
                }
                if !admission.made {
                    admission.made = true;
                    let (data, written) = (self.config.data_dir.clone(), admission.clone());
                    blocking(move || written.write(&data)).await?;
                }
                self.start_member(disk, *loaded, admission, true).await
            }
            (OpenOutcome::Ready(_, loaded), Ok(None)) if !took_part(&loaded) => Err(ServerError::Unfinished),
            (OpenOutcome::Ready(disk, _), Ok(None)) => {
                drop(disk);
                self.enter_quarantine("member.toml is missing, but the member has been part of a cluster".to_owned())
                    .await
            }
            // Without its secret the member cannot prove who it is; the others can give it a new id.
            (OpenOutcome::Ready(disk, _), Err(unreadable @ AdmissionError::Unreadable { .. })) => {
                drop(disk);
                self.enter_quarantine(unreadable.to_string()).await
            }
            (_, Err(error)) => Err(error.into()),
            (OpenOutcome::Fresh, Ok(Some(admission))) if admission.made => {
                self.enter_quarantine("the store is missing, but member.toml records that there was one".to_owned())
                    .await
            }
            (OpenOutcome::Fresh, Ok(Some(admission))) => self.join(admission).await,
            (OpenOutcome::Fresh, Ok(None)) => self.begin().await,
        }
    }

    /// Quarantines the store for `reason`.
    async fn enter_quarantine(&mut self, reason: String) -> Result<(), ServerError> {
        let folder = Arc::clone(&self.folder);
        let quarantine = blocking(move || folder.enter_quarantine(&reason)).await?;
        self.quarantined(quarantine).await;
        Ok(())
    }

    async fn obey(&mut self, order: Order) -> Result<(), ServerError> {
        let busy = |role: &MemberRole| match role {
            MemberRole::Member(_) => {
                Problem::new(Code::FailedPrecondition, "has-cluster", "this member has a cluster already")
            }
            other => other.problem(),
        };
        let role = self.role.borrow().clone();
        match order {
            Order::Init { name, profile, host, member, reply } => {
                if let Some(member) = member {
                    self.config.name = member;
                }
                let outcome = match role {
                    MemberRole::Empty if host.is_empty() && !self.knows_its_address() => {
                        let text = "this machine has no default route, and not exactly one address";
                        let hint = "name the address at which the others reach it with --address";
                        return answer(
                            reply,
                            Err(Problem::new(Code::FailedPrecondition, "no-address", text).hint(hint)),
                        );
                    }
                    MemberRole::Empty => self.init(name, profile, &host).await,
                    other => return answer(reply, Err(busy(&other))),
                };
                answer(reply, outcome.as_ref().map(Clone::clone).map_err(broken))?;
                outcome.map(drop)
            }
            Order::Enrol { admission, authorities, reply } => {
                let member = admission.member;
                let outcome = match role {
                    MemberRole::Empty => self.enrol(*admission, authorities).await,
                    other => return answer(reply, Err(busy(&other))),
                };
                answer(reply, outcome.as_ref().map(|()| member).map_err(broken))?;
                outcome
            }
            Order::Reconnect { asked, reply } => match role {
                MemberRole::Member(active) => {
                    let readdressing = Readdressing::new(active, &self.config);
                    tokio::spawn(async move { reply.send(readdressing.reconnect(asked).await) });
                    Ok(())
                }
                other => answer(reply, Err(other.problem())),
            },
            Order::Rejoin { via, reply } => match role {
                MemberRole::Quarantined(quarantined) => {
                    let outcome = self.rejoin(&quarantined, &via).await;
                    answer(reply, outcome)
                }
                MemberRole::Member(_) => {
                    let text = "this member is not quarantined: there is nothing to rejoin";
                    answer(reply, Err(Problem::new(Code::FailedPrecondition, "not-quarantined", text)))
                }
                other => answer(reply, Err(other.problem())),
            },
        }
    }

    /// Starts the member that the disk holds. `cold` says that it found a log.
    async fn start_member(
        &mut self,
        mut disk: Box<dyn RaftDisk>,
        loaded: Loaded,
        admission: Admission,
        cold: bool,
    ) -> Result<(), ServerError> {
        let Loaded { hard_state, entries, snapshot, .. } = loaded;
        let wants_state = snapshot.is_some();
        let (state, disk) = blocking(move || {
            let state = if wants_state { state_of(&mut *disk)? } else { None };
            Ok::<_, ServerError>((state, disk))
        })
        .await?;
        if let Some(other) = state.as_ref().map(State::generation).filter(|other| *other != admission.generation) {
            return Err(ServerError::OtherGeneration { admission: admission.generation, store: other });
        }
        let is_copy = cold && tls::Fingerprint::read(&self.config.data_dir).is_some_and(|it| it.shows_copy());
        let credentials = Credentials {
            cluster: admission.cluster,
            generation: admission.generation,
            member: admission.member,
            secret: admission.secret.clone(),
            learner: admission.learner,
            encryption: self.encryption.clone(),
            run: uuid::Uuid::new_v4().as_u64_pair().0,
            new_addresses: Default::default(),
            is_copy: Arc::new(is_copy.into()),
        };
        let meter = StoreMeter::default();
        let history = self.config.data_dir.join(format!("history/{}", admission.cluster));
        let applied = state.as_ref().map(State::revision).unwrap_or_default();
        let (logged, committed) = (history.join("logged"), cluster::Revision(hard_state.commit));
        let open = move || {
            Ok::<_, ServerError>((
                Events::open(history.join("events"), applied, events::KEPT),
                UsageHistory::open(history.join("usage")),
            ))
        };
        let (events, usage) = blocking(open).await?;
        let member_setup = MemberSetup {
            config: replica::Config {
                id: admission.member,
                cluster: admission.cluster,
                started: self.started,
                cold: cold && state.is_some(),
                snapshot_every: self.config.snapshot_every,
            },
            start: Start { state, snapshot, hard_state, entries },
            disk,
            credentials: credentials.clone(),
            seeds: admission.members(),
            meter: meter.clone(),
            events,
            fences: Fences::new(self.config.fence.clone(), self.streams.clone()),
            streams: self.streams.clone(),
        };
        let runtime = Runtime::start(member_setup)?;
        let active = Arc::new(ActiveMember {
            handle: runtime.handle.clone(),
            admission,
            credentials,
            arrivals: runtime.arrivals.clone(),
            meter,
            secrets: Default::default(),
            sessions: Default::default(),
            usage,
            runs: Default::default(),
            hindrances: Default::default(),
            notify_programs: self.config.notify_programs.clone(),
            imports: Arc::default(),
            stays_learner: Mutex::new(BTreeSet::new()),
            pending_changes: PendingChanges::default(),
        });
        let tasks = vec![
            self.streams.spawn(crate::loops::run(Arc::clone(&active))),
            tokio::spawn(active.handle.low_disks.clone().watch(active.handle.id, self.config.data_dir.clone())),
            self.streams.spawn(crate::notify::report_outages(Arc::clone(&active))),
            tokio::spawn(crate::event_log::run(active.handle.clone(), logged, committed)),
            tokio::spawn(crate::ca_sync::run(Arc::clone(&active))),
            tokio::spawn(Readdressing::new(Arc::clone(&active), &self.config).run()),
            tokio::spawn(keep_identity_current(Arc::clone(&active), self.config.data_dir.clone())),
        ];
        self.running = Some(Running { runtime, tasks });
        self.set_role(MemberRole::Member(active)).await;
        Ok(())
    }

    /// Handles the end of the replica. After some ends the process stays, quarantined or removed; after others it
    /// stops.
    async fn over(&mut self, ended: Ended) -> Result<(), ServerError> {
        self.running = None;
        match ended {
            Ended::Stopped => Ok(()),
            Ended::Halted(Halt::Removed) => {
                info!("this member was removed from its cluster");
                self.set_role(MemberRole::Removed).await;
                Ok(())
            }
            Ended::Halted(reason @ Halt::LostData { .. }) => self.enter_quarantine(reason.to_string()).await,
            Ended::Store(StoreError::Damaged(damage)) => self.enter_quarantine(damage.to_string()).await,
            Ended::Halted(reason) => Err(ServerError::Halted(reason)),
            Ended::Store(error) => Err(ServerError::Disk(error)),
            Ended::Panicked => Err(ServerError::Panicked),
        }
    }

    async fn quarantined(&mut self, quarantine: Quarantine) {
        let Quarantine { reason, identity } = quarantine;
        let remedy = match self.encryption.is_on() {
            true => "`sudo quoratectl member rejoin` on this machine brings it back under a new id".to_owned(),
            false => {
                format!("`quoratectl member rejoin --member {}` brings it back under a new id", self.advertised_api())
            }
        };
        error!(reason, remedy, "quarantined: this member lost data and does not take part in the cluster");
        let quarantined = Damaged {
            why: reason,
            member: identity.map(|identity| MemberId(identity.member)),
            cluster: identity.map(|identity| ClusterId(u128::from_be_bytes(identity.cluster))),
            remedy,
        };
        self.set_role(MemberRole::Quarantined(Arc::new(quarantined))).await;
    }

    async fn set_role(&self, role: MemberRole) {
        let serving = match &role {
            MemberRole::Member(_) => ServingStatus::Serving,
            _ => ServingStatus::NotServing,
        };
        self.health.set_service_status("", serving).await;
        self.role.send_replace(role);
    }

    /// Whether the advertised addresses are more than a guess.
    fn knows_its_address(&self) -> bool {
        let is_given =
            |advertised: &Option<String>, bound: SocketAddr| advertised.is_some() || !bound.ip().is_unspecified();
        is_given(&self.config.advertise_api, self.api) && is_given(&self.config.advertise_peer, self.peer)
            || address::own_address().is_some()
    }

    fn advertised_api(&self) -> String {
        self.config.advertise_api.clone().unwrap_or_else(|| address::outward(self.api))
    }

    fn advertised_peer(&self) -> String {
        self.config.advertise_peer.clone().unwrap_or_else(|| address::outward(self.peer))
    }
}

enum Happened {
    Order(Option<Order>),
    Ended(Ended),
    Shutdown,
}

/// Waits for the end of the running member; forever if there is none.
async fn ended(running: &mut Option<Running>) -> Ended {
    match running {
        Some(running) => running.runtime.ended().await,
        None => std::future::pending().await,
    }
}

/// Updates the members in the identity file whenever they change, so that a damaged member knows which ones it can ask.
async fn keep_identity_current(active: Arc<ActiveMember>, data: std::path::PathBuf) {
    let mut views = active.handle.views();
    let mut admission = active.admission.clone();
    while views.changed().await.is_ok() {
        let view = Arc::clone(&views.borrow_and_update());
        let Some(state) = &view.state else { continue };
        let same = state.members().count() == admission.seeds.len()
            && state.members().zip(&admission.seeds).all(|(member, known)| {
                member.id.0 == known.member && *member.api_address == *known.api && *member.peer_address == *known.peer
            });
        if same {
            // A busy log must not keep this task busy too.
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        admission.seeds = state.members().map(|member| seed(member)).collect();
        let (written, data) = (admission.clone(), data.clone());
        if let Err(error) = blocking(move || written.write(&data)).await {
            warn!(error = %chain(&error), "could not update the members in member.toml");
        }
    }
}

pub(crate) fn seed(member: &Member) -> Seed {
    Seed {
        member: member.id.0,
        name: member.name.to_string(),
        peer: member.peer_address.to_string(),
        api: member.api_address.to_string(),
    }
}

/// Whether the member ever spoke to others or took an order. A cluster whose creation was interrupted did not.
fn took_part(loaded: &Loaded) -> bool {
    loaded.hard_state.vote != 0 || loaded.hard_state.term > 1 || !loaded.entries.is_empty()
}

pub(crate) fn identity(admission: &Admission) -> Identity {
    Identity {
        cluster: admission.cluster.0.to_be_bytes(),
        member: admission.member.0,
        incarnation: admission.generation.number,
    }
}

pub(crate) fn body_of(state: &State) -> Vec<u8> {
    proto::snapshot::encode(state).fold(Vec::new(), |mut body, piece| {
        body.extend_from_slice(&piece);
        body
    })
}

pub(crate) fn state_of(disk: &mut dyn RaftDisk) -> Result<Option<State>, ServerError> {
    let Some((_, body)) = disk.load_snapshot()? else { return Ok(None) };
    proto::snapshot::decode(&body).map(Some).map_err(|error| ServerError::Snapshot(error.to_string()))
}

/// Converts an error that stops the process for the caller that caused it.
fn broken(error: &ServerError) -> Problem {
    Problem::new(Code::Internal, "internal", chain(error))
}

/// Answers an order. The caller may be gone; then nobody needs the answer.
fn answer<T>(reply: oneshot::Sender<Result<T, Problem>>, outcome: Result<T, Problem>) -> Result<(), ServerError> {
    let _ = reply.send(outcome);
    Ok(())
}

/// Runs disk work outside the threads that answer calls.
async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}
