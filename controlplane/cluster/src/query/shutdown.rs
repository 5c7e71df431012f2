//! Answers questions about switching off: which containers stop and in which order, what machines wait for, and when a
//! shutdown is over. `apply`, the planner, the members and the API all ask here. See docs/internals/design/shutdown.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use planted::planted;

use crate::level::{AVAILABILITY, SHUTDOWN};
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::container::{Container, OnQuorumLoss, Order, Placement, Unplaced};
use crate::model::ids::{ContainerId, MemberId, NodeId};
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::names::Names as _;
use crate::model::node::Node;
use crate::model::shutdown::{LeavingMember, Power, PowerAction, Shutdown, ShutdownCause};
use crate::model::time::{Span, WallTime};
use crate::model::update::UpdateStep;
use crate::query::groups::{has_node, needs, runs_on};
use crate::query::volumes;
use crate::state::State;

/// Time for which a machine that goes off waits to learn whether others go off with it.
pub const TOGETHER_WITHIN: Span = Span::seconds(3);
/// Longest shutdown that no operator has asked for. The time limits of the systemd units lie above it.
pub const UNASKED_MAX: Span = Span::seconds(300);
/// Time for a stop beside its grace: the order, the kill, the unmount and the report.
const STOP_OVERHEAD: Span = Span::seconds(5);
/// Time that a shutdown without a limit has beyond its stops, for moves under way and for slow machines.
const SPARE: Span = Span::seconds(60);
/// Time after the last container's end for which mirrors are waited for. A backup may keep one open.
const SEALED_WITHIN: Span = Span::seconds(8);

impl State {
    pub fn power(&self) -> &Power {
        &self.persistent.power
    }

    pub fn shutdown(&self) -> Option<&Shutdown> {
        self.power().shutdown.as_ref()
    }

    /// Whether the cluster is shut down or about to lose its majority, so that nothing may move, fail over or begin.
    pub fn is_going_off(&self) -> bool {
        self.shutdown().is_some() || self.power().majority_end.is_some()
    }

    /// Whether the node is up, and has said that it leaves.
    pub fn is_leaving(&self, node: &Node) -> bool {
        self.power().nodes.iter().any(|it| it.node == node.id && node.up() == Some(it.incarnation))
    }

    pub(crate) fn has_staying_node(&self) -> bool {
        self.nodes().any(|node| node.up().is_some() && !self.is_leaving(node))
    }
}

impl Power {
    pub fn action_of(&self, member: MemberId) -> Option<PowerAction> {
        self.members.iter().find(|it| it.member == member).map(|it| it.action)
    }
}

/// Returns the record of the state as it is once `member` is noted. A member that is absent has left, and is forgotten.
pub fn with_member(state: &State, member: MemberId, action: Option<PowerAction>, absent: &[MemberId]) -> Power {
    let (mut power, voters) = (state.power().clone(), &state.membership().voters);
    power.members.retain(|it| it.member != member);
    power.members.extend(action.map(|action| LeavingMember { member, action }));
    power.members.retain(|it| voters.contains(&it.member) && !absent.contains(&it.member));
    power.members.sort_by_key(|it| it.member);
    let staying = voters.iter().filter(|it| !absent.contains(it) && power.action_of(**it).is_none()).count();
    power.majority_end = power.members.iter().map(|it| it.action).max().filter(|_| staying <= voters.len() / 2);
    power
}

/// Returns the containers that a shutdown for `cause` has yet to see end. Jobs are not waited for: they are done again.
pub fn remaining(state: &State, cause: ShutdownCause) -> impl Iterator<Item = &Arc<Container>> {
    state.containers().filter(move |container| must_stop(state, container, cause))
}

pub(crate) fn must_stop(state: &State, container: &Container, cause: ShutdownCause) -> bool {
    let Some((held, node)) = container.assignment().zip(runs_on(container).and_then(|node| state.node(node))) else {
        return false;
    };
    let runs_on = held.on_quorum_loss == OnQuorumLoss::Keep && !state.is_leaving(node);
    !is_out_of_reach(container) && (cause == ShutdownCause::Operator || node.up() == Some(held.incarnation) && !runs_on)
}

/// Whether `container` may run on a node that is fenced, where no order arrives.
fn is_out_of_reach(container: &Container) -> bool {
    container.assignment().is_some_and(|held| matches!(held.order, Order::AwaitingReceipt { .. }))
}

