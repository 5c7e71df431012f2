//! Containers: single calls, batches, and the `Submit` stream, which takes the next item without waiting for the
//! previous result.

use std::collections::HashMap;
use std::future::Future;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};

use cluster::apply::Done;
use cluster::{Command, ContainerId, Names as _, RequestId, Revision, Tell as _};
use futures_util::stream::FuturesOrdered;
use prost::Message;
use proto::convert::request::{self, Identified, Mutation, Paths};
use proto::convert::view;
use proto::v1::container_service_server::ContainerService;
use proto::{Problem, methods, v1};
use replica::{Answer, ProposeError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{change, exec};
use crate::acting;
use crate::agents::usage;
use crate::member::ActiveMember;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{
    self, Failure, Gateway, Repeat, forgotten, identify, leader, only_id, onward_refused, sight, without_leader,
};
use crate::rpc::limits::{self, Paces, client_of};
use crate::rpc::pagination::Page;
use crate::runtime::{Handle, Place, View, applied};

/// Maximum number of items in a batch.
const BATCH_MAX: usize = 1_000;
/// Maximum number of unanswered items of one stream: enough for a full write to disk, few enough to be fair to other
/// clients.
const UNDER_WAY: usize = 1_024;

#[derive(Clone)]
pub struct Containers(pub Gateway);

type Results = Pin<Box<dyn Stream<Item = Result<v1::SubmitReply, Status>> + Send>>;

#[tonic::async_trait]
impl ContainerService for Containers {
    async fn create(
        &self,
        call: Request<v1::CreateContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::CREATE, created).await
    }

    async fn apply(
        &self,
        call: Request<v1::ApplyContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::APPLY, created).await
    }

    async fn batch_create(
        &self,
        call: Request<v1::BatchCreateContainersRequest>,
    ) -> Result<Response<v1::BatchCreateContainersReply>, Status> {
        fn items(asked: &mut v1::BatchCreateContainersRequest) -> &mut Vec<v1::CreateContainerRequest> {
            &mut asked.items
        }
        let answer = |results| v1::BatchCreateContainersReply { results };
        batch(&self.0, call, methods::container::BATCH_CREATE, items, answer).await
    }

    async fn list(
        &self,
        call: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersReply>, Status> {
        self.0.look(call, methods::container::LIST, list).await
    }

    async fn get(&self, call: Request<v1::GetContainerRequest>) -> Result<Response<v1::GetContainerReply>, Status> {
        self.0
            .look(call, methods::container::GET, |active, state, asked| {
                let container = request::container(state, "container", &asked.container)?;
                let sight = sight(&active.handle);
                let container = view::container(state, container, |node| sight(node).suspect);
                Ok(v1::GetContainerReply {
                    container: Some(container),
                    revision: state.revision().0,
                    no_majority: None,
                })
            })
            .await
    }

    async fn start(&self, call: Request<v1::StartContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::START, change).await
    }

    async fn stop(&self, call: Request<v1::StopContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::STOP, change).await
    }

    async fn restart(&self, call: Request<v1::RestartContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESTART, change).await
    }

    async fn r#move(&self, call: Request<v1::MoveContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::MOVE, change).await
    }

    async fn delete(&self, call: Request<v1::DeleteContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::DELETE, change).await
    }

    async fn why(&self, call: Request<v1::WhyRequest>) -> Result<Response<v1::WhyReply>, Status> {
        self.0
            .look(call, methods::container::WHY, |active, state, asked| {
                let container = request::container(state, "container", &asked.container)?;
                let sight = sight(&active.handle);
                let mut why = view::why(state, container, |node| sight(node).suspect);
                why.lines.extend(waits_for_node(&active.handle.status(), state, container));
                if let Some((batch, place)) = active.handle.events.last_asked(container.id) {
                    let (actor, event) = (batch.actor.as_deref().unwrap_or_default(), &batch.events[place]);
                    why.lines.push(format!(
                        "{actor} asked for the last change: {} ({})",
                        event.told(state),
                        batch.revision
                    ));
                }
                Ok(why)
            })
            .await
    }

    async fn annotate(&self, call: Request<v1::AnnotateContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::ANNOTATE, change).await
    }

    async fn set_on_quorum_loss(
        &self,
        call: Request<v1::SetOnQuorumLossRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::SET_ON_QUORUM_LOSS, change).await
    }

    async fn reset_budget(&self, call: Request<v1::ResetBudgetRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESET_BUDGET, change).await
    }

    async fn set_health(&self, call: Request<v1::SetHealthRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::SET_HEALTH, change).await
    }

    async fn set_resources(&self, call: Request<v1::SetResourcesRequest>) -> Result<Response<v1::Change>, Status> {
        usage::leaves_memory(&self.0, &call).await?;
        self.0.mutate(call, methods::container::SET_RESOURCES, change).await
    }

    async fn hold(&self, call: Request<v1::HoldContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::HOLD, change).await
    }

    async fn unhold(&self, call: Request<v1::UnholdContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::UNHOLD, change).await
    }

    async fn move_to_storage(&self, call: Request<v1::MoveToStorageRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::MOVE_TO_STORAGE, change).await
    }

    async fn fail_over(&self, call: Request<v1::FailOverContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::FAIL_OVER, change).await
    }

    async fn take_snapshot(&self, call: Request<v1::TakeSnapshotRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::TAKE_SNAPSHOT, change).await
    }

    async fn restore_snapshot(
        &self,
        call: Request<v1::RestoreSnapshotRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESTORE_SNAPSHOT, change).await
    }

    async fn remove_snapshot(&self, call: Request<v1::RemoveSnapshotRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::REMOVE_SNAPSHOT, change).await
    }

    async fn clone_container(
        &self,
        call: Request<v1::CloneContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::CLONE_CONTAINER, created).await
    }

    async fn export(&self, call: Request<v1::ExportContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::EXPORT, change).await
    }

    async fn import(
        &self,
        call: Request<v1::ImportContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::IMPORT, created).await
    }

    async fn batch_annotate(
        &self,
        call: Request<v1::BatchAnnotateContainersRequest>,
    ) -> Result<Response<v1::BatchAnnotateContainersReply>, Status> {
        fn items(asked: &mut v1::BatchAnnotateContainersRequest) -> &mut Vec<v1::AnnotateContainerRequest> {
            &mut asked.items
        }
        let answer = |results| v1::BatchAnnotateContainersReply { results };
        batch(&self.0, call, methods::container::BATCH_ANNOTATE, items, answer).await
    }

    type SubmitStream = Results;

    /// The leader appends items to the log as they arrive. Any other member passes the stream on.
    async fn submit(&self, call: Request<Streaming<v1::SubmitRequest>>) -> Result<Response<Results>, Status> {
        let place = self.0.streams().enter().map_err(status)?;
        let active = self.0.active().map_err(status)?;
        let context = CallContext::of(&call);
        let view = active.handle.view();
        let meter = Meter { paces: self.0.paces().clone(), client: client_of(call.extensions()) };
        if view.leads {
            let (out, results) = mpsc::channel(UNDER_WAY);
            let handle = active.handle.clone();
            let incoming = call.into_inner();
            acting::spawn(async move {
                submit(&handle, incoming, &meter, out).await;
                drop(place);
            });
            return Ok(Response::new(Box::pin(ReceiverStream::new(results))));
        }
        let leader = leader(&view).filter(|_| !context.passed_on);
        let Some(leader) = leader else { return Err(status(without_leader(&view))) };
        let channel = self.0.connection(&leader.api_address).map_err(status)?;
        // An unreadable item ends the stream to the leader. The error follows the results of the items before it.
        let broken: Arc<Mutex<Option<Status>>> = Arc::default();
        let heard = Arc::clone(&broken);
        let sound = call.into_inner().map_while(move |item| {
            let keep = |status| *heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(status);
            item.map_err(keep).ok()
        });
        let onward = sound.then(move |item| after_pause(meter.charge(), item));
        let results: Streaming<v1::SubmitReply> =
            context.streaming(channel, methods::container::SUBMIT, onward).await.map_err(onward_refused)?.into_inner();
        let end = std::iter::from_fn(move || broken.lock().unwrap_or_else(PoisonError::into_inner).take());
        let end = tokio_stream::iter(end.map(|broken| Err(limits::too_large(&broken).map_or(broken, status))));
        Ok(Response::new(Box::pin(results.chain(end).map(move |result| {
            let _held = &place;
            result
        }))))
    }

    type ExecStream = exec::Spoken;

    async fn exec(&self, call: Request<Streaming<v1::ExecRequest>>) -> Result<Response<exec::Spoken>, Status> {
        exec::exec(&self.0, call).await
    }

    type LogsStream = exec::Logged;

    async fn logs(&self, call: Request<v1::LogsRequest>) -> Result<Response<exec::Logged>, Status> {
        exec::logs(&self.0, call).await
    }

    async fn usage(&self, call: Request<v1::UsageRequest>) -> Result<Response<v1::UsageReply>, Status> {
        usage::usage(&self.0, call).await
    }
}

