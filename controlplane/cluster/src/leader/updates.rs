//! Takes the steps that `update_steps` finds. Agents take each order once, however often it comes.

use super::task::{Failure, Observations, Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn};
use super::update_steps;
use crate::command::Command;
use crate::leader::update_steps::{LeaderView, Next};
use crate::model::ids::{MemberId, Revision};
use crate::model::reason::Reason;
use crate::model::time::{Span, WallTime};
use crate::model::update::UpdateCommand;
use crate::query::updates;
use crate::state::State;

const EVERY: Span = Span::millis(500);

#[derive(Default)]
pub(super) struct Updates {
    /// A node that answers at once is not asked again before this time.
    rests_until: WallTime,
}

impl Loop for Updates {
    fn interval(&self, _: &State) -> Span {
        EVERY
    }

    fn retry_after(&self, _: &Subject, _: u32) -> Span {
        EVERY
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let Some(next) = next_of_update(turn.state, turn.seen, turn.now) else { return };
        turn.again_in(EVERY);
        let subject = Subject::Update(turn.state.node_update().map_or(Revision(0), |part| part.entered));
        let task = match next {
            Next::Wait(_) => return,
            Next::Propose(command) => Task::Propose(Command::Update(command)),
            Next::HandOverLeadership => Task::HandOverLeadership,
            Next::RunProgram { node, run } => Task::RunProgram { node, run },
            Next::Reboot { node, boot, .. } => Task::Reboot { node, boot },
        };
        // Another task of the same step is cancelled by leaving the subject out.
        let is_replaced = turn.running().any(|(_, running)| *running != task);
        if !is_replaced && turn.keep(&subject) && turn.is_due(self.rests_until) {
            self.rests_until = turn.now + EVERY;
            turn.start(subject, task);
        }
    }

    fn finish(&mut self, ended: Ended<'_>) -> Option<Command> {
        let (&Subject::Update(entered), &Task::RunProgram { node, .. } | &Task::Reboot { node, .. }) =
            (ended.subject, ended.task)
        else {
            return None;
        };
        Some(Command::Update(match ended.result {
            Ok(Reply::ProgramEnded(end)) => update_steps::after_program(ended.state, node, entered, end),
            Err(Failure::Refused(reason)) => UpdateCommand::Fail {
                node,
                entered,
                fault: ended.state.storable(&Reason::reported(reason)),
                output: None,
            },
            Ok(_) | Err(Failure::Unanswered(_)) => return None,
        }))
    }
}

/// Returns the next step of the update; `None` if none takes steps.
pub fn next_of_update(state: &State, seen: &dyn Observations, now: WallTime) -> Option<Next> {
    state.updates().current.as_ref().filter(|update| update.status.is_active())?;
    let voters = &state.membership().voters;
    let name = |id| state.member(id).map(|member| member.name.clone());
    let behind: Vec<MemberId> =
        voters.iter().copied().filter(|id| *id != seen.leader() && !seen.is_current(*id)).collect();
    // A machine in repair is not waited for, if the majority outlasts a reboot without it.
    let can_spare_one = voters.len() - behind.len() > voters.len() / 2 + 1;
    let is_spared = |name: &_| can_spare_one && state.node_named(name).is_some_and(|node| updates::is_in_repair(node));
    let view = LeaderView {
        leader: name(seen.leader()).filter(|_| voters.len() > 1),
        member_behind: behind.into_iter().filter_map(name).find(|name| !is_spared(name)),
        suspect: state.updates().nodes.keys().copied().find(|node| seen.is_suspect(*node)),
    };
    update_steps::next(state, &view, now)
}
