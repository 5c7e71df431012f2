//! Clones disks, puts the images in place of the originals, and moves disks into other machines. Such a machine is also
//! what a reinstalled one is to the log: a new incarnation that reports some disk.
//!
//! An image is taken of a machine that is off, or of a running one whose next stamp then reaches the log. No stamp can
//! tell a later snapshot from its original.

use cluster::query::volumes;
use cluster::{Command, MirrorDisk, RepairCommand};

use super::drbd::Files;
use super::log::id_of;
use super::{FAULTS, NODES, World};
use crate::sim::random::Chance;

type Disk = (MirrorDisk, Option<Files>);

pub struct Disks {
    /// A stream of its own leaves the course of the other seeds as it is.
    chance: Chance,
    /// Disks that are in no machine: images, and the originals that they have displaced.
    shelf: Vec<Disk>,
}

impl Disks {
    pub fn new(seed: u64) -> Disks {
        Disks { chance: Chance::new(seed, "disks"), shelf: Vec::new() }
    }
}

impl World {
    /// Does what an agent does when it starts. Without [`Disks`] it is one of 0.5.0, which stamps nothing.
    pub(super) fn stamp(&mut self, node: usize) {
        let Some(disks) = &mut self.disks else { return };
        let disk = &mut self.drbd.nodes[node].disk;
        if disk.stamps.is_empty() {
            disk.mark = disks.chance.below(u64::MAX);
        }
        *disk = disk.stamped(disks.chance.below(u32::MAX.into()) as u32);
    }

    /// The first check of a storage takes its time, and orders may come before it.
    pub(super) fn report_disk(&mut self, node: usize) {
        let kept =
            self.log.state.node_report(id_of(node)).filter(|it| Some(it.incarnation) == self.log.incarnation(node));
        let reported = kept.and_then(|kept| kept.report.storages.values().next()).map(|finding| &finding.disk);
        let disk = &self.drbd.nodes[node].disk;
        if reported != Some(disk) && self.disks.as_mut().is_none_or(|it| it.chance.one_in(25)) {
            self.log.report_disk(node, disk.clone());
        }
    }

    fn exchange(&mut self, node: usize, (disk, files): Disk) -> Disk {
        self.power_off(node);
        let side = &mut self.drbd.nodes[node];
        (std::mem::replace(&mut side.disk, disk), std::mem::replace(&mut side.files, files))
    }

    pub(super) fn swap_disks_at_times(&mut self) {
        let Some(mut disks) = self.disks.take() else { return };
        if self.tick < FAULTS && disks.chance.one_in(40) {
            self.swap_disks(&mut disks);
        } else if self.tick >= FAULTS && self.tick.is_multiple_of(100) {
            self.bring_back_disks(&mut disks);
        }
        self.disks = Some(disks);
    }

    fn swap_disks(&mut self, Disks { chance, shelf }: &mut Disks) {
        let (node, other) = (chance.below(NODES as u64) as usize, chance.below(NODES as u64) as usize);
        let side = &self.drbd.nodes[node];
        let image = (side.disk.clone(), side.files.clone());
        let what = match chance.below(6) {
            0 | 1 if !self.agents[node].has_power && self.is_recorded(node) => {
                shelf.push(image);
                "is cloned while it is off"
            }
            0 | 1 if self.agents[node].silent_since.is_none() && self.is_recorded(node) => {
                self.drbd.nodes[node].disk = image.0.stamped(chance.below(u32::MAX.into()) as u32);
                self.log.report_disk(node, self.drbd.nodes[node].disk.clone());
                shelf.push(image);
                "is cloned while it runs"
            }
            2 if !shelf.is_empty() && self.is_recorded(node) => {
                let disk = shelf.swap_remove(chance.below(shelf.len() as u64) as usize);
                shelf.push(self.exchange(node, disk));
                "gets a disk from the shelf"
            }
            3 if node != other && self.is_recorded(node) && self.is_recorded(other) => {
                let own = self.exchange(node, Disk::default());
                let others = self.exchange(other, own);
                self.exchange(node, others);
                "exchanges its disk with another node"
            }
            _ => {
                self.take_copies(node);
                "is told to adopt the copies on its disk"
            }
        };
        self.note(node, |_| what.to_owned());
    }

    /// Whether the log knows the disk of the node's copy, if it has one. It does from the first report of its files on.
    fn is_recorded(&self, node: usize) -> bool {
        self.log.mirror().is_some_and(|it| it.copy_on(id_of(node)).is_none_or(|copy| copy.disk.is_known()))
    }

    fn take_copies(&mut self, node: usize) {
        let Some(storage) = self.log.mirror().map(|it| it.storage.clone()) else { return };
        let _ = self.log.commit(Command::Repair(RepairCommand::TakeCopies { storage, node: id_of(node) }));
    }

    /// Puts the real disk of each copy back into its node, as an operator does whom the alarm has told.
    fn bring_back_disks(&mut self, disks: &mut Disks) {
        let Some(mirror) = self.log.mirror().cloned() else { return };
        for copy in mirror
            .copies
            .iter()
            .filter(|copy| volumes::has_other_disk(&self.log.state, &mirror, copy))
            .collect::<Vec<_>>()
        {
            let node = copy.node.0 as usize - 1;
            let real = match disks.shelf.iter().position(|(disk, _)| disk.has(copy.disk)) {
                Some(place) => Some(disks.shelf.swap_remove(place)),
                None => (0..NODES)
                    .find(|it| self.drbd.nodes[*it].disk.has(copy.disk))
                    .map(|it| self.exchange(it, Disk::default())),
            };
            if let Some(real) = real {
                disks.shelf.push(self.exchange(node, real));
                self.note(node, |_| "gets its disk back".to_owned());
            }
        }
    }
}
