//! Proposes the reports of agents about their containers. Agents repeat a report until they see that it was applied.
//! Reports that would not change the state are dropped here, so that they do not fill the log.

use cluster::command::{Command, Report, Reported};
use cluster::query::readiness;
use cluster::{Assignment, Container, Incarnation, LiveStage, NodeId, Observed, Order, State, Status};
use planted::planted;

use super::Draft;

/// Proposes the reports of `node` that are new, as one command.
pub fn reported(node: NodeId, incarnation: Incarnation, mut reports: Vec<Report>, draft: &mut Draft<'_>) {
    reports.retain(|report| is_news(draft.state, node, report));
    if !reports.is_empty() {
        draft.propose(Command::ReportStatus { node, incarnation, reports });
    }
}

/// Whether the report would change the state.
fn is_news(state: &State, node: NodeId, report: &Report) -> bool {
    let Some(container) = state.container(report.container) else { return false };
    let Some(assignment) = container.assignment() else { return false };
    match &report.what {
        Reported::Observed(observed) => {
            // A report about a future epoch is proposed too, so that the state refuses it and records an event.
            if report.epoch > container.epoch {
                return true;
            }
            // Ignore a late report about an earlier epoch. It could close the current epoch while the container still
            // runs.
            let is_current =
                assignment.node == node && (assignment.epoch == report.epoch || planted!("stale-report-believed"));
            is_current && advances_status(state, node, container, report, observed)
        }
        Reported::Unready { .. } => is_from_owner(assignment, node, report) && is_failed_probe_news(state, report),
        Reported::Ready | Reported::Rechecked { .. } => {
            // After a recheck was ordered, only probes that passed after that order count.
            let is_fresh = readiness::is_fresh_pass(state, assignment, &report.what);
            is_fresh && is_from_owner(assignment, node, report) && is_passed_probe_news(state, report)
        }
        Reported::Prepared | Reported::CannotPrepare { .. } => {
            let is_from_target = assignment.target() == Some(node);
            let is_target_ready = matches!(assignment.order, Order::Prepare { ready: true, .. });
            is_from_target && !is_target_ready
        }
        Reported::Receiving { attempt, receiver } => {
            let is_current_attempt = assignment.leaving() == Some(*attempt);
            let is_preparing = matches!(assignment.order, Order::Prepare { .. });
            let is_receiver_known =
                matches!(assignment.stage(), LiveStage::Leaving { receiver: Some(known), .. } if known == receiver);
            is_current_attempt && is_preparing && !is_receiver_known
        }
        // The late end of an earlier attempt must not end the current one.
        Reported::NotLive { attempt, .. } | Reported::Rehearsed { attempt, .. } => {
            assignment.leaving() == Some(*attempt) || planted!("failure-of-an-old-attempt-believed")
        }
    }
}

/// Whether the report is about the current epoch, and comes from the node that runs it.
fn is_from_owner(assignment: &Assignment, node: NodeId, report: &Report) -> bool {
    assignment.node == node && assignment.epoch == report.epoch
}

/// Whether `observed` is a later stage than the stored status, or shows that an unready container is ready again.
fn advances_status(state: &State, node: NodeId, container: &Container, report: &Report, observed: &Observed) -> bool {
    let Some(status) = status_of_epoch(state, report) else { return true };
    if *observed > status.observed {
        return true;
    }
    let may_be_ready_again = *observed == Observed::Running && status.unready.is_some();
    if !may_be_ready_again {
        return false;
    }
    // A new agent reports that a container runs before it has probed it. So `Running` makes a container ready again
    // only if no report on its probes will follow.
    let will_report_probes = readiness::rechecks(state, node) && readiness::has_probes(state, container);
    !will_report_probes
}

fn is_failed_probe_news(state: &State, report: &Report) -> bool {
    let Some(status) = status_of_epoch(state, report) else { return true };
    let is_ending = status.observed > Observed::Running;
    let is_known_unready = status.unready.is_some();
    !is_ending && !is_known_unready
}

fn is_passed_probe_news(state: &State, report: &Report) -> bool {
    let Some(status) = status_of_epoch(state, report) else { return true };
    let is_ending = status.observed > Observed::Running;
    let has_ever_passed = status.ready_since.0 != 0;
    let is_known_ready = has_ever_passed && status.unready.is_none();
    !is_ending && !is_known_ready
}

/// Returns the status of the reported container, unless that is about another epoch.
fn status_of_epoch<'s>(state: &'s State, report: &Report) -> Option<&'s Status> {
    let status = state.status(report.container)?;
    if status.epoch == report.epoch { Some(status) } else { None }
}
