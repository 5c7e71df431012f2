//! Resource groups in the public API: reads their specs, and shows their state and what their members wait for.

use std::sync::Arc;

use cluster::planner::why_no_failback;
use cluster::query::groups::{Members, is_optional, needs, runs_on};
use cluster::query::readiness::is_ready;
use cluster::query::volumes::{awaited_copies, move_obstacle};
use cluster::{
    Container, Desired, Failback, Group, GroupMember, GroupSpec, Name, Names as _, NodeId, Placement, Span, State,
    Tell as _, Unplaced, WallTime,
};

use super::drains_and_groups::parsed;
use super::request::millis;
use super::spec::{failover_policy, owners};
use super::{ConvertError, Result, name, required, view};
use crate::v1;

/// Returns the group of that name.
pub fn named<'s>(state: &'s State, text: &str) -> Result<&'s Arc<Group>> {
    state.group(&name("group", text)?).ok_or_else(|| {
        ConvertError::not_found("group", format!("there is no group {text}"))
            .hint("`quoratectl group list` shows the groups")
    })
}

/// Reads the fields of a container's spec that make it a member.
pub(super) fn membership(group: &str, after: &str, optional: bool) -> Result<Option<Arc<GroupMember>>> {
    if !group.is_empty() {
        return Ok(Some(Arc::new(GroupMember {
            group: name("group", group)?,
            after: parsed("after", after)?,
            optional,
        })));
    }
    match after.is_empty() && !optional {
        true => Ok(None),
        false => {
            Err(ConvertError::missing("group").hint("only a member of a group starts after others, or is optional"))
        }
    }
}

pub(super) fn asked(spec: Option<v1::GroupSpec>, state: &State) -> Result<(Name, Arc<GroupSpec>)> {
    let read = |spec: v1::GroupSpec| {
        let tier = |(place, tier): (usize, &v1::OwnerTier)| {
            owners(state, &format!("preferred_owners[{place}].nodes"), &tier.nodes)
        };
        let read = GroupSpec {
            possible_owners: owners(state, "possible_owners", &spec.possible_owners)?,
            preferred_owners: spec.preferred_owners.iter().enumerate().map(tier).collect::<Result<_>>()?,
            failover: failover_policy(spec.failover.unwrap_or_default()).map_err(|error| error.under("failover"))?,
            failback: parsed("failback", &spec.failback)?,
            failback_by_restart: spec.failback_by_restart,
            failback_after: spec.failback_after_ms.map(|given| millis("failback_after_ms", given)).transpose()?,
        };
        Ok((name("name", &spec.name)?, Arc::new(read)))
    };
    read(required("spec", spec)?).map_err(|error: ConvertError| error.under("spec"))
}

pub fn spec(state: &State, group: &Group) -> v1::GroupSpec {
    let GroupSpec { possible_owners, preferred_owners, failover, failback, failback_by_restart, failback_after } =
        &*group.spec;
    let names = |nodes: &[NodeId]| nodes.iter().map(|id| state.node_name(*id)).collect();
    v1::GroupSpec {
        name: group.name.to_string(),
        possible_owners: names(possible_owners),
        preferred_owners: preferred_owners.iter().map(|tier| v1::OwnerTier { nodes: names(tier) }).collect(),
        failover: Some(v1::FailoverPolicy { max: failover.max, period_ms: failover.period.map(Span::as_millis) }),
        failback: failback.to_string(),
        failback_by_restart: *failback_by_restart,
        failback_after_ms: failback_after.map(Span::as_millis),
    }
}

pub fn shown(state: &State, group: &Group) -> v1::Group {
    let members = Members::of(state, group, state.clock());
    let name = |node: Option<NodeId>| node.map_or_else(String::new, |node| state.node_name(node));
    let member = |member: &Arc<Container>| {
        let shown = view::container(state, member, |_| false);
        let v1::ContainerSpec { name, after, is_optional, .. } = shown.spec.unwrap_or_default();
        v1::GroupMember {
            container: name,
            state: shown.state,
            ready: is_ready(state, member),
            after,
            is_optional,
            text: shown.text,
        }
    };
    v1::Group {
        spec: Some(spec(state, group)),
        state: state_of(state, &members).into(),
        node: name(group.node),
        home: name(group.home),
        members: in_order(members.all).into_iter().map(member).collect(),
        why: Vec::new(),
    }
}

