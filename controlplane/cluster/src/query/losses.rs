//! Finds the storages and networks that a container needs and a node has lost.

use std::sync::Arc;

use crate::model::container::Container;
use crate::model::decision::Trigger;
use crate::model::ids::{Name, NodeId};
use crate::model::report::NodeReport;
use crate::query::volumes::stalls;
use crate::state::State;

/// Whether `node` has lost anything that `container` needs.
pub(crate) fn lacks(state: &State, container: &Container, node: NodeId) -> bool {
    losses_on(state, container, node).next().is_some()
}

/// Returns what `container` needs and its node has lost, and the reason that the node gives.
pub fn loss(state: &State, container: &Container) -> Option<(Trigger, Arc<str>)> {
    losses_on(state, container, container.assignment()?.node).next()
}

/// Returns everything that `container` needs and `from` has lost, storages first.
pub(crate) fn losses_on<'s>(
    state: &'s State,
    container: &'s Container,
    from: NodeId,
) -> impl Iterator<Item = (Trigger, Arc<str>)> + 's {
    let report = state.node_report(from).map(|kept| &*kept.report);
    let of_disks = container.spec_in_force().disks.iter().filter_map(|part| state.disk(&part.disk)?.storage());
    let storages = std::iter::once(&container.spec.storage).chain(of_disks).filter_map(move |storage| {
        let found = report?.storages.get(storage).filter(|found| !found.is_usable())?;
        Some((Trigger::StorageLost { from, storage: storage.clone() }, Arc::clone(&found.fault)))
    });
    let stall = stalls::failover_helps(state, container, from).then(|| {
        let fault = format!("its volume has stalled for over {}", NodeReport::STALL);
        (Trigger::StorageLost { from, storage: container.spec.storage.clone() }, fault.into())
    });
    let storages = storages.chain(stall);
    // A restore uses no network.
    let is_restore = matches!(container.job.as_deref(), Some(crate::Job::Retrieve { .. }));
    let uses_networks = !is_restore || !state.has_level(crate::level::BACKUP_RECORDS);
    storages.chain(container.spec_in_force().networks.iter().filter(move |_| uses_networks).filter_map(move |at| {
        let report = report.filter(|report| report.networks_lost.contains(&at.network))?;
        if is_on_former_bridge(state, container, &at.network) {
            return None;
        }
        let fault = report.networks.get(&at.network).filter(|fault| !fault.is_empty())?;
        Some((Trigger::NetworkLost { from, network: at.network.clone() }, Arc::clone(fault)))
    }))
}

/// A node checks only the present bridge of a network. That says nothing about a container that runs on the former one.
fn is_on_former_bridge(state: &State, container: &Container, network: &Name) -> bool {
    let present = state.network(network).and_then(|it| it.plan.access()).map(|it| it.bridge_of_containers());
    let mut interfaces = container.outdated_interfaces().into_iter().flat_map(|all| all.iter());
    interfaces.any(|it| it.network == *network && Some(&it.bridge) != present.as_ref())
}
