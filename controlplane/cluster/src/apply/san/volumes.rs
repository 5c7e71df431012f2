//! Grants each volume to one key at a time, and gives it extents. A volume passes on only when its holder has released
//! it, or when that key is gone.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use planted::planted;

use super::{Rejected, Step, wrong_state};
use crate::level::V0_7;
use crate::model::container::Container;
use crate::model::digest;
use crate::model::ids::{ContainerId, Name, NodeId, VolumeId};
use crate::model::names::Names as _;
use crate::model::san::{Lun, LunPhase, LunVolume, UsePurpose, UseStage, VolumeHold, VolumeUse, VolumeWait};
use crate::model::time::Span;
use crate::model::volume::VolumeState;
use crate::query::volumes::{self, san};

/// Time that a node which is up gets for a release, before its key is revoked. That ends all its containers on the LUN,
/// so the time covers the failure of a path.
const RELEASED_WITHIN: Span = Span::seconds(30);
/// The same for a node that has lost the storage. Its containers are leaving anyway.
const RELEASED_AFTER_LOSS_WITHIN: Span = Span::seconds(2);

impl Step<'_> {
    pub(super) fn follow_uses(&mut self, lun: &mut Lun, node: NodeId, uses: &[VolumeUse]) {
        let (asks, others): (Vec<_>, Vec<_>) = uses.iter().partition(|it| it.stage == UseStage::Asked);
        let key = lun.live_key_of(node);
        // Without a key or a path, the node has failed writes that the array may still carry out.
        let has_path = lun.node(node).is_some_and(|view| view.paths_up > 0);
        let holds = |it: &VolumeUse| lun.volume(it.volume).and_then(|volume| volume.hold).map(|hold| hold.key) == key;
        let counts = |it: &&VolumeUse| has_path && holds(it) || planted!("release-counts-without-its-key");
        for held in others.into_iter().filter(counts).collect::<Vec<_>>() {
            self.follow_hold(lun, held);
        }
        for volume in &mut lun.volumes {
            volume.wait.take_if(|wait| wait.node == node && asks.iter().all(|ask| ask.volume != volume.volume));
        }
        if let Some(key) = key.filter(|_| lun.phase == LunPhase::Ready) {
            for ask in asks {
                self.follow_ask(lun, node, key, ask);
            }
        }
        // A request for a volume that does not exist is granted too, which tells the node so.
        lun.volumes.retain(|volume| !volume.extents.is_empty() || volume.labelled > 0 || volume.hold.is_some());
    }

    fn follow_hold(&mut self, lun: &mut Lun, held: &VolumeUse) {
        if lun.volume(held.volume).and_then(|volume| volume.hold).is_none_or(|hold| hold.ticket != held.ticket) {
            return;
        }
        let container = self.state.container(ContainerId(held.volume.0));
        // The room for a copy follows `used`, which must not count that copy.
        let is_copying = container.is_some_and(|container| volumes::is_copying(self.state, container));
        let volume = lun.volume_entry(held.volume);
        if held.purpose != UsePurpose::Discard {
            volume.labelled = volume.labelled.max(held.labelled.min(volume.extents.len() as u32));
        }
        // A container that writes and removes files around a boundary would otherwise fill the log.
        if held.used != 0 && !is_copying && (held.used > volume.used || held.used + 1 < volume.used) {
            volume.used = held.used;
        }
        match held.stage {
            UseStage::Asked => {}
            UseStage::Held => self.prepare_volume(lun, held),
            UseStage::Released => volume.hold = None,
            UseStage::Discarded => *volume = LunVolume { volume: held.volume, ..LunVolume::default() },
        }
    }

    fn follow_ask(&mut self, lun: &mut Lun, node: NodeId, key: u64, ask: &VolumeUse) {
        let assigned = san::assigned_node(self.state, lun, ask.volume);
        let is_allowed = match ask.purpose {
            UsePurpose::Mount => self.state.has_files_on(ContainerId(ask.volume.0), &lun.storage, None),
            UsePurpose::Describe => true,
            UsePurpose::Discard => !san::is_needed(self.state, lun, ask.volume),
        };
        if !is_allowed || assigned.is_some_and(|other| other != node) {
            lun.volume_entry(ask.volume).wait.take_if(|wait| wait.node == node);
            return;
        }
        let recalls = assigned.is_some() && ask.purpose == UsePurpose::Mount;
        let volume = lun.volume_entry(ask.volume);
        match volume.hold {
            Some(hold) if hold.ticket == ask.ticket => {}
            Some(hold) if !(recalls && planted!("volume-passes-on-without-its-key")) => {
                self.wait_for(lun, ask.volume, hold, VolumeWait { node, since: self.state.clock(), recalls });
            }
            _ => {
                (volume.hold, volume.wait) = (Some(VolumeHold { key, ticket: ask.ticket }), None);
                if ask.purpose == UsePurpose::Discard {
                    volume.labelled = 0;
                }
                self.prepare_volume(lun, ask);
            }
        }
    }

    /// Notes that a node waits for a volume, and revokes the holder's key if no release is to be expected.
    fn wait_for(&mut self, lun: &mut Lun, volume: VolumeId, hold: VolumeHold, new: VolumeWait) {
        let slot = &mut lun.volume_entry(volume).wait;
        let is_same = |old: &VolumeWait| (old.node, old.recalls) == (new.node, new.recalls);
        let stays = |old: &VolumeWait| is_same(old) || !new.recalls && old.node != new.node;
        let wait = slot.filter(|old| stays(old) && san::is_up(self.state, old.node)).unwrap_or(new);
        *slot = Some(wait);
        let holder = lun.key(hold.key).and_then(|key| key.node);
        let Some(holder) = holder.filter(|holder| *holder != new.node && wait.node == new.node) else { return };

        let is_assigned_there = |it: &LunVolume| san::assigned_node(self.state, lun, it.volume) == Some(holder);
        let has_containers = lun.volumes.iter().any(is_assigned_there);
        let has_waited = |time| self.state.clock() >= wait.since.after(time);
        let (is_due, problem) = if !san::is_up(self.state, holder) {
            // Containers of such a node are paused, or run on by their policy.
            (!has_containers, "is down")
        } else if volumes::has_lost(self.state, holder, &lun.storage) {
            ((wait.recalls || !has_containers) && has_waited(RELEASED_AFTER_LOSS_WITHIN), "has lost the storage")
        } else {
            (wait.recalls && has_waited(RELEASED_WITHIN), "does not release it")
        };
        if is_due {
            let [taker, holder] = [new.node, holder].map(|node| self.state.node_name(node));
            let why = format!("{taker} needs the volume of {}, and {holder} {problem}", self.state.volume_name(volume));
            self.revoke(lun, hold.key, &why);
        }
    }

    /// Gives a volume that is held its owner and its size. It gets all the extents that it lacks, or none.
    fn prepare_volume(&self, lun: &mut Lun, held: &VolumeUse) {
        let is_adopted = self.state.container(ContainerId(held.volume.0)).is_some_and(|it| !it.is_unborn());
        let volume = lun.volume_entry(held.volume);
        volume.former.take_if(|_| is_adopted);
        let (own, has_lost_labels) = (volume.extents.clone(), volume.labelled as usize > volume.extents.len());
        let lacking = (Lun::extents_for(held.bytes) as usize).saturating_sub(own.len());
        if held.purpose != UsePurpose::Mount || lacking == 0 || has_lost_labels {
            return;
        }

        let taken: BTreeSet<u32> = lun.volumes.iter().flat_map(|it| it.extents.iter().copied()).collect();
        let free = (1..=san::extents(self.state, lun)).filter(|extent| !taken.contains(extent));
        let added: Vec<u32> = free.take(lacking).collect();
        if added.len() == lacking {
            // The new volume must outrank one that was given up, because an adoption takes the higher serial.
            let given_up = san::orphan(self.state, lun, held.volume).filter(|_| self.state.has_level(V0_7));
            let least_serial = given_up.map_or(0, |it| it.serial.saturating_add(1));
            let volume = lun.volume_entry(held.volume);
            if own.is_empty() {
                let unique = (self.state.cluster(), self.state.generation(), self.index, held.volume);
                volume.serial = (digest::of(&unique) as u64).max(least_serial);
            }
            volume.extents = own.iter().copied().chain(added).collect();
        }
    }

    /// Returns what is left of the volume of `container`, if it is on a LUN that has lost some of its labels.
    pub(in crate::apply) fn lost_on_lun(&self, container: &Container) -> Result<Option<LunVolume>, Rejected> {
        let lun = self.state.lun(&container.spec.storage).filter(|_| self.state.has_level(V0_7));
        let Some(volume) = lun.and_then(|lun| lun.volume(container.id.into())) else { return Ok(None) };
        let is_lost = match (volume.labelled as usize).cmp(&volume.extents.len()) {
            Ordering::Greater => true,
            // The extents without labels may also be those of a growth that was cut off.
            Ordering::Less => container.volume == VolumeState::Missing,
            Ordering::Equal => false,
        };
        if is_lost && volume.hold.is_some() {
            let name = &container.spec.name;
            return Err(wrong_state(format!("a node is looking for the volume of {name}; try again in a moment")));
        }
        Ok(is_lost.then(|| volume.clone()))
    }

    /// Makes way for a new volume. The extents of the `lost` one are never overwritten, and become an orphan.
    pub(in crate::apply) fn give_up_on_lun(&mut self, storage: &Name, lost: LunVolume) {
        let mut lun = Lun::clone(self.state.lun(storage).expect("the volume was found there"));
        lun.volumes.retain(|it| it.volume != lost.volume);
        if !lost.extents.is_empty() {
            let orphan = self.state.new_container_id().into();
            *lun.volume_entry(orphan) = LunVolume { volume: orphan, former: Some(lost.volume), wait: None, ..lost };
        }
        self.state.put_lun(lun);
    }

    /// Returns the volume that a container adopts under the id `former`; `None` on a storage of another kind.
    pub(in crate::apply) fn orphan_on_lun(
        &self,
        storage: &Name,
        former: VolumeId,
    ) -> Result<Option<VolumeId>, Rejected> {
        let Some(lun) = self.state.lun(storage) else { return Ok(None) };
        match san::orphan(self.state, lun, former).filter(|_| lun.phase == LunPhase::Ready) {
            Some(orphan) if orphan.hold.is_none() => Ok(Some(orphan.volume)),
            Some(_) => Err(wrong_state(format!("the volume of c{} is in use; try again in a minute", former.0))),
            None => Err(wrong_state(format!("storage {storage} has no volume c{} of another cluster", former.0))),
        }
    }

    /// Takes the orphan out of the state, and returns the LUN as it was.
    pub(in crate::apply) fn set_orphan_aside(&mut self, storage: &Name, orphan: VolumeId) -> Option<Lun> {
        let lun = Lun::clone(self.state.lun(storage)?);
        let volumes = lun.volumes.iter().filter(|it| it.volume != orphan).cloned().collect();
        self.state.put_lun(Lun { volumes, ..lun.clone() });
        Some(lun)
    }

    /// Makes an orphan the volume of a new container. Its labels change only after the adoption has succeeded.
    pub(in crate::apply) fn give_orphan(&mut self, storage: &Name, orphan: VolumeId, heir: VolumeId) {
        let Some(mut lun) = self.state.lun(storage).map(|lun| Lun::clone(lun)) else { return };
        let volume = lun.volume_entry(orphan).clone();
        lun.volumes.retain(|it| it.volume != orphan);
        *lun.volume_entry(heir) = LunVolume { volume: heir, ..volume };
        self.state.put_lun(lun);
    }
}
