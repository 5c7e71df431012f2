//! The array, and the part of each node's kernel that lies beneath its volumes: two paths, a gate, and the queue of
//! multipath. The array judges a write by the registration of its path, and may hold an accepted write back.

use std::collections::BTreeMap;

use crate::sim::single_log::NODES;

pub const PATHS: usize = 2;
pub const EXTENTS: u32 = 24;

#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub extent: u32,
    /// The ticket of its mount.
    pub ticket: u64,
}

/// A write that the array has accepted, and has not carried out yet.
pub struct Stalled {
    pub write: Write,
    pub node: usize,
    pub path: usize,
    pub lands_at: u64,
}

#[derive(Clone, Copy, Default)]
pub struct Path {
    pub is_down: bool,
    /// multipathd does not use it, because the agent has said so.
    pub is_held_back: bool,
    /// The array has refused a write on it.
    pub was_refused: bool,
}

#[derive(Default)]
pub struct Kernel {
    pub paths: [Path; PATHS],
    pub gate: Option<u64>,
    /// The path for which the gate is suspended.
    pub suspended_for: Option<usize>,
    /// The writes that have passed the gate, and wait for a path.
    pub queue: Vec<Write>,
}

#[derive(Clone, Copy, Debug)]
pub struct Label {
    pub serial: u64,
    pub place: usize,
    pub volume: cluster::VolumeId,
}

#[derive(Default)]
pub struct Lun {
    pub keys: [[Option<u64>; PATHS]; NODES],
    pub is_reserved: bool,
    /// A preempt that it answers has aborted the writes of that key. Linux's own target answers without that.
    pub aborts_writes: bool,
    pub stalled: Vec<Stalled>,
    pub labels: BTreeMap<u32, Label>,
    /// The ticket of the last mount of each extent.
    pub mounted_by: BTreeMap<u32, u64>,
    /// The first write that has landed after another mount had begun.
    pub late_write: Option<Write>,
}

impl Kernel {
    /// Returns the paths that multipath may choose.
    pub fn usable_paths(&self) -> Vec<usize> {
        (0..PATHS).filter(|path| !self.paths[*path].is_down && !self.paths[*path].is_held_back).collect()
    }

    pub fn is_open(&self, key: u64) -> bool {
        self.gate == Some(key) && self.suspended_for.is_none()
    }
}

impl Lun {
    pub fn land(&mut self, write: Write) {
        if self.mounted_by.get(&write.extent) != Some(&write.ticket) {
            self.late_write.get_or_insert(write);
        }
    }

    pub fn land_stalled(&mut self, is_due: impl Fn(&Stalled) -> bool) {
        for stalled in self.stalled.extract_if(.., |it| is_due(it)).collect::<Vec<_>>() {
            self.land(stalled.write);
        }
    }

    /// Ascending, each once.
    pub fn registered(&self) -> Vec<u64> {
        let mut keys: Vec<u64> = self.keys.iter().flatten().flatten().copied().collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    pub fn remove_key(&mut self, victim: u64) {
        for key in self.keys.iter_mut().flatten() {
            key.take_if(|key| *key == victim);
        }
    }
}
