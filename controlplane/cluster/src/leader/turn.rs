//! One step of one loop: what it reads, and the table in which it names its subjects. The table starts a task unless
//! its subject has one under way or waits after a failure, and forgets the subjects that a step no longer names.

use std::collections::BTreeMap;

use planted::planted;

use super::task::{Observations, Subject, Task, TaskResult};
use crate::command::Command;
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// The usual wait after a failure doubles from the first of these to the second.
const RETRY_MIN: Span = Span::millis(250);
const RETRY_MAX: Span = Span::seconds(30);
/// Number of containers for which a loop that looks at each takes its shortest interval.
const CONTAINERS_A_LOOK: usize = 2_000;

/// A recurring duty of the leader. It keeps only what a new leader can do without.
pub(super) trait Loop: Send {
    /// Returns the shortest time between two steps.
    fn interval(&self, state: &State) -> Span;

    /// Whether the end of a task cuts that time short.
    fn steps_at_once(&self) -> bool {
        true
    }

    /// Names everything that should be under way now. Runs after the state has changed, a task has ended, or a time has
    /// come that the last step asked for. The state shows all commands that the loop has proposed.
    fn step(&mut self, turn: &mut Turn<'_>);

    /// Takes the result of a task. Returns a command that follows from it, which becomes the next task of the subject.
    fn finish(&mut self, _ended: Ended<'_>) -> Option<Command> {
        None
    }

    /// Returns the wait of a subject after so many failures in a row.
    fn retry_after(&self, _subject: &Subject, failures: u32) -> Span {
        doubling(RETRY_MIN, RETRY_MAX, failures)
    }
}

/// Returns `first` after one failure, and twice as much after each further one.
pub(super) fn doubling(first: Span, longest: Span, failures: u32) -> Span {
    (first * (1 << failures.saturating_sub(1).min(16))).min(longest)
}

/// Returns `interval`, made longer for a large cluster.
pub(super) fn by_size(interval: Span, state: &State) -> Span {
    interval * (1 + state.container_count() / CONTAINERS_A_LOOK) as u64
}

/// A task that has ended.
pub(super) struct Ended<'a> {
    pub state: &'a State,
    pub now: WallTime,
    pub subject: &'a Subject,
    pub task: &'a Task,
    pub result: &'a TaskResult,
    /// Failures of the subject in a row, with this one.
    pub failures: u32,
}

#[derive(Default)]
pub(super) struct Entry {
    /// The number of the task that is under way, and the task.
    pub running: Option<(u64, Task)>,
    pub failures: u32,
    /// Why the last task has failed, and whether that was a proposal.
    pub fault: Option<(String, bool)>,
    pub not_before: WallTime,
    /// The running task records a failure, so its success is none of the subject.
    pub notes_failure: bool,
    /// The last step has named the subject.
    pub is_named: bool,
}

pub(super) struct Turn<'a> {
    pub state: &'a State,
    pub now: WallTime,
    pub seen: &'a dyn Observations,
    pub entries: &'a mut BTreeMap<Subject, Entry>,
    pub started: Vec<(Subject, Task)>,
    /// Why subjects wait that have no task.
    pub waits: BTreeMap<Subject, String>,
    pub due: Option<WallTime>,
}

impl Turn<'_> {
    /// Names `subject`, so that its task goes on and its failures are kept. Returns whether a task may start.
    pub fn keep(&mut self, subject: &Subject) -> bool {
        let is_starved =
            planted!("refusal-starves-its-loop") && self.entries.values().any(|it| matches!(it.fault, Some((_, true))));
        let Some(entry) = self.entries.get_mut(subject) else { return !is_starved };
        entry.is_named = true;
        let (is_idle, not_before) = (entry.running.is_none(), entry.not_before);
        is_idle && self.is_due(not_before)
    }

    /// Starts `task` if its subject may have one now. Returns whether it has.
    pub fn start(&mut self, subject: Subject, task: Task) -> bool {
        let may_start = self.keep(&subject);
        self.started.extend(may_start.then_some((subject, task)));
        may_start
    }

    pub fn propose(&mut self, subject: Subject, command: Command) -> bool {
        self.start(subject, Task::Propose(command))
    }

    /// Whether the time `at` has come. Otherwise the loop takes a step then.
    pub fn is_due(&mut self, at: WallTime) -> bool {
        if at > self.now {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
        at <= self.now
    }

    /// Asks for a step after `span`, even if the state stays the same.
    pub fn again_in(&mut self, span: Span) {
        self.is_due(self.now + span);
    }

    pub fn failures(&self, subject: &Subject) -> u32 {
        self.entries.get(subject).map_or(0, |entry| entry.failures)
    }

    /// Returns the tasks of earlier steps that are under way.
    pub fn running(&self) -> impl Iterator<Item = (&Subject, &Task)> {
        self.entries.iter().filter_map(|(subject, entry)| Some((subject, &entry.running.as_ref()?.1)))
    }
}
