//! Keeps the definition of each container beside its files, so that a new cluster can adopt them. The task runs on every
//! member and acts only on the leader. A new leader sends all definitions once, and nodes write those that differ.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{Container, ContainerId, Desired, Name, NodeId, Revision, State};
use proto::convert::view::definitions;
use proto::wire::errand_word::Word;
use proto::wire::{self, errand};
use tokio::time::{Instant, timeout};

use super::backups::text_of;
use super::rounds::Rounds;
use crate::member::ActiveMember;

/// Interval of looks. It grows with the cluster, because each look covers every container.
const EVERY: Duration = Duration::from_secs(2);
const CONTAINERS_A_LOOK: u32 = 2_000;
/// Maximum number of definitions in one order, and of orders after one look.
const BATCH: usize = 50;
const BATCHES: usize = 10;
/// Time for a node to write them, and the wait after it has failed to.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(60);

/// A storage, and for a local one its node.
type Place = (Name, Option<NodeId>);

#[derive(Default)]
struct Written {
    /// The place of each definition, and a hash of what it was made from.
    known: BTreeMap<ContainerId, (Place, u128)>,
    /// The revision at which everything was written.
    complete: Revision,
    retry: BTreeMap<Place, Instant>,
}

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let mut rounds = Rounds::new(&active.handle);
    let mut written = Written::default();
    loop {
        let count = active.handle.view().state.as_ref().map_or(0, State::container_count);
        let pause = EVERY * (1 + count as u32 / CONTAINERS_A_LOOK);
        let view = rounds.next(pause, |state| state.revision() != written.complete).await;
        match view.state.as_ref().filter(|_| view.leads) {
            Some(state) if state.revision() != written.complete => written.update(&active, state).await,
            Some(_) => {}
            None => written = Written::default(),
        }
    }
}

impl Written {
    async fn update(&mut self, active: &ActiveMember, state: &State) {
        let mut due: BTreeMap<Place, Vec<(ContainerId, Option<u128>)>> = BTreeMap::new();
        let now: BTreeMap<_, _> =
            state.containers().filter_map(|it| Some((it.id, (place(state, it)?, hash(state, it))))).collect();
        for (id, (place, hash)) in now.iter().filter(|(id, it)| self.known.get(id) != Some(it)) {
            due.entry(place.clone()).or_default().push((*id, Some(*hash)));
        }
        self.known.retain(|_, (place, _)| state.storage(&place.0).is_some());
        for (id, (place, _)) in
            self.known.iter().filter(|(id, _)| state.container(**id).is_none_or(|it| it.desired == Desired::Deleted))
        {
            due.entry(place.clone()).or_default().push((*id, None));
        }
        self.complete = if due.is_empty() { state.revision() } else { Revision(0) };
        self.retry.retain(|_, at| *at > Instant::now());
        due.retain(|place, _| !self.retry.contains_key(place));
        let batches = due.iter().flat_map(|(place, all)| all.chunks(BATCH).map(move |it| (place, it)));
        for (place, batch) in batches.take(BATCHES).collect::<Vec<_>>() {
            if self.retry.contains_key(place) {
                continue;
            }
            if timeout(WRITTEN_WITHIN, write(active, state, place, batch)).await != Ok(Some(())) {
                self.retry.insert(place.clone(), Instant::now() + RETRY);
                continue;
            }
            for (id, hash) in batch {
                match hash {
                    Some(hash) => self.known.insert(*id, (place.clone(), *hash)),
                    None => self.known.remove(id),
                };
            }
        }
    }
}

/// Returns `None` for a container that has no files yet, or whose definition nobody needs.
fn place(state: &State, container: &Container) -> Option<Place> {
    let has_files =
        state.status(container.id).is_some_and(|it| it.epoch.0 > 1 || it.observed > cluster::Observed::Starting);
    let is_wanted = container.desired != Desired::Deleted && !container.is_unborn() && !container.spec.backup.is_drill;
    let is_local = state.storage(&container.spec.storage).filter(|it| !it.kind.has_devices())?.kind.is_local();
    (has_files && is_wanted).then(|| (container.spec.storage.clone(), container.home.filter(|_| is_local)))
}

fn hash(state: &State, container: &Container) -> u128 {
    let spec = &container.spec;
    let services: Vec<_> =
        spec.services.iter().filter_map(|it| state.service(&it.service)).map(|it| &it.spec).collect();
    let disks: Vec<_> =
        spec.disks.iter().filter_map(|it| state.disk(&it.disk)).map(|it| (&it.spec, it.is_untouched())).collect();
    let group = state.group_of(container).map(|group| &group.spec);
    // The first epochs may have failed before there was an area.
    let has_run = state.status(container.id).is_some_and(|it| it.observed == cluster::Observed::Running);
    cluster::digest::of(&(spec, &container.annotations, container.desired, services, disks, group, has_run))
}

/// Has a node write the definitions that have a hash, and remove the others.
async fn write(
    active: &ActiveMember,
    state: &State,
    (storage, node): &Place,
    batch: &[(ContainerId, Option<u128>)],
) -> Option<()> {
    let text = |id, hash: Option<u128>| {
        hash.and(state.container(id)).map(|it| text_of(&definitions::of_container(state, it, &it.spec)))
    };
    let definitions = batch.iter().map(|(id, hash)| (id.0, text(*id, *hash).unwrap_or_default())).collect();
    let order = wire::Definitions { storage: Some((&**state.storage(storage)?).into()), definitions };
    let fits = |it: &NodeId| {
        let report =
            state.node_report(*it).map(|kept| &kept.report).filter(|it| it.feature_level >= proto::level::BACKUPS);
        let sees = report.is_some_and(|report| report.storages.get(storage).is_none_or(|found| found.is_usable()));
        sees && node.is_none_or(|node| node == *it) && active.sessions.has(*it)
    };
    let node = state.nodes().map(|node| node.id).find(fits)?;
    let mut awaited = active.sessions.send_task(node, errand::What::WriteDefinitions(order)).ok()?;
    match awaited.next().await? {
        Word::Failed(failed) => {
            tracing::warn!(%storage, fault = failed.text, "definitions could not be written beside their files")
        }
        _ => return Some(()),
    }
    None
}
