//! The node must have an up-to-date copy of every mirrored volume of the container. One that runs may also be planned for
//! a node that has yet to get them; its move then waits. A clone is made on the node that reads its source.

use super::Case;
use crate::model::mirror::Mirror;
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::model::rejection::Rejection;
use crate::query::volumes::{self, Owner, Reach, space};
use crate::state::State;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let (state, node) = (case.request.state(), case.node.id);
    let refuse = |reason: Reason| Err(Rejection::NoCopy { reason: state.storable(&reason) });
    if let Some((source, _)) =
        case.container.copies().filter(|_| case.request.storage.is_some_and(|it| it.kind.has_devices()))
        && let Some(source) = state.container(source)
        && volumes::reader(state, Owner::Container(source)) != Some(node)
    {
        return refuse(Reason::SourceReadElsewhere { source: source.spec.name.clone() });
    }
    for (volume, storage) in volumes::volumes_of(state, case.container.id, &case.container.spec) {
        let size = match state.disk_with_id(crate::DiskId(volume.0)) {
            Some(disk) => volumes::bytes(state, Owner::Disk(disk), storage),
            None => space::size_for(&case.container.spec, storage),
        };
        if let Some(lack) = space::lack_of_room(state, node, storage, volume, size) {
            return refuse(lack);
        }
    }
    let farthest = if case.request.awaits_copies { Reach::Elsewhere } else { Reach::Here };
    match mirrors(case).find(|mirror| volumes::reach(state, mirror, node) > farthest) {
        None => Ok(()),
        Some(mirror) => refuse(why_not(state, mirror, case)),
    }
}

fn why_not(state: &State, mirror: &Mirror, case: &Case) -> Reason {
    let volume = state.volume_name(mirror.volume);
    let Some(copy) = mirror.copy_on(case.node.id) else {
        let nodes: Vec<String> = mirror.copies.iter().map(|copy| state.node_name(copy.node)).collect();
        return Reason::CopiesElsewhere { volume, nodes };
    };
    Reason::CopyInDoubt { volume, cause: volumes::copy_condition(state, mirror, copy).into() }
}

/// Returns how much is missing on the node: 1 for each copy that is on its way, and 2 for each that is not.
pub(in crate::query::placement) fn lacking(case: &Case) -> u32 {
    mirrors(case).map(|mirror| volumes::reach(case.request.state(), mirror, case.node.id) as u32).sum()
}

/// A job uses no shared disks.
fn mirrors<'c>(case: &'c Case) -> impl Iterator<Item = &'c Mirror> {
    let all = case.request.state().mirrors_for(case.container.id, &case.container.spec).map(|mirror| &**mirror);
    all.filter(|mirror| case.container.job.is_none() || mirror.volume == case.container.id.into())
}
