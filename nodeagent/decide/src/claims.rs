//! Records in a volume which epoch of its container may use it. This is a second check beside the leader's assignment.
//! The record is a ring of eight slots of 4 KiB, each with a checksum. The claim of epoch e is written to slot e mod 8
//! and, once that is confirmed, to the next slot too. The highest epoch in the ring counts. While any slot is
//! unreadable, every start is refused.
//!
//! The ring and the second copy protect against delayed writes. A node that was cut off has at most one unconfirmed
//! write, which the storage may carry out at any later time. That write overwrites only one slot, so one copy of every
//! newer claim survives *(19)*. The ring is not a lock, because checking and writing are two steps. It detects mistakes
//! and does not fence.

use std::error::Error;

use cluster::{BootId, ClusterId, ContainerId, Epoch, Generation, Incarnation, NodeId};
use planted::planted;

const SLOTS: u64 = 8;
/// One page of memory and one block of any disk, so that it is written as a whole.
pub const SLOT_BYTES: usize = 4096;
/// Size of the ring.
pub const RING_BYTES: usize = SLOT_BYTES * SLOTS as usize;
const MAGIC: &[u8; 8] = b"QRTCLAIM";
const VERSION: u32 = 1;
const CHECKSUM_AT: usize = SLOT_BYTES - 4;

/// Says which node may use a volume, and for which epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub cluster: ClusterId,
    pub generation: Generation,
    pub container: ContainerId,
    pub epoch: Epoch,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub boot: BootId,
}

/// Why a claim was refused. Nothing may start after any of these errors.
#[derive(Debug, thiserror::Error)]
pub enum ClaimFault<E: Error + 'static> {
    #[error("it was used by {} of {}, and {} is older", found.epoch, found.node, wanted.epoch)]
    Newer { wanted: Box<Claim>, found: Box<Claim> },
    #[error("{} {} of another boot or incarnation holds the same epoch, {}", found.node, found.incarnation, wanted.epoch)]
    Other { wanted: Box<Claim>, found: Box<Claim> },
    #[error("it belongs to container {} of cluster {}", found.container, found.cluster)]
    Foreign { found: Box<Claim> },
    /// The slot is torn or damaged. An operator has to look at it; the other slots show the last owner.
    #[error("slot {slot} is unreadable")]
    Unreadable { slot: u64 },
    /// The slot does not contain what was written to it.
    #[error("slot {slot} does not contain what was written to it")]
    NotKept { slot: u64 },
    /// The storage failed.
    #[error("{operation} it")]
    Storage { operation: &'static str, source: E },
}

/// The file or memory that holds the ring. It has at least [`RING_BYTES`].
pub trait Medium {
    type Error: Error + 'static;

    fn read(&self, bytes: &mut [u8], at: u64) -> Result<(), Self::Error>;
    fn write(&self, bytes: &[u8], at: u64) -> Result<(), Self::Error>;
    /// Returns when everything written before is on the storage, as far as the storage reports it.
    fn sync(&self) -> Result<(), Self::Error>;
}

/// A page that is aligned for direct I/O.
#[repr(align(4096))]
struct Page([u8; SLOT_BYTES]);

/// The claims on one volume.
pub struct Ring<M> {
    pub medium: M,
}

type Outcome<T, M> = Result<T, ClaimFault<<M as Medium>::Error>>;

impl<M: Medium> Ring<M> {
    /// Checks the ring, writes the claim, syncs, and reads it back. The same claim may be made again.
    pub fn claim(&self, wanted: &Claim) -> Outcome<(), M> {
        if let Some(newest) = self.newest()? {
            check_succession(wanted, newest)?;
        }
        // The claim goes into two slots, one after the other. A single copy could be overwritten by the delayed write
        // of an older epoch that uses the same slot.
        let first_slot = wanted.epoch.0 % SLOTS;
        let second_slot = (first_slot + 1) % SLOTS;
        self.write(first_slot, wanted)?;
        self.write(second_slot, wanted)
    }

    /// Returns the newest claim, or `None` if there is none.
    pub fn newest(&self) -> Outcome<Option<Claim>, M> {
        let mut newest: Option<Claim> = None;
        for slot in 0..SLOTS {
            // An unreadable slot is an error and is not skipped, because it may have held the newest claim *(19)*.
            let Some(claim) = self.read(slot)? else { continue };
            if newest.is_none_or(|newest| newest.rank() < claim.rank()) {
                newest = Some(claim);
            }
        }
        Ok(newest)
    }

