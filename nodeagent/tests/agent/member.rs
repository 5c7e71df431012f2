//! A member as an agent sees it, without a cluster behind it: answers heartbeats, registers nodes, sends desired
//! sets. Keeps everything it receives for the test.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster::agent::{
    Answer, DesiredItem, DesiredSet, Heartbeat, HeartbeatReply, MembershipIdentity, SpecDigest, ToAgent, ToLeader,
    Wanted, WantedSpec,
};
use cluster::command::{Registration, Reported};
use cluster::{
    ContainerId, ContainerSpec, Epoch, Generation, Incarnation, LeaseTerms, MemberId, Name, Observed, OnQuorumLoss,
    Proof, Resources, Revision, Span, Storage, StorageKind, Template, TemplateKind,
};
use futures_util::Stream;
use proto::wire::agents_server::{Agents, AgentsServer};
use proto::wire::{self, from_agent, heartbeat_down, heartbeat_up, to_agent};
use tokio::sync::{oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub const SECRET: &[u8] = b"a secret of sixteen and more bytes";
pub const NODE: u64 = 3;
pub const CLUSTER: u128 = 7;

/// State that all members of the test share, as if it were replicated.
pub struct SharedState {
    pub terms: LeaseTerms,
    pub incarnation: u64,
    pub registrations: Vec<Registration>,
    pub ended: Vec<(u64, Proof)>,
    pub revision: u64,
    pub wanted: BTreeMap<u64, (DesiredItem, Arc<WantedSpec>)>,
    /// Every report about an epoch, in order.
    pub reports: Vec<(u64, u64, Reported)>,
    pub heartbeats: Vec<Heartbeat>,
    /// Members that welcomed the agent, in order.
    pub sessions: Vec<u64>,
    /// Number of times that a member that does not lead was asked for a session, and named the leader.
    pub asked_in_vain: u64,
    /// The leader, or 0.
    pub leader: u64,
    pub silent: bool,
    /// A member whose answers get lost while its connections stay open.
    pub mute: u64,
    pub leave: bool,
    pub membership: Option<Arc<MembershipIdentity>>,
}

/// Shared by all members.
#[derive(Clone)]
pub struct Shared {
    shared_state: Arc<Mutex<SharedState>>,
    changed: watch::Sender<u64>,
}

impl Shared {
    pub fn new(terms: LeaseTerms) -> Shared {
        let shared_state = SharedState {
            terms,
            incarnation: 0,
            registrations: Vec::new(),
            ended: Vec::new(),
            revision: 100,
            wanted: BTreeMap::new(),
            reports: Vec::new(),
            heartbeats: Vec::new(),
            sessions: Vec::new(),
            asked_in_vain: 0,
            leader: 1,
            silent: false,
            mute: 0,
            leave: false,
            membership: None,
        };
        Shared { shared_state: Arc::new(Mutex::new(shared_state)), changed: watch::channel(0).0 }
    }

    pub fn shared_state(&self) -> MutexGuard<'_, SharedState> {
        self.shared_state.lock().expect("no panic while it is held")
    }

    /// Changes the state and wakes every session.
    pub fn change(&self, change: impl FnOnce(&mut SharedState)) {
        let mut shared_state = self.shared_state();
        change(&mut shared_state);
        shared_state.revision += 1;
        drop(shared_state);
        self.changed.send_modify(|count| *count += 1);
    }

    /// Orders `container` to run `script` under `epoch` on the storage at `share`.
    pub fn want(&self, container: u64, epoch: u64, policy: OnQuorumLoss, script: &[&str], share: &std::path::Path) {
        let name = |text: &str| Name::new(text).expect("good");
        let spec = Arc::new(WantedSpec {
            volume_access: Default::default(),
            disks: Arc::default(),
            container: ContainerId(container),
            spec: Arc::new(ContainerSpec {
                command: script.iter().map(|word| Box::from(*word)).collect(),
                environment: Arc::new(BTreeMap::from([("COLOUR".to_owned(), "blue".to_owned())])),
                on_quorum_loss: policy,
                stop_grace: Span::millis(500),
                ..ContainerSpec::new(
                    name(&format!("c{container}")),
                    name("plain"),
                    name("share"),
                    Resources { cpu_millis: 10, memory_bytes: 1 << 20 },
                )
            }),
            template: Arc::new(Template {
                name: Name::new("plain").expect("good"),
                version: "1".into(),
                digest: "".into(),
                kind: TemplateKind::Os,
                path: "".into(),
                registered: Revision(1),
                bytes: 0,
                defaults: Default::default(),
                origin: "".into(),
                architecture: "".into(),
            }),
            storage: Arc::new(Storage::new(
                Name::new("share").expect("good"),
                StorageKind::Directory { path: share.to_str().expect("text").into() },
                Revision(1),
            )),
            applications: Arc::default(),
            health: None,
            interfaces: Arc::default(),
            job: None,
            live: None,
            folders: Default::default(),
        });
        let item = DesiredItem {
            container: ContainerId(container),
            epoch: Epoch(epoch),
            on_quorum_loss: policy,
            wanted: Wanted::Run,
            spec: SpecDigest(u128::from(container) << 64 | u128::from(epoch)),
        };
        self.change(|shared_state| drop(shared_state.wanted.insert(container, (item, spec))));
    }

    pub fn want_stopped(&self, container: u64) {
        self.change(|shared_state| {
            shared_state.wanted.get_mut(&container).expect("wanted before").0.wanted = Wanted::Stop
        });
    }

    /// The last report about an epoch.
    pub fn said(&self, container: u64, epoch: u64) -> Option<Observed> {
        let shared_state = self.shared_state();
        let said = shared_state.reports.iter().rev().find(|report| (report.0, report.1) == (container, epoch));
        match said.map(|report| report.2.clone()) {
            Some(Reported::Observed(observed)) => Some(observed),
            _ => None,
        }
    }
}

