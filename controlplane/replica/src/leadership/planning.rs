//! Decides when the planner runs, gives it the leader's observations, and proposes its commands.
//! One plan is under way at a time, from the request until its last command is applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::planner::Observed;
use cluster::{Event, Moment, NodeId, Outcome, Span, State};
use planted::planted;

use super::{Draft, Leadership, Pending, disks, mirrors, services};
use crate::Effect;
use crate::proposals::Origin;

/// Time without a new leader and without trouble of nodes, after which the cluster may rebalance itself.
const CALM_AFTER: Span = Span::seconds(5 * 60);
/// Interval of plans while automatic rebalancing is on. Load changes without a log entry, so no entry would trigger a
/// plan.
const LOAD_EVERY: Span = Span::seconds(30);
/// Interval of plans while some work is unfinished, because its obstacle can end without an event.
const RETRY_EVERY: Span = Span::seconds(1);

#[derive(Default)]
pub struct Planning {
    /// Something changed that could lead to a new plan.
    pub wanted: bool,
    /// The planner was asked and has not answered yet.
    under_way: bool,
    /// When the planner was last asked.
    asked_at: Option<Moment>,
    /// The nodes that were suspect at that time.
    suspects: BTreeSet<NodeId>,
}

impl Leadership {
    /// Ends the expired waits for returning nodes. If any wait has ended, requests a plan, because placements and moves
    /// may have been put off for that node.
    pub(super) fn end_waits_for_nodes(&mut self, draft: &Draft<'_>) {
        let has_wait_ended = self.returns.end_waits(draft.now, draft.state);
        if has_wait_ended && !planted!("drain-is-not-resumed") {
            self.planning.wanted = true;
        }
    }

    /// Updates the observations that depend on time. Requests a plan if they have changed, or if a periodic plan is
    /// due.
    pub(super) fn want_plan_after_tick(&mut self, draft: &Draft<'_>) {
        let have_unheard_changed = self.unheard.watch(draft, &self.silence);
        let has_outage_wait_ended = self.outages.end_waits(draft.now, draft.state);

        let suspects = self.silence.suspects();
        if self.calm_since.is_none() || !suspects.is_empty() {
            self.calm_since = Some(draft.now);
        }
        let have_suspects_changed = suspects != self.planning.suspects;

        self.planning.wanted |= have_unheard_changed || has_outage_wait_ended || have_suspects_changed;
        self.planning.wanted |= self.is_periodic_plan_due(draft);
    }

    fn is_periodic_plan_due(&self, draft: &Draft<'_>) -> bool {
        let Some(asked_at) = self.planning.asked_at else {
            return has_unfinished_work(draft.state);
        };
        let plan_age = draft.now.since(asked_at);
        if plan_age >= RETRY_EVERY && has_unfinished_work(draft.state) {
            return true;
        }
        let rebalances_itself = draft.state.settings().rebalance_moves > 0;
        rebalances_itself && plan_age >= LOAD_EVERY
    }

    /// Requests a plan if the entry that was just applied may lead to new decisions.
    pub(super) fn want_plan_after_entry(&mut self, state: &State, events: &[Event], outcome: &Outcome) {
        self.planning.wanted |= events.iter().any(may_change_placement);
        // Some entries need a plan although they have no event that changes a placement.
        self.planning.wanted |= services::may_change_service_plan(state, events, outcome);
        self.planning.wanted |= state.is_going_off() && outcome.is_ok();
        self.planning.wanted |= disks::may_change_disk_plan(state, outcome);
        self.planning.wanted |= mirrors::may_change_mirror_plan(state, outcome);
    }

    /// Asks the planner for a plan, if one is wanted and the last one is done.
    pub(super) fn plan(&mut self, draft: &mut Draft<'_>) {
        // Wait until the commands of the last plan are applied. Otherwise the planner would make the same decisions
        // again.
        let is_last_plan_open = self.planning.under_way || self.pending_keys.contains(&Pending::Planned);
        if !self.planning.wanted || is_last_plan_open {
            return;
        }
        let suspects = self.silence.suspects();
        self.planning =
            Planning { wanted: false, under_way: true, asked_at: Some(draft.now), suspects: suspects.clone() };

        // A leader's first plan can come before its first tick. This call then begins the waits for the existing
        // losses, which the plan must respect.
        self.outages.end_waits(draft.now, draft.state);
        let observed = Observed {
            suspects,
            flapping: self.flapping(draft.wall),
            unheard: self.unheard.nodes(),
            awaited_losses: self.outages.awaited(),
            awaited_nodes: self.returns.awaited(),
            unreported: self.returns.unreported(),
            awaits_proof: self.returns.awaits_proof(),
            read_by_all: None,
            loads: Arc::default(),
            is_calm: self.calm_since.is_some_and(|since| draft.now.since(since) >= CALM_AFTER),
        };
        let state = Box::new(draft.state.clone());
        draft.effects.push(Effect::Plan { state, observed, now: draft.wall });
    }

    /// Proposes all commands of a finished plan. Each command is checked against the state again when it is applied.
    pub fn planned(&mut self, plan: cluster::planner::Plan, draft: &mut Draft<'_>) {
        self.planning.under_way = false;
        let mut commands = plan.commands;
        let Some(last_command) = commands.pop() else { return };
        for command in commands {
            draft.propose(command);
        }
        // Entries are applied in order, so the last command stands for the whole plan.
        draft.propose.push((Origin::Duty, Some(Pending::Planned), last_command));
        self.pending_keys.insert(Pending::Planned);
    }
}

/// Whether the planner may find something to do although no entry was applied.
fn has_unfinished_work(state: &State) -> bool {
    state.unplaced().next().is_some()
        || state.handovers().next().is_some()
        || state.has_timers()
        || !state.has_level(cluster::level::NEWEST)
        || cluster::planner::services_wait(state)
        || cluster::planner::drains_wait(state)
}

fn may_change_placement(event: &Event) -> bool {
    !matches!(
        event,
        Event::ContainerAnnotated { .. }
            | Event::ContainerStarting { .. }
            | Event::ContainerUnready { .. }
            | Event::ContainerReady { .. }
    )
}
