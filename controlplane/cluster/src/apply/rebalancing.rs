//! Begins and ends passes of rebalancing, and counts moves. The planner chooses the moves.

use super::{Done, Outcome, Step, valid, wrong_state};
use crate::event::{Event, PlannedEvent};
use crate::model::rebalancing::{Pass, RebalanceCommand, RebalanceMove};

impl Step<'_> {
    pub(super) fn rebalance(&mut self, command: &RebalanceCommand) -> Outcome {
        let mut rebalancing = self.state.rebalancing().clone();
        match command {
            RebalanceCommand::Begin { .. } if rebalancing.pass.is_some() => {
                return Err(wrong_state("rebalancing is under way; `quoratectl cluster rebalance --abort` ends it"));
            }
            RebalanceCommand::Begin { .. } if self.is_updating() => {
                return Err(wrong_state("an update is under way; rebalance after it"));
            }
            RebalanceCommand::Begin { live_only } => {
                rebalancing.pass = Some(Pass { begun: self.index, live_only: *live_only, moves: 0 });
                self.events.push(Event::Planned(PlannedEvent::RebalanceBegun));
            }
            RebalanceCommand::NoteMove { container, to } => {
                rebalancing.last_move =
                    Some(RebalanceMove { container: *container, to: *to, begun: self.state.clock() });
                rebalancing.pass.iter_mut().for_each(|pass| pass.moves += 1);
            }
            RebalanceCommand::End { outcome } => {
                valid::stored_reason(outcome)?;
                rebalancing.pass.take().ok_or_else(|| wrong_state("no rebalancing is under way"))?;
                rebalancing.outcome = outcome.clone();
                self.events.push(Event::Planned(PlannedEvent::RebalanceEnded { outcome: outcome.clone() }));
            }
        }
        self.state.set_rebalancing(rebalancing);
        Ok(Done::Nothing)
    }
}
