//! Computes from the state everything that one incarnation of a node should run and watch. `sessions` sends it.

use std::sync::Arc;

use cluster::agent::{DesiredItem, SpecDigest, Wanted, WantedService, WantedSpec, Watch};
use cluster::query::{pauses, readiness, services};
use cluster::{Address, Assignment, Claim, Incarnation, LeaseTerms, NodeId, OnQuorumLoss, Order, Privileges, State};

/// The content of a desired set. It has no revision, so that an unchanged set compares equal and is not sent again.
#[derive(PartialEq)]
pub struct Orders {
    pub terms: LeaseTerms,
    pub items: Vec<DesiredItem>,
    pub watch: Arc<Watch>,
    pub services: Arc<[WantedService]>,
}

pub type Specs = Vec<(SpecDigest, Arc<WantedSpec>)>;

/// Returns the orders for `incarnation` of `node`, and the specs that they refer to.
pub fn orders_for(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
    node_addresses: &Arc<[Address]>,
    takeovers_fence: bool,
) -> (Orders, Specs) {
    let (items, specs) = desired_items(state, node, incarnation);
    let services = services::wanted_services(state, node, incarnation).into();
    let mut watch = Watch {
        takeovers_fence,
        volumes: cluster::query::volumes::watched(state, node),
        recheck: cluster::query::updates::recheck(state, node),
        reports_ready: readiness::must_report(state, node),
        ..Watch::of(state)
    };
    // An older agent could read nothing of a set with such a storage.
    if state.node_report(node).is_some_and(|kept| kept.report.feature_level >= cluster::level::SAN) {
        watch.luns = cluster::query::volumes::san::orders(state, node);
    } else {
        watch.storages.retain(|storage| !storage.kind.is_san());
    }
    if specs.iter().any(|(_, spec)| could_claim_node_address(spec)) {
        watch.nodes = Arc::clone(node_addresses);
    }
    let orders = Orders { terms: state.settings().terms, items, watch: Arc::new(watch), services };
    (orders, specs)
}

/// Whether the container is a system container with a network interface. Such a container could give itself the address
/// of a node. To block that, its node needs the addresses of all nodes.
fn could_claim_node_address(wanted: &WantedSpec) -> bool {
    wanted.spec.privileges == Privileges::System && !wanted.interfaces.is_empty()
}

/// Returns an item for each container that `node` should have under `incarnation`, and the specs of these containers.
fn desired_items(state: &State, node: NodeId, incarnation: Incarnation) -> (Vec<DesiredItem>, Specs) {
    let mut items = Vec::new();
    let mut specs = Vec::new();
    // Caches `pauses::takeovers_shut_out`, which scans all nodes. It is computed only if a container needs it.
    let mut takeovers_shut_out = None;

    for (container, claim) in state.claims(node) {
        let Some(assignment) = container.assignment() else { continue };
        let wanted = match claim {
            Claim::Owner => wanted_of_owner(assignment, incarnation),
            Claim::Target => wanted_of_target(assignment, incarnation),
        };
        let Some(mut wanted) = wanted else { continue };
        // Hold back the order to stop while the connections to the container's services are draining.
        if wanted == Wanted::Stop && services::is_draining(state, container) {
            wanted = Wanted::Run;
        }

        // A paused container keeps its mounts, and may have pending writes. So `Pause` is allowed only if the node can
        // pause the container, and a takeover keeps those writes from reaching the successor's files. Otherwise the
        // container gets `Stop` *(p1)*.
        let mut on_quorum_loss = assignment.on_quorum_loss;
        if on_quorum_loss == OnQuorumLoss::Pause {
            let may_pause = pauses::obstacle(state, claim.spec(container), node).is_none()
                && *takeovers_shut_out.get_or_insert_with(|| pauses::takeovers_shut_out(state));
            if !may_pause {
                on_quorum_loss = OnQuorumLoss::Stop;
            }
        }

        let Some(spec) = WantedSpec::of(state, container, claim) else { continue };
        let digest = SpecDigest::of(&spec);
        let epoch = assignment.epoch;
        items.push(DesiredItem { container: container.id, epoch, on_quorum_loss, wanted, spec: digest });
        specs.push((digest, Arc::new(spec)));
    }
    (items, specs)
}

/// Returns the order for the node to which a container is assigned; `None` if `incarnation` must not have it.
fn wanted_of_owner(assignment: &Assignment, incarnation: Incarnation) -> Option<Wanted> {
    // The container may still run under the incarnation to which it is assigned. If another incarnation got the order,
    // the container could run twice.
    if assignment.incarnation != incarnation {
        return None;
    }
    match assignment.order {
        Order::Run | Order::Prepare { .. } => Some(Wanted::Run),
        // In a live migration the source keeps running, and the spec tells it to send the container's memory. The
        // source kills the container only when the target has received all of the memory.
        Order::Handoff { .. } if assignment.leaving().is_some() => Some(Wanted::Run),
        Order::Stop { .. } | Order::Handoff { .. } | Order::Blocked { .. } => Some(Wanted::Stop),
        Order::Job => Some(Wanted::Job),
        Order::AwaitingReceipt { .. } => None,
    }
}

/// Returns the order for the target of a handover; `None` if the handover is not to `incarnation`. A target only
/// prepares, even during the handoff, because the source may still run the container *(10)*.
fn wanted_of_target(assignment: &Assignment, incarnation: Incarnation) -> Option<Wanted> {
    match assignment.order {
        Order::Prepare { target_incarnation, .. } | Order::Handoff { target_incarnation, .. } => {
            (target_incarnation == incarnation).then_some(Wanted::Prepare)
        }
        _ => None,
    }
}
