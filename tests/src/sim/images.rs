//! Simulates the images of containers on NFS, with the real steps of `decide::fence`. A holder that did not unmount
//! cleanly may send writes at any later time, so each take checks that none of them could still arrive (NoLateWrite).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use cluster::{ContainerId, Epoch, LateWrites, NodeId};
use decide::Happened;
use decide::fence::{self, Fence, ROOT};

use super::actions::{Action, Ask, Layout, Timed};
use super::claims::newest;
use super::clock::{MS, SECOND};
use super::events::Act;
use super::net::Site;
use super::operator_schedule::passes;
use super::random::Chance;
use super::world::World;

/// Time to make an image, between the first claim and the first take.
const MAKE_IMAGE: u64 = SECOND;

#[derive(Default)]
pub struct Images {
    /// The nodes whose late writes the storage refuses. While there is none, containers have no images.
    fenced: BTreeSet<NodeId>,
    files: BTreeMap<ContainerId, File>,
}

impl Images {
    pub fn late_writes_of(&self, id: NodeId) -> LateWrites {
        if self.fenced.contains(&id) { LateWrites::Refused } else { LateWrites::OwnDisk }
    }
}

#[derive(Default)]
struct File {
    owner: Cell<u32>,
    /// Those that have it mounted, or may still send what they had.
    holders: RefCell<Vec<Holder>>,
    /// The highest epoch that has mounted it.
    mounted: Epoch,
}

struct Holder {
    node: NodeId,
    epoch: Epoch,
    is_fenced: bool,
    user: u32,
    may_discard: Cell<bool>,
}

/// One epoch's view of a file while it takes it.
struct Taking<'a> {
    file: &'a File,
    node: NodeId,
    epoch: Epoch,
    is_fenced: bool,
    claimed: Option<Epoch>,
}

impl fence::Image for Taking<'_> {
    type Disk = Holder;
    type Error = &'static str;

    fn owner(&self) -> Result<u32, &'static str> {
        Ok(self.file.owner.get())
    }

    fn set_owner(&self, user: u32) -> Result<(), &'static str> {
        self.file.owner.set(user);
        Ok(())
    }

    fn check_claim(&self, epoch: Epoch) -> Result<(), &'static str> {
        if self.claimed > Some(epoch) { Err("a later epoch has claimed its image") } else { Ok(()) }
    }

    /// Holders without the fence are taken to send everything in that time, as the promise for them assumes.
    fn await_quiescence(&self) -> Result<(), &'static str> {
        self.file.holders.borrow_mut().retain(|holder| holder.is_fenced);
        Ok(())
    }

    fn open_as(&self, user: u32) -> Result<Holder, &'static str> {
        Ok(Holder { node: self.node, epoch: self.epoch, is_fenced: self.is_fenced, user, may_discard: Cell::new(true) })
    }

    fn forbid_discards(&self, disk: &Holder) -> Result<(), &'static str> {
        disk.may_discard.set(false);
        Ok(())
    }
}

/// In some seeds the storage is on NFS. It refuses the late writes of most nodes; now and then it hangs on one or on
/// all, or a node stands still in the middle of a start. Some containers are paused without a lease.
pub(crate) fn late_writes(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(4) {
        return;
    }
    let nodes = layout.nodes();
    let mut add = |at, action| schedule.push(Timed { at, action });
    nodes.iter().filter(|_| !chance.one_in(4)).for_each(|node| add(MS, Action::RefuseLateWrites(*node)));
    for (number, node) in nodes.iter().enumerate().take(3) {
        let (name, policy) = (format!("paused-{number}").into(), cluster::OnQuorumLoss::Pause);
        add(
            12 * SECOND,
            Action::Ask { client: 0, ask: Ask::Create { name, memory_mib: 64, policy, preferred: Some(*node) } },
        );
    }
    let mut at = 5 * SECOND;
    while passes(chance, &mut at, 60 * SECOND, length) {
        let (node, length) = (*chance.pick(&nodes), chance.within(5 * SECOND..=30 * SECOND));
        if chance.one_in(3) {
            let name = format!("slow-{}", at / MS).into();
            let ask = Ask::Create { name, memory_mib: 64, policy: cluster::OnQuorumLoss::Stop, preferred: Some(node) };
            add(at, Action::Ask { client: 0, ask });
            add(at + SECOND / 2, Action::Freeze(node));
            add(at + length + 5 * SECOND, Action::Thaw(node));
            continue;
        }
        for node in if chance.one_in(4) { nodes.clone() } else { vec![node] } {
            add(at, Action::LoseStorage { at: node, length });
            add(at, Action::HangKills { at: node, length });
        }
    }
}

