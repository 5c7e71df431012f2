//! Judges the volumes that nodes report as stalled: raises an alarm for each, and tells where a failover helps.

use super::{Reach, reach};
use crate::model::alarm::AlarmText;
use crate::model::container::Container;
use crate::model::decision::Trigger;
use crate::model::ids::{ContainerId, Epoch, NodeId};
use crate::model::names::Names as _;
use crate::model::report::NodeReport;
use crate::model::time::Span;
use crate::state::State;

/// Time in which a container that has just left a lost storage does not fail over for a stall. Its own load may be the
/// cause, and would follow it from node to node.
const FAILS_OVER_EVERY: Span = Span::seconds(60 * 60);

/// Returns the stalls that the present incarnation of `node` has reported.
fn stalls_on(state: &State, node: NodeId) -> impl Iterator<Item = (ContainerId, Epoch)> {
    let up = state.node(node).and_then(|node| node.up());
    let kept = state.node_report(node).filter(|kept| Some(kept.incarnation) == up);
    kept.into_iter().flat_map(|kept| kept.report.stalls.iter().map(|(id, epoch)| (*id, *epoch)))
}

/// Whether a volume of the present epoch of `container` stalls on `node`.
pub fn is_stalled_on(state: &State, container: &Container, node: NodeId) -> bool {
    let held = container.assignment().filter(|held| held.node == node);
    let report = state.node_report(node).filter(|kept| held.is_some_and(|held| held.incarnation == kept.incarnation));
    report.is_some_and(|kept| kept.report.stalls.get(&container.id) == Some(&container.epoch))
}

/// Whether `container` should leave `node` because a volume stalls there. That helps only if all its volumes have a
/// current copy on other disks. Ceph and NFS would be as slow on the next node.
pub fn failover_helps(state: &State, container: &Container, node: NodeId) -> bool {
    if !is_stalled_on(state, container, node) || has_just_failed_over(state, container, node) {
        return false;
    }
    let spec = container.spec_in_force();
    let mirrors: Vec<_> = state.mirrors_for(container.id, spec).collect();
    let peer = mirrors.first().and_then(|mirror| mirror.peer_of(node)).map(|copy| copy.node);
    let is_well = |peer| {
        stalls_on(state, peer).next().is_none() && mirrors.iter().all(|it| reach(state, it, peer) == Reach::Here)
    };
    mirrors.len() == 1 + spec.disks.len() && peer.is_some_and(is_well)
}

fn has_just_failed_over(state: &State, container: &Container, node: NodeId) -> bool {
    let trigger = container.decision.and_then(|revision| state.decision(revision)).map(|decision| &decision.trigger);
    matches!(trigger, Some(Trigger::StorageLost { from, .. }) if *from != node)
        && state.status(container.id).is_some_and(|status| status.started.is_within(FAILS_OVER_EVERY, state.clock()))
}

/// Returns what to do about a mount that hangs on `node`. A full Ceph pool holds writes back until it has space again.
pub fn remedy_for_hang(state: &State, node: &crate::Node) -> String {
    let mut findings = state.node_report(node.id).into_iter().flat_map(|kept| kept.report.storages.iter());
    match findings.find(|(_, finding)| finding.is_pool_full()) {
        Some((storage, _)) => format!("free space in the Ceph pool of storage {storage}"),
        None => format!("if that lasts, reboot {}", node.name),
    }
}

/// Returns the subject and the text of the alarm for each stall.
pub fn alarms(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let all = state.nodes().flat_map(|node| stalls_on(state, node.id).map(move |(id, _)| (node, id)));
    all.map(|(node, id)| {
        let (name, on) = (state.container_name(id), &node.name);
        let text = match state.container(id).filter(|container| is_stalled_on(state, container, node.id)) {
            None => AlarmText::new(format!("{name} no longer runs on {on}, but its volume hangs there"))
                .then(remedy_for_hang(state, node)),
            Some(container) => {
                let next = match failover_helps(state, container, node.id) {
                    true => format!("it fails over if another node can take it; check the disks of {on}"),
                    false => format!("it waits; check storage {} and the kernel log of {on}", container.spec.storage),
                };
                AlarmText::new(format!("a volume of {name} on {on} has stalled for over {}", NodeReport::STALL))
                    .then(next)
            }
        };
        (format!("{on}/{name}"), text)
    })
}