    /// Returns the claim in a slot, or `None` if the slot was never written.
    fn read(&self, slot: u64) -> Outcome<Option<Claim>, M> {
        let mut page = Page([0; SLOT_BYTES]);
        let offset = slot * SLOT_BYTES as u64;
        self.medium.read(&mut page.0, offset).map_err(|source| ClaimFault::Storage { operation: "read", source })?;
        if page.0 == [0; SLOT_BYTES] {
            return Ok(None);
        }
        match decode(&page.0) {
            Some(claim) => Ok(Some(claim)),
            None => Err(ClaimFault::Unreadable { slot }),
        }
    }

    /// Writes `claim` to a slot, and checks that the storage has kept it.
    fn write(&self, slot: u64, claim: &Claim) -> Outcome<(), M> {
        let page = Page(encode(claim));
        let offset = slot * SLOT_BYTES as u64;
        self.medium.write(&page.0, offset).map_err(|source| ClaimFault::Storage { operation: "write", source })?;
        self.medium.sync().map_err(|source| ClaimFault::Storage { operation: "sync", source })?;
        if planted!("claim-not-read-back") {
            return Ok(());
        }
        // A storage may confirm a write and lose it. Other nodes would then not see that this epoch uses the volume *(19)*.
        let stored = self.read(slot)?;
        if stored != Some(*claim) {
            return Err(ClaimFault::NotKept { slot });
        }
        Ok(())
    }
}

impl Claim {
    /// Returns the key by which claims are ordered: the higher one is the newer.
    fn rank(&self) -> (Generation, Epoch) {
        (self.generation, self.epoch)
    }
}

/// Errs unless `wanted` may take the volume from `found`, the newest claim in it.
fn check_succession<E: Error>(wanted: &Claim, found: Claim) -> Result<(), ClaimFault<E>> {
    let found = Box::new(found);
    if found.cluster != wanted.cluster || found.container != wanted.container {
        return Err(ClaimFault::Foreign { found });
    }
    let wanted = Box::new(*wanted);

    // Two recoveries without a common majority can create different generations with the same number. Neither is the
    // later one, so neither may take the volumes of the other.
    if wanted.generation.number == found.generation.number && wanted.generation.id != found.generation.id {
        return Err(ClaimFault::Other { wanted, found });
    }
    if wanted.rank() < found.rank() {
        return Err(ClaimFault::Newer { wanted, found });
    }
    // Only the holder itself may claim an epoch again. Another node, boot or incarnation would run it a second time.
    if wanted.rank() == found.rank() && wanted != found {
        return Err(ClaimFault::Other { wanted, found });
    }
    // Epochs rise across generations too, so a newer generation with a lower epoch is not of this cluster.
    if wanted.epoch < found.epoch {
        return Err(ClaimFault::Newer { wanted, found });
    }
    Ok(())
}

