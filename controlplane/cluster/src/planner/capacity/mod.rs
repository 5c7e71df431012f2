//! Checks whether the remaining nodes could take over the containers of lost nodes, by rehearsing the planner's own
//! failover on a copy of the state.
//! Returns the first loss after which a container of class `guaranteed` finds no room, and for each node what its loss
//! would mean. Containers that no other node may run, whatever room it has, are bound to their node: its loss is not
//! covered, but no request is refused for that.

mod admission;
mod rehearsal;
pub(super) mod spare_room;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::model::container::{Class, Container, ContainerSpec, Desired};
use crate::model::ids::{Name, NodeId};
use crate::model::node::Node;
use crate::model::resources::Resources;
use crate::query::placement;
use crate::query::volumes::{self, Reach};
use crate::state::{Claim, State};
pub(super) use admission::opened_gap;
pub use admission::{first_gap, is_weighed, weigh};
use rehearsal::{Rehearsed, lose, settled};

/// Number of nodes that are checked for enough room for everything, before a failover is rehearsed.
const ASKED: usize = 3;
/// Pairs of losses are checked among this many nodes, those that run the most. A large cluster has too many pairs.
const PAIRED: usize = 24;

/// A loss that the other nodes have no room for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Gap {
    /// The lost nodes; empty if there is no room even without a loss.
    pub lost: Vec<Name>,
    /// The first container without room.
    pub container: Name,
    /// The reasons why other nodes cannot take it, each with the number of nodes.
    pub nowhere: String,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Gap { lost, container, nowhere } = self;
        match &lost[..] {
            [] => write!(f, "there is no capacity for {container} ({nowhere})"),
            lost => {
                let lost: Vec<&str> = lost.iter().map(Name::as_str).collect();
                write!(f, "without {} there would be no capacity for {container} ({nowhere})", lost.join(" and "))
            }
        }
    }
}

/// The failover capacity: the effects of losing nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Number of nodes whose loss should be covered, as in the settings.
    pub wanted: u32,
    /// Number of further losses that are covered now.
    pub covered: u32,
    /// Nodes that take no containers now, by id. Each counts as a loss already.
    pub away: Vec<Name>,
    /// Why no more losses are covered.
    pub gap: Option<Gap>,
    /// For each node that takes containers, by id.
    pub losses: Vec<Loss>,
}

/// The effects of losing one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub node: NodeId,
    pub name: Name,
    /// Containers of class `guaranteed` on it, which would be started elsewhere …
    pub containers: u32,
    /// … except for these, which no other node may run.
    pub bound: u32,
    /// The first of these, and why no node takes it.
    pub why_bound: Option<String>,
    pub gap: Option<Gap>,
    /// Resources that the other nodes would have left; nothing if there is a gap.
    pub left: Resources,
}

/// Returns the first loss that should be covered and is not. `None` also if the settings ask for no cover.
pub fn gap(state: &State) -> Option<Gap> {
    gap_beside(state, &BTreeSet::new())
}

/// The same, or the first container of `asked` that has no room already. Other containers that wait for room are no
/// reason to refuse anything.
fn gap_beside(state: &State, asked: &BTreeSet<Name>) -> Option<Gap> {
    if !is_reserve_enforced(state) {
        return None;
    }
    let (settled, short) = settled(state, asked);
    short.or_else(|| SpareCapacity::of(&settled).gap(losses_to_cover(&settled)))
}

/// Returns the whole picture, also if the settings ask for no cover.
pub fn capacity(state: &State) -> Capacity {
    let (settled, short) = settled(state, &BTreeSet::new());
    let room = SpareCapacity::of(&settled);
    let away = settled.nodes().filter(|node| is_away(node)).map(|node| node.name.clone()).collect();
    let mut losses: Vec<Loss> = room.nodes.iter().map(|(node, _)| room.loss(node)).collect();
    losses.sort_by_key(|loss| loss.node);
    let open = losses_to_cover(&settled);
    let gap = short.clone().or_else(|| room.gap(open));
    let covered = match &gap {
        _ if losses.iter().any(|loss| loss.bound > 0) => 0,
        None => open,
        Some(_) if short.is_some() => 0,
        Some(_) => (0..open).rev().find(|fewer| room.gap(*fewer).is_none()).unwrap_or(0),
    };
    Capacity { wanted: state.settings().tolerated_losses, covered: covered as u32, away, gap, losses }
}

/// Returns the room that the nodes which take containers have left.
pub(super) fn room_left(state: &State) -> Resources {
    total(SpareCapacity::of(state).nodes.iter())
}

/// While a node may still serve an earlier generation nothing is placed, so there is nothing to rehearse.
fn is_reserve_enforced(state: &State) -> bool {
    state.settings().tolerated_losses > 0 && state.awaited_from_before().is_none()
}

/// Whether a container of this spec is started elsewhere after the loss of its node, whatever else runs there.
fn is_counted(spec: &ContainerSpec) -> bool {
    spec.class == Class::Guaranteed && spec.priority > 0
}

/// Whether the node belongs to the cluster and takes no containers, on purpose or not.
fn is_away(node: &Node) -> bool {
    node.facts.is_some() && !node.accepts_new_work()
}

