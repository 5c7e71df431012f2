//! Volumes on storages of the kinds mirror, rbd and san: who holds each, how large it is, and which node reads one that nobody
//! holds. `reach` says which nodes can use the copies of a mirror, `orders` what a node must know, and `alarms` what is
//! wrong. `room` counts disk room, `fill` warns of full file systems on every kind, and `stalls` judges those that
//! do not answer. `queue` orders syncs and verifications, and `damage` tells what those have found. `encryption` moves
//! mirrors into the tunnel, and `kernels` warns of a kernel that mirrors cannot use. `san` has the questions about a LUN.
//! See docs/internals/design/volumes.md.

mod alarms;
pub mod adoption;
pub(crate) mod asks;
mod damage;
pub mod encryption;
pub mod fill;
pub mod kernels;
mod orders;
mod failing;
mod queue;
mod reach;
pub mod san;
pub mod space;
pub mod stalls;
pub mod missing;
pub mod templates;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::command::MirrorCommand;
use crate::model::backup::{StorageMove, Subject, Work};
use crate::model::container::{Container, ContainerSpec};
use crate::model::disk::{Backing, Disk};
use crate::model::ids::{ContainerId, DiskId, Name, NodeId, VolumeId};
use crate::model::job::Job;
use crate::model::mirror::Mirror;
use crate::model::names::Names as _;
use crate::model::node::Node;
use crate::model::storage::Storage;
use crate::state::State;

pub use self::alarms::{
    IsSilent, alarms, copy_condition, copy_text_seen, is_usable, of_storage as storage_alarms, swap_text, trouble,
    trouble_seen,
};
pub use self::damage::{damage_text, verification_text};
pub use self::failing::FailingSyncs;
pub use self::orders::{is_news, loan, watched};
pub use self::queue::{due_work, move_obstacle, next_verification};
pub use self::reach::{Reach, awaited_copies, reach, state_of, wanted_node};

/// The size up to which a file system can grow.
pub(crate) const BYTES_MAX: u64 = 8 << 40;
/// Room for the journal and the tables of the file system that holds the image of a shared disk, beside a sixteenth of it.
const DISK_OVERHEAD: u64 = 128 << 20;

