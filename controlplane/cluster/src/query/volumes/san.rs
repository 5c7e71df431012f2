//! Questions about the LUN of a storage of kind san: who may have a volume, how much room there is, what a node is to
//! do, and what is wrong.

use std::sync::Arc;

use super::{Owner, bytes, size_text};
use crate::agent::{Grant, GrantDelay, LunOrder};
use crate::model::alarm::{Alarm, AlarmKind, AlarmText};
use crate::model::container::{Container, OnQuorumLoss};
use crate::model::ids::{ContainerId, Name, NodeId, VolumeId};
use crate::model::names::Names as _;
use crate::model::san::{KeyStage, Lun, LunNode, LunPhase, LunVolume};
use crate::model::storage::Storage;
use crate::model::time::Span;
use crate::state::State;

/// A LUN with less than this part free raises an alarm.
const NEARLY_FULL_PART: u32 = 10;
/// Time for which a lost reservation is an alarm. Keys are replaced within seconds, and somebody should still see it.
const LOSS_SHOWN_FOR: Span = Span::seconds(24 * 60 * 60);

impl State {
    pub fn luns(&self) -> impl Iterator<Item = &Arc<Lun>> {
        self.persistent.luns.values()
    }

    /// Returns `None` for a storage of another kind.
    pub fn lun(&self, storage: &Name) -> Option<&Arc<Lun>> {
        self.persistent.luns.get(storage)
    }
}

pub fn is_up(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|it| it.up().is_some())
}

fn views_of_nodes_up<'l>(state: &State, lun: &'l Lun) -> impl Iterator<Item = &'l LunNode> {
    lun.nodes.iter().filter(|view| is_up(state, view.node))
}

/// Whether the header names another cluster, and no operator has confirmed that it is off.
pub fn is_foreign(state: &State, lun: &Lun) -> bool {
    lun.phase != LunPhase::TakingOver && views_of_nodes_up(state, lun).any(|view| view.is_foreign)
}

/// Returns the node to which the volume's container is assigned, or to which its files are being moved.
pub(crate) fn assigned_node(state: &State, lun: &Lun, volume: VolumeId) -> Option<NodeId> {
    let container = state.container(ContainerId(volume.0))?;
    if container.spec.storage == lun.storage {
        return container.assignment().map(|held| held.node);
    }
    state.move_of(container.id).filter(|order| order.storage == lun.storage).map(|order| order.node)
}

/// Whether a container has its files in the volume, or a deleted one that can come back.
pub(crate) fn is_needed(state: &State, lun: &Lun, volume: VolumeId) -> bool {
    let id = ContainerId(volume.0);
    state.has_files_on(id, &lun.storage, None)
        || state.deleted().get(&id).is_some_and(|it| it.container.spec.storage == lun.storage)
}

/// Returns the volumes that were found on the LUN, and that no container has adopted.
pub fn orphans<'l>(state: &State, lun: &'l Lun) -> impl Iterator<Item = &'l LunVolume> {
    lun.volumes.iter().filter(|it| it.former.is_some() && state.owner_of(it.volume).is_none())
}

/// Returns the orphan that is adopted under the id `former`. Two earlier clusters may have used that id.
pub fn orphan<'l>(state: &State, lun: &'l Lun, former: VolumeId) -> Option<&'l LunVolume> {
    orphans(state, lun).filter(|it| it.former == Some(former)).max_by_key(|it| it.serial)
}

/// Returns the number of extents that every node sees; 0 if none has reported.
pub fn extents(state: &State, lun: &Lun) -> u32 {
    let least = |views: &mut dyn Iterator<Item = &LunNode>| views.map(|view| view.extents).min();
    least(&mut views_of_nodes_up(state, lun)).or_else(|| least(&mut lun.nodes.iter())).unwrap_or(0)
}

pub fn free_extents(state: &State, lun: &Lun) -> u32 {
    let allocated: usize = lun.volumes.iter().map(|it| it.extents.len()).sum();
    extents(state, lun).saturating_sub(allocated as u32)
}

fn allocated_to(lun: &Lun, volume: VolumeId) -> u32 {
    lun.volume(volume).map_or(0, |it| it.extents.len() as u32)
}

