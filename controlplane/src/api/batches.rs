//! Many changes of containers in one call: batches, and the `Submit` stream, which takes the next item without waiting for
//! the previous result.

use std::collections::HashMap;
use std::future::Future;
use std::net::IpAddr;
use std::pin::{Pin, pin};

use cluster::command::Done;
use cluster::{Command, RequestId};
use futures_util::stream::FuturesOrdered;
use prost::Message;
use proto::convert::request::{Identified, Mutation, Paths};
use proto::{Problem, v1};
use replica::{Answer, ProposeError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::events::operations::begun_at;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{self, Failure, Gateway, Repeat, forgotten, identify, only_id};
use crate::rpc::limits::{self, Paces, client_of};
use crate::rpc::mutations::ensure_masks;
use crate::runtime::{CapacityHold, Handle, applied};

/// Maximum number of items in a batch.
const BATCH_MAX: usize = 1_000;
/// Maximum number of unanswered items of one stream: enough for a full write to disk, few enough to be fair to other
/// clients.
pub(super) const UNDER_WAY: usize = 1_024;

/// Returns the id of the container that an outcome is about, and its reference; empty if there is none.
pub(super) fn container_of(done: &Done) -> (String, String) {
    match done {
        Done::Container(container) => (container.to_string(), format!("@{container}")),
        Done::Nothing
        | Done::Member(_)
        | Done::Node(_)
        | Done::Registered(_)
        | Done::Service(_)
        | Done::Disk(_)
        | Done::Volume(_)
        | Done::Lun => Default::default(),
    }
}

/// Appends all items to the log at once. Each gets a result of its own.
pub(super) async fn batch<B, I, R>(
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
                *result = item_result(std::mem::take(&mut result.request_id), I::path_of, &active.handle, answer).await;
            }
            Ok::<R, Failure>(answer(results))
        })
        .await
}

/// Counts the items of a stream towards the limits.
pub(super) struct Meter {
    pub paces: Paces,
    pub client: Option<IpAddr>,
}

impl Meter {
    /// Counts one item. Returns the time before which no further item is taken.
    pub fn charge(&self) -> Option<Instant> {
        self.paces.charge(self.client).map(|wait| Instant::now() + wait)
    }
}

pub(super) async fn after_pause<T>(until: Option<Instant>, item: T) -> T {
    pause(until).await;
    item
}

async fn pause(until: Option<Instant>) {
    if let Some(until) = until {
        tokio::time::sleep_until(until).await;
    }
}

/// Takes items and sends results until the caller is done, with at most [`UNDER_WAY`] items in between.
pub(super) async fn submit(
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
                item_result(request_id, paths, handle, answer).await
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
    place: Result<Option<CapacityHold>, ProposeError>,
}

impl Line {
    fn new(handle: Handle, answers: mpsc::UnboundedSender<(u64, Answer)>) -> Line {
        Line { handle, answers, waiting: FuturesOrdered::new() }
    }

    /// Sends one item; its answer arrives as `number`.
    async fn send<I: Mutation + Clone + Sync>(&mut self, mut item: I, number: u64) -> Result<(), Problem> {
        let id = item.id()?;
        if item.has_partial_mask() {
            ensure_masks(&self.handle)?;
        }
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

async fn item_result(request_id: String, paths: Paths, handle: &Handle, answer: Answer) -> v1::ItemResult {
    let mut result = v1::ItemResult { request_id, ..v1::ItemResult::default() };
    match applied(answer) {
        Ok(applied) => {
            result.revision = applied.revision.0;
            result.changed = applied.changed.filter(|_| applied.outcome.is_ok());
            match applied.outcome {
                Ok(done) => {
                    (result.container, result.reference) = container_of(&done);
                    if let Some(state) = &handle.view().state {
                        result.operations = begun_at(&handle.events, state, applied.revision).await;
                    }
                }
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
