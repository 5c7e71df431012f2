//! The way of every call to the leader. A member that does not lead passes the call on, once. Calls that only read or
//! that carry a request id are repeated until their deadline, so that a change of leader is only a delay.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::{Applied, Authorities, Command, Member, Name, NodeId, RequestId, SessionId, State, WallTime};
use prost::Message;
use proto::convert::request::{Identified, Mutation};
use proto::convert::view::Sight;
use proto::{Problem, v1, was_never_sent};
use replica::ProposeError;
use tokio::sync::{mpsc, watch};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};
use uuid::Uuid;

use super::error::{self, status};
use super::forwarding::{CallContext, decoded};
use super::limits::{Limits, Paces, Streams};
use crate::encryption::CONNECT;
use crate::member::{ActiveMember, MemberRole, Order};
use crate::runtime::{Handle, View};

/// Interval at which the leader is looked up while there is none.
const LOOK: Duration = Duration::from_millis(50);
/// A client without encryption is reported for this long after its last call.
const LATELY: Duration = Duration::from_secs(600);
/// Maximum number of such clients.
const PLAIN_MAX: usize = 1_000;
/// Maximum size of a request.
pub const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum size of an answer: a page of 1,000 objects.
pub const ANSWER_BYTES: usize = 64 << 20;

/// Access to the member for all services. Cheap to clone.
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

struct Inner {
    role: watch::Receiver<MemberRole>,
    /// Where others reach this process.
    address: v1::MemberAddress,
    orders: mpsc::Sender<Order>,
    streams: Streams,
    paces: Paces,
    /// Clients that called without encryption although the cluster has it, and when they did last.
    plain_clients: Mutex<BTreeMap<IpAddr, Instant>>,
    /// Connections to other members, by address.
    channels: Mutex<Channels>,
}

/// A connection is used only while the cluster's encryption stays as it was when the connection was made.
type Channels = HashMap<Arc<str>, (Channel, Arc<Authorities>)>;

cluster::shareable!(Inner { role, address, orders, streams, paces, plain_clients, channels });

/// Effect of carrying out a call twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The call only reads.
    Reads,
    /// The request id of the call gives it one effect.
    Harmless,
    /// It would have its effect again.
    Harmful,
}

/// Reasons why a call could not be carried out here.
pub enum Failure {
    Final(Problem),
    /// Nothing happened. The call can go to the leader.
    Moved,
    /// The call may have had its effect.
    Unknown,
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        if leads_no_more(&problem) { Failure::Moved } else { Failure::Final(problem) }
    }
}

/// Whether a member took no part in the call, because another one leads or will lead.
fn leads_no_more(problem: &Problem) -> bool {
    let reasons = [error::NOT_LEADER, error::NO_QUORUM, "no-state", "no-cluster", "quarantined"];
    problem.code == Code::Unavailable && reasons.contains(&&*problem.reason)
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::NoQuorum => Failure::Moved,
            ProposeError::Lost => Failure::Unknown,
            other => Failure::Final(error::failed(&other, None)),
        }
    }
}

impl Gateway {
    pub fn new(
        role: watch::Receiver<MemberRole>,
        orders: mpsc::Sender<Order>,
        limits: &Limits,
        address: v1::MemberAddress,
    ) -> Gateway {
        let (streams, paces) = (Streams::new(limits.streams), Paces::new(limits));
        Gateway(Arc::new(Inner {
            role,
            address,
            orders,
            streams,
            paces,
            plain_clients: Mutex::default(),
            channels: Mutex::default(),
        }))
    }

    pub fn role(&self) -> MemberRole {
        self.0.role.borrow().clone()
    }

    pub fn address(&self) -> &v1::MemberAddress {
        &self.0.address
    }

    /// Remembers a client that has not moved to encryption.
    pub fn called_plainly(&self, client: IpAddr) {
        let mut clients = self.0.plain_clients.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() < PLAIN_MAX || clients.contains_key(&client) {
            clients.insert(client, Instant::now());
        }
    }

