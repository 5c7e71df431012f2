//! Counts the disk space of mirrors and Ceph pools. Volumes are thin: a copy needs space for its content, and the sizes
//! together may exceed the disk unless the storage refuses that.

use super::{Owner, bytes, size_text};
use crate::model::container::ContainerSpec;
use crate::model::ids::{ContainerId, Name, NodeId, VolumeId};
use crate::model::mirror::{Mirror, MirrorCopy};
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::model::report::StorageFinding;
use crate::model::storage::{Storage, StorageKind};
use crate::state::State;

/// A disk with less than this part free raises an alarm, and gets no more copies.
const NEARLY_FULL_PART: u64 = 20;
/// Containers cannot fill this part of a disk, or that many bytes. It covers what they write before their limit follows.
const FLOOR_PART: u64 = 50;
const FLOOR_MIN: u64 = 256 << 20;

/// Returns the space on a disk of that size that containers may not use.
pub fn floor(bytes_total: u64) -> u64 {
    (bytes_total / FLOOR_PART).max(FLOOR_MIN.min(bytes_total / 4))
}

/// Returns the node's finding, if that has the size of the storage.
pub(super) fn finding<'s>(state: &'s State, node: NodeId, storage: &Name) -> Option<&'s StorageFinding> {
    state.node_report(node)?.report.storages.get(storage).filter(|it| it.is_usable() && it.bytes_total > 0)
}

/// Returns the free space above the floor; `None` if that is not known.
pub fn spare(state: &State, node: NodeId, storage: &Name) -> Option<u64> {
    finding(state, node, storage).map(|it| it.bytes_free.saturating_sub(floor(it.bytes_total)))
}

/// Whether the node's disk for a mirror is so full that it gets no more copies.
pub fn is_nearly_full(state: &State, node: NodeId, storage: &Name) -> bool {
    let least = |total| if state.has_level(crate::level::DISK_FAULTS) { floor(total) * 3 / 2 } else { 0 };
    let is_low = |it: &StorageFinding| it.bytes_free < (it.bytes_total / NEARLY_FULL_PART).max(least(it.bytes_total));
    state.storage(storage).is_some_and(|it| it.kind.is_mirror()) && finding(state, node, storage).is_some_and(is_low)
}

/// Returns the space that the copy on `node` has yet to take.
fn lacking(mirror: &Mirror, node: NodeId) -> u64 {
    match mirror.copy_on(node) {
        Some(copy) if copy.is_current => 0,
        copy => mirror.content_bytes().saturating_sub(copy.map_or(0, |copy| copy.usage.bytes)),
    }
}

/// Whether the sync to `node` leaves half of its floor. A full disk must still let a copy catch up.
pub fn has_room_for_sync(state: &State, mirror: &Mirror, node: NodeId) -> bool {
    let needed = lacking(mirror, node).min(mirror.copy_on(node).map_or(u64::MAX, |_| mirror.work.sync_bytes));
    leaves_half_of_floor(state, node, &mirror.storage, needed, 0)
}

