//! Records that the probes of a container have passed, and asks for new probes.
//! Rule: a report counts only if it names the newest recheck.

use std::sync::Arc;

use super::Step;
use crate::command::Reported;
use crate::event::{Event, PlannedEvent};
use crate::model::container::{Container, Observed, Placement, Status};
use crate::model::time::WallTime;
use crate::query::readiness::{is_fresh_pass, rechecks};

impl Step<'_> {
    /// Its probes pass. The report that it runs may have been lost.
    pub(super) fn probes_passed(&mut self, container: Container, report: &Reported) {
        if container.assignment().is_none_or(|held| !is_fresh_pass(self.state, held, report)) {
            return;
        }
        let (id, name) = (container.id, container.spec.name.clone());
        let is_alone = container.spec.backup.is_drill
            || container.spec.group.is_none() && self.state.has_level(crate::level::UPDATES);
        self.observe(container, &Observed::Running);
        let is_news = |status: &&Arc<Status>| status.observed == Observed::Running && status.ready_since == WallTime(0);
        if let Some(status) = self.state.status(id).filter(is_news) {
            let status = Status { ready_since: self.state.clock(), ..Status::clone(status) };
            let node = status.node;
            self.events.push(match is_alone {
                true => Event::ContainerReady { container: id, name, node },
                false => Event::Planned(PlannedEvent::MemberReady { container: id, name, node }),
            });
            self.state.put_status(id, status);
        }
    }

    /// Makes the readiness of `container` unknown until probes that begin from now on have passed. The caller writes it.
    pub(super) fn recheck(&mut self, mut container: Container) -> Container {
        match &mut container.placement {
            Placement::Assigned(held) if rechecks(self.state, held.node) => held.recheck = self.index,
            _ => return container,
        }
        let Some(status) = self.state.status(container.id).filter(|it| it.epoch == container.epoch).cloned() else {
            return container;
        };
        self.state.put_status(container.id, Status { ready_since: WallTime(0), ..Status::clone(&status) });
        // The time for which it has run well begins anew with the next report.
        if status.ran_well(self.state.clock()) { container.forgiven() } else { container }
    }
}

/// Whether the same epoch gets other probes. A container on hold has none.
pub(super) fn has_new_probes(old: &Container, new: &Container) -> bool {
    let is_released = old.is_on_hold() && !new.is_on_hold();
    old.epoch == new.epoch && (is_released || old.spec.health.probes != new.spec.health.probes)
}
