//! Plans what should happen next: a list of commands, each tried on a copy of the state with the real `apply`. The same
//! input gives the same plan on every member, and planning changes nothing.
//! Also finds templates that storages lack (`template_replication`), and checks whether the loss of nodes is covered (`capacity`).
//! See docs/guides/placement.md.

mod rankings;
mod handover;
mod place;
mod losses;
mod drain;
mod siblings;
mod failed_nodes;
mod groups;
mod failback;
mod capacity;
mod movers;
mod rebalance;
mod updates;
mod template_replication;
mod services;
mod disks;
mod mirrors;
mod shutdown;
mod whatif;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use capacity::spare_room::spare_room;
pub use capacity::{Capacity, Gap, Loss, capacity, first_gap, gap, is_weighed, weigh};
pub use drain::{Blocker, drain_blockers, drains_wait};
pub use failback::{awaits_idleness, is_idle, why_no_failback};
pub use failed_nodes::node_failures;
pub use place::explain;
pub use rebalance::misplaced;
pub use services::services_wait;
pub use shutdown::{Leave, begin_leaving, may_leave};
pub use template_replication::{MissingTemplate, missing_templates};
pub(crate) use updates::kept_down;
pub use updates::next_return;
pub use whatif::{ADDED_MAX, Forecast, Method, Move, Question, Refusal, foresee, stranded};

use crate::apply::apply;
use crate::command::{Command, Entry};
use crate::level::{CAPACITY, NEWEST};
use crate::model::container::Container;
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::{ContainerId, Name, NodeId, Revision};
use crate::model::time::WallTime;
use crate::state::State;
use rankings::Rankings;

/// Maximum number of commands in a plan. The rest is planned once these are applied. Limits the work that is lost if
/// the state has changed meanwhile.
pub const COMMANDS_MAX: usize = 20_000;

/// The leader's view of the nodes, which is not part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// Nodes that are silent beyond the suspicion time: they get nothing new.
    pub suspects: BTreeSet<NodeId>,
    /// Nodes that have fallen silent again and again lately: used only if no other fits.
    pub flapping: BTreeSet<NodeId>,
    /// Nodes that a majority does not hear, or did not hear a moment ago. Services do without them.
    pub unheard: BTreeSet<NodeId>,
    /// Storages and networks that a node has lost, and that may be about to return: nothing leaves the node because of them.
    pub awaited_losses: BTreeSet<(NodeId, Dependency)>,
    /// Nodes that are away and may be about to register, because all were and the first is back: their containers wait.
    pub awaited_nodes: BTreeSet<NodeId>,
    /// Nodes that have just registered and have yet to report what they can run.
    pub unreported: BTreeSet<NodeId>,
    /// Such a node has yet to say whether it can take containers live.
    pub awaits_proof: bool,
    /// The feature level that every member reads; `None` for no limit. The planner uses no command that a member could
    /// not read.
    pub read_by_all: Option<u32>,
    /// The CPU that containers have used lately, in thousandths of a core.
    pub loads: Arc<BTreeMap<ContainerId, u64>>,
    /// For some minutes the leader has stayed, and no node has come or fallen silent.
    pub is_calm: bool,
}

/// Something that containers need on their node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    Storage(Name),
    Network(Name),
}

impl Observed {
    /// Whether a majority has not heard `node`, and the leader does not hear it now.
    fn is_silent(&self, node: NodeId) -> bool {
        self.unheard.contains(&node) && self.suspects.contains(&node)
    }

    fn awaits(&self, node: NodeId, lost: Dependency) -> bool {
        self.awaited_losses.contains(&(node, lost))
    }

