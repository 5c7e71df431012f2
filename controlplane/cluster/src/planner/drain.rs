//! Empties draining nodes, as many containers at a time as the settings allow, acts on the time limits of drains and
//! reboots, and lists the containers that cannot leave.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use planted::planted;

use super::{Draft, Observed, failed_nodes, groups, siblings};
use crate::command::{Command, WorkCommand};
use crate::event::confirm_down;
use crate::model::container::{Class, Container, Desired, Order, StartFailure};
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::{Name, NodeId};
use crate::model::live::Moves;
use crate::model::node::{Intent, Node};
use crate::model::planned_work::AtDeadline;
use crate::query::moves::{self, Method};
use crate::query::placement::{self, Unplaceable};
use crate::query::volumes::move_obstacle;
use crate::state::{Claim, State};

/// The reason why a container stays, and its remedy.
struct Obstacle {
    text: String,
    remedy: String,
    awaits_sibling: bool,
}

impl From<(String, String)> for Obstacle {
    fn from((text, remedy): (String, String)) -> Obstacle {
        Obstacle { text, remedy, awaits_sibling: false }
    }
}

/// Whether a draining node still has containers. Their obstacles can end with time or with a report, without an event.
pub fn drains_wait(state: &State) -> bool {
    state.nodes().any(|node| drains(node) && state.claim_count(node.id) > 0) && !planted!("drain-is-not-resumed")
}

pub(super) fn expire(draft: &mut Draft) {
    let is_late =
        |node: &&Arc<Node>| node.drain_deadline().into_iter().chain(node.work.reboot_until).any(|at| at <= draft.now);
    let timed = draft.scratch.derived.timed.iter().filter_map(|node| draft.scratch.node(*node));
    for node in timed.filter(is_late).map(|node| node.id).collect::<Vec<_>>() {
        draft.propose(Command::Work(WorkCommand::Expire { node }), Some(node));
    }
}

pub(super) fn empty_draining(draft: &mut Draft) {
    let draining: Vec<Arc<Node>> = draft.scratch.nodes().filter(|node| drains(node)).cloned().collect();
    if draining.is_empty() {
        return;
    }
    let settings = draft.scratch.settings();
    let (per_node, in_all) = (settings.handovers_per_node, settings.handovers);
    let mut under_way = under_way(&draft.scratch, &draining);
    for from in draining {
        if from.work.drain.is_some_and(|drain| drain.has_come_to(AtDeadline::Stop)) {
            evict(draft, from.id);
            continue;
        }
        for container in movable(&draft.scratch, from.id) {
            let is_busy = under_way.get(&from.id).copied().unwrap_or(0) >= per_node;
            if draft.is_full() || is_busy || under_way.values().sum::<u32>() >= in_all {
                break;
            }
            let Ok(Some(decision)) = choose(draft, &container, &from) else { continue };
            match siblings::wait(draft, &container) {
                None => send(draft, &container, decision),
                // A machine that shuts down has no time to lose, and no plan to keep.
                Some(_) if is_shutdown(&from) || planted!("plan-leaves-out-the-waits") => continue,
                // Containers that overtook it would take other nodes than the plan of the drain gave them.
                Some(_) => break,
            }
            *under_way.entry(from.id).or_default() += 1;
        }
    }
}

fn is_shutdown(node: &Node) -> bool {
    node.work.drain.is_some_and(|drain| drain.afterwards.is_some())
}

/// Returns the choice of a target for `container`, or for its group; `None` if that has begun to move already.
fn choose(draft: &mut Draft, container: &Container, from: &Node) -> Result<Option<Decision>, Obstacle> {
    let trigger = Trigger::Drain { from: from.id };
    let group = draft.scratch.shared_group_of(container).cloned();
    let decision = match &group {
        Some(group)
            if group.node != Some(from.id) && !groups::has_lost_its_target(&draft.scratch, group, draft.now) =>
        {
            None
        }
        Some(group) => groups::decide(draft, group, trigger, |node| node != from.id),
        None if moves::method(&draft.scratch, container, None).is_live() => {
            let decision = draft.decide(container, |_, _| trigger);
            Some(moves::prefer_receiver(&draft.scratch, container, decision, &draft.observed.suspects))
        }
        None => Some(draft.decide(container, |_, _| trigger)),
    };
    let Some(decision) = decision else { return Ok(None) };
    let decision = avoid_failed_nodes(draft, container, from, decision)?;
    let Some(target) = decision.chosen else {
        let nowhere = Unplaceable { container: container.id, rejections: decision.rejections };
        let whom = group.map_or("it".to_owned(), |group| format!("all of group {}", group.name));
        return Err((format!("no node can take {whom}: {}", nowhere.summary()), nowhere.remedy(&draft.scratch)).into());
    };
    let method = groups::method(&draft.scratch, container, target);
    permit(container, &method, from)?;
    if let Some(group) = &group {
        let mut running = draft.scratch.group_members(&group.name).filter(|it| it.assignment().is_some());
        if let Some(other) = running.find(|it| permit(it, &method, from).is_err()) {
            let text = format!("{} of its group may not be restarted by a drain", other.spec.name);
            return Err((text, format!("`quoratectl group move {}`", group.name)).into());
        }
    }
    match siblings::last_ready(draft, container, target).filter(|_| !is_forced(&draft.scratch, from)) {
        Some(text) => {
            let remedy = format!("repair or stop the other one, or {}", by_hand(container, ""));
            Err(Obstacle { text, remedy, awaits_sibling: true })
        }
        None => Ok(Some(decision)),
    }
}

