//! The node must have each of its networks, and a runtime that can connect containers. A network that the node has not
//! checked yet counts as there.

use super::Case;
use crate::level::BACKUP_RECORDS;
use crate::model::job::Job;
use crate::model::node::Node;
use crate::model::rejection::Rejection;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let networks = &case.container.spec.networks;
    let Some(first) = networks.first() else { return Ok(()) };
    let missing = |network: &crate::Name, fault: &str| {
        Err(Rejection::NetworkMissing { network: network.clone(), fault: fault.into() })
    };
    // Containers are started with the best runtime that works.
    let runtime = case.node.facts.as_ref().and_then(|facts| facts.runtimes.first());
    if runtime.is_some_and(|runtime| **runtime == *"process") {
        return missing(&first.network, "runtime process gives containers no network of their own");
    }
    let Some(report) = case.request.report_of(case.node.id) else { return Ok(()) };
    let fault = |network| report.networks.get(network).filter(|fault| !fault.is_empty());
    // The files of a backup come back even if no node has the network yet. Otherwise they go where it can run.
    let state = case.request.state;
    let is_restore = matches!(case.container.job.as_deref(), Some(Job::Retrieve { .. }));
    let is_nowhere = |network| {
        let mut reports = state.nodes().filter(|it| it.up().is_some()).filter_map(|it| case.request.report_of(it.id));
        reports.all(|report| report.networks.get(network).is_some_and(|fault| !fault.is_empty()))
    };
    let is_waived = |network| {
        case.container.is_in_rescue()
            || is_restore && state.has_level(BACKUP_RECORDS) && is_nowhere(network)
            || report.drops_test_frame(network) && is_last_resort(case)
    };
    match networks.iter().find_map(|it| Some((&it.network, fault(&it.network).filter(|_| !is_waived(&it.network))?))) {
        Some((network, fault)) => missing(network, fault),
        None => Ok(()),
    }
}

/// Whether the container is down, and only nodes that drop a test frame could take it. A firewall may drop that frame
/// and still pass the container's own packets.
fn is_last_resort(case: &Case) -> bool {
    let (request, state) = (case.request, case.request.state);
    let drops_frames = |node: &Node| {
        let report = request.report_of(node.id);
        report.is_some_and(|report| case.container.spec.networks.iter().any(|it| report.drops_test_frame(&it.network)))
    };
    let can_take = |node: &Node| !drops_frames(node) && request.at(node, state.used(node.id)).judge().is_ok();
    case.container.assignment().is_none()
        && *request.has_no_open_bridge.get_or_init(|| !state.nodes().any(|it| can_take(it)))
}
