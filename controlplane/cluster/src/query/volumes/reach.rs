//! Tells whether a node can use a mirror now, later or not at all. Placement, the planner and the API all ask here.

use planted::planted;

use crate::model::container::{Container, Order};
use crate::model::ids::NodeId;
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::state::State;

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Its copy has every acknowledged write.
    Here,
    /// It has a copy, or is about to, which another node can bring up to date.
    Coming,
    /// Another node can send it a copy.
    Elsewhere,
    /// Its disk has failed, or no node has a copy to send.
    Never,
}

/// Returns the state of a copy as far as it is known now. A node that has registered again may have been rebooted.
pub fn state_of<'c>(state: &State, copy: &'c MirrorCopy) -> &'c CopyState {
    let is_fresh = state.node(copy.node).and_then(|node| node.up()) == Some(copy.reported);
    if is_fresh { &copy.state } else { &CopyState::Unknown }
}

/// Whether the copy has every acknowledged write. Nothing has been connected to the only copy of a closed pair.
fn is_good(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> bool {
    let is_up = state.node(copy.node).is_some_and(|node| node.up().is_some());
    let is_proven = match state_of(state, copy) {
        CopyState::Ready => true,
        CopyState::Unknown | CopyState::Unproven => {
            !mirror.is_open && is_up && !super::has_other_disk(state, mirror, copy)
        }
        CopyState::Syncing(_) | CopyState::Failed(_) | CopyState::Leaving => false,
    };
    is_proven && (copy.is_current || planted!("stale-copy-is-promoted"))
}

pub fn reach(state: &State, mirror: &Mirror, node: NodeId) -> Reach {
    let leaves = mirror.swap.is_some_and(|swap| swap.leaves == node);
    let is_peer_good = || mirror.peer_of(node).is_some_and(|peer| is_good(state, mirror, peer));
    match mirror.copy_on(node) {
        Some(_) if leaves && mirror.is_being_repaired() && is_peer_good() => Reach::Coming,
        Some(copy) if is_good(state, mirror, copy) => Reach::Here,
        Some(copy) if matches!(state_of(state, copy), CopyState::Failed(_)) => Reach::Never,
        _ if !mirror.copies.iter().any(|copy| is_good(state, mirror, copy)) => Reach::Never,
        Some(_) if !leaves => Reach::Coming,
        None if mirror.swap.is_some_and(|swap| swap.comes == node) => Reach::Coming,
        _ => Reach::Elsewhere,
    }
}

/// Returns the node that a container is to move to, alone or with its group.
pub fn wanted_node(state: &State, container: &Container) -> Option<NodeId> {
    match container.assignment().map(|held| &held.order) {
        Some(Order::Prepare { target, .. }) => Some(*target),
        _ => state.shared_group_of(container)?.node,
    }
}

/// Returns the mirrors of a container that have yet to arrive on `node`.
pub fn awaited_copies<'s>(
    state: &'s State,
    container: &'s Container,
    node: NodeId,
) -> impl Iterator<Item = &'s Mirror> {
    let is_awaited = move |mirror: &&Mirror| matches!(reach(state, mirror, node), Reach::Coming | Reach::Elsewhere);
    state.mirrors_for(container.id, &container.spec).map(|mirror| &**mirror).filter(is_awaited)
}