    /// Returns the clients that called this member without encryption lately.
    pub fn plain_clients(&self) -> Vec<String> {
        let mut clients = self.0.plain_clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|_, last| last.elapsed() < LATELY);
        clients.keys().map(ToString::to_string).collect()
    }

    pub fn streams(&self) -> &Streams {
        &self.0.streams
    }

    pub fn paces(&self) -> &Paces {
        &self.0.paces
    }

    /// Returns the running member, or why there is none.
    pub fn active(&self) -> Result<Arc<ActiveMember>, Problem> {
        match &*self.0.role.borrow() {
            MemberRole::Member(active) => Ok(Arc::clone(active)),
            other => Err(other.problem()),
        }
    }

    /// Gives an order to the process and waits for the result.
    pub async fn order<T>(&self, order: impl FnOnce(Reply<T>) -> Order) -> Result<T, Problem> {
        let ending = || Problem::new(Code::Unavailable, "ending", "this member is being stopped");
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.0.orders.send(order(reply)).await.map_err(|_| ending())?;
        answer.await.map_err(|_| ending())?
    }

    /// As [`Gateway::ask_leader`], with a gRPC status for errors.
    pub async fn on_leader<Q, R, F>(
        &self,
        context: CallContext,
        path: &'static str,
        repeat: Repeat,
        request: Q,
        local: impl Fn(Arc<ActiveMember>, Q) -> F + Sync,
    ) -> Result<Response<R>, Status>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + Send + 'static,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        self.ask_leader(context, path, repeat, request, local).await.map_err(status)
    }

    /// Carries out a call on the leader: by `local` if this member leads, else there. Repeats it until the deadline
    /// while that does no harm. Errs with `no-quorum` as soon as this member counts the majority as lost.
    pub async fn ask_leader<Q, R, F>(
        &self,
        context: CallContext,
        path: &'static str,
        repeat: Repeat,
        request: Q,
        local: impl Fn(Arc<ActiveMember>, Q) -> F + Sync,
    ) -> Result<Response<R>, Problem>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + Send + 'static,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        let here = |active| -> Attempt<'_> {
            let made = local(active, request.clone());
            Box::pin(async move { Ok(Box::new(made.await?) as _) })
        };
        let encoded = || context.message(&request);
        self.reach_leader(&context, path, repeat, &here, &encoded).await?.response()
    }

    /// Does the work of [`Gateway::ask_leader`]. It knows no types of messages, so that it is compiled once instead of
    /// once for each method.
    pub(super) async fn reach_leader<'a>(
        &self,
        context: &CallContext,
        path: &'static str,
        repeat: Repeat,
        here: &(dyn Fn(Arc<ActiveMember>) -> Attempt<'a> + Sync),
        encoded: &(dyn Fn() -> Bytes + Sync),
    ) -> Result<Reached, Problem> {
        // Whether the call may have had an effect that nobody has confirmed.
        let may_be_done = AtomicBool::new(false);
        let attempts = async {
            loop {
                let active = self.active()?;
                let mut views = active.handle.views();
                let view = Arc::clone(&views.borrow_and_update());
                let was_done = may_be_done.load(Ordering::Relaxed);
                may_be_done.store(repeat != Repeat::Reads, Ordering::Relaxed);
                let failure = if let Some(state) = view.state.as_ref().filter(|_| view.leads) {
                    super::auth::confirm(state)?;
                    match here(Arc::clone(&active)).await {
                        Ok(reply) => return Ok(Reached::Here(reply)),
                        Err(failure) => failure,
                    }
                } else if context.passed_on {
                    return Err(error::not_leader(leader(&view)));
                } else if let Some(leader) = leader(&view) {
                    match self.pass_on(leader, path, context, encoded()).await {
                        Ok(reply) => return Ok(Reached::There(reply)),
                        Err(failure) => failure,
                    }
                } else {
                    Failure::Moved
                };
                match failure {
                    Failure::Final(problem) => return Err(problem),
                    Failure::Unknown if repeat == Repeat::Harmful => {
                        return Err(error::failed(&ProposeError::Lost, None));
                    }
                    Failure::Unknown => {}
                    Failure::Moved => may_be_done.store(was_done, Ordering::Relaxed),
                }
                // Wait for a change, at most for `LOOK`. An error means that this member is stopping.
                let _ = tokio::time::timeout(LOOK, views.changed()).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = tokio::time::timeout_at(context.deadline, attempts) => outcome.ok(),
            () = self.majority_lost() => match may_be_done.load(Ordering::Relaxed) {
                true => None,
                false => return Err(error::no_quorum()),
            },
        };
        outcome.unwrap_or_else(|| Err(self.given_up(may_be_done.into_inner())))
    }

    /// Returns when this process is a member that counts the majority as lost.
    async fn majority_lost(&self) {
        match self.active() {
            Ok(active) => active.handle.majority_lost().await,
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns why a call was given up.
    fn given_up(&self, may_be_done: bool) -> Problem {
        match self.active() {
            Ok(active) => match &*active.handle.view() {
                view if view.has_lost_majority && may_be_done => error::lost_with_majority(),
                view if view.leader.is_none() && !may_be_done => without_leader(view),
                _ => error::deadline(),
            },
            Err(problem) => problem,
        }
    }

    async fn pass_on(
        &self,
        leader: &Member,
        path: &'static str,
        context: &CallContext,
        request: Bytes,
    ) -> Result<Response<Bytes>, Failure> {
        let channel = self.channel(&leader.api_address)?;
        match context.exchange(channel, path, request).await {
            // The leader has ended plain connections, and this member has yet to learn of that.
            Err(refusal)
                if *Problem::from(&refusal).reason == *"tls-required"
                    && self.active()?.credentials.encryption.is_on() =>
            {
                self.channels().remove(&leader.api_address);
                Err(Failure::Moved)
            }
            answer => answer.map_err(from_leader),
        }
    }

    /// Returns the shared connection for short calls to another member.
    pub fn channel(&self, address: &Arc<str>) -> Result<Channel, Problem> {
        let authorities = self.active()?.handle.view().state.as_ref().map(|state| Arc::clone(state.authorities()));
        let authorities = authorities.unwrap_or_default();
        if let Some((channel, _)) = self.channels().get(address).filter(|(_, then)| *then == authorities) {
            return Ok(channel.clone());
        }
        let channel = self.connect(address, false)?;
        self.channels().insert(Arc::clone(address), (channel.clone(), authorities));
        Ok(channel)
    }

    /// Returns a new connection to another member, which is opened when first used and closed with its last stream. Every
    /// streaming call needs one: data that its client does not read fills the window of the whole connection (RFC 9113,
    /// 5.2).
    pub fn connection(&self, address: &str) -> Result<Channel, Problem> {
        // hyper takes a connection whose channel is dropped for idle, although a stream is open.
        self.connect(address, true)
    }

    fn connect(&self, address: &str, pings_while_idle: bool) -> Result<Channel, Problem> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
            Problem::new(Code::Internal, "internal", format!("the leader is registered with {address:?}: {error}"))
        })?;
        let connector = self.active()?.credentials.encryption.connector().clone();
        Ok(endpoint
            .connect_timeout(CONNECT + tls::HANDSHAKE)
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(pings_while_idle)
            .connect_with_connector_lazy(connector))
    }

    fn channels(&self) -> MutexGuard<'_, Channels> {
        self.0.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One attempt to carry out a call on this member.
