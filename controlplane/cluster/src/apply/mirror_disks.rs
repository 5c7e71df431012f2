//! Keeps the copies of mirrors with their disks: through a reinstallation, into another machine, and into another cluster.
//! Rule: a copy changes its node only by an operator's word, and only to a disk with the stamp that the log knows.

use std::sync::Arc;

use super::mirror_work::interrupt;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, wrong_state};
use crate::event::MirrorNews;
use crate::model::ids::{Name, NodeId, VolumeId};
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::mirror_disk::{ForeignCopy, MirrorDisk};
use crate::model::names::Names as _;
use crate::model::node::Health;
use crate::model::repairs::DeletedContainer;
use crate::model::report::NodeReport;
use crate::query::volumes;
use crate::state::State;

/// Maximum length of the folder of a foreign copy.
const FOLDER_MAX: usize = 200;

/// Notes the last stamp of `disk` for a copy on its node. A copy without a record gets one when it is attached, because
/// until then the disk may be any.
pub(super) fn follow_disk(copy: &mut MirrorCopy, disk: &MirrorDisk, is_attached: bool) {
    if disk.has(copy.disk) || !copy.disk.is_known() && is_attached {
        copy.disk = disk.record();
    }
}

pub(super) fn is_attached(state: &CopyState) -> bool {
    !matches!(state, CopyState::Unknown | CopyState::Failed(_))
}

/// Returns why the node of `copy` may still use it.
fn obstacle(state: &State, mirror: &Mirror, copy: &MirrorCopy) -> Option<String> {
    let (node, name) = (state.node(copy.node)?, state.volume_name(mirror.volume));
    let has_disk = volumes::disk_of(state, node.id, &mirror.storage).is_some_and(|disk| disk.has(copy.disk));
    if has_disk || is_attached(volumes::state_of(state, copy)) {
        Some(format!("{} still has the disk with {name}, so this one is a clone of it", node.name))
    } else if matches!(node.health, Health::Fencing { .. }) || volumes::holder(state, mirror) == Some(node.id) {
        Some(format!("{} may still write to {name}; wait until it is fenced, or confirm that it is down", node.name))
    } else {
        None
    }
}

/// Gives the copy on `from` to `to`, and one on `to` to `from`. DRBD's metadata lie with a copy, so it goes on as after
/// a reboot.
fn hand_over(mirror: &mut Mirror, from: NodeId, to: NodeId) {
    let exchanged = |node| [(from, to), (to, from)].into_iter().find_map(|(old, new)| (old == node).then_some(new));
    for copy in &mut mirror.copies {
        let Some(node) = exchanged(copy.node) else { continue };
        (copy.node, copy.reported, copy.state, copy.address) =
            (node, Default::default(), CopyState::Unknown, "".into());
    }
    interrupt(mirror);
    let work = &mut mirror.work;
    let named = work.damage.blocks.iter_mut().map(|block| &mut block.node).chain(&mut work.damage.synced);
    for node in named.chain(work.task.as_mut().map(|task| &mut Arc::make_mut(task).node)) {
        *node = exchanged(*node).unwrap_or(*node);
    }
    // A sync by bitmap would not notice a snapshot that was taken after the last stamp.
    work.verification.request();
    mirror.dropped.retain(|copy| copy.node != to);
    (mirror.version, mirror.swap) = (mirror.version + 1, None);
}

