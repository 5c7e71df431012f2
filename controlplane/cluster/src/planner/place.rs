//! Places every container that waits, guaranteed ones first and then by priority. Records once why a container has no
//! place.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use super::Draft;
use super::groups::{self, Turn};
use crate::command::Command;
use crate::level::DEFAULTS;
use crate::model::container::{Class, Container, Placement, Unplaced};
use crate::model::decision::{Decision, RejectionCount, Trigger};
use crate::model::ids::NodeId;
use crate::model::node::Intent;
use crate::model::reason::Reason;
use crate::model::rejection::Rejection;
use crate::model::time::WallTime;
use crate::query::failures::unused_failover;
use crate::query::groups::has_node;
use crate::query::placement;
use crate::state::State;

/// Ends the hold of containers that have a failover left, as soon as a node can take them.
pub(super) fn fail_over_held(draft: &mut Draft) {
    let held = draft.scratch.unplaced().filter_map(|it| Some((Arc::clone(it), unused_failover(&draft.scratch, it)?)));
    for (container, on) in held.filter(|_| !planted!("held-beside-a-free-node")).collect::<Vec<_>>() {
        let command = Command::TryAgain { container: container.id };
        let mut trial = Draft::over(&draft.scratch, draft.observed, draft.now);
        trial.suppose(command.clone(), None);
        let (state, left) = (&trial.scratch, &container.failure_history().failovers);
        let is_new = |node: NodeId| node != on && left.iter().all(|made| made.from != node);
        let may = |node: NodeId| is_new(node) && !draft.observed.suspects.contains(&node);
        if !draft.is_full() && state.container(container.id).is_some_and(|it| has_node(state, it, may)) {
            draft.propose(command, None);
        }
    }
}

pub(super) fn place_waiting(draft: &mut Draft) {
    let mut waiting: Vec<Arc<Container>> = draft.scratch.unplaced().cloned().collect();
    // Containers that are not guaranteed get what is left, because the loss of a node is covered without them. Among
    // equals, a container that crashes again and again comes after a healthy one.
    waiting.sort_by_key(|container| {
        let Container { spec, .. } = &**container;
        // A node that is back from a reboot belongs to the containers that waited for it.
        let is_back = |(node, _)| draft.scratch.node(node).is_some_and(|node| node.work.reboot_until.is_none());
        (
            !container.awaited_node().is_some_and(is_back),
            spec.class != Class::Guaranteed,
            Reverse(spec.priority),
            !container.is_due(draft.now),
        )
    });
    for container in waiting {
        if draft.is_full() {
            return;
        }
        let is_due = container.is_due(draft.now);
        // A held container is tried again after an hour. No room is reserved for it that long.
        if !is_due && matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. }) {
            continue;
        }
        if container.displaced_from().is_some_and(|node| draft.observed.awaited_nodes.contains(&node)) {
            continue;
        }
        let decision = Box::new(match groups::turn_of(draft, &container) {
            Turn::Now => {
                let mut decision = draft.decide(&container, |scratch, chosen| trigger(scratch, &container, chosen));
                // Its group has chosen the node, so its own last run is no reason for anything.
                if draft.scratch.shared_group_of(&container).is_some() {
                    Arc::make_mut(&mut decision.candidates).iter_mut().for_each(|(_, score)| score.astray = false);
                }
                decision
            }
            Turn::Later => continue,
            Turn::Nowhere(decision) => decision,
        });
        let is_due = is_due || container.awaited_node().is_some_and(|(node, _)| decision.chosen == Some(node));
        // The first report of a node may let it take containers that come before this one.
        let unreported = &draft.observed.unreported;
        let is_due = is_due && decision.chosen.map_or(unreported.is_empty(), |node| !unreported.contains(&node));
        match decision.chosen {
            Some(node) => {
                let Some(incarnation) = draft.scratch.node(node).and_then(|node| node.up()) else { continue };
                let (id, after) = (container.id, container.epoch);
                let assign = Command::Assign { container: id, after, node, incarnation, decision };
                if is_due {
                    draft.propose(assign, Some(node));
                } else {
                    // Reserves its room during the delay, so that containers of lower priority do not take it.
                    draft.suppose(assign, Some(node));
                }
            }
            None if !is_due => {}
            None if !is_recorded(&draft.scratch, &container, &decision) => {
                draft.propose(Command::RecordUnplaceable { container: container.id, decision }, None);
            }
            None if may_try_again(&container, &decision, draft.now) => {
                let container = container.id;
                let grows = draft.observed.reads(DEFAULTS);
                draft.propose(
                    if grows { Command::RetryStart { container } } else { Command::TryAgain { container } },
                    None,
                );
            }
            None => {}
        }
    }
}

