//! Reads and writes DRBD's metadata. Reads the bitmap and the activity log of an attached copy directly, because
//! drbdmeta refuses to. Produces the metadata of a new copy as input for `drbdmeta restore-md`.
//! Sources: `drbd_md_set_sector_offsets` in drbd_nl.c, and `al_transaction_on_disk` in drbd_actlog.c.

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
/// Each block of the activity log that has a transaction begins with this.
const TRANSACTION_MAGIC: [u8; 4] = 0x69CB_65A2_u32.to_be_bytes();
/// From this offset on, a transaction has only the numbers of active extents.
const EXTENTS_AT: usize = 164;
/// The size of an active extent, which is a range that the primary has written to lately.
const ACTIVE_EXTENT_BYTES: u64 = 4 << 20;
/// The number of bytes of the volume that one 64-bit word of the bitmap covers.
const VOLUME_BYTES_PER_WORD: u64 = 64 * BLOCK_BYTES;
/// DRBD's metadata flags for an up-to-date copy and for an inconsistent copy. Both values mark the activity log as
/// clean.
const UP_TO_DATE: u32 = 0x91;
const INCONSISTENT: u32 = 0x80;

/// Calls `take(offset, word)` for each word of the bitmap that is not zero. `offset` is the position in the volume of
/// the word's first block. `bytes` is the size of the volume.
pub fn read_bitmap(metadata: &Path, bytes: u64, mut take: impl FnMut(u64, u64)) -> io::Result<()> {
    let mut file = Blocks::open(metadata)?;
    // The bitmap has one bit for each block of the volume. Direct I/O reads it in whole blocks.
    let bitmap_bytes = (bytes / BLOCK_BYTES).div_ceil(8).next_multiple_of(BLOCK_BYTES);
    let bitmap = Extent { start: ACTIVITY_LOG.end, end: ACTIVITY_LOG.end + bitmap_bytes };

    let mut offset = 0;
    for piece in extents::pieces(bitmap, BUFFER_BYTES) {
        let (words, _) = file.read(piece)?.as_chunks();
        for word in words {
            let word = u64::from_le_bytes(*word);
            if word != 0 && offset < bytes {
                take(offset, word);
            }
            offset += VOLUME_BYTES_PER_WORD;
        }
    }
    Ok(())
}

/// Returns extents that cover every block that the copy counts as out of sync. `bytes` is the size of the volume.
pub fn changed(metadata: &Path, bytes: u64, is_source: bool) -> io::Result<Vec<Extent>> {
    let mut file = Blocks::open(metadata)?;
    let activity_log = file.read(ACTIVITY_LOG)?;
    // The bitmap on disk is not up to date for the extents that the source is writing to. So each active extent counts
    // as changed in full.
    let mut changed = if is_source { active_extents(activity_log, bytes) } else { Vec::new() };

    // If any bit of a word is set, all 64 blocks of the word count as changed. Adjacent ranges are joined at once, to
    // keep the list short.
    read_bitmap(metadata, bytes, |start, _| match changed.last_mut() {
        Some(last) if last.end == start => last.end += VOLUME_BYTES_PER_WORD,
        _ => changed.push(Extent { start, end: start + VOLUME_BYTES_PER_WORD }),
    })?;
    Ok(extents::joined(changed, 0))
}

/// Returns the extents that the transactions in `activity_log` name. `bytes` is the size of the volume. An extent that
/// lies beyond it is returned as an empty range.
fn active_extents(activity_log: &[u8], bytes: u64) -> Vec<Extent> {
    let mut active = Vec::new();
    for transaction in activity_log.chunks(BLOCK_BYTES as usize) {
        if !transaction.starts_with(&TRANSACTION_MAGIC) {
            continue;
        }
        let (numbers, _) = transaction[EXTENTS_AT..].as_chunks();
        for number in numbers {
            let start = u64::from(u32::from_be_bytes(*number)) * ACTIVE_EXTENT_BYTES;
            active.push(Extent { start, end: bytes.min(start + ACTIVE_EXTENT_BYTES) });
        }
    }
    active
}

/// Parses the output of `drbdsetup get-gi` into [`Seed::generations`].
pub fn generations(output: &str) -> Option<Vec<u64>> {
    let mut numbers = Vec::new();
    for field in output.trim().split(':').take(4) {
        numbers.push(u64::from_str_radix(field, 16).ok()?);
    }
    let [current, bitmap, older, oldest] = numbers[..] else { return None };

    // A copy has no bitmap generation until it first writes without its peer. DRBD will then use the current generation
    // as the bitmap generation.
    let bitmap_since = if bitmap == 0 { current } else { bitmap };
    // The lowest bit is cleared, because DRBD uses it to mark a primary.
    Some(vec![bitmap_since & !1, older, oldest])
}

