//! The leader's part in mirrors: turns the reports of nodes into commands, and finds the nodes whose orders may have
//! changed.

use std::collections::BTreeSet;

use cluster::apply::check_mirror_finding;
use cluster::command::{Done, MirrorCommand};
use cluster::query::volumes::is_news;
use cluster::{Command, Event, Incarnation, MirrorFinding, NodeId, Outcome, State, VolumeId};

use super::Draft;

/// Whether an applied entry may change the plan for a mirror, even if it has no event. For example, the state of a copy
/// has changed, or a node has found a storage.
pub fn may_change_mirror_plan(state: &State, outcome: &Outcome) -> bool {
    let is_about_volume_or_node = matches!(outcome, Ok(Done::Volume(_) | Done::Node(_)));
    is_about_volume_or_node && state.mirrors().next().is_some()
}

/// Returns the nodes whose orders about mirrors an applied entry may have changed.
pub fn nodes_concerned(state: &State, events: &[Event], outcome: &Outcome) -> BTreeSet<NodeId> {
    if !state.storages().any(|storage| storage.kind.has_devices()) {
        return BTreeSet::new();
    }
    // After these events the affected nodes cannot be looked up: the mirror of a deleted container is gone, and the
    // state does not name the disk of a backup run. So return all nodes.
    let concerns_all = events.iter().any(|event| matches!(event, Event::ContainerDeleted { .. } | Event::Backup(_)));
    if concerns_all {
        return state.nodes().map(|node| node.id).collect();
    }

    let mut volumes = volumes_of_outcome(state, outcome);
    for event in events {
        add_volumes_of_event(&mut volumes, state, event);
    }

    let mut nodes = BTreeSet::new();
    for volume in volumes {
        for mirror in state.mirrors_of(volume) {
            nodes.extend(mirror.nodes());
        }
    }
    nodes
}

fn volumes_of_outcome(state: &State, outcome: &Outcome) -> BTreeSet<VolumeId> {
    let mut volumes = BTreeSet::new();
    match outcome {
        Ok(Done::Volume(volume)) => {
            volumes.insert(*volume);
        }
        // A node's report affects all mirrors with a copy on that node. The orders for the other copies depend on the
        // node's free space, and on whether it has lost its disk.
        Ok(Done::Node(node)) => {
            for storage in state.storages() {
                volumes.extend(state.mirrors_on(*node, &storage.name).map(|mirror| mirror.volume));
            }
        }
        _ => {}
    }
    volumes
}

fn add_volumes_of_event(volumes: &mut BTreeSet<VolumeId>, state: &State, event: &Event) {
    match event {
        Event::Shutdown(_) | Event::LevelRaised { .. } => volumes.extend(state.mirrors().map(|mirror| mirror.volume)),
        Event::NodeRegistered { node, .. } | Event::FencingBegun { node, .. } | Event::NodeFenced { node, .. } => {
            let with_copy_on_node = state.mirrors().filter(|mirror| mirror.copy_on(*node).is_some());
            volumes.extend(with_copy_on_node.map(|mirror| mirror.volume));
        }
        Event::Disk { disk, .. } => {
            if let Some(disk) = state.disk(disk) {
                volumes.insert(VolumeId::from(disk.id));
            }
        }
        _ => {}
    }
    if let Some(id) = event.container()
        && let Some(container) = state.container(id)
    {
        let mirrors = state.mirrors_for(container.id, container.spec_in_force());
        volumes.extend(mirrors.map(|mirror| mirror.volume));
    }
}

/// Proposes the findings of `node` that are new and valid.
pub fn reported(node: NodeId, incarnation: Incarnation, findings: Vec<MirrorFinding>, draft: &mut Draft<'_>) {
    for finding in findings {
        if is_news(draft.state, (node, incarnation), &finding) && check_mirror_finding(&finding).is_ok() {
            let volume = finding.volume;
            let storage = finding.storage.clone();
            let command = MirrorCommand::Report { node, incarnation, finding: Box::new(finding) };
            draft.propose(Command::Mirror { volume, storage, command });
        }
    }
}
