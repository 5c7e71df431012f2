//! Judges what a store holds after a start: either everything the member acknowledged, or the damage and its place.
//! Reads the records in order, the write-ahead ring and the newest snapshot. Where the log ends or breaks off, the ring
//! continues it as far as it carries every group up to its newest. A broken write behind the newest group is dropped,
//! because it was never acknowledged. One whole group behind the newest is kept: it may have been sent already.

use crate::codec::{Record, decode};
use crate::damage::{Damage, RecordFault};
use crate::ledger::Spans;
use crate::ring::{Ring, Slot};
use crate::tip::Tip;
use crate::types::{Entry, Group, Identity, Loaded, LogPoint, SnapshotMeta};
use bytes::Bytes;
use planted::planted;

/// What stands at one place of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    Record(Bytes),
    Unreadable(RecordFault),
}

/// A store that holds everything it promised, and the work left before it may be written again.
#[derive(Debug)]
pub struct Replayed {
    pub loaded: Loaded,
    /// Number of records that stay. What follows them is an unfinished write, to be removed.
    pub kept: usize,
    pub unfinished: bool,
    /// Records that only the ring has, each with its number. They must be appended behind those that are kept.
    pub redo: Vec<(u64, Bytes)>,
    /// Set when a snapshot from the leader was saved, but not the group that starts the log behind it. That group must
    /// be appended.
    pub install: Option<Group>,
    pub(crate) tip: Tip,
    pub(crate) spans: Spans,
    pub(crate) sequence: u64,
}

impl Replayed {
    /// Returns the number of the last record that stays where it was found.
    pub fn last_kept(&self) -> u64 {
        self.tip.number - self.redo.len() as u64
    }
}

/// Judges a store. `snapshot` has been verified against its own manifest; records are verified here.
pub fn replay(
    identity: &Identity,
    found: impl IntoIterator<Item = Found>,
    ring: &Ring,
    snapshot: Option<&SnapshotMeta>,
) -> Result<Replayed, Damage> {
    let newest = ring.newest();
    owned("write-ahead ring", &newest.identity, identity)?;
    let mut chain = Chain { identity, ring, tip: None, spans: Spans::default(), log: Vec::new(), floor: 0 };
    let (mut kept, mut unfinished) = (0, false);
    for place in found {
        if !chain.take(place)? {
            unfinished = true;
            break;
        }
        kept += 1;
    }
    let redo = chain.reach_newest()?;
    let Chain { tip, spans, log, floor, .. } = chain;
    let tip = tip.ok_or(Damage::Empty { groups: newest.group })?;
    if newest.clean && (unfinished || !redo.is_empty() || tip.number != newest.group) {
        return Err(Damage::ChangedWhileClosed { in_ring: newest.group });
    }
    // The log is ahead by one group at most: one that is too big for its slot, which is written next.
    if tip.number > newest.group + 1 {
        return Err(Damage::RingOlder { log: tip.number, in_ring: newest.group });
    }
    check_snapshot_reaches(newest, snapshot)?;
    let saved = snapshot.map(SnapshotMeta::point).unwrap_or_default();
    let (entries, install) = tail(log, floor, &tip, saved)?;

    let mut hard_state = install.as_ref().map_or(tip.hard_state, |group| group.hard_state);
    hard_state.commit = hard_state.commit.max(saved.index);
    let last = entries.last().map_or(saved.index, |entry| entry.index);
    if hard_state.commit > last {
        return Err(Damage::CommitBeyondLog { commit: hard_state.commit, last });
    }
    let next_group = tip.number + 1 + u64::from(install.is_some());
    let loaded = Loaded { identity: *identity, hard_state, entries, snapshot: snapshot.cloned(), next_group };
    Ok(Replayed { loaded, kept, unfinished, redo, install, tip, spans, sequence: newest.sequence })
}

/// Errs if `part` belongs to another member.
pub(crate) fn owned(part: &'static str, found: &Identity, expected: &Identity) -> Result<(), Damage> {
    if found == expected {
        return Ok(());
    }
    Err(Damage::OtherOwner { part, found: Box::new(*found), expected: Box::new(*expected) })
}

/// The chain of records as far as it has been read.
struct Chain<'a> {
    identity: &'a Identity,
    ring: &'a Ring,
    tip: Option<Tip>,
    spans: Spans,
    /// The entries behind `floor`, contiguous.
    log: Vec<Entry>,
    floor: u64,
}