/// Returns the content of a slot that holds `claim`. Numbers are little-endian, and unused bytes are zero. The last four
/// bytes are the CRC-32 of everything before them.
fn encode(claim: &Claim) -> [u8; SLOT_BYTES] {
    let mut page = [0; SLOT_BYTES];
    page[..8].copy_from_slice(MAGIC);
    page[8..12].copy_from_slice(&VERSION.to_le_bytes());
    page[16..32].copy_from_slice(&claim.cluster.0.to_le_bytes());
    page[32..48].copy_from_slice(&claim.boot.0.to_le_bytes());
    page[48..56].copy_from_slice(&claim.generation.number.to_le_bytes());
    page[56..64].copy_from_slice(&claim.container.0.to_le_bytes());
    page[64..72].copy_from_slice(&claim.epoch.0.to_le_bytes());
    page[72..80].copy_from_slice(&claim.node.0.to_le_bytes());
    page[80..88].copy_from_slice(&claim.incarnation.0.to_le_bytes());
    page[88..104].copy_from_slice(&claim.generation.id.to_le_bytes());
    let checksum = crc32fast::hash(&page[..CHECKSUM_AT]);
    page[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    page
}

/// Returns the claim in a slot, or `None` if the slot is damaged or of an unknown format.
fn decode(page: &[u8; SLOT_BYTES]) -> Option<Claim> {
    let checksum = crc32fast::hash(&page[..CHECKSUM_AT]);
    let is_intact = page[CHECKSUM_AT..] == checksum.to_le_bytes();
    let is_known_format = page[..8] == *MAGIC && page[8..12] == VERSION.to_le_bytes();
    if !is_intact || !is_known_format {
        return None;
    }
    Some(Claim {
        cluster: ClusterId(u128_at(page, 16)?),
        boot: BootId(u128_at(page, 32)?),
        generation: Generation { number: u64_at(page, 48)?, id: u128_at(page, 88)? },
        container: ContainerId(u64_at(page, 56)?),
        epoch: Epoch(u64_at(page, 64)?),
        node: NodeId(u64_at(page, 72)?),
        incarnation: Incarnation(u64_at(page, 80)?),
    })
}

fn u64_at(page: &[u8], offset: usize) -> Option<u64> {
    let bytes = page[offset..].first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

fn u128_at(page: &[u8], offset: usize) -> Option<u128> {
    let bytes = page[offset..].first_chunk()?;
    Some(u128::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Confirms every write and sync, but keeps only part of what is written to one of its slots.
    struct Forgetful {
        bytes: RefCell<Vec<u8>>,
        slot: u64,
        keeps: usize,
    }

    impl Medium for Forgetful {
        type Error = !;

        fn read(&self, bytes: &mut [u8], at: u64) -> Result<(), !> {
            let at = at as usize;
            bytes.copy_from_slice(&self.bytes.borrow()[at..at + bytes.len()]);
            Ok(())
        }

        fn write(&self, bytes: &[u8], at: u64) -> Result<(), !> {
            let kept = if at == self.slot * SLOT_BYTES as u64 { self.keeps } else { bytes.len() };
            let at = at as usize;
            self.bytes.borrow_mut()[at..at + kept].copy_from_slice(&bytes[..kept]);
            Ok(())
        }

        fn sync(&self) -> Result<(), !> {
            Ok(())
        }
    }

    fn of(epoch: u64) -> Claim {
        Claim {
            cluster: ClusterId(1),
            generation: Generation::numbered(1),
            container: ContainerId(7),
            epoch: Epoch(epoch),
            node: NodeId(3),
            incarnation: Incarnation(40),
            boot: BootId(9),
        }
    }

    /// A ring that keeps everything.
    fn ring() -> Ring<Forgetful> {
        Ring { medium: Forgetful { bytes: RefCell::new(vec![0; RING_BYTES]), slot: SLOTS, keeps: 0 } }
    }

    fn poke(ring: &Ring<Forgetful>, slot: u64, bytes: &[u8]) {
        ring.medium.write(bytes, slot * SLOT_BYTES as u64).expect("it keeps everything");
    }

    #[test]
    fn claims_rise_and_older_ones_are_refused() {
        let ring = ring();
        assert_eq!(ring.newest().expect("read"), None);
        for epoch in [1, 2, 3, 9, 10, 200] {
            ring.claim(&of(epoch)).expect("claim");
            ring.claim(&of(epoch)).expect("the same again");
            assert_eq!(ring.newest().expect("read"), Some(of(epoch)));
        }
        for epoch in [0, 1, 199] {
            assert!(matches!(ring.claim(&of(epoch)), Err(ClaimFault::Newer { .. })), "epoch {epoch}");
        }
        assert_eq!(ring.newest().expect("read"), Some(of(200)), "a refused claim changes nothing");
    }

    #[test]
    fn the_same_epoch_of_anybody_else_is_refused() {
        let ring = ring();
        ring.claim(&of(5)).expect("claim");
        for other in [
            Claim { node: NodeId(4), ..of(5) },
            Claim { incarnation: Incarnation(41), ..of(5) },
            Claim { boot: BootId(10), ..of(5) },
        ] {
            assert!(matches!(ring.claim(&other), Err(ClaimFault::Other { .. })), "{other:?}");
            ring.claim(&Claim { epoch: Epoch(5), ..of(5) }).expect("the holder itself");
        }
        for foreign in [Claim { cluster: ClusterId(2), ..of(6) }, Claim { container: ContainerId(8), ..of(6) }] {
            assert!(matches!(ring.claim(&foreign), Err(ClaimFault::Foreign { .. })), "{foreign:?}");
        }
    }

    /// Two recoveries without a common majority can arrive at the same number. Neither may take volumes of the other.
    #[test]
    fn another_generation_of_the_same_number_is_refused_whatever_its_epoch() {
        let ring = ring();
        let (one, other) = (Generation { number: 2, id: 7 }, Generation { number: 2, id: 8 });
        ring.claim(&Claim { generation: one, ..of(5) }).expect("claim");
        for epoch in [4, 5, 6, 1 << 20] {
            let refused = ring.claim(&Claim { generation: other, ..of(epoch) });
            assert!(matches!(refused, Err(ClaimFault::Other { .. })), "{epoch}: {refused:?}");
        }
        ring.claim(&Claim { generation: one, ..of(6) }).expect("its own goes on");
        ring.claim(&Claim { generation: Generation { number: 3, id: 1 }, ..of(7) }).expect("a later one");
    }

    #[test]
    fn an_older_generation_is_refused_and_a_newer_one_never_goes_back() {
        let ring = ring();
        ring.claim(&Claim { generation: Generation::numbered(2), ..of(5) }).expect("claim");
        assert!(matches!(ring.claim(&of(6)), Err(ClaimFault::Newer { .. })));
        let lower = Claim { generation: Generation::numbered(3), ..of(4) };
        assert!(matches!(ring.claim(&lower), Err(ClaimFault::Newer { .. })));
        ring.claim(&Claim { generation: Generation::numbered(3), ..of(1_000) }).expect("epochs jump");
    }

    #[test]
    fn any_torn_slot_refuses() {
        for torn_at in [1, 8, 64, 512, 2048, SLOT_BYTES - 1] {
            let ring = ring();
            ring.claim(&of(4)).expect("claim");
            // The beginning of epoch 5's slot has reached the disk. The rest is what was there before.
            let mut slot = [0; SLOT_BYTES];
            slot[..torn_at].copy_from_slice(&encode(&of(5))[..torn_at]);
            slot[torn_at..].copy_from_slice(&encode(&of(4))[torn_at..]);
            if torn_at == SLOT_BYTES - 1 && slot == encode(&of(5)) {
                continue;
            }
            if decode(&slot).is_some() {
                assert_eq!(decode(&slot), Some(of(4)), "torn before anything differed");
                continue;
            }
            poke(&ring, 5, &slot);
            assert!(matches!(ring.claim(&of(6)), Err(ClaimFault::Unreadable { slot: 5 })), "{torn_at}");
        }
    }

    #[test]
    fn a_delayed_old_write_hides_nothing_newer() {
        for late in 1..9 {
            for newer in [late + 1, late + 7, late + 8, late + 9] {
                for copy in 0..2 {
                    let ring = ring();
                    ring.claim(&of(newer)).expect("claim");
                    poke(&ring, (late + copy) % SLOTS, &encode(&of(late)));
                    assert_eq!(ring.newest().expect("read"), Some(of(newer)), "{late} after {newer}");
                    assert!(ring.claim(&of(late)).is_err());
                }
            }
        }
    }

    #[test]
    fn a_damaged_bit_anywhere_refuses() {
        let whole = encode(&of(4));
        for at in [0, 9, 20, 33, 50, 70, 80, 100, 3000, SLOT_BYTES - 2] {
            let mut damaged = whole;
            damaged[at] ^= 4;
            assert_eq!(decode(&damaged), None, "byte {at}");
        }
    }

    /// *(19)*: with a storage that confirms a write and loses it, the next node would start the container a second time.
    #[test]
    fn a_claim_that_the_storage_does_not_keep_is_refused() {
        // Epoch 13 uses slots 5 and 6, as epoch 5 did.
        let storage = |slot, keeps, before: Option<Claim>| {
            let mut bytes = vec![0; RING_BYTES];
            if let Some(before) = before {
                bytes[5 * SLOT_BYTES..7 * SLOT_BYTES].copy_from_slice(&[encode(&before); 2].concat());
            }
            Ring { medium: Forgetful { bytes: RefCell::new(bytes), slot, keeps } }
        };
        for before in [None, Some(of(5))] {
            for slot in [5, 6] {
                let lost = storage(slot, 0, before).claim(&of(13));
                assert!(matches!(lost, Err(ClaimFault::NotKept { slot: at }) if at == slot), "{lost:?}");
                let torn = storage(slot, 100, before).claim(&of(13));
                assert!(matches!(torn, Err(ClaimFault::Unreadable { slot: at }) if at == slot), "{torn:?}");
            }
            storage(7, 0, before).claim(&of(13)).expect("nothing of it lies there");
        }
    }
}
