//! Tells which containers can be paused. A frozen container keeps its mounts, and the kernel may still write what it
//! left. So it must be contained: nothing that it writes to takes late writes once another node has it.

use crate::model::container::{Assignment, ContainerSpec, OnQuorumLoss};
use crate::model::disk::Backing;
use crate::model::ids::{Name, NodeId};
use crate::model::names::Names as _;
use crate::model::privileges::Privileges;
use crate::model::report::LateWrites;
use crate::state::State;

/// Returns why `node` would stop a container with this spec instead of pausing it.
pub fn obstacle(state: &State, spec: &ContainerSpec, node: NodeId) -> Option<String> {
    let Some(report) = state.node_report(node).map(|kept| &kept.report).filter(|report| report.can_pause) else {
        return Some(format!("{} has not reported that it can pause containers", state.node_name(node)));
    };
    let takes_late_writes = |name: &Name| {
        // A node may start a container before its first check of a mirror or of Ceph has ended.
        let is_contained = state.storage(name).is_some_and(|it| it.kind.is_local() || it.kind.has_devices())
            || report.storages.get(name).is_some_and(|found| found.late_writes == LateWrites::Refused);
        (!is_contained).then(|| format!("storage {name} does not refuse late writes"))
    };
    let has_image = state.storage(&spec.storage).is_some_and(|it| it.kind.is_local() || it.kind.has_sizes());
    let mut disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk));
    (!has_image && spec.privileges != Privileges::System)
        .then(|| format!("storage {} may keep its files outside an image", spec.storage))
        .or_else(|| takes_late_writes(&spec.storage))
        .or_else(|| {
            disks.find_map(|disk| match &disk.spec.backing {
                Backing::Image { storage, .. } => takes_late_writes(storage),
                Backing::Device { .. } => Some(format!("disk {} is a device", disk.name)),
            })
        })
        .or_else(|| {
            let writable =
                spec.folders.iter().filter_map(|it| state.externals().mounted(it)).find(|it| !it.read_only)?;
            Some(format!("folder {} does not refuse late writes", writable.name))
        })
}

/// Whether every node that is up would pause a container with this spec.
pub fn is_possible_everywhere(state: &State, spec: &ContainerSpec) -> bool {
    let mut up = state.nodes().filter(|node| node.up().is_some()).peekable();
    let has_storage = |node: NodeId| {
        let found = state.node_report(node).and_then(|kept| kept.report.storages.get(&spec.storage));
        found.is_none_or(|found| found.is_usable())
    };
    up.peek().is_some()
        && up.filter(|node| has_storage(node.id)).all(|node| obstacle(state, spec, node.id).is_none())
        && takeovers_shut_out(state)
}

/// Returns why the epoch of `assignment` would be stopped although its policy is `pause`.
pub fn fallback(state: &State, spec: &ContainerSpec, assignment: &Assignment) -> Option<String> {
    (assignment.on_quorum_loss == OnQuorumLoss::Pause).then(|| obstacle(state, spec, assignment.node))?
}

/// An older agent takes an image over without shutting out its last holder.
pub fn takeovers_shut_out(state: &State) -> bool {
    let up = state.nodes().filter(|node| node.up().is_some()).filter_map(|node| state.node_report(node.id));
    up.map(|kept| kept.report.feature_level).all(|level| level >= crate::level::LATE_WRITES)
}
