//! Brings groups back to their home: once that has been well for some time, when their policy says so, and only if the
//! loss of a node stays covered.

use std::sync::Arc;

use super::{Draft, Observed, capacity, failed_nodes, groups, siblings};
use crate::command::{Command, GroupCommand};
use crate::model::container::Container;
use crate::model::decision::{Decision, Trigger};
use crate::model::failback::Failback;
use crate::model::group::Group;
use crate::model::ids::Incarnation;
use crate::model::names::Names;
use crate::model::time::{Span, WallTime};
use crate::query::groups::{Members, is_optional};
use crate::query::placement::Unplaceable;
use crate::query::readiness::is_ready;
use crate::state::State;

/// Maximum number of groups that return at the same time, so that a node that comes back is not flooded.
const AT_A_TIME: usize = 2;
/// A group is idle while it uses less than this part of the CPU that it has reserved.
const IDLE_PERCENT: u64 = 5;
/// Time for which a measurement of idleness counts.
const IDLE_FOR: Span = Span::seconds(30);

pub(super) fn bring_home(draft: &mut Draft) {
    let away: Vec<Arc<Group>> = away(&draft.scratch).cloned().collect();
    if away.is_empty() {
        return;
    }
    let mut under_way = draft.scratch.groups().filter(|group| is_returning(&draft.scratch, group, draft.now)).count();
    for group in away {
        let well = well_home(draft, &group);
        if well != group.home_well.map(|(incarnation, _)| incarnation) {
            draft.propose(Command::Group(GroupCommand::NoteHome { group: group.name.clone(), well }), None);
        } else if under_way < AT_A_TIME
            && obstacle_in_time(&draft.scratch, &group, draft.now).is_none()
            && let Ok(decision) = decide(draft, &group)
        {
            let home = decision.chosen;
            match command(&draft.scratch, &group, decision.clone()) {
                Command::Group(_) => groups::send(draft, &group.name, decision),
                handover => draft.propose(handover, home),
            }
            under_way += 1;
        }
    }
}

/// Returns why `group` does not return to its home now; `None` if it need not, or is about to.
pub fn why_no_failback(state: &State, group: &Group, now: WallTime) -> Option<String> {
    group.fails_back_to()?;
    obstacle_in_time(state, group, now).or_else(|| decide(&Draft::over(state, &Observed::default(), now), group).err())
}

/// Returns the groups whose failback may wait only for a measurement of their CPU use.
pub fn awaits_idleness(state: &State, now: WallTime) -> impl Iterator<Item = &Arc<Group>> {
    away(state).filter(move |group| group.spec.failback == Failback::Idle && has_settled(group, now))
}

/// Whether the members of `group` are idle, if together they used `cpu` within `span`.
pub fn is_idle(state: &State, group: &Group, cpu: Span, span: Span) -> bool {
    let running = state.group_members(&group.name).filter(|member| member.assignment().is_some());
    let reserved_millis: u64 = running.map(|member| member.spec.resources.cpu_millis).sum();
    cpu < span.scaled_up(reserved_millis * IDLE_PERCENT, 100_000)
}

fn away(state: &State) -> impl Iterator<Item = &Arc<Group>> {
    state.derived.failing_back.iter().filter_map(|name| state.group(name))
}

/// Returns the incarnation of the group's home, if that takes containers and answers steadily.
fn well_home(draft: &Draft, group: &Group) -> Option<Incarnation> {
    let Observed { suspects, flapping, .. } = draft.observed;
    let home = draft.scratch.node(group.home?).filter(|home| home.accepts_new_work())?;
    home.up().filter(|_| !suspects.contains(&home.id) && !flapping.contains(&home.id))
}

fn has_settled(group: &Group, now: WallTime) -> bool {
    group.home_well.is_some_and(|(_, since)| !since.is_within(group.failback_after(), now))
}