/// Returns the free extents that no container but `except` is going to need. A volume gets its extents at its first start.
fn unpromised_extents(state: &State, lun: &Lun, storage: &Storage, except: Option<VolumeId>) -> u32 {
    let others = state.containers().filter(|it| Some(it.id.into()) != except);
    let lacking = others.filter(|it| state.has_files_on(it.id, &lun.storage, None)).map(|container| {
        let needed = Lun::extents_for(bytes(state, Owner::Container(container), storage));
        needed.saturating_sub(allocated_to(lun, container.id.into()))
    });
    lacking.fold(free_extents(state, lun), u32::saturating_sub)
}

/// Returns why the volume cannot get a file system of that size. `volume` is `None` for a new one.
pub fn lack_of_room(state: &State, storage: &Storage, volume: Option<VolumeId>, size: u64) -> Option<String> {
    let lun = state.lun(&storage.name).filter(|lun| lun.phase == LunPhase::Ready)?;
    let needed = Lun::extents_for(size).saturating_sub(volume.map_or(0, |volume| allocated_to(lun, volume)));
    let left = unpromised_extents(state, lun, storage, volume);
    (needed > left).then(|| {
        let name = &storage.name;
        format!(
            "that needs {needed} GiB more on storage {name}, which has {left} GiB left; grow its LUN, or discard what \
             `quoratectl storage leftovers {name}` lists"
        )
    })
}

/// Returns the room for a copy of the container's files, if that is known to be less than `limit`.
pub(crate) fn room_for_copy(lun: &Lun, container: &Container, limit: u64) -> u64 {
    match lun.volume(container.id.into()) {
        Some(volume) if !container.is_unborn() && volume.used == 0 => limit,
        Some(volume) if !container.is_unborn() => limit.min(u64::from(volume.used) * Lun::EXTENT_BYTES),
        _ => 0,
    }
}

/// Returns another node that has a key, and the same initiator name. The array cannot tell the two apart.
pub(crate) fn namesake(lun: &Lun, node: NodeId) -> Option<&LunNode> {
    let own = lun.node(node).filter(|view| !view.initiator.is_empty())?;
    lun.nodes.iter().find(|it| it.node != node && it.initiator == own.initiator && lun.key_of(it.node).is_some())
}

/// Whether a successor may start as soon as the array has confirmed the preempt.
pub fn trusts_preempts(state: &State, lun: &Lun) -> bool {
    state.storage(&lun.storage).is_some_and(|it| it.settings.aborts_writes == Some(true)) && !lun.is_lio()
}

/// Whether `node` has containers on the LUN, and all of them have the policy `keep`.
fn has_only_kept(state: &State, lun: &Lun, node: NodeId) -> bool {
    let own = state.claims(node).map(|(container, _)| container).filter(|it| it.spec.storage == lun.storage);
    let mut policies = own.filter_map(|it| Some(it.assignment()?.on_quorum_loss)).peekable();
    policies.peek().is_some() && policies.all(|policy| policy == OnQuorumLoss::Keep)
}

/// Returns the orders of `node` about each LUN.
pub fn orders(state: &State, node: NodeId) -> Vec<LunOrder> {
    state.luns().map(|lun| order(state, lun, node)).collect()
}

