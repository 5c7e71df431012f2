//! Divides every file of a data folder into named classes of bytes, so that tests can damage each of them.

use crate::store::ring_file::SHAPE;
use std::ops::Range;
use std::path::Path;

/// The part of the store that a file belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Identity,
    Owner,
    Ring,
    Segment,
    Snapshot,
    /// Files of sled, whose format only sled knows.
    Engine,
    Lock,
}

impl Part {
    /// Finds the part by the path below the data folder.
    pub fn of(path: &Path) -> Part {
        let text = path.to_str().expect("names of ours are UTF-8");
        match text {
            "lock" => Part::Lock,
            "owner" => Part::Owner,
            "member/identity" => Part::Identity,
            "member/guard" => Part::Ring,
            _ if text.starts_with("member/snapshots/") => Part::Snapshot,
            _ if text.ends_with(".log") => Part::Segment,
            _ => Part::Engine,
        }
    }

    /// Words of which one must appear in the message about damage to this part.
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Part::Identity => &["identity file"],
            Part::Owner => &["owner file"],
            Part::Ring => &["write-ahead ring"],
            Part::Snapshot => &["snapshot"],
            // A log consists of groups and their entries.
            Part::Segment | Part::Engine => {
                &["the log ", "group ", "last group", "entries ", "storage engine", "store is empty"]
            }
            Part::Lock => &[],
        }
    }

    /// Returns the classes of bytes in such a file.
    pub fn classes(self, bytes: &[u8]) -> Vec<(&'static str, Range<usize>)> {
        let mut classes = match self {
            Part::Identity | Part::Owner => lines(bytes),
            Part::Ring => slots(bytes),
            Part::Segment => records(bytes, 0..bytes.len()),
            Part::Snapshot => snapshot(bytes),
            Part::Engine => engine(bytes),
            Part::Lock => Vec::new(),
        };
        classes.retain(|(_, class)| !class.is_empty());
        classes
    }
}

/// Divides an identity file into names and values.
fn lines(bytes: &[u8]) -> Vec<(&'static str, Range<usize>)> {
    let (mut classes, mut at) = (Vec::new(), 0);
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let space = line.iter().position(|byte| *byte == b' ').expect("a name and a value");
        classes.push(("name", at..at + space));
        classes.push(("value", at + space..at + line.len()));
        at += line.len();
    }
    classes
}

fn slots(bytes: &[u8]) -> Vec<(&'static str, Range<usize>)> {
    let slot = |start: usize| {
        let carried = start + 108 + u32_at(bytes, start + 76) as usize;
        let end = start + SHAPE.slot_bytes;
        let fields =
            [("magic", 4), ("version", 2), ("flags", 2), ("sequence", 8), ("owner", 32), ("term", 8), ("vote", 8)];
        let more = [("group", 8), ("group checksum", 4), ("length", 4), ("last", 16), ("snapshot", 8), ("checksum", 4)];
        let mut classes = fields_of(start, fields.into_iter().chain(more));
        classes.extend([("carried record", start + 108..carried), ("beyond", carried..end)]);
        classes
    };
    let group = |start: usize| u64_at(bytes, start + 64);
    let starts = (0..bytes.len()).step_by(SHAPE.slot_bytes);
    let newest = starts.clone().map(group).max().expect("a slot");
    let classes = |start: usize| match group(start) + 2 > newest {
        true => slot(start),
        // One older slot represents all of them.
        false => vec![("older slot", start..start + 108), ("older record", start + 108..start + SHAPE.slot_bytes)],
    };
    starts.flat_map(classes).collect()
}

/// Divides the records in `within`.
fn records(bytes: &[u8], within: Range<usize>) -> Vec<(&'static str, Range<usize>)> {
    let (mut classes, mut at) = (Vec::new(), within.start);
    while at < within.end {
        let (end, count) = (at + u64_at(bytes, at + 8) as usize, u32_at(bytes, at + 60) as usize);
        let fields = [("magic", 4), ("version", 2), ("flags", 2), ("length", 8), ("owner", 32), ("number", 8)];
        let more =
            [("chain", 4), ("count", 4), ("hard state", 24), ("last", 16), ("restored", 16), ("head checksum", 4)];
        classes.extend(fields_of(at, fields.into_iter().chain(more)));
        let mut entry = at + 124;
        for number in 0..count {
            let (context, data) = (u32_at(bytes, entry + 20) as usize, u32_at(bytes, entry + 24) as usize);
            // The first and the last entry represent those in between.
            if number == 0 || number + 1 == count {
                let fields = [("entry point", 16), ("entry kind", 4), ("entry lengths", 8), ("entry checksum", 4)];
                let more = [("context", context), ("data", data)];
                classes.extend(fields_of(entry, fields.into_iter().chain(more)));
            }
            entry += 32 + context + data;
        }
        classes.push(("record checksum", end - 4..end));
        at = end;
    }
    classes
}

fn snapshot(bytes: &[u8]) -> Vec<(&'static str, Range<usize>)> {
    let membership = u32_at(bytes, 96) as usize;
    let fields = [("magic", 4), ("version", 2), ("zero", 2), ("owner", 32), ("place", 16), ("length", 8), ("hash", 32)];
    let more = [("membership length", 4), ("membership", membership), ("head checksum", 4)];
    let mut classes = fields_of(0, fields.into_iter().chain(more));
    let mut at = 104 + membership;
    while at < bytes.len() {
        let end = (at + 4 + record::FRAME_BYTES).min(bytes.len());
        classes.extend([("frame checksum", at..at + 4), ("frame", at + 4..end)]);
        at = end;
    }
    classes
}

/// Divides a file of sled: segment headers, our own data as far as it can be found, and the rest.
fn engine(bytes: &[u8]) -> Vec<(&'static str, Range<usize>)> {
    let whole = 0..bytes.len();
    let segments = whole.clone().step_by(512 << 10).map(|at| ("segment head", at..(at + 32).min(bytes.len())));
    let ours = bytes.windows(4).enumerate().filter(|(_, word)| word == b"QREC");
    let ours = ours.map(|(at, _)| ("record head", at..(at + 124).min(bytes.len())));
    segments.chain(ours).chain([("anything", whole.clone())]).collect()
}

fn fields_of(start: usize, fields: impl Iterator<Item = (&'static str, usize)>) -> Vec<(&'static str, Range<usize>)> {
    let place = |at: &mut usize, (name, len)| {
        let field = (name, *at..*at + len);
        *at += len;
        Some(field)
    };
    fields.scan(start, place).collect()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