impl SharedState {
    fn desired(&self) -> wire::ToAgent {
        let set = DesiredSet {
            generation: Generation::numbered(1),
            incarnation: Incarnation(self.incarnation),
            revision: Revision(self.revision),
            terms: self.terms,
            items: self.wanted.values().map(|(item, _)| *item).collect(),
            specs: self.wanted.values().map(|(item, spec)| (item.spec, spec.clone())).collect(),
            watch: Arc::default(),
            services: Arc::default(),
        };
        (&ToAgent::Desired(Arc::new(set))).into()
    }

    fn not_leader(&mut self) -> wire::NotLeader {
        self.asked_in_vain += 1;
        let addresses = self.membership.iter().flat_map(|membership| membership.addresses.iter());
        let hint = addresses.clone().find(|(member, _)| member.0 == self.leader);
        let peer_address = hint.map_or_else(String::new, |(_, address)| address.to_string());
        wire::NotLeader { leader: self.leader, peer_address, api_address: String::new() }
    }

    fn hear(&mut self, said: ToLeader) -> Vec<wire::ToAgent> {
        match said {
            ToLeader::Register(registration) if registration.ends.0 == self.incarnation => {
                self.revision += 1;
                self.incarnation = self.revision;
                // A new incarnation has no assignments. As in the real state, containers with `keep` belong to it,
                // and the others are displaced.
                self.wanted.retain(|_, (item, _)| item.on_quorum_loss == OnQuorumLoss::Keep);
                self.registrations.push(*registration);
                let registered = ToAgent::Registered {
                    generation: Generation::numbered(1),
                    incarnation: Incarnation(self.incarnation),
                    revision: Revision(self.revision),
                    terms: self.terms,
                };
                vec![(&registered).into(), self.desired()]
            }
            ToLeader::Register(_) => {
                let reason = "another incarnation is current".into();
                vec![(&ToAgent::NotRegistered { current: Incarnation(self.incarnation), reason }).into()]
            }
            ToLeader::Report { incarnation, reports } => {
                assert!(incarnation.0 <= self.incarnation, "a report of the future");
                let report = |report: cluster::command::Report| (report.container.0, report.epoch.0, report.what);
                self.reports.extend(reports.into_iter().map(report));
                Vec::new()
            }
            ToLeader::Ended { incarnation, proof } => {
                self.ended.push((incarnation.0, proof));
                vec![(&ToAgent::Void { incarnation }).into()]
            }
            ToLeader::TermsInForce { .. } | ToLeader::ClassChanged { .. } | ToLeader::Finds { .. } => Vec::new(),
            ToLeader::Serves { .. } | ToLeader::Disks { .. } | ToLeader::Mirrors { .. } | ToLeader::Lun { .. } => {
                Vec::new()
            }
            ToLeader::Holding { .. } => vec![self.desired()],
        }
    }
}

/// One running member. Dropping it closes every connection at once.
pub struct Member {
    pub id: u64,
    pub address: SocketAddr,
    _stop: oneshot::Sender<()>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Member {
    /// Port 0 in `address` means any port.
    pub fn start(id: u64, shared: &Shared, address: SocketAddr) -> Member {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
        let listener = {
            let _within = runtime.enter();
            let listen = || {
                let socket = tokio::net::TcpSocket::new_v4()?;
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;
                socket.listen(64)
            };
            let mut listener = listen();
            // An earlier member on this port may still be closing its connections.
            crate::until("the port is free", || {
                if listener.is_err() {
                    listener = listen();
                }
                listener.is_ok()
            });
            listener.expect("listens")
        };
        let address = listener.local_addr().expect("address");
        let (stop, stopped) = oneshot::channel::<()>();
        let service = AgentsServer::new(Service { id, shared: shared.clone() });
        runtime.spawn(async move {
            let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
            let stopped = async { drop(stopped.await) };
            let _ = tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming_shutdown(incoming, stopped)
                .await;
        });
        Member { id, address, _stop: stop, runtime: Some(runtime) }
    }
}

/// Makes all members acknowledge the membership of `members` from now on.
pub fn agree(shared: &Shared, members: &[&Member]) {
    agree_at(shared, members, 1);
}

/// The same, as a later entry of the log.
pub fn agree_later(shared: &Shared, members: &[&Member]) {
    agree_at(shared, members, 2);
}

fn agree_at(shared: &Shared, members: &[&Member], index: u64) {
    let voters: Arc<[MemberId]> = members.iter().map(|member| MemberId(member.id)).collect();
    let addresses = members.iter().map(|member| (MemberId(member.id), member.address.to_string().into())).collect();
    let identity =
        MembershipIdentity { term: 1, index, voters, outgoing: [].into(), addresses, readdressed: Default::default() };
    shared.shared_state().membership = Some(Arc::new(identity));
}

struct Service {
    id: u64,
    shared: Shared,
}

type Sent<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn check(hello: &wire::AgentHello) -> Result<(), wire::Refused> {
    let right = hello.cluster == CLUSTER.to_be_bytes()[..] && hello.node == NODE && hello.secret == SECRET;
    let refused = || wire::Refused { reason: "wrong-secret".into(), text: "who are you?".into() };
    right.ok_or_else(refused)
}

#[tonic::async_trait]
impl Agents for Service {
    type HeartbeatsStream = Sent<wire::HeartbeatDown>;
    type SessionStream = Sent<wire::ToAgent>;
    type TalkStream = Sent<wire::ToInside>;

