//! Adds the members of the member list to the Raft configuration: first as learners, then as voters once they have caught
//! up. `cluster quorum` shows what is in the way.

use super::task::{Subject, Task};
use super::turn::{Loop, Turn};
use crate::model::time::Span;
use crate::state::State;

/// Interval of looks. A change of membership waits for two heartbeats anyway.
const EVERY: Span = Span::millis(200);

#[derive(Default)]
pub(super) struct Voters;

impl Loop for Voters {
    fn interval(&self, _: &State) -> Span {
        EVERY
    }

    fn retry_after(&self, _: &Subject, _: u32) -> Span {
        EVERY
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let (state, seen) = (turn.state, turn.seen);
        let membership = state.membership();
        let mut is_changing = membership.is_joint() || turn.running().next().is_some();
        for id in state.members().map(|member| member.id) {
            let may_start = turn.keep(&Subject::Member(id)) && !is_changing && !seen.is_being_removed(id);
            if membership.votes(id) {
                continue;
            }
            turn.again_in(EVERY);
            let task = match membership.learners.contains(&id) {
                true => (seen.is_current(id) && seen.wants_to_vote(id)).then_some(Task::Promote(id)),
                false => Some(Task::AddLearner(id)),
            };
            is_changing |= task.filter(|_| may_start).is_some_and(|task| turn.start(Subject::Member(id), task));
        }
    }
}
