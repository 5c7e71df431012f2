//! Moves that nobody has asked for by name, to a node that the caller chooses. A mover is a running container, or a group
//! whose members move together.

use std::sync::Arc;

use super::{Draft, failed_nodes, groups, siblings};
use crate::command::{Command, GroupCommand};
use crate::model::container::{AfterStop, Container, Desired, Order, Placement, Unplaced};
use crate::model::decision::{Decision, Trigger};
use crate::model::group::Group;
use crate::model::ids::{NodeId, Revision};
use crate::model::live::Moves;
use crate::model::resources::Resources;
use crate::query::moves::Method;
use crate::query::placement::{self, Unplaceable};
use crate::query::readiness::{Readiness, readiness};
use crate::state::{Claim, State};

#[derive(Clone)]
pub(super) struct Mover {
    /// At least one.
    pub members: Vec<Arc<Container>>,
    pub group: Option<Arc<Group>>,
    pub from: NodeId,
}

impl Mover {
    /// Returns the mover of `container`, if all of that simply runs on a node that is up.
    pub fn of(state: &State, container: &Arc<Container>) -> Option<Mover> {
        let from = container.assignment()?.node;
        let group = state.shared_group_of(container).cloned();
        let members: Vec<_> = match &group {
            Some(group) => state.group_members(&group.name).filter(|it| it.assignment().is_some()).cloned().collect(),
            None => vec![Arc::clone(container)],
        };
        let up = state.node(from)?.up();
        let rests = |it: &Arc<Container>| {
            let is_there = |held: &crate::Assignment| held.node == from && Some(held.incarnation) == up;
            it.desired == Desired::Running
                && it.assignment().is_some_and(|held| held.order == Order::Run && is_there(held))
        };
        let stays = group.as_ref().is_none_or(|group| group.node == Some(from));
        (stays && members.iter().all(rests)).then_some(Mover { members, group, from })
    }

    /// Returns the movers on `node`, each once.
    pub fn all_on(state: &State, node: NodeId) -> impl Iterator<Item = Mover> {
        let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner);
        owned.filter_map(|(it, _)| Mover::of(state, it).filter(|mover| mover.first().id == it.id))
    }

    pub fn first(&self) -> &Arc<Container> {
        &self.members[0]
    }

    pub fn name(&self) -> String {
        self.group.as_ref().map_or_else(|| self.first().spec.name.to_string(), |group| format!("group {}", group.name))
    }

    pub fn resources(&self) -> Resources {
        self.members.iter().fold(Resources::default(), |sum, it| sum.plus(it.spec.resources))
    }

    /// Returns the decision that placed it last, or tried to, with its revision.
    pub fn last_decision<'s>(&self, state: &'s State) -> Option<(Revision, &'s Trigger)> {
        let revision = self.group.as_ref().map_or(self.first().decision, |group| group.decision)?;
        Some((revision, &state.decision(revision)?.trigger))
    }

    /// Whether an operator has moved it to its node. Of a move below feature level 16 only the decision tells.
    pub fn is_where_requested(&self, state: &State) -> bool {
        self.members.iter().any(|it| it.node_history().requested == Some(self.from))
            || self.last_decision(state).is_some_and(|(_, trigger)| *trigger == Trigger::Moved { by_request: true })
    }

    /// Returns the decision to move it to `target`, or why it may not go there.
    pub fn decide(&self, draft: &Draft, target: NodeId, trigger: Trigger, live_only: bool) -> Result<Decision, String> {
        let state = &draft.scratch;
        if draft.observed.suspects.contains(&target) || draft.observed.suspects.contains(&self.from) {
            return Err("a node is silent".to_owned());
        }
        if let Some(failed) = failed_nodes::of_mover(state, self.first()).iter().find(|it| it.failure.node == target) {
            return Err(failed.refusal(state));
        }
        let decision = match &self.group {
            Some(group) => {
                groups::decide(draft, group, trigger, |node| node == target).ok_or("no member should run")?
            }
            None => placement::decide_for(state, self.first(), trigger, target).map_err(|why| why.to_string())?,
        };
        if let Some(nowhere) = Unplaceable::of(&decision) {
            return Err(nowhere.summary());
        }
        for member in &self.members {
            let (name, moves) = (&member.spec.name, member.spec.moves);
            match groups::method(state, member, target) {
                _ if moves == Moves::Never => return Err(format!("{name} is defined to move only on request")),
                Method::Live { .. } => {}
                method if live_only || moves == Moves::LiveOnly => return Err(format!("{name} would move {method}")),
                method if member.is_on_hold() => {
                    return Err(format!("{name} is on hold, and would move {method}"));
                }
                Method::Restart { .. } => {}
            }
        }
        siblings::last_ready(draft, self.first(), target).map_or(Ok(decision), Err)
    }

    pub fn command(&self, target: NodeId, decision: Decision) -> Command {
        let (first, decision) = (self.first(), Box::new(decision));
        match &self.group {
            Some(group) => {
                Command::Group(GroupCommand::Place { group: group.name.clone(), from: group.node, decision })
            }
            None => Command::BeginHandover { container: first.id, epoch: first.epoch, target, decision },
        }
    }

    /// Begins the move, unless it has to wait for a sibling. Returns whether it has begun.
    pub fn send(&self, draft: &mut Draft, target: NodeId, decision: Decision) -> bool {
        let planned = draft.commands.len();
        match &self.group {
            _ if siblings::wait(draft, self.first()).is_some() => {}
            Some(group) => groups::send(draft, &group.name, decision),
            None => draft.propose(self.command(target, decision), Some(target)),
        }
        draft.commands.len() > planned
    }
}

/// Whether `container` or a member of its group is between two nodes, or has yet to run and be probed on the new one.
pub(super) fn is_on_its_way(draft: &Draft, container: &Container) -> bool {
    let state = &draft.scratch;
    let group = state.shared_group_of(container);
    let moves = |it: &Container| match &it.placement {
        Placement::Assigned(held) if held.order == Order::Run => {
            group.is_some_and(|group| group.node != Some(held.node))
                || !siblings::is_rehearsal(draft)
                    && (!siblings::has_started(state, it) || readiness(state, it) == Readiness::Unknown)
        }
        Placement::Assigned(held) => held.is_handover() || held.order == Order::Stop { then: AfterStop::Restart },
        Placement::Unplaced { reason, .. } => matches!(reason, Unplaced::Moving { .. }) && it.wants_place(),
    };
    moves(container) || group.is_some_and(|group| state.group_members(&group.name).any(|it| moves(it)))
}
