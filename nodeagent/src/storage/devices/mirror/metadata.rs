//! Reads the bitmap and the activity log of an attached copy, which drbdmeta refuses to do, and writes the metadata of a
//! new one in the text of `drbdmeta restore-md`. Sources: `drbd_md_set_sector_offsets` in drbd_nl.c, and
//! `al_transaction_on_disk` in drbd_actlog.c.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cluster::query::volumes::adoption::FoundCopy;
use cluster::{Extent, Seed};
use decide::extents;

use super::blocks::{BUFFER_BYTES, Blocks};
use crate::storage::block::ext4::BLOCK_BYTES;

/// External metadata has a superblock, eight blocks of the activity log, and then the bitmap.
const ACTIVITY_LOG: Extent = Extent { start: BLOCK_BYTES, end: 9 * BLOCK_BYTES };
const TRANSACTION_MAGIC: [u8; 4] = 0x69CB_65A2_u32.to_be_bytes();
/// From here on, a transaction has only numbers of extents of that size.
const EXTENTS_AT: usize = 164;
const ACTIVE_EXTENT_BYTES: u64 = 4 << 20;
/// The bytes that one word of the bitmap stands for.
const WORD_BYTES: u64 = 64 * BLOCK_BYTES;
/// Flags of a copy that is consistent and up to date, and of one that is not. Both have a clean activity log.
const UP_TO_DATE: u32 = 0x91;
const INCONSISTENT: u32 = 0x80;

/// Passes each word of the bitmap that has a bit set to `take`, with the offset of its first block.
pub fn read_bitmap(metadata: &Path, bytes: u64, mut take: impl FnMut(u64, u64)) -> io::Result<()> {
    let (mut file, start) = (Blocks::open(metadata)?, ACTIVITY_LOG.end);
    let end = start + (bytes / BLOCK_BYTES).div_ceil(8).next_multiple_of(BLOCK_BYTES);
    for piece in extents::pieces(Extent { start, end }, BUFFER_BYTES) {
        let words = file.read(piece)?.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let words = ((piece.start - start) / 8..).map(|place| place * WORD_BYTES).zip(words);
        words.filter(|(offset, word)| *word != 0 && *offset < bytes).for_each(|(offset, word)| take(offset, word));
    }
    Ok(())
}

/// Returns extents that cover all that the copy counts as out of sync. The bitmap on disk lags in the active extents.
pub fn changed(metadata: &Path, bytes: u64, is_source: bool) -> io::Result<Vec<Extent>> {
    let mut found: Vec<Extent> = Vec::new();
    let mut file = Blocks::open(metadata)?;
    let transactions = file.read(ACTIVITY_LOG)?.chunks(BLOCK_BYTES as usize);
    for transaction in transactions.filter(|it| is_source && it.starts_with(&TRANSACTION_MAGIC)) {
        let numbers = transaction[EXTENTS_AT..].as_chunks().0.iter().map(|number| u32::from_be_bytes(*number));
        let starts = numbers.map(|number| u64::from(number) * ACTIVE_EXTENT_BYTES);
        found.extend(starts.map(|start| Extent { start, end: bytes.min(start + ACTIVE_EXTENT_BYTES) }));
    }
    read_bitmap(metadata, bytes, |start, _| match found.last_mut().filter(|last| last.end == start) {
        Some(last) => last.end += WORD_BYTES,
        None => found.push(Extent { start, end: start + WORD_BYTES }),
    })?;
    Ok(extents::joined(found, 0))
}

/// Parses the output of `drbdsetup get-gi` into [`Seed::generations`]. A copy that has not written alone yet has no
/// generation for its bitmap, and will take its current one for that.
pub fn generations(said: &str) -> Option<Vec<u64>> {
    let numbers: Option<Vec<u64>> = said.trim().split(':').take(4).map(|it| u64::from_str_radix(it, 16).ok()).collect();
    let [current, bitmap, older, oldest] = numbers?[..] else { return None };
    Some(vec![if bitmap == 0 { current } else { bitmap } & !1, older, oldest])
}

