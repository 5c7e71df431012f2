//! Carries out one [`CopyTask`] of a sync or a verification on this node's copy. A task may be repeated, and ends early
//! when the orders no longer name it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use cluster::{BLOCKS_MAX, BlockVersion, CopyStep, CopyTask, CopyTaskResult, EXTENTS_MAX, Extent};
use decide::extents::{at_most, joined, pieces, without};
use decide::mirror::Device;

use super::blocks::{BUFFER_BYTES, Blocks, block_at, files_at};
use super::drbd::Resource;
use super::metadata;
use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::error::{Result, StorageError};

/// Maximum amount of allocated data in one part of a verification. After an interruption, at most this much is verified
/// again.
const PART_BYTES: u64 = 2 << 30;
/// DRBD compares this much at a time. Differing blocks are saved right after each slice, before a sync can overwrite
/// them.
const SLICE_BYTES: u64 = 128 << 20;
/// Holes up to this size are compared too, which is quicker than a new start of DRBD's comparison.
const GAP_BYTES: u64 = 2 << 20;
/// A task stops after this many unreadable blocks, because a disk may take seconds for each.
const UNREADABLE_MAX: usize = 64;
/// Interval of looks at DRBD during a comparison.
const LOOK: Duration = Duration::from_millis(50);
/// Time allowed for DRBD to write its bitmap after a comparison. Also the pause in which an unneeded primary can be
/// demoted.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// One task on one copy.
pub struct Work<'a> {
    pub resource: &'a Resource,
    pub task: &'a CopyTask,
    /// Returns whether the newest order still names the task.
    pub is_ordered: &'a dyn Fn() -> bool,
}

