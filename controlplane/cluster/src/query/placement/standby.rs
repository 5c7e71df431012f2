//! Finds the guaranteed containers that would not fail over by themselves if their node died now, and why.

use std::sync::Arc;

use super::Rejection;
use super::rules::PlacementRequest;
use crate::model::container::{Class, Container, Desired, OnQuorumLoss, Order};
use crate::model::ids::{Name, NodeId, Revision};
use crate::model::node::Node;
use crate::query::groups::runs_on;
use crate::query::late_writes::exposure;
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

/// Returns those that were assigned `after` a revision, by id. `has_power_switch` tells whether the leader can switch a
/// node off.
pub fn without_standby(state: &State, after: Revision, has_power_switch: impl Fn(&Node) -> bool) -> Vec<NoStandby> {
    let for_pauses = std::cell::LazyCell::new(|| state.remedy_for_pauses(&has_power_switch));
    let check = |container: &Arc<Container>| {
        let held = container.assignment().filter(|held| held.order == Order::Run && held.since > after)?;
        let found = |is_fault, reason| NoStandby { container: container.spec.name.clone(), is_fault, reason };
        // Such a container would not start again anywhere, whatever its class.
        if let Some(reason) = unknown_dependency(state, container) {
            return Some(found(true, reason));
        }
        if container.spec.class != Class::Guaranteed || container.spec.backup.is_drill {
            return None;
        }
        let own = state.node(held.node)?;
        let by_definition = binding(state, container, own).map(|reason| (false, reason));
        let unproven = || Some((false, needs_person(state, container, own, has_power_switch(own), &for_pauses)?));
        let (is_fault, reason) = by_definition.or_else(|| no_other_node(state, container, own.id)).or_else(unproven)?;
        Some(found(is_fault, reason))
    };
    state.containers().filter(|container| container.desired == Desired::Running).filter_map(check).collect()
}

fn unknown_dependency(state: &State, container: &Container) -> Option<String> {
    let part = container.spec.group.as_ref()?;
    let is_member = |name: &Name| state.group_members(&part.group).any(|member| member.spec.name == *name);
    let missing = part.after.missing(&is_member)?;
    Some(format!("it starts after {missing}, which is no member of group {}; correct its `after`", part.group))
}

/// Returns what ties `container` to the node `own`.
fn binding(state: &State, container: &Container, own: &Node) -> Option<String> {
    let is_local = state.storage(&container.spec.storage).is_some_and(|storage| storage.kind.is_local());
    let group = state.shared_group_of(container);
    let cause = if container.failure_history().hold.is_some() {
        return Some("an operator holds it".to_owned());
    } else if container.spec.priority == 0 {
        "its priority is 0"
    } else if is_local {
        "its storage is local"
    } else if *container.spec.possible_owners == [own.id]
        || group.is_some_and(|it| *it.spec.possible_owners == [own.id])
    {
        "it has only one possible owner"
    } else {
        return None;
    };
    Some(format!("{cause}; if that is meant, give it the class best-effort"))
}

/// Returns why only a person could prove that the present epoch of `container` has ended.
fn needs_person(
    state: &State,
    container: &Container,
    own: &Node,
    has_power_switch: bool,
    remedy_for_pauses: &str,
) -> Option<String> {
    let has_few_voters = state.membership().voters.len() < 3;
    let is_voter = state.members().any(|member| member.name == own.name && state.membership().votes(member.id));
    if has_few_voters && (is_voter || !has_power_switch) {
        Some("the cluster has fewer than three voters; add a member or a witness".to_owned())
    } else if has_power_switch {
        None
    } else if state.pausing_hypervisor(own).is_some() {
        Some(format!("its node is a virtual machine, and a pause of that could run it twice; {remedy_for_pauses}"))
    } else if !state.lease_proves_end(own) {
        let class = state.fencing_class(own);
        Some(format!("{} has fencing class {class} and no power switch; see `quoratectl validate`", own.name))
    } else if container.assignment()?.on_quorum_loss == OnQuorumLoss::Keep {
        let remedy = "run `quoratectl container set NAME --on-quorum-loss stop --now`";
        Some(format!("it keeps running without a majority, and its node has no power switch; {remedy}"))
    } else {
        // A group that shares a node fails over only as a whole.
        let group = state.shared_group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
        let exposure = [container].into_iter().chain(group.map(|it| &**it)).find_map(|it| exposure(state, it))?;
        Some(format!("{}, so it would wait for a proof that its node is off; {}", exposure.cause(), exposure.remedy()))
    }
}

/// Returns why no other node could take it, and whether that is a fault.
fn no_other_node(state: &State, container: &Arc<Container>, own: NodeId) -> Option<(bool, String)> {
    let group = state.shared_group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
    let companions = group.filter(|it| it.id != container.id && runs_on(it) == Some(own));
    let requests: Vec<PlacementRequest> =
        [container].into_iter().chain(companions).map(|it| failover(state, it)).collect();
    let is_bound = |request: &&PlacementRequest| {
        request.storage.is_some_and(|storage| storage.kind.is_local())
            || *request.container.spec.possible_owners == [own]
    };
    if let Some(bound) = requests.iter().find(is_bound) {
        return Some((false, format!("{} of its group cannot leave its node", bound.container.spec.name)));
    }
    let mut worst: Option<(Obstacle, &Node, Rejection)> = None;
    for node in state.nodes().filter(|node| node.id != own) {
        let (obstacle, rejection) = refusal(state, &requests, node)?;
        if worst.as_ref().is_none_or(|(known, ..)| obstacle > *known) {
            worst = Some((obstacle, node, rejection));
        }
    }
    Some(match worst {
        None => (false, "the cluster has no other node".to_owned()),
        Some((obstacle, node, rejection)) => {
            (obstacle == Obstacle::Fault, format!("{} cannot take it: {rejection}", node.name))
        }
    })
}

/// A failover cannot wait for a copy, as a move can.
fn failover<'s>(state: &'s State, container: &'s Container) -> PlacementRequest<'s> {
    let mut request = PlacementRequest::with_its_group(state, container);
    request.awaits_copies = false;
    request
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