/// Returns why the leader does not fail `container` over yet.
fn waits_for_node(status: &replica::Status, state: &cluster::State, container: &cluster::Container) -> Option<String> {
    let node = container.assignment().map(|held| held.node).or(container.displaced_from())?;
    let (seen, name) = (status.nodes.get(&node)?, state.node_name(node));
    match &seen.held_back {
        Some(why) => Some(format!("{name} is silent and is not fenced yet: {why}")),
        None => seen.is_awaited.then(|| format!("all nodes were away, so it waits a few seconds for {name}")),
    }
}

pub(super) fn created(view: &View, done: Done, revision: Revision) -> v1::CreateContainerReply {
    let container = match done {
        Done::Container(id) => view.state.as_ref().and_then(|state| Some((state, state.container(id)?))),
        _ => None,
    };
    let spec = container.map(|(state, container)| view::spec(state, container, &container.spec));
    v1::CreateContainerReply { container: container_of(&done), revision: revision.0, spec }
}

fn list(
    active: &ActiveMember,
    state: &cluster::State,
    asked: &v1::ListContainersRequest,
) -> Result<v1::ListContainersReply, Problem> {
    let wanted = asked.state();
    let page = Page::of(asked.page.as_ref(), &format!("containers {:?} {wanted:?}", asked.node))?;
    let node = match asked.node.as_str() {
        "" => None,
        name => Some(request::node(state, "node", name)?.id),
    };
    let sight = sight(&active.handle);
    let suspect = |node| sight(node).suspect;
    let after = ContainerId(page.after_number()?);
    let found: Box<dyn Iterator<Item = &Arc<cluster::Container>>> = match node {
        // A node owns only a small part of all containers.
        Some(node) => Box::new(
            state
                .claims(node)
                .filter(|(_, claim)| *claim == cluster::Claim::Owner)
                .map(|(container, _)| container)
                .filter(move |container| container.id > after),
        ),
        None => Box::new(state.containers_after(after)),
    };
    let shown = found
        .map(|container| (container.id, view::container(state, container, suspect)))
        .filter(|(_, container)| wanted == v1::ContainerState::Unspecified || container.state() == wanted);
    let mut containers: Vec<(ContainerId, v1::Container)> = shown.take(page.size + 1).collect();
    let page = page.cut(&mut containers, |(id, _)| id.0.to_string());
    let containers = containers.into_iter().map(|(_, container)| container).collect();
    Ok(v1::ListContainersReply { containers, page: Some(page), revision: state.revision().0, no_majority: None })
}

