//! The records by which a LUN describes itself: its header, a label for each extent, and the definition of each
//! container. All are text with a checksum, and are kept twice. docs/internals/design/san.md has the layout.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::FileExt as _;

use cluster::{LabelledVolume, Lun, VolumeId};

pub const BLOCK_BYTES: usize = 4096;
/// The room for the GPT at each end of the LUN.
pub const GPT_BYTES: u64 = 1 << 20;
/// The block to which all nodes write zeros, to test their paths.
pub const SCRATCH_AT: u64 = 1 << 20;
/// The two tables of labels. Block N is the label of extent N, and block 0 is the header.
const TABLES_AT: [u64; 2] = [256 << 20, 512 << 20];
/// The two copies of a definition, from the beginning of its volume.
const DEFINITIONS_AT: [u64; 2] = [0, Lun::DEFINITION_BYTES / 2];
/// Number of labels in one request.
const LABELS_AT_ONCE: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// A random number from the format. It stands in every label, so those from before that do not count.
    pub lun: u128,
    pub cluster: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Slot {
    Free,
    /// Neither copy has its checksum. The extent may hold anything.
    Damaged,
    Taken(Label),
}

/// Only the label of place 0 is kept up to date in its owner, name and state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub serial: u64,
    pub place: u32,
    pub cluster: String,
    pub volume: VolumeId,
    pub name: String,
    /// Without this, the volume has the blocks of earlier ones, and gets a new file system.
    pub is_formatted: bool,
}

/// Memory that is aligned for direct I/O.
pub struct Blocks {
    bytes: Vec<u8>,
    start: usize,
    length: usize,
}

impl Blocks {
    /// Returns whole blocks of zeros, with room for `bytes`.
    pub fn zeroed(bytes: usize) -> Blocks {
        let length = bytes.next_multiple_of(BLOCK_BYTES);
        let bytes = vec![0; length + BLOCK_BYTES];
        Blocks { start: bytes.as_ptr().align_offset(BLOCK_BYTES), bytes, length }
    }

    pub fn of(content: &[u8]) -> Blocks {
        let mut blocks = Blocks::zeroed(content.len());
        blocks[..content.len()].copy_from_slice(content);
        blocks
    }

    pub fn read(lun: &File, at: u64, bytes: usize) -> io::Result<Blocks> {
        let mut blocks = Blocks::zeroed(bytes);
        lun.read_exact_at(&mut blocks, at)?;
        Ok(blocks)
    }
}

impl Deref for Blocks {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.length]
    }
}

impl DerefMut for Blocks {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.length]
    }
}

/// Returns lines of `name value`, and a last one with their checksum.
fn sealed(lines: &str) -> String {
    format!("{lines}checksum {:08x}\n", crc32fast::hash(lines.as_bytes()))
}

/// Returns the values by their names, if the block has its checksum.
fn unsealed(block: &[u8]) -> Option<BTreeMap<&str, &str>> {
    let text = str::from_utf8(block.split(|byte| *byte == 0).next()?).ok()?;
    let (lines, _) = text.rsplit_once("checksum ")?;
    (sealed(lines) == text).then(|| lines.lines().filter_map(|line| line.split_once(' ')).collect())
}

/// Writes one copy after the other, so that a power cut tears at most one.
fn write_twice(lun: &File, places: [u64; 2], parts: &[(u64, Blocks)]) -> io::Result<()> {
    for place in places.into_iter().filter(|_| !parts.is_empty()) {
        parts.iter().try_for_each(|(offset, blocks)| lun.write_all_at(blocks, place + offset))?;
        lun.sync_data()?;
    }
    Ok(())
}

pub fn read_header(lun: &File) -> io::Result<Option<Header>> {
    let parse = |block: &[u8]| {
        let values = unsealed(block)?;
        let lun = u128::from_str_radix(values.get("quorate-lun")?, 16).ok()?;
        (values.get("format") == Some(&"1")).then_some(Header { lun, cluster: (*values.get("cluster")?).to_owned() })
    };
    for at in TABLES_AT {
        if let Some(header) = parse(&Blocks::read(lun, at, BLOCK_BYTES)?) {
            return Ok(Some(header));
        }
    }
    Ok(None)
}

impl Header {
    pub fn write(&self, lun: &File) -> io::Result<()> {
        let text = sealed(&format!("quorate-lun {:032x}\nformat 1\ncluster {}\n", self.lun, self.cluster));
        write_twice(lun, TABLES_AT, &[(0, Blocks::of(text.as_bytes()))])
    }

    /// Returns the mark of the storage. An array's clone of the LUN has this header too, but another `wwid`.
    pub fn mark(&self, wwid: &str) -> String {
        format!("{:032x}", cluster::model::digest::of(&(self.lun, wwid)))
    }

    fn first_line(&self, extent: u32) -> String {
        format!("quorate-label {:032x}\nextent {extent}\n", self.lun)
    }

