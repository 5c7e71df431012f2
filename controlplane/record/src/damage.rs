//! Everything that can be wrong with a store, each as one line that an operator can act on.
//! A damaged store is never repaired by cutting it back to its last good record: it would have forgotten promises. The
//! member rejoins under a new id.

use crate::types::Identity;
use thiserror::Error;

/// Why a store must not be used again.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Damage {
    #[error("the identity file does not verify: {why}")]
    IdentityUnreadable { why: String },
    #[error("the {part} is gone, but this store has existed")]
    Missing { part: &'static str },
    #[error("no slot of the write-ahead ring verifies")]
    RingUnreadable,
    #[error("the write-ahead ring is {found} bytes long, not {expected}")]
    RingLength { expected: u64, found: u64 },
    #[error("the log goes on to group {log}, the write-ahead ring has seen group {in_ring}: it is an older copy")]
    RingOlder { log: u64, in_ring: u64 },
    #[error("group {group} is neither in the log nor carried by the write-ahead ring, which has seen group {in_ring}")]
    GroupLost { group: u64, in_ring: u64 },
    #[error("the store is empty, the write-ahead ring has seen {groups} groups")]
    Empty { groups: u64 },
    #[error("the {part} belongs to {found}, not to {expected}")]
    OtherOwner { part: &'static str, found: Box<Identity>, expected: Box<Identity> },
    #[error("group {group} does not verify: {fault}")]
    Record { group: u64, fault: RecordFault },
    #[error("group {expected} is missing, group {found} follows")]
    GroupMissing { expected: u64, found: u64 },
    #[error("group {group} is not chained to the one before it")]
    ChainBroken { group: u64 },
    #[error("group {group} breaks a rule of the log: {why}")]
    Rule { group: u64, why: String },
    #[error("the {what} is {found}, the write-ahead ring has seen {in_ring}")]
    BelowRing { what: &'static str, found: u64, in_ring: u64 },
    #[error("the store was closed at group {in_ring} but ends in something else")]
    ChangedWhileClosed { in_ring: u64 },
    #[error("entries {first} to {last} are in neither log nor snapshot")]
    EntriesMissing { first: u64, last: u64 },
    #[error("commit index {commit} is beyond the last index {last}")]
    CommitBeyondLog { commit: u64, last: u64 },
    #[error("the snapshot at {index} contradicts a committed entry of term {term}")]
    SnapshotContradicts { index: u64, term: u64 },
    #[error("snapshot {object} does not verify: {fault}")]
    Snapshot { object: String, fault: SnapshotFault },
    #[error("the storage engine cannot read its files: {why}")]
    Engine { why: String },
}

/// What is wrong with one record.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RecordFault {
    #[error("{0} bytes are too few")]
    Short(usize),
    #[error("it does not start like a record")]
    Magic,
    #[error("format version {0} is unknown")]
    Version(u16),
    #[error("its header has a wrong checksum")]
    Header,
    #[error("it should be {expected} bytes long, {found} are there")]
    Length { expected: u64, found: u64 },
    #[error("the entry at index {0} has a wrong checksum")]
    Entry(u64),
    #[error("it has a wrong checksum")]
    Checksum,
    #[error("its lengths contradict each other")]
    Shape,
    #[error("part {0} is missing")]
    Part(u32),
    #[error("a key has an unknown format")]
    Key,
}

/// What is wrong with a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SnapshotFault {
    #[error("it does not start like a snapshot")]
    Magic,
    #[error("format version {0} is unknown")]
    Version(u16),
    #[error("its header has a wrong checksum")]
    Header,
    #[error("it ends {missing} bytes early")]
    Short { missing: u64 },
    #[error("{0} bytes follow its end")]
    Long(u64),
    #[error("the frame at byte {0} has a wrong checksum")]
    Frame(u64),
    #[error("its body has a wrong hash")]
    Hash,
    #[error("its name gives another position in the log")]
    Name,
}
