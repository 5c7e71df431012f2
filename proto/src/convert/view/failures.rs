//! Shows budgets, failures and holds, and what happens next to a container that failed.

use cluster::query::placement::{CommonFailure, common_failure};
use cluster::{
    Budget, Budgets, Container, Limit, Names as _, NodeId, Placement, RestartPolicy, Span, State, Status, Unplaced,
};

use super::millis;
use crate::convert::failures::shown;
use crate::v1;

pub(super) fn failure_history(state: &State, container: &Container, status: Option<&Status>) -> v1::ContainerUpkeep {
    let (failure_history, budgets) = (container.failure_history(), &state.settings().budgets);
    let allowed = |limit: Limit| Budget { max: limit.max, period: Some(limit.period) };
    let allowed = Budgets {
        restarts: allowed(budgets.restarts(&container.spec)),
        failovers: allowed(budgets.failovers(&container.spec)),
    };
    v1::ContainerUpkeep {
        failovers: container.spent(status, budgets, state.clock()).failovers,
        waits_ms: if container.wants_place() { millis(failure_history.not_before.still(state.clock())) } else { 0 },
        hold: failure_history.hold.as_deref().unwrap_or_default().to_owned(),
        failed_on: failed_on(state, container).map(|node| state.node_name(node)).collect(),
        allowed: Some(shown(Some(container.spec.class), &allowed)),
        cannot_start: cannot_start(state, container).unwrap_or_default(),
        checks_held_until_unix_ms: container.checks_hold.as_ref().map_or(0, |hold| state.unix_ms(hold.until)),
        checks_hold: container.checks_hold.as_ref().map_or_else(String::new, |hold| hold.reason.to_string()),
        migration_loss: container.migration_loss().map(|loss| loss.to_string()).unwrap_or_default(),
    }
}

/// Returns the decision that has found no node for `container` since it last had one.
fn refusal<'s>(state: &'s State, container: &Container) -> Option<&'s cluster::Decision> {
    let Placement::Unplaced { since, .. } = container.placement else { return None };
    let decision = state.decision(container.decision.filter(|at| *at > since && container.wants_place())?)?;
    decision.chosen.is_none().then_some(decision)
}

/// Returns why no node takes it, to follow the reason for which it has none. A failed start is its own explanation.
pub(super) fn no_place(state: &State, container: &Container) -> String {
    let nowhere = refusal(state, container)
        .filter(|_| container.start_failures.is_empty())
        .and_then(cluster::query::placement::Unplaceable::of);
    nowhere.map(|nowhere| format!("; no node can take it: {}", nowhere.summary())).unwrap_or_default()
}

/// Returns a folder of a new container that every node that is up has looked for in vain.
fn missing_folder(state: &State, container: &Container) -> Option<String> {
    refusal(state, container).filter(|_| container.epoch.0 == 0)?;
    container.spec.folders.iter().map(|it| &it.folder).find_map(|folder| {
        let fault =
            |node: NodeId| state.node_report(node)?.report.folders.get(folder).filter(|fault| !fault.is_empty());
        let faults: Vec<_> =
            state.nodes().filter(|node| node.up().is_some()).map(|node| fault(node.id)).collect::<Option<_>>()?;
        Some(format!("no node has folder {folder}: {}", faults.first()?))
    })
}

/// Returns why no node can start it, and what to do, where all of them failed for the same reason.
pub(super) fn cannot_start(state: &State, container: &Container) -> Option<String> {
    if container.volume == cluster::VolumeState::Missing
        && let Placement::Unplaced { reason: Unplaced::StartFailed { reason, .. }, .. } = &container.placement
    {
        let name = &container.spec.name;
        return Some(format!(
            "{reason}; put it back, stop {name} and run `quoratectl backup restore {name}`, or give its files up with \
             `quoratectl container start {name} --afresh`"
        ));
    }
    let Some(CommonFailure { reason, nodes }) = common_failure(state, container) else {
        return missing_folder(state, container);
    };
    let nodes: Vec<String> = nodes.into_iter().map(|node| state.node_name(node)).collect();
    let reason = reason.to_string();
    let (name, program) = (&container.spec.name, container.spec.command.first());
    let lower = reason.to_lowercase();
    let is_missing = lower.contains("not found") || lower.contains("no such file");
    let remedy = match program {
        None if is_missing => format!("; use a template that has an init, or give {name} a command"),
        Some(program) if is_missing => format!("; check that template {} has {program}", container.spec.template),
        _ => String::new(),
    };
    Some(format!("no node can start it ({}): {reason}{remedy}", nodes.join(", ")))
}

