//! Decides whether commands would use up the capacity that is reserved for failovers.

use std::sync::Arc;

use super::rehearsal::suppose;
use super::{Gap, gap, gap_beside, is_counted, is_reserve_enforced};
use crate::command::{Command, GroupCommand, IntentOrder, WorkCommand};
use crate::model::container::{Container, ContainerSpec, Desired, Placement, Unplaced};
use crate::model::ids::{ContainerId, Name};
use crate::model::node::Intent;
use crate::state::State;

/// Returns the gap that `command` would open where there is none now.
pub(in crate::planner) fn opened_gap(state: &State, command: &Command) -> Option<Gap> {
    let mut tried = state.clone();
    suppose(&mut tried, command);
    gap(&tried).filter(|_| gap(state).is_none())
}

/// Whether `command` can open a gap, because it needs more room or takes some away.
pub fn is_weighed(state: &State, command: &Command) -> bool {
    // A held container does not keep its room.
    let is_held = |container: &ContainerId| {
        let is_held = |it: &Arc<Container>| match &it.placement {
            Placement::Unplaced { reason, .. } => matches!(reason, Unplaced::Held { .. }) || !it.wants_place(),
            Placement::Assigned(_) => false,
        };
        state.container(*container).is_some_and(|it| it.desired == Desired::Running && is_held(it))
    };
    let rests = |container: &ContainerId| state.container(*container).is_some_and(|it| it.desired != Desired::Running);
    let asks = match command {
        Command::CreateContainer { desired, .. } => *desired == Desired::Running,
        Command::ApplyContainer { spec, desired, .. } => match state.container_named(&spec.name) {
            None => *desired == Desired::Running,
            Some(there) => there.desired == Desired::Running && there.spec != *spec,
        },
        Command::SetDesired { container, desired: Desired::Running }
        | Command::Repair(crate::RepairCommand::StartAfresh { container }) => rests(container) || is_held(container),
        Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::ResetBudget { container } => is_held(container),
        Command::MoveContainer { .. } | Command::MoveBy { .. } | Command::FailOver { .. } => true,
        Command::SetResources { container, .. } => !rests(container),
        Command::Group(GroupCommand::Start { .. } | GroupCommand::Move { .. }) => true,
        Command::Group(GroupCommand::Apply { group, spec }) => state.group(group).is_some_and(|it| it.spec != *spec),
        Command::SetNodeIntent { node, intent: IntentOrder::Drain }
        | Command::Work(WorkCommand::Drain { node, .. }) => {
            state.node(*node).is_some_and(|node| !matches!(node.intent, Intent::Draining { .. }))
        }
        _ => false,
    };
    asks && is_reserve_enforced(state)
}

/// Returns the gap that each of `commands` would open, in their order, with `under_way` carried out, and those before
/// it that open none.
pub fn weigh<'a>(
    state: &State,
    under_way: impl IntoIterator<Item = &'a Command>,
    commands: &[Command],
) -> Vec<Option<Gap>> {
    let mut check = CapacityCheck { scratch: state.clone(), refused: None };
    for command in under_way {
        suppose(&mut check.scratch, command);
    }
    check.judge(commands)
}

/// Returns the first of `commands` that would open a gap: its place among them, and the gap. Needs only a few
/// rehearsals, however many commands there are.
pub fn first_gap(state: &State, commands: &[Command]) -> Option<(usize, Gap)> {
    CapacityCheck { scratch: state.clone(), refused: None }.first_gap(commands)
}

struct CapacityCheck {
    /// The state with all commands that were found to have room.
    scratch: State,
    /// The last container without room. A container like it with the same needs has none either.
    refused: Option<(Arc<ContainerSpec>, Gap)>,
}

impl CapacityCheck {
    /// Checks all commands at once, and if that opens a gap, each half by itself.
    fn judge(&mut self, commands: &[Command]) -> Vec<Option<Gap>> {
        let known: Vec<Option<Gap>> = commands.iter().map(|command| self.known(command)).collect();
        if known.iter().all(Option::is_some) {
            return known;
        }
        match (self.together(commands), commands) {
            (None, _) => vec![None; commands.len()],
            (Some(gap), [command]) => {
                self.refused = spec_of(&self.scratch, command).map(|spec| (spec, gap.clone()));
                vec![Some(gap)]
            }
            (Some(_), more) => {
                let (first, second) = more.split_at(more.len() / 2);
                let mut judged = self.judge(first);
                judged.extend(self.judge(second));
                judged
            }
        }
    }

