//! Answers questions about resource groups: who belongs to one, who should run, who may start, and who must stop.
//! `apply`, the planner and the API all ask here.

use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use crate::level::RULES;
use crate::model::container::{Container, Desired, Order, Placement, Unplaced};
use crate::model::decision::{Decision, Trigger};
use crate::model::group::Group;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::names::Names;
use crate::model::start_condition::After;
use crate::model::time::WallTime;
use crate::query::placement::{self, NodeLoad, Piece};
use crate::query::readiness::is_ready;
use crate::state::State;

impl State {
    /// By name, ascending.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.persistent.groups.values()
    }

    pub fn group(&self, name: &Name) -> Option<&Arc<Group>> {
        self.persistent.groups.get(name)
    }

    /// Returns the members of a group, by id.
    pub fn group_members(&self, name: &Name) -> impl Iterator<Item = &Arc<Container>> + use<'_> {
        let all = (name.clone(), ContainerId(0))..=(name.clone(), ContainerId(u64::MAX));
        self.derived.group_members.range(all).filter_map(|(_, id)| self.container(*id))
    }

    /// Returns the group of `container`. Work on its volume is no concern of the group.
    pub fn group_of(&self, container: &Container) -> Option<&Arc<Group>> {
        self.group(&container.spec.group.as_ref().filter(|_| container.job.is_none())?.group)
    }

    /// Returns the group of `container` if it has further members. The only member of a group moves by itself.
    pub fn shared_group_of(&self, container: &Container) -> Option<&Arc<Group>> {
        self.group_of(container).filter(|group| self.group_members(&group.name).any(|it| it.id != container.id))
    }
}

/// The members of one group at one time.
pub struct Members<'a> {
    state: &'a State,
    pub group: &'a Group,
    pub all: Vec<&'a Arc<Container>>,
    /// The members that should run: none is stopped or held, or needs a member that is.
    pub wanted: Vec<&'a Arc<Container>>,
}

impl<'a> Members<'a> {
    pub fn of(state: &'a State, group: &'a Group, now: WallTime) -> Members<'a> {
        let all: Vec<_> = state.group_members(&group.name).collect();
        let mut wanted: Vec<_> = all.iter().copied().filter(|it| should_run(it, now)).collect();
        if state.has_level(RULES) && wanted.iter().any(|it| !it.stays_with_its_node()) {
            wanted.retain(|it| !is_left_behind(it, &all, now));
        }
        // A name that is no member keeps others from starting, but stops nobody: a manifest may be half applied.
        let has = |members: &[&Arc<Container>], name: &Name| members.iter().any(|it| it.spec.name == *name);
        while let Some(place) = wanted
            .iter()
            .position(|it| after(it).is_some_and(|after| !after.holds(&|name| has(&wanted, name) || !has(&all, name))))
        {
            wanted.remove(place);
        }
        Members { state, group, all, wanted }
    }

    pub fn is_wanted(&self, member: &Container) -> bool {
        self.wanted.iter().any(|it| it.id == member.id)
    }

    /// Returns the members that a node other than the group's may still run.
    pub fn elsewhere(&self) -> impl Iterator<Item = &'a Arc<Container>> {
        let is_elsewhere = |it: &&Arc<Container>| runs_on(it).is_some_and(|node| Some(node) != self.group.node);
        self.all.iter().copied().filter(is_elsewhere).filter(|_| self.all.len() > 1)
    }

    /// Returns the best of `places` for all wanted members, or else for those that are not optional. `None` if no member
    /// is wanted.
    pub fn decide(
        &self,
        places: &[NodeLoad],
        suspects: &BTreeSet<NodeId>,
        shunned: Option<NodeId>,
        trigger: Trigger,
    ) -> Option<Decision> {
        let all =
            Piece::of(self.state, self.wanted.iter().copied())?.decide(places, suspects, shunned, trigger.clone());
        if all.chosen.is_some() || !self.wanted.iter().any(|it| is_optional(it)) {
            return Some(all);
        }
        let required = Piece::of(self.state, self.wanted.iter().copied().filter(|it| !is_optional(it)));
        Some(required.map_or(all, |piece| piece.decide(places, suspects, shunned, trigger)))
    }

    /// Returns the members that `member` still needs before it starts; `None` if they are ready.
    pub fn awaited_by(&self, member: &Container) -> Option<After> {
        let is_there = |name: &Name| self.wanted.iter().any(|it| it.spec.name == *name && is_ready(self.state, it));
        let after = after(member)?;
        if planted!("group-or-read-as-and") {
            return After::All(after.names().into_iter().cloned().map(After::Member).collect()).missing(&is_there);
        }
        after.missing(&is_there)
    }

    /// Returns why `member`, which has a node, must stop there.
    pub fn why_stop(&self, member: &Container) -> Option<String> {
        let name = &self.group.name;
        if member.desired != Desired::Running {
            return Some("no running member needs it any more".to_owned());
        }
        if self.elsewhere().any(|it| it.id == member.id) {
            return Some(match self.group.node {
                Some(node) => format!("group {name} moves to {}", self.state.node_name(node)),
                None => format!("group {name} must leave its node"),
            });
        }
        let is_wanted = |name: &Name| self.wanted.iter().any(|it| it.spec.name == *name);
        let missing = after(member).filter(|_| !self.is_wanted(member))?.missing(&is_wanted)?;
        Some(format!("it needs {missing}, which is stopped or held"))
    }

    /// Returns the members to stop now: those that must, unless another that must stop needs them and has not ended.
    pub fn next_to_stop(&self) -> Vec<&'a Arc<Container>> {
        let leaves = |it: &&Arc<Container>| runs_on(it).is_some() && self.why_stop(it).is_some();
        let leaving: Vec<_> = self.all.iter().copied().filter(leaves).collect();
        let is_next = |it: &&Arc<Container>| {
            it.assignment().is_some_and(|held| held.order == Order::Run)
                && !leaving.iter().any(|other| needs(other, it))
        };
        leaving.iter().copied().filter(is_next).collect()
    }
}

