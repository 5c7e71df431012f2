//! Measures the CPU use of groups that return to their home only when they are idle, and notes in the log which of them
//! are. The planner decides what follows.

use std::collections::{BTreeMap, BTreeSet};

use super::task::{Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn};
use crate::command::{Command, GroupCommand};
use crate::model::group::Group;
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::time::{Span, WallTime};
use crate::planner::{awaits_idleness, is_idle};
use crate::state::State;

/// Time between two measurements, over which a group must be idle.
const EVERY: Span = Span::seconds(10);

type Counters = BTreeMap<(ContainerId, Epoch), Span>;

#[derive(Default)]
pub(super) struct IdleGroups {
    measured: BTreeMap<NodeId, (WallTime, Counters)>,
    /// Groups that are yet to be noted. A note that is lost is made again after the next measurement.
    idle: BTreeSet<Name>,
}

impl Loop for IdleGroups {
    fn interval(&self, _: &State) -> Span {
        Span::seconds(1)
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let nodes: BTreeSet<NodeId> = awaits_idleness(turn.state, turn.now).filter_map(|group| group.node).collect();
        self.measured.retain(|node, _| nodes.contains(node));
        for node in nodes {
            if self.measured.get(&node).is_none_or(|(at, _)| turn.is_due(*at + EVERY)) {
                turn.start(Subject::Cpu(node), Task::MeasureCpu(node));
            }
        }
        for group in std::mem::take(&mut self.idle) {
            turn.propose(Subject::IdleGroup(group.clone()), Command::Group(GroupCommand::NoteIdle { group }));
        }
        if !turn.state.derived.failing_back.is_empty() {
            turn.again_in(EVERY);
        }
    }

    fn finish(&mut self, Ended { state, now, task, result, .. }: Ended<'_>) -> Option<Command> {
        let (Task::MeasureCpu(node), Ok(Reply::Cpu(counters))) = (task, result) else { return None };
        let (at, before) = self.measured.insert(*node, (now, counters.clone()))?;
        // After a jump of the clock, any use would look small.
        let span = now.since(at).min(EVERY * 2);
        for group in awaits_idleness(state, now).filter(|group| group.node == Some(*node)) {
            if cpu_used(state, group, &before, counters).is_some_and(|cpu| is_idle(state, group, cpu, span)) {
                self.idle.insert(group.name.clone());
            }
        }
        None
    }
}

/// Returns `None` unless every running member was measured both times in the same epoch.
fn cpu_used(state: &State, group: &Group, before: &Counters, now: &Counters) -> Option<Span> {
    let mut running = state.group_members(&group.name).filter(|member| member.assignment().is_some());
    running.try_fold(Span::ZERO, |sum, member| {
        let key = (member.id, member.epoch);
        Some(sum + Span(now.get(&key)?.0.checked_sub(before.get(&key)?.0)?))
    })
}