/// Returns the id of the container that an outcome is about; empty if there is none.
fn container_of(done: &Done) -> String {
    match done {
        Done::Container(container) => container.to_string(),
        Done::Nothing
        | Done::Member(_)
        | Done::Node(_)
        | Done::Registered(_)
        | Done::Service(_)
        | Done::Disk(_)
        | Done::Volume(_) => String::new(),
    }
}

/// Appends all items to the log at once. Each gets a result of its own.
async fn batch<B, I, R>(
    gateway: &Gateway,
    call: Request<B>,
    path: &'static str,
    items: fn(&mut B) -> &mut Vec<I>,
    answer: fn(Vec<v1::ItemResult>) -> R,
) -> Result<Response<R>, Status>
where
    B: Message + Default + Clone + 'static,
    I: Mutation + Message + Default + Clone + 'static,
    R: Message + Default + Send + 'static,
{
    let (context, client) = (CallContext::of(&call), client_of(call.extensions()));
    let mut asked = call.into_inner();
    let listed = items(&mut asked);
    if listed.len() > BATCH_MAX {
        let text = format!("{} items are more than {BATCH_MAX}", listed.len());
        return Err(status(Problem::invalid("items", text).hint("send them in several batches, or by Submit")));
    }
    // The first item was counted with the call.
    let further = listed.len().saturating_sub(1) as u64;
    if further > 0 {
        gateway.paces().admit(client, further).map_err(status)?;
    }
    let last = gateway.active().ok().and_then(|active| forgotten(&active.handle));
    let generated_id = listed.iter_mut().filter_map(|item| identify(item, last)).count();
    if generated_id > 0 {
        context.add_to_items(&listed.iter().map(only_id).collect::<Vec<I>>());
    }
    gateway
        .on_leader(context, path, Repeat::Harmless, asked, move |active, mut asked| async move {
            let (answers, mut arriving) = mpsc::unbounded_channel();
            let items = std::mem::take(items(&mut asked));
            let mut results: Vec<v1::ItemResult> = Vec::with_capacity(items.len());
            let mut line = Line::new(active.handle.clone(), answers);
            let mut open = 0_usize;
            for (number, item) in items.into_iter().enumerate() {
                let request_id = item.request_id().to_owned();
                let sent = line.send(item, number as u64).await;
                let problem = sent.err();
                open += usize::from(problem.is_none());
                results.push(v1::ItemResult {
                    request_id,
                    problem: problem.map(Into::into),
                    ..v1::ItemResult::default()
                });
            }
            while open > 0 {
                let (number, answer) = tokio::select! {
                    Some(arrived) = arriving.recv() => arrived,
                    () = line.go_on() => continue,
                };
                open -= 1;
                let result = &mut results[number as usize];
                *result = item_result(std::mem::take(&mut result.request_id), I::path_of, &active.handle, answer);
            }
            Ok::<R, Failure>(answer(results))
        })
        .await
}