fn order(state: &State, lun: &Lun, node: NodeId) -> LunOrder {
    let live_key = lun.live_key_of(node);
    let grant = |volume: &LunVolume| {
        let hold = volume.hold.filter(|hold| Some(hold.key) == live_key)?;
        let owner = state.container(ContainerId(volume.volume.0)).filter(|_| volume.former.is_none());
        Some(Grant {
            volume: volume.volume,
            ticket: hold.ticket,
            serial: volume.serial,
            extents: Arc::clone(&volume.extents),
            labelled: volume.labelled,
            name: owner.map(|container| container.spec.name.as_str().into()).unwrap_or_default(),
            is_recalled: volume.wait.is_some_and(|wait| wait.recalls && wait.node != node),
        })
    };
    let delay = |volume: &LunVolume| {
        volume.wait.filter(|wait| wait.node == node)?;
        Some(GrantDelay { volume: volume.volume, waits_for: awaited(state, lun, volume)?.into() })
    };
    let is_survey_due = lun.phase != LunPhase::Ready && lun.revoked_keys().next().is_none();
    let surveyor = || views_of_nodes_up(state, lun).map(|view| view.node).find(|it| lun.live_key_of(*it).is_some());
    let obstacle = namesake(lun, node).filter(|_| lun.key_of(node).is_none()).map(|other| {
        let (other, name) = (state.node_name(other.node), &other.initiator);
        format!("{other} has the initiator name {name} too; change /etc/iscsi/initiatorname.iscsi here, and reboot")
    });
    LunOrder {
        storage: lun.storage.clone(),
        key: lun.key_of(node).map(|it| it.key),
        is_live: live_key.is_some(),
        preempts: lun.revoked_keys().filter(|it| it.preempter == Some(node)).map(|it| it.key).collect(),
        trusts_preempts: trusts_preempts(state, lun),
        outlasts_lease: has_only_kept(state, lun, node),
        is_ready: lun.phase == LunPhase::Ready,
        takes_over: lun.phase == LunPhase::TakingOver,
        survey: (is_survey_due && surveyor() == Some(node)).then_some(lun.survey),
        obstacle: obstacle.unwrap_or_default().into(),
        extents: extents(state, lun),
        free_extents: free_extents(state, lun),
        grants: lun.volumes.iter().filter_map(grant).collect(),
        delays: lun.volumes.iter().filter_map(delay).collect(),
    }
}

/// Returns what the next holder of the volume waits for.
fn awaited(state: &State, lun: &Lun, volume: &LunVolume) -> Option<String> {
    let key = lun.key(volume.hold?.key)?;
    let holder = state.node_name(key.node?);
    Some(match key.stage {
        KeyStage::Revoked if key.is_absent => {
            format!("60 s to pass, because the array may still carry out writes that it had accepted from {holder}")
        }
        KeyStage::Revoked => format!("the array to remove the key of {holder}"),
        _ => format!("{holder} to release its volume"),
    })
}

pub(super) fn alarms(state: &State, lun: &Lun) -> Vec<Alarm> {
    let (name, mut alarms) = (&lun.storage, Vec::new());
    let (total, free) = (extents(state, lun), free_extents(state, lun));
    let remedy =
        format!("grow it, or discard a volume that `quoratectl storage show {name}` calls deleted or not adopted");
    if lun.phase == LunPhase::Ready && free == 0 {
        let text = AlarmText::new(format!("the LUN of storage {name} is full, so no volume can be made or grown"));
        alarms.push(AlarmKind::STORAGE_FULL.about(name, text.then(remedy)));
    } else if lun.phase == LunPhase::Ready && free * NEARLY_FULL_PART < total {
        let free = size_text(u64::from(free) * Lun::EXTENT_BYTES);
        let text = AlarmText::new(format!("the LUN of storage {name} is over 90 % full, with {free} free"));
        alarms.push(AlarmKind::STORAGE_NEARLY_FULL.about(name, text.then(remedy)));
    }
    if lun.reservation_lost.is_some_and(|at| state.clock() < at.after(LOSS_SHOWN_FOR)) {
        let text = format!("the array of storage {name} has lost its reservation, so late writes may have landed");
        let text = AlarmText::new(text).then("check the data of containers that have failed over, and ask its vendor");
        alarms.push(AlarmKind::STORAGE_UNSAFE.about(name, text));
    }

    // A path that has been missing since the boot is not known to its node.
    let most_paths = lun.nodes.iter().map(|view| view.paths).max().unwrap_or(0);
    for view in views_of_nodes_up(state, lun) {
        let expected = if view.paths == 1 { most_paths } else { view.paths };
        if view.paths_up < expected {
            let node = state.node_name(view.node);
            let text = AlarmText::new(format!("{node} has {} of {expected} paths to storage {name}", view.paths_up))
                .then("`multipath -ll` there shows them");
            alarms.push(AlarmKind::SAN_PATH_LOST.about(format_args!("{name}/{node}"), text));
        }
    }
    alarms
}
