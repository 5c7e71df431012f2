//! Finds containers that failed to start on every possible node for the same reason. The cause is then the container,
//! not a node, and waiting does not help. The planner still tries again, ever more rarely; clients end their waiting.

use super::Rejection;
use crate::model::container::{Container, Placement, StartFailure, Unplaced};
use crate::model::ids::NodeId;
use crate::model::reason::StoredReason;
use crate::state::State;

/// A start that failed in the same way on every node that may run the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonFailure {
    /// The reason that the last node gave.
    pub reason: StoredReason,
    /// In the order of their failures.
    pub nodes: Vec<NodeId>,
}

/// Returns why no node can start `container`. `None` while a node is left to try, or where the reasons differ.
pub fn common_failure(state: &State, container: &Container) -> Option<CommonFailure> {
    let Placement::Unplaced { since, reason: Unplaced::StartFailed { .. } } = &container.placement else { return None };
    // The planner records that no node is left after the last one has failed.
    let recorded = container.decision.filter(|recorded| recorded > since)?;
    let decision = state.decision(recorded).filter(|decision| decision.chosen.is_none())?;
    let failed = |rejection: &Rejection| matches!(rejection, Rejection::StartFailedHere { .. });
    // A node that is refused for another reason may be able to start it once that reason has passed.
    let is_left = |rejection: &Rejection| {
        !failed(rejection) && !matches!(rejection, Rejection::NotPossibleOwner | Rejection::WrongArchitecture { .. })
    };
    if decision.rejections.iter().any(|count| is_left(&count.reason)) {
        return None;
    }
    let last = container.start_failures.last()?;
    let alike = |failure: &StartFailure| without_digits(&failure.reason) == without_digits(&last.reason);
    (decision.rejections.iter().any(|count| failed(&count.reason)) && container.start_failures.iter().all(alike)).then(
        || CommonFailure {
            reason: last.reason.clone(),
            nodes: container.start_failures.iter().map(|failure| failure.node).collect(),
        },
    )
}

/// Returns a reason without its digits, because epochs, process ids and addresses differ between attempts.
fn without_digits(reason: &StoredReason) -> String {
    reason.to_string().replace(|letter: char| letter.is_ascii_digit(), "")
}