pub(in crate::convert) fn restart(policy: &RestartPolicy) -> v1::RestartPolicy {
    let RestartPolicy { condition, budget: Budget { max, period } } = *policy;
    v1::RestartPolicy { condition: v1::RestartCondition::from(condition).into(), max, period_ms: period.map(millis) }
}

fn failed_on(state: &State, container: &Container) -> impl Iterator<Item = NodeId> {
    let now = state.clock();
    let starts = container.start_failures.iter().filter(move |failure| failure.counts(now));
    let given_up = container.failure_history().failovers.iter().map(|made| made.from);
    let given_up = given_up.filter(move |node| container.gave_up(*node, now));
    starts.map(|failure| failure.node).chain(given_up)
}

/// Returns what follows the reason why a container has no place: when it is tried again, or how to start it.
pub(super) fn next(state: &State, container: &Container) -> String {
    let held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
    let waits = container.failure_history().not_before.still(state.clock());
    let by_hand = || format!("`quoratectl container unhold {}`", container.spec.name);
    match (held, container.wants_place() && waits > Span::ZERO) {
        (true, true) => format!("; tried again in {waits}, or at once with {}", by_hand()),
        (true, false) => format!("; {} starts it again", by_hand()),
        (false, true) => format!("; started again in {waits}"),
        (false, false) => String::new(),
    }
}

/// Returns lines for `why`: used budgets, and a hold that will apply at the next failure.
pub(super) fn why(state: &State, of: &Container) -> Vec<String> {
    let budgets = &state.settings().budgets;
    let spent = of.spent(state.status(of.id).map(|status| &**status), budgets, state.clock());
    let mut lines = Vec::new();
    lines.extend(cannot_start(state, of));
    if let Some(hold) = &of.failure_history().hold {
        let name = &of.spec.name;
        lines.push(format!(
            "on hold ({hold}): it is not started again after a failure; `quoratectl container unhold {name}` ends the hold"
        ));
    }
    if of.checks_hold.is_some() {
        let name = &of.spec.name;
        lines.push(format!("its health checks are suspended; `quoratectl container unhold {name}` resumes them"));
    }
    lines.extend(cluster::query::moves::loss_text(of));
    if spent.restarts > 0 {
        let Limit { max, period } = budgets.restarts(&of.spec);
        lines.push(format!("{} of {} restarts in {period} are used", spent.restarts, max.unwrap_or_default()));
    }
    if spent.failovers > 0 {
        lines.push(format!(
            "failovers because a node could not keep it running: {}; allowed: {}",
            spent.failovers,
            budgets.failovers(&of.spec).of_failovers()
        ));
    }
    lines
}

/// Returns the lines of `why` about policy `pause`.
pub(super) fn pauses(state: &cluster::State, container: &cluster::Container) -> impl Iterator<Item = String> {
    let held = container.assignment();
    let last = held.and_then(|held| held.last_pause).map(|last| {
        let ago = cluster::Span::seconds(state.clock().since(last.ended).as_millis() / 1_000);
        format!("it was paused for {}: no majority; that ended at least {ago} ago", last.took)
    });
    let fallback = held.and_then(|held| cluster::query::pauses::fallback(state, container.spec_in_force(), held));
    last.into_iter().chain(fallback.map(|why| format!("without a majority it is stopped, not paused: {why}")))
}