/// The container or shared disk that a volume belongs to.
#[derive(Clone, Copy)]
pub enum Owner<'s> {
    Container(&'s Container),
    Disk(&'s Disk),
}

/// Returns the name of a volume whose other copy is being synced from `node`, or is about to be.
pub fn synced_from(state: &State, node: &crate::Node) -> Option<String> {
    node.up()?;
    let is_source = |mirror: &&Arc<Mirror>| {
        let mut others = mirror.copies.iter().filter(|copy| copy.node != node.id);
        let catches_up = |copy: &crate::MirrorCopy| match copy.state {
            crate::CopyState::Syncing(_) => true,
            crate::CopyState::Failed(_) => false,
            _ => mirror.current().all(|current| current.node != copy.node),
        };
        let is_up = |copy: &crate::MirrorCopy| state.node(copy.node).is_some_and(|it| it.up().is_some());
        mirror.current().any(|copy| copy.node == node.id) && others.any(|copy| is_up(copy) && catches_up(copy))
    };
    state.mirrors().find(is_source).map(|mirror| state.volume_name(mirror.volume))
}

impl State {
    /// By volume, ascending.
    pub fn mirrors(&self) -> impl Iterator<Item = &Arc<Mirror>> {
        self.persistent.mirrors.values()
    }

    pub fn mirror(&self, volume: VolumeId, storage: &Name) -> Option<&Arc<Mirror>> {
        self.persistent.mirrors.get(&(volume, storage.clone()))
    }

    /// Returns the mirrors of a volume. It has two while it moves from one storage to another.
    pub fn mirrors_of(&self, volume: VolumeId) -> impl Iterator<Item = &Arc<Mirror>> {
        let first = (volume, Name::new("0").expect("the lowest of all names"));
        self.persistent.mirrors.range(first..).map(|(_, it)| it).take_while(move |it| it.volume == volume)
    }

    /// Returns the mirrors of a storage that have a copy on `node`, or are about to.
    pub fn mirrors_on(&self, node: NodeId, storage: &Name) -> impl Iterator<Item = &Arc<Mirror>> {
        let all = (node, storage.clone(), VolumeId(0))..=(node, storage.clone(), VolumeId(u64::MAX));
        self.derived.copies.range(all).filter_map(|(_, storage, volume)| self.mirror(*volume, storage))
    }

    /// Returns the mirrors that a container of this spec needs on its node: its own, then those of its shared disks.
    pub fn mirrors_for<'s>(
        &'s self,
        id: ContainerId,
        spec: &'s ContainerSpec,
    ) -> impl Iterator<Item = &'s Arc<Mirror>> {
        let is_used = !self.persistent.mirrors.is_empty();
        let volumes = is_used.then(|| volumes_of(self, id, spec)).into_iter().flatten();
        volumes.filter_map(|(volume, storage)| self.mirror(volume, &storage.name))
    }

    /// Returns the container's move to another storage.
    pub fn move_of(&self, container: ContainerId) -> Option<&StorageMove> {
        self.backups().runs.values().find_map(|run| match &run.work {
            Work::Move(order) if order.container == container => Some(&**order),
            _ => None,
        })
    }

    /// Whether the container's files are on that storage, or are being moved there. `node` tells local storages apart.
    pub fn has_files_on(&self, container: ContainerId, storage: &Name, node: Option<NodeId>) -> bool {
        let is_local = self.storage(storage).is_some_and(|it| it.kind.is_local());
        let is_there = |on: &Name, home: Option<NodeId>| {
            on == storage && (!is_local || node.zip(home).is_none_or(|(a, b)| a == b))
        };
        self.container(container).is_some_and(|it| is_there(&it.spec.storage, it.home))
            || self.move_of(container).is_some_and(|it| is_there(&it.storage, Some(it.node)))
    }

    pub fn owner_of(&self, volume: VolumeId) -> Option<Owner<'_>> {
        let container = self.container(ContainerId(volume.0)).map(|it| Owner::Container(it));
        container.or_else(|| self.disk_with_id(DiskId(volume.0)).map(|it| Owner::Disk(it)))
    }

    /// Returns `web` or `disk data`.
    pub fn volume_name(&self, volume: VolumeId) -> String {
        match self.owner_of(volume) {
            Some(Owner::Disk(disk)) => format!("disk {}", disk.name),
            _ => self.container_name(ContainerId(volume.0)),
        }
    }
}

impl StorageMove {
    /// Returns the container as it is after this move.
    pub fn applied_to(&self, container: &Container) -> Container {
        let spec =
            ContainerSpec { storage: self.storage.clone(), disk_bytes: self.disk_bytes, ..(*container.spec).clone() };
        Container { spec: Arc::new(spec), home: Some(self.node), start_failures: Arc::default(), ..container.clone() }
    }
}

impl Owner<'_> {
    pub fn volume(self) -> VolumeId {
        match self {
            Owner::Container(container) => container.id.into(),
            Owner::Disk(disk) => disk.id.into(),
        }
    }

    pub fn storage(self, state: &State) -> Option<&Arc<Storage>> {
        match self {
            Owner::Container(container) => state.storage(&container.spec.storage),
            Owner::Disk(disk) => state.storage(disk.storage()?),
        }
    }

    /// Returns the node that may have the volume mounted for an epoch, a reservation or a job.
    pub fn node(self, state: &State) -> Option<NodeId> {
        let container = match self {
            Owner::Container(container) => container,
            Owner::Disk(disk) => {
                let member = disk.writer().map(|(member, _)| member).or(disk.job.as_ref().map(|job| job.container));
                state.container(member?)?
            }
        };
        Some(container.assignment()?.node)
    }
}

/// Returns the block devices that a container of this spec uses: its own, then those of its shared disks.
pub fn volumes_of<'s>(
    state: &'s State,
    id: ContainerId,
    spec: &'s ContainerSpec,
) -> impl Iterator<Item = (VolumeId, &'s Arc<Storage>)> {
    let disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk));
    let disks = disks.filter_map(|disk| Some((disk.id.into(), disk.storage()?)));
    let all = std::iter::once((id.into(), &spec.storage)).chain(disks);
    all.filter_map(|(volume, storage)| Some((volume, state.storage(storage).filter(|it| it.kind.has_devices())?)))
}

