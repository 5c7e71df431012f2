//! Decides which nodes may take a container, and which is best. The planner and `apply` use the same rules. There are
//! no options and no weights: the order of the fields of `Score` is the policy.

mod score;
mod rules;
mod ranking;
mod common_failure;
mod remedy;
mod explanations;
mod groups;
mod standby;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::container::Container;
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::NodeId;
use crate::model::node::Node;
use crate::model::rejection::Rejection;
use crate::model::score::Score;
use crate::state::State;

pub use common_failure::{CommonFailure, common_failure};
pub use explanations::after_return;
pub use groups::{Piece, feasible_with_group};
pub use ranking::{NodeLoad, Ranking, Unplaceable};
pub(crate) use rules::agent::agent_level;
pub use standby::{NoStandby, without_standby};

/// Whether `container` may be given to `node` now. Room that it has reserved there counts as free. Errs with the first
/// rule that refuses.
pub fn feasible(state: &State, container: &Container, node: NodeId) -> Result<(), Rejection> {
    let node = state.node(node).ok_or(Rejection::NotUp)?;
    rules::PlacementRequest::of(state, container).at(node, state.used(node.id)).judge()
}

/// Whether missing templates are the only reason why `node` cannot take `container`.
pub fn lacks_templates_only(state: &State, container: &Container, node: &Node) -> bool {
    rules::PlacementRequest::of(state, container).at(node, state.used(node.id)).lacks_templates_only()
}

/// Returns the best node that could take `container` if copies of its mirrors were brought there.
pub fn best_with_copies(state: &State, container: &Container, suspects: &BTreeSet<NodeId>) -> Option<NodeId> {
    let mut request = rules::PlacementRequest::with_its_group(state, container);
    request.awaits_copies = true;
    let cases =
        state.nodes().filter(|node| !suspects.contains(&node.id)).map(|node| request.at(node, state.used(node.id)));
    cases.filter(|case| case.judge().is_ok()).map(|case| Score::of(&case)).min().map(|score| score.node)
}

/// Returns how well `node` would suit `container` after the loss of its own; `None` if it could not take it.
pub fn as_partner(state: &State, container: &Container, node: &Node) -> Option<Score> {
    let mut request = rules::PlacementRequest::with_its_group(state, container);
    request.awaits_copies = true;
    let case = request.at(node, state.used(node.id));
    (case.judge().is_ok() || case.lacks_templates_only()).then(|| Score::of(&case))
}

/// Returns how well `node` suits `container`, whether or not it may take it.
pub fn score_at(state: &State, container: &Container, node: &Node) -> Score {
    Score::of(&rules::PlacementRequest::with_its_group(state, container).at(node, state.used(node.id)))
}

/// Returns the nodes that may take `container`, best first, without `exclude` and the suspects. Equal scores are
/// ordered by node id, so that all members agree.
pub fn candidates(
    state: &State,
    container: &Container,
    exclude: Option<NodeId>,
    suspects: &BTreeSet<NodeId>,
) -> Vec<(NodeId, Score)> {
    let loads = loads_without(state, exclude);
    let mut scores: Vec<Score> = Ranking::of(state, container, &loads, suspects).scores().cloned().collect();
    scores.sort();
    scores.into_iter().map(|score| (score.node, score)).collect()
}

/// Returns the choice for `container` and the reasons. `chosen` is `None` if no node may take it.
pub fn decide(
    state: &State,
    container: &Container,
    trigger: Trigger,
    exclude: Option<NodeId>,
    suspects: &BTreeSet<NodeId>,
) -> Decision {
    let loads = loads_without(state, exclude);
    Ranking::of(state, container, &loads, suspects).decision(container.id, trigger, &loads, state.revision())
}

fn loads_without(state: &State, exclude: Option<NodeId>) -> Vec<NodeLoad> {
    let mut loads = NodeLoad::all(state);
    loads.retain(|load| Some(load.node()) != exclude);
    loads
}

/// Returns the decision to place `container` on the node that was asked for.
pub fn decide_for(
    state: &State,
    container: &Container,
    trigger: Trigger,
    target: NodeId,
) -> Result<Decision, Rejection> {
    let node = state.node(target).ok_or(Rejection::NotUp)?;
    let request = rules::PlacementRequest::of(state, container);
    let case = request.at(node, state.used(node.id));
    case.judge()?;
    let score = Score::of(&case);
    Ok(Decision {
        container: container.id,
        trigger,
        chosen: Some(target),
        candidates: Arc::new([(target, score)]),
        feasible: 1,
        rejections: Arc::new([]),
        based_on: state.revision(),
    })
}
