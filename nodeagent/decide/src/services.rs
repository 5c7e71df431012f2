//! Tells the driver this node's part in balanced services, and reports the driver's findings to the leader. A
//! *director* answers for a service's address. It falls silent shortly before a majority can suspect its node, so that
//! the old director of an address is silent before the new director begins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::{ToLeader, WantedService};
use cluster::{
    ContainerId, DirectorFinding, Epoch, Incarnation, MemberFinding, Moment, Name, ServiceFinding, ServiceId, Span,
};

use crate::actual::{Key, Phase};
use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;
use crate::reports::Repeat;

/// Longest time that an agent's first report waits for findings about all members and directors. The leader would take
/// a member or director that is missing from the report out of its service.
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
    is_in_doubt: bool,
}

impl Readiness {
    /// Takes the result of a check, and returns why the member is not ready.
    pub fn checked(&mut self, fault: Option<Arc<str>>) -> Option<Arc<str>> {
        let contradicts_verdict = match &self.verdict {
            Some(earlier_fault) => earlier_fault.is_some() != fault.is_some(),
            None => false,
        };
        // The first check against the verdict only raises a doubt. The second in a row changes it.
        if contradicts_verdict && !self.is_in_doubt {
            self.is_in_doubt = true;
        } else {
            self.is_in_doubt = false;
            self.verdict = Some(fault);
        }
        self.verdict.clone().flatten()
    }

    pub fn is_ready(&self) -> bool {
        self.verdict == Some(None)
    }

    /// Returns the time to the next check. It is short while the member is not ready, or its last check has failed.
    pub fn pause(&self) -> Span {
        if self.is_ready() && !self.is_in_doubt { Span::seconds(2) } else { Span::millis(250) }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    /// The services of the newest desired set.
    pub wanted: Arc<[WantedService]>,
    /// The last order that the driver has got.
    ordered: Option<Arc<Balancing>>,
    findings: DriverFindings,
    /// Orders or findings have changed since the report was made.
    is_report_outdated: bool,
    /// The newest report for the leader, and when it is sent next.
    report: Vec<(Name, Arc<ServiceFinding>)>,
    next_report: Option<Repeat>,
    /// End of the wait for the first report; `None` before the first desired set.
    first_report_by: Option<Moment>,
}

/// The driver's newest finding about each director and each member.
#[derive(Clone, Debug, Default)]
struct DriverFindings {
    /// By service, and by the index of the address in it.
    directors: BTreeMap<(ServiceId, u8), DirectorFinding>,
    members: BTreeMap<(ServiceId, ContainerId, Epoch), MemberFinding>,
}

impl DriverFindings {
    fn add_director(&mut self, service: ServiceId, director: DirectorFinding) {
        self.directors.insert((service, director.place), director);
    }

    fn add_member(&mut self, service: ServiceId, member: MemberFinding) {
        self.members.insert((service, member.container, member.epoch), member);
    }

    /// Removes and returns the findings about the ordered directors and members of `service`. The second value is true
    /// if no finding was missing.
    fn take_service(&mut self, service: &WantedService, order: &Balancing) -> (ServiceFinding, bool) {
        let mut finding = ServiceFinding { incarnation: order.incarnation, ..ServiceFinding::default() };
        let mut is_complete = true;
        for (place, address) in (0..=u8::MAX).zip(&service.addresses) {
            // Only the addresses that this node directs have a term.
            let Some(term) = address.term else { continue };
            match self.directors.remove(&(service.id, place)) {
                Some(director) if director.term == term => finding.directors.push(director),
                _ => is_complete = false,
            }
        }
        for member in &service.members {
            if !order.running.contains(&(member.container, member.epoch)) {
                continue;
            }
            match self.members.remove(&(service.id, member.container, member.epoch)) {
                Some(member) => finding.members.push(member),
                None => is_complete = false,
            }
        }
        (finding, is_complete)
    }
}

impl Services {
    /// Takes a finding of the driver.
    pub fn found(&mut self, service: ServiceId, finding: Balanced) {
        self.is_report_outdated = true;
        match finding {
            Balanced::Director(director) => self.findings.add_director(service, director),
            Balanced::Member(member) => self.findings.add_member(service, member),
        }
    }