pub(super) type Attempt<'a> = Pin<Box<dyn Future<Output = Result<Box<dyn Any + Send>, Failure>> + Send + 'a>>;

/// The answer of the leader: a message if this member leads, else its bytes.
pub(super) enum Reached {
    Here(Box<dyn Any + Send>),
    There(Response<Bytes>),
}

impl Reached {
    pub(super) fn response<R: Message + Default + 'static>(self) -> Result<Response<R>, Problem> {
        match self {
            Reached::Here(reply) => Ok(Response::new(*reply.downcast().expect("the attempt has put it into the box"))),
            Reached::There(response) => decoded(response).map_err(|error| Problem::from(&error)),
        }
    }
}

type Reply<T> = tokio::sync::oneshot::Sender<Result<T, Problem>>;

/// Converts an error from the member that was taken for the leader.
fn from_leader(refusal: Status) -> Failure {
    if was_never_sent(&refusal) {
        return Failure::Moved;
    }
    match Failure::from(Problem::from(&refusal)) {
        Failure::Final(problem) if matches!(problem.code, Code::Unavailable | Code::Cancelled | Code::Unknown) => {
            Failure::Unknown
        }
        other => other,
    }
}

/// Converts the error of a streaming call, which is not repeated here. If the call never reached the other member, the
/// caller may repeat it.
pub fn onward_refused(refusal: Status) -> Status {
    if was_never_sent(&refusal) { status(error::not_leader(None)) } else { refusal }
}