fn obstacle_in_time(state: &State, group: &Group, now: WallTime) -> Option<String> {
    let home = state.node_name(group.home?);
    let members = Members::of(state, group, now);
    Some(match group.spec.failback {
        _ if let Some(failed) = failure_at_home(state, &members) => failed.refusal(state),
        _ if group.home_well.is_none() => format!("{home} takes no containers, or does not answer steadily"),
        _ if let Some(failed) = group.failed_failback.as_ref().filter(|_| !has_settled(group, now)) => format!(
            "{} could not start on {home}: {}; the next try is after {}, or with `quoratectl group move {} --to {home}`",
            state.container_name(failed.container),
            failed.reason,
            group.failback_after(),
            group.name
        ),
        _ if !has_settled(group, now) => format!("{home} has not yet been well for {}", group.failback_after()),
        Failback::Window(window) if !window.is_open(state.date(now)) => "its window is closed".to_owned(),
        Failback::Idle if !group.idle_at.is_some_and(|at| at.is_within(IDLE_FOR, now)) => {
            format!("it was not measured to use less than {IDLE_PERCENT} % of its CPU")
        }
        _ if members.wanted.is_empty() => "no member should run".to_owned(),
        _ if !is_at_rest(state, &members) => "a member is starting, stopping or moving, or is not ready".to_owned(),
        _ => return None,
    })
}

/// A failed start is left out, because it only makes the next failback wait longer.
fn failure_at_home(state: &State, members: &Members) -> Option<failed_nodes::FailedNode> {
    let mut failures = failed_nodes::of_mover(state, members.wanted.first()?).into_iter();
    failures.find(|it| it.failure.has_run && Some(it.failure.node) == members.group.home)
}

fn is_at_rest(state: &State, members: &Members) -> bool {
    let is_still =
        |it: &&Arc<Container>| is_ready(state, it) && it.assignment().is_some_and(|held| !held.is_handover());
    // An optional member that cannot run must not keep the others away from their home.
    let is_left_out = |it: &Container| is_optional(it) && it.assignment().is_none();
    members.elsewhere().next().is_none() && members.wanted.iter().all(|it| is_still(it) || is_left_out(it))
}

/// Whether a failback of `group` has begun, and its members have yet to run.
fn is_returning(state: &State, group: &Group, now: WallTime) -> bool {
    if group.spec.failback == Failback::Prevent {
        return false;
    }
    let members = Members::of(state, group, now);
    let decided = if let [only] = members.all[..] { only.decision } else { group.decision };
    let is_failback = decided.and_then(|at| state.decision(at)).is_some_and(|it| it.trigger == Trigger::Failback);
    // A member that never becomes ready must not hold up other groups for ever.
    let is_on_its_way = |it: &&Arc<Container>| {
        it.assignment().is_some_and(|held| {
            held.is_handover() || state.status(it.id).is_none_or(|status| status.epoch < held.epoch)
        })
    };
    is_failback && (members.elsewhere().next().is_some() || members.wanted.iter().any(is_on_its_way))
}

/// Returns the decision that brings `group` home, or why it cannot go.
fn decide(draft: &Draft, group: &Group) -> Result<Decision, String> {
    let state = &draft.scratch;
    let decision = groups::decide(draft, group, Trigger::Failback, |node| Some(node) == group.home);
    let decision = decision.ok_or("no member should run")?;
    if let Some(nowhere) = Unplaceable::of(&decision) {
        return Err(format!("its home cannot take it: {}", nowhere.summary()));
    }
    let running = state.group_members(&group.name).filter(|member| member.assignment().is_some());
    for (member, home) in running.filter_map(|member| Some((member, group.home?))) {
        let (name, method) = (&member.spec.name, groups::method(state, member, home));
        if !method.is_allowed_by(member.spec.moves) {
            return Err(format!("{name} would move {method}; its `--moves` rules that out"));
        }
        if !method.is_live() && member.is_on_hold() {
            return Err(format!("{name} is on hold, and would move {method}"));
        }
        if !method.is_live() && !group.spec.failback_by_restart {
            return Err(format!("{name} would move {method}; `--failback-by-restart` allows that"));
        }
    }
    let obstacle = |(member, home): (&Arc<Container>, _)| {
        siblings::wait(draft, member).or_else(|| siblings::last_ready(draft, member, home))
    };
    if let Some(wait) = state.container(decision.container).zip(group.home).and_then(obstacle) {
        return Err(wait);
    }
    match capacity::opened_gap(state, &command(state, group, decision.clone())) {
        Some(gap) => Err(gap.to_string()),
        None => Ok(decision),
    }
}

/// The only member of a group is handed over like any container.
fn command(state: &State, group: &Group, decision: Decision) -> Command {
    let decision = Box::new(decision);
    let alone = state.container(decision.container).filter(|it| state.shared_group_of(it).is_none());
    match alone.zip(decision.chosen) {
        Some((only, target)) => Command::BeginHandover { container: only.id, epoch: only.epoch, target, decision },
        None => Command::Group(GroupCommand::Place { group: group.name.clone(), from: group.node, decision }),
    }
}