/// Whether the copy could be made anew in place of its files.
pub fn has_room_for_renewal(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> bool {
    leaves_half_of_floor(state, copy.node, &mirror.storage, mirror.content_bytes(), copy.usage.bytes)
}

fn leaves_half_of_floor(state: &State, node: NodeId, storage: &Name, needed: u64, freed: u64) -> bool {
    finding(state, node, storage)
        .is_none_or(|it| needed <= it.bytes_free.saturating_add(freed).saturating_sub(floor(it.bytes_total) / 2))
}

/// Returns why `node` cannot take a copy of the volume, which may grow to `size`.
pub fn lack_of_room(state: &State, node: NodeId, storage: &Storage, volume: VolumeId, size: u64) -> Option<Reason> {
    let (name, mirror) = (&storage.name, state.mirror(volume, &storage.name));
    if !storage.kind.is_mirror() || mirror.is_some_and(|it| it.copy_on(node).is_some()) {
        return None;
    } else if let Some(reason) = super::encryption::lack_for_copy(state, node, storage, mirror.map(|it| &**it)) {
        return Some(reason);
    } else if is_nearly_full(state, node, name) {
        return Some(Reason::DiskTooFull { storage: name.clone() });
    } else if has_copy_of_another(state, node, name) {
        // A copy in use gets the disk new stamps, which push out the one that proves the other copy.
        return Some(Reason::DiskHasOtherCopies { storage: name.clone() });
    }
    let content = mirror.map_or(0, |it| it.content_bytes());
    let coming = || state.mirrors_on(node, name).filter(|it| it.volume != volume).map(|it| lacking(it, node)).sum();
    if content > 0 && content > spare(state, node, name)?.saturating_sub(coming()) {
        return Some(Reason::DiskLacksSpace { storage: name.clone(), volume: state.volume_name(volume) });
    }
    let is_refused = storage.refuses_overcommit() && promised_on(state, node, storage, Some(volume))?.exceeds(size);
    is_refused.then(|| Reason::DiskOvercommitted { storage: name.clone() })
}

/// Whether a copy has come to `node` with its disk, and waits for `storage adopt`.
fn has_copy_of_another(state: &State, node: NodeId, storage: &Name) -> bool {
    let Some(disk) = super::disk_of(state, node, storage) else { return false };
    let is_at_home = |copy: &MirrorCopy| super::disk_of(state, copy.node, storage).is_some_and(|it| it.has(copy.disk));
    let mut copies = state.mirrors().filter(|it| it.storage == *storage).flat_map(|it| &it.copies);
    copies.any(|copy| disk.has(copy.disk) && !is_at_home(copy))
}

/// The sizes of the volumes on a disk or in a pool, and the space that it has for them.
#[derive(Clone, Copy)]
struct Promised {
    bytes: u64,
    capacity: u64,
}

impl Promised {
    fn exceeds(self, more: u64) -> bool {
        self.bytes.saturating_add(more) > self.capacity
    }

    fn told(self, more: u64, place: &str) -> String {
        let (bytes, capacity) = (size_text(self.bytes.saturating_add(more)), size_text(self.capacity));
        format!("its volumes may grow to {bytes} {place}, where there is space for {capacity}")
    }
}

/// Other files on the disk count against its capacity, once the copies have said what they take.
fn promised_on(state: &State, node: NodeId, storage: &Storage, except: Option<VolumeId>) -> Option<Promised> {
    let (found, mirrors) = (finding(state, node, &storage.name)?, || state.mirrors_on(node, &storage.name));
    let owners = mirrors().filter(|it| Some(it.volume) != except).filter_map(|it| state.owner_of(it.volume));
    let used = mirrors().filter_map(|it| it.copy_on(node)).map(|copy| copy.usage.bytes).fold(0, u64::saturating_add);
    let room = if super::is_recent(state, node) { found.bytes_free.saturating_add(used) } else { found.bytes_total };
    let capacity = room.min(found.bytes_total).saturating_sub(floor(found.bytes_total));
    Some(Promised { bytes: owners.map(|owner| bytes(state, owner, storage)).sum(), capacity })
}

/// Counts volumes that have never run too. A mirror holds half of what its disks do.
fn promised_in(state: &State, storage: &Storage, except: Option<VolumeId>) -> Option<Promised> {
    let owners = state.containers().map(|it| Owner::Container(it)).chain(state.disks().map(|it| Owner::Disk(it)));
    let owners =
        owners.filter(|it| Some(it.volume()) != except && it.storage(state).is_some_and(|on| on.name == storage.name));
    let capacity = match storage.kind {
        StorageKind::Mirror { .. } => {
            let disks: Vec<u64> =
                state.nodes().filter_map(|it| Some(promised_on(state, it.id, storage, None)?.capacity)).collect();
            disks.iter().copied().reduce(u64::saturating_add)? / disks.len().min(2) as u64
        }
        _ => state.nodes().filter_map(|node| Some(finding(state, node.id, &storage.name)?.bytes_total)).min()?,
    };
    Some(Promised { bytes: owners.map(|owner| bytes(state, owner, storage)).sum(), capacity })
}

/// Returns where the volumes of the storage are larger than its space.
pub fn overcommit(state: &State, storage: &Storage) -> Option<String> {
    let on_node = |node: NodeId| {
        let promised = promised_on(state, node, storage, None).filter(|it| it.exceeds(0))?;
        Some(promised.told(0, &format!("on {}", state.node_name(node))))
    };
    let in_all = || Some(promised_in(state, storage, None).filter(|it| it.exceeds(0))?.told(0, "in all"));
    let is_thin = storage.kind.has_devices() && !storage.kind.is_san();
    is_thin.then(|| state.nodes().find_map(|node| on_node(node.id)).or_else(in_all))?
}

/// Returns why the storage refuses a volume of that size. `volume` is `None` for a new one.
pub fn refusal_of_size(state: &State, storage: &Storage, volume: Option<VolumeId>, size: u64) -> Option<String> {
    if storage.kind.is_san() {
        let snapshots =
            volume.and_then(|it| state.container(ContainerId(it.0))).into_iter().flat_map(|it| &*it.snapshots);
        let size = snapshots.map(|it| it.bytes).fold(file_system_bytes(storage, size), u64::saturating_add);
        return super::san::lack_of_room(state, storage, volume, size);
    }
    storage.refuses_overcommit().then_some(())?;
    let copies = volume.and_then(|it| state.mirror(it, &storage.name)).into_iter().flat_map(|it| &it.copies);
    let on_nodes =
        copies.map(|it| (promised_on(state, it.node, storage, volume), format!("on {}", state.node_name(it.node))));
    let mut all = on_nodes.chain([(promised_in(state, storage, volume), "in all".to_owned())]);
    let told = all.find_map(|(promised, place)| Some(promised.filter(|it| it.exceeds(size))?.told(size, &place)))?;
    Some(format!("storage {} refuses overcommit, and {told}; choose a smaller size, or free some space", storage.name))
}

/// Returns the size of a container's volume on a storage of block devices.
pub fn size_for(spec: &ContainerSpec, storage: &Storage) -> u64 {
    storage.kind.volume_bytes().filter(|_| spec.disk_bytes == 0).unwrap_or(spec.disk_bytes)
}

/// Returns the part of a volume of that size that its file system has. On a LUN the definition counts against the size,
/// so that 10 GiB take ten extents.
pub(super) fn file_system_bytes(storage: &Storage, size: u64) -> u64 {
    if storage.kind.is_san() { size.saturating_sub(crate::Lun::DEFINITION_BYTES) } else { size }
}