    fn text_of(&self, extent: u32, label: Option<&Label>) -> String {
        let rest = label.map_or("state free\n".to_owned(), |label| {
            let Label { serial, place, cluster, volume, name, is_formatted } = label;
            let (volume, state) = (volume.0, if *is_formatted { "formatted" } else { "blank" });
            format!(
                "serial {serial:016x}\nplace {place}\ncluster {cluster}\nvolume {volume}\nname {name}\nstate {state}\n"
            )
        });
        sealed(&(self.first_line(extent) + &rest))
    }

    /// Returns `None` for a block that never was this label.
    fn parse(&self, extent: u32, block: &[u8]) -> Option<Slot> {
        let parse = || {
            let values = unsealed(block)?;
            let value = |name| values.get(name).copied();
            if value("state")? == "free" {
                return Some(Slot::Free);
            }
            Some(Slot::Taken(Label {
                serial: u64::from_str_radix(value("serial")?, 16).ok()?,
                place: value("place")?.parse().ok()?,
                cluster: value("cluster")?.to_owned(),
                volume: VolumeId(value("volume")?.parse().ok()?),
                name: value("name")?.to_owned(),
                is_formatted: value("state")? != "blank",
            }))
        };
        block.starts_with(self.first_line(extent).as_bytes()).then(|| parse().unwrap_or(Slot::Damaged))
    }

    /// Returns the labels of these extents, in their order.
    pub fn read_labels(&self, lun: &File, extents: &[u32]) -> io::Result<Vec<Slot>> {
        let mut slots = Vec::new();
        for run in runs(extents).flat_map(|run| run.chunks(LABELS_AT_ONCE)) {
            let read = |table: u64| {
                let blocks = Blocks::read(lun, table + slot_at(run[0]), run.len() * BLOCK_BYTES)?;
                let parsed = run.iter().zip(blocks.chunks(BLOCK_BYTES)).map(|(extent, it)| self.parse(*extent, it));
                io::Result::Ok(parsed.collect::<Vec<_>>())
            };
            let is_sound = |slot: &Option<Slot>| matches!(slot, Some(Slot::Free | Slot::Taken(_)));
            let first = read(TABLES_AT[0])?;
            let second = if first.iter().all(is_sound) { first.clone() } else { read(TABLES_AT[1])? };
            // A first copy that is torn beside none at all belongs to an extent that was never used.
            let choose = |(first, second)| if is_sound(&first) { first } else { second };
            slots.extend(first.into_iter().zip(second).map(|both| choose(both).unwrap_or(Slot::Free)));
        }
        Ok(slots)
    }

    /// `None` frees an extent.
    pub fn write_labels(&self, lun: &File, labels: &[(u32, Option<Label>)]) -> io::Result<()> {
        let part = |run: &[(u32, Option<Label>)]| {
            let mut blocks = Blocks::zeroed(run.len() * BLOCK_BYTES);
            for ((extent, label), block) in run.iter().zip(blocks.chunks_mut(BLOCK_BYTES)) {
                let text = self.text_of(*extent, label.as_ref());
                block[..text.len()].copy_from_slice(text.as_bytes());
            }
            (slot_at(run[0].0), blocks)
        };
        let parts: Vec<_> = labels.chunk_by(|(one, _), (next, _)| one + 1 == *next).map(part).collect();
        write_twice(lun, TABLES_AT, &parts)
    }

    /// Returns all volumes in the first `extents`, each with its first label if that is sound. All damaged labels form
    /// one volume, so that their extents are given to nobody.
    pub fn read_volumes(&self, lun: &File, extents: u32, own: &str) -> io::Result<Vec<LabelledVolume>> {
        let all: Vec<u32> = (1..=extents).collect();
        let mut by_serial: BTreeMap<u64, Vec<(u32, u32, Option<Label>)>> = BTreeMap::new();
        for (extent, slot) in all.iter().zip(self.read_labels(lun, &all)?) {
            match slot {
                Slot::Free => {}
                Slot::Damaged => by_serial.entry(0).or_default().push((0, *extent, None)),
                Slot::Taken(it) => by_serial.entry(it.serial).or_default().push((it.place, *extent, Some(it))),
            }
        }
        let volume = |(serial, mut parts): (u64, Vec<(u32, u32, Option<Label>)>)| {
            parts.sort_by_key(|(place, extent, _)| (*place, *extent));
            let first = parts.iter().find_map(|(place, _, label)| label.as_ref().filter(|_| *place == 0));
            LabelledVolume {
                serial,
                volume: first.map_or(VolumeId(0), |label| label.volume),
                is_own: first.is_some_and(|label| label.cluster == own),
                extents: parts.iter().map(|(_, extent, _)| *extent).collect(),
            }
        };
        Ok(by_serial.into_iter().map(volume).collect())
    }
}

fn slot_at(extent: u32) -> u64 {
    u64::from(extent) * BLOCK_BYTES as u64
}

pub fn extent_at(extent: u32) -> u64 {
    u64::from(extent) * Lun::EXTENT_BYTES
}

/// Splits a list where an extent does not follow the one before it.
pub fn runs(extents: &[u32]) -> impl Iterator<Item = &[u32]> {
    extents.chunk_by(|one, next| one + 1 == *next)
}

