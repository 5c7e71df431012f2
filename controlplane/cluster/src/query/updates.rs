//! Tells how the containers and nodes of an update are doing. `leader::update_steps` decides what it does next.

use std::sync::Arc;

use crate::level::READINESS;
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::container::{Container, Desired, Observed, Order, Placement, Unplaced};
use crate::model::ids::{NodeId, Revision};
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node};
use crate::model::time::{Span, WallTime};
use crate::model::update::{Update, UpdateStatus, UpdateStep};
use crate::query::readiness::{has_finished, is_ready};
use crate::query::services::{BackendStatus, backend_status};
use crate::state::State;

/// Time for which a container must run after a crash. One without probes counts as ready between any two crashes.
const STEADY_FOR: Span = Span::seconds(30);

/// Whether `node` is down, and an operator has said that it stays away.
pub(crate) fn is_in_repair(node: &Node) -> bool {
    node.up().is_none() && matches!(node.intent, Intent::Maintenance { .. })
}

/// Returns the containers that were well before the update, and should still be.
pub(crate) fn watched<'s>(state: &'s State, update: &'s Update) -> impl Iterator<Item = &'s Arc<Container>> {
    let was_well = |it: &&Arc<Container>| it.created < update.begun && update.unwell.binary_search(&it.id).is_err();
    state
        .containers()
        .filter(was_well)
        .filter(|it| it.desired == Desired::Running && !it.spec.backup.is_drill && !has_finished(state, it))
        .filter(|it| !awaits_retry(state, update, it.id) && !awaits_reboot(state, it))
}

/// Whether a container has last run on a node whose update has failed and is about to be repeated, which may repair it.
pub(crate) fn awaits_retry(state: &State, update: &Update, id: crate::ContainerId) -> bool {
    state.status(id).is_some_and(|status| is_tried_again(state, update, status.node))
}

/// Whether a container stays on a node that is about to reboot, which may repair it. It is judged afterwards.
fn awaits_reboot(state: &State, container: &Container) -> bool {
    let node = container.assignment().map(|held| held.node).or_else(|| held_on(state, container));
    node.is_some_and(|node| is_draining(state, node))
}

pub(crate) fn is_tried_again(state: &State, update: &Update, node: NodeId) -> bool {
    state.updates().nodes.get(&node).is_some_and(|it| it.step == UpdateStep::Waiting && it.entered != update.begun)
}

pub(crate) fn is_draining(state: &State, node: NodeId) -> bool {
    state.updates().nodes.get(&node).is_some_and(|it| it.step == UpdateStep::Draining)
}

/// Returns the node on which `container` ran last, if it is held because it has failed.
pub(crate) fn held_on(state: &State, container: &Container) -> Option<NodeId> {
    state.status(container.id).filter(|_| is_held(container)).map(|status| status.node)
}

pub(crate) fn is_held(container: &Container) -> bool {
    matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. })
        && container.failure_history().hold.is_none()
}

/// Returns the revision after which `node` must check its storages, networks and folders anew; 0 if it need not.
pub fn recheck(state: &State, node: NodeId) -> Revision {
    let settling = state.node_update().filter(|it| it.node == node && it.step == UpdateStep::Settling);
    settling.filter(|_| state.has_level(READINESS)).map_or(Revision(0), |part| part.entered)
}

/// Returns each storage, network and folder, with the fault that `node` reports: empty if it works, `None` if unknown.
pub(crate) fn dependencies(state: &State, node: NodeId) -> impl Iterator<Item = (Arc<str>, Option<&Arc<str>>)> {
    let report = state.node_report(node).map(|kept| &kept.report);
    let storages = state
        .storages()
        .map(move |it| ("storage", &it.name, report.and_then(|report| Some(&report.storages.get(&it.name)?.fault))));
    let networks =
        state.networks().map(move |it| ("network", &it.name, report.and_then(|report| report.networks.get(&it.name))));
    let folders = state
        .externals()
        .folders
        .iter()
        .map(move |it| ("folder", &it.name, report.and_then(|report| report.folders.get(&it.name))));
    storages.chain(networks).chain(folders).map(|(kind, name, fault)| (format!("{kind} {name}").into(), fault))
}

/// Returns what `container`, which has no known fault, has yet to show.
pub(crate) fn unproven(state: &State, container: &Container, now: WallTime) -> Option<String> {
    let name = &container.spec.name;
    if !is_ready(state, container) {
        return Some(format!("the health checks of {name}"));
    }
    let is_young = state.status(container.id)?.started.is_within(STEADY_FOR, now);
    let trigger = &state.decision(container.decision?)?.trigger;
    let has_crashed = matches!(trigger, crate::Trigger::Failed { .. }) || container.failure_history().on_trial;
    (is_young && has_crashed).then(|| format!("{name} to keep running after its restart"))
}

/// Returns a warning if the reboot of a voter's machine would end the majority.
pub fn majority_warning(state: &State) -> Option<String> {
    (state.membership().voters.len() < 3).then(|| {
        "the cluster has fewer than 3 voters, so it has no majority while the machine of one reboots: services do not \
         answer then, and containers on all nodes pause or stop unless they are set to `keep`; add a witness first"
            .to_owned()
    })
}

/// Returns the known fault of `container`, as words after "waits for".
pub(crate) fn container_fault(state: &State, container: &Container) -> Option<String> {
    if container.desired != Desired::Running || container.spec.backup.is_drill {
        return None;
    }
    let name = &container.spec.name;
    let status =
        state.status(container.id).filter(|it| it.epoch == container.epoch && it.observed == Observed::Running);
    let is_placed = |held: &&crate::Assignment| {
        held.order == Order::Run && state.shared_group_of(container).is_none_or(|group| group.node == Some(held.node))
    };
    let Some(status) = container.assignment().filter(is_placed).and(status) else {
        return Some(format!("{name} to run"));
    };
    if status.unready.is_some() {
        return Some(format!("the health checks of {name}"));
    }
    if state.has_level(crate::level::V0_7) && super::losses::loss(state, container).is_some() {
        return Some(format!("the storage or network that {name} has lost"));
    }
    let mut services = container.spec.services.iter().filter_map(|part| state.service(&part.service));
    let missed =
        services.find(|service| matches!(backend_status(state, service, container), BackendStatus::Unready(_)));
    missed.map(|service| format!("{name} to answer for service {}", service.name))
}

/// Makes `text` fit a reason in the log.
pub fn one_line(text: &str) -> Arc<str> {
    let line = text.replace(char::is_control, " ");
    line[..line.floor_char_boundary(1_000)].into()
}

/// Returns the alarm of an update that has failed, until it is resumed or aborted.
pub fn alarm(state: &State) -> Option<Alarm> {
    let update = state.updates().current.as_ref().filter(|update| update.status == UpdateStatus::Failed)?;
    let failed = state.updates().nodes.values().find(|it| it.step == UpdateStep::Failed)?;
    Some(
        AlarmKind::UPDATE_FAILED.in_general(
            AlarmText::new(format!("the update has failed at {}", state.node_name(failed.node)))
                .because(&update.fault)
                .then("`quoratectl cluster update --resume` tries again, `--abort` gives up"),
        ),
    )
}
