//! Carries out one [`CopyTask`] of a sync or a verification on this node's copy. A task may be repeated, and ends early
//! when the orders no longer name it.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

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

/// The content that one part of a verification covers. An interruption repeats at most that much.
const PART_BYTES: u64 = 2 << 30;
/// DRBD compares this much at a time. A sync would replace the blocks that it finds, so those are saved right after it.
const SLICE_BYTES: u64 = 128 << 20;
/// Holes up to this size are compared too, which is quicker than a new start of DRBD's comparison.
const GAP_BYTES: u64 = 2 << 20;
/// A task ends at this many blocks that cannot be read. A disk may take seconds for each.
const UNREADABLE_MAX: usize = 64;
const LOOK: Duration = Duration::from_millis(50);
/// Time that DRBD has to write its bitmap after a comparison, and a primary that nobody needs to end that role.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

pub struct Work<'a> {
    pub resource: &'a Resource,
    pub task: &'a CopyTask,
    pub is_wanted: &'a dyn Fn() -> bool,
}

fn digest_of(content: &[u8]) -> u64 {
    cluster::model::digest::of(&content.to_vec()) as u64
}

impl Work<'_> {
    pub fn carry_out(&self) -> Result<CopyTaskResult> {
        let (Work { resource, task, .. }, bytes) = (self, self.resource.order.bytes);
        let mut data = Blocks::open(&resource.data()).step("open its file")?;
        let mut result = CopyTaskResult { end: task.part.end, ..CopyTaskResult::default() };
        match task.step {
            CopyStep::PutBack => self.put_back(&mut data)?,
            CopyStep::Seed => {
                result.generations = resource.generations()?;
                result.extents = at_most(data.content(Extent { start: 0, end: u64::MAX }, u64::MAX)?, EXTENTS_MAX);
            }
            CopyStep::MapTarget | CopyStep::MapSource => {
                let own = match self.device()?.out_of_sync {
                    0 => Vec::new(),
                    _ => metadata::changed(&resource.metadata(), bytes, task.step == CopyStep::MapSource)?,
                };
                result.extents = at_most(own.into_iter().chain(task.extents.iter().copied()), EXTENTS_MAX);
                result.bytes =
                    self.device()?.out_of_sync + task.extents.iter().map(|it| it.end - it.start).sum::<u64>();
            }
            CopyStep::ReadSource => {
                let content =
                    task.extents.iter().map(|it| data.content(*it, u64::MAX)).collect::<std::io::Result<Vec<_>>>()?;
                self.read(&mut data, &content.concat(), &mut result)?;
                if let Some(BlockVersion { offset, .. }) = result.blocks.first() {
                    result.fault = format!("the current copy cannot be read at byte {offset}").into();
                }
            }
            CopyStep::Read => result.extents = at_most(self.read_part(&mut data, &mut result)?, EXTENTS_MAX),
            CopyStep::Compare => self.compare(&mut data, &mut result)?,
            CopyStep::Save | CopyStep::Confirm => result.blocks = self.save(&mut data)?,
        }
        let damaged = result.blocks.iter().filter(|block| block.digest.is_none() || task.step == CopyStep::Confirm);
        result.files = files_at(&resource.data(), damaged.map(|block| block.offset));
        Ok(result)
    }

    /// Whether a repetition would find the blocks of `result` unreadable again.
    pub fn is_still_unreadable(&self, result: &CopyTaskResult) -> bool {
        let fails = |first: &BlockVersion| {
            Blocks::open(&self.resource.data())
                .is_ok_and(|mut data| matches!(data.try_read(block_at(first.offset)), Ok(None)))
        };
        result.blocks.first().is_some_and(fails)
    }

    fn device(&self) -> Result<Device> {
        self.resource.device()?.filter(|_| (self.is_wanted)()).ok_or(StorageError::CopiesApart)
    }

    fn version(&self, offset: u64, content: Option<&[u8]>) -> BlockVersion {
        BlockVersion { offset, node: self.task.node, digest: content.map(digest_of) }
    }

    /// Reads `extents` at the rate of a sync, and adds the blocks that cannot be read to `result`.
    fn read(&self, data: &mut Blocks, extents: &[Extent], result: &mut CopyTaskResult) -> Result<()> {
        let (mut due, rate) = (Instant::now(), self.resource.sync_rate() as f64);
        for piece in extents.iter().flat_map(|extent| pieces(*extent, BUFFER_BYTES)) {
            (self.is_wanted)().then_some(()).ok_or(StorageError::CopiesApart)?;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            due = Instant::now() + Duration::from_secs_f64((piece.end - piece.start) as f64 / rate);
            let is_readable = data.try_read(piece).step("read its file")?.is_some();
            for block in pieces(piece, BLOCK_BYTES).take_while(|_| !is_readable) {
                result.blocks.extend(data.try_read(block)?.is_none().then(|| self.version(block.start, None)));
                if result.blocks.len() == UNREADABLE_MAX {
                    result.end = block.end;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the content of the task's part, or the beginning of it, and returns its extents.
    fn read_part(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<Vec<Extent>> {
        let content = data.content(self.task.part, PART_BYTES)?;
        if content.iter().map(|it| it.end - it.start).sum::<u64>() == PART_BYTES {
            result.end = content.last().map_or(result.end, |last| last.end);
        }
        self.read(data, &content, result).map(|()| content)
    }

    fn compare(&self, data: &mut Blocks, result: &mut CopyTaskResult) -> Result<()> {
        let task = self.task;
        let content = joined(self.read_part(data, result)?.into_iter().chain(task.extents.iter().copied()), GAP_BYTES);
        // DRBD may read one block more than it is told to.
        let unreadable = task.blocks.iter().chain(&result.blocks).filter(|block| block.digest.is_none());
        let skipped =
            unreadable.map(|it| Extent { start: it.offset.saturating_sub(BLOCK_BYTES), ..block_at(it.offset) });
        let skipped = joined(skipped.chain([Extent { start: result.end, end: u64::MAX }]), 0);
        let before = self.await_comparison()?.out_of_sync;
        for slice in without(&content, &skipped).into_iter().flat_map(|extent| pieces(extent, SLICE_BYTES)) {
            if self.device()?.is_primary {
                std::thread::sleep(SETTLES_WITHIN);
                result.end = slice.start;
                break;
            }
            self.resource.compare(slice)?;
            if self.await_comparison()?.out_of_sync != before {
                result.end = slice.end;
                break;
            }
        }
        let mut offsets = self.marked(Extent { end: result.end, ..task.part })?;
        offsets.extend(task.blocks.iter().filter(|block| block.digest.is_some()).map(|block| block.offset));
        offsets.sort_unstable();
        offsets.dedup();
        result.end = offsets.get(BLOCKS_MAX - result.blocks.len()).map_or(result.end, |next| result.end.min(*next));
        for offset in offsets.into_iter().take_while(|offset| *offset < result.end) {
            result.blocks.push(self.version(offset, data.try_read(block_at(offset))?));
        }
        Ok(())
    }

    /// Returns the device once DRBD compares nothing. Errs if the link has broken, which ends a comparison too.
    fn await_comparison(&self) -> Result<Device> {
        loop {
            match self.device()? {
                device if !device.is_equal() => return Err(StorageError::CopiesApart),
                device if !device.is_verifying => return Ok(device),
                _ => std::thread::sleep(LOOK),
            }
        }
    }

    /// Returns the first blocks of `part` that a comparison has marked. A mark stays until the next sync.
    fn marked(&self, part: Extent) -> Result<Vec<u64>> {
        let (expected, until) = (self.await_comparison()?.out_of_sync, Instant::now() + SETTLES_WITHIN);
        let (mut offsets, mut bytes) = (Vec::new(), 0);
        while bytes < expected {
            (Instant::now() < until).then_some(()).ok_or(StorageError::BitmapLate)?;
            std::thread::sleep(LOOK * 4);
            (offsets, bytes) = Default::default();
            metadata::read_bitmap(&self.resource.metadata(), self.resource.order.bytes, |first, word| {
                let set = (0..64).filter(|bit| word >> bit & 1 == 1).map(|bit| first + bit * BLOCK_BYTES);
                offsets.extend(set.filter(|offset| part.contains(*offset)).take(BLOCKS_MAX + 1 - offsets.len()));
                bytes += u64::from(word.count_ones()) * BLOCK_BYTES;
            })?;
        }
        Ok(offsets)
    }

    fn saved_file(&self, block: &BlockVersion) -> PathBuf {
        self.resource.data().with_file_name("saved").join(block.offset.to_string())
    }

    /// Saves and returns this node's version of each block that differs from the peer's, and has not changed here.
    fn save(&self, data: &mut Blocks) -> Result<Vec<BlockVersion>> {
        let (task, mut saved) = (self.task, Vec::new());
        for theirs in task.blocks.iter().filter(|block| block.node != task.node) {
            let Some(content) = data.try_read(block_at(theirs.offset)).step("read its file")? else { continue };
            let own = self.version(theirs.offset, Some(content));
            if own.digest != theirs.digest && (task.step == CopyStep::Save || task.blocks.contains(&own)) {
                let file = self.saved_file(&own);
                make_folder(&file.with_file_name(""), 0o700)
                    .and_then(|()| durable::replace(&file, content))
                    .step("save a block")?;
                saved.push(own);
            }
        }
        Ok(durable::sync_folder(&self.resource.data().with_file_name("")).map(|()| saved)?)
    }

    /// A block that has neither version has been written since, and stays.
    fn put_back(&self, data: &mut Blocks) -> Result<()> {
        for own in self.task.blocks.iter().filter(|block| block.node == self.task.node) {
            let digest = data.try_read(block_at(own.offset))?.map(digest_of);
            let is_theirs = |it: &BlockVersion| it.node != own.node && (it.offset, it.digest) == (own.offset, digest);
            let content = match (own.digest, digest) {
                (None, None) => [0; BLOCK_BYTES as usize],
                (Some(_), Some(_)) if self.task.blocks.iter().any(is_theirs) => {
                    let saved = fs::read(self.saved_file(own)).ok().filter(|it| Some(digest_of(it)) == own.digest);
                    saved
                        .and_then(|it| it.try_into().ok())
                        .ok_or_else(|| StorageError::CopyMissing(self.saved_file(own)))?
                }
                _ => continue,
            };
            if self.resource.device()?.is_some_and(|device| device.is_primary) {
                return Err(StorageError::RepairInUse);
            }
            data.write(own.offset, &content).step("write a block")?;
        }
        Ok(())
    }
}