/// Returns the container or disk whose volume the work opens.
pub fn opened_by<'s>(state: &'s State, work: &Work) -> Option<Owner<'s>> {
    match work {
        Work::Save { subject: Subject::Disk(id), .. } => state.disk_with_id(*id).map(|it| Owner::Disk(it)),
        Work::FillDisk(fill) => state.disk(&fill.disk).map(|it| Owner::Disk(it)),
        Work::Save { .. } | Work::Snapshot { .. } | Work::RemoveSnapshot { .. } | Work::Move(_) => {
            state.container(work.container()?).map(|it| Owner::Container(it))
        }
        Work::Verify { .. } | Work::Tidy { .. } | Work::RestoreFiles(_) | Work::Discard { .. } => None,
    }
}

/// Returns the node whose writes to the mirror count. No other may declare its copy the only current one.
pub fn holder(state: &State, mirror: &Mirror) -> Option<NodeId> {
    let owner = state.owner_of(mirror.volume)?;
    let fills =
        |work: &Work| matches!((work, owner), (Work::FillDisk(fill), Owner::Disk(disk)) if fill.disk == disk.name);
    let filling = || state.backups().runs.values().filter(|run| fills(&run.work)).find_map(|run| run.attempt);
    match owner {
        Owner::Container(it) if it.spec.storage != mirror.storage => Some(state.move_of(it.id)?.node),
        Owner::Container(_) => owner.node(state),
        Owner::Disk(_) => owner.node(state).or_else(|| Some(filling()?.node)),
    }
}

/// Returns the node that reads the volume for backups, clones and logs. While nobody holds the volume, all of them must use
/// the same node, because each node that opens it shuts out the one before.
pub fn reader(state: &State, owner: Owner<'_>) -> Option<NodeId> {
    let storage = owner.storage(state)?;
    let mirror = state.mirror(owner.volume(), &storage.name);
    let can = |node: &&Arc<Node>| {
        offers(state, node, &storage.name) && mirror.is_none_or(|it| reach(state, it, node.id) == Reach::Here)
    };
    let last = state.status(ContainerId(owner.volume().0)).map(|status| status.node);
    let rank = |node: &&Arc<Node>| (!node.accepts_new_work(), Some(node.id) != last);
    owner.node(state).or_else(|| state.nodes().filter(can).min_by_key(rank).map(|node| node.id))
}

/// Whether the node is up, and has found the storage usable.
pub fn offers(state: &State, node: &Node, storage: &Name) -> bool {
    let report = state.node_report(node.id).filter(|kept| kept.report.feature_level >= crate::level::VOLUMES);
    node.up().is_some() && report.and_then(|kept| kept.report.storages.get(storage)).is_some_and(|it| it.is_usable())
}

/// Returns the containers that need the mirror on their node.
pub(crate) fn users<'s>(state: &'s State, mirror: &Mirror) -> Vec<&'s Container> {
    match state.owner_of(mirror.volume) {
        Some(Owner::Container(container)) => vec![container],
        Some(Owner::Disk(disk)) => state.disk_members(&disk.name).map(|member| &**member).collect(),
        None => Vec::new(),
    }
}

/// Whether the node's agent carries out tasks on copies, and reports their room.
fn is_recent(state: &State, node: NodeId) -> bool {
    let level = crate::level::DISK_FAULTS;
    state.has_level(level) && state.node_report(node).is_some_and(|kept| kept.report.feature_level >= level)
}

/// Whether the mirror's syncs queue and its copies can be verified. With an older agent, a sync begins at once.
pub fn takes_tasks(state: &State, mirror: &Mirror) -> bool {
    mirror.copies.iter().all(|copy| is_recent(state, copy.node))
}

fn present_finding<'s>(state: &'s State, node: NodeId, storage: &Name) -> Option<&'s crate::StorageFinding> {
    let kept =
        state.node_report(node).filter(|kept| state.node(node).and_then(|it| it.up()) == Some(kept.incarnation))?;
    kept.report.storages.get(storage)
}

/// Returns the fault of the storage, if the node's present incarnation has reported one.
fn loss_on<'s>(state: &'s State, node: NodeId, storage: &Name) -> Option<&'s str> {
    present_finding(state, node, storage).filter(|it| !it.is_usable()).map(|it| &*it.fault)
}

pub(crate) fn has_lost(state: &State, node: NodeId, storage: &Name) -> bool {
    loss_on(state, node, storage).is_some()
}

