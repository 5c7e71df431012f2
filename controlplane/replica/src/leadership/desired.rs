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
    if specs.iter().any(|(_, spec)| could_claim_node_address(spec)) {
        watch.nodes = Arc::clone(node_addresses);
    }
    let orders = Orders { terms: state.settings().terms, items, watch: Arc::new(watch), services };
    (orders, specs)
}

/// Whether the container is a system with a network. Its node needs the addresses of all nodes, to forbid it their use.
fn could_claim_node_address(wanted: &WantedSpec) -> bool {
    wanted.spec.privileges == Privileges::System && !wanted.interfaces.is_empty()
}

/// Returns an item for each container that `node` should have under `incarnation`, and the specs of these containers.
fn desired_items(state: &State, node: NodeId, incarnation: Incarnation) -> (Vec<DesiredItem>, Specs) {
    let mut items = Vec::new();
    let mut specs = Vec::new();
    // This takes a scan of all nodes, so it is computed at most once, and only if a container needs it.
    let mut takeovers_shut_out = None;

    for (container, claim) in state.claims(node) {
        let Some(assignment) = container.assignment() else { continue };
        let wanted = match claim {
            Claim::Owner => wanted_of_owner(assignment, incarnation),
            Claim::Target => wanted_of_target(assignment, incarnation),
        };
        let Some(mut wanted) = wanted else { continue };
        // The node hears of a stop only when the connections to the container's services have had their time.
        if wanted == Wanted::Stop && services::is_draining(state, container) {
            wanted = Wanted::Run;
        }

        // A frozen container keeps its mounts. It is stopped instead, unless its node can pause it and its pending
        // writes cannot reach the files of a successor *(p1)*.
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
    // The container may still run under the incarnation to which it is assigned. Another one could start a second copy.
    if assignment.incarnation != incarnation {
        return None;
    }
    match assignment.order {
        Order::Run | Order::Prepare { .. } => Some(Wanted::Run),
        // In a live migration the spec tells the source to send the memory. The source kills the container only when
        // the target has that.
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
