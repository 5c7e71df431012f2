//! The leader's part in balanced services: finds the nodes that services must do without, and turns the reports of
//! nodes into commands. The planner decides what follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::apply::check_finding;
use cluster::command::{Command, Done, ServiceCommand};
use cluster::{ContainerId, Event, Incarnation, Moment, Name, NodeId, Outcome, ServiceFinding, Span, State};

use super::Draft;
use super::silence::Silence;

/// Time for which a node must be heard again before its members get new connections, so that a flapping one does not.
const HEARD_AGAIN_FOR: Span = Span::seconds(10);

/// The nodes that a majority has not heard lately.
#[derive(Default)]
pub struct Unheard {
    nodes: BTreeMap<NodeId, LastSilence>,
}

struct LastSilence {
    incarnation: Incarnation,
    at: Moment,
}

impl Unheard {
    /// Updates the nodes. Returns whether they have changed, if there is a service to which that matters.
    pub fn watch(&mut self, draft: &Draft<'_>, silence: &Silence) -> bool {
        let nodes_before = self.nodes();
        let suspicion = draft.state.settings().terms.suspicion();
        for silent in silence.older_than(suspicion) {
            self.nodes.insert(silent.node, LastSilence { incarnation: silent.incarnation, at: draft.now });
        }
        self.nodes.retain(|node, last_silence| last_silence.still_counts(draft, *node));

        let has_changed = !self.nodes.keys().eq(&nodes_before);
        has_changed && draft.state.services().next().is_some()
    }

    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.nodes.keys().copied().collect()
    }
}

impl LastSilence {
    /// Whether the silence is recent, and the node has not registered again since.
    fn still_counts(&self, draft: &Draft<'_>, node: NodeId) -> bool {
        let Some(node) = draft.state.node(node) else { return false };
        node.health.incarnation() == self.incarnation && draft.now.since(self.at) < HEARD_AGAIN_FOR
    }
}

/// Whether an applied entry may change the plan for a service. Many such entries have no event, or one that changes no
/// placement.
pub fn are_concerned(state: &State, events: &[Event], outcome: &Outcome) -> bool {
    match outcome {
        Ok(Done::Service(_)) => true,
        Ok(Done::Container(id)) => events.is_empty() && is_service_member(state, *id),
        // The report of a node may make it fit for an address.
        Ok(Done::Node(_)) if events.is_empty() => state.services().next().is_some(),
        _ => events.iter().filter_map(Event::container).any(|id| is_service_member(state, id)),
    }
}

fn is_service_member(state: &State, id: ContainerId) -> bool {
    state.container(id).is_some_and(|container| !container.spec.services.is_empty())
}

/// Proposes the findings of `node` that are new and valid.
pub fn reported(
    node: NodeId,
    incarnation: Incarnation,
    findings: &[(Name, Arc<ServiceFinding>)],
    draft: &mut Draft<'_>,
) {
    let empty = Arc::new(ServiceFinding { incarnation, ..ServiceFinding::default() });
    let findings: BTreeMap<&Name, _> = findings.iter().map(|(name, finding)| (name, finding)).collect();
    for service in draft.state.services() {
        // A report is complete, so the node has no part in a service that it leaves out.
        let finding = findings.get(&service.name).copied().unwrap_or(&empty);
        let is_valid = finding.incarnation == incarnation && check_finding(finding).is_ok();
        if !is_valid {
            continue;
        }
        let stored = service.findings.get(&node).unwrap_or(&empty);
        let changes_state = service.finding_after(node, finding) != **stored;
        if changes_state {
            let command = ServiceCommand::Report { node, finding: Arc::clone(finding) };
            draft.propose(Command::Service { service: service.name.clone(), command });
        }
    }
}
