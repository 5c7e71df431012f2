//! Suspends the probes of a container for a time, for example during an upgrade inside, and resumes them.

use std::sync::Arc;

use super::{Done, Outcome, Step, invalid, valid, wrong_state};
use crate::event::RepairNews;
use crate::model::container::Container;
use crate::model::health::ChecksHold;
use crate::model::ids::ContainerId;
use crate::model::time::Span;

impl Step<'_> {
    pub(super) fn hold_checks(&mut self, id: ContainerId, span: Span, reason: &Arc<str>) -> Outcome {
        let container = self.container(id)?;
        let name = &container.spec.name;
        valid::reason(reason)?;
        if span < Span::seconds(1) || span > ChecksHold::SPAN_MAX {
            return Err(invalid("for_ms", "health checks can be suspended for 1 s to 24 h"));
        }
        // The operator would believe that it fails over.
        if container.failure_history().hold.is_some() {
            return Err(wrong_state(format!("{name} is on hold, also for failovers; unhold it first")));
        }
        let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        let text = format!("the health checks of {name} are suspended for {span}{why}");
        self.tell_of_repair(RepairNews::ChecksHeld, Some(id), &text);
        let hold = ChecksHold { until: self.state.clock().after(span), reason: Arc::clone(reason) };
        self.put(Container { checks_hold: Some(Arc::new(hold)), ..container });
        Ok(Done::Container(id))
    }

    /// Refused if an operator has extended the suspension since this was planned.
    pub(super) fn expire_checks_hold(&mut self, id: ContainerId) -> Outcome {
        let container = self.container(id)?;
        if container.checks_hold.as_ref().is_none_or(|hold| self.state.clock() < hold.until) {
            return Err(wrong_state(format!("no suspension of the checks of {} has run out", container.spec.name)));
        }
        self.resume_checks(container);
        Ok(Done::Container(id))
    }

    /// `Unhold`, which ends both kinds of hold.
    pub(super) fn end_holds(&mut self, id: ContainerId) -> Outcome {
        let outcome = self.unhold(id);
        let container = self.container(id)?;
        if container.checks_hold.is_none() {
            return outcome;
        }
        self.resume_checks(container.forgiven());
        Ok(Done::Container(id))
    }

    fn resume_checks(&mut self, container: Container) {
        let text = format!("the suspension of the health checks of {} has ended", container.spec.name);
        self.tell_of_repair(RepairNews::ChecksResumed, Some(container.id), &text);
        self.put(Container { checks_hold: None, ..container });
    }
}