impl World {
    pub(crate) fn set_fence(&mut self, at: Site) -> bool {
        let Some(id) = self.machines.get(&at).and_then(|machine| machine.node) else { return false };
        self.images.fenced.insert(id);
        self.looks_around(id, MS);
        true
    }

    /// Returns the extra time from a claim to the take. The first epoch makes its image.
    pub(crate) fn time_to_take(&self, epoch: Epoch) -> u64 {
        if self.images.fenced.is_empty() || epoch > Epoch(1) { 0 } else { MAKE_IMAGE }
    }

    /// Takes and mounts the image of a container. Errs with what the agent is told.
    pub(crate) fn take_image(&mut self, id: NodeId, (container, epoch): (ContainerId, Epoch)) -> Result<(), Happened> {
        if self.images.fenced.is_empty() {
            return Ok(());
        }
        let (is_fenced, claimed) = (self.images.fenced.contains(&id), self.claims.get(&container).and_then(newest));
        let file = self.images.files.entry(container).or_default();
        // A start first waits until its own kernel is done with the image.
        file.holders.get_mut().retain(|holder| holder.node != id);
        let taking = Taking { file, node: id, epoch, is_fenced, claimed };
        let taken = fence::take(&taking, epoch, if is_fenced { Fence::Works } else { Fence::Missing });
        let (owner, holders) = (file.owner.get(), file.holders.get_mut());
        let passes = |it: &&Holder| it.user == ROOT || it.user == owner || it.may_discard.get();
        let Ok(holder) = taken else {
            let locked_out: Vec<_> = holders.iter().filter(|it| !passes(it)).map(|it| (it.node, it.epoch)).collect();
            for (node, epoch) in locked_out {
                self.tell_agent(
                    node,
                    MS,
                    (container, epoch),
                    Happened::FileSystemFailed { reason: "it was taken".into() },
                );
            }
            return Err(Happened::StartFailed { reason: "a later epoch has claimed its image".into() });
        };
        if let Some(late) =
            holders.iter().find(passes).map(|it| it.epoch).or(Some(file.mounted).filter(|it| *it > epoch))
        {
            self.checks.violate(
                self.now,
                "NoLateWrite",
                format!("{container} {epoch} and {late} can both write its image"),
            );
        }
        holders.push(holder);
        file.mounted = file.mounted.max(epoch);
        Ok(())
    }

    /// A clean unmount has written everything. While the storage is lost there is none.
    pub(crate) fn unmount_image(&mut self, id: NodeId, (container, epoch): (ContainerId, Epoch)) {
        if let Some(file) =
            self.images.files.get_mut(&container).filter(|_| self.nodes[&id].storage_lost_until <= self.now)
        {
            file.holders.get_mut().retain(|holder| (holder.node, holder.epoch) != (id, epoch));
        }
    }

    /// Kills a fenced container without waiting for its tasks. Its holder stays, and may write.
    pub(crate) fn abandon(&mut self, id: NodeId, key @ (container, epoch): (ContainerId, Epoch)) {
        let node = &self.nodes[&id];
        if node.works.get(&key).is_none_or(|work| work.job.is_some()) || !self.images.fenced.contains(&id) {
            return;
        }
        let boot = self.machines[&node.site].boot.0;
        self.counts.handled -= 1;
        self.hands(id, boot, Act::End { container, epoch });
        self.nodes.get_mut(&id).expect("just seen").works.remove(&key);
        *self.counts.transitions.entry("container abandoned").or_default() += 1;
        self.tell_agent(id, MS, key, Happened::Abandoned);
    }
}
