//! The leader's part in load-balanced services. Finds the silent nodes, whose containers should get no new connections,
//! and turns the reports of nodes into commands. The planner decides what follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::apply::check_finding;
use cluster::command::{Command, Done, ServiceCommand};
use cluster::{ContainerId, Event, Incarnation, Moment, Name, NodeId, Outcome, ServiceFinding, Span, State};

use super::Draft;
use super::silence::Silence;

/// A silent node must be heard again for this long before its containers get new connections. This keeps connections
/// away from a flapping node.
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
    /// Updates the set of unheard nodes. Returns true if the set has changed and the cluster has at least one service.
    pub fn watch(&mut self, draft: &Draft<'_>, silence: &Silence) -> bool {
        let nodes_before = self.nodes();
        let suspicion = draft.state.settings().terms.suspicion();
        for silent in silence.older_than(suspicion) {
            self.nodes.insert(silent.node, LastSilence { incarnation: silent.incarnation, at: draft.now });
        }
        self.nodes.retain(|node, last_silence| last_silence.still_counts(draft, *node));

        let has_changed = self.nodes.keys().ne(&nodes_before);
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

/// Whether an applied entry may change the plan for a service. The outcome is checked as well as the events, because
/// many such entries have no event.
pub fn may_change_service_plan(state: &State, events: &[Event], outcome: &Outcome) -> bool {
    match outcome {
        Ok(Done::Service(_)) => true,
        Ok(Done::Container(id)) => events.is_empty() && is_service_member(state, *id),
        // After a new report, the node may be able to host the address of a service.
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
        // A report lists every service that the node takes part in. A service that is not listed gets an empty finding.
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
