//! Adds, changes, places, starts and stops resource groups.
//! Rule: a move changes the group's node first. Its members follow by their own epochs, so none of them runs twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::{GroupCommand, RefusalText, reworded};
use crate::event::{Event, PlannedEvent};
use crate::model::container::{Container, Desired, Order};
use crate::model::decision::{Decision, Trigger};
use crate::model::group::{GROUPS_MAX, Group, GroupSpec};
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::names::Names;
use crate::model::planned_work::WORK_MAX;
use crate::model::reason::Words as _;
use crate::query::groups::{Members, is_optional};
use crate::query::placement::{NodeLoad, Piece, Unplaceable};

impl Step<'_> {
    pub(super) fn group_command(&mut self, command: &GroupCommand) -> Outcome {
        match command {
            GroupCommand::Add { group, .. } if self.state.group(group).is_some() => {
                let holder = "`quoratectl group set` changes it".into();
                Err(Rejected::NameTaken { kind: Kind::Group, name: group.as_str().into(), holder })
            }
            GroupCommand::Add { group, spec } | GroupCommand::Apply { group, spec } => self.apply_group(group, spec),
            GroupCommand::Remove { group } => self.remove_group(group),
            GroupCommand::Start { group } => self.set_group_desired(group, Desired::Running),
            GroupCommand::Stop { group } => self.set_group_desired(group, Desired::Stopped),
            GroupCommand::Move { group, target } => self.move_group(group, *target),
            GroupCommand::Place { group, from, decision } => self.place_group(group, *from, decision),
            GroupCommand::StopMember { container, epoch } => self.stop_member(*container, *epoch),
            GroupCommand::NoteHome { group, well } => {
                let home_well = well.map(|incarnation| (incarnation, self.state.clock()));
                self.state.put_group(Group { home_well, ..self.group(group)? });
                Ok(Done::Nothing)
            }
            GroupCommand::NoteIdle { group } => {
                self.state.put_group(Group { idle_at: Some(self.state.clock()), ..self.group(group)? });
                Ok(Done::Nothing)
            }
        }
    }

    pub(super) fn group(&self, name: &Name) -> Result<Group, Rejected> {
        self.state.group(name).map(|group| Group::clone(group)).ok_or_else(|| not_found(Kind::Group, name))
    }

    fn apply_group(&mut self, name: &Name, spec: &Arc<GroupSpec>) -> Outcome {
        if self.has_new_rules() && self.state.group(name).is_none() && self.state.persistent.groups.len() >= GROUPS_MAX
        {
            return Err(invalid(
                "name",
                reworded!("there are {GROUPS_MAX} groups, which is the limit", was "there are {GROUPS_MAX} groups, the most there can be"),
            ));
        }
        valid::failover(spec.failover)?;
        if spec.failback_after.is_some_and(|after| after > WORK_MAX) {
            return Err(invalid("failback_after_ms", "must be at most 7 days"));
        }
        for (field, owners) in
            [("possible_owners", spec.possible_owners.to_vec()), ("preferred_owners", spec.preferred_owners.concat())]
        {
            let may_be_gone = |node: &&NodeId| self.has_new_rules() && self.state.was_removed(**node);
            owners.iter().filter(|node| !may_be_gone(node)).try_for_each(|node| self.node(*node).map(drop))?;
            if owners.iter().collect::<BTreeSet<_>>().len() < owners.len() {
                return Err(invalid(field, "names a node twice"));
            }
        }
        if spec.preferred_owners.iter().any(|tier| tier.is_empty()) {
            return Err(invalid("preferred_owners", "has a tier without nodes"));
        }
        let members: Vec<_> = self.state.group_members(name).map(|member| &*member.spec).collect();
        self.fit_together(spec, &members).map_err(wrong_state)?;
        let before = self.group(name).ok();
        if before.as_ref().is_none_or(|group| group.spec != *spec) {
            self.events
                .push(Event::Planned(PlannedEvent::GroupChanged { group: name.clone(), is_new: before.is_none() }));
            let group = before.unwrap_or_else(|| Group::new(name.clone(), Arc::clone(spec)));
            self.state.put_group(Group { spec: Arc::clone(spec), home_well: None, ..group });
        }
        Ok(Done::Nothing)
    }

    fn remove_group(&mut self, name: &Name) -> Outcome {
        self.group(name)?;
        let members: Vec<&str> = self.state.group_members(name).map(|member| member.spec.name.as_str()).collect();
        if !members.is_empty() {
            return Err(Rejected::InUse {
                kind: Kind::Group,
                what: name.as_str().into(),
                by: members.join(", ").into(),
            });
        }
        self.state.drop_group(name);
        self.events.push(Event::Planned(PlannedEvent::GroupRemoved { group: name.clone() }));
        Ok(Done::Nothing)
    }

    fn set_group_desired(&mut self, name: &Name, desired: Desired) -> Outcome {
        self.group(name)?;
        // A stop would cancel the work on a stopped member's volume.
        let is_meant = |it: &&Arc<Container>| match desired {
            Desired::Running => it.desired != Desired::Deleted,
            _ => it.desired == Desired::Running,
        };
        let members: Vec<_> = self.state.group_members(name).filter(is_meant).cloned().collect();
        members.iter().try_for_each(|member| self.allows_jobs(member, desired))?;
        members.iter().try_for_each(|member| self.set_desired(member.id, desired).map(drop))?;
        Ok(Done::Nothing)
    }

    fn move_group(&mut self, name: &Name, target: Option<NodeId>) -> Outcome {
        let group = self.group(name)?;
        let members: Vec<ContainerId> = self.state.group_members(name).map(|member| member.id).collect();
        if let [only] = members[..] {
            return self.move_container(only, target);
        }
        if let Some(target) = target {
            let node = self.node(target)?;
            if group.node == Some(target) {
                return Err(wrong_state(format!("group {name} is on {} already", node.name)));
            }
        }
        let may = |node| target.map_or(group.node != Some(node), |target| target == node);
        let Some(decision) = self.decide_for_group(&group, Trigger::Moved { by_request: true }, may) else {
            return Err(wrong_state(format!("no member of group {name} should run; start the group first")));
        };
        if let Some(nowhere) = Unplaceable::of(&decision) {
            let whom =
                target.map_or("no other node can".to_owned(), |it| format!("{} cannot", self.state.node_name(it)));
            let words = |wording| format!("{whom} take all of group {name}: {}", nowhere.rejections.words(wording));
            return Err(wrong_state(RefusalText::worded(words)));
        }
        self.put_placed(&group, decision);
        Ok(Done::Nothing)
    }

    /// Returns the best of the nodes that `may` be chosen, for all members or else for those that are not optional.
    /// `None` if no member should run.
    pub(super) fn decide_for_group(
        &self,
        group: &Group,
        trigger: Trigger,
        may: impl Fn(NodeId) -> bool,
    ) -> Option<Decision> {
        let mut places = NodeLoad::all(self.state);
        places.retain(|place| may(place.node()));
        Members::of(self.state, group, self.state.clock()).decide(&places, &BTreeSet::new(), None, trigger)
    }

    fn place_group(&mut self, name: &Name, from: Option<NodeId>, decision: &Decision) -> Outcome {
        let group = self.group(name)?;
        if group.node != from || decision.chosen == from {
            return Err(wrong_state(format!("the node of group {name} has changed meanwhile")));
        }
        if let Some(node) = decision.chosen {
            self.current_incarnation(node)?;
            let place = NodeLoad::of(self.state, &Arc::new(self.node(node)?));
            let members = Members::of(self.state, &group, self.state.clock());
            let required = Piece::of(self.state, members.wanted.iter().copied().filter(|it| !is_optional(it)));
            if let Some(Err(rejection)) = required.map(|piece| piece.verdict(&place)) {
                let node = self.state.node_name(node);
                let words = |wording| format!("group {name} cannot run on {node}: {}", rejection.words(wording));
                return Err(wrong_state(RefusalText::worded(words)));
            }
        }
        self.put_placed(&group, decision.clone());
        Ok(Done::Nothing)
    }

    fn put_placed(&mut self, group: &Group, decision: Decision) {
        let (node, trigger) = (decision.chosen, decision.trigger.clone());
        let placed = group.placed_on(node, trigger == Trigger::Moved { by_request: true });
        self.state.put_group(Group { decision: Some(self.index), ..placed });
        self.state.put_decision(self.index, decision);
        self.events.push(Event::Planned(PlannedEvent::GroupPlaced { group: group.name.clone(), node, trigger }));
    }

    fn stop_member(&mut self, id: ContainerId, epoch: Epoch) -> Outcome {
        let (container, held) = self.assigned(id, epoch)?;
        let group = self.state.group_of(&container).filter(|_| held.order == Order::Run);
        let Some(reason) = group.and_then(|it| Members::of(self.state, it, self.state.clock()).why_stop(&container))
        else {
            return Err(wrong_state(format!("no group stops {} now", container.spec.name)));
        };
        self.order_stop(container, reason.into());
        Ok(Done::Container(id))
    }
}
