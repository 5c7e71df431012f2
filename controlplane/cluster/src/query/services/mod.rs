//! Balanced services: the standing of their members, and the orders for nodes. The data is
//! in `model::service`, the rules in `apply::services`, and the choices in `planner::services`.

mod orders;
mod backend_status;

use crate::level::BALANCE;
use crate::model::node::{Intent, Node};
use crate::model::service::Service;
use crate::state::State;

pub use backend_status::{BackendStatus, backend_status, explain, is_draining, member_finding, nodes_of};
pub use orders::wanted_services;

/// Whether `node` is up, has the network of the address at `place`, and has not failed with that address.
pub fn may_direct(state: &State, service: &Service, place: usize, node: &Node) -> bool {
    let Some(kept) = state.node_report(node.id).filter(|kept| node.up() == Some(kept.incarnation)) else {
        return false;
    };
    let found = service.findings.get(&node.id).filter(|found| found.incarnation == kept.incarnation);
    let mut tried = found.into_iter().flat_map(|found| &found.directors);
    let has_failed = tried.any(|it| usize::from(it.place) == place && it.fault.is_some());
    let has_network = kept.report.has_network(&service.spec.addresses[place].network);
    let is_outside =
        state.network(&service.spec.addresses[place].network).is_some_and(|it| it.plan.has_gateway_outside());
    let level = if is_outside { crate::level::MOVING_IN } else { BALANCE };
    kept.report.feature_level >= level && has_network && !has_failed && !is_leaving(node)
}

pub(crate) fn is_leaving(node: &Node) -> bool {
    matches!(node.intent, Intent::Draining { .. } | Intent::Maintenance { .. })
}
