//! The write-ahead ring (file `guard`): slots, one per group, that say how far the log must reach and carry what it
//! lacks.
//! This module computes places and reads whole files. `Ledger` and the engines decide when to write; `replay` judges
//! log and ring together.
//!
//! A group is acknowledged when its slot is durable. That takes one sync, of a file that was written in full when it
//! was made, so the sync finds only these blocks to write. The log gets the record later, together with others. A slot
//! is overwritten only when its old group is durable in the log. At every moment each acknowledged group is therefore
//! in the log or in the ring, and a crash can tear only the slot being written.
//!
//! Every slot stands twice, in halves far apart: a page lost at rest must not make the store look shorter. Where two
//! copies differ, the newer one that verifies counts. A slot that is written a second time (snapshot, start, close) is
//! written half by half, each synced, so that one copy of the newest slot is whole at every moment.
//! Detected: a wrong length, no slot that verifies, a group in neither log nor ring, a record that is not the one its
//! slot names, a ring older than the log. Not detected: the loss of both copies of the newest slot together with the
//! end of the log.

mod slot;

pub use slot::Slot;

use crate::damage::Damage;
use crate::error::StoreError;
use slot::HEAD_BYTES;

/// Number and size of the slots. A constant of every engine: a file of another length is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Number of slots, which is also how many groups the ring may be ahead of the log.
    pub slots: u64,
    /// Size of a slot, a multiple of 4 KiB.
    pub slot_bytes: usize,
}

impl Shape {
    pub const fn file_bytes(&self) -> usize {
        2 * self.half_bytes()
    }

    /// Returns the longest record that a slot carries. Longer ones are made durable in the log first.
    pub const fn carry_bytes(&self) -> usize {
        self.slot_bytes - HEAD_BYTES
    }

    /// Returns the offsets of the two copies of the slot of `group`.
    pub fn copies(&self, group: u64) -> [u64; 2] {
        let at = (group % self.slots) * self.slot_bytes as u64;
        [at, at + self.half_bytes() as u64]
    }

    /// Returns the group whose slot `group` overwrites; 0 means none.
    pub fn evicted_by(&self, group: u64) -> u64 {
        group.saturating_sub(self.slots)
    }

    /// Returns how many groups may wait before the log is written: half the ring, so that the other half takes groups
    /// meanwhile.
    pub const fn feed_at(&self) -> usize {
        self.slots as usize / 2
    }

    const fn half_bytes(&self) -> usize {
        self.slots as usize * self.slot_bytes
    }
}

/// What the file holds.
#[derive(Debug, Clone)]
pub struct Ring {
    newest: Slot,
    /// Slot by `group % slots`; at most one for each place.
    slots: Vec<Option<Slot>>,
    halved: Vec<u64>,
    carried_from: u64,
}

impl Ring {
    /// Reads a whole file. Errs with `Format` if another version of this program made it, else with `Damaged` if its
    /// length is wrong or no slot verifies.
    pub fn read(shape: Shape, file: &[u8]) -> Result<Ring, StoreError> {
        if file.len() != shape.file_bytes() {
            // Other versions place their slots differently, but a slot always starts the file.
            if let Some(found) = slot::version(file).filter(|found| *found != slot::VERSION) {
                return Err(StoreError::Format { object: "write-ahead ring", found, expected: slot::VERSION });
            }
            let (expected, found) = (shape.file_bytes() as u64, file.len() as u64);
            return Err(Damage::RingLength { expected, found }.into());
        }
        let (mut slots, mut halved) = (Vec::new(), Vec::new());
        for place in 0..shape.slots {
            let copies = shape.copies(place).map(|at| {
                let bytes = &file[at as usize..at as usize + shape.slot_bytes];
                // A slot in the place of another one is a misdirected write.
                Slot::decode(bytes).filter(|slot| slot.group % shape.slots == place)
            });
            let [first, second] = copies;
            let differ = first.as_ref().map(Slot::age) != second.as_ref().map(Slot::age);
            let slot = [first, second].into_iter().flatten().max_by_key(Slot::age);
            halved.extend(slot.as_ref().filter(|_| differ).map(|slot| slot.group));
            slots.push(slot);
        }
        let newest = slots.iter().flatten().max_by_key(|slot| slot.age()).cloned().ok_or(Damage::RingUnreadable)?;
        let mut ring = Ring { carried_from: newest.group + 1, newest, slots, halved };
        while ring.carries(ring.carried_from - 1) {
            ring.carried_from -= 1;
        }
        Ok(ring)
    }

    /// Returns the slot that says how far the log must reach.
    pub fn newest(&self) -> &Slot {
        &self.newest
    }

    /// Returns the slot of `group`, if it is there.
    pub fn slot(&self, group: u64) -> Option<&Slot> {
        self.slots[(group % self.slots.len() as u64) as usize].as_ref().filter(|slot| slot.group == group)
    }

    /// All groups from this one to the newest are carried. One more than the newest if that is not carried.
    pub fn carried_from(&self) -> u64 {
        self.carried_from
    }

    /// Returns the groups of whose slot one copy is missing, torn or older. After a crash that may be the newest group.
    pub fn halved(&self) -> &[u64] {
        &self.halved
    }

    fn carries(&self, group: u64) -> bool {
        self.slot(group).is_some_and(|slot| !slot.carried.is_empty())
    }
}
