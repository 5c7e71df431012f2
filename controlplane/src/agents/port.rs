//! The port for agents: heartbeats to every member, one session with the leader. The hello at the beginning of a stream
//! proves which node speaks; a heartbeat for another node is refused and ends the stream. Streams need no task and no
//! queue of their own: a stream of answers reads what has arrived whenever it is polled.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use cluster::{Authorities, ClockReading, NodeId, WallTime, addresses, level};
use proto::convert::{generation, generation_id};
use proto::wire::agents_server::Agents;
use proto::wire::{self, from_agent, from_inside, heartbeat_down, heartbeat_up, to_agent};
use proto::{Problem, v1};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::joining;
use super::tasks::{QUEUE, told};
use crate::agent_sessions::{Entered, ExecStream};
use crate::member::ActiveMember;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, leader, without_leader};
use crate::runtime::wire::wide;
use crate::runtime::{OpenLink, QueueReceiver, View, agent_queue};
use crate::secret::Secret;

/// Paths of the agent calls that members pass on.
pub const JOIN: &str = "/quorate.wire.v1.Agents/Join";
pub const ENTER: &str = "/quorate.wire.v1.Agents/Enter";
/// Maximum number of acknowledgements that wait for an agent that does not read.
const HEARTBEATS_QUEUE: usize = 16;
/// Maximum number of orders that wait for an agent. At most one desired set is among them.
const SESSION_QUEUE: usize = 64;

#[derive(Clone)]
pub struct AgentApi(pub Gateway);

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl AgentApi {
    /// Returns a connection to the leader's port for agents.
    fn way_to_leader(&self, view: &View, context: &CallContext) -> Result<Channel, Status> {
        let leader = leader(view).filter(|_| !context.passed_on);
        let leader = leader.ok_or_else(|| status(without_leader(view)))?;
        let address = addresses(&leader.peer_address).next().unwrap_or_default().into();
        self.0.channel(&address).map_err(status)
    }
}

#[tonic::async_trait]
impl Agents for AgentApi {
    /// As `NodeService.Join`, for a machine that reaches only this port.
    async fn join(&self, call: Request<wire::AgentJoin>) -> Result<Response<wire::AgentJoined>, Status> {
        let context = CallContext::of(&call);
        let active = self.0.active().map_err(status)?;
        if active.credentials.encryption.is_on() {
            let problem =
                Problem::new(Code::PermissionDenied, "token-required", "this cluster admits machines by token only");
            return Err(status(
                problem.hint("`quoratectl cluster join-token --nodes 1` creates one for `quoratectl join`"),
            ));
        }
        let view = active.handle.view();
        if !view.leads {
            return context.unary(self.way_to_leader(&view, &context)?, JOIN, call.get_ref()).await;
        }
        let mut asked = join_request(call.into_inner()).map_err(status)?;
        let id = Identity::of(&mut asked, &context, &self.0)?.id;
        let joined = joining::join(&active, id, asked).await.map_err(|failure| match failure {
            Failure::Final(problem) => status(problem),
            Failure::Moved => status(error::not_leader(None)),
            Failure::Unknown => status(error::failed(&replica::ProposeError::Lost, None)),
        })?;
        let node = joined.node.trim_start_matches('n').parse().unwrap_or_default();
        let secret = Secret::from_hex(&joined.secret).expect("made here a moment ago");
        Ok(Response::new(wire::AgentJoined {
            cluster: active.credentials.cluster.0.to_be_bytes().to_vec().into(),
            generation: joined.generation,
            generation_id: generation_id(active.credentials.generation),
            node,
            secret: secret.bytes().to_vec().into(),
            members: joined.members,
        }))
    }

    async fn enter(&self, call: Request<wire::Entering>) -> Result<Response<wire::Entered>, Status> {
        let context = CallContext::of(&call);
        let active = self.0.active().map_err(status)?;
        let view = active.handle.view();
        if !view.leads {
            return context.unary(self.way_to_leader(&view, &context)?, ENTER, call.get_ref()).await;
        }
        joining::enter(&active, call.into_inner())
            .await
            .map(Response::new)
            .map_err(|failure| status(told(&active, failure)))
    }

