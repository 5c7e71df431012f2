//! The leader's part in mirrors: turns the reports of nodes into commands, and finds the nodes whose orders may have changed.

use std::collections::BTreeSet;

use cluster::apply::check_mirror_finding;
use cluster::command::{Done, MirrorCommand};
use cluster::query::volumes::is_news;
use cluster::{Command, Event, Incarnation, MirrorFinding, NodeId, Outcome, State, VolumeId};

use super::Draft;
use crate::proposals::Origin;

/// Whether an entry without an event may change a plan: a copy has another state, or a node has found a storage.
pub fn are_concerned(state: &State, outcome: &Outcome) -> bool {
    matches!(outcome, Ok(Done::Volume(_) | Done::Node(_))) && state.mirrors().next().is_some()
}

pub fn nodes_concerned(state: &State, events: &[Event], outcome: &Outcome) -> BTreeSet<NodeId> {
    if !state.storages().any(|storage| storage.kind.has_devices()) {
        return BTreeSet::new();
    }
    let mut volumes: BTreeSet<VolumeId> = BTreeSet::new();
    volumes.extend(if let Ok(Done::Volume(volume)) = outcome { Some(*volume) } else { None });
    // Its peers follow the room and the loss of its disk.
    if let Ok(Done::Node(node)) = outcome {
        volumes.extend(state.storages().flat_map(|storage| state.mirrors_on(*node, &storage.name)).map(|it| it.volume));
    }
    for event in events {
        match event {
            // Nothing names the nodes of a mirror that is gone, or the disk of a run.
            Event::ContainerDeleted { .. } | Event::Backup(_) => return state.nodes().map(|node| node.id).collect(),
            Event::Shutdown(_) | Event::LevelRaised { .. } => volumes.extend(state.mirrors().map(|it| it.volume)),
            Event::NodeRegistered { node, .. } | Event::FencingBegun { node, .. } | Event::NodeFenced { node, .. } => {
                volumes.extend(state.mirrors().filter(|it| it.copy_on(*node).is_some()).map(|it| it.volume))
            }
            Event::Disk { disk, .. } => volumes.extend(state.disk(disk).map(|disk| VolumeId::from(disk.id))),
            _ => {}
        }
        let containers = event.container().and_then(|id| state.container(id)).into_iter();
        volumes.extend(containers.flat_map(|it| state.mirrors_for(it.id, it.spec_in_force())).map(|it| it.volume));
    }
    volumes.into_iter().flat_map(|volume| state.mirrors_of(volume)).flat_map(|mirror| mirror.nodes()).collect()
}

/// Proposes what is new in the report of `node`.
pub fn reported(node: NodeId, incarnation: Incarnation, findings: Vec<MirrorFinding>, draft: &mut Draft<'_>) {
    for finding in findings {
        if is_news(draft.state, (node, incarnation), &finding) && check_mirror_finding(&finding).is_ok() {
            let (volume, storage) = (finding.volume, finding.storage.clone());
            let command = MirrorCommand::Report { node, incarnation, finding: Box::new(finding) };
            draft.propose.push((Origin::Duty, None, Command::Mirror { volume, storage, command }));
        }
    }
}