/// Returns the members of its group that need `container`, and so stop before it.
pub fn dependents<'s>(state: &'s State, container: &'s Container) -> impl Iterator<Item = &'s Arc<Container>> {
    let members = state.group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
    let cause = state.shutdown().map_or(ShutdownCause::Operator, |it| it.cause);
    members.filter(move |other| must_stop(state, other, cause) && needs(other, container))
}

/// Returns the longest time from the order to stop `container` to the report of its end.
pub fn stop_time(state: &State, container: &Container) -> Span {
    let spec = container.spec_in_force();
    let drains = spec.services.iter().filter_map(|it| Some(state.service(&it.service)?.spec.drain));
    spec.stop_grace + drains.max().unwrap_or_default() + STOP_OVERHEAD
}

/// Returns for each remaining container the time after which it has ended at the latest, if all stop in their order.
pub fn latest_ends(state: &State, cause: ShutdownCause) -> BTreeMap<ContainerId, Span> {
    fn end_of(state: &State, container: &Container, ends: &mut BTreeMap<ContainerId, Span>) -> Span {
        if let Some(end) = ends.get(&container.id) {
            return *end;
        }
        let turn = dependents(state, container).map(|other| end_of(state, other, ends)).max().unwrap_or_default();
        *ends.entry(container.id).or_insert(turn + stop_time(state, container))
    }
    let mut ends = BTreeMap::new();
    for container in remaining(state, cause) {
        end_of(state, container, &mut ends);
    }
    ends
}

/// Returns the time limit of a shutdown for which none is given.
pub(crate) fn usual_limit(state: &State, cause: ShutdownCause) -> Span {
    let needed = latest_ends(state, ShutdownCause::Operator).into_values().max().unwrap_or_default() + SPARE;
    if cause == ShutdownCause::Operator { needed } else { needed.min(UNASKED_MAX) }
}

/// Returns the mirrors with a copy that is about to be sealed.
pub fn unsealed(state: &State) -> impl Iterator<Item = &Arc<Mirror>> {
    let is_due = |copy: &MirrorCopy| {
        let can_seal = state.node_report(copy.node).is_some_and(|kept| kept.report.feature_level >= SHUTDOWN);
        can_seal && copy.is_current && !copy.is_sealed && *volumes::state_of(state, copy) == CopyState::Ready
    };
    state.mirrors().filter(move |it| it.is_open && volumes::holder(state, it).is_none() && it.copies.iter().any(is_due))
}

/// Whether the containers have ended, and the mirrors are sealed or have had their time.
pub fn is_done(state: &State, shutdown: &Shutdown, now: WallTime) -> bool {
    let are_mirrors_done = |stopped| now.since(stopped) >= SEALED_WITHIN || unsealed(state).next().is_none();
    shutdown.stopped.is_some_and(are_mirrors_done) && remaining(state, shutdown.cause).next().is_none()
}

/// Returns the reboot or update program that must end before the power is cut, as words after "waits for". Machines that go
/// off do not wait for it: one of them may be that reboot.
pub fn work_under_way(state: &State) -> Option<String> {
    let reboot = awaited_reboots(state).next().map(|node| format!("the reboot of {}", state.node_name(node)));
    reboot.or_else(|| Some(format!("the end of the update program on {}", state.node_name(updating_node(state)?))))
}

/// Returns the nodes that were rebooting when the shutdown began, and still have time to come back.
pub(crate) fn awaited_reboots(state: &State) -> impl Iterator<Item = NodeId> {
    let is_expected = |node: &NodeId| state.node(*node).and_then(|it| it.work.reboot_until) > Some(state.clock());
    state.shutdown().into_iter().flat_map(|shutdown| shutdown.rebooting.iter().copied()).filter(is_expected)
}

/// Returns the node whose update program an operator's shutdown waits for.
pub(crate) fn updating_node(state: &State) -> Option<NodeId> {
    state.shutdown().filter(|it| it.cause == ShutdownCause::Operator && state.has_level(AVAILABILITY))?;
    let part = state.node_update().filter(|part| part.step == UpdateStep::Program)?;
    state.node(part.node)?.up().map(|_| part.node)
}

/// Whether a shutdown begins unless a member is heard again soon.
pub fn is_pending(state: &State) -> bool {
    state.power().majority_end == Some(PowerAction::PowerOff) && state.shutdown().is_none()
}

