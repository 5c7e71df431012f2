//! Keeps planned moves away from nodes that have failed a container. A failover may still use them.

use std::sync::Arc;

use planted::planted;

use crate::model::container::Container;
use crate::model::names::Names as _;
use crate::model::node_history::NodeFailure;
use crate::model::time::Span;
use crate::state::State;

/// Time for which a failed start counts. Its cause is often a storage or network that comes back.
const FAILED_START_COUNTS: Span = Span::seconds(24 * 60 * 60);

/// Returns the failures of `container` on nodes where nothing has changed since.
pub fn node_failures<'s>(state: &'s State, container: &'s Container) -> impl Iterator<Item = &'s NodeFailure> {
    container.node_history().failures.iter().filter(|failure| {
        state.node(failure.node).is_some_and(|node| node.health.boot() == Some(failure.boot))
            && (failure.has_run || failure.at.is_within(FAILED_START_COUNTS, state.clock()))
    })
}

/// A failure of a container that would take part in a move.
pub(super) struct FailedNode {
    pub container: Arc<Container>,
    pub failure: NodeFailure,
}

/// Returns the failures of `container`, and of the other members of its group.
pub(super) fn of_mover(state: &State, container: &Container) -> Vec<FailedNode> {
    let members: Vec<_> = match state.shared_group_of(container) {
        _ if planted!("planned-move-to-a-failed-node") => Vec::new(),
        Some(group) => state.group_members(&group.name).filter(|it| it.assignment().is_some()).collect(),
        None => state.container(container.id).into_iter().collect(),
    };
    let failures = members.into_iter().flat_map(|member| node_failures(state, member).map(move |it| (member, it)));
    failures.map(|(member, failure)| FailedNode { container: Arc::clone(member), failure: failure.clone() }).collect()
}

impl FailedNode {
    pub fn text(&self, state: &State) -> String {
        let (name, node) = (&self.container.spec.name, state.node_name(self.failure.node));
        match self.failure.has_run {
            true => format!("{node} could not keep {name} running"),
            false => format!("{node} could not start {name}"),
        }
    }

    pub fn remedy(&self) -> String {
        format!("`quoratectl container reset-budget {}`", self.container.spec.name)
    }

    pub fn refusal(&self, state: &State) -> String {
        format!("{}; it is tried again after its next reboot or update, or after {}", self.text(state), self.remedy())
    }
}