    async fn talk(&self, _: Request<Streaming<wire::FromInside>>) -> Result<Response<Self::TalkStream>, Status> {
        Err(Status::unimplemented("this member asks for nothing inside"))
    }

    async fn join(&self, _: Request<wire::AgentJoin>) -> Result<Response<wire::AgentJoined>, Status> {
        Err(Status::unimplemented("this member admits nobody"))
    }

    async fn enter(&self, _: Request<wire::Entering>) -> Result<Response<wire::Entered>, Status> {
        Err(Status::unimplemented("this member admits nobody"))
    }

    async fn echo(&self, request: Request<wire::EchoRequest>) -> Result<Response<wire::EchoReply>, Status> {
        Ok(Response::new(wire::EchoReply { padding: request.into_inner().padding }))
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<wire::HeartbeatUp>>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        let (mut incoming, shared, id) = (request.into_inner(), self.shared.clone(), self.id);
        let (down, answers) = tokio::sync::mpsc::channel(16);
        tokio::spawn(async move {
            while let Ok(Some(up)) = incoming.message().await {
                let message = match up.message {
                    Some(heartbeat_up::Message::Hello(hello)) => match check(&hello) {
                        Ok(()) => continue,
                        Err(refused) => heartbeat_down::Message::Refused(refused),
                    },
                    Some(heartbeat_up::Message::Heartbeat(heartbeat)) => {
                        let echo = Heartbeat::try_from(heartbeat).expect("a whole heartbeat");
                        let mut shared_state = shared.shared_state();
                        shared_state.heartbeats.push(echo);
                        let current = echo.incarnation.0 == shared_state.incarnation;
                        let (true, false, Some(membership)) =
                            (current, shared_state.silent || shared_state.mute == id, &shared_state.membership)
                        else {
                            continue;
                        };
                        let answer = Answer::Acknowledged(membership.clone());
                        let reply = HeartbeatReply { member: MemberId(id), echo, answer };
                        heartbeat_down::Message::Reply((&reply).into())
                    }
                    None => continue,
                };
                if down.send(Ok(wire::HeartbeatDown { message: Some(message) })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    async fn session(
        &self,
        request: Request<Streaming<wire::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (mut incoming, shared, id) = (request.into_inner(), self.shared.clone(), self.id);
        let (down, answers) = tokio::sync::mpsc::channel(64);
        tokio::spawn(async move {
            let Ok(Some(wire::FromAgent { message: Some(from_agent::Message::Hello(hello)) })) =
                incoming.message().await
            else {
                return;
            };
            let say = |message| Ok(wire::ToAgent { message: Some(message) });
            if let Err(refused) = check(&hello) {
                let _ = down.send(say(to_agent::Message::Refused(refused))).await;
                return;
            }
            if shared.shared_state().leader != id {
                let not = shared.shared_state().not_leader();
                let _ = down.send(say(to_agent::Message::NotLeader(not))).await;
                return;
            }
            let _ = down
                .send(say(to_agent::Message::Welcome(wire::AgentWelcome {
                    member: id,
                    feature_level: proto::FEATURE_LEVEL,
                })))
                .await;
            shared.shared_state().sessions.push(id);
            let mut changed = shared.changed.subscribe();
            loop {
                let words = tokio::select! {
                    said = incoming.message() => match said {
                        Ok(Some(wire::FromAgent { message: Some(from_agent::Message::WallUnixMs(_)) })) => continue,
                        Ok(Some(said)) => {
                            let said = ToLeader::try_from(said).expect("whole words");
                            shared.shared_state().hear(said)
                        }
                        _ => return,
                    },
                    _ = changed.changed() => {
                        let shared_state = shared.shared_state();
                        if shared_state.leader != id {
                            return;
                        }
                        let mut words = vec![shared_state.desired()];
                        if shared_state.leave {
                            words.push(wire::ToAgent { message: Some(to_agent::Message::PleaseLeave(wire::Nothing {})) });
                        }
                        words
                    }
                };
                for word in words {
                    if down.send(Ok(word)).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }
}
