//! The format of a member's store, and the judgement whether a store is complete.
//! A restart gives back exactly what was acknowledged, or a `Damage` that says what is missing, and never something
//! shorter. This crate does no I/O and reads no clock: the engines in `controlplane::store` and the simulator's
//! `MemDisk` use the same logic.
//!
//! Each group of Raft entries is one record. It names its owner, holds the checksum of the record before it, and holds
//! the HardState together with the entries, so that both become durable at once or not at all. Replaying the records in
//! order overwrites conflicting suffixes.
//! Beside the log stands the write-ahead ring (file `guard`): a group is acknowledged when its slot in the ring is
//! durable, and the log may follow a few groups later. The ring says how far the log must reach and carries the records
//! that the log lacks. It alone notices a store that looks clean but has lost its end. See docs/operate/disaster-recovery.md.

mod types;
mod damage;
mod error;
mod codec;
mod ring;
mod snapshot;
mod tip;
mod replay;
mod ledger;
mod disk;
mod mem;

pub use codec::{Assembler, PIECE_BYTES, Record, Scan, decode, piece_key, pieces};
pub use damage::{Damage, RecordFault, SnapshotFault};
pub use disk::{RaftDisk, SnapshotFolder, Stats};
pub use error::{Refused, StoreError};
pub use ledger::Ledger;
pub use mem::{Crash, MemDisk, Part};
pub use replay::{Found, Replayed, replay};
pub use ring::{Ring, Shape, Slot};
pub use snapshot::{FRAME_BYTES, decode_snapshot, frames, snapshot_header, snapshot_meta};
pub use tip::Tip;
pub use types::{Entry, Group, HardState, Identity, Loaded, LogPoint, SnapshotMeta};

/// CRC-32, as in zlib. Used for all checksums of the store.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}
