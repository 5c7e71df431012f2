//! Changes which copies of a mirror exist and which are current.
//! Rule: a copy becomes the only current one only on its own request for the present version, or by an operator's word.

use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use super::mirror_disks::{follow_disk, is_attached};
use super::mirror_work::{check_result, interrupt, note_renewal, note_stale_copies, put_off_comparison};
use super::{Done, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::command::MirrorCommand;
use crate::event::{Event, MirrorEvent, MirrorNews};
use crate::level::DISK_FAULTS;
use crate::model::container::ContainerSpec;
use crate::model::ids::{ContainerId, Incarnation, Name, NodeId, VolumeId};
use crate::model::mirror::{CopyState, DroppedCopy, MIRROR_PORTS, Mirror, MirrorAsk, MirrorCopy, MirrorFinding, Swap};
use crate::model::mirror_work::{CopyStep, CopyTask, MirrorWork, SyncStage};
use crate::model::names::Names as _;
use crate::model::storage::{Storage, StorageKind};
use crate::model::time::Span;
use crate::query::volumes::asks::{awaits_turn, check_ask, is_on_image};
use crate::query::volumes::{self, Reach, space};

/// A copy is given up for a move only after a verification, unless the last one is younger than this.
const VERIFIED_LATELY: Span = Span::seconds(24 * 60 * 60);

pub fn check_mirror_finding(finding: &MirrorFinding) -> Result<(), Rejected> {
    if !finding.address.is_empty() && finding.address.parse::<core::net::IpAddr>().is_err() {
        return Err(invalid("address", "it is no IP address"));
    }
    finding.result.as_deref().map(check_result).transpose()?;
    match &finding.state {
        CopyState::Failed(fault) => valid::reason(fault),
        CopyState::Syncing(percent) if *percent > 100 => Err(invalid("state", "its progress is above 100 %")),
        _ => Ok(()),
    }
}

impl Step<'_> {
    pub(super) fn change_mirror(&mut self, volume: VolumeId, storage: &Name, command: &MirrorCommand) -> Outcome {
        let none = || wrong_state(format!("{} has no copies on storage {storage}", self.state.volume_name(volume)));
        let mut mirror = Mirror::clone(self.state.mirror(volume, storage).ok_or_else(none)?);
        match command {
            MirrorCommand::Report { node, incarnation, finding } => {
                self.take_finding(&mut mirror, *node, *incarnation, finding)?
            }
            MirrorCommand::Bring { version, comes, leaves, reason } => {
                valid::reason(reason)?;
                self.bring(&mut mirror, *version, *comes, *leaves, reason)?;
            }
            MirrorCommand::Grow { bytes } => {
                mirror.bytes = mirror.bytes.max(*bytes);
                // DRBD cannot resize while it compares.
                put_off_comparison(&mut mirror);
            }
            MirrorCommand::StartSync => self.start_sync(&mut mirror)?,
            MirrorCommand::CancelSwap => {
                if mirror.swap.take_if(|_| mirror.work.sync == SyncStage::Queued).is_some() {
                    mirror.work.sync = SyncStage::Idle;
                }
            }
            MirrorCommand::SwitchEncryption => self.switch_encryption(&mut mirror)?,
            MirrorCommand::Verify => self.request_verification(&mut mirror)?,
            MirrorCommand::VerifyNextPart => self.verify_next_part(&mut mirror)?,
            MirrorCommand::Repair { keeps, accepts_loss } => self.repair(&mut mirror, *keeps, *accepts_loss)?,
            MirrorCommand::AcceptLoss { node } => self.accept_loss(&mut mirror, *node)?,
        }
        self.state.put_mirror(mirror);
        Ok(Done::Volume(volume))
    }

    fn take_finding(
        &mut self,
        mirror: &mut Mirror,
        node: NodeId,
        given: Incarnation,
        finding: &MirrorFinding,
    ) -> Result<(), Rejected> {
        check_mirror_finding(finding)?;
        let current = self.node(node)?.up().unwrap_or_default();
        if given != current {
            return Err(Rejected::StaleIncarnation { node, given, current });
        }
        if finding.version != mirror.version && !planted!("mirror-ignores-versions") {
            return Err(wrong_state("the mirror has changed since its node looked"));
        }
        mirror.dropped.retain(|copy| !finding.has_removed || copy.node != node);
        let Some(copy) = mirror.copies.iter_mut().find(|copy| copy.node == node) else { return Ok(()) };
        let before = std::mem::replace(&mut copy.state, finding.state.clone());
        // The disk of a target may drop blocks of the sync, when it fails or loses its power now or soon after.
        let is_cut_off = copy.reported != given || matches!(copy.state, CopyState::Unknown | CopyState::Failed(_));
        if matches!(before, CopyState::Syncing(_)) && is_cut_off && self.state.has_level(DISK_FAULTS) {
            mirror.work.verification.request();
        }
        (copy.reported, copy.address, copy.usage) = (given, Arc::clone(&finding.address), finding.usage);
        copy.is_blank &= matches!(copy.state, CopyState::Unknown | CopyState::Failed(_));
        if !copy.is_blank {
            copy.adopts = Arc::default();
        }
        copy.was_stale &= copy.state != CopyState::Ready;
        if let Some(disk) = volumes::disk_of(self.state, node, &finding.storage) {
            let is_attached = is_attached(&copy.state);
            follow_disk(copy, disk, is_attached);
        }
        let copy = copy.clone();
        if let (CopyState::Failed(fault), false) = (&copy.state, matches!(before, CopyState::Failed(_))) {
            self.tell_of_copy(mirror, MirrorNews::CopyFailed, node, &format!("has failed: {fault}"));
        }
        if let Some(result) = finding.result.as_ref().filter(|result| mirror.work.is_changed_by(node, result)) {
            self.take_result(mirror, result);
        }
        if copy.state == CopyState::Leaving && before != CopyState::Leaving {
            self.release_copy(mirror, node);
            return Ok(());
        }
        let own = mirror.copies.iter().position(|it| it.node == node).expect("it was found above");
        match finding.ask.filter(|ask| check_ask(self.state, mirror, &copy, *ask, &copy.state).is_ok()) {
            Some(MirrorAsk::Alone) => self.leave_alone(mirror, node),
            Some(MirrorAsk::Seal) => {
                mirror.copies[own].is_sealed = true;
                put_off_comparison(mirror);
            }
            Some(MirrorAsk::Open) if awaits_turn(self.state, mirror) => {
                mirror.work.sync = SyncStage::Mapping;
                self.order_task(mirror, mirror.copies[1 - own].node, CopyStep::MapTarget, CopyTask::default());
            }
            Some(MirrorAsk::Open) => {
                if !mirror.is_open {
                    (mirror.work.task, mirror.work.fault, mirror.work.seed) = Default::default();
                }
                (mirror.is_open, mirror.version) = (true, mirror.version + 1);
                mirror.copies[own].is_sealed = false;
            }
            Some(MirrorAsk::Rejoined) => {
                interrupt(mirror);
                mirror.copies.iter_mut().for_each(|copy| copy.is_current = true);
                let peer = mirror.peer_of(node).map_or(node, |peer| peer.node);
                self.tell_of_copy(mirror, MirrorNews::Whole, peer, "is up to date, so there are two");
            }
            Some(MirrorAsk::Renew) => {
                self.tell_of_copy(mirror, MirrorNews::CopyAdded, node, "is being rebuilt: its files are lost");
                self.add_copy(mirror, node, Some(node));
            }
            None => {}
        }
        Ok(())
    }

    /// Makes the copy of a node that leaves stale while it is still connected, so that the holder can disconnect without
    /// freezing its writes. The new version makes a `Rejoined` void that is under way.
    fn release_copy(&mut self, mirror: &mut Mirror, node: NodeId) {
        let is_good = |it: &NodeId| *it != node && volumes::reach(self.state, mirror, *it) == Reach::Here;
        // A holder that is sealed has left too, and can no longer close the pair.
        let writes = |it: &NodeId| mirror.copy_on(*it).is_some_and(|copy| !copy.is_sealed);
        if let Some(holder) = volumes::holder(self.state, mirror).filter(is_good).filter(writes) {
            self.make_only_current(mirror, holder);
        }
        mirror.version += 1;
    }

    fn make_only_current(&mut self, mirror: &mut Mirror, node: NodeId) {
        if mirror.peer_of(node).is_some_and(|peer| peer.is_current) {
            mirror.behind_since = self.state.clock();
            self.tell_of_copy(mirror, MirrorNews::Degraded, node, "is the only current one now");
        }
        mirror.copies.iter_mut().for_each(|copy| (copy.is_current, copy.is_sealed) = (copy.node == node, false));
        mirror.copies.iter_mut().for_each(|copy| copy.was_stale = false);
        note_stale_copies(mirror);
        // The planner decides anew about a swap that has not had its turn.
        mirror.swap.take_if(|_| mirror.work.sync == SyncStage::Queued);
        interrupt(mirror);
    }

    /// Makes the copy on `node` the only current one, and closes the pair.
    fn leave_alone(&mut self, mirror: &mut Mirror, node: NodeId) {
        self.make_only_current(mirror, node);
        mirror.version += 1;
        (mirror.is_open, mirror.term) = (false, mirror.version);
        match mirror.swap.take().filter(|swap| swap.leaves != node) {
            Some(Swap { leaves, comes }) if leaves == comes => self.renew_other(mirror, node),
            Some(Swap { leaves, comes }) => self.add_copy(mirror, comes, Some(leaves)),
            None => {}
        }
    }

    fn bring(
        &mut self,
        mirror: &mut Mirror,
        version: u64,
        comes: NodeId,
        leaves: Option<NodeId>,
        reason: &str,
    ) -> Result<(), Rejected> {
        self.node(comes)?;
        let stays: Vec<_> = mirror.copies.iter().filter(|copy| Some(copy.node) != leaves).collect();
        let is_held = leaves.is_some() && volumes::holder(self.state, mirror) == leaves;
        let is_source = |copy: &MirrorCopy| volumes::reach(self.state, mirror, copy.node) == Reach::Here;
        if version != mirror.version || mirror.copy_on(comes).is_some() || is_held || mirror.is_being_repaired() {
            return Err(wrong_state("the mirror has changed since this was planned"));
        } else if !matches!(stays[..], [only] if is_source(only)) {
            return Err(wrong_state("the copy that stays is not known to be up to date"));
        }
        let instead = leaves.map(|it| format!(" in place of that on {}", self.state.node_name(it))).unwrap_or_default();
        self.tell_of_copy(mirror, MirrorNews::CopyAdded, comes, &format!("is being made{instead}: {reason}"));
        match leaves.filter(|leaves| mirror.copy_on(*leaves).is_some() && mirror.is_open) {
            Some(leaves) => mirror.swap = Some(Swap { leaves, comes }),
            None => self.add_copy(mirror, comes, leaves),
        }
        if mirror.is_whole() && volumes::takes_tasks(self.state, mirror) {
            let (now, verification) = (self.state.clock(), &mut mirror.work.verification);
            verification.is_requested |= verification.ended.is_none_or(|at| now.since(at) > VERIFIED_LATELY);
            mirror.work.sync = SyncStage::Queued;
        }
        Ok(())
    }

    /// The pair must be closed.
    pub(super) fn add_copy(&mut self, mirror: &mut Mirror, comes: NodeId, leaves: Option<NodeId>) {
        self.drop_copies(mirror, |node| Some(node) == leaves);
        // A node removes its earlier files when it makes new ones.
        note_renewal(&mut mirror.work.damage, comes);
        mirror.dropped.retain(|copy| copy.node != comes && self.state.node(copy.node).is_some());
        mirror.version += 1;
        let (born, is_blank) = (mirror.version, std::mem::take(&mut mirror.is_new));
        mirror.copies.push(MirrorCopy { node: comes, born, is_blank, ..MirrorCopy::default() });
        (mirror.swap, mirror.behind_since) = (None, self.state.clock());
        if mirror.work.task.is_none() {
            self.order_seed(mirror);
        }
    }

    /// Ends the work on these copies too. Their files stay until the mirror is whole.
    fn drop_copies(&self, mirror: &mut Mirror, is_dropped: impl Fn(NodeId) -> bool) {
        for MirrorCopy { node, born, state, .. } in mirror.copies.extract_if(.., |copy| is_dropped(copy.node)) {
            let is_complete = self.state.has_level(DISK_FAULTS)
                && matches!(state, CopyState::Ready | CopyState::Unproven | CopyState::Leaving);
            mirror.dropped.push(DroppedCopy { node, born, is_complete });
        }
        let MirrorWork { task, mut verification, mut damage, .. } = std::mem::take(&mut mirror.work);
        damage.blocks.retain(|block| block.digest.is_some() || !is_dropped(block.node));
        verification.position = 0;
        let task = task.filter(|task| task.step == CopyStep::PutBack && !is_dropped(task.node));
        mirror.work = MirrorWork { task, verification, damage, ..MirrorWork::default() };
    }

    fn accept_loss(&mut self, mirror: &mut Mirror, node: NodeId) -> Result<(), Rejected> {
        let (name, called) = (self.state.volume_name(mirror.volume), self.node(node)?.name);
        let (copy, dropped) =
            (mirror.copy_on(node), mirror.dropped.iter().position(|it| it.node == node && it.is_complete));
        if copy.is_none() && dropped.is_none() {
            return Err(invalid("node", format!("{called} has no copy of {name}")));
        }
        // It may be an image of the lost disk, which is better than nothing. Its node attaches only files that are there.
        let on_image = copy.filter(|copy| is_on_image(self.state, mirror, copy)).map(|copy| copy.born);
        let is_complete = |copy: &MirrorCopy| {
            on_image.is_some() || matches!(volumes::state_of(self.state, copy), CopyState::Unproven | CopyState::Ready)
        };
        let is_good = |copy: &&MirrorCopy| volumes::reach(self.state, mirror, copy.node) == Reach::Here;
        // An older copy may be the better one where the current copy is damaged.
        let may_be_better = !mirror.work.damage.is_empty() && (dropped.is_some() || !mirror.is_open);
        if let Some(good) = mirror.copies.iter().find(is_good).filter(|good| good.node == node || !may_be_better) {
            let node = self.state.node_name(good.node);
            return Err(wrong_state(format!("{name} has an up-to-date copy on {node}, so nothing needs to be lost")));
        } else if let Some(holder) = volumes::holder(self.state, mirror).filter(|holder| *holder != node) {
            let node = self.state.node_name(holder);
            let remedy = if may_be_better { "stop it, or free the disk," } else { "confirm that it is down" };
            return Err(wrong_state(format!("{node} may still write to {name}; {remedy} first")));
        } else if self.node(node)?.up().is_none() && dropped.is_some() {
            return Err(wrong_state(format!("{called} is not up")));
        } else if let Some(copy) = copy.filter(|copy| !is_complete(copy)) {
            let text = volumes::copy_condition(self.state, mirror, copy);
            return Err(wrong_state(format!("the copy of {name} on {called} is not complete: {text}")));
        }
        if let Some(born) = dropped.map(|place| mirror.dropped.remove(place).born).or(on_image) {
            // The bitmaps of the others count from their own sync, so neither can catch up with this copy.
            let current: Vec<u64> = mirror.current().map(|copy| copy.born).collect();
            self.drop_copies(mirror, |_| true);
            if on_image.is_some() {
                mirror.dropped.retain(|copy| copy.node != node);
                // Nothing has shown that the image is usable, so a current copy that comes back can still be promoted.
                mirror.dropped.iter_mut().for_each(|copy| copy.is_complete |= current.contains(&copy.born));
            }
            mirror.copies.push(MirrorCopy { node, born, ..MirrorCopy::default() });
        }
        (mirror.work.task, mirror.work.fault) = Default::default();
        let text = "is the only current one on an operator's request; writes that it lacks are lost";
        self.tell_of_copy(mirror, MirrorNews::LossAccepted, node, text);
        mirror.copies.iter_mut().for_each(|copy| copy.is_current = copy.node == node);
        (mirror.swap, mirror.behind_since) = (None, self.state.clock());
        self.leave_alone(mirror, node);
        Ok(())
    }

    /// Gives each mirrored volume of a container that has no copies yet its first one, on `node`.
    pub(super) fn begin_mirrors(&mut self, id: ContainerId, spec: &ContainerSpec, node: NodeId) {
        let volumes: Vec<_> = volumes::volumes_of(self.state, id, spec).map(|(id, it)| (id, Arc::clone(it))).collect();
        volumes.iter().for_each(|(volume, storage)| self.begin_mirror(*volume, storage, node));
    }

    pub(super) fn begin_mirror(&mut self, volume: VolumeId, storage: &Storage, node: NodeId) {
        let StorageKind::Mirror { first_port, .. } = storage.kind else { return };
        let Some(owner) = self.state.owner_of(volume).filter(|_| self.state.mirror(volume, &storage.name).is_none())
        else {
            return;
        };

        // No version of an earlier mirror of this volume is as high.
        let version = self.index.0;
        let mut work = MirrorWork::default();
        if self.state.has_level(DISK_FAULTS) {
            work.verification.scheduled_from = self.state.clock();
        }
        self.state.put_mirror(Mirror {
            volume,
            storage: storage.name.clone(),
            port: self.free_port(first_port),
            bytes: volumes::mirror_bytes(self.state, owner, storage),
            version,
            term: version,
            is_open: false,
            copies: vec![MirrorCopy { node, born: version, is_current: true, is_blank: true, ..MirrorCopy::default() }],
            is_new: true,
            swap: None,
            dropped: Vec::new(),
            behind_since: self.state.clock(),
            work,
            is_encrypted: storage.encrypts(),
            is_switching: false,
        });
    }

    /// A deleted container keeps its port while there are others, because a node may not have taken its device down yet.
    pub(super) fn free_port(&self, first: u32) -> u32 {
        let taken: BTreeSet<u32> = self.state.mirrors().map(|mirror| mirror.port).collect();
        let kept: BTreeSet<u32> =
            self.state.deleted().values().filter_map(|it| Some(it.mirror.as_ref()?.port)).collect();
        let unused = (first..first + MIRROR_PORTS).find(|port| !taken.contains(port) && !kept.contains(port));
        unused.or_else(|| (first..).find(|port| !taken.contains(port))).unwrap_or(first)
    }

    /// Errs if `storage` is a mirror, and the ports of mirrors are used up.
    pub(super) fn has_port_left(&self, storage: &Name) -> Result<(), Rejected> {
        let is_mirror = |name: &Name| self.state.storage(name).is_some_and(|it| it.kind.is_mirror());
        let containers =
            || self.state.storages().filter(|it| it.kind.is_mirror()).map(|it| self.state.storage_uses(&it.name));
        let disks = || self.state.disks().filter(|disk| disk.storage().is_some_and(is_mirror)).count() as u64;
        if is_mirror(storage) && containers().sum::<u64>() + disks() >= u64::from(MIRROR_PORTS) {
            return Err(invalid(
                "storage",
                format!("a cluster can have {MIRROR_PORTS} mirrored volumes, and has that many"),
            ));
        }
        Ok(())
    }

    /// Errs if the container is new on its storage or grows, and the storage refuses that much.
    /// On a LUN, the deleted container `returning` still has its extents.
    pub(super) fn check_size(&self, spec: &ContainerSpec, returning: Option<ContainerId>) -> Result<(), Rejected> {
        let Some(storage) = self.state.storage(&spec.storage) else { return Ok(()) };
        let there = self.state.container_named(&spec.name).filter(|it| it.spec.storage == spec.storage);
        let size = space::size_for(spec, storage);
        if there.is_some_and(|it| size <= space::size_for(&it.spec, storage)) {
            return Ok(());
        }
        let owner = there.map(|it| it.id).or(returning.filter(|_| storage.kind.is_san()));
        let refusal = space::refusal_of_size(self.state, storage, owner.map(VolumeId::from), size);
        refusal.map_or(Ok(()), |text| Err(invalid("disk_bytes", text)))
    }

    /// Does the same for the image of a shared disk.
    pub(super) fn check_disk_size(&self, storage: &Name, volume: Option<VolumeId>, bytes: u64) -> Result<(), Rejected> {
        let (storage, size) = (self.state.storage(storage), volumes::bytes_for_disk(bytes, 1));
        let refusal = storage.and_then(|storage| space::refusal_of_size(self.state, storage, volume, size));
        refusal.map_or(Ok(()), |text| Err(invalid("size_bytes", text)))
    }

    /// Errs if `node` has the only current copy of a mirror.
    pub(super) fn has_no_only_copy(&self, node: NodeId) -> Result<(), Rejected> {
        let is_strict = self.state.has_level(crate::level::WAYS_BACK);
        let is_doubtful = |mirror: &Mirror, copy: &MirrorCopy| {
            let is_lost = self.state.node(copy.node).is_none() || volumes::has_other_disk(self.state, mirror, copy);
            // The target of a sync reports `Unknown` once its source is gone.
            let is_incomplete = matches!(copy.state, CopyState::Unknown | CopyState::Syncing(_) | CopyState::Failed(_));
            is_lost || copy.was_stale || is_incomplete
        };
        let remains =
            |mirror: &Mirror, copy: &MirrorCopy| copy.node != node && !(is_strict && is_doubtful(mirror, copy));
        let is_last = |it: &&Arc<Mirror>| {
            it.current().any(|copy| copy.node == node) && !it.current().any(|copy| remains(it, copy))
        };
        let Some(mirror) = self.state.mirrors().find(is_last) else { return Ok(()) };
        let (name, node) = (self.state.volume_name(mirror.volume), self.state.node_name(node));
        Err(wrong_state(format!(
            "{node} has the only current copy of {name}; bring the node back, also reinstalled (`quoratectl cluster \
             join-token --for {node}`), move its disk (`storage adopt`), delete {name}, or see `storage promote`"
        )))
    }

    pub(super) fn tell_of_copy(&mut self, mirror: &Mirror, what: MirrorNews, node: NodeId, text: &str) {
        let (name, called) = (self.state.volume_name(mirror.volume), self.state.node_name(node));
        self.tell_of_mirror(mirror, what, node, format!("the copy of {name} on {called} {text}"));
    }

    pub(super) fn tell_of_mirror(&mut self, mirror: &Mirror, what: MirrorNews, node: NodeId, text: String) {
        let container = self.state.container(ContainerId(mirror.volume.0)).map(|container| container.id);
        self.events.push(Event::Mirror(MirrorEvent { what, text: text.into(), container, node }));
    }
}
