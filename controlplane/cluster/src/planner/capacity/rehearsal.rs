//! Runs the planner's own failover on a copy of the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Gap, guaranteed_on, is_away};
use crate::apply::apply;
use crate::command::{Command, Entry};
use crate::model::container::{AfterStop, Assignment, Container, Desired, Order, Placement, Unplaced};
use crate::model::decision::{Decision, RejectionCount, Trigger};
use crate::model::fence::{FenceCause, Proof};
use crate::model::ids::{ContainerId, Name, Revision};
use crate::model::node::Node;
use crate::model::rejection::Rejection;
use crate::planner::groups::{self, Turn};
use crate::planner::{Draft, Observed, place};
use crate::query::placement::Unplaceable;
use crate::state::State;

/// Returns `state` as it will be when everything under way is done: containers have stopped or restarted, handovers are
/// over, waiting containers are placed, and nodes that are away are empty. Also returns the first container of those
/// nodes, or of `asked`, that finds no room.
pub(super) fn settled(state: &State, asked: &BTreeSet<Name>) -> (State, Option<Gap>) {
    let mut scratch = state.clone();
    for container in state.containers() {
        if let Some(placement) = outcome(state, container) {
            scratch.put_container(Container { placement, begun_as: None, ..Container::clone(container) });
        }
    }
    let calm = Observed::default();
    let mut draft = rehearsal(&scratch, &calm);
    place::place_waiting(&mut draft);
    let waiting: Vec<Arc<Container>> =
        draft.scratch.unplaced().filter(|container| asked.contains(&container.spec.name)).cloned().collect();
    let mut short = waiting.iter().find_map(|container| take_over(&mut draft, container, &[]).err());
    let mut settled = draft.scratch;
    let left = |node: &&Arc<Node>| is_away(node) && settled.claim_count(node.id) > 0;
    for node in settled.nodes().filter(left).cloned().collect::<Vec<_>>() {
        let Rehearsed { state: without, gap, .. } = lose(&settled, &[&node]);
        // Containers that are not guaranteed take what is left, as in reality.
        let mut draft = rehearsal(&without, &calm);
        place::place_waiting(&mut draft);
        (settled, short) = (draft.scratch, short.or(gap));
    }
    (settled, short)
}

/// Returns a draft in which the members of a group take their room at once, not one after the other.
fn rehearsal<'a>(state: &State, calm: &'a Observed) -> Draft<'a> {
    let mut draft = Draft::over(state, calm, state.clock());
    draft.groups.hurries = true;
    draft
}

/// Returns where `container` will be when what is under way is done; `None` if nothing is.
fn outcome(state: &State, container: &Container) -> Option<Placement> {
    let held = container.assignment().filter(|held| held.order != Order::Job)?;
    let leaves = |reason| Some(Placement::Unplaced { since: held.since, reason });
    match held.order {
        _ if container.desired != Desired::Running => leaves(Unplaced::Stopped),
        _ if state.shared_group_of(container).is_some_and(|group| group.node != Some(held.node)) => {
            leaves(Unplaced::Moving { from: held.node })
        }
        Order::Prepare { target, target_incarnation, .. } | Order::Handoff { target, target_incarnation, .. } => {
            let arrived =
                Assignment { node: target, incarnation: target_incarnation, order: Order::Run, ..held.clone() };
            Some(Placement::Assigned(arrived))
        }
        Order::Run | Order::Stop { then: AfterStop::Restart } if container.begun_as.is_some() => {
            leaves(Unplaced::Moving { from: held.node })
        }
        _ => None,
    }
}

/// The result of a loss on the copy.
pub(super) struct Rehearsed {
    pub state: State,
    /// The first container that found no room.
    pub gap: Option<Gap>,
    /// For each container that no other node may run, its name and the reason.
    pub bound: Vec<String>,
}

/// Returns `state` without the nodes `lost`, with their guaranteed containers started elsewhere, highest priority
/// first, up to the first that finds no room.
pub(super) fn lose(state: &State, lost: &[&Arc<Node>]) -> Rehearsed {
    let ran: BTreeSet<ContainerId> =
        lost.iter().flat_map(|node| guaranteed_on(state, node.id)).map(|container| container.id).collect();
    let mut without = crate::planner::mirrors::with_new_ones_complete(state);
    for Node { id: node, health, .. } in lost.iter().map(|node| &***node) {
        let (node, incarnation, reason) = (*node, health.incarnation(), Arc::<str>::from("rehearsed"));
        let cause = FenceCause::Operator { reason: Arc::clone(&reason) };
        suppose(&mut without, &Command::BeginFencing { node, incarnation, cause });
        suppose(&mut without, &Command::RecordFenced { node, incarnation, proof: Proof::Operator { reason } });
    }
    let calm = Observed::default();
    let mut draft = rehearsal(&without, &calm);
    let (mut gap, mut bound) = (None, Vec::new());
    for container in without.unplaced().filter(|container| ran.contains(&container.id)) {
        match take_over(&mut draft, container, lost) {
            Ok(Taken::Placed) => {}
            Ok(Taken::Bound(nowhere)) => {
                let reasons = nowhere.rejections.iter().filter(|it| it.reason != Rejection::NotUp).cloned().collect();
                let why = Unplaceable { rejections: reasons, ..nowhere }.summary();
                bound.push(format!("no other node may take {} ({why})", container.spec.name));
            }
            Err(found) => {
                gap = Some(found);
                break;
            }
        }
    }
    Rehearsed { state: draft.scratch, gap, bound }
}

enum Taken {
    Placed,
    Bound(Unplaceable),
}

/// Places `container` on the copy, as the planner would. Errs if only room is missing.
fn take_over(draft: &mut Draft, container: &Container, lost: &[&Arc<Node>]) -> Result<Taken, Gap> {
    let decision = Box::new(match groups::turn_of(draft, container) {
        Turn::Now => draft.decide(container, |_, _| Trigger::Retry),
        Turn::Later => return Ok(Taken::Placed),
        Turn::Nowhere(decision) => decision,
    });
    let Some(node) = decision.chosen else {
        let Some(nowhere) = short_of_room(&decision) else {
            return Ok(Taken::Bound(Unplaceable { container: container.id, rejections: decision.rejections }));
        };
        let lost = lost.iter().map(|node| node.name.clone()).collect();
        return Err(Gap { lost, container: container.spec.name.clone(), nowhere: nowhere.summary() });
    };
    if let Some(incarnation) = draft.scratch.node(node).and_then(|node| node.up()) {
        let (id, after) = (container.id, container.epoch);
        draft.suppose(Command::Assign { container: id, after, node, incarnation, decision }, Some(node));
    }
    Ok(Taken::Placed)
}

/// Returns the nodes that would take it if they had the room.
fn short_of_room(decision: &Decision) -> Option<Unplaceable> {
    let room =
        |count: &&RejectionCount| matches!(count.reason, Rejection::MemoryShort { .. } | Rejection::CpuShort { .. });
    let rejections: Arc<[RejectionCount]> = decision.rejections.iter().filter(room).cloned().collect();
    (!rejections.is_empty()).then_some(Unplaceable { container: decision.container, rejections })
}

/// Carries out `command` on the copy; returns whether it was accepted.
pub(super) fn suppose(scratch: &mut State, command: &Command) -> bool {
    let (index, at) = (Revision(scratch.revision().0 + 1), scratch.clock());
    apply(scratch, index, &Entry { at, request: None, actor: None, command: command.clone() }).outcome.is_ok()
}