    fn first_gap(&mut self, commands: &[Command]) -> Option<(usize, Gap)> {
        let gap = self.together(commands)?;
        if commands.len() == 1 {
            return Some((0, gap));
        }
        let (first, second) = commands.split_at(commands.len() / 2);
        let found = self.first_gap(first).or_else(|| {
            let (place, gap) = self.first_gap(second)?;
            Some((first.len() + place, gap))
        });
        // Each half fits alone, so the last command is the one that is refused.
        found.or(Some((commands.len() - 1, gap)))
    }

    /// Carries out all commands, unless that opens a gap.
    fn together(&mut self, commands: &[Command]) -> Option<Gap> {
        let mut tried = self.scratch.clone();
        // A command that will be refused for another reason needs no room.
        let asked: Vec<&Command> = commands.iter().filter(|command| suppose(&mut tried, command)).collect();
        // Containers that already wait for room and ask for no more are no reason to refuse anything.
        let new = asked.iter().filter(|command| !asks_for_no_more(&self.scratch, command));
        let names = new.filter_map(|command| container_of(&tried, command)).collect();
        // If there is a gap already, the commands may be what closes it.
        let helps =
            || commands.iter().all(|command| asks_for_no_more(&self.scratch, command)) && gap(&self.scratch).is_some();
        if !asked.is_empty()
            && let Some(gap) = gap_beside(&tried, &names)
            && !helps()
        {
            return Some(gap);
        }
        // A command that starts nothing may leave room for those behind it.
        if commands.iter().any(|command| spec_of(&self.scratch, command).is_none()) {
            self.refused = None;
        }
        self.scratch = tried;
        None
    }

    fn known(&self, command: &Command) -> Option<Gap> {
        let (refused, gap) = self.refused.as_ref()?;
        let is_taken = |name: &Name| self.scratch.container_named(name).is_some();
        if matches!(command, Command::CreateContainer { spec, .. } if is_taken(&spec.name)) {
            return None;
        }
        let spec = spec_of(&self.scratch, command)?;
        let like_it = ContainerSpec {
            name: spec.name.clone(),
            command: Arc::clone(&spec.command),
            environment: Arc::clone(&spec.environment),
            resources: spec.resources,
            // A container with published ports has no more nodes to choose from than one without.
            ports: if refused.ports.is_empty() { Arc::clone(&spec.ports) } else { Arc::clone(&refused.ports) },
            ..(**refused).clone()
        };
        let asks_for_as_much = refused.resources.within(spec.resources) && like_it == *spec;
        let container = if gap.container == refused.name { &spec.name } else { &gap.container };
        asks_for_as_much.then(|| Gap { container: container.clone(), ..gap.clone() })
    }
}

/// Returns the spec of the container that `command` starts, if it may run wherever a new one may.
fn spec_of(state: &State, command: &Command) -> Option<Arc<ContainerSpec>> {
    match command {
        Command::CreateContainer { spec, .. } => Some(Arc::clone(spec)),
        Command::SetDesired { container, .. }
        | Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::ResetBudget { container } => {
            let is_like_new = |it: &&Arc<Container>| {
                let is_bound = state
                    .storage(&it.spec.storage)
                    .is_some_and(|storage| storage.kind.is_local() || storage.kind.is_mirror());
                !is_bound && it.start_failures.is_empty() && it.failure_history().failovers.is_empty()
            };
            state.container(*container).filter(is_like_new).map(|it| Arc::clone(&it.spec))
        }
        _ => None,
    }
}

/// Whether `command` is a move, or a change that needs no more room and adds nothing to what is covered.
fn asks_for_no_more(state: &State, command: &Command) -> bool {
    match command {
        Command::MoveContainer { .. }
        | Command::MoveBy { .. }
        | Command::FailOver { .. }
        | Command::Group(GroupCommand::Move { .. } | GroupCommand::Apply { .. }) => true,
        Command::SetResources { container, resources } => {
            state.container(*container).is_some_and(|there| resources.within(there.spec.resources))
        }
        Command::ApplyContainer { spec, .. } => state.container_named(&spec.name).is_some_and(|there| {
            spec.resources.within(there.spec.resources) && is_counted(&there.spec) >= is_counted(spec)
        }),
        _ => false,
    }
}

/// Returns the container that `command` needs a place for.
fn container_of(state: &State, command: &Command) -> Option<Name> {
    match command {
        Command::CreateContainer { spec, .. } | Command::ApplyContainer { spec, .. } => Some(spec.name.clone()),
        Command::SetDesired { container, .. }
        | Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::Repair(crate::RepairCommand::StartAfresh { container })
        | Command::ResetBudget { container } => state.container(*container).map(|it| it.spec.name.clone()),
        Command::Group(GroupCommand::Start { group }) => {
            state.group_members(group).next().map(|it| it.spec.name.clone())
        }
        _ => None,
    }
}
