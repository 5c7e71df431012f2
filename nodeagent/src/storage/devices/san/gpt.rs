//! Writes a GUID partition table with one partition over the whole LUN, so that no installer takes it for empty.
//! Source: UEFI Specification 2.10, chapter 5. A partitioning program would be one more package on every node.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use uuid::Uuid;

use super::labels::{Blocks, GPT_BYTES};

/// The type of the partition, which is Quorate's own. No program mounts or activates a type that it does not know.
const PARTITION_TYPE: Uuid = Uuid::from_u128(0x7c0d_51a9_3be2_4f6d_9a41_5e8b_27c6_d0f3);
const ENTRIES: u32 = 128;
const ENTRY_BYTES: u32 = 128;
const HEADER_BYTES: u32 = 92;
/// Offsets in the protective master boot record, in an entry, and in a header.
const MBR_ENTRY_AT: usize = 446;
const MBR_SIGNATURE_AT: usize = 510;
const ENTRY_NAME_AT: usize = 56;
const HEADER_CHECKSUM_AT: usize = 16;

/// File systems, partition tables, LVM and RAID have their signatures within so many bytes of an end of the LUN, also if
/// they lie in a partition.
const SIGNATURES_WITHIN: usize = 8 << 20;

pub fn is_empty(lun: &File, bytes: u64) -> io::Result<bool> {
    let is_zeros = |at| Ok::<_, io::Error>(Blocks::read(lun, at, SIGNATURES_WITHIN)?.iter().all(|byte| *byte == 0));
    Ok(is_zeros(0)? && is_zeros(bytes - SIGNATURES_WITHIN as u64)?)
}

/// Whether the first MiB still has our partition and nothing after it. The header lies too far inside to show that the
/// LUN has had another use since. `wipefs` alone removes no entry, and so does not count as one.
pub fn is_ours(lun: &File, block_bytes: u64) -> io::Result<bool> {
    let front = Blocks::read(lun, 0, GPT_BYTES as usize)?;
    let (entry, rest) = front[2 * block_bytes as usize..].split_at(ENTRY_BYTES as usize);
    Ok(entry.starts_with(&PARTITION_TYPE.to_bytes_le()) && rest.iter().all(|byte| *byte == 0))
}

/// Also removes the signatures of whatever was there.
pub fn write(lun: &File, bytes: u64, block_bytes: u64) -> io::Result<()> {
    let (last, margin) = (bytes / block_bytes - 1, GPT_BYTES / block_bytes);
    let usable = [margin, last - margin].map(u64::to_le_bytes).concat();

    let mut entries = [&PARTITION_TYPE.to_bytes_le()[..], &Uuid::new_v4().to_bytes_le(), &usable].concat();
    entries.resize(ENTRY_NAME_AT, 0);
    entries.extend("quorate".encode_utf16().flat_map(u16::to_le_bytes));
    entries.resize((ENTRIES * ENTRY_BYTES) as usize, 0);

    let disk = Uuid::new_v4().to_bytes_le();
    let header = |own: u64, other: u64, entries_at: u64| {
        let start = [0x1_0000, HEADER_BYTES, 0, 0].map(u32::to_le_bytes).concat();
        let places = [own, other].map(u64::to_le_bytes).concat();
        let end = [ENTRIES, ENTRY_BYTES, crc32fast::hash(&entries)].map(u32::to_le_bytes).concat();
        let mut header = [&b"EFI PART"[..], &start, &places, &usable, &disk, &entries_at.to_le_bytes(), &end].concat();
        let checksum = crc32fast::hash(&header).to_le_bytes();
        header[HEADER_CHECKSUM_AT..][..checksum.len()].copy_from_slice(&checksum);
        header
    };
    let put = |blocks: &mut Blocks, at: usize, content: &[u8]| blocks[at..][..content.len()].copy_from_slice(content);
    let (block, room) = (block_bytes as usize, SIGNATURES_WITHIN);

    let mut front = Blocks::zeroed(room);
    let covered = u32::try_from(last).unwrap_or(u32::MAX).to_le_bytes();
    put(&mut front, MBR_ENTRY_AT, &[&[0, 0, 2, 0, 0xEE, 0xFF, 0xFF, 0xFF, 1, 0, 0, 0][..], &covered].concat());
    put(&mut front, MBR_SIGNATURE_AT, &[0x55, 0xAA]);
    put(&mut front, block, &header(1, last, 2));
    put(&mut front, 2 * block, &entries);

    let mut back = Blocks::zeroed(room);
    put(&mut back, room - block, &header(last, 1, last - entries.len() as u64 / block_bytes));
    put(&mut back, room - block - entries.len(), &entries);

    lun.write_all_at(&back, bytes - room as u64)?;
    lun.write_all_at(&front, 0)?;
    lun.sync_data()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn util_linux_finds_the_partition_by_either_copy() {
        let lun = tempfile::NamedTempFile::new().unwrap();
        lun.as_file().set_len(4 << 30).unwrap();
        write(lun.as_file(), 4 << 30, 512).unwrap();
        for _ in 0..2 {
            let mut partx = Command::new("partx");
            let listed =
                partx.args(["--raw", "--noheadings", "-o", "START,END,NAME"]).arg(lun.path()).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&listed.stdout), "2048 8386559 quorate\n");
            lun.as_file().write_all_at(&[0; 512], 512).unwrap();
        }
    }

    #[test]
    fn another_use_shows_although_it_leaves_the_header_alone() {
        // Another partition type, a second partition, and the superblock of RAID.
        for at in [1024, 1024 + 128, 4096] {
            let lun = tempfile::tempfile().unwrap();
            lun.set_len(4 << 30).unwrap();
            assert!(is_empty(&lun, 4 << 30).unwrap());
            write(&lun, 4 << 30, 512).unwrap();
            assert!(is_ours(&lun, 512).unwrap() && !is_empty(&lun, 4 << 30).unwrap());
            lun.write_all_at(b"other", at).unwrap();
            assert!(!is_ours(&lun, 512).unwrap());
        }
    }
}
