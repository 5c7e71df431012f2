//! Judges the members of a group as one piece: a node must pass the rules for each of them, and have room for all.

use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use super::rules::{Case, PlacementRequest};
use super::{NodeLoad, Ranking, Rejection, Score};
use crate::level::RULES;
use crate::model::container::Container;
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::NodeId;
use crate::model::node::{Intent, Node};
use crate::model::resources::Resources;
use crate::query::groups::runs_on;
use crate::state::State;

/// Whether `node` passes the rules for `container`, if its group came along.
pub fn feasible_with_group(state: &State, container: &Container, node: NodeId) -> bool {
    let request = PlacementRequest::with_its_group(state, container);
    state.node(node).is_some_and(|node| request.at(node, state.used(node.id)).judge().is_ok())
}

/// Members that need a node together.
pub struct Piece<'a> {
    state: &'a State,
    /// Never empty.
    requests: Vec<PlacementRequest<'a>>,
}

impl<'a> Piece<'a> {
    /// Returns `None` without members.
    pub fn of(state: &'a State, members: impl IntoIterator<Item = &'a Arc<Container>>) -> Option<Piece<'a>> {
        let requests: Vec<_> =
            members.into_iter().map(|member| PlacementRequest::with_its_group(state, member)).collect();
        (!requests.is_empty()).then_some(Piece { state, requests })
    }

    /// Returns how well the node suits all members. Members that are there already are not judged again.
    pub fn verdict(&self, load: &NodeLoad) -> Result<Score, Rejection> {
        let node = &*load.node;
        let coming = || self.requests.iter().filter(|request| runs_on(request.container) != Some(node.id));
        let used = coming().fold(load.used, |used, request| used.plus(request.container.spec.resources));
        let case = |request| case(request, load, used);
        coming().try_for_each(|request| case(request).judge())?;
        let mut score = Score { astray: false, flapping: load.flaps, ..Score::of(&case(&self.requests[0])) };
        for other in self.requests[1..].iter().filter(|_| self.state.has_level(RULES)).map(|it| Score::of(&case(it))) {
            score.copies_lacking += other.copies_lacking;
            score.same_node += other.same_node;
            score.same_domain += other.same_domain;
            // The preferred owners of the group replace those of its members, and count once.
            if self.requests[0].group.is_none_or(|group| group.spec.preferred_owners.is_empty()) {
                score.preferred_tier += other.preferred_tier;
            }
        }
        Ok(score)
    }

    /// Returns the choice among `loads`, in the name of the first member. `shunned` is chosen only if no other fits.
    pub fn decide(
        &self,
        loads: &[NodeLoad],
        suspects: &BTreeSet<NodeId>,
        shunned: Option<NodeId>,
        trigger: Trigger,
    ) -> Decision {
        let verdict = |load: &NodeLoad| match self.verdict(load)? {
            _ if self.has_left(&load.node) && !planted!("group-returns-to-its-drain") => Err(Rejection::NotSchedulable),
            _ if suspects.contains(&load.node()) => Err(Rejection::Suspect),
            score => Ok(Score { astray: shunned == Some(load.node()), ..score }),
        };
        let ranking = Ranking { verdicts: loads.iter().map(verdict).collect() };
        ranking.decision(self.requests[0].container.id, trigger, loads, self.state.revision())
    }

    /// Whether a drain has sent the group away from `node`. Members that still stop there must not draw it back.
    fn has_left(&self, node: &Node) -> bool {
        let group = self.state.group_of(self.requests[0].container).filter(|_| self.state.has_level(RULES));
        matches!(node.intent, Intent::Draining { .. }) && group.is_some_and(|group| group.node != Some(node.id))
    }
}

/// `used` is what the node would have reserved with all members on it.
fn case<'a>(request: &'a PlacementRequest<'a>, load: &'a NodeLoad, used: Resources) -> Case<'a> {
    let container = request.container;
    Case { request, container, node: &load.node, used_by_others: used.minus(container.spec.resources) }
}
