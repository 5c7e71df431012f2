//! One ranking of the nodes for each shape of container, updated only for nodes that changed. Ten thousand containers
//! of one spec cost one check of every node, and then one check each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use planted::checked;

use crate::model::container::{Class, Container, ContainerSpec, Order, Placement, Unplaced};
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::{Name, NodeId, Revision};
use crate::model::port::PortForward;
use crate::model::privileges::Privileges;
use crate::model::reason::StoredReason;
use crate::model::resources::Resources;
use crate::query::placement::{NodeLoad, Ranking};
use crate::state::State;

/// Maximum number of verdicts, shapes × nodes. Each takes about 40 bytes.
const VERDICTS_MAX: usize = 1 << 21;

pub(super) struct Rankings {
    loads: Vec<NodeLoad>,
    known: BTreeMap<Shape, Known>,
    /// Places of nodes whose free room has changed, in order.
    touched: Vec<usize>,
    based_on: Revision,
}

struct Known {
    ranking: Ranking,
    /// How much of `touched` this ranking has processed.
    seen: usize,
}

/// Everything about a container that the rules and the score depend on. Builds for tests compare each cached ranking
/// with a fresh one, so a rule that reads anything else fails there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    template: Name,
    application_templates: Arc<[Name]>,
    storage: Name,
    networks: Vec<Name>,
    folders: Vec<Name>,
    privileges: Privileges,
    agent_level: u32,
    ports: Vec<PortForward>,
    /// For each address, whether it is IPv4. A node may forward ports of one family only.
    families: Vec<bool>,
    /// The only node with its volume, if the storage is local.
    bound_to: Option<NodeId>,
    cpu_millis: u64,
    memory_bytes: u64,
    class: Class,
    possible_owners: Arc<[NodeId]>,
    preferred_owners: Arc<[Arc<[NodeId]>]>,
    history: History,
    failed_on: Vec<(NodeId, StoredReason)>,
    given_up_on: Vec<NodeId>,
    /// The node where it has room reserved, with CPU and memory. That room counts as free for it.
    reserved: Option<(NodeId, u64, u64)>,
}

/// How it lost its last place, if that matters for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum History {
    None,
    Ended(NodeId),
    Unhealthy(NodeId),
    Moving(NodeId),
    Displaced(NodeId),
    /// With whether a failover may start it.
    Awaits(NodeId, bool),
    StartFailed(NodeId),
}

impl Shape {
    /// Returns `None` if the ranking of `container` holds for no other.
    fn of(container: &Container, state: &State) -> Option<Shape> {
        let spec: &ContainerSpec = &container.spec;
        // Every field is named, so that a new one does not compile until it is considered here.
        let ContainerSpec {
            template,
            application_templates,
            storage,
            networks,
            folders,
            privileges,
            resources,
            class,
            possible_owners,
            preferred_owners,
            apart,
            group,
            disks,
            // Read through `published` and `stays_with_its_node`.
            ports: _,
            priority: _,
            // These count at most for the level of the agent.
            name: _,
            command: _,
            environment: _,
            restart: _,
            on_quorum_loss: _,
            stop_grace: _,
            failover: _,
            health: _,
            io_weight: _,
            user_namespace: _,
            fuse: _,
            disk_bytes: _,
            pids_max: _,
            services: _,
            ssh_keys: _,
            moves: _,
            pause_max: _,
            backup: _,
            is_protected: _,
            user: _,
            stop_signal: _,
        } = spec;
        // Its place changes the scores of every node for the other containers of its groups and disks.
        let has_partners = !apart.is_empty() || group.is_some() || !disks.is_empty();
        // No two containers have their copies on the same nodes.
        let has_copies = state.mirrors_of(container.id.into()).next().is_some();
        // Jobs have rules of their own, and a handover reserves room on a second node.
        let is_busy = container.job.is_some() || container.assignment().is_some_and(|held| held.order != Order::Run);
        let counts_size = state.storage(storage).is_some_and(|it| it.refuses_overcommit());
        if has_partners || has_copies || is_busy || counts_size {
            return None;
        }
        let history = match &container.placement {
            Placement::Unplaced { reason: Unplaced::Ended { on, .. }, .. } => History::Ended(*on),
            Placement::Unplaced { reason: Unplaced::Unhealthy { on, .. }, .. } => History::Unhealthy(*on),
            Placement::Unplaced { reason: Unplaced::Moving { from }, .. } => History::Moving(*from),
            Placement::Unplaced { reason: Unplaced::Displaced { from }, .. } => History::Displaced(*from),
            Placement::Unplaced { reason: Unplaced::AwaitsNode { node, .. }, .. } => {
                History::Awaits(*node, !container.stays_with_its_node())
            }
            Placement::Unplaced { reason: Unplaced::StartFailed { on, .. }, .. } => History::StartFailed(*on),
            _ => History::None,
        };
        let counts = container.start_failures.iter().filter(|failure| failure.counts(state.clock()));
        let left = container.failure_history().failovers.iter().map(|failover| failover.from);
        let left = left.chain(container.node_history().failures.iter().map(|failure| failure.node));
        let reserved = container.assignment().and_then(|held| {
            let room = state.claim(held.node, container.id)?.spec(container).resources;
            Some((held.node, room.cpu_millis, room.memory_bytes))
        });
        let is_complete = !planted::planted!("ranking-ignores-folders");
        Some(Shape {
            template: template.clone(),
            application_templates: Arc::clone(application_templates),
            storage: storage.clone(),
            networks: networks.iter().map(|it| it.network.clone()).collect(),
            folders: folders.iter().filter(|_| is_complete).map(|it| it.folder.clone()).collect(),
            privileges: *privileges,
            agent_level: if is_complete { crate::query::placement::agent_level(state, spec) } else { 0 },
            ports: container.published(spec).to_vec(),
            families: container.addresses.iter().map(|address| address.0.is_ipv4()).collect(),
            bound_to: container.home.filter(|_| state.storage(storage).is_some_and(|it| it.kind.is_local())),
            cpu_millis: resources.cpu_millis,
            memory_bytes: resources.memory_bytes,
            class: *class,
            possible_owners: Arc::clone(possible_owners),
            preferred_owners: Arc::clone(preferred_owners),
            history,
            failed_on: counts.map(|failure| (failure.node, failure.reason.clone())).collect(),
            given_up_on: left.filter(|node| container.gave_up(*node, state.clock())).collect(),
            reserved,
        })
    }
}