    /// Repeats the report, because the leader has changed.
    pub fn repeat(&mut self, now: Moment) {
        if self.next_report.is_some() {
            self.next_report = Some(Repeat::at_once(now));
        }
    }

    /// Builds the report from the findings about ordered directors and members. Drops all other findings.
    fn make_report(&mut self, now: Moment) {
        let Some(order) = self.ordered.clone() else { return };
        let Some(services) = &order.services else { return };

        let mut all_findings = std::mem::take(&mut self.findings);
        let mut report = Vec::new();
        let mut is_complete = true;
        for service in services.iter() {
            let (finding, is_service_complete) = all_findings.take_service(service, &order);
            is_complete &= is_service_complete;
            // The findings that are reported are kept for the next report.
            for director in &finding.directors {
                self.findings.add_director(service.id, director.clone());
            }
            for member in &finding.members {
                self.findings.add_member(service.id, member.clone());
            }
            report.push((service.name.clone(), Arc::new(finding)));
        }

        let first_report_by = *self.first_report_by.get_or_insert(now + FIRST_REPORT_WITHIN);
        if report != self.report {
            // A new agent waits for the missing findings. A report without a member would take it out of its service.
            let due = if is_complete { now } else { now.max(first_report_by) };
            self.report = report;
            self.next_report = Some(Repeat::at_once(due));
        }
    }
}

impl Agent {
    /// Orders what has changed for services.
    pub(crate) fn balance(&mut self, now: Moment) {
        let services = match self.phase {
            AgentPhase::Serving { .. } if self.desired.is_known() => Some(self.services.wanted.clone()),
            // Without a desired set, leave the directors as the previous agent has set them up.
            AgentPhase::Serving { .. } | AgentPhase::Waking => return,
            AgentPhase::Ending(_) | AgentPhase::Registering { .. } | AgentPhase::Left { .. } => None,
        };
        let running = self.members_with_network(services.as_deref().unwrap_or_default());
        let muted = self.muted_from().is_some_and(|from| from <= now);
        let order = Balancing { incarnation: self.journal.incarnation, services, running, muted };

        if self.services.ordered.as_deref() != Some(&order) {
            let order = Arc::new(order);
            self.out.push(Effect::Balance(order.clone()));
            self.services.ordered = Some(order);
            self.services.is_report_outdated = true;
        }
        if self.services.is_report_outdated {
            self.services.is_report_outdated = false;
            self.services.make_report(now);
        }
    }

    /// Returns the members of `services` that have started on this node, and have not ended yet.
    fn members_with_network(&self, services: &[WantedService]) -> BTreeSet<Key> {
        let mut running = BTreeSet::new();
        for member in services.iter().flat_map(|service| &service.members) {
            let key = (member.container, member.epoch);
            let Some(work) = self.actual.get(key) else { continue };
            if matches!(work.phase, Phase::Running | Phase::Halting { .. } | Phase::Stopping { .. }) {
                running.insert(key);
            }
        }
        running
    }

    /// Returns when directors fall silent without a further acknowledgement, or `None` if this node has no director.
    fn muted_from(&self) -> Option<Moment> {
        let has_director = self.services.wanted.iter().any(|service| service.directing.is_some());
        if !has_director {
            return None;
        }
        // Directors fall silent 2.25 heartbeat intervals after the last renewal. That is a quarter of an interval
        // before a majority can suspect the node and choose another director, so two never answer for one address.
        let renewed_at = self.lease.renewed()?;
        Some(renewed_at + self.terms.announced.heartbeat.scaled_up(9, 4))
    }

    pub(crate) fn next_muting(&self, now: Moment) -> Option<Moment> {
        self.muted_from().filter(|from| *from > now)
    }

    /// Sends the report about services, if it is due.
    pub(crate) fn tell_services(&mut self, now: Moment) {
        let Some(repeat) = &mut self.services.next_report else { return };
        if now < repeat.due {
            return;
        }
        repeat.mark_sent(now);
        let report = ToLeader::Serves { incarnation: self.journal.incarnation, findings: self.services.report.clone() };
        self.out.push(Effect::ToLeader(report));
    }

    pub(crate) fn next_services(&self) -> Option<Moment> {
        self.services.next_report.map(|repeat| repeat.due)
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