/// Whether the containers of `node` must leave now: they would be stopped otherwise, or the deadline says so.
fn is_forced(state: &State, node: &Node) -> bool {
    let update = state.updates().current.as_ref().filter(|_| state.node_update().is_some_and(|it| it.node == node.id));
    is_shutdown(node)
        || node.work.drain.is_some_and(|drain| drain.has_come_to(AtDeadline::Restart))
        || update.is_some_and(|update| update.options.stop_blocked)
}

/// Chooses again if the target has failed the container. Errs if no other is left, and it has just spent its restarts there.
fn avoid_failed_nodes(
    draft: &Draft,
    container: &Container,
    from: &Node,
    decision: Decision,
) -> Result<Decision, Obstacle> {
    let (state, trigger) = (&draft.scratch, decision.trigger.clone());
    let all = failed_nodes::of_mover(state, container);
    let Some(failed) = all.iter().find(|it| Some(it.failure.node) == decision.chosen) else { return Ok(decision) };
    let may = |node: NodeId| node != from.id && all.iter().all(|it| it.failure.node != node);
    let other = match state.shared_group_of(container) {
        Some(group) => groups::decide(draft, group, trigger, may),
        None => {
            let candidates = placement::candidates(state, container, Some(from.id), &draft.observed.suspects);
            let best = candidates.iter().find(|(node, _)| may(*node));
            best.and_then(|(node, _)| placement::decide_for(state, container, trigger, *node).ok())
        }
    };
    let is_recent = failed.failure.has_run && failed.failure.at.is_within(StartFailure::COUNTS_FOR, draft.now);
    match other.filter(|other| other.chosen.is_some()) {
        None if is_recent && !is_forced(state, from) => {
            Err((format!("{}, and no other node can take it", failed.text(state)), failed.remedy()).into())
        }
        other => Ok(other.unwrap_or(decision)),
    }
}

/// Returns the command that moves `container` on request.
fn by_hand(container: &Container, how: &str) -> String {
    match &container.spec.group {
        Some(member) => format!("`quoratectl group move {}`", member.group),
        None => format!("`quoratectl container move {}{how}`", container.spec.name),
    }
}

/// Begins the move of `container`, or of its group.
fn send(draft: &mut Draft, container: &Container, decision: Decision) {
    if let Some(group) = draft.scratch.shared_group_of(container).map(|group| group.name.clone()) {
        groups::send(draft, &group, decision);
    } else if let Some(target) = decision.chosen {
        let (id, epoch, decision) = (container.id, container.epoch, Box::new(decision));
        draft.propose(Command::BeginHandover { container: id, epoch, target, decision }, Some(target));
    }
}

/// Errs if the spec of `container` or the options of the drain rule out its move by `method`.
fn permit(container: &Container, method: &Method, from: &Node) -> Result<(), Obstacle> {
    let by_hand = |how| by_hand(container, how);
    let (drain, moves) = (from.work.drain, container.spec.moves);
    match method {
        _ if moves == Moves::Never => Err(("it is defined to move only on request".to_owned(), by_hand("")).into()),
        Method::Live { .. } => Ok(()),
        Method::Restart { .. } if drain.is_some_and(|it| it.has_come_to(AtDeadline::Restart)) => Ok(()),
        Method::Restart { reason } if container.is_on_hold() && !is_shutdown(from) => Err((
            format!("it is on hold, and would be restarted: {reason}"),
            format!("`quoratectl container unhold {}`, or {}", container.spec.name, by_hand("")),
        )
            .into()),
        Method::Restart { reason } if moves == Moves::LiveOnly => {
            Err((format!("it is defined to move only live, and cannot: {reason}"), by_hand(" --restart")).into())
        }
        Method::Restart { reason } if drain.is_some_and(|it| it.options.live_only) => Err((
            format!("the drain moves only live, and it would be restarted: {reason}"),
            format!("`quoratectl node drain {}` without `--live-only`", from.name),
        )
            .into()),
        Method::Restart { .. } => Ok(()),
    }
}

/// Stops everything that still runs on `node`, the members of groups in their order.
fn evict(draft: &mut Draft, node: NodeId) {
    for container in movable(&draft.scratch, node) {
        match draft.scratch.shared_group_of(&container).cloned() {
            Some(group) if group.node == Some(node) => {
                let decision = groups::decide(draft, &group, Trigger::Drain { from: node }, |it| it != node);
                decision.into_iter().for_each(|decision| groups::send(draft, &group.name, decision));
            }
            Some(_) => {}
            None => draft
                .propose(Command::Work(WorkCommand::Evict { container: container.id, epoch: container.epoch }), None),
        }
    }
}

