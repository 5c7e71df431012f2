//! The leader's loops beside the planner. Each is a step from the state and the cluster's time to tasks. [`Loops`] says
//! when each takes a step, and turns the steps into orders. The member and the simulator carry those out and report back.
//! A new leader begins with new loops. See docs/internals/architecture.md.

mod task;
mod turn;
mod voters;
mod templates;
mod idle_groups;
mod dhcp;
mod runs;
mod definitions;
mod updates;
pub mod update_steps;
mod notifications;
mod syncs;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use turn::{Ended, Entry, Loop, Turn};

use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::ids::Revision;
use crate::model::names::Tell as _;
use crate::model::time::{Span, WallTime};
use crate::state::State;

pub use task::{Failure, LeasePurpose, LeaseRequest, Observations, Reply, Subject, Task, TaskResult};
pub use updates::next_of_update;

/// Number of failures in a row that raise an alarm. Fewer come from commands that another has overtaken.
const FAILURES_FOR_ALARM: u32 = 3;
/// Maximum number of such alarms. Many have one cause.
const ALARMS_MAX: usize = 20;
/// Pause of a loop after a panic.
const AFTER_PANIC: Span = Span::seconds(10);

/// Identifies one task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    number: u64,
    place: usize,
    subject: Subject,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Carry the task out, and pass its result to [`Loops::finish`].
    Start(Ticket, Task),
    /// End the task. Its result is ignored.
    Cancel(Ticket),
}

/// Why a subject waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hindrance {
    pub reason: String,
    /// It fails again and again, and no other alarm tells of that.
    pub is_alarming: bool,
}

pub struct Loops {
    slots: Vec<Slot>,
    tasks: u64,
}

struct Slot {
    name: &'static str,
    duty: Box<dyn Loop>,
    entries: BTreeMap<Subject, Entry>,
    waits: BTreeMap<Subject, String>,
    /// The revision that its last step has seen, and that of its last command.
    stepped: Option<Revision>,
    applied: Revision,
    /// Number of its proposals that are under way.
    proposals: usize,
    /// The earliest time of a step for a changed state, and the time of the next step without a change.
    rests_until: WallTime,
    due: Option<WallTime>,
}

impl Default for Loops {
    fn default() -> Loops {
        let slots = vec![
            Slot::of::<voters::Voters>("members"),
            Slot::of::<templates::Templates>("templates"),
            Slot::of::<idle_groups::IdleGroups>("idle groups"),
            Slot::of::<dhcp::Leases>("DHCP leases"),
            Slot::of::<runs::Runs>("backups"),
            Slot::of::<definitions::Definitions>("definitions"),
            Slot::of::<updates::Updates>("updates"),
            Slot::of::<notifications::Incidents>("incidents"),
            Slot::of::<notifications::Deliveries>("notifications"),
            Slot::of::<syncs::Syncs>("syncs"),
        ];
        Loops { slots, tasks: 0 }
    }
}

impl Loops {
    /// Returns the time of the next step, unless the state changes or a task ends earlier; `None` if no step is planned.
    pub fn next_due(&self, state: &State) -> Option<WallTime> {
        self.slots.iter().filter_map(|slot| slot.next_due(state)).min()
    }

    /// Takes the steps that are due at the cluster's time `now`.
    pub fn step(&mut self, state: &State, seen: &dyn Observations, now: WallTime) -> Vec<Order> {
        let mut orders = Vec::new();
        for place in 0..self.slots.len() {
            let slot = &mut self.slots[place];
            if slot.next_due(state).is_none_or(|due| due > now) {
                continue;
            }
            let Some(started) = slot.step(state, seen, now) else { continue };
            for (subject, entry) in slot.entries.extract_if(.., |_, entry| !entry.is_named) {
                orders.extend(entry.running.map(|(number, _)| Order::Cancel(Ticket { number, place, subject })));
            }
            orders.extend(started.into_iter().map(|(subject, task)| self.start(place, subject, task)));
        }
        orders
    }

