//! Events: lists past ones in pages and streams new ones.

mod kinds;

use std::pin::Pin;
use std::time::Duration;

use cluster::{ContainerId, NodeId, Revision, State, WallTime};
use proto::convert::{repairs, request};
use proto::v1::event_service_server::EventService;
use proto::{Problem, methods, v1};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::events::{Batch, Compacted, Line};
use crate::member::ActiveMember;
use crate::rpc::error::{no_state, status};
use crate::rpc::gateway::Gateway;
use crate::rpc::pagination::Page;
use crate::runtime::Handle;

/// Interval of progress messages while no event passes the filter.
const PROGRESS: Duration = Duration::from_secs(5);
/// Number of revisions read at a time.
const PART: usize = 512;
/// Maximum number of messages that wait for a slow client. A client that falls too far behind gets the error
/// `compacted`.
const QUEUE: usize = 64;

#[derive(Clone)]
pub struct EventApi(pub Gateway);

type Replies = Pin<Box<dyn Stream<Item = Result<v1::WatchReply, Status>> + Send>>;

#[tonic::async_trait]
impl EventService for EventApi {
    type WatchStream = Replies;

    /// Every member serves this from what it has applied.
    async fn watch(&self, call: Request<v1::WatchRequest>) -> Result<Response<Replies>, Status> {
        let place = self.0.streams().enter().map_err(status)?;
        let active = self.0.active().map_err(status)?;
        let asked = call.into_inner();
        let filter = filter(&active, asked.filter).map_err(status)?;
        let from = match asked.from_revision {
            0 => Revision(active.handle.events.tip().borrow().0 + 1),
            given => Revision(given),
        };
        active.handle.events.from(from, 0).map_err(|gone| status(compacted(gone)))?;
        let (out, replies) = mpsc::channel(QUEUE);
        tokio::spawn(watch(active.handle.clone(), from, filter, out, place));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    async fn list(&self, call: Request<v1::ListEventsRequest>) -> Result<Response<v1::ListEventsReply>, Status> {
        self.0.look(call, methods::event::LIST, list).await
    }
}

fn list(active: &ActiveMember, state: &State, asked: &v1::ListEventsRequest) -> Result<v1::ListEventsReply, Problem> {
    let page = Page::of(asked.page.as_ref(), &format!("events {} {:?}", asked.from_revision, asked.filter))?;
    let now = crate::clock::date(state);
    let since = WallTime(if asked.since_ms == 0 { 0 } else { now.0.saturating_sub(asked.since_ms) });
    let filter = Filter { since, ..filter(active, asked.filter.clone())? };
    let events = &active.handle.events;
    let oldest = events.oldest();
    if asked.last > 0 {
        let (revision, events) = (state.revision().0, newest(active, state, asked, &filter)?);
        return Ok(v1::ListEventsReply { events, revision, oldest_revision: oldest.0, ..Default::default() });
    }
    // The key of an event is its revision and its number within that revision.
    let after = page.after.as_deref().map(key).transpose()?;
    let mut next = after.map_or(Revision(asked.from_revision), |(at, _)| at);
    let mut found: Vec<v1::Event> = Vec::new();
    while found.len() <= page.size {
        let part = if asked.from_revision == 0 {
            events.kept_from(next, PART)
        } else {
            events.from(next, PART).map_err(compacted)?
        };
        let shown = part.batches.iter().flat_map(|batch| filter.shown(state, batch));
        found.extend(shown.filter(|event| after.is_none_or(|after| (Revision(event.revision), event.ordinal) > after)));
        if part.batches.len() < PART {
            break;
        }
        next = Revision(part.through.0 + 1);
    }
    let (events, page) = page.fill(found.into_iter().map(|it| (format!("{}-{}", it.revision, it.ordinal), it)));
    let revision = state.revision().0;
    Ok(v1::ListEventsReply { events, page, revision, oldest_revision: oldest.0, no_majority: None })
}

/// Returns the last `asked.last` events that pass the filter, oldest first.
fn newest(
    active: &ActiveMember,
    state: &State,
    asked: &v1::ListEventsRequest,
    filter: &Filter,
) -> Result<Vec<v1::Event>, Problem> {
    if asked.page.is_some() || asked.from_revision != 0 {
        return Err(Problem::invalid("last", "cannot be given together with page or from_revision"));
    }
    let window = v1::PageRequest { size: asked.last, token: String::new() };
    let size = Page::of(Some(&window), "").map_err(|problem| problem.at("last"))?.size;
    let batches = active.handle.events.all();
    let shown = batches.iter().rev().flat_map(|batch| filter.shown(state, batch).into_iter().rev());
    let mut found: Vec<v1::Event> = shown.take(size).collect();
    found.reverse();
    Ok(found)
}

fn key(text: &str) -> Result<(Revision, u32), Problem> {
    let parts = text.split_once('-').and_then(|(at, ordinal)| Some((at.parse().ok()?, ordinal.parse().ok()?)));
    let (at, ordinal) = parts.ok_or_else(|| Problem::invalid("page.token", "is not a token of this list"))?;
    Ok((Revision(at), ordinal))
}

fn compacted(gone: Compacted) -> Problem {
    Problem::new(Code::OutOfRange, "compacted", gone.to_string())
        .hint("list the objects, then watch from the revision of that list")
}

/// The events that a caller wants.
struct Filter {
    node: Option<NodeId>,
    container: Option<ContainerId>,
    kinds: Vec<&'static str>,
    since: WallTime,
}

fn filter(active: &ActiveMember, asked: Option<v1::EventFilter>) -> Result<Filter, Problem> {
    let v1::EventFilter { node, container, kinds } = asked.unwrap_or_default();
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or_else(no_state)?;
    let node = Some(node).filter(|node| !node.is_empty());
    let container = Some(container).filter(|container| !container.is_empty());
    Ok(Filter {
        node: node.map(|node| request::node(state, "filter.node", &node).map(|node| node.id)).transpose()?,
        container: container.map(|name| container_id(active, state, &name)).transpose()?,
        kinds: kinds::checked(&kinds)?,
        since: WallTime(0),
    })
}

/// Returns the container that `text` names, or else the last one that was deleted under that name.
fn container_id(active: &ActiveMember, state: &State, text: &str) -> Result<ContainerId, Problem> {
    let past_id =
        || text.strip_prefix("@c")?.parse().ok().filter(|id| *id < state.persistent().next_container).map(ContainerId);
    let in_events = || {
        let is_it = |line: &Line| line.kind() == "container-deleted" && line.shown(state).container == text;
        active.handle.events.all().iter().rev().flat_map(|batch| batch.lines()).find(is_it)?.container()
    };
    request::container(state, "filter.container", text).map(|container| container.id).or_else(|error| {
        past_id().or_else(in_events).or_else(|| Some(repairs::deleted(state, text)?.container.id)).ok_or(error.into())
    })
}

impl Filter {
    fn shown(&self, state: &State, batch: &Batch) -> Vec<v1::Event> {
        let passes = |line: &Line| {
            batch.at >= self.since
                && self.node.is_none_or(|node| line.node() == Some(node))
                && self.container.is_none_or(|container| line.container() == Some(container))
                && (self.kinds.is_empty() || self.kinds.contains(&line.kind()))
        };
        batch.lines().filter(passes).map(|line| line.shown(state)).collect()
    }
}

/// Sends events from `next` on until the client is gone or too far behind.
async fn watch(
    handle: Handle,
    mut next: Revision,
    filter: Filter,
    out: mpsc::Sender<Result<v1::WatchReply, Status>>,
    _place: OwnedSemaphorePermit,
) {
    let mut tip = handle.events.tip();
    let mut said = Revision(0);
    loop {
        tip.borrow_and_update();
        let part = match handle.events.from(next, PART) {
            Ok(part) => part,
            Err(gone) => {
                // The client may be gone.
                let _ = out.send(Err(status(compacted(gone)))).await;
                return;
            }
        };
        let view = handle.view();
        let Some(state) = &view.state else { return };
        for batch in &part.batches {
            let events = filter.shown(state, batch);
            if events.is_empty() {
                continue;
            }
            said = batch.revision;
            if out.send(Ok(v1::WatchReply { revision: said.0, events })).await.is_err() {
                return;
            }
        }
        next = next.max(Revision(part.through.0 + 1));
        if part.batches.len() == PART {
            continue;
        }
        tokio::select! {
            changed = tip.changed() => if changed.is_err() { return },
            () = out.closed() => return,
            () = tokio::time::sleep(PROGRESS) => {
                let through = Revision(next.0.saturating_sub(1));
                if through > said {
                    said = through;
                    if out.send(Ok(v1::WatchReply { revision: through.0, events: Vec::new() })).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_events_are_read_back() {
        assert_eq!(key("17-3").map_err(|problem| problem.reason), Ok((Revision(17), 3)));
        for bad in ["", "17", "a-b", "1-2-3"] {
            assert!(key(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn what_is_gone_is_said_with_a_way_on() {
        let problem = compacted(Compacted { oldest: Revision(9) });
        assert_eq!((problem.code, &*problem.reason), (Code::OutOfRange, "compacted"));
    }
}