impl Step<'_> {
    /// `earlier` is the last report of the same incarnation.
    pub(super) fn follow_disks(&mut self, node: NodeId, earlier: Option<&NodeReport>, report: &NodeReport) {
        for (storage, finding) in report.storages.iter().filter(|(_, finding)| !finding.disk.stamps.is_empty()) {
            let earlier = earlier.and_then(|report| report.storages.get(storage)).map(|finding| &finding.disk);
            let same_disk = earlier.filter(|disk| disk.mark == finding.disk.mark);
            for before in self.state.mirrors_on(node, storage).cloned().collect::<Vec<_>>() {
                let mut mirror = Mirror::clone(&before);
                for copy in mirror.copies.iter_mut().filter(|copy| copy.node == node) {
                    let is_attached = is_attached(volumes::state_of(self.state, copy));
                    follow_disk(copy, &finding.disk, is_attached);
                    // A disk cannot be exchanged beneath an attached copy, so only its file of stamps was lost.
                    if is_attached && same_disk.is_some_and(|disk| disk.has(copy.disk)) {
                        copy.disk = finding.disk.record();
                    }
                }
                if mirror != *before {
                    self.state.put_mirror(mirror);
                }
            }
            for (deleted, mut mirror) in self.deleted_on_disk(storage, &finding.disk) {
                let mut own = mirror.copies.iter_mut().filter(|copy| copy.node == node);
                if let Some(copy) = own.find(|copy| copy.disk != finding.disk.record()) {
                    follow_disk(copy, &finding.disk, false);
                    self.put_deleted_mirror(&deleted, mirror);
                }
            }
        }
    }

    /// Gives `node` the copies of other nodes that are on its disk.
    pub(super) fn take_copies(&mut self, storage: &Name, node: NodeId) -> Outcome {
        self.state.storage(storage).ok_or_else(|| not_found(Kind::Storage, storage))?;
        let called = self.node(node)?.name;
        let unknown = || {
            wrong_state(format!(
                "{called} has not reported a disk for storage {storage}; see `quoratectl storage show`"
            ))
        };
        let disk = volumes::disk_of(self.state, node, storage).ok_or_else(unknown)?.clone();
        let (mut moved, mut outdated) = (Vec::new(), None);
        for mirror in self.state.mirrors().filter(|it| it.storage == *storage) {
            let own = mirror.copy_on(node);
            if own.is_some_and(|own| disk.has(own.disk) || is_attached(volumes::state_of(self.state, own))) {
                continue;
            }
            let is_here = |copy: &&MirrorCopy| copy.node != node && copy.disk.is_known() && copy.disk.mark == disk.mark;
            let Some(copy) = mirror.copies.iter().find(is_here) else { continue };
            if let Some(obstacle) = [copy].into_iter().chain(own).find_map(|it| obstacle(self.state, mirror, it)) {
                return Err(wrong_state(obstacle));
            }
            match disk.has(copy.disk) {
                true => moved.push((Mirror::clone(mirror), copy.node)),
                false => outdated = Some(self.state.node_name(copy.node)),
            }
        }
        if let Some(original) = outdated.filter(|_| moved.is_empty()) {
            return Err(wrong_state(format!(
                "the disk of {called} is an older image of that of {original}, and lacks later writes"
            )));
        }
        for (mut mirror, from) in moved {
            hand_over(&mut mirror, from, node);
            mirror.copies.iter_mut().filter(|copy| copy.node == node).for_each(|copy| follow_disk(copy, &disk, false));
            let text = format!("has come with the disk of {}", self.state.node_name(from));
            self.tell_of_copy(&mirror, MirrorNews::CopyAdded, node, &text);
            self.state.put_mirror(mirror);
        }
        self.take_deleted_copies(storage, node, &disk);
        Ok(Done::Node(node))
    }

    fn take_deleted_copies(&mut self, storage: &Name, to: NodeId, disk: &MirrorDisk) {
        for (deleted, mut mirror) in self.deleted_on_disk(storage, disk) {
            let has_left = |copy: &&MirrorCopy| {
                disk.has(copy.disk)
                    && !volumes::disk_of(self.state, copy.node, storage).is_some_and(|it| it.has(copy.disk))
            };
            let Some(from) = mirror.copies.iter().find(has_left).map(|copy| copy.node) else { continue };
            if mirror.copy_on(to).is_none() {
                hand_over(&mut mirror, from, to);
                mirror.copies.iter_mut().for_each(|copy| follow_disk(copy, disk, false));
                self.put_deleted_mirror(&deleted, mirror);
            }
        }
    }

    /// Returns the deleted containers that have a copy on `disk`, with their mirrors.
    fn deleted_on_disk(&self, storage: &Name, disk: &MirrorDisk) -> Vec<(Arc<DeletedContainer>, Mirror)> {
        let is_on_disk = |it: &&Mirror| it.storage == *storage && it.copies.iter().any(|copy| disk.has(copy.disk));
        let with_mirror = |it: &Arc<DeletedContainer>| {
            it.mirror.as_deref().filter(is_on_disk).map(|mirror| (Arc::clone(it), mirror.clone()))
        };
        self.state.deleted().values().filter_map(with_mirror).collect()
    }

    fn put_deleted_mirror(&mut self, deleted: &DeletedContainer, mirror: Mirror) {
        let changed = DeletedContainer { mirror: Some(Arc::new(mirror)), ..deleted.clone() };
        self.state.set_deleted(deleted.container.id, Some(changed));
    }

    /// Errs unless `copy` can become the first copy of a volume on `storage`.
    pub(super) fn check_foreign_copy(&self, storage: &Name, copy: &ForeignCopy) -> Result<(), Rejected> {
        let is_plain = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
        let (top, rest) = copy.folder.split_once('/').unwrap_or_default();
        let is_own = top.starts_with(&self.state.cluster().to_string());
        if copy.folder.len() > FOLDER_MAX || !is_plain(top) || !is_plain(rest) || is_own {
            return Err(invalid(
                "copy.folder",
                "it must name the copy of another cluster, as `FindOrphans` returns it",
            ));
        }
        if copy.bytes > volumes::BYTES_MAX + Mirror::EXTRA_BYTES || !copy.bytes.is_multiple_of(Mirror::EXTRA_BYTES) {
            return Err(invalid("copy.bytes", "no volume has that size"));
        }
        // An older agent, which reports no disk, would make an empty volume.
        let called = self.node(copy.node)?.name;
        volumes::disk_of(self.state, copy.node, storage)
            .map(drop)
            .ok_or_else(|| wrong_state(format!("{called} has not reported a disk for the mirror {storage}")))
    }

    /// Gives a volume without copies `copy` as its first one.
    pub(super) fn adopt_copy(&mut self, volume: VolumeId, storage: &Name, copy: &ForeignCopy) {
        let Some(storage) = self.state.storage(storage).cloned() else { return };
        self.state.drop_mirrors(volume, |_| true);
        self.begin_mirror(volume, &storage, copy.node);
        let Some(mut mirror) = self.state.mirror(volume, &storage.name).map(|it| Mirror::clone(it)) else { return };
        // Its second copy cannot begin as zeros.
        (mirror.is_new, mirror.bytes) = (false, mirror.bytes.max(copy.bytes));
        mirror.copies[0].adopts = Arc::clone(&copy.folder);
        self.state.put_mirror(mirror);
    }
}