    /// Takes the result of a task. Returns the order that follows from it.
    pub fn finish(&mut self, ticket: Ticket, result: &TaskResult, state: &State, now: WallTime) -> Option<Order> {
        let Ticket { number, place, subject } = ticket;
        let slot = &mut self.slots[place];
        let entry = slot.entries.get_mut(&subject)?;
        let (_, task) = entry.running.take_if(|(running, _)| *running == number)?;
        let is_proposal = matches!(task, Task::Propose(_));
        slot.proposals -= usize::from(is_proposal);
        slot.due = Some(if slot.duty.steps_at_once() { now } else { slot.rests_until });
        match result {
            Ok(Reply::Applied(revision)) => slot.applied = slot.applied.max(*revision),
            Ok(_) => {}
            Err(failure) => {
                (entry.failures, entry.fault) = (entry.failures + 1, Some((failure.reason().to_owned(), is_proposal)));
                entry.not_before = now + slot.duty.retry_after(&subject, entry.failures);
            }
        }
        let next =
            slot.duty.finish(Ended { state, now, subject: &subject, task: &task, result, failures: entry.failures });
        let was_note = std::mem::replace(&mut entry.notes_failure, result.is_err() && next.is_some());
        if result.is_ok() && next.is_none() && !was_note {
            *entry = Entry::default();
        }
        next.map(|command| self.start(place, subject, Task::Propose(command)))
    }

    /// Returns why subjects wait: the reason that their loop gives, or else that of their last failure.
    pub fn hindrances(&self) -> BTreeMap<Subject, Hindrance> {
        let failed = self.slots.iter().flat_map(|slot| &slot.entries).filter_map(|(subject, entry)| {
            let (reason, is_proposal) = entry.fault.clone()?;
            let is_untold = is_proposal || matches!(subject, Subject::Definitions(..));
            Some((
                subject.clone(),
                Hindrance { reason, is_alarming: is_untold && entry.failures >= FAILURES_FOR_ALARM },
            ))
        });
        let waiting = self.slots.iter().flat_map(|slot| &slot.waits).map(|(subject, reason)| {
            (subject.clone(), Hindrance { reason: reason.clone(), is_alarming: matches!(subject, Subject::Loop(_)) })
        });
        failed.chain(waiting).collect()
    }

    fn start(&mut self, place: usize, subject: Subject, task: Task) -> Order {
        let slot = &mut self.slots[place];
        self.tasks += 1;
        slot.proposals += usize::from(matches!(task, Task::Propose(_)));
        slot.entries.entry(subject.clone()).or_default().running = Some((self.tasks, task.clone()));
        Order::Start(Ticket { number: self.tasks, place, subject }, task)
    }
}

impl Slot {
    fn of<L: Loop + Default + 'static>(name: &'static str) -> Slot {
        let (entries, waits, stepped, applied, proposals, rests_until, due) = Default::default();
        Slot { name, duty: Box::<L>::default(), entries, waits, stepped, applied, proposals, rests_until, due }
    }

    /// A step on a state without the loop's own commands would repeat or contradict them.
    fn next_due(&self, state: &State) -> Option<WallTime> {
        let after_change = (self.stepped != Some(state.revision())).then_some(self.rests_until);
        self.due
            .into_iter()
            .chain(after_change)
            .min()
            .filter(|_| self.proposals == 0 && state.revision() >= self.applied)
    }

    /// Returns the tasks to start; `None` after a panic, which must not end the other loops.
    fn step(&mut self, state: &State, seen: &dyn Observations, now: WallTime) -> Option<Vec<(Subject, Task)>> {
        self.entries.values_mut().for_each(|entry| entry.is_named = false);
        let mut turn = Turn {
            state,
            now,
            seen,
            entries: &mut self.entries,
            started: Vec::new(),
            waits: BTreeMap::new(),
            due: None,
        };
        if catch_unwind(AssertUnwindSafe(|| self.duty.step(&mut turn))).is_err() {
            self.waits = [(Subject::Loop(self.name), "it has a bug; see its log, and report that".to_owned())].into();
            (self.stepped, self.rests_until, self.due) = (None, now + AFTER_PANIC, None);
            return None;
        }
        (self.stepped, self.rests_until) = (Some(state.revision()), now + self.duty.interval(state));
        (self.waits, self.due) = (turn.waits, turn.due.map(|due| due.max(self.rests_until)));
        Some(turn.started)
    }
}

/// Returns an alarm for each subject that fails again and again.
pub fn alarms(state: &State, hindrances: &BTreeMap<Subject, Hindrance>) -> Vec<Alarm> {
    let alarming = hindrances.iter().filter(|(_, hindrance)| hindrance.is_alarming).take(ALARMS_MAX);
    alarming
        .map(|(subject, hindrance)| {
            let what = subject.told(state).to_string();
            AlarmKind::LEADER_TASK_FAILED.about(
                what.replace(' ', "-"),
                AlarmText::new(format!("the leader cannot {what}")).because(&hindrance.reason),
            )
        })
        .collect()
}