/// Losses that have happened, or that an operator caused, need no further cover. Otherwise no node of a small cluster
/// could be serviced.
fn losses_to_cover(state: &State) -> usize {
    let at_work = state.nodes().filter(|node| node.accepts_new_work()).count();
    let away = state.nodes().filter(|node| is_away(node)).count();
    (state.settings().tolerated_losses as usize).saturating_sub(away).min(at_work.saturating_sub(1))
}

fn guaranteed_on(state: &State, node: NodeId) -> impl Iterator<Item = &Arc<Container>> {
    let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner).map(|(container, _)| container);
    owned.filter(|container| is_counted(&container.spec) && container.desired == Desired::Running)
}

fn sum<'a>(containers: impl Iterator<Item = &'a Arc<Container>>) -> Resources {
    containers.fold(Resources::default(), |sum, container| sum.plus(container.spec.resources))
}

/// The nodes that take containers in a settled state, and what each has left.
struct SpareCapacity<'a> {
    state: &'a State,
    /// The node with the most memory left comes first.
    nodes: Vec<(&'a Arc<Node>, Resources)>,
}

impl<'a> SpareCapacity<'a> {
    fn of(state: &'a State) -> SpareCapacity<'a> {
        let left = |node: &'a Arc<Node>| {
            let Resources { cpu_millis, memory_bytes } = node.capacity();
            let promised = Resources { cpu_millis: state.settings().cpu_promised(cpu_millis), memory_bytes };
            (node, promised.minus(state.used(node.id)))
        };
        let mut nodes: Vec<_> = state.nodes().filter(|node| node.accepts_new_work()).map(left).collect();
        nodes.sort_by_key(|(node, left)| (Reverse(left.memory_bytes), node.id));
        SpareCapacity { state, nodes }
    }

    /// Returns the first loss of this many nodes that the others have no room for; at most two.
    fn gap(&self, losses: usize) -> Option<Gap> {
        let mut nodes: Vec<&Arc<Node>> = self.nodes.iter().map(|(node, _)| *node).collect();
        match losses {
            0 => None,
            1 => nodes.iter().find_map(|node| self.gap_without(&[node])),
            _ => {
                nodes.sort_by_key(|node| Reverse(sum(guaranteed_on(self.state, node.id)).memory_bytes));
                nodes.truncate(PAIRED);
                let pairs = nodes
                    .iter()
                    .enumerate()
                    .flat_map(|(at, one)| nodes[at + 1..].iter().map(move |other| [*one, *other]));
                pairs.into_iter().find_map(|pair| self.gap_without(&pair))
            }
        }
    }

    fn gap_without(&self, lost: &[&Arc<Node>]) -> Option<Gap> {
        if self.one_takes_all(lost) { None } else { lose(self.state, lost).gap }
    }

    /// Whether one node has room for everything that `lost` run. Then each container finds a place, in whatever order
    /// the planner goes.
    fn one_takes_all(&self, lost: &[&Arc<Node>]) -> bool {
        let ran = || lost.iter().flat_map(|node| guaranteed_on(self.state, node.id));
        // Members of groups come along whatever their class.
        let claims = lost.iter().flat_map(|node| self.state.claims(node.id)).map(|(container, _)| container);
        let along: Vec<_> = claims.filter(|it| it.spec.group.is_some() && !is_counted(&it.spec)).collect();
        let ran = || ran().chain(along.iter().copied());
        let together = sum(ran());
        let roomy =
            self.nodes.iter().filter(|(node, left)| together.within(*left) && !lost.iter().any(|it| it.id == node.id));
        // A failover cannot wait for a copy, as a move can.
        let has_copies = |it: &Container, node: NodeId| {
            self.state
                .mirrors_for(it.id, &it.spec)
                .all(|mirror| volumes::reach(self.state, mirror, node) == Reach::Here)
        };
        // Two containers with the same port, anti-affinity group or disk may each fit there, but not together.
        ran().all(|it| it.spec.ports.is_empty() && it.spec.apart.is_empty() && it.spec.disks.is_empty())
            && roomy.take(ASKED).any(|(node, _)| {
                ran().all(|it| has_copies(it, node.id) && placement::feasible_with_group(self.state, it, node.id))
            })
    }

    fn loss(&self, node: &Arc<Node>) -> Loss {
        let ran = || guaranteed_on(self.state, node.id);
        let (name, containers) = (node.name.clone(), ran().count() as u32);
        let told = |bound: Vec<String>, gap, left| {
            let (bound, why_bound) = (bound.len() as u32, bound.into_iter().next());
            Loss { node: node.id, name, containers, bound, why_bound, gap, left }
        };
        if self.one_takes_all(&[node]) {
            let others = self.nodes.iter().filter(|(other, _)| other.id != node.id);
            return told(Vec::new(), None, total(others).minus(sum(ran())));
        }
        let Rehearsed { state, gap, bound } = lose(self.state, &[node]);
        let left = if gap.is_some() { Resources::default() } else { total(SpareCapacity::of(&state).nodes.iter()) };
        told(bound, gap, left)
    }
}

fn total<'a>(nodes: impl Iterator<Item = &'a (&'a Arc<Node>, Resources)>) -> Resources {
    nodes.fold(Resources::default(), |sum, (_, left)| sum.plus(*left))
}

#[cfg(test)]
mod tests;