/// A container that should run or move, and cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    pub container: Name,
    /// The node where it keeps running, if it does.
    pub stays_on: Option<NodeId>,
    pub text: String,
    /// The command or step that clears it; empty if it ends by itself.
    pub remedy: String,
    /// It ends as soon as a sibling is ready, which may happen by itself.
    pub awaits_sibling: bool,
}

/// Returns what keeps `node` from being drained: containers that are stuck, then those that wait for their turn, or
/// that no other node can take after the ones before them have moved.
pub fn drain_blockers(state: &State, node: NodeId) -> Vec<Blocker> {
    let blocker = |container: &Container, Obstacle { text, remedy, awaits_sibling }| Blocker {
        awaits_sibling,
        container: container.spec.name.clone(),
        stays_on: Some(node),
        text,
        remedy,
    };
    let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner);
    let mut blockers: Vec<Blocker> = owned.filter_map(|(it, _)| Some(blocker(it, stuck(state, it)?))).collect();
    let calm = Observed::default();
    let mut draft = Draft::over(state, &calm, state.clock());
    groups::keep_room_for_all(&mut draft);
    let Some(from) = state.node(node) else { return blockers };
    let present = Draft::over(state, &calm, state.clock());
    for container in movable(state, node) {
        match choose(&mut draft, &container, from) {
            Ok(None) => {}
            Ok(Some(decision)) => {
                blockers.extend(
                    siblings::wait(&present, &container).map(|wait| blocker(&container, (wait, String::new()).into())),
                );
                send(&mut draft, &container, decision);
            }
            Err(obstacle) => blockers.push(blocker(&container, obstacle)),
        }
    }
    blockers
}

/// Returns why the current order of `container` keeps it on its node, and the remedy.
fn stuck(state: &State, container: &Container) -> Option<Obstacle> {
    let held = container.assignment()?;
    let confirm = || confirm_down(&state.node(held.node).expect("an owner exists").name);
    let (text, remedy) = match held.order {
        Order::Blocked { .. } => ("its handover is stuck: it could not be made to stop", confirm()),
        Order::AwaitingReceipt { .. } => {
            ("it may still run or write: proof that the machine is off is needed", confirm())
        }
        Order::Job if container.is_in_rescue() => {
            ("a rescue has its files open", format!("`quoratectl container stop {}` ends that", container.spec.name))
        }
        Order::Job => ("a job works on its volume, and will end by itself", String::new()),
        Order::Run | Order::Prepare { .. } => return move_obstacle(state, container).map(Obstacle::from),
        _ => return None,
    };
    Some((text.to_owned(), remedy).into())
}

fn drains(node: &Node) -> bool {
    matches!(node.intent, Intent::Draining { .. }) && node.up().is_some()
}

/// Returns the containers that simply run on `node`: those that can move live first, so that a deadline restarts as
/// little as possible; among equals guaranteed ones first, then highest priority first, then those that wait for no sibling.
pub(super) fn movable(state: &State, node: NodeId) -> Vec<Arc<Container>> {
    let runs =
        |it: &Container| it.desired == Desired::Running && it.assignment().is_some_and(|held| held.order == Order::Run);
    let mut movable: Vec<Arc<Container>> = state
        .claims(node)
        .filter(|(container, claim)| *claim == Claim::Owner && runs(container))
        .map(|(container, _)| Arc::clone(container))
        .collect();
    // After the method, the same order as when they are placed after a loss.
    movable.sort_by_cached_key(|container| {
        let is_live = state.shared_group_of(container).is_none() && moves::method(state, container, None).is_live();
        let (spec, may_wait) = (&container.spec, siblings::has_siblings(state, container));
        (!is_live, spec.class != Class::Guaranteed, Reverse(spec.priority), may_wait, container.id)
    });
    movable
}

/// Returns the number of moves in progress for each source. A group counts once. A blocked handover waits for an operator
/// and does not delay others.
fn under_way(state: &State, draining: &[Arc<Node>]) -> BTreeMap<NodeId, u32> {
    let (mut counts, goes_on) = (BTreeMap::new(), |it: &Container| move_obstacle(state, it).is_none());
    for node in draining {
        let groups = state
            .claims(node.id)
            .filter(|(it, _)| goes_on(it))
            .filter_map(|(container, _)| state.shared_group_of(container));
        let leaving: BTreeSet<&Name> = groups.filter(|it| it.node != Some(node.id)).map(|it| &it.name).collect();
        counts.insert(node.id, leaving.len() as u32);
    }
    for assignment in state.handovers().filter(|it| goes_on(it)).filter_map(|container| container.assignment()) {
        if assignment.target().is_some() {
            *counts.entry(assignment.node).or_default() += 1;
        }
    }
    counts
}
