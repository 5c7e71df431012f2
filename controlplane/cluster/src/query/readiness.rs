//! The one meaning of "ready": a container runs, and each of its probes has passed in a check that began after its start,
//! after the last change of its probes, and after the last update of its node. Everything that waits for a container asks
//! here. See docs/guides/health-checks.md.

use std::sync::Arc;

use crate::agent::WantedSpec;
use crate::command::Reported;
use crate::level::{READINESS, UPDATES};
use crate::model::container::{Assignment, Container, End, Observed, Order, Placement, RestartCondition, Unplaced};
use crate::model::ids::NodeId;
use crate::model::time::WallTime;
use crate::state::{Claim, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness<'s> {
    NotRunning,
    /// It runs, and its probes have neither passed nor been reported as failing.
    Unknown,
    Failed(&'s Arc<str>),
    Ready,
}

pub fn readiness<'s>(state: &'s State, container: &Container) -> Readiness<'s> {
    let held = container.assignment().filter(|held| matches!(held.order, Order::Run | Order::Prepare { .. }));
    let status =
        state.status(container.id).filter(|it| it.epoch == container.epoch && it.observed == Observed::Running);
    let Some((held, status)) = held.zip(status) else { return Readiness::NotRunning };
    match &status.unready {
        Some(fault) => Readiness::Failed(fault),
        None if status.ready_since != WallTime(0) => Readiness::Ready,
        None if is_reported(state, container, held) && has_probes(state, container) => Readiness::Unknown,
        None => Readiness::Ready,
    }
}

pub fn is_ready(state: &State, container: &Container) -> bool {
    readiness(state, container) == Readiness::Ready
}

/// Whether `container` has ended with success and is not to be restarted, so that nobody should wait for it.
pub fn has_finished(state: &State, container: &Container) -> bool {
    let is_success =
        |observed: &Observed| matches!(observed, Observed::Closed { end: End::Exited(exit) } if exit.is_success());
    matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. })
        && container.spec.restart.condition != RestartCondition::Always
        && state.status(container.id).is_some_and(|it| it.epoch == container.epoch && is_success(&it.observed))
}

/// Whether the node of `container` probes it now.
pub fn has_probes(state: &State, container: &Container) -> bool {
    let may_have = !container.spec.health.probes.is_empty() || container.spec_in_force().command.is_empty();
    may_have && WantedSpec::of(state, container, Claim::Owner).is_none_or(|spec| spec.health.is_some())
}

/// Whether the agent of `node` reports the readiness of all its containers, and checks again on request.
pub fn rechecks(state: &State, node: NodeId) -> bool {
    state.has_level(READINESS) && agent_level(state, node) >= READINESS
}

/// Whether `report` says that the probes have passed since the last recheck. An older agent knows of none.
pub fn is_fresh_pass(state: &State, held: &Assignment, report: &Reported) -> bool {
    *report == Reported::passed(held.recheck) || *report == Reported::Ready && !rechecks(state, held.node)
}

/// Whether `node` is asked to report passed probes of all its containers. An older agent then counts failures earlier, which
/// can restart a container that is slow to start, so only an update asks it.
pub fn must_report(state: &State, node: NodeId) -> bool {
    let is_older = state.node_report(node).is_some_and(|kept| kept.report.feature_level < READINESS);
    state.has_level(READINESS) && !is_older || state.updates().current.as_ref().is_some_and(|it| it.status.is_open())
}

/// An older agent reports passed probes of some containers only. The others count as ready until a probe fails.
fn is_reported(state: &State, container: &Container, held: &Assignment) -> bool {
    let update = state.updates().current.as_ref().filter(|update| update.status.is_open());
    rechecks(state, held.node)
        || container.spec.group.is_some()
        || container.spec.backup.is_drill
        || update.is_some_and(|update| held.since > update.begun) && agent_level(state, held.node) >= UPDATES
}

fn agent_level(state: &State, node: NodeId) -> u32 {
    state.node_report(node).map_or(0, |kept| kept.report.feature_level)
}