/// Returns the leader, if it is another member and can be reached.
pub fn leader(view: &View) -> Option<&Member> {
    let state = view.state.as_ref()?;
    state.member(view.leader?).map(|member| &**member).filter(|member| !member.api_address.is_empty())
}

/// Returns why a call cannot be passed on: an election is under way, or the majority is lost.
pub fn without_leader(view: &View) -> Problem {
    if view.has_lost_majority { error::no_quorum() } else { error::not_leader(leader(view)) }
}

/// Header of answers and refusals: the request id that was drawn for a request without one.
const REQUEST_ID: &str = "quorate-request-id";

/// The request id, under which a request has its effect once.
pub struct Identity {
    pub id: RequestId,
    /// The id, if this member drew it.
    generated_id: Option<String>,
}

impl Identity {
    /// Returns the id of `request`, and draws one if it has none. A change of leader is then only a delay, and a caller
    /// that reads the id in the answer can repeat the request.
    pub fn of<Q>(request: &mut Q, context: &CallContext, gateway: &Gateway) -> Result<Identity, Status>
    where
        Q: Identified + Message + Default,
    {
        let identity = Identity::given_or_drawn(request, gateway)?;
        if identity.generated_id.is_some() {
            context.add(&only_id(request).encode_to_vec());
        }
        Ok(identity)
    }

    fn given_or_drawn(request: &mut dyn Identified, gateway: &Gateway) -> Result<Identity, Status> {
        let generated_id = identify(request, gateway.active().ok().and_then(|active| forgotten(&active.handle)));
        let id = request.id().map_err(|error| status(error.into()))?;
        Ok(Identity { id, generated_id })
    }

    /// Adds the drawn id to the answer.
    pub fn said<R>(self, mut outcome: Result<Response<R>, Status>) -> Result<Response<R>, Status> {
        self.add_to(match &mut outcome {
            Ok(response) => response.metadata_mut(),
            Err(refusal) => refusal.metadata_mut(),
        });
        outcome
    }

    fn add_to(self, metadata: &mut MetadataMap) {
        if let Some(id) = self.generated_id.and_then(|id| MetadataValue::try_from(id).ok()) {
            metadata.insert(REQUEST_ID, id);
        }
    }
}

/// Draws an id for a request without one: a new session that begins now.
pub fn identify(request: &mut dyn Identified, forgotten: Option<SessionId>) -> Option<String> {
    let generated_id = request.request_id().is_empty().then(|| behind(forgotten, Uuid::now_v7()).to_string())?;
    request.identify(generated_id.clone());
    Some(generated_id)
}

/// Returns a request with only the id of `request`.
pub fn only_id<Q: Identified + Default>(request: &Q) -> Q {
    let mut only = Q::default();
    only.identify(request.request_id().to_owned());
    only
}

/// Returns the last session whose requests are refused as forgotten, as far as this member knows.
pub fn forgotten(handle: &Handle) -> Option<SessionId> {
    handle.view().state.as_ref()?.sessions().horizon()
}