    fn reads(&self, level: u32) -> bool {
        self.read_by_all.is_none_or(|read| read >= level)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The revision it was made from.
    pub based_on: Revision,
    /// In the order in which they must be proposed.
    pub commands: Vec<Command>,
}

/// Returns the next steps, in this order: raise the feature level, balance services, reserve disks, act on time limits, continue handovers,
/// forgive failures that a loss explains, place waiting containers, move containers that have lost a storage or
/// network, empty draining nodes, bring groups home, return containers after an update, rebalance, stop members of groups, add and replace copies of mirrors.
/// A cluster that is going off gets only its stops after the disks. Empty if there is nothing to do; at most [`COMMANDS_MAX`] commands.
pub fn plan(state: &State, observed: &Observed, now: WallTime) -> Plan {
    if state.awaited_from_before().is_some() {
        return Plan { based_on: state.revision(), commands: Vec::new() };
    }
    let mut draft = Draft::over(state, observed, now);
    if !state.has_level(NEWEST) && observed.read_by_all == Some(NEWEST) {
        draft.propose(Command::RaiseLevel { level: NEWEST }, None);
    }
    services::balance(&mut draft);
    disks::reserve(&mut draft);
    if state.is_going_off() {
        shutdown::wind_down(&mut draft);
        return Plan { based_on: state.revision(), commands: draft.commands };
    }
    drain::expire(&mut draft);
    resume_checks(&mut draft);
    handover::carry_on(&mut draft);
    losses::excuse_failures(&mut draft);
    place::fail_over_held(&mut draft);
    groups::keep_room_for_all(&mut draft);
    place::place_waiting(&mut draft);
    losses::shelter_from_losses(&mut draft);
    // Planned moves can wait for a report, on which their target and their method depend.
    if observed.unreported.is_empty() && !observed.awaits_proof {
        groups::replace_lost_targets(&mut draft);
        drain::empty_draining(&mut draft);
        failback::bring_home(&mut draft);
        updates::bring_back(&mut draft);
        rebalance::take_step(&mut draft);
    }
    groups::stop_members(&mut draft);
    mirrors::keep_whole(&mut draft);
    Plan { based_on: state.revision(), commands: draft.commands }
}

/// Ends the suspensions of probes that have run out. `apply` refuses the others.
fn resume_checks(draft: &mut Draft) {
    for container in draft.scratch.derived.checks_held.clone() {
        draft.propose(Command::Repair(crate::RepairCommand::ResumeChecks { container }), None);
    }
}

/// A plan in the making, with a copy of the state that already shows its effects.
struct Draft<'a> {
    scratch: State,
    observed: &'a Observed,
    now: WallTime,
    rankings: Rankings,
    groups: groups::Notes,
    commands: Vec<Command>,
}

impl<'a> Draft<'a> {
    fn over(state: &State, observed: &'a Observed, now: WallTime) -> Draft<'a> {
        let scratch = state.at(now);
        // Members must be able to read a decision that mentions it.
        let flapping = if observed.reads(CAPACITY) { &observed.flapping } else { &BTreeSet::new() };
        let rankings = Rankings::over(state, flapping);
        Draft { scratch, observed, now, rankings, groups: groups::Notes::default(), commands: Vec::new() }
    }

    fn decide(&mut self, container: &Container, trigger: impl FnOnce(&State, Option<NodeId>) -> Trigger) -> Decision {
        let scratch = &self.scratch;
        self.rankings.decide(scratch, container, |chosen| trigger(scratch, chosen), &self.observed.suspects)
    }

    fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX
    }

    /// Adds `command` to the plan if the planned state accepts it. `node` is the one whose free room changes.
    fn propose(&mut self, command: Command, node: Option<NodeId>) {
        let taken = self.suppose(command, node);
        self.commands.extend(taken);
    }

    /// Carries `command` out on the copy without planning it. Returns it if the planned state accepts it.
    fn suppose(&mut self, command: Command, node: Option<NodeId>) -> Option<Command> {
        let index = Revision(self.scratch.revision().0 + 1);
        let entry = Entry { at: self.now, request: None, actor: None, command };
        apply(&mut self.scratch, index, &entry).outcome.ok()?;
        if let Some(node) = node {
            self.rankings.touch(&self.scratch, node);
        }
        Some(entry.command)
    }
}