/// Returns what the planner would decide for `container` now, with every rejection counted. For `why`.
pub fn explain(state: &State, container: &Container) -> Decision {
    let mut decision = placement::decide(state, container, Trigger::Retry, None, &BTreeSet::new());
    decision.trigger = trigger(state, container, decision.chosen);
    decision
}

pub(super) fn trigger(state: &State, container: &Container, chosen: Option<NodeId>) -> Trigger {
    if container.job.is_some() {
        return Trigger::Job;
    }
    let Placement::Unplaced { reason, .. } = &container.placement else {
        return Trigger::Moved { by_request: false };
    };
    // A member that was stopped for the move of its group goes where the group was sent.
    if let Unplaced::Moving { from } = reason
        && chosen != Some(*from)
        && let Some(decision) = state.shared_group_of(container).and_then(|group| state.decision(group.decision?))
    {
        return decision.trigger.clone();
    }
    match reason {
        Unplaced::New if container.epoch.0 == 0 => Trigger::Created,
        Unplaced::New | Unplaced::Stopped => Trigger::Started,
        Unplaced::Held { .. } => Trigger::Retry,
        Unplaced::GivenUp { on, .. } => Trigger::GivenUp { on: *on },
        Unplaced::Displaced { from } => Trigger::Failover { from: *from },
        Unplaced::Ended { on, exit } => {
            Trigger::Failed { on: *on, what: state.storable(&Reason::Exited { exit: *exit }) }
        }
        Unplaced::Unhealthy { on, reason } => {
            Trigger::Failed { on: *on, what: state.storable(&Reason::Reported { text: Arc::clone(reason) }) }
        }
        Unplaced::StartFailed { .. } => Trigger::Retry,
        Unplaced::AwaitsNode { node, .. } if chosen == Some(*node) => Trigger::Restart,
        Unplaced::AwaitsNode { node, .. } => Trigger::Failover { from: *node },
        Unplaced::Moving { from } if chosen == Some(*from) => Trigger::Restart,
        Unplaced::Moving { from } => match state.node(*from).map(|node| node.intent) {
            Some(Intent::Draining { .. }) => Trigger::Drain { from: *from },
            _ => Trigger::Moved { by_request: false },
        },
    }
}

/// Whether the same decision was recorded since the container lost its place. A decision that is no longer kept counts
/// as the same, because recording it again would only push out the next one.
fn is_recorded(state: &State, container: &Container, decision: &Decision) -> bool {
    let (Placement::Unplaced { since, .. }, Some(recorded)) = (&container.placement, container.decision) else {
        return false;
    };
    let same =
        |earlier: &Decision| earlier.chosen.is_none() && reasons(&earlier.rejections) == reasons(&decision.rejections);
    recorded > *since && state.decision(recorded).is_none_or(|earlier| same(earlier))
}

/// Whether only nodes that failed to start it are left, and it is time to try them again.
fn may_try_again(container: &Container, decision: &Decision, now: WallTime) -> bool {
    let could_not_start = |count: &RejectionCount| matches!(count.reason, Rejection::StartFailedHere { .. });
    let wait = container.failure_history().start_backoff();
    let lately = container.start_failures.iter().any(|failure| failure.at.is_within(wait, now));
    container.job.is_none() && !lately && decision.rejections.iter().any(could_not_start)
}

/// Returns only the reasons. Amounts and counts change all the time, and so do suspicions. The fault of a disk counts,
/// because its first one says only that the node has not looked yet.
fn reasons(rejections: &[RejectionCount]) -> BTreeSet<(&'static str, &str)> {
    let lasting = rejections.iter().map(|count| &count.reason).filter(|reason| **reason != Rejection::Suspect);
    lasting
        .map(|it| {
            (
                it.code(),
                if let Rejection::DiskUnseen { fault, .. } | Rejection::FolderMissing { fault, .. } = it {
                    &**fault
                } else {
                    ""
                },
            )
        })
        .collect()
}