    /// Returns the padding to nodes of this cluster.
    async fn echo(&self, call: Request<wire::EchoRequest>) -> Result<Response<wire::EchoReply>, Status> {
        let active = self.0.active().map_err(status)?;
        let wire::EchoRequest { hello, padding } = call.into_inner();
        who(&active, &active.handle.view(), &hello.unwrap_or_default()).map_err(status)?;
        Ok(Response::new(wire::EchoReply { padding }))
    }

    type HeartbeatsStream = Answers<wire::HeartbeatDown>;

    async fn heartbeats(
        &self,
        call: Request<Streaming<wire::HeartbeatUp>>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        let active = self.0.active().map_err(status)?;
        let mut incoming = call.into_inner();
        let hello = match incoming.message().await?.and_then(|first| first.message) {
            Some(heartbeat_up::Message::Hello(hello)) => hello,
            _ => return Err(status(not_a_hello())),
        };
        let node = match who(&active, &active.handle.view(), &hello) {
            Ok(node) => node,
            Err(problem) => {
                let refused = heartbeat_down::Message::Refused(refused(&problem));
                let answer = wire::HeartbeatDown { message: Some(refused) };
                return Ok(Response::new(Box::pin(tokio_stream::once(Ok(answer)))));
            }
        };
        let (out, answers) = agent_queue(HEARTBEATS_QUEUE);
        let link = active.handle.open_heartbeats(out);
        Ok(Response::new(Box::pin(Beats { incoming, answers, link, node, over: false })))
    }

    type SessionStream = Answers<wire::ToAgent>;

    async fn session(
        &self,
        call: Request<Streaming<wire::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let active = self.0.active().map_err(status)?;
        let server_name = call.extensions().get::<tls::Caller>().and_then(|caller| caller.server_name.clone());
        let mut incoming = call.into_inner();
        let hello = match incoming.message().await?.and_then(|first| first.message) {
            Some(from_agent::Message::Hello(hello)) => hello,
            _ => return Err(status(not_a_hello())),
        };
        let view = active.handle.view();
        let only = |message| -> Self::SessionStream {
            Box::pin(tokio_stream::once(Ok(wire::ToAgent { message: Some(message) })))
        };
        let node = match who(&active, &view, &hello) {
            Ok(node) => node,
            Err(problem) => return Ok(Response::new(only(to_agent::Message::Refused(refused(&problem))))),
        };
        if !view.leads {
            return Ok(Response::new(only(to_agent::Message::NotLeader(not_leader(&view)))));
        }
        let (out, orders) = agent_queue(SESSION_QUEUE);
        let entered = active.sessions.enter(node, hello.feature_level, server_name);
        let link = active.handle.open_session(node, active.credentials.generation, out);
        let welcome = wire::AgentWelcome { member: active.handle.id.0, feature_level: proto::FEATURE_LEVEL };
        Ok(Response::new(Box::pin(Session {
            incoming,
            orders,
            entered,
            link,
            node,
            active,
            first: Some(to_agent::Message::Welcome(welcome)),
            authorities: Arc::default(),
            over: false,
        })))
    }

    type TalkStream = Answers<wire::ToInside>;

    async fn talk(&self, call: Request<Streaming<wire::FromInside>>) -> Result<Response<Self::TalkStream>, Status> {
        let active = self.0.active().map_err(status)?;
        let mut heard = call.into_inner();
        let Some(from_inside::Message::Hello(wire::TalkHello { agent: Some(agent), task })) =
            heard.message().await?.and_then(|first| first.message)
        else {
            return Err(status(not_a_hello()));
        };
        let node = who(&active, &active.handle.view(), &agent).map_err(status)?;
        let (say, said) = mpsc::channel(QUEUE);
        if !active.sessions.opened(node, task, ExecStream { heard: Box::pin(heard), say }) {
            return Err(status(Problem::new(Code::NotFound, "not-awaited", "nobody waits for this task any more")));
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(said))))
    }
}