/// Whether machines that go off must wait for a shutdown.
pub fn is_awaited(state: &State, now: WallTime) -> bool {
    is_pending(state)
        || state.shutdown().is_some_and(|shutdown| now < shutdown.deadline && !is_done(state, shutdown, now))
}

/// Whether a voter may end that has said `waited` ago that its machine goes off. Members that end together must not each
/// count on the other, so it waits until the log has its notice.
pub fn may_member_end(state: &State, member: MemberId, waited: Span, now: WallTime) -> bool {
    let is_needed = state.power().majority_end.is_some()
        && (is_awaited(state, now) || state.nodes().any(|node| state.is_leaving(node)))
        && !planted!("members-count-on-each-other");
    state.power().action_of(member).is_some() && waited >= TOGETHER_WITHIN && !is_needed
}

/// Whether the machines are back, so that the cluster resumes by itself.
pub(crate) fn is_over(state: &State, shutdown: &Shutdown) -> bool {
    let has_booted = |node: NodeId| shutdown.rebooted.contains(&node);
    // The power may have gone before the containers had stopped.
    let all_have_booted = || state.nodes().all(|node| node.up().is_none() || has_booted(node.id));
    state.power().majority_end.is_none()
        && state.has_staying_node()
        && (shutdown.cause != ShutdownCause::Operator || all_have_booted())
}

/// Whether `alarm` only tells of machines that are meant to go off.
pub fn explains(state: &State, alarm: AlarmKind) -> bool {
    const OF_MACHINES: [AlarmKind; 12] = [
        AlarmKind::NO_MAJORITY,
        AlarmKind::NODE_DOWN,
        AlarmKind::NODE_OFF,
        AlarmKind::BRAKE,
        AlarmKind::FAILOVER_HELD_BACK,
        AlarmKind::STORAGE_DOWN,
        AlarmKind::MIRROR_UNUSABLE,
        AlarmKind::MIRROR_DEGRADED,
        AlarmKind::CONTAINER_DOWN,
        AlarmKind::MEMBER_UNREACHABLE,
        AlarmKind::NO_RESERVE,
        AlarmKind::NO_STANDBY,
    ];
    // An operator who powers off one machine may not know that the cluster goes with it.
    state.shutdown().is_some_and(|it| it.cause == ShutdownCause::Operator) && OF_MACHINES.contains(&alarm)
}

pub fn alarm(state: &State) -> Option<Alarm> {
    let shutdown = state.shutdown()?;
    let stage = if shutdown.stopped.is_some() { "is shut down" } else { "shuts down" };
    let remedy = match shutdown.cause {
        ShutdownCause::Operator => "when a node boots, or with `quoratectl cluster resume`",
        ShutdownCause::MajorityEnds | ShutdownCause::AllNodesLeave => "when the machines are back",
    };
    let mut out_of_reach = state.containers().filter(|it| is_out_of_reach(it)).map(|it| &it.spec.name);
    let exception = match (out_of_reach.next(), out_of_reach.count()) {
        (None, _) => None,
        (Some(name), 0) => Some(format!("{name} may still run on a node that cannot be reached")),
        (Some(name), more) => Some(format!("{name} and {more} more may still run on nodes that cannot be reached")),
    };
    let text = AlarmText::new(format!("the cluster {stage} {}", shutdown.cause));
    Some(AlarmKind::SHUT_DOWN.in_general(text.then_all(exception).then(format!("it resumes {remedy}"))))
}

/// Returns what the operator of a shutdown must know; empty if there is none.
pub fn progress_text(state: &State) -> String {
    if let Some(work) = work_under_way(state) {
        return format!("the shutdown waits for {work}");
    }
    let Some(Alarm { text, .. }) = alarm(state) else { return String::new() };
    let is_stranded = |container: &Arc<Container>| {
        let Placement::Unplaced { reason: Unplaced::Moving { from }, .. } = container.placement else { return None };
        let node = state.node(from).filter(|node| !node.keeps_containers())?;
        let is_updated = state.node_update().is_some_and(|part| part.node == from && part.intent.is_some());
        (!is_updated && !has_node(state, container, |_| true)).then(|| (container.spec.name.clone(), &node.name))
    };
    let mut stranded = state.unplaced().filter_map(is_stranded);
    let Some((name, node)) = stranded.next() else { return text.to_string() };
    let more = match stranded.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    format!("{text}; {name}{more} will stay down, because {node} is drained: `quoratectl node return {node}` ends that")
}
