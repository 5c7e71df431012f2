//! Continues handovers whose target is ready, and returns those whose target is lost.

use super::Draft;
use crate::command::Command;
use crate::level::BUDGETS;
use crate::model::container::{Assignment, Container, Order};
use crate::model::decision::Trigger;
use crate::model::names::Names;
use crate::model::reason::Reason;
use crate::query::losses::lacks;
use crate::query::placement;
use crate::state::State;

pub(super) fn carry_on(draft: &mut Draft) {
    let under_way: Vec<_> = draft.scratch.handovers().cloned().collect();
    for container in under_way {
        if draft.is_full() {
            return;
        }
        let Some(Assignment { epoch, order: Order::Prepare { target, ready, .. }, .. }) = container.assignment() else {
            continue;
        };
        let (id, epoch, target) = (container.id, *epoch, *target);
        if let Some(reason) = lost_target(&draft.scratch, &container).or_else(|| ended_loss(&draft.scratch, &container))
        {
            draft.propose(
                Command::AbortHandover { container: id, epoch, reason: draft.scratch.storable(&reason) },
                Some(target),
            );
        } else if *ready
            && !draft.observed.suspects.contains(&target)
            && crate::query::volumes::awaited_copies(&draft.scratch, &container, target).next().is_none()
        {
            let source =
                container.assignment().map(|held| held.node).filter(|from| lacks(&draft.scratch, &container, *from));
            draft.propose(Command::BeginHandoff { container: id, epoch }, None);
            if let Some(node) = source.filter(|_| draft.observed.reads(BUDGETS)) {
                draft.propose(Command::Excuse { container: id, node }, None);
            }
        }
    }
}

/// Returns why the target of a prepared handover can no longer take the container.
fn lost_target(state: &State, container: &Container) -> Option<Reason> {
    let Order::Prepare { target, target_incarnation, .. } = container.assignment()?.order else { return None };
    let called = || state.node_name(target);
    if state.node(target).and_then(|node| node.up()) != Some(target_incarnation) {
        return Some(Reason::TargetNotUp { node: called(), incarnation: target_incarnation });
    }
    placement::feasible(state, container, target)
        .err()
        .map(|rejection| Reason::TargetRejected { node: called(), rejection })
}

/// Returns why a container need not leave any more, if it was to leave because its node had lost a storage.
fn ended_loss(state: &State, container: &Container) -> Option<Reason> {
    let Trigger::StorageLost { from, storage } = &state.decision(container.decision?)?.trigger else { return None };
    (!lacks(state, container, *from))
        .then(|| Reason::StorageIsBack { node: state.node_name(*from), storage: storage.clone() })
}
