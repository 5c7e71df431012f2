//! Applies the rules of resource groups to commands about containers: who may join, who stops later, who is ready.
//! Rule: members that could never run together on one node are refused when they are written.

use std::sync::Arc;

use planted::planted;

use super::containers::busy;
use super::{Rejected, Step, invalid, wrong_state};
use crate::command::{RefusalText, reworded};
use crate::event::{Event, PlannedEvent};
use crate::model::container::{AfterStop, AntiAffinity, Container, ContainerSpec, Desired, Order, Placement};
use crate::model::decision::Trigger;
use crate::model::failback::Failback;
use crate::model::group::{FailedFailback, GROUP_MEMBERS_MAX, Group, GroupSpec};
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::Names;
use crate::query::groups::{is_optional, needs, runs_on};

impl Step<'_> {
    /// Checks that the container of this spec may join, stay in, or leave its group.
    pub(super) fn check_member(&self, spec: &ContainerSpec) -> Result<(), Rejected> {
        let group_of = |spec: &ContainerSpec| spec.group.as_ref().map(|member| member.group.clone());
        let changes = self.state.container_named(&spec.name).filter(|there| group_of(&there.spec) != group_of(spec));
        if let Some((there, held)) = changes.and_then(|there| Some((there, there.assignment()?)))
            && (held.order != Order::Run || there.desired != Desired::Running)
        {
            let stop = Order::Stop { then: AfterStop::Rest };
            return Err(busy(&spec.name, if held.order == Order::Run { &stop } else { &held.order }));
        }
        let Some(member) = &spec.group else { return Ok(()) };
        let group = self.group(&member.group)?;
        let others: Vec<_> = self.state.group_members(&group.name).filter(|it| it.spec.name != spec.name).collect();
        if let Some(own) = changes.and_then(|there| runs_on(there))
            && let Some(theirs) = others.iter().filter_map(|it| runs_on(it)).find(|node| *node != own)
        {
            let (name, own, theirs) = (&spec.name, self.state.node_name(own), self.state.node_name(theirs));
            let problem =
                format!("{name} runs on {own} and group {} on {theirs}; move it there or stop it first", group.name);
            return Err(invalid("group", problem));
        }
        let mut others: Vec<Arc<ContainerSpec>> = others.iter().map(|it| Arc::clone(&it.spec)).collect();
        // A member that stays takes the others along: see `share_policy`.
        if self.has_new_rules() && changes.is_none() && self.state.container_named(&spec.name).is_some() {
            for other in others.iter_mut().filter(|it| it.on_quorum_loss != spec.on_quorum_loss) {
                Arc::make_mut(other).on_quorum_loss = spec.on_quorum_loss;
            }
        }
        let all: Vec<&ContainerSpec> = others.iter().map(|it| &**it).chain([spec]).collect();
        if let Some(cycle) = cycle(&all, &spec.name, &spec.name, &mut Vec::new()) {
            return Err(invalid("after", format!("makes a cycle: {} after {cycle}", spec.name)));
        }
        self.fit_together(&group.spec, &all).map_err(|problem| invalid("group", problem))
    }

    /// Errs with the reason why `members` could never run as one group.
    pub(super) fn fit_together(&self, group: &GroupSpec, members: &[&ContainerSpec]) -> Result<(), RefusalText> {
        if members.len() > GROUP_MEMBERS_MAX {
            return Err(format!("a group has at most {GROUP_MEMBERS_MAX} members").into());
        }
        if members.len() > 1 && group.failback != Failback::Prevent && !group.failback_by_restart {
            return Err("a group of several moves by restart, so its failback needs `--failback-by-restart`".into());
        }
        let pairs =
            members.iter().enumerate().flat_map(|(at, one)| members[..at].iter().map(move |other| (one, other)));
        if let Some(problem) = pairs.into_iter().find_map(|(one, other)| conflict(one, other)) {
            return Err(problem);
        }
        // A volume on a local storage binds its container to one node.
        let is_local = |spec: &&&ContainerSpec| self.state.storage(&spec.storage).is_some_and(|it| it.kind.is_local());
        let homes = members
            .iter()
            .filter(is_local)
            .filter_map(|spec| Some(vec![self.state.container_named(&spec.name)?.home?]));
        let owners = members.iter().map(|spec| &spec.possible_owners).chain([&group.possible_owners]);
        let limits = owners.filter(|owners| !owners.is_empty()).map(|owners| owners.to_vec()).chain(homes);
        match limits.reduce(|one, other| one.into_iter().filter(|node| other.contains(node)).collect()) {
            Some(common) if common.is_empty() => {
                Err("no node is allowed by the possible owners and local storages of the group and all members".into())
            }
            _ => Ok(()),
        }
    }

    /// A running container that joins a group brings the group to its node. The other members run there or nowhere.
    pub(super) fn note_new_member(&mut self, id: ContainerId) {
        if let Ok(container) = self.container(id)
            && let Some(node) = runs_on(&container)
        {
            self.follow_member(&container, node, &Trigger::Retry);
        }
    }

    /// The last member of a group moves by itself, so it finishes a move that the group has begun.
    pub(super) fn note_lost_member(&mut self, name: &Name) {
        let members: Vec<_> = self.state.group_members(name).cloned().collect();
        let (Ok(group), [last], true) = (self.group(name), &members[..], self.has_new_rules()) else { return };
        let Some(node) = runs_on(last).filter(|node| group.node != Some(*node)) else { return };
        let trigger = group.decision.and_then(|revision| self.state.decision(revision)).map(|it| it.trigger.clone());
        self.follow_member(last, node, &Trigger::Retry);
        if let Some((target, trigger)) = group.node.zip(trigger) {
            // After a refusal it stays where it is, with its group.
            let _ = self.relocate(last.id, Some(target), trigger);
        }
    }

    /// Gives all members of its group the `on_quorum_loss` of `spec`.
    pub(super) fn share_policy(&mut self, spec: &ContainerSpec) {
        let members = spec.group.iter().flat_map(|member| self.state.group_members(&member.group));
        for id in members.map(|member| member.id).collect::<Vec<_>>() {
            self.put_policy(id, spec.on_quorum_loss);
        }
    }

    /// Notes that a failback has ended in a failed start, so that the next one waits longer.
    pub(super) fn note_failed_start(&mut self, member: &Container, reason: &Arc<str>) {
        let decision = member.decision.and_then(|revision| self.state.decision(revision));
        let counts = self.has_new_rules() && !is_optional(member) && !planted!("failback-is-not-counted");
        let is_failback = counts && decision.is_some_and(|it| it.trigger == Trigger::Failback);
        if let Some(group) = self.state.group_of(member).filter(|group| is_failback && group.node == group.home) {
            let count = group.failed_failback.as_ref().map_or(0, |it| it.count).saturating_add(1);
            let failed = FailedFailback { count, container: member.id, reason: Arc::clone(reason) };
            self.state.put_group(Group { failed_failback: Some(failed), ..Group::clone(group) });
        }
    }

    /// Forgets failed failbacks when the member that failed runs at home.
    pub(super) fn note_running(&mut self, member: &Container) {
        let is_mended = |group: &&Arc<Group>| {
            group.home == runs_on(member) && group.failed_failback.as_ref().is_some_and(|it| it.container == member.id)
        };
        if let Some(group) = self.state.group_of(member).filter(is_mended) {
            self.state.put_group(Group { failed_failback: None, ..Group::clone(group) });
        }
    }

    /// Makes `node` the node of the container's group. Only a group of one can have had another.
    pub(super) fn follow_member(&mut self, container: &Container, node: NodeId, trigger: &Trigger) {
        if let Some(group) = self.state.group_of(container).filter(|group| group.node != Some(node)) {
            let placed = group.placed_on(Some(node), *trigger == Trigger::Moved { by_request: true });
            self.state.put_group(Group { decision: None, ..placed });
        }
    }

    pub(super) fn moves_alone(&self, container: &Container) -> Result<(), Rejected> {
        let Some(Group { name: group, .. }) = self.state.shared_group_of(container).map(|it| &**it) else {
            return Ok(());
        };
        let name = &container.spec.name;
        Err(wrong_state(format!("{name} moves only with its group; use `quoratectl group move {group}`")))
    }

    /// Whether `container` keeps running for now, because a running member needs it. The planner stops it in its turn.
    pub(super) fn stops_later(&self, container: &Container) -> bool {
        let runs = container.assignment().is_some_and(|held| held.order == Order::Run);
        self.state.group_of(container).filter(|_| runs).is_some_and(|group| {
            self.state.group_members(&group.name).any(|other| runs_on(other).is_some() && needs(other, container))
        })
    }

    /// Orders the stop of a running container. It waits for a place afterwards, if it should run.
    pub(super) fn order_stop(&mut self, mut container: Container, reason: Arc<str>) {
        let then = if container.desired == Desired::Running { AfterStop::Restart } else { AfterStop::Rest };
        let Placement::Assigned(held) = &mut container.placement else { return };
        held.order = Order::Stop { then };
        let (name, node) = (container.spec.name.clone(), held.node);
        self.events.push(Event::Planned(PlannedEvent::StopOrdered { container: container.id, name, node, reason }));
        self.put(container);
    }
}

