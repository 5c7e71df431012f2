//! One ranking of the nodes for each shape of container, updated only for nodes that changed. Ten thousand containers
//! of one spec cost one check of every node, and then one check each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::container::{Class, Container, Placement, Unplaced};
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::{Name, NodeId, Revision};
use crate::model::port::PortForward;
use crate::model::resources::Resources;
use crate::placement::{NodeLoad, Ranking};
use crate::state::State;

/// Maximum number of verdicts, shapes × nodes. Each takes about 40 bytes.
const VERDICTS_MAX: usize = 1 << 21;

pub(super) struct Rankings {
    loads: Vec<NodeLoad>,
    known: BTreeMap<Shape, Known>,
    /// Places of seats whose free room has changed, in order.
    touched: Vec<usize>,
    based_on: Revision,
}

struct Known {
    ranking: Ranking,
    /// How much of `touched` this ranking has processed.
    seen: usize,
}

/// Everything about a container that the rules and the score depend on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    template: Name,
    application_templates: Arc<[Name]>,
    storage: Name,
    networks: Vec<Name>,
    ports: Vec<PortForward>,
    /// The only node with its private area, if the storage is local.
    bound_to: Option<NodeId>,
    cpu_millis: u64,
    memory_bytes: u64,
    class: Class,
    possible_owners: Arc<[NodeId]>,
    preferred_owners: Arc<[Arc<[NodeId]>]>,
    history: History,
    failed_on: Vec<NodeId>,
    given_up_on: Vec<NodeId>,
    /// The node where it has room reserved, which counts as free for it.
    on: Option<NodeId>,
}

/// How it lost its last place, if that matters for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum History {
    None,
    Ended(NodeId),
    Moving(NodeId),
    Displaced(NodeId),
    /// With whether a failover may start it.
    Awaits(NodeId, bool),
    StartFailed(NodeId),
}

impl Shape {
    fn of(container: &Container, state: &State) -> Shape {
        let spec = &container.spec;
        let history = match &container.placement {
            Placement::Unplaced { reason: Unplaced::Ended { on, .. } | Unplaced::Unhealthy { on, .. }, .. } => {
                History::Ended(*on)
            }
            Placement::Unplaced { reason: Unplaced::Moving { from }, .. } => History::Moving(*from),
            Placement::Unplaced { reason: Unplaced::Displaced { from }, .. } => History::Displaced(*from),
            Placement::Unplaced { reason: Unplaced::AwaitsNode { node, .. }, .. } => {
                History::Awaits(*node, container.fails_over() && container.failure_history().hold.is_none())
            }
            Placement::Unplaced { reason: Unplaced::StartFailed { on, .. }, .. } => History::StartFailed(*on),
            _ => History::None,
        };
        let counts = container.start_failures.iter().filter(|failure| failure.counts(state.clock()));
        let given_up = container.failure_history().failovers.iter();
        let given_up = given_up.filter(|failover| container.gave_up(failover.from, state.clock()));
        Shape {
            template: spec.template.clone(),
            application_templates: Arc::clone(&spec.application_templates),
            storage: spec.storage.clone(),
            networks: spec.networks.iter().map(|it| it.network.clone()).collect(),
            ports: container.published(spec).to_vec(),
            bound_to: container.home.filter(|_| state.storage(&spec.storage).is_some_and(|it| it.kind.is_local())),
            cpu_millis: spec.resources.cpu_millis,
            memory_bytes: spec.resources.memory_bytes,
            class: spec.class,
            possible_owners: Arc::clone(&spec.possible_owners),
            preferred_owners: Arc::clone(&spec.preferred_owners),
            history,
            failed_on: counts.map(|failure| failure.node).collect(),
            given_up_on: given_up.map(|failover| failover.from).collect(),
            on: container.assignment().map(|assignment| assignment.node),
        }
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
        // Its place changes the scores of every node for the other containers of its groups and disks.
        // And no two containers have their copies on the same nodes.
        let has_copies = state.mirrors_of(container.id.into()).next().is_some() || container.copies().is_some();
        if !container.spec.apart.is_empty()
            || container.spec.group.is_some()
            || !container.spec.disks.is_empty()
            || has_copies
        {
            let ranking = Ranking::of(state, container, &self.loads, suspects);
            let mut decision = ranking.decision(container.id, Trigger::Retry, &self.loads, self.based_on);
            decision.trigger = trigger(decision.chosen);
            return decision;
        }
        let shape = Shape::of(container, state);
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
        let mut decision = known.ranking.decision(container.id, Trigger::Retry, &self.loads, self.based_on);
        decision.trigger = trigger(decision.chosen);
        decision
    }
}
