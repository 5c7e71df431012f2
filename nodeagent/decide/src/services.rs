//! Orders the node's part in balanced services from the driver, and reports to the leader what the driver finds.
//! Directors fall silent shortly before a majority can suspect the node, so that the old director of an address is
//! silent before the new one begins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::{ToLeader, WantedService};
use cluster::{
    ContainerId, DirectorFinding, Epoch, Incarnation, MemberFinding, Moment, Name, ServiceFinding, ServiceId, Span,
};

use crate::actual::Phase;
use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;
use crate::reports::Repeat;

/// Time for which the first report of an agent waits for every member and director. A report without one of them
/// would take it out of its service.
const FIRST_REPORT_WITHIN: Span = Span::seconds(1);

/// Everything that the driver must do for services. Replaces the order before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Balancing {
    pub incarnation: Incarnation,
    /// `None` while the node has no incarnation: it directs nothing, and members stay as they are.
    pub services: Option<Arc<[WantedService]>>,
    /// The members that have a network by now.
    pub running: BTreeSet<(ContainerId, Epoch)>,
    /// Directors drop everything and announce nothing.
    pub muted: bool,
}

/// A finding of the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Balanced {
    Director(DirectorFinding),
    Member(MemberFinding),
}

/// Counts the checks of one member: a single failure does not take it out, and a single success does not bring it back.
#[derive(Clone, Debug, Default)]
pub struct Readiness {
    /// `None` before the first check; then the reason why it is not ready, if any.
    verdict: Option<Option<Arc<str>>>,
    /// The last check went against the verdict.
    doubted: bool,
}

impl Readiness {
    /// Takes the result of a check, and returns why the member is not ready.
    pub fn checked(&mut self, fault: Option<Arc<str>>) -> Option<Arc<str>> {
        let differs = self.verdict.as_ref().is_some_and(|verdict| verdict.is_some() != fault.is_some());
        self.doubted = differs && !self.doubted;
        if !self.doubted {
            self.verdict = Some(fault);
        }
        self.verdict.clone().flatten()
    }

    pub fn is_ready(&self) -> bool {
        self.verdict == Some(None)
    }

    /// Returns the time to the next check: short while the member is missed.
    pub fn pause(&self) -> Span {
        if self.is_ready() && !self.doubted { Span::seconds(2) } else { Span::millis(250) }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    /// The services of the newest desired set.
    pub wanted: Arc<[WantedService]>,
    ordered: Option<Arc<Balancing>>,
    directors: BTreeMap<(ServiceId, u8), DirectorFinding>,
    members: BTreeMap<(ServiceId, ContainerId, Epoch), MemberFinding>,
    /// Orders or findings have changed since the report was made.
    stirred: bool,
    report: Vec<(Name, Arc<ServiceFinding>)>,
    owed: Option<Repeat>,
    /// End of the wait for the first report; `None` before the first desired set.
    first_by: Option<Moment>,
}

impl Services {
    pub fn found(&mut self, service: ServiceId, what: Balanced) {
        self.stirred = true;
        match what {
            Balanced::Director(found) => drop(self.directors.insert((service, found.place), found)),
            Balanced::Member(found) => drop(self.members.insert((service, found.container, found.epoch), found)),
        }
    }

    /// Repeats the report, because the leader has changed.
    pub fn repeat(&mut self, now: Moment) {
        self.owed = self.owed.map(|_| Repeat::at_once(now));
    }

    /// Makes the report from the findings about what is ordered, and forgets the others.
    fn make_report(&mut self, now: Moment) {
        let Some(order) = self.ordered.clone() else { return };
        let Some(services) = &order.services else { return };
        let (mut directors, mut members) = (std::mem::take(&mut self.directors), std::mem::take(&mut self.members));
        let (mut report, mut is_whole) = (Vec::new(), true);
        for service in services.iter() {
            let mut finding = ServiceFinding { incarnation: order.incarnation, ..ServiceFinding::default() };
            for (place, address) in (0..=u8::MAX).zip(&service.addresses).filter(|(_, it)| it.term.is_some()) {
                let found = directors.remove(&(service.id, place)).filter(|found| Some(found.term) == address.term);
                is_whole &= found.is_some();
                finding.directors.extend(found);
            }
            for member in service.members.iter().filter(|it| order.running.contains(&(it.container, it.epoch))) {
                let found = members.remove(&(service.id, member.container, member.epoch));
                is_whole &= found.is_some();
                finding.members.extend(found);
            }
            self.directors.extend(finding.directors.iter().map(|it| ((service.id, it.place), it.clone())));
            self.members.extend(finding.members.iter().map(|it| ((service.id, it.container, it.epoch), it.clone())));
            report.push((service.name.clone(), Arc::new(finding)));
        }
        let first_by = *self.first_by.get_or_insert(now + FIRST_REPORT_WITHIN);
        if report != self.report {
            self.report = report;
            self.owed = Some(Repeat::at_once(if is_whole { now } else { now.max(first_by) }));
        }
    }
}

impl Agent {
    /// Orders what has changed for services.
    pub(crate) fn balance(&mut self, now: Moment) {
        let services = match self.phase {
            AgentPhase::Serving { .. } if self.desired.is_known() => Some(self.services.wanted.clone()),
            // The directors of the agent before go on until this one knows better.
            AgentPhase::Serving { .. } | AgentPhase::Waking => return,
            AgentPhase::Ending(_) | AgentPhase::Registering { .. } | AgentPhase::Left { .. } => None,
        };
        let members = services.iter().flat_map(|services| services.iter()).flat_map(|service| &service.members);
        let has_network = |key: &_| {
            let phase = self.actual.get(*key).map(|work| &work.phase);
            matches!(phase, Some(Phase::Running | Phase::Halting { .. } | Phase::Stopping { .. }))
        };
        let running = members.map(|member| (member.container, member.epoch)).filter(has_network).collect();
        let muted = self.muted_from().is_some_and(|from| from <= now);
        let order = Balancing { incarnation: self.journal.incarnation, services, running, muted };
        if self.services.ordered.as_deref() != Some(&order) {
            let order = Arc::new(order);
            self.out.push(Effect::Balance(order.clone()));
            (self.services.ordered, self.services.stirred) = (Some(order), true);
        }
        if std::mem::take(&mut self.services.stirred) {
            self.services.make_report(now);
        }
    }

    /// Returns when directors fall silent without a further acknowledgement: a quarter of a heartbeat before suspicion.
    fn muted_from(&self) -> Option<Moment> {
        let directs = self.services.wanted.iter().any(|service| service.directing.is_some());
        Some(self.lease.renewed().filter(|_| directs)? + self.terms.named.heartbeat.scaled_up(9, 4))
    }

    pub(crate) fn next_muting(&self, now: Moment) -> Option<Moment> {
        self.muted_from().filter(|from| *from > now)
    }

    pub(crate) fn tell_services(&mut self, now: Moment) {
        let Some(owed) = self.services.owed.as_mut().filter(|owed| owed.due <= now) else { return };
        owed.said(now);
        let (incarnation, findings) = (self.journal.incarnation, self.services.report.clone());
        self.out.push(Effect::ToLeader(ToLeader::Serves { incarnation, findings }));
    }

    pub(crate) fn next_services(&self) -> Option<Moment> {
        self.services.owed.map(|owed| owed.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_checks_in_a_row_change_readiness() {
        let mut readiness = Readiness::default();
        let passes = [true, false, true, false, false, true, false, true, true];
        let ready = passes.map(|passes| readiness.checked((!passes).then(|| "refused".into())).is_none());
        assert_eq!(ready, [true, true, true, true, false, false, false, false, true]);
    }
}