/// Returns `generated_id`, or an id right after `forgotten` if the clock of this machine is so slow that `generated_id` would count
/// as forgotten.
fn behind(forgotten: Option<SessionId>, generated_id: Uuid) -> Uuid {
    match forgotten {
        Some(last) if generated_id.as_u128() <= last.0 => {
            let born = SessionId::first_of(WallTime(last.born().0 + 1));
            Uuid::from_u128(born.0 | generated_id.as_u128() & ((1 << 80) - 1))
        }
        _ => generated_id,
    }
}

/// Converts a request to a command, proposes it and waits. Works only on the leader.
pub async fn change<Q: Mutation + Clone + Sync>(
    handle: &Handle,
    id: RequestId,
    request: Q,
) -> Result<Applied, Failure> {
    propose(handle, id, &|state| request.clone().command(state).map_err(Problem::from)).await
}

/// Does the work of [`change`] for any type of request.
pub(super) async fn propose(
    handle: &Handle,
    id: RequestId,
    command_in: &(dyn Fn(&State) -> Result<Command, Problem> + Sync),
) -> Result<Applied, Failure> {
    let view = handle.view();
    let command = match command_in(view.state.as_ref().ok_or(Failure::Moved)?) {
        Ok(command) => command,
        Err(_) => {
            // Look again in a state that contains everything acknowledged. An unknown name may have been created
            // meanwhile, and a repeated request may name what its first run removed.
            let state = handle.read().await?;
            match command_in(&state) {
                Ok(command) => command,
                Err(problem) => return recall(&state, id).ok_or(Failure::Final(problem)),
            }
        }
    };
    Ok(handle.propose(Some(id), command).await?)
}

/// Returns the result of the first run of this request.
pub fn recall(state: &State, id: RequestId) -> Option<Applied> {
    Some(state.sessions().remembered(id)?.repeated(id))
}

/// Returns what the leader observes of a node; nothing on other members.
pub fn sight(handle: &Handle) -> impl Fn(NodeId) -> Sight + use<> {
    let status = handle.status();
    move |node| {
        status.nodes.get(&node).map_or_else(Sight::default, |view| Sight {
            suspect: view.suspect,
            flapping: view.flapping,
            silent: view.majority_age,
            held_back: view.held_back.clone(),
        })
    }
}

/// Error for a repeated request that another leader answers: the secret was shown once and is not stored. `name` is the
/// object created then, if it still exists; `remove` and `again` are the commands that help.
pub fn secret_already_issued(kind: &str, name: Option<&Name>, remove: &str, again: &str) -> Failure {
    let (text, hint) = match name {
        Some(name) => (
            format!("this request created {kind} {name} before. Its secret was shown then and is not stored"),
            format!(
                "if that answer is lost, run `quoratectl {remove} {name}`, then {again} it again with a new request id"
            ),
        ),
        None => (
            format!("this request created a {kind} before, which was removed since"),
            format!("{again} it again with a new request id"),
        ),
    };
    Failure::Final(Problem::new(Code::FailedPrecondition, "secret-said", text).hint(hint))
}

pub fn wrong_answer() -> Failure {
    Failure::Final(Problem::new(
        Code::InvalidArgument,
        "request-id-reused",
        "this request id was used for a different request before",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state remembers 8,192 recent sessions. With a clock slower than that, every request would count as
    /// forgotten.
    #[test]
    fn an_id_drawn_by_a_clock_that_lags_is_not_among_the_forgotten() {
        let now = Uuid::now_v7();
        assert_eq!((behind(None, now), behind(Some(SessionId(now.as_u128() - 1)), now)), (now, now));
        let last = SessionId::first_of(WallTime(SessionId(now.as_u128()).born().0 + 10_000)).0 + 5;
        let generated_id = behind(Some(SessionId(last)), now);
        assert!(generated_id.as_u128() > last && generated_id.get_version_num() == 7, "{generated_id}");
        assert_eq!(generated_id.as_u128() & ((1 << 80) - 1), now.as_u128() & ((1 << 80) - 1), "as random as it was");
        assert!(proto::convert::request::request_id(&generated_id.to_string()).is_ok());
    }
}