/// Returns the disk of a mirror storage, if the node's present incarnation has reported one.
pub fn disk_of<'s>(state: &'s State, node: NodeId, storage: &Name) -> Option<&'s crate::MirrorDisk> {
    present_finding(state, node, storage).map(|it| &it.disk).filter(|disk| !disk.stamps.is_empty())
}

/// Whether the node has another disk than that of its copy, or an older image of it.
pub fn has_other_disk(state: &State, mirror: &Mirror, copy: &crate::MirrorCopy) -> bool {
    disk_of(state, copy.node, &mirror.storage).is_some_and(|disk| !disk.may_attach(copy.disk))
}

/// Returns a size in MiB or GiB.
pub fn size_text(bytes: u64) -> String {
    if bytes < 10 << 30 { format!("{} MiB", bytes >> 20) } else { format!("{} GiB", bytes >> 30) }
}

/// Returns the size of a volume with so many images of a shared disk.
pub fn bytes_for_disk(bytes: u64, images: u64) -> u64 {
    (bytes + bytes / 16) * images + DISK_OVERHEAD
}

/// Returns the size of the volume's DRBD device, which has one block more. When DRBD 8.4 reads a bitmap whose last word is
/// whole, it clears that word (`bm_count_bits` in drbd_bitmap.c), and the sync leaves out the last 256 KiB.
pub(crate) fn mirror_bytes(state: &State, owner: Owner<'_>, storage: &Storage) -> u64 {
    bytes(state, owner, storage) | if state.has_level(crate::level::DISK_FAULTS) { Mirror::EXTRA_BYTES } else { 0 }
}

/// Returns the room that the volume needs now: for its files, for its snapshots, and for a copy that is being made.
pub fn bytes(state: &State, owner: Owner<'_>, storage: &Storage) -> u64 {
    let has_copy = matches!(owner, Owner::Container(container) if is_copying(state, container));
    room(state, owner, storage, has_copy)
}

/// Returns the room that the volume of a container would need during a snapshot or a restore.
pub(crate) fn bytes_with_copy(state: &State, owner: Owner<'_>, storage: &Storage) -> u64 {
    room(state, owner, storage, true)
}

/// Whether a second copy of the container's files is being made in its volume.
pub(crate) fn is_copying(state: &State, container: &Container) -> bool {
    container.job.as_deref().is_some_and(|job| matches!(job, Job::TakeSnapshot { .. }) || job.replaces_files())
        || running_work(state).any(|work| matches!(work, Work::Snapshot { container: id, .. } if *id == container.id))
}

fn running_work(state: &State) -> impl Iterator<Item = &Work> {
    state.backups().runs.values().filter(|run| run.attempt.is_some()).map(|run| &run.work)
}

fn room(state: &State, owner: Owner<'_>, storage: &Storage, has_copy: bool) -> u64 {
    let bytes = match (owner, storage.kind.volume_bytes()) {
        (Owner::Container(it), Some(usual)) => {
            let coming = (it.spec.storage != storage.name).then(|| state.move_of(it.id)).flatten();
            let limit = Some(coming.map_or(it.spec.disk_bytes, |order| order.disk_bytes))
                .filter(|it| *it != 0)
                .unwrap_or(usual);
            // The extents of a LUN are never given back, so a copy gets only what it needs there.
            let copy = state.lun(&storage.name).map_or(limit, |lun| san::room_for_copy(lun, it, limit));
            let snapshots = it.snapshots.iter().map(|snapshot| snapshot.bytes);
            let own = space::file_system_bytes(storage, limit) + if has_copy { copy } else { 0 };
            snapshots.fold(own, u64::saturating_add)
        }
        (Owner::Disk(it), _) => {
            let Backing::Image { bytes, .. } = it.spec.backing else { return 0 };
            let fills =
                |work: &Work| matches!(work, Work::FillDisk(fill) if fill.disk == it.name && fill.snapshot != 0);
            // The snapshot with the image that a job replaces takes no room before that job has ended.
            let snapshots =
                it.snapshots.iter().filter(|kept| it.job.as_ref().is_none_or(|job| job.number != kept.number));
            let images = 1 + snapshots.count() as u64 + u64::from(it.job.is_some() || running_work(state).any(fills));
            bytes_for_disk(bytes, images)
        }
        (Owner::Container(_), _) => 0,
    };
    bytes.min(BYTES_MAX).next_multiple_of(1 << 20)
}
