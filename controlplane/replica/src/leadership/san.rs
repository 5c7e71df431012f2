//! The leader's part in a SAN: proposes the reports of nodes about a LUN, and finds the nodes whose orders may have changed.

use std::sync::Arc;

use cluster::command::{Done, SanCommand};
use cluster::{Command, Entry, Event, Incarnation, LunReport, NodeId, Outcome, Revision, State};

use super::Draft;

/// Proposes the report if it would change the state now. The same report may do so later, when a wait has run out.
pub fn reported(node: NodeId, incarnation: Incarnation, report: Arc<LunReport>, draft: &mut Draft<'_>) {
    let command = Command::San(SanCommand::Report { node, incarnation, report });
    let entry = Entry { at: draft.wall, request: None, actor: None, command };
    let index = Revision(draft.state.revision().0 + 1);
    if cluster::apply(&mut draft.state.clone(), index, &entry).changed == Some(true) {
        draft.propose(entry.command);
    }
}

/// Returns the nodes whose orders about LUNs an applied entry may have changed.
pub fn nodes_concerned(state: &State, events: &[Event], outcome: &Outcome) -> Vec<NodeId> {
    if state.luns().next().is_none() {
        return Vec::new();
    }
    // The size of a LUN and the node that reads its labels depend on which nodes are up.
    let changes_nodes = |event: &Event| matches!(event, Event::NodeRegistered { .. } | Event::FencingBegun { .. });
    match outcome {
        _ if matches!(outcome, Ok(Done::Lun)) || events.iter().any(changes_nodes) => {
            state.nodes().map(|node| node.id).collect()
        }
        // Its report may show that its agent knows this kind now.
        Ok(Done::Node(node)) => vec![*node],
        _ => Vec::new(),
    }
}