/// Counts the items of a stream towards the limits.
struct Meter {
    paces: Paces,
    client: Option<IpAddr>,
}

impl Meter {
    /// Counts one item. Returns the time before which no further item is taken.
    fn charge(&self) -> Option<Instant> {
        self.paces.charge(self.client).map(|wait| Instant::now() + wait)
    }
}

async fn after_pause<T>(until: Option<Instant>, item: T) -> T {
    pause(until).await;
    item
}

async fn pause(until: Option<Instant>) {
    if let Some(until) = until {
        tokio::time::sleep_until(until).await;
    }
}

/// Takes items and sends results until the caller is done, with at most [`UNDER_WAY`] items in between.
async fn submit(
    handle: &Handle,
    mut incoming: Streaming<v1::SubmitRequest>,
    meter: &Meter,
    out: mpsc::Sender<Result<v1::SubmitReply, Status>>,
) {
    let (answers, mut arriving) = mpsc::unbounded_channel();
    let mut line = Line::new(handle.clone(), answers);
    let mut open: HashMap<u64, (String, Paths)> = HashMap::new();
    let (mut number, mut done) = (0_u64, false);
    let mut paused: Option<Instant> = None;
    while !done || !open.is_empty() {
        let result = tokio::select! {
            biased;
            Some((number, answer)) = arriving.recv(), if !open.is_empty() => {
                let (request_id, paths) = open.remove(&number).expect("an answer comes once, to an item that was sent");
                item_result(request_id, paths, handle, answer)
            }
            () = line.go_on() => continue,
            () = pause(paused), if paused.is_some() => {
                paused = None;
                continue;
            }
            item = incoming.next(), if !done && paused.is_none() && open.len() < UNDER_WAY => match item {
                Some(Ok(mut item)) => {
                    identify(&mut item, forgotten(handle));
                    let (request_id, paths) = (item.request_id().to_owned(), item.paths());
                    number += 1;
                    paused = meter.charge();
                    match line.send(item, number).await {
                        Ok(()) => {
                            open.insert(number, (request_id, paths));
                            continue;
                        }
                        Err(problem) => v1::ItemResult { request_id, problem: Some(problem.into()), ..v1::ItemResult::default() },
                    }
                }
                Some(Err(broken)) => {
                    let broken = limits::too_large(&broken).map_or(broken, status);
                    // Tell the caller, if it is still there, why the stream ends.
                    let _ = out.send(Err(broken)).await;
                    return;
                }
                None => {
                    done = true;
                    continue;
                }
            },
        };
        // A client that does not read its results must not block the room reserved for its next items.
        let mut sending = pin!(out.send(Ok(v1::SubmitReply { result: Some(result) })));
        let sent = loop {
            tokio::select! {
                biased;
                sent = &mut sending => break sent,
                () = line.go_on() => {}
            }
        };
        if sent.is_err() {
            return;
        }
    }
}