/// Returns why two containers cannot be members of one group.
fn conflict(one: &ContainerSpec, other: &ContainerSpec) -> Option<RefusalText> {
    let both = format!("{} and {}", one.name, other.name);
    let keeps_apart = |own: &&AntiAffinity| {
        other.apart.iter().any(|theirs| theirs.group == own.group && (theirs.strictly || own.strictly))
    };
    if let Some(apart) = one.apart.iter().find(keeps_apart) {
        return Some(
            reworded!("{both} are in the strict anti-affinity group {}, so they cannot share a node", was "{both} are kept strictly apart by {}, so they cannot share a node", apart.group),
        );
    }
    if let Some(port) = one.ports.iter().find(|own| other.ports.iter().any(|theirs| theirs.from == own.from)) {
        return Some(format!("{both} both publish port {}, so they cannot share a node", port.from).into());
    }
    (one.on_quorum_loss != other.on_quorum_loss).then(|| {
        format!("{both} differ in on_quorum_loss; the one that waits for proof would hold up the other").into()
    })
}

/// Returns the chain of conditions that leads from `from` to `to`. `seen` holds the members that lead nowhere.
fn cycle<'a>(members: &[&'a ContainerSpec], from: &Name, to: &Name, seen: &mut Vec<&'a Name>) -> Option<String> {
    let member = members.iter().copied().find(|spec| spec.name == *from)?.group.as_ref()?;
    for next in member.after.names() {
        if next == to {
            return Some(to.to_string());
        }
        if !seen.contains(&next) {
            seen.push(next);
            if let Some(rest) = cycle(members, next, to, seen) {
                return Some(format!("{next} after {rest}"));
            }
        }
    }
    None
}
