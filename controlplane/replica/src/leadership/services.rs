//! The leader's part in balanced services: finds the nodes that services must do without, and turns the reports of
//! nodes into commands. The planner decides what follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::apply::check_finding;
use cluster::command::{Command, Done, ServiceCommand};
use cluster::{ContainerId, Event, Incarnation, Moment, Name, NodeId, Outcome, ServiceFinding, Span, State};

use super::Draft;
use super::silence::Silence;
use crate::proposals::Origin;

/// Time for which a node must be heard again before its members get new connections, so that a flapping one does not.
const HEARD_AGAIN_FOR: Span = Span::seconds(10);

/// The nodes that a majority has not heard lately, each with its incarnation and the last moment of its silence.
#[derive(Default)]
pub struct Unheard(BTreeMap<NodeId, (Incarnation, Moment)>);

impl Unheard {
    /// Returns whether the nodes have changed in a way that matters to a service.
    pub fn watch(&mut self, draft: &Draft<'_>, silence: &Silence) -> bool {
        let before = self.nodes();
        let silent = silence.older_than(draft.state.settings().terms.suspicion());
        self.0.extend(silent.map(|(node, incarnation, _)| (node, (incarnation, draft.now))));
        self.0.retain(|node, (incarnation, last)| {
            let is_same = draft.state.node(*node).is_some_and(|node| node.health.incarnation() == *incarnation);
            is_same && draft.now.since(*last) < HEARD_AGAIN_FOR
        });
        !self.0.keys().eq(&before) && draft.state.services().next().is_some()
    }

    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }
}

/// Whether an applied entry may change the plan for a service. Many such entries have no event, or one that changes no
/// placement.
pub fn are_concerned(state: &State, events: &[Event], outcome: &Outcome) -> bool {
    let is_member = |id: ContainerId| state.container(id).is_some_and(|it| !it.spec.services.is_empty());
    match outcome {
        Ok(Done::Service(_)) => true,
        Ok(Done::Container(id)) => events.is_empty() && is_member(*id),
        // The report of a node may make it fit for an address.
        Ok(Done::Node(_)) if events.is_empty() => state.services().next().is_some(),
        _ => events.iter().filter_map(Event::container).any(is_member),
    }
}

/// Proposes what is new in the report of `node`. A service that it leaves out has nothing there.
pub fn reported(
    node: NodeId,
    incarnation: Incarnation,
    findings: &[(Name, Arc<ServiceFinding>)],
    draft: &mut Draft<'_>,
) {
    let nothing = Arc::new(ServiceFinding { incarnation, ..ServiceFinding::default() });
    let findings: BTreeMap<&Name, _> = findings.iter().map(|(name, finding)| (name, finding)).collect();
    for service in draft.state.services() {
        let finding = findings.get(&service.name).copied().unwrap_or(&nothing);
        let kept = service.findings.get(&node).unwrap_or(&nothing);
        let is_sound = finding.incarnation == incarnation && check_finding(finding).is_ok();
        if is_sound && service.finding_after(node, finding) != **kept {
            let command = ServiceCommand::Report { node, finding: Arc::clone(finding) };
            draft.propose.push((Origin::Duty, None, Command::Service { service: service.name.clone(), command }));
        }
    }
}