/// Returns what the superblock of a copy that is not attached says of its content; `None` if it has none.
/// Sources: `meta_data_on_disk` in drbd_main.c, and the flags `MDF_…` in drbd.h.
pub fn superblock(metadata: &Path) -> Option<FoundCopy> {
    /// DRBD 8.4 writes the second number while the activity log is in use.
    const MAGIC: [u32; 2] = [0x8374_026B, 0x8374_026C];
    const CONSISTENT: u32 = 0x01;
    const PRIMARY: u32 = 0x02;
    const WAS_UP_TO_DATE: u32 = 0x10;
    let mut block = [0; 64];
    File::open(metadata).ok()?.read_exact_at(&mut block, 0).ok()?;
    let [flags, magic] =
        [56, 60].map(|at| u32::from_be_bytes([block[at], block[at + 1], block[at + 2], block[at + 3]]));
    let generations = block[8..40].as_chunks().0.iter().map(|number| u64::from_be_bytes(*number));
    MAGIC.contains(&magic).then(|| FoundCopy {
        generations: generations.filter(|generation| *generation != 0).collect(),
        is_complete: flags & CONSISTENT != 0,
        is_outdated: flags & WAS_UP_TO_DATE == 0,
        has_bitmap: block[16..24] != [0; 8],
        was_primary: flags & PRIMARY != 0,
        ..FoundCopy::default()
    })
}

/// Returns the metadata of a copy that is up to date with a volume of zeros.
pub fn of_zeros(generation: u64, bytes: u64) -> String {
    text([generation, 0, 0], UP_TO_DATE, bytes)
}

/// Returns the metadata of a copy that lacks what [`mark`] sets. DRBD adds what the source has written since, and sends
/// nothing else. If the source has changed its generation meanwhile, the common history leads to a full sync.
pub fn of_seed(seed: &Seed, bytes: u64) -> Option<String> {
    // DRBD would clear the last word of such a bitmap.
    (!bytes.is_multiple_of(WORD_BYTES)).then_some(())?;
    Some(text(seed.generations[..].try_into().ok()?, INCONSISTENT, bytes))
}

/// Sets the bits of `lacking`. drbdmeta 9.22 would silently restore only those of the first TiB (`assign_32_of_64bit`).
pub fn mark(metadata: &File, lacking: &[Extent], bytes: u64) -> io::Result<()> {
    let ones = vec![u8::MAX; BUFFER_BYTES as usize];
    let words =
        |it: &Extent| Extent { start: it.start / WORD_BYTES * 8, end: it.end.min(bytes).div_ceil(WORD_BYTES) * 8 };
    let mut pieces =
        extents::joined(lacking.iter().map(words), 0).into_iter().flat_map(|it| extents::pieces(it, BUFFER_BYTES));
    pieces.try_for_each(|it| metadata.write_all_at(&ones[..(it.end - it.start) as usize], ACTIVITY_LOG.end + it.start))
}

fn text([current, older, oldest]: [u64; 3], flags: u32, bytes: u64) -> String {
    let (sectors, own) = (bytes / 512, uuid::Uuid::new_v4().as_u64_pair().0);
    format!(
        "version \"v08\";\nuuid {{ {current:#018X}; 0x0000000000000000; {older:#018X}; {oldest:#018X}; flags {flags:#010X}; }}\n\
         la-size-sect {sectors};\nbm-byte-per-bit 4096;\ndevice-uuid {own:#018X};\nla-peer-max-bio-size 0;\n\
         al-stripes 1;\nal-stripe-size-4k 8;\nbm {{ }}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_inconsistent_and_has_the_generation_of_the_sources_bitmap() {
        let generations = generations("00000000000000A1:00000000000000B1:00000000000000C0:0000000000000000:1:1:1:0\n");
        let seed = Seed { generations: generations.expect("parsed"), extents: vec![] };
        assert_eq!(of_seed(&seed, 2 << 20), None);
        let text = of_seed(&seed, (2 << 20) + BLOCK_BYTES);
        assert!(text.expect("complete").contains(
            "{ 0x00000000000000B0; 0x0000000000000000; 0x00000000000000C0; 0x0000000000000000; flags 0x00000080"
        ));
    }

    #[test]
    fn marks_cover_whole_words_also_beyond_one_tib() {
        let (file, bytes) = (tempfile::NamedTempFile::new().expect("a file"), (1 << 40) + (4 << 20));
        file.as_file().set_len(33 << 20).expect("it grows");
        let lacking = [Extent { start: 0, end: 4096 }, Extent { start: bytes - 4096, end: u64::MAX }];
        mark(file.as_file(), &lacking, bytes).expect("written");
        let words = [0, bytes - WORD_BYTES].map(|start| Extent { start, end: start + WORD_BYTES });
        assert_eq!(changed(file.path(), bytes, false).expect("read"), words);
    }
}