/// Reads the generations and flags from the superblock of a copy that is not attached. Returns `None` if there is no
/// valid superblock.
/// Sources: `meta_data_on_disk` in drbd_main.c, and the flags `MDF_…` in drbd.h.
pub fn superblock(metadata: &Path) -> Option<FoundCopy> {
    /// DRBD 8.4 writes the second number while the activity log is in use.
    const MAGIC: [u32; 2] = [0x8374_026B, 0x8374_026C];
    const CONSISTENT: u32 = 0x01;
    const PRIMARY: u32 = 0x02;
    const WAS_UP_TO_DATE: u32 = 0x10;

    let mut block = [0; 64];
    File::open(metadata).ok()?.read_exact_at(&mut block, 0).ok()?;
    let u32_at = |at: usize| u32::from_be_bytes([block[at], block[at + 1], block[at + 2], block[at + 3]]);
    let flags = u32_at(56);
    let magic = u32_at(60);
    if !MAGIC.contains(&magic) {
        return None;
    }

    // The four generations are the current one, that of the bitmap, and two older ones. Zero stands for none.
    let (fields, _) = block[8..40].as_chunks();
    let generations: Vec<u64> = fields.iter().map(|field| u64::from_be_bytes(*field)).collect();
    Some(FoundCopy {
        has_bitmap: generations[1] != 0,
        generations: generations.into_iter().filter(|generation| *generation != 0).collect(),
        is_complete: flags & CONSISTENT != 0,
        is_outdated: flags & WAS_UP_TO_DATE == 0,
        was_primary: flags & PRIMARY != 0,
        ..FoundCopy::default()
    })
}

/// Returns the metadata of a copy that is up to date with a volume of zeros.
pub fn of_zeros(generation: u64, bytes: u64) -> String {
    text([generation, 0, 0], UP_TO_DATE, bytes)
}

/// Returns the metadata of a new copy that needs only a partial sync, or `None` if the seed cannot be used.
///
/// DRBD then sends the blocks that [`mark`] has set in the bitmap, and those that the source has written since the seed
/// was made. If the source has changed its generation meanwhile, DRBD finds the seed in its history and does a full
/// sync.
pub fn of_seed(seed: &Seed, bytes: u64) -> Option<String> {
    // If the volume ends exactly at a word boundary, DRBD clears the last word when it loads the bitmap. The sync would
    // then skip the blocks of that word.
    if bytes.is_multiple_of(VOLUME_BYTES_PER_WORD) {
        return None;
    }
    let generations = seed.generations[..].try_into().ok()?;
    Some(text(generations, INCONSISTENT, bytes))
}

/// Marks the extents `lacking` as out of sync in the bitmap. This writes the bitmap directly, because drbdmeta 9.22
/// would silently restore only the bits of the first TiB (`assign_32_of_64bit`).
pub fn mark(metadata: &File, lacking: &[Extent], bytes: u64) -> io::Result<()> {
    const BITMAP_BYTES_PER_WORD: u64 = 8;
    // Each extent of the volume becomes a range of whole words in the bitmap.
    let mut bitmap_ranges = Vec::new();
    for extent in lacking {
        let first_word = extent.start / VOLUME_BYTES_PER_WORD;
        let end_word = extent.end.min(bytes).div_ceil(VOLUME_BYTES_PER_WORD);
        bitmap_ranges.push(Extent { start: first_word * BITMAP_BYTES_PER_WORD, end: end_word * BITMAP_BYTES_PER_WORD });
    }

    let ones = vec![u8::MAX; BUFFER_BYTES as usize];
    for range in extents::joined(bitmap_ranges, 0) {
        for piece in extents::pieces(range, BUFFER_BYTES) {
            let length = (piece.end - piece.start) as usize;
            metadata.write_all_at(&ones[..length], ACTIVITY_LOG.end + piece.start)?;
        }
    }
    Ok(())
}

/// Returns the input of `drbdmeta restore-md` for a copy with these generations and an empty bitmap.
fn text([current, older, oldest]: [u64; 3], flags: u32, bytes: u64) -> String {
    let sectors = bytes / 512;
    let (device_uuid, _) = uuid::Uuid::new_v4().as_u64_pair();
    format!(
        "version \"v08\";\nuuid {{ {current:#018X}; 0x0000000000000000; {older:#018X}; {oldest:#018X}; flags {flags:#010X}; }}\n\
         la-size-sect {sectors};\nbm-byte-per-bit 4096;\ndevice-uuid {device_uuid:#018X};\nla-peer-max-bio-size 0;\n\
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
        let words =
            [0, bytes - VOLUME_BYTES_PER_WORD].map(|start| Extent { start, end: start + VOLUME_BYTES_PER_WORD });
        assert_eq!(changed(file.path(), bytes, false).expect("read"), words);
    }
}