/// Returns the definition in the volume that begins with the extent `first`; empty if it has none.
pub fn read_definition(lun: &File, first: u32, serial: u64) -> io::Result<String> {
    for at in DEFINITIONS_AT.map(|at| extent_at(first) + at) {
        let head = Blocks::read(lun, at, BLOCK_BYTES)?;
        let values = unsealed(&head).unwrap_or_default();
        let length = values.get("bytes").and_then(|bytes| bytes.parse().ok()).filter(|bytes| fits(*bytes));
        let Some(length) = length else { continue };
        let body = Blocks::read(lun, at + BLOCK_BYTES as u64, length)?;
        if head.starts_with(definition_head(serial, &body[..length]).as_bytes()) {
            return Ok(String::from_utf8_lossy(&body[..length]).into_owned());
        }
    }
    Ok(String::new())
}

/// Whether a definition of that size has room in a volume.
pub fn fits(bytes: usize) -> bool {
    bytes <= DEFINITIONS_AT[1] as usize - BLOCK_BYTES
}

fn definition_head(serial: u64, text: &[u8]) -> String {
    sealed(&format!("quorate-definition {serial:016x}\nbytes {}\ncontent {:08x}\n", text.len(), crc32fast::hash(text)))
}

/// `text` must [fit](fits). The whole room is written, so nothing is left of an earlier definition and its secrets.
pub fn write_definition(lun: &File, first: u32, serial: u64, text: &str) -> io::Result<()> {
    let (mut blocks, head) = (Blocks::zeroed(DEFINITIONS_AT[1] as usize), definition_head(serial, text.as_bytes()));
    blocks[..head.len()].copy_from_slice(head.as_bytes());
    blocks[BLOCK_BYTES..][..text.len()].copy_from_slice(text.as_bytes());
    write_twice(lun, DEFINITIONS_AT, &[(extent_at(first), blocks)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted() -> (File, Header) {
        let (lun, header) = (tempfile::tempfile().unwrap(), Header { lun: 7, cluster: "ours".to_owned() });
        lun.set_len(4 * Lun::EXTENT_BYTES).unwrap();
        header.write(&lun).unwrap();
        (lun, header)
    }

    fn label(serial: u64, place: u32, cluster: &str) -> Option<Label> {
        let (cluster, name) = (cluster.to_owned(), "web".to_owned());
        Some(Label { serial, place, cluster, volume: VolumeId(serial + 10), name, is_formatted: true })
    }

    /// Returns serial, id, whether it is ours, and extents of each volume.
    fn volumes(lun: &File, header: &Header) -> Vec<(u64, u64, bool, Vec<u32>)> {
        let found = header.read_volumes(lun, 600, "ours").unwrap();
        found.into_iter().map(|it| (it.serial, it.volume.0, it.is_own, it.extents.to_vec())).collect()
    }

    fn damage(lun: &File, copy: usize, extent: u32) {
        lun.write_all_at(b"?", TABLES_AT[copy] + slot_at(extent) + 70).unwrap();
    }

    #[test]
    fn labels_give_each_volume_its_extents_in_order_and_the_first_names_its_owner() {
        let (lun, header) = formatted();
        let labels = [(2, label(1, 1, "theirs")), (3, label(2, 0, "theirs")), (300, label(1, 0, "ours"))];
        header.write_labels(&lun, &labels).unwrap();
        assert_eq!(volumes(&lun, &header), [(1, 11, true, vec![300, 2]), (2, 12, false, vec![3])]);

        header.write_labels(&lun, &[(3, None)]).unwrap();
        assert_eq!(volumes(&lun, &header).len(), 1);
        assert_eq!(volumes(&lun, &Header { lun: 8, ..header }), [], "those from before a format do not count");
    }

    #[test]
    fn one_copy_is_enough_and_an_extent_with_two_damaged_ones_is_not_free() {
        let (lun, header) = formatted();
        header.write_labels(&lun, &[1, 2, 3].map(|extent| (extent, label(extent.into(), 0, "ours")))).unwrap();
        [(0, 0), (0, 1), (1, 2), (0, 3), (1, 3)].into_iter().for_each(|(copy, extent)| damage(&lun, copy, extent));
        assert_eq!(read_header(&lun).unwrap().as_ref(), Some(&header));
        assert_eq!(volumes(&lun, &header), [(0, 0, false, vec![3]), (1, 11, true, vec![1]), (2, 12, true, vec![2])]);
    }

    #[test]
    fn a_volume_has_no_definition_of_an_earlier_one_and_a_torn_one_gives_way_to_its_copy() {
        let (lun, _) = formatted();
        let text = "{}".repeat(5_000);
        write_definition(&lun, 1, 5, &text).unwrap();
        assert_eq!(read_definition(&lun, 1, 6).unwrap(), "");
        lun.write_all_at(b"?", extent_at(1) + 9_000).unwrap();
        assert_eq!(read_definition(&lun, 1, 5).unwrap(), text);
        write_definition(&lun, 1, 5, "").unwrap();
        assert_eq!(read_definition(&lun, 1, 5).unwrap(), "");
    }
}
