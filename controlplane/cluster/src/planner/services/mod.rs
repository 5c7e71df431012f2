//! Keeps the tables of services in step with their members, in two steps: members get a table first, and directors
//! get it once every member that gains buckets has confirmed it. Every table is planned from the one that directors use.

mod buckets;
mod directors;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Draft;
use crate::command::{Command, ServiceCommand};
use crate::model::container::Container;
use crate::model::ids::{ContainerId, Epoch, NodeId};
use crate::model::node::Intent;
use crate::model::reason::Reason;
use crate::model::service::{BUCKETS, Backend, Bucket, FIRST_BUCKET, HeldBuckets, RuleMode, Service};
use crate::model::time::{Span, WallTime};
use crate::query::losses::lacks;
use crate::query::services::{BackendStatus, backend_status, member_finding};
use crate::state::State;

/// Time for a node to confirm a table. Silent nodes are noticed sooner, so this is for an agent that hangs or restarts.
const CONFIRMED_WITHIN: Span = Span::seconds(3);

/// Longest wait for connections on a machine that shuts down. All its containers have a minute to leave.
const DRAIN_AT_SHUTDOWN: Span = Span::seconds(5);

/// One running epoch that is in the table or may come into it.
struct Candidate<'a> {
    container: &'a Container,
    node: NodeId,
    backend_status: BackendStatus,
    /// Its entry in the table of the directors.
    backend: Option<&'a Backend>,
    held: Option<&'a HeldBuckets>,
    /// Start of the wait for its connections.
    leaving: Option<WallTime>,
    /// That wait is over.
    released: bool,
}

/// Whether time alone may change the plan for a service.
pub fn services_wait(state: &State) -> bool {
    let is_drained = |it: &Arc<Container>| {
        let node = it.assignment().and_then(|assignment| state.node(assignment.node));
        node.is_some_and(|node| matches!(node.intent, Intent::Draining { .. }))
    };
    state.services().any(|service| {
        let drains_node = state.service_members(&service.name).any(is_drained);
        let has_fault = |place| service.director_finding(place).is_some_and(|found| found.fault.is_some());
        let drains = service.table.backends.iter().any(|backend| backend.leaving.is_some() && !backend.released);
        service.staged.is_some() || drains || drains_node || (0..service.addresses.len()).any(has_fault)
    })
}

pub(super) fn balance(draft: &mut Draft) {
    for service in draft.scratch.services().cloned().collect::<Vec<_>>() {
        directors::place_directors(draft, &service);
        let (backends, buckets) = table_for(draft, &service);
        let newest = service.newest();
        if newest.backends != backends || *newest.buckets != *buckets {
            let stage = ServiceCommand::StageTable { after: service.changes, backends, buckets: buckets.into() };
            propose(draft, &service, stage);
        }
        let Some(service) = draft.scratch.service(&service.name).cloned() else { continue };
        let Some(staged) = &service.staged else { continue };
        let late = unconfirmed(&draft.scratch, &service);
        if late.is_empty() {
            propose(draft, &service, ServiceCommand::ReleaseTable { version: staged.version });
        } else if !staged.made.is_within(CONFIRMED_WITHIN, draft.now) {
            for node in late.into_iter().filter(|node| service.findings.contains_key(node)) {
                propose(draft, &service, ServiceCommand::Forget { node });
            }
        }
    }
}

fn propose(draft: &mut Draft, service: &Service, command: ServiceCommand) {
    draft.propose(Command::Service { service: service.name.clone(), command }, None);
}

/// Returns the nodes whose members gain buckets of others by the staged table and do not have it yet. They would reset
/// the connections of the earlier owners.
fn unconfirmed(state: &State, service: &Service) -> BTreeSet<NodeId> {
    let (before, staged) = (&service.table, service.newest());
    let key =
        |backends: &[Backend], place: u8| (backends[usize::from(place)].container, backends[usize::from(place)].epoch);
    let gainer = |(old, new): (&Bucket, &Bucket)| {
        let owner = key(&staged.backends, new.owner.filter(|_| new.earlier.is_some())?);
        (old.owner.map(|place| key(&before.backends, place)) != Some(owner)).then_some(owner.0)
    };
    let gainers: BTreeSet<ContainerId> = before.buckets.iter().zip(&*staged.buckets).filter_map(gainer).collect();
    let is_late = |it: &&Arc<Container>| member_finding(service, it).is_none_or(|it| it.version != staged.version);
    let late = gainers.into_iter().filter_map(|id| state.container(id)).filter(is_late);
    late.filter_map(|container| Some(container.assignment()?.node)).collect()
}

