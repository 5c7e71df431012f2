//! Finds the guaranteed containers that no other node could take now, although their definition allows one.

use std::sync::Arc;

use super::Rejection;
use super::rules::PlacementRequest;
use crate::model::container::{Class, Container, Desired, Order};
use crate::model::ids::{Name, NodeId};
use crate::model::node::Node;
use crate::query::groups::runs_on;
use crate::state::State;

/// A container that could not fail over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoStandby {
    pub container: Name,
    /// A node that is up and open has lost an ability. Otherwise an operator has chosen this, or another alarm tells of
    /// it: nodes are closed, down or full, or a copy of a mirror is behind.
    pub is_fault: bool,
    pub reason: String,
}

/// Why one node is no standby, the most telling last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Definition,
    Closed,
    /// Other containers are in the way.
    Full,
    Fault,
}

/// Returns them by id.
pub fn without_standby(state: &State) -> Vec<NoStandby> {
    let is_promised = |it: &&Arc<Container>| {
        it.spec.class == Class::Guaranteed
            && it.desired == Desired::Running
            && !it.stays_with_its_node()
            && !it.spec.backup.is_drill
    };
    state.containers().filter(is_promised).filter_map(|container| check(state, container)).collect()
}

fn check(state: &State, container: &Arc<Container>) -> Option<NoStandby> {
    let own = container.assignment().filter(|held| held.order == Order::Run)?.node;
    let group = state.shared_group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
    let companions = group.filter(|it| it.id != container.id && runs_on(it) == Some(own));
    let requests: Vec<PlacementRequest> =
        [container].into_iter().chain(companions).map(|it| failover(state, it)).collect();
    if requests.iter().any(|request| is_bound(request, own)) {
        return None;
    }
    let mut worst: Option<(Obstacle, &Node, Rejection)> = None;
    for node in state.nodes().filter(|node| node.id != own) {
        let (obstacle, rejection) = refusal(state, &requests, node)?;
        if worst.as_ref().is_none_or(|(known, ..)| obstacle > *known) {
            worst = Some((obstacle, node, rejection));
        }
    }
    let (is_fault, reason) = match worst {
        None => (false, "the cluster has no other node".to_owned()),
        Some((Obstacle::Definition, ..)) => return None,
        Some((obstacle, node, rejection)) => {
            (obstacle == Obstacle::Fault, format!("{} cannot take it: {rejection}", node.name))
        }
    };
    Some(NoStandby { container: container.spec.name.clone(), is_fault, reason })
}

/// A failover cannot wait for a copy, as a move can.
fn failover<'s>(state: &'s State, container: &'s Container) -> PlacementRequest<'s> {
    let mut request = PlacementRequest::with_its_group(state, container);
    request.awaits_copies = false;
    request
}

fn is_bound(request: &PlacementRequest, own: NodeId) -> bool {
    request.storage.is_some_and(|storage| storage.kind.is_local())
        || *request.container.spec.possible_owners == [own]
        || request.group.is_some_and(|group| *group.spec.possible_owners == [own])
}

/// Returns `None` if `node` could take all of them together.
fn refusal(state: &State, requests: &[PlacementRequest], node: &Node) -> Option<(Obstacle, Rejection)> {
    use Rejection::*;
    let mut used = state.used(node.id);
    let (request, rejection) = requests.iter().find_map(|request| {
        let verdict = request.at(node, used).judge();
        used = used.plus(request.container.spec.resources);
        Some((request, verdict.err()?))
    })?;
    let obstacle = match rejection {
        NotUp | NotSchedulable if request.at(node, used).lasting_rejection().is_some() => Obstacle::Definition,
        NotPossibleOwner | AreaElsewhere { .. } | WrongArchitecture { .. } => Obstacle::Definition,
        TooClose { .. } | DiskMemberThere { .. } | PortTaken { .. } => Obstacle::Full,
        NotUp | NotSchedulable | NoCopy { .. } => Obstacle::Closed,
        MemoryShort { .. } | CpuShort { .. } => Obstacle::Full,
        _ => Obstacle::Fault,
    };
    Some((obstacle, rejection))
}
