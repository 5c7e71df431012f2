//! Says whether a member of a service may get new connections, and if not, why. The planner acts on the answer, and
//! `service show` and `container why` print it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::model::container::{Container, Observed, Order};
use crate::model::ids::NodeId;
use crate::model::reason::Reason;
use crate::model::service::{BUCKETS, FIRST_BUCKET, MemberFinding, Service};
use crate::state::State;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendStatus {
    Ready,
    /// It runs, but a check or a probe fails.
    Unready(Arc<str>),
    /// An operator has drained it.
    Drained,
    Weightless,
    /// It no longer names the service.
    Parted,
    /// It is to be stopped or moved.
    Stopping,
    /// Its node is being fenced. It may still run.
    Fencing,
    NotRunning,
}

/// Returns the standing of `container` in `service`, as far as the state tells.
pub fn backend_status(state: &State, service: &Service, container: &Container) -> BackendStatus {
    let status = state.status(container.id).filter(|status| status.epoch == container.epoch);
    let (Some(assignment), Some(status)) = (container.assignment(), status) else { return BackendStatus::NotRunning };
    if !matches!(status.observed, Observed::Running | Observed::Stopping) || container.job.is_some() {
        return BackendStatus::NotRunning;
    }
    let Some(part) = container.spec.member_of(&service.name) else { return BackendStatus::Parted };
    let is_up = state.node(assignment.node).and_then(|node| node.up()) == Some(assignment.incarnation);
    match assignment.order {
        _ if !is_up => return BackendStatus::Fencing,
        Order::Stop { .. } | Order::Handoff { .. } | Order::Blocked { .. } => return BackendStatus::Stopping,
        _ if status.observed == Observed::Stopping => return BackendStatus::Stopping,
        _ if part.out => return BackendStatus::Drained,
        _ if part.weight == 0 => return BackendStatus::Weightless,
        _ => {}
    }
    match (member_finding(service, container), &status.unready) {
        (None, _) => BackendStatus::Unready("its node has not reported a check yet".into()),
        (Some(MemberFinding { fault: Some(fault), .. }), _) | (_, Some(fault)) => {
            BackendStatus::Unready(Arc::clone(fault))
        }
        (Some(_), None) => BackendStatus::Ready,
    }
}

/// Returns what the node of `container` has reported about its present epoch.
pub fn member_finding<'s>(service: &'s Service, container: &Container) -> Option<&'s MemberFinding> {
    let assignment = container.assignment()?;
    let found = service.findings.get(&assignment.node).filter(|found| found.incarnation == assignment.incarnation)?;
    found.members.iter().find(|it| (it.container, it.epoch) == (container.id, assignment.epoch))
}

/// Whether the stop of `container` waits for connections to one of its services.
pub fn is_draining(state: &State, container: &Container) -> bool {
    let mut services = container.spec.services.iter().filter_map(|part| state.service(&part.service));
    services.any(|service| {
        service.table.backend(container.id, container.epoch).is_some_and(|(_, backend)| !backend.released)
    })
}

/// Returns the nodes that have orders about `service`, or have had some.
pub fn nodes_of(state: &State, service: &Service) -> BTreeSet<NodeId> {
    let members = state.service_members(&service.name).filter_map(|it| Some(it.assignment()?.node));
    let directors = service.addresses.iter().filter_map(|address| Some(address.director?.node));
    members.chain(directors).chain(service.findings.keys().copied()).collect()
}

/// Says in a few words what `container` gets of `service`, and why.
pub fn explain(state: &State, service: &Service, container: &Container) -> String {
    let backend_status = backend_status(state, service, container);
    let Some((place, backend)) = service.table.backend(container.id, container.epoch) else {
        return match backend_status {
            BackendStatus::Ready => "ready, but other backends get the connections".to_owned(),
            backend_status => backend_status.to_string(),
        };
    };
    if let Some(out) = &backend.out {
        let reason = if backend_status == BackendStatus::Ready { out.to_string() } else { backend_status.to_string() };
        return match backend.leaving.filter(|_| !backend.released) {
            Some(_) => format!("{reason}; its open connections get up to {} to end", service.spec.drain),
            None => format!("{reason}; its open connections go on"),
        };
    }
    let is_first = service.table.buckets[FIRST_BUCKET].owner == Some(place);
    let percent = (service.table.owned(place) * 100 + BUCKETS / 2) / BUCKETS;
    let gets = match (service.table.owned(place), is_first) {
        (0, _) => "gets the new connections as the first in rank".to_owned(),
        (_, false) => format!("gets {percent} % of new connections"),
        (_, true) => format!("gets {percent} % of new connections, and is the first in rank"),
    };
    match backend_status {
        BackendStatus::Ready => gets,
        backend_status => format!("{gets}, although {backend_status}"),
    }
}

impl BackendStatus {
    pub(crate) fn reason(&self) -> Reason {
        match self {
            BackendStatus::Ready => Reason::BackendReady,
            BackendStatus::Unready(fault) => Reason::BackendUnready { fault: Arc::clone(fault) },
            BackendStatus::Drained => Reason::BackendDrained,
            BackendStatus::Weightless => Reason::BackendWeightless,
            BackendStatus::Parted => Reason::BackendLeft,
            BackendStatus::Stopping => Reason::IsToStop,
            BackendStatus::Fencing => Reason::NodeIsBeingFenced,
            BackendStatus::NotRunning => Reason::NotRunning,
        }
    }
}

impl fmt::Display for BackendStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason().fmt(f)
    }
}