/// Returns the backends and buckets that `service` should have now.
fn table_for(draft: &Draft, service: &Service) -> (Vec<Backend>, Vec<Bucket>) {
    let all = candidates(draft, service);
    let weights = weights(draft, service, &all);
    let place_of = |backend: &Backend| {
        let mut places = (0..=u8::MAX).zip(&all);
        places
            .find(|(_, it)| (it.container.id, it.container.epoch) == (backend.container, backend.epoch))
            .map(|(place, _)| place)
    };
    let places: Vec<Option<u8>> = service.table.backends.iter().map(place_of).collect();
    // Returns the buckets of the directors without members that are gone, and without earlier owners that are `done`.
    let before = |done: fn(&HeldBuckets, usize) -> bool| -> Vec<Bucket> {
        let now = |place: Option<u8>| places[usize::from(place?)];
        let holds = |place: &u8, bucket| all[usize::from(*place)].held.is_none_or(|held| !done(held, bucket));
        let cleaned = |(bucket, it): (usize, &Bucket)| Bucket {
            owner: now(it.owner),
            earlier: now(it.earlier).filter(|place| holds(place, bucket)),
        };
        service.table.buckets.iter().enumerate().map(cleaned).collect()
    };
    let mut buckets = before(|held, bucket| held.buckets.binary_search(&(bucket as u16)).is_err());
    let spread = if service.has_mode(RuleMode::Spread) { weights.clone() } else { vec![0; all.len()] };
    let first = first_in_rank(service, &all, &weights, buckets[FIRST_BUCKET].owner);
    let mut shared = buckets::share(&buckets[..BUCKETS], &spread);
    shared.push(buckets::given(buckets[FIRST_BUCKET], first));
    // A table is not worth a change for each connection that ends, only for the last one of a member.
    buckets = if shared == buckets { before(|held, _| held.buckets.is_empty()) } else { shared };
    with_backends(draft, &all, buckets)
}

/// Returns the members and the table entries of the service that still run, by container.
fn candidates<'a>(draft: &'a Draft, service: &'a Service) -> Vec<Candidate<'a>> {
    let state = &draft.scratch;
    let with_backends = service.table.backends.iter().filter_map(|backend| state.container(backend.container));
    let all: BTreeMap<ContainerId, &Arc<Container>> =
        state.service_members(&service.name).chain(with_backends).map(|it| (it.id, it)).collect();
    let candidate = |container: &'a Arc<Container>| {
        let (node, backend_status) = (container.assignment()?.node, backend_status(state, service, container));
        let backend = service.table.backend(container.id, container.epoch).map(|(_, backend)| backend);
        let newest = service.newest().backend(container.id, container.epoch).map(|(_, backend)| backend).or(backend);
        let leaves = matches!(backend_status, BackendStatus::Stopping | BackendStatus::Parted);
        let leaving = leaves.then(|| newest.and_then(|backend| backend.leaving).unwrap_or(state.clock()));
        let released = leaving.is_some_and(|since| {
            let shuts_down = state.node(node).and_then(|it| it.work.drain).is_some_and(|it| it.afterwards.is_some());
            let wait = if shuts_down { service.spec.drain.min(DRAIN_AT_SHUTDOWN) } else { service.spec.drain };
            let is_over = wait == Span::ZERO || !since.is_within(wait, draft.now);
            is_over || newest.is_some_and(|backend| backend.released) || lacks(state, container, node)
        });
        let held = member_finding(service, container).and_then(|found| found.held.as_ref());
        let held = held.filter(|held| held.version == service.table.version);
        let is_gone =
            backend_status == BackendStatus::NotRunning || (backend_status == BackendStatus::Parted && released);
        (!is_gone).then_some(Candidate { container, node, backend_status, backend, held, leaving, released })
    };
    all.into_values().filter_map(candidate).take(usize::from(u8::MAX)).collect()
}

