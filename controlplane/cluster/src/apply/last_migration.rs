//! Remembers with a container how its last live migration ended.
//! Rule: only an operator clears a loss. A restart or a later success does not, or the cluster would repeat it.

use std::sync::Arc;

use super::Step;
use crate::event::{Event, RepairNews};
use crate::level::SAFE_ACTIONS;
use crate::model::container::{AfterStop, Container, Order, Placement};
use crate::model::ids::{ContainerId, NodeId};
use crate::model::live::{LastMigration, LiveFinding, Moves};
use crate::model::report::NodeReport;
use crate::model::time::Span;

/// Time after a migration in which a restart is still part of it. A loss that is reported later, as after an upgrade of
/// the members, only raises the alarm: nobody expects a restart then, and it could hit all replicas at once.
const RESTARTS_WITHIN: Span = Span::seconds(2 * 60);

impl Step<'_> {
    /// Returns `container` after it has arrived on its target with its memory.
    pub(super) fn with_success(&self, mut container: Container) -> Container {
        if self.state.has_level(SAFE_ACTIONS) {
            container.last_migration.get_or_insert_with(|| Arc::new(LastMigration::Succeeded));
        }
        container
    }

    /// Records each memory that this step has lost. It goes by the events, so that no cause can forget it.
    pub(super) fn note_lost_memories(&mut self) {
        if !self.state.has_level(SAFE_ACTIONS) {
            return;
        }
        let loss = |event: &Event| match event {
            Event::MemoryLost { container, reason, .. } => Some((*container, self.state.storable(reason))),
            _ => None,
        };
        for (id, reason) in self.events.iter().filter_map(loss).collect::<Vec<_>>() {
            let Ok(container) = self.container(id) else { continue };
            self.put(Container { last_migration: Some(Arc::new(LastMigration::LostMemory { reason })), ..container });
        }
    }

    /// Acts once on each loss of state that `node` has found after a restore.
    pub(super) fn note_lost_states(&mut self, node: NodeId, before: &NodeReport, now: &NodeReport) {
        let has_lost = |finding: &LiveFinding| (!finding.lost.is_empty()).then_some(finding.epoch);
        for (id, finding) in now.live.findings.iter().filter(|(_, finding)| has_lost(finding).is_some()) {
            if before.live.findings.get(id).and_then(has_lost) != Some(finding.epoch) {
                self.state_lost(node, *id, finding);
            }
        }
    }

    fn state_lost(&mut self, node: NodeId, id: ContainerId, finding: &LiveFinding) {
        let Ok(mut container) = self.container(id) else { return };
        let loss = Arc::new(LastMigration::LostState { epoch: finding.epoch, what: Arc::clone(&finding.lost) });
        let status = self.state.status(id).filter(|status| status.epoch == finding.epoch);
        let is_recent = status.is_none_or(|status| status.started.is_within(RESTARTS_WITHIN, self.state.clock()));
        let may_restart = is_recent && container.spec.moves != Moves::LiveOnly && !container.is_on_hold();
        let Placement::Assigned(held) = &mut container.placement else { return };
        if (held.node, held.epoch) != (node, finding.epoch) || container.last_migration.as_ref() == Some(&loss) {
            return;
        }
        let restarts = may_restart && held.order == Order::Run;
        if restarts {
            held.order = Order::Stop { then: AfterStop::Restart };
        }
        let (name, what) = (&container.spec.name, &finding.lost);
        let then = if restarts { "it is restarted" } else { "it runs on, and needs a restart" };
        let text = format!("{name} has lost part of its network state in its live migration ({what}); {then}");
        self.tell_of_repair(RepairNews::StateLost, Some(id), &text);
        self.put(Container { last_migration: Some(loss), ..container });
    }

    /// `ResetBudget`, which also clears a loss.
    pub(super) fn clear_failures(&mut self, id: ContainerId) -> super::Outcome {
        let container = self.container(id)?;
        if container.migration_loss().is_some() {
            self.put(Container { last_migration: None, ..container });
        }
        self.reset_budget(id)
    }
}

/// Forgets a success that a failure has followed.
pub(super) fn forget_outdated_success(container: &mut Container) {
    let live = container.assignment().and_then(|held| held.live.as_ref());
    if container.has_migrated_well() && live.is_some_and(|live| live.failed_migration.is_some()) {
        container.last_migration = None;
    }
}
