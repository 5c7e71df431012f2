//! Proposes the steps that `crate::query::backups` finds for runs and schedules, and follows each attempt on its node. A new
//! leader asks the nodes about the attempts that are under way, so those go on.

use std::collections::{BTreeMap, BTreeSet};

use planted::planted;

use super::task::{Failure, Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn, by_size};
use crate::command::{BackupCommand, Command};
use crate::model::ids::NodeId;
use crate::model::reason::Reason;
use crate::model::time::{Span, WallTime};
use crate::query::backups;
use crate::query::updates::one_line;
use crate::state::State;

/// Interval of looks at the schedules.
const DUE_EVERY: Span = Span::seconds(1);
/// Shortest and longest time between two looks at the runs.
const STEP_MIN: Span = Span::millis(10);
const STEP_MAX: Span = Span::millis(500);
/// Time after which a run that no node can carry out has failed.
const STUCK_MAX: Span = Span::seconds(120);
/// Number of refusals in a row after which a run has failed. They take 4 s, in which a race would have ended.
const REFUSALS_MAX: u32 = 5;

#[derive(Default)]
pub(super) struct Runs {
    /// Attempts that this leader has begun, and that their node has yet to hear of.
    new: BTreeSet<Subject>,
    /// The node of each attempt, until it is told of the end.
    nodes: BTreeMap<(u64, u32), NodeId>,
    stuck_since: BTreeMap<u64, WallTime>,
    schedules_due: WallTime,
}

impl Loop for Runs {
    fn interval(&self, state: &State) -> Span {
        (STEP_MIN * (1 + state.backups().runs.len() as u64 / 100)).min(STEP_MAX)
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let (state, now) = (turn.state, turn.now);
        let runs = &state.backups().runs;
        self.follow_attempts(turn);
        let backups::Steps { mut commands, queued, stuck } = backups::steps(state, now);
        self.stuck_since.retain(|run, _| stuck.contains_key(run));
        for (number, reason) in &stuck {
            if now.since(*self.stuck_since.entry(*number).or_insert(now)) > STUCK_MAX {
                commands.extend(runs.get(number).map(|run| (*number, run.failing(state, reason))));
            }
        }
        turn.waits.extend(queued.into_iter().chain(stuck).map(|(run, reason)| (Subject::Run(run), reason.to_string())));
        let mut has_proposed = false;
        for (run, command) in commands {
            has_proposed |= turn.propose(Subject::Run(run), command);
        }
        if !runs.is_empty() {
            turn.again_in(STEP_MAX);
        }

        // The schedules count the runs that are under way, so they wait until those commands have their answers.
        if !has_proposed {
            self.ask_for_due(turn);
        }
    }

    fn finish(&mut self, Ended { state, subject, task, result, failures, .. }: Ended<'_>) -> Option<Command> {
        if let Subject::AttemptEnd { run, losses } = *subject {
            self.nodes.remove(&(run, losses));
        }
        let (Subject::Run(number) | Subject::Attempt { run: number, .. }) = subject else { return None };
        match (task, result) {
            (_, Ok(Reply::Ended(command))) => Some(Command::clone(command)),
            (&Task::Propose(Command::Backup(BackupCommand::Begin { run, losses, .. })), Ok(_)) => {
                self.new.insert(Subject::Attempt { run, losses });
                None
            }
            (Task::Propose(command), Err(Failure::Refused(reason))) if !planted!("refusal-starves-its-loop") => {
                let run = state.backups().runs.get(number)?;
                let fault = match command {
                    Command::SetDesired { .. } => Reason::CopyMayNotStart { refusal: one_line(reason) },
                    _ => Reason::reported(reason),
                };
                let is_final = match subject {
                    Subject::Attempt { losses, .. } => run.losses == *losses,
                    _ => failures >= REFUSALS_MAX,
                };
                let is_ending = matches!(command, Command::Backup(BackupCommand::End(end)) if !end.fault.is_empty());
                // A refused end is repeated once, with a reason that is sure to be valid.
                (is_final && (!is_ending || failures == 1)).then(|| run.failing(state, &fault))
            }
            _ => None,
        }
    }
}

impl Runs {
    fn follow_attempts(&mut self, turn: &mut Turn<'_>) {
        let runs = turn.state.backups().runs.values().filter(|run| run.copy.is_none());
        let open: BTreeMap<_, _> = runs.filter_map(|run| Some(((run.number, run.losses), run.attempt?.node))).collect();
        let new = std::mem::take(&mut self.new);
        self.nodes.extend(&open);
        for (&(run, losses), &node) in &self.nodes {
            let subject = Subject::Attempt { run, losses };
            let is_new = new.contains(&subject);
            match open.contains_key(&(run, losses)) {
                true => turn.start(subject, Task::Attempt { run, losses, node, is_new }),
                false => turn.start(Subject::AttemptEnd { run, losses }, Task::EndAttempt { run, losses, node }),
            };
        }
    }

    fn ask_for_due(&mut self, turn: &mut Turn<'_>) {
        if !turn.is_due(self.schedules_due) {
            turn.keep(&Subject::Schedules);
            return;
        }
        let interval = by_size(DUE_EVERY, turn.state);
        self.schedules_due = turn.now + interval;
        let has_expired = backups::next_expiry(turn.state).is_some_and(|at| turn.is_due(at));
        if has_expired || !turn.state.backups().targets.is_empty() {
            turn.again_in(interval);
        }
        let works = backups::due(turn.state, turn.now);
        if !works.is_empty() {
            turn.propose(Subject::Schedules, Command::Backup(BackupCommand::Ask { works, is_scheduled: true }));
        } else if has_expired && let Some(command) = backups::expire(turn.state, turn.now) {
            turn.propose(Subject::Schedules, command);
        }
    }
}