/// Returns the weight of each candidate; 0 for those that get no new connections.
fn weights(draft: &Draft, service: &Service, all: &[Candidate]) -> Vec<u8> {
    let observed = draft.observed;
    let owns = |it: &Candidate| it.backend.is_some_and(|backend| backend.out.is_none());
    // The leader's own suspicion is enough to give a member nothing, but not to take anything from it.
    let is_ready = |it: &Candidate| {
        let is_heard = !observed.suspects.contains(&it.node) || (owns(it) && !observed.is_silent(it.node));
        it.backend_status == BackendStatus::Ready && is_heard
    };
    let is_steady = |it: &Candidate| is_ready(it) && (owns(it) || !observed.unheard.contains(&it.node));
    // If every check fails, the checks may be wrong: the table stays.
    let stays =
        |it: &Candidate| owns(it) && matches!(it.backend_status, BackendStatus::Ready | BackendStatus::Unready(_));
    let tiers: [&dyn Fn(&Candidate) -> bool; 3] = [&is_steady, &is_ready, &stays];
    let tier = tiers.into_iter().find(|tier| all.iter().any(tier));
    let weight = |it: &Candidate| {
        let part = it.container.spec.member_of(&service.name).filter(|_| tier.is_some_and(|tier| tier(it)));
        part.map_or(0, |part| part.weight)
    };
    all.iter().map(weight).collect()
}

/// Returns the owner for rules of mode `first`. Among equals the present one stays.
fn first_in_rank(service: &Service, all: &[Candidate], weights: &[u8], present: Option<u8>) -> Option<u8> {
    let able = (0..=u8::MAX).zip(all).filter(|(place, _)| weights[usize::from(*place)] > 0);
    let rank = |it: &Candidate| it.container.spec.member_of(&service.name).map(|part| part.rank);
    let best = able.min_by_key(|(place, it)| (rank(it), Some(*place) != present));
    best.map(|(place, _)| place).filter(|_| service.has_mode(RuleMode::First))
}

/// Gives an entry to each candidate that `buckets` refer to, and returns the buckets with the places of these backends.
fn with_backends(draft: &Draft, all: &[Candidate], buckets: Vec<Bucket>) -> (Vec<Backend>, Vec<Bucket>) {
    let (mut owns, mut named) = (vec![false; all.len()], vec![false; all.len()]);
    for bucket in &buckets {
        bucket.owner.into_iter().for_each(|place| owns[usize::from(place)] = true);
        bucket.owner.into_iter().chain(bucket.earlier).for_each(|place| named[usize::from(place)] = true);
    }
    // Waiting for the connections of the last member would only make the gap longer.
    let is_last = |it: &Candidate| it.backend_status == BackendStatus::Stopping && !owns.contains(&true);
    let (mut backends, mut places) = (Vec::new(), vec![None; all.len()]);
    for (place, it) in all.iter().enumerate().filter(|(place, _)| named[*place]) {
        places[place] = Some(backends.len() as u8);
        let out = || {
            it.backend
                .and_then(|backend| backend.out.clone())
                .unwrap_or_else(|| draft.scratch.storable(&why_out(draft, it)))
        };
        let (container, epoch): (ContainerId, Epoch) = (it.container.id, it.container.epoch);
        let (leaving, released) = (it.leaving, it.released || is_last(it));
        backends.push(Backend { container, epoch, out: (!owns[place]).then(out), leaving, released });
    }
    let now = |place: Option<u8>| places[usize::from(place?)];
    (backends, buckets.into_iter().map(|it| Bucket { owner: now(it.owner), earlier: now(it.earlier) }).collect())
}

fn why_out(draft: &Draft, candidate: &Candidate) -> Reason {
    match &candidate.backend_status {
        BackendStatus::Ready if draft.observed.unheard.contains(&candidate.node) => Reason::BackendUnheard,
        BackendStatus::Ready => Reason::BackendOutranked,
        backend_status => backend_status.reason(),
    }
}