/// Items on their way into the log, in the order in which they arrived. An item that waits for the admission check
/// holds up the ones behind it, and all of them are checked together.
struct Line {
    handle: Handle,
    answers: mpsc::UnboundedSender<(u64, Answer)>,
    waiting: FuturesOrdered<Pin<Box<dyn Future<Output = Weighed> + Send>>>,
}

/// An item after the admission check.
struct Weighed {
    number: u64,
    id: RequestId,
    command: Command,
    place: Result<Option<Place>, ProposeError>,
}

impl Line {
    fn new(handle: Handle, answers: mpsc::UnboundedSender<(u64, Answer)>) -> Line {
        Line { handle, answers, waiting: FuturesOrdered::new() }
    }

    /// Sends one item; its answer arrives as `number`.
    async fn send<I: Mutation + Clone + Sync>(&mut self, mut item: I, number: u64) -> Result<(), Problem> {
        let id = item.id()?;
        let view = self.handle.view();
        let command = match view.state.as_ref() {
            Some(state) => crate::rpc::auth::confirm(state).map(|()| item.clone().command(state))?,
            None => return Err(error::no_state()),
        };
        let sent = match command {
            Ok(command) if self.waiting.is_empty() && !self.handle.asks_for_room(Some(id), &command) => {
                self.handle.submit(Some(id), command, None, &self.answers, number)
            }
            Ok(command) => {
                let handle = self.handle.clone();
                self.waiting.push_back(Box::pin(async move {
                    let place = handle.room_for(Some(id), &command).await;
                    Weighed { number, id, command, place }
                }));
                Ok(())
            }
            // Rare: the name is unknown here, or the request is a repetition. `change` looks again in a newer state.
            Err(_) => match gateway::change(&self.handle, id, item).await {
                Ok(applied) => {
                    self.answer(number, Answer::Applied(applied));
                    Ok(())
                }
                Err(Failure::Final(problem)) => return Err(problem),
                Err(Failure::Moved) => Err(ProposeError::NotLeader { hint: None }),
                Err(Failure::Unknown) => Err(ProposeError::Lost),
            },
        };
        sent.map_err(|error| item_failed(&error))
    }

    /// Sends the next item after its check; never returns while none waits. Dropping this loses nothing.
    async fn go_on(&mut self) {
        let Some(Weighed { number, id, command, place }) = self.waiting.next().await else {
            return std::future::pending().await;
        };
        let sent = place.and_then(|place| self.handle.submit(Some(id), command, place, &self.answers, number));
        if let Err(error) = sent {
            self.answer(number, Answer::Failed(error));
        }
    }

    /// Delivers an answer. The receiver is the caller's own loop.
    fn answer(&self, number: u64, answer: Answer) {
        let _ = self.answers.send((number, answer));
    }
}

/// Error for an item that did not reach the leader. The stream goes on, and the item may be sent again.
fn item_failed(error: &ProposeError) -> Problem {
    match error {
        ProposeError::NotLeader { .. } => Problem::new(Code::Unavailable, error::NOT_LEADER, "leadership has moved")
            .hint("send this item again with the same request id"),
        other => error::failed(other, None),
    }
}

fn item_result(request_id: String, paths: Paths, handle: &Handle, answer: Answer) -> v1::ItemResult {
    let mut result = v1::ItemResult { request_id, ..v1::ItemResult::default() };
    match applied(answer) {
        Ok(applied) => {
            result.revision = applied.revision.0;
            match applied.outcome {
                Ok(done) => result.container = container_of(&done),
                Err(refusal) => {
                    result.revision = 0;
                    result.problem = Some(error::refused(&refusal, paths, &handle.view()).into());
                }
            }
        }
        Err(failure) => result.problem = Some(item_failed(&failure).into()),
    }
    result
}
