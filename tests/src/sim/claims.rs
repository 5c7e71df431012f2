//! Simulates the claims in volumes on shared storage: the real ring on simulated slots. A storage may also lose
//! what nodes write. `decide::claims` defines what a claim means.

use std::cell::{Cell, RefCell};

use cluster::Epoch;
use decide::claims::{Medium, RING_BYTES, Ring};

/// The slots of one volume.
pub struct Slots {
    bytes: RefCell<Vec<u8>>,
    /// The storage accepts writes, reports them as durable, and keeps nothing.
    pub forgets: Cell<bool>,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots { bytes: RefCell::new(vec![0; RING_BYTES]), forgets: Cell::new(false) }
    }
}

impl Medium for Slots {
    type Error = !;

    fn read(&self, bytes: &mut [u8], at: u64) -> Result<(), !> {
        let at = at as usize;
        bytes.copy_from_slice(&self.bytes.borrow()[at..at + bytes.len()]);
        Ok(())
    }

    fn write(&self, bytes: &[u8], at: u64) -> Result<(), !> {
        let at = at as usize;
        if !self.forgets.get() {
            self.bytes.borrow_mut()[at..at + bytes.len()].copy_from_slice(bytes);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), !> {
        Ok(())
    }
}

/// Returns the newest epoch that has a claim; `None` before the first.
pub fn newest(ring: &Ring<Slots>) -> Option<Epoch> {
    ring.newest().ok().flatten().map(|claim| claim.epoch)
}