/// Returns the node that opened a stream, after checking its secret.
fn who(active: &ActiveMember, view: &View, hello: &wire::AgentHello) -> Result<NodeId, Problem> {
    let problem = |code, reason, text: &str| Err(Problem::new(code, reason, text));
    if wide("cluster", &hello.cluster).ok() != Some(active.credentials.cluster.0) {
        return problem(Code::FailedPrecondition, "other-cluster", "this member belongs to another cluster");
    }
    let ours = active.credentials.generation;
    if generation(hello.generation, &hello.generation_id) != Ok(ours) {
        let text = format!(
            "this is generation {ours} of the cluster. To let the node join it, run `quorate-agent cross-over --generation \
             {ours}` there"
        );
        return problem(Code::FailedPrecondition, "other-generation", &text);
    }
    let state = view.state.as_ref().ok_or_else(error::no_state)?;
    let Some(node) = state.node(NodeId(hello.node)) else {
        return problem(Code::Unauthenticated, "unknown-node", "this node does not exist");
    };
    if Secret::from_bytes(&hello.secret).is_none_or(|secret| secret.hash() != node.secret) {
        return problem(Code::Unauthenticated, "wrong-secret", "the secret is wrong");
    }
    if hello.feature_level < level::FLOOR {
        let text = format!("the agent of {} {}", node.name, level::BELOW_FLOOR);
        return problem(Code::FailedPrecondition, "version-too-old", &text);
    }
    Ok(node.id)
}

fn not_a_hello() -> Problem {
    Problem::new(Code::InvalidArgument, "not-a-hello", "the stream did not begin with a hello")
}

fn refused(problem: &Problem) -> wire::Refused {
    wire::Refused { reason: problem.reason.to_string(), text: problem.message.to_string() }
}

fn not_leader(view: &View) -> wire::NotLeader {
    let known = leader(view);
    wire::NotLeader {
        leader: known.map_or(0, |leader| leader.id.0),
        peer_address: known.map_or_else(String::new, |leader| leader.peer_address.to_string()),
        api_address: known.map_or_else(String::new, |leader| leader.api_address.to_string()),
    }
}

fn join_request(asked: wire::AgentJoin) -> Result<v1::JoinRequest, Problem> {
    let role = match asked.role() {
        wire::NodeRole::Unspecified => v1::NodeRole::Unspecified,
        wire::NodeRole::Active => v1::NodeRole::Active,
        wire::NodeRole::Standby => v1::NodeRole::Standby,
    };
    let request_id = match &asked.request {
        Some(id) => {
            let session = wide("request.session", &id.session)?;
            format!("{}/{}", uuid::Uuid::from_u128(session), id.sequence)
        }
        None => String::new(),
    };
    let wire::AgentJoin { name, labels, failure_domain, .. } = asked;
    Ok(v1::JoinRequest { request_id, name, role: role.into(), labels, failure_domain, never_paused: false })
}

/// The heartbeats of one agent and their acknowledgements.
struct Beats {
    incoming: Streaming<wire::HeartbeatUp>,
    answers: QueueReceiver<HeartbeatReply>,
    link: OpenLink,
    node: NodeId,
    over: bool,
}

impl Beats {
    fn take(&self, message: wire::HeartbeatUp) -> Result<(), Problem> {
        let Some(heartbeat_up::Message::Heartbeat(heartbeat)) = message.message else { return Err(not_a_heartbeat()) };
        let heartbeat = Heartbeat::try_from(heartbeat)?;
        if heartbeat.node != self.node {
            return Err(other_node("a heartbeat", heartbeat.node, self.node));
        }
        self.link.heartbeat(self.node, heartbeat);
        Ok(())
    }
}

fn other_node(what: &str, named: NodeId, speaks: NodeId) -> Problem {
    Problem::new(Code::PermissionDenied, "other-node", format!("{what} for {named} on the stream of {speaks}"))
}

fn not_a_heartbeat() -> Problem {
    Problem::new(Code::InvalidArgument, "not-a-heartbeat", "only heartbeats may follow the hello")
}

impl Stream for Beats {
    type Item = Result<wire::HeartbeatDown, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.over {
            return Poll::Ready(None);
        }
        while let Poll::Ready(message) = Pin::new(&mut self.incoming).poll_next(cx) {
            let Some(Ok(message)) = message else { return Poll::Ready(None) };
            if let Err(problem) = self.take(message) {
                self.over = true;
                let refused = heartbeat_down::Message::Refused(refused(&problem));
                return Poll::Ready(Some(Ok(wire::HeartbeatDown { message: Some(refused) })));
            }
        }
        let answer = ready!(self.answers.poll(cx));
        Poll::Ready(answer.map(|answer| {
            let reply = wire::HeartbeatReply::from(&answer);
            Ok(wire::HeartbeatDown { message: Some(heartbeat_down::Message::Reply(reply)) })
        }))
    }
}