impl Chain<'_> {
    /// Takes what stands at the next place. Returns `false` for an unfinished write that was never acknowledged;
    /// nothing behind it counts.
    fn take(&mut self, place: Found) -> Result<bool, Damage> {
        let expected = self.tip.map_or(1, |tip| tip.number + 1);
        // A compacted store may start anywhere up to the newest group, so its first place is never "unfinished". What
        // the ring carries to its end can be written again, whatever stands in its place.
        let acknowledged = self.tip.is_none() || expected < self.ring.carried_from();
        let record = match place {
            Found::Record(bytes) => decode(&bytes).map(|record| (record, bytes.len())),
            Found::Unreadable(fault) => Err(fault),
        };
        let (record, len) = match record {
            Ok(record) => record,
            Err(fault) if acknowledged => return Err(Damage::Record { group: expected, fault }),
            Err(_) => return Ok(false),
        };
        owned("log", &record.identity, self.identity)?;
        if let Some(tip) = self.tip {
            if record.number != expected {
                let missing = Damage::GroupMissing { expected, found: record.number };
                return if acknowledged { Err(missing) } else { Ok(false) };
            }
            if record.previous != tip.crc {
                return if acknowledged { Err(Damage::ChainBroken { group: expected }) } else { Ok(false) };
            }
        } else {
            self.check_start(&record)?;
        }
        self.extend(record, len)?;
        Ok(true)
    }

    /// Compaction may leave any record first, but none behind the newest slot: the last group is always kept.
    fn check_start(&self, record: &Record) -> Result<(), Damage> {
        let newest = self.ring.newest();
        let next = newest.group + 1;
        if record.number > next {
            return Err(Damage::GroupMissing { expected: next, found: record.number });
        }
        if record.number == next && record.previous != newest.group_crc {
            return Err(Damage::ChainBroken { group: next });
        }
        Ok(())
    }

    fn extend(&mut self, record: Record, len: usize) -> Result<(), Damage> {
        let Record { number, crc, last, group, .. } = record;
        if let Some(tip) = self.tip {
            let computed = tip.check(&group).map_err(|why| Damage::Rule { group: number, why: why.to_string() })?;
            if computed != last {
                let why = format!("it ends at index {}, not {}", computed.index, last.index);
                return Err(Damage::Rule { group: number, why });
            }
        }
        if let Some(seen) = self.ring.slot(number) {
            check_against_ring(seen, &group, last, crc)?;
        }
        self.spans.push(number, &group, last.index, len as u64);
        self.tip = Some(Tip { number, crc, last, hard_state: group.hard_state });
        self.lay_down(group, last);
        Ok(())
    }

    /// Adds the entries of a group to the log, over whatever they replace.
    fn lay_down(&mut self, group: Group, last: LogPoint) {
        if let Some(restored) = group.restored {
            self.log.clear();
            self.floor = restored.index;
        }
        match group.entries.first() {
            Some(first) if self.spans.len() > 1 && first.index > self.floor => {
                self.log.truncate((first.index - 1 - self.floor) as usize);
            }
            Some(first) => {
                self.log.clear();
                self.floor = first.index - 1;
            }
            None if self.spans.len() == 1 => self.floor = last.index,
            None => {}
        }
        self.log.extend(group.entries);
    }

    /// Returns the records that only the ring has. Errs unless the chain ends at or behind the newest slot, or the ring
    /// carries all groups up to it.
    fn reach_newest(&mut self) -> Result<Vec<(u64, Bytes)>, Damage> {
        let in_ring = self.ring.newest().group;
        let Some(tip) = self.tip else {
            return Err(Damage::Empty { groups: in_ring });
        };
        if planted!("guard-file-not-asked") {
            return Ok(Vec::new());
        }
        let mut redo = Vec::new();
        for group in tip.number + 1..=in_ring {
            let lost = Damage::GroupLost { group, in_ring };
            let carried = self.ring.slot(group).map(|slot| &slot.carried).filter(|carried| !carried.is_empty());
            let Some(record) = carried.cloned() else { return Err(lost) };
            if !self.take(Found::Record(record.clone()))? {
                return Err(lost);
            }
            redo.push((group, record));
        }
        Ok(redo)
    }
}

/// The log must hold the same group that the slot describes.
fn check_against_ring(seen: &Slot, group: &Group, last: LogPoint, crc: u32) -> Result<(), Damage> {
    for (what, found, in_ring) in [
        ("term", group.hard_state.term, seen.term),
        ("vote", group.hard_state.vote, seen.vote),
        ("last index", last.index, seen.last.index),
        ("last term", last.term, seen.last.term),
        ("checksum of a group", u64::from(crc), u64::from(seen.group_crc)),
    ] {
        if found != in_ring {
            return Err(Damage::BelowRing { what, found, in_ring });
        }
    }
    Ok(())
}

fn check_snapshot_reaches(newest: &Slot, snapshot: Option<&SnapshotMeta>) -> Result<(), Damage> {
    match snapshot {
        None if newest.snapshot_index > 0 => Err(Damage::Missing { part: "snapshot" }),
        Some(meta) if meta.index < newest.snapshot_index => {
            Err(Damage::BelowRing { what: "snapshot index", found: meta.index, in_ring: newest.snapshot_index })
        }
        _ => Ok(()),
    }
}

/// Returns the entries behind the snapshot. If the log does not belong to the snapshot, the member died between saving
/// a leader's snapshot and starting its log anew; the group that does that is then returned as well.
fn tail(mut log: Vec<Entry>, floor: u64, tip: &Tip, saved: LogPoint) -> Result<(Vec<Entry>, Option<Group>), Damage> {
    if floor > saved.index {
        return Err(Damage::EntriesMissing { first: saved.index + 1, last: floor });
    }
    let own_term = if tip.last.index == saved.index {
        Some(tip.last.term)
    } else {
        // The entry at the index of the snapshot. If compaction removed it, everything above continues the snapshot.
        saved.index.checked_sub(floor + 1).and_then(|at| log.get(at as usize)).map(|entry| entry.term)
    };
    let foreign = own_term.is_some_and(|term| term != saved.term);
    if foreign && tip.hard_state.commit >= saved.index {
        return Err(Damage::SnapshotContradicts { index: saved.index, term: saved.term });
    }
    if !foreign && saved.index <= tip.last.index {
        log.drain(..((saved.index - floor) as usize).min(log.len()));
        return Ok((log, None));
    }
    let mut hard_state = tip.hard_state;
    if hard_state.term < saved.term {
        // A vote is durable before it is sent, so no vote was given in a term that is not on disk.
        (hard_state.term, hard_state.vote) = (saved.term, 0);
    }
    hard_state.commit = saved.index;
    Ok((Vec::new(), Some(Group { hard_state, restored: Some(saved), entries: Vec::new() })))
}