/// Returns the members, each after those that it needs.
fn in_order(mut left: Vec<&Arc<Container>>) -> Vec<&Arc<Container>> {
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let free = left.iter().position(|member| !left.iter().any(|other| needs(member, other)));
        ordered.push(left.remove(free.unwrap_or(0)));
    }
    ordered
}

fn state_of(state: &State, members: &Members) -> v1::GroupState {
    let is_held = |it: &Container| matches!(it.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
    let has_no_room = |it: &Container| match (&it.placement, it.decision) {
        (Placement::Unplaced { since, .. }, Some(decided)) => decided > *since && it.desired == Desired::Running,
        _ => false,
    };
    let is_moving = |it: &Container| it.assignment().is_some_and(|held| held.is_handover());
    let any = |is: &dyn Fn(&Container) -> bool| members.all.iter().any(|it| is(it));
    let is_on_its_way = |it: &Container| members.is_wanted(it) && !is_ready(state, it) && !has_no_room(it);
    match () {
        () if members.all.is_empty() => v1::GroupState::Empty,
        () if members.elsewhere().next().is_some() || any(&is_moving) => v1::GroupState::Moving,
        () if any(&|it| runs_on(it).is_some() && !members.is_wanted(it)) => v1::GroupState::Stopping,
        () if any(&|it| is_held(it) && !is_optional(it)) => v1::GroupState::Held,
        () if members.wanted.is_empty() => v1::GroupState::Stopped,
        () if !any(&|it| !is_ready(state, it)) => v1::GroupState::Running,
        () if any(&has_no_room) && !any(&|it| runs_on(it).is_some()) => v1::GroupState::Unplaced,
        () if any(&is_on_its_way) => v1::GroupState::Starting,
        () => v1::GroupState::PartlyRunning,
    }
}

/// Explains the node of `group` and its failback, one fact a line.
pub fn why(state: &State, group: &Group, now: WallTime) -> Vec<String> {
    let (name, mut lines) = (&group.name, Vec::new());
    if let Some((node, made)) = group.node.zip(group.decision.and_then(|at| state.decision(at))) {
        let score = made.candidates.first().map_or_else(String::new, |(_, score)| format!(": {score}"));
        lines.push(format!(
            "{} was chosen for group {name} ({}){score}",
            state.node_name(node),
            made.trigger.told(state)
        ));
        for (reason, nodes) in made.rejections.iter().flat_map(|count| count.grouped(state, made)) {
            lines.push(format!("ruled out for the group: {reason} ({nodes})"));
        }
    }
    if let Some(home) = group.home.filter(|home| group.node.is_some_and(|node| node != *home)) {
        let home = state.node_name(home);
        lines.push(match why_no_failback(state, group, now) {
            _ if group.spec.failback == Failback::Prevent => {
                format!("group {name} does not return to its home by itself; `quoratectl group move {name} --to {home}` does it")
            }
            Some(obstacle) => format!("group {name} does not return to {home} now: {obstacle}"),
            None => format!("group {name} is about to return to {home}"),
        });
    }
    lines
}

/// Returns what `container` waits for because of its group.
pub(super) fn waits(state: &State, container: &Container) -> Option<String> {
    let group = state.group_of(container)?;
    let members = Members::of(state, group, state.clock());
    if container.assignment().is_some() {
        let awaits_copies = |node| members.all.iter().any(|it| awaited_copies(state, it, node).next().is_some());
        let turn = || match move_obstacle(state, container) {
            _ if container.desired != Desired::Running || !group.node.is_some_and(awaits_copies) => {
                "it stops after the members that need it".to_owned()
            }
            Some((obstacle, _)) => obstacle,
            None => "it waits for the copies of its volumes there".to_owned(),
        };
        return members
            .why_stop(container)
            .map(|why| if container.desired == Desired::Running { format!("{why}; {}", turn()) } else { turn() });
    }
    if !container.wants_place() {
        return None;
    }
    if let Some(other) = members.elsewhere().next() {
        return Some(format!(
            "waits until {} has stopped on the node that group {} leaves",
            other.spec.name, group.name
        ));
    }
    let awaited = members.awaited_by(container)?;
    let is_stranger = |name: &&Name| members.all.iter().all(|it| it.spec.name != **name);
    Some(match awaited.names().into_iter().find(is_stranger) {
        Some(stranger) => format!("waits for {awaited}, and {stranger} is not a member of group {}", group.name),
        None => format!("waits until {awaited} is ready"),
    })
}