fn after(member: &Container) -> Option<&After> {
    member.spec.group.as_ref().map(|it| &it.after)
}

/// Whether the condition of `member` names `other`.
pub fn needs(member: &Container, other: &Container) -> bool {
    after(member).is_some_and(|after| after.names().contains(&&other.spec.name))
}

pub fn is_optional(member: &Container) -> bool {
    member.spec.group.as_ref().is_some_and(|it| it.optional)
}

/// Returns the node that may run `member`. A node that only works on its volume does not.
pub fn runs_on(member: &Container) -> Option<NodeId> {
    member.assignment().filter(|held| held.order != Order::Job).map(|held| held.node)
}

/// Whether `member` may run only on the node that it has waited for in vain. The others of `all` fail over without it.
fn is_left_behind(member: &Container, all: &[&Arc<Container>], now: WallTime) -> bool {
    let is_given_up = |(node, until)| until <= now && all.iter().all(|it| runs_on(it) != Some(node));
    member.stays_with_its_node() && member.awaited_node().is_some_and(is_given_up)
}

fn should_run(member: &Container, now: WallTime) -> bool {
    match &member.placement {
        _ if member.desired != Desired::Running => false,
        Placement::Assigned(_) => true,
        Placement::Unplaced { reason: Unplaced::Held { .. }, .. } => member.wants_place() && member.is_due(now),
        Placement::Unplaced { .. } => member.wants_place(),
    }
}

/// Whether one of the nodes that `may` be chosen can take `container`, together with its group.
pub(crate) fn has_node(state: &State, container: &Container, may: impl Fn(NodeId) -> bool) -> bool {
    let Some(group) = state.shared_group_of(container) else {
        return state.nodes().any(|node| may(node.id) && placement::feasible(state, container, node.id).is_ok());
    };
    let mut loads = NodeLoad::all(state);
    loads.retain(|load| may(load.node()));
    let decision = Members::of(state, group, state.clock()).decide(&loads, &BTreeSet::new(), None, Trigger::Retry);
    decision.is_some_and(|decision| decision.chosen.is_some())
}