impl Rankings {
    pub fn over(state: &State, flapping: &BTreeSet<NodeId>) -> Rankings {
        let mut loads = NodeLoad::all(state);
        loads.iter_mut().for_each(|load| load.flaps = flapping.contains(&load.node()));
        Rankings { loads, known: BTreeMap::new(), touched: Vec::new(), based_on: state.revision() }
    }

    /// Notes that the free room on `node` has changed.
    pub fn touch(&mut self, state: &State, node: NodeId) {
        if let Ok(place) = self.loads.binary_search_by_key(&node, NodeLoad::node) {
            self.loads[place].refresh(state);
            self.touched.push(place);
        }
    }

    pub fn loads(&self) -> &[NodeLoad] {
        &self.loads
    }

    pub fn load(&self, node: NodeId) -> Option<&NodeLoad> {
        self.loads.binary_search_by_key(&node, NodeLoad::node).ok().map(|place| &self.loads[place])
    }

    /// Changes the room that is kept on `node` beside its claims.
    pub fn keep(&mut self, state: &State, node: NodeId, change: impl FnOnce(Resources) -> Resources) {
        if let Ok(place) = self.loads.binary_search_by_key(&node, NodeLoad::node) {
            self.loads[place].kept = change(self.loads[place].kept);
            self.touch(state, node);
        }
    }

    /// Returns the decision for `container` in the current state.
    pub fn decide(
        &mut self,
        state: &State,
        container: &Container,
        trigger: impl FnOnce(Option<NodeId>) -> Trigger,
        suspects: &BTreeSet<NodeId>,
    ) -> Decision {
        let Some(shape) = Shape::of(container, state) else {
            let ranking = Ranking::of(state, container, &self.loads, suspects);
            let mut decision = ranking.decision(container.id, Trigger::Retry, &self.loads, self.based_on);
            decision.trigger = trigger(decision.chosen);
            return decision;
        };
        if self.known.len() * self.loads.len() > VERDICTS_MAX && !self.known.contains_key(&shape) {
            self.known.clear();
        }
        let latest = self.touched.len();
        let all = || Ranking::of(state, container, &self.loads, suspects);
        let known = self.known.entry(shape).or_insert_with(|| Known { ranking: all(), seen: latest });
        if latest - known.seen > self.loads.len() {
            known.ranking = all();
        } else {
            known.ranking.refresh(state, container, &self.loads, &self.touched[known.seen..], suspects);
        }
        known.seen = latest;
        checked!(known.ranking == all(), "{} is ranked {:?}, and afresh {:?}", container.id, known.ranking, all());
        let mut decision = known.ranking.decision(container.id, Trigger::Retry, &self.loads, self.based_on);
        decision.trigger = trigger(decision.chosen);
        decision
    }
}
