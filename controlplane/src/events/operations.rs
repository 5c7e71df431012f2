//! Finds the beginnings and ends of operations in the events, for the kinds that the state forgets when they end.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Revision, State};
use proto::v1::{self, OperationState};

use super::{Batch, Events, Line};

/// The kind of an operation, and the id or name of its object. An object has one of a kind at a time.
pub type Key = (&'static str, String);

#[derive(Default)]
pub struct Past<'b> {
    pub open: BTreeMap<Key, Line<'b>>,
    /// In the order of their ends.
    pub ended: Vec<Ended<'b>>,
}

pub struct Ended<'b> {
    pub key: Key,
    pub first: Line<'b>,
    last: Line<'b>,
    state: OperationState,
}

pub fn id_of((kind, object): &Key, revision: u64) -> String {
    if object.is_empty() { format!("{kind}-{revision}") } else { format!("{kind}-{object}-{revision}") }
}

pub fn id_of_run(run: &cluster::Run) -> String {
    format!("run-{}", run.number)
}

pub fn id_of_update(update: &cluster::Update) -> String {
    format!("update-{}", update.begun.0)
}

/// Returns the ids of the operations that the change at `revision` has begun, as far as they are still known. `state`
/// must contain that change.
pub async fn begun_at(events: &Events, state: &State, revision: Revision) -> Vec<String> {
    // The answer to a change may overtake its events.
    drop(events.tip().wait_for(|tip| *tip >= revision).await);
    let batch = events.kept_from(revision, 1).batches.pop().filter(|it| it.revision == revision);
    let mut ids = Vec::new();
    for line in batch.iter().flat_map(|batch| batch.lines()) {
        let Some((key, OperationState::Running)) = step(state, line) else { continue };
        let first = if key.0 == "drain" { drain_begun(state, &events.all(), &key, line) } else { Some(revision) };
        ids.extend(first.map(|first| id_of(&key, first.0)));
    }
    ids.dedup();
    for runs in [&state.backups().history, &state.backups().runs] {
        let since = runs.values().rev().take_while(|run| run.asked >= revision);
        ids.extend(since.filter(|run| run.asked == revision).map(|run| id_of_run(run)));
    }
    ids.extend(state.updates().current.iter().filter(|it| it.begun == revision).map(|it| id_of_update(it)));
    // A repetition gets the same order, whichever runs have ended meanwhile.
    ids.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    ids
}

/// Returns the beginning of the drain that `order` belongs to. A drain that is ordered again goes on under its id, or is
/// no operation if the node is empty already.
fn drain_begun(state: &State, batches: &[Arc<Batch>], key: &Key, order: Line) -> Option<Revision> {
    let revision = order.batch.revision;
    let first = Past::until(state, batches, revision).open.get(key).map_or(revision, |first| first.batch.revision);
    let has_ended =
        || Past::of(state, batches).ended.iter().any(|it| it.key == *key && it.first.batch.revision == first);
    (state.claim_count(order.node()?) > 0 || has_ended()).then_some(first)
}

/// Returns what the first event says of an operation. Without that event its id ends in 0.
pub fn begun(state: &State, key: &Key, first: Option<Line>) -> v1::Operation {
    let v1::Event { revision, text, work, node, container, actor, time_unix_ms, .. } =
        first.map(|it| it.shown(state)).unwrap_or_default();
    let work = match key.0 {
        "move" => format!("move of {container}"),
        "drain" => format!("drain of {node}"),
        "rebalance" => "rebalancing".to_owned(),
        "shutdown" => "shutdown of the cluster".to_owned(),
        "job" if !work.is_empty() => format!("{container}: {work}"),
        _ => text,
    };
    let (id, kind, state) = (id_of(key, revision), key.0.to_owned(), OperationState::Running.into());
    v1::Operation { id, kind, work, state, container, node, actor, begun_unix_ms: time_unix_ms, ..Default::default() }
}

impl Ended<'_> {
    pub fn shown(&self, state: &State) -> v1::Operation {
        let v1::Event { text, time_unix_ms: ended_unix_ms, .. } = self.last.shown(state);
        let text = match self.last.kind() {
            "job-done" => String::new(),
            "node-intent-changed" => format!("it was cancelled: {text}"),
            _ => text,
        };
        v1::Operation { state: self.state.into(), text, ended_unix_ms, ..begun(state, &self.key, Some(self.first)) }
    }
}

impl<'b> Past<'b> {
    pub fn of(state: &State, batches: &'b [Arc<Batch>]) -> Past<'b> {
        Past::until(state, batches, state.revision())
    }

    fn until(state: &State, batches: &'b [Arc<Batch>], revision: Revision) -> Past<'b> {
        let mut past = Past::default();
        for line in batches.iter().filter(|it| it.revision <= revision).flat_map(|batch| batch.lines()) {
            let Some((key, next)) = step(state, line) else { continue };
            // The epoch that leaves is closed, and may report its start late.
            let is_of_source = |first: &Line| {
                matches!(line.kind(), "container-running" | "container-closed")
                    && line.shown(state).epoch <= first.shown(state).epoch
            };
            match (next, past.open.get(&key).copied()) {
                (OperationState::Running, Some(_)) if line.kind() == "drain-begun" => {}
                (OperationState::Running, _) => drop(past.open.insert(key, line)),
                (_, Some(first)) if !is_of_source(&first) => {
                    past.open.remove(&key);
                    past.ended.push(Ended { key, first, last: line, state: next });
                }
                _ => {}
            }
        }
        past
    }
}

/// Returns the operation that an event may begin or end, and its state afterwards.
fn step(state: &State, line: Line) -> Option<(Key, OperationState)> {
    use OperationState::{Done, Failed, Running};
    let (kind, next) = match line.kind() {
        "job-begun" => ("job", Running),
        "job-done" => ("job", Done),
        "job-failed" => ("job", Failed),
        "disk-job-begun" => ("disk-job", Running),
        "disk-job-done" => ("disk-job", Done),
        "disk-job-failed" => ("disk-job", Failed),
        "handover-begun" => ("move", Running),
        "container-running" | "rehearsal-passed" => ("move", Done),
        "handover-aborted" | "container-closed" | "container-displaced" | "container-desired" | "container-held" => {
            ("move", Failed)
        }
        "drain-begun" => ("drain", Running),
        "node-intent-changed" if line.detail() == "draining" => ("drain", Running),
        "node-drained" => ("drain", Done),
        "node-intent-changed" | "node-removed" => ("drain", Failed),
        "rebalance-begun" => ("rebalance", Running),
        "rebalance-ended" => ("rebalance", if line.detail() == "aborted" { Failed } else { Done }),
        "shutdown-begun" => ("shutdown", Running),
        "shutdown-done" => ("shutdown", Done),
        "cluster-resumed" => ("shutdown", Failed),
        _ => return None,
    };
    let object = match kind {
        "job" | "move" => line.container()?.to_string(),
        "drain" => line.node()?.to_string(),
        "disk-job" => line.shown(state).disk,
        _ => String::new(),
    };
    Some(((kind, object), next))
}
