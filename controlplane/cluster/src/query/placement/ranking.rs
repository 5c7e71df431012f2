//! The verdict on every node for one container. If one node changes, only its verdict is computed again. Verdicts are
//! kept in a flat list, because a pass over them costs less than keeping them sorted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::rules::PlacementRequest;
use super::{Rejection, Score};
use crate::model::container::Container;
use crate::model::decision::{Decision, RejectionCount, Trigger};
use crate::model::ids::{ContainerId, NodeId, Revision};
use crate::model::node::Node;
use crate::model::reason::{Wording, Words as _};
use crate::model::resources::Resources;
use crate::state::State;

/// Number of candidates named in a decision.
const CANDIDATES: usize = 3;
/// Number of nodes named for each rule that refused.
const EXAMPLES: usize = 3;

/// A node and the resources reserved on it: everything about nodes that changes while a plan is made.
#[derive(Clone, Debug)]
pub struct NodeLoad {
    pub(super) node: Arc<Node>,
    pub(super) used: Resources,
    /// Whether the leader has seen it fall silent again and again.
    pub flaps: bool,
    /// Room that the planner keeps for members of groups that have yet to start there; part of `used`.
    pub kept: Resources,
}

impl NodeLoad {
    /// Returns one for each node, by id.
    pub fn all(state: &State) -> Vec<NodeLoad> {
        state.nodes().map(|node| NodeLoad::of(state, node)).collect()
    }

    pub fn of(state: &State, node: &Arc<Node>) -> NodeLoad {
        NodeLoad { node: Arc::clone(node), used: state.used(node.id), flaps: false, kept: Resources::default() }
    }

    pub fn node(&self) -> NodeId {
        self.node.id
    }

    /// Updates the reserved resources.
    pub fn refresh(&mut self, state: &State) {
        self.used = state.used(self.node.id).plus(self.kept);
    }
}

/// Valid for every container of the same shape: same needs, same owners, same history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranking {
    /// In the order of the nodes.
    pub(super) verdicts: Vec<Result<Score, Rejection>>,
}

impl Ranking {
    pub fn of(state: &State, container: &Container, loads: &[NodeLoad], suspects: &BTreeSet<NodeId>) -> Ranking {
        let request = PlacementRequest::of(state, container);
        Ranking { verdicts: loads.iter().map(|load| verdict(&request, load, suspects)).collect() }
    }

    /// Computes the verdicts of the nodes at `places` again.
    pub fn refresh(
        &mut self,
        state: &State,
        container: &Container,
        loads: &[NodeLoad],
        places: &[usize],
        suspects: &BTreeSet<NodeId>,
    ) {
        let request = PlacementRequest::of(state, container);
        for place in places {
            self.verdicts[*place] = verdict(&request, &loads[*place], suspects);
        }
    }

    /// Returns the scores of the nodes that may take it, in the order of the nodes.
    pub fn scores(&self) -> impl Iterator<Item = &Score> {
        self.verdicts.iter().filter_map(|verdict| verdict.as_ref().ok())
    }

    pub fn decision(
        &self,
        container: ContainerId,
        trigger: Trigger,
        loads: &[NodeLoad],
        based_on: Revision,
    ) -> Decision {
        let mut best = Smallest::<&Score>::new(CANDIDATES);
        let mut rejected = BTreeMap::<&'static str, Smallest<(&Rejection, NodeId)>>::new();
        for (verdict, load) in self.verdicts.iter().zip(loads) {
            match verdict {
                Ok(score) => best.see(score),
                Err(rejection) => {
                    let nearest = rejected.entry(rejection.code()).or_insert_with(|| Smallest::new(EXAMPLES));
                    nearest.see((rejection, load.node()));
                }
            }
        }
        Decision {
            container,
            trigger,
            chosen: best.kept.first().map(|score| score.node),
            candidates: best.kept.iter().map(|score| (score.node, Score::clone(score))).collect(),
            feasible: best.seen,
            rejections: rejected.into_values().map(count).collect(),
            based_on,
        }
    }
}

fn verdict(request: &PlacementRequest, load: &NodeLoad, suspects: &BTreeSet<NodeId>) -> Result<Score, Rejection> {
    let case = request.at(&load.node, load.used);
    case.judge()?;
    match suspects.contains(&load.node()) {
        true => Err(Rejection::Suspect),
        false => Ok(Score { flapping: load.flaps, ..Score::of(&case) }),
    }
}

/// The nodes that came closest to fitting represent all that one rule refused.
fn count(nearest: Smallest<(&Rejection, NodeId)>) -> RejectionCount {
    RejectionCount {
        reason: nearest.kept[0].0.clone(),
        nodes: nearest.seen,
        examples: nearest.kept.iter().map(|(_, node)| *node).collect(),
    }
}

/// The smallest few of many values, in order, and how many there were.
struct Smallest<T> {
    kept: Vec<T>,
    most: usize,
    seen: u32,
}

impl<T: Ord> Smallest<T> {
    fn new(most: usize) -> Smallest<T> {
        Smallest { kept: Vec::with_capacity(most + 1), most, seen: 0 }
    }

    fn see(&mut self, item: T) {
        self.seen += 1;
        if self.kept.len() == self.most && self.kept.last().is_some_and(|largest| *largest <= item) {
            return;
        }
        let place = self.kept.partition_point(|smaller| *smaller <= item);
        self.kept.insert(place, item);
        self.kept.truncate(self.most);
    }
}

/// The reasons why no node may take a container. Prints as a table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Unplaceable {
    pub container: ContainerId,
    pub rejections: Arc<[RejectionCount]>,
}

impl Unplaceable {
    /// Returns the reasons of `decision`, if it chose no node.
    pub fn of(decision: &Decision) -> Option<Unplaceable> {
        let nowhere = decision.chosen.is_none();
        nowhere.then(|| Unplaceable { container: decision.container, rejections: Arc::clone(&decision.rejections) })
    }

    /// Returns one line: each reason with its count.
    pub fn summary(&self) -> String {
        self.rejections.words(Wording::Current)
    }
}

impl fmt::Display for Unplaceable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no node may take {}", self.container)?;
        for RejectionCount { reason, nodes, examples } in self.rejections.iter() {
            let named: Vec<String> = examples.iter().map(NodeId::to_string).collect();
            let more = if *nodes as usize > examples.len() { " …" } else { "" };
            write!(f, "\n{nodes:>6}  {:<19} {reason} ({}{more})", reason.code(), named.join(" "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_smallest_are_those_that_sorting_would_give() {
        let items = [5, 1, 4, 1, 9, 2, 6, 5, 3, 5];
        let mut smallest = Smallest::new(3);
        items.into_iter().for_each(|item| smallest.see(item));
        assert_eq!((smallest.kept, smallest.seen), (vec![1, 1, 2], 10));
    }
}