/// The session of one agent with this member as leader.
struct Session {
    incoming: Streaming<wire::FromAgent>,
    orders: QueueReceiver<ToAgent>,
    entered: Entered,
    link: OpenLink,
    node: NodeId,
    active: Arc<ActiveMember>,
    first: Option<to_agent::Message>,
    /// Those that the agent was told.
    authorities: Arc<Authorities>,
    over: bool,
}

impl Session {
    /// Returns the authorities of the cluster if the agent does not know them.
    fn news(&mut self) -> Option<to_agent::Message> {
        let view = self.active.handle.view();
        let now = view.state.as_ref()?.authorities();
        if Arc::ptr_eq(now, &self.authorities) || *now == self.authorities {
            return None;
        }
        self.authorities = Arc::clone(now);
        Some(to_agent::Message::Authorities((&**now).into()))
    }

    fn take(&mut self, message: wire::FromAgent) -> Result<(), Problem> {
        self.entered.spoke();
        if let Some(from_agent::Message::Task(report)) = message.message {
            self.entered.deliver(report);
            return Ok(());
        }
        if let Some(from_agent::Message::WallUnixMs(time)) = message.message {
            self.entered.note_clock(ClockReading { time: WallTime(time), taken: crate::clock::lease_clock() });
            return Ok(());
        }
        if let Some(from_agent::Message::ShuttingDown(asked)) = message.message {
            tokio::spawn(super::reboots::shutting_down(Arc::clone(&self.active), self.node, asked));
            return Ok(());
        }
        let said = match ToLeader::try_from(message)? {
            ToLeader::Register(registration) if registration.node != self.node => {
                return Err(other_node("a registration", registration.node, self.node));
            }
            // The agent repeats this at growing intervals, so it arrives once every member can read it.
            ToLeader::Finds { .. } if self.level() < proto::level::SYSTEM => return Ok(()),
            ToLeader::Finds { incarnation, report } => {
                ToLeader::Finds { incarnation, report: proto::level::reduced(report, self.level()) }
            }
            ToLeader::Report { incarnation, reports } => {
                let level = self.level();
                let reports = reports.into_iter().map(|report| proto::level::plain(report, level)).collect();
                ToLeader::Report { incarnation, reports }
            }
            ToLeader::Lun { incarnation, mut report } if self.level() < cluster::level::V0_7 => {
                Arc::make_mut(&mut report).view.is_lio = false;
                ToLeader::Lun { incarnation, report }
            }
            said => said,
        };
        self.link.said(said);
        Ok(())
    }

    /// Returns the feature level up to which reports of this node are kept: the level that every member reads, or the
    /// level already in the state. A member that cannot read that level has stopped anyway, and must not cost the node
    /// its containers.
    fn level(&self) -> u32 {
        let view = self.active.handle.view();
        let Some(state) = &view.state else { return 0 };
        let kept = state.node_report(self.node).map_or(0, |kept| proto::level::of_report(&kept.report));
        self.active.handle.read_by_all(state).max(kept)
    }

    fn last(&mut self, message: to_agent::Message) -> Poll<Option<Result<wire::ToAgent, Status>>> {
        self.over = true;
        Poll::Ready(Some(Ok(wire::ToAgent { message: Some(message) })))
    }
}

impl Stream for Session {
    type Item = Result<wire::ToAgent, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.over {
            return Poll::Ready(None);
        }
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(wire::ToAgent { message: Some(first) })));
        }
        while let Poll::Ready(message) = Pin::new(&mut self.incoming).poll_next(cx) {
            let Some(Ok(message)) = message else { return Poll::Ready(None) };
            if let Err(problem) = self.take(message) {
                return self.last(to_agent::Message::Refused(refused(&problem)));
            }
        }
        // The agent speaks every few seconds, so it hears of a change soon.
        if let Some(news) = self.news() {
            return Poll::Ready(Some(Ok(wire::ToAgent { message: Some(news) })));
        }
        if let Poll::Ready(Some(asked)) = self.entered.asks.poll_recv(cx) {
            return Poll::Ready(Some(Ok(wire::ToAgent { message: Some(asked) })));
        }
        match ready!(self.orders.poll(cx)) {
            Some(order) => Poll::Ready(Some(Ok(wire::ToAgent::from(&order)))),
            // The replica has closed the session: it no longer leads, or the node has opened another one.
            None => {
                let view = self.active.handle.view();
                self.last(to_agent::Message::NotLeader(not_leader(&view)))
            }
        }
    }
}