impl Work<'_> {
    pub fn carry_out(&self) -> Result<CopyTaskResult> {
        let step = self.task.step;
        let mut data = Blocks::open(&self.resource.data()).step("open its file")?;
        let mut result = CopyTaskResult { end: self.task.part.end, ..CopyTaskResult::default() };
        match step {
            CopyStep::PutBack => self.put_back(&mut data)?,
            CopyStep::Seed => self.make_seed(&data, &mut result)?,
            CopyStep::MapTarget | CopyStep::MapSource => self.map_sync(&mut result)?,
            CopyStep::ReadSource => self.read_source(&mut data, &mut result)?,
            CopyStep::Read => {
                let content = self.read_part(&mut data, &mut result)?;
                result.extents = at_most(content, EXTENTS_MAX);
            }
            CopyStep::Compare => self.compare(&mut data, &mut result)?,
            CopyStep::Save | CopyStep::Confirm => result.blocks = self.save(&mut data)?,
        }

        // A block counts as damaged if it cannot be read, or if the `Confirm` step still finds it different. Any other
        // difference may come from a write in flight.
        let damaged = result.blocks.iter().filter(|block| is_unreadable(block) || step == CopyStep::Confirm);
        result.files = files_at(&self.resource.data(), damaged.map(|block| block.offset));
        Ok(result)
    }

    /// Whether the first block of `result` still cannot be read, so that a repetition would fail again.
    pub fn is_still_unreadable(&self, result: &CopyTaskResult) -> bool {
        let Some(first) = result.blocks.first() else { return false };
        let Ok(mut data) = Blocks::open(&self.resource.data()) else { return false };
        matches!(data.try_read(block_at(first.offset)), Ok(None))
    }

    /// Reads the state of the device. Errs if it is gone, or if the task is no longer ordered.
    fn device(&self) -> Result<Device> {
        let Some(device) = self.resource.device()? else { return Err(StorageError::CopiesApart) };
        self.check_still_ordered()?;
        Ok(device)
    }

    fn check_still_ordered(&self) -> Result<()> {
        if (self.is_ordered)() { Ok(()) } else { Err(StorageError::CopiesApart) }
    }

    /// Returns this node's version of the block at `offset`. `content` is `None` if the block cannot be read.
    fn own_version(&self, offset: u64, content: Option<&[u8]>) -> BlockVersion {
        BlockVersion { offset, node: self.task.node, digest: content.map(digest_of) }
    }

    /// Finds the generations and the allocated ranges with which a new copy begins.
    fn make_seed(&self, data: &Blocks, result: &mut CopyTaskResult) -> Result<()> {
        result.generations = self.resource.generations()?;
        let whole_file = Extent { start: 0, end: u64::MAX };
        let content = data.content(whole_file, u64::MAX)?;
        result.extents = at_most(content, EXTENTS_MAX);
        Ok(())
    }

    /// Adds the ranges that this copy counts as out of sync to those of the task. The sync will send all of them.
    fn map_sync(&self, result: &mut CopyTaskResult) -> Result<()> {
        let mut extents = Vec::new();
        if self.device()?.out_of_sync > 0 {
            let is_source = self.task.step == CopyStep::MapSource;
            extents = metadata::changed(&self.resource.metadata(), self.resource.order.bytes, is_source)?;
        }
        extents.extend_from_slice(&self.task.extents);
        result.extents = at_most(extents, EXTENTS_MAX);
        result.bytes = self.device()?.out_of_sync + total_bytes(&self.task.extents);
        Ok(())
    }

    /// Checks that the blocks that a sync will send can be read. If DRBD itself met an unreadable block, it would
    /// detach the only current copy.
    fn read_source(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<()> {
        let mut content = Vec::new();
        for extent in &self.task.extents {
            content.extend(data.content(*extent, u64::MAX)?);
        }
        self.find_unreadable(data, &content, result)?;
        if let Some(BlockVersion { offset, .. }) = result.blocks.first() {
            result.fault = format!("the current copy cannot be read at byte {offset}").into();
        }
        Ok(())
    }

    /// Reads `extents` at the rate of a sync, and adds the blocks that cannot be read to `result`.
    fn find_unreadable(&self, data: &mut Blocks, extents: &[Extent], result: &mut CopyTaskResult) -> Result<()> {
        let bytes_per_second = self.resource.sync_rate() as f64;
        let mut next_read_at = Instant::now();
        for piece in extents.iter().flat_map(|extent| pieces(*extent, BUFFER_BYTES)) {
            self.check_still_ordered()?;
            std::thread::sleep(next_read_at.saturating_duration_since(Instant::now()));
            let piece_bytes = (piece.end - piece.start) as f64;
            next_read_at = Instant::now() + Duration::from_secs_f64(piece_bytes / bytes_per_second);
            if data.try_read(piece).step("read its file")?.is_some() {
                continue;
            }

            // The error does not say which blocks of the piece are bad, so each is read alone.
            for block in pieces(piece, BLOCK_BYTES) {
                if data.try_read(block)?.is_none() {
                    result.blocks.push(self.own_version(block.start, None));
                }
                if result.blocks.len() == UNREADABLE_MAX {
                    result.end = block.end;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the allocated ranges of the task's part, at most [`PART_BYTES`] in all, and returns these ranges.
    fn read_part(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<Vec<Extent>> {
        let content = data.content(self.task.part, PART_BYTES)?;
        // At the limit more content may follow, so the next part must begin where this one has stopped.
        if total_bytes(&content) == PART_BYTES
            && let Some(last) = content.last()
        {
            result.end = last.end;
        }
        self.find_unreadable(data, &content, result)?;
        Ok(content)
    }

    /// Has DRBD compare the task's part of both copies, and adds the blocks in doubt to `result`. Lowers `result.end`
    /// if it stops early.
    fn compare(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<()> {
        // Compare the ranges that are allocated in either copy, because one copy may have data where the other has a
        // hole. `task.extents` are the peer's ranges.
        let mut content = self.read_part(data, result)?;
        content.extend_from_slice(&self.task.extents);
        let content = joined(content, GAP_BYTES);
        let comparable = without(&content, &self.ranges_to_skip(result));

        self.compare_until_difference(&comparable, result)?;
        self.add_blocks_in_doubt(data, result)
    }

    /// Returns the ranges that DRBD must not read, because it would detach the disk at a bad sector. These are the
    /// blocks that either node cannot read, and everything from `result.end` on, which this node has not checked.
    fn ranges_to_skip(&self, result: &CopyTaskResult) -> Vec<Extent> {
        let mut skipped = vec![Extent { start: result.end, end: u64::MAX }];
        for block in self.task.blocks.iter().chain(&result.blocks) {
            if is_unreadable(block) {
                // DRBD may read one block more than it is told to, so the block before is skipped too.
                let start = block.offset.saturating_sub(BLOCK_BYTES);
                skipped.push(Extent { start, end: block.offset + BLOCK_BYTES });
            }
        }
        joined(skipped, 0)
    }

    /// Has DRBD compare `extents`, slice by slice. Lowers `result.end` if it stops early.
    fn compare_until_difference(&self, extents: &[Extent], result: &mut CopyTaskResult) -> Result<()> {
        let marked_before = self.await_comparison()?.out_of_sync;
        for slice in extents.iter().flat_map(|extent| pieces(*extent, SLICE_BYTES)) {
            // Never begin a comparison on a primary. Pause, so that the copy can be demoted if nobody needs it, and
            // stop before this slice.
            if self.device()?.is_primary {
                std::thread::sleep(SETTLES_WITHIN);
                result.end = slice.start;
                break;
            }
            self.resource.compare(slice)?;
            // Stop at the first difference, so that the differing blocks are saved before a sync overwrites them.
            let has_found_difference = self.await_comparison()?.out_of_sync != marked_before;
            if has_found_difference {
                result.end = slice.end;
                break;
            }
        }
        Ok(())
    }

    /// Adds this node's version of each doubtful block to `result`. A block is in doubt if DRBD has marked it as
    /// different, or if the task lists a readable version of it.
    fn add_blocks_in_doubt(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<()> {
        let compared = Extent { start: self.task.part.start, end: result.end };
        let mut offsets = self.await_marked_blocks(compared)?;
        let readable = self.task.blocks.iter().filter(|block| !is_unreadable(block));
        offsets.extend(readable.map(|block| block.offset));
        offsets.sort_unstable();
        offsets.dedup();

        // A result holds only so many blocks. The next part begins at the first one that does not fit.
        let room = BLOCKS_MAX - result.blocks.len();
        if let Some(first_left_out) = offsets.get(room) {
            result.end = result.end.min(*first_left_out);
        }
        for offset in offsets {
            if offset >= result.end {
                break;
            }
            let content = data.try_read(block_at(offset))?;
            result.blocks.push(self.own_version(offset, content));
        }
        Ok(())
    }

    /// Waits until no comparison is running, and returns the state of the device.
    fn await_comparison(&self) -> Result<Device> {
        loop {
            let device = self.device()?;
            // A broken link also ends a comparison. That must not be mistaken for a comparison that found no
            // difference.
            if !device.is_equal() {
                return Err(StorageError::CopiesApart);
            }
            if !device.is_verifying {
                return Ok(device);
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Returns the first blocks of `part` that a comparison has marked. A mark stays until the next sync.
    fn await_marked_blocks(&self, part: Extent) -> Result<Vec<u64>> {
        let marked_bytes = self.await_comparison()?.out_of_sync;
        if marked_bytes == 0 {
            return Ok(Vec::new());
        }
        // DRBD writes its bitmap some time after the comparison. It is read again until it has all the marks.
        let deadline = Instant::now() + SETTLES_WITHIN;
        while Instant::now() < deadline {
            std::thread::sleep(LOOK * 4);
            let (offsets, bytes_on_disk) = self.read_marks(part)?;
            if bytes_on_disk >= marked_bytes {
                return Ok(offsets);
            }
        }
        Err(StorageError::BitmapLate)
    }

    /// Reads the bitmap on the disk. Returns the first marked blocks of `part`, and the bytes that all marks stand for.
    fn read_marks(&self, part: Extent) -> io::Result<(Vec<u64>, u64)> {
        let mut offsets = Vec::new();
        let mut marked_bytes = 0;
        metadata::read_bitmap(&self.resource.metadata(), self.resource.order.bytes, |word_offset, word| {
            marked_bytes += u64::from(word.count_ones()) * BLOCK_BYTES;
            for bit in 0..64 {
                let is_marked = (word >> bit) & 1 == 1;
                let offset = word_offset + bit * BLOCK_BYTES;
                // One block more than a result holds is kept, because it says where the next part begins.
                if is_marked && part.contains(offset) && offsets.len() <= BLOCKS_MAX {
                    offsets.push(offset);
                }
            }
        })?;
        Ok((offsets, marked_bytes))
    }

    /// Saves this node's version of each block that differs from the peer's, and returns these versions. The `Confirm`
    /// step skips the blocks that have changed on this node since its first read.
    fn save(&self, data: &mut Blocks) -> Result<Vec<BlockVersion>> {
        let task = self.task;
        let mut saved = Vec::new();
        for peer_version in task.blocks.iter().filter(|block| block.node != task.node) {
            let Some(content) = data.try_read(block_at(peer_version.offset)).step("read its file")? else { continue };
            let own = self.own_version(peer_version.offset, Some(content));
            let differs = own.digest != peer_version.digest;
            // At `Confirm` this node reads the block for the second time. If it has changed, a write was in flight.
            let has_changed = task.step != CopyStep::Save && !task.blocks.contains(&own);
            if differs && !has_changed {
                write_saved_block(&self.saved_file(&own), content).step("save a block")?;
                saved.push(own);
            }
        }
        // The folder of the saved blocks may be new.
        let copy_folder = self.resource.data().with_file_name("");
        durable::sync_folder(&copy_folder)?;
        Ok(saved)
    }

    fn saved_file(&self, block: &BlockVersion) -> PathBuf {
        self.resource.data().with_file_name("saved").join(block.offset.to_string())
    }

    /// Restores this node's saved version of each block that was overwritten with the peer's version. Writes zeros to
    /// each block that was unreadable and still is.
    fn put_back(&self, data: &mut Blocks) -> Result<()> {
        for own in self.task.blocks.iter().filter(|block| block.node == self.task.node) {
            let present_digest = data.try_read(block_at(own.offset))?.map(digest_of);
            let content = match (own.digest, present_digest) {
                // The block was unreadable, and still is.
                (None, None) => [0; BLOCK_BYTES as usize],
                (Some(_), Some(present)) if self.is_peers_version(own, present) => self.read_saved_block(own)?,
                // The block still has this node's version, or has been written since. Newer data must not be replaced.
                _ => continue,
            };
            // This write goes around DRBD, and must not change a file system that may be mounted.
            if self.resource.device()?.is_some_and(|device| device.is_primary) {
                return Err(StorageError::RepairInUse);
            }
            data.write(own.offset, &content).step("write a block")?;
        }
        Ok(())
    }

    /// Whether `digest` is that of the peer's version of the block `own`.
    fn is_peers_version(&self, own: &BlockVersion, digest: u64) -> bool {
        let mut peer_versions = self.task.blocks.iter().filter(|block| block.node != own.node);
        peer_versions.any(|block| block.offset == own.offset && block.digest == Some(digest))
    }

    /// Returns the saved content of `block`. Errs unless the file has exactly that version.
    fn read_saved_block(&self, block: &BlockVersion) -> Result<[u8; BLOCK_BYTES as usize]> {
        let file = self.saved_file(block);
        if let Ok(content) = fs::read(&file)
            && Some(digest_of(&content)) == block.digest
            && let Ok(whole_block) = content.try_into()
        {
            return Ok(whole_block);
        }
        Err(StorageError::CopyMissing(file))
    }
}

fn write_saved_block(file: &Path, content: &[u8]) -> io::Result<()> {
    make_folder(&file.with_file_name(""), 0o700)?;
    durable::replace(file, content)
}

fn digest_of(content: &[u8]) -> u64 {
    cluster::model::digest::of(&content.to_vec()) as u64
}

fn is_unreadable(block: &BlockVersion) -> bool {
    block.digest.is_none()
}

fn total_bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}
