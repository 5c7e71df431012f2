//! Rebalances: takes one move at a time, for a pass that an operator has begun, or by itself within the budget.
//! `choice` finds the move. See docs/guides/placement.md.

mod choice;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::choice::{Choice, Rules};
use super::movers::{Mover, is_on_its_way};
use super::{Blocker, Draft, Observed};
use crate::command::Command;
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node, Role};
use crate::model::reason::Reason;
use crate::model::rebalancing::{Pass, RebalanceCommand, RebalanceMove};
use crate::model::rejection::Rejection;
use crate::model::time::Span;
use crate::query::placement;
use crate::query::readiness::{Readiness, readiness};
use crate::state::{Claim, State};

/// Time after which a pass gives up waiting for a move. Longer than every budget of a handover.
const MOVE_MAX: Span = Span::seconds(2 * 60 * 60);
/// Maximum number of alarms. One command repairs all.
const ALARMS_MAX: usize = 20;

pub(super) fn take_step(draft: &mut Draft) {
    let rebalancing = draft.scratch.rebalancing().clone();
    match rebalancing.pass {
        Some(pass) => {
            if let Some(outcome) = step_of_pass(draft, pass, rebalancing.last_move.filter(|_| pass.moves > 0)) {
                let outcome = draft.scratch.storable(&match pass.moves {
                    1 => Reason::AfterOneMove { cause: outcome.into() },
                    moves => Reason::AfterMoves { moves, cause: outcome.into() },
                });
                draft.propose(Command::Rebalance(RebalanceCommand::End { outcome }), None);
            }
        }
        None if is_due(draft, rebalancing.last_move) => {
            choice::best(draft, Rules::AUTOMATIC).into_iter().for_each(|choice| send(draft, choice));
        }
        None => {}
    }
}

/// Returns how the pass ends, if it does.
fn step_of_pass(draft: &mut Draft, pass: Pass, last: Option<RebalanceMove>) -> Option<Reason> {
    let state = &draft.scratch;
    if let Some((last, moved)) = last.and_then(|last| Some((last, state.container(last.container)?))) {
        let (container, node) = (moved.spec.name.clone(), state.node_name(last.to));
        if is_on_its_way(draft, moved) {
            return (!last.begun.is_within(MOVE_MAX, draft.now)).then_some(Reason::MoveIsStuck { container, node });
        }
        if moved.assignment().is_none_or(|held| held.node != last.to) {
            return Some(Reason::NotArrived { container, node });
        }
        if let Readiness::Failed(_) = readiness(state, moved) {
            return Some(Reason::UnreadyAfterMove { container, node });
        }
    }
    if pass.moves >= Pass::MOVES_MAX {
        return Some(Reason::PassLimit);
    }
    let Some(choice) = choice::best(draft, Rules::of(pass)) else {
        let stays = |it: &Blocker| Reason::Stays {
            container: it.container.clone(),
            blocker: Reason::reported(&it.text).into(),
        };
        return Some(choice::blockers(draft, Rules::of(pass)).first().map_or(Reason::NothingLeft, stays));
    };
    send(draft, choice);
    None
}

/// Whether the cluster may make a move by itself: the budget allows it, and nothing else is going on.
fn is_due(draft: &Draft, last: Option<RebalanceMove>) -> bool {
    let state = &draft.scratch;
    let Some(apart) = 3_600u64.checked_div(state.settings().rebalance_moves.into()).map(Span::seconds) else {
        return false;
    };
    let is_busy = |node: &Arc<Node>| matches!(node.intent, Intent::Draining { .. }) || node.work.reboot_until.is_some();
    draft.observed.is_calm
        && draft.commands.is_empty()
        && last.is_none_or(|last| !last.begun.is_within(apart, draft.now))
        && state.handovers().next().is_none()
        && state.fencing().next().is_none()
        && !state.nodes().any(is_busy)
        && !state.updates().current.as_ref().is_some_and(|update| update.status.is_open())
}

fn send(draft: &mut Draft, Choice { mover, target, decision }: Choice) {
    if mover.send(draft, target, decision) {
        draft.propose(Command::Rebalance(RebalanceCommand::NoteMove { container: mover.first().id, to: target }), None);
    }
}

/// Returns the misplaced containers that a pass would leave where they are.
pub(super) fn blockers(state: &State, live_only: bool) -> Vec<Blocker> {
    let calm = Observed::default();
    let pass = Pass { begun: state.revision(), live_only, moves: 0 };
    choice::blockers(&Draft::over(state, &calm, state.clock()), Rules::of(pass))
}

/// Returns the alarms for containers that share a node although they are to be apart, and for standby nodes that have
/// containers while an active one has room.
pub fn misplaced(state: &State) -> Vec<Alarm> {
    let remedy = "`quoratectl cluster rebalance --plan` shows the repair";
    let shared = choice::crowded(state).map(|(group, node, count)| {
        let node = state.node_name(node);
        let text =
            AlarmText::new(format!("{count} containers of anti-affinity group {group} share {node}")).then(remedy);
        AlarmKind::MISPLACED.about(format_args!("{node}/{group}"), text)
    });
    let standbys = state.nodes().filter(|node| node.role == Role::Standby && node.up().is_some());
    let used = standbys.filter_map(|standby| {
        let active = || state.nodes().filter(|node| node.role == Role::Active && node.accepts_new_work());
        let fits = |mover: &Mover, node: &Arc<Node>| match &mover.group {
            Some(_) => placement::Piece::of(state, mover.members.iter())
                .is_some_and(|piece| piece.verdict(&placement::NodeLoad::of(state, node)).is_ok()),
            None => placement::feasible(state, mover.first(), node.id).is_ok(),
        };
        let with_room = |mover: Mover| Some((active().find(|node| fits(&mover, node))?, mover));
        let (node, mover) = Mover::all_on(state, standby.id).find_map(with_room)?;
        let text = AlarmText::new(format!(
            "{} runs on standby {} while {} has capacity",
            mover.name(),
            standby.name,
            node.name
        ))
        .then(remedy);
        Some(AlarmKind::MISPLACED.about(&standby.name, text))
    });
    shared.chain(used).take(ALARMS_MAX).collect()
}

/// Whether `node` can never take a container of anti-affinity group `group` from `from`, as far as one can tell now.
fn is_ruled_out(state: &State, group: &crate::Name, from: crate::NodeId, node: &Node) -> bool {
    let owned = state
        .claims(from)
        .filter(|(it, claim)| *claim == Claim::Owner && it.spec.apart.iter().any(|it| it.group == *group));
    owned
        .map(|(it, _)| placement::feasible(state, it, node.id))
        .all(|verdict| matches!(verdict, Err(Rejection::NotPossibleOwner | Rejection::AreaElsewhere { .. })))
}
