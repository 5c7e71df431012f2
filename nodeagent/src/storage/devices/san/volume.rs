//! Works on a volume that this node holds: checks and writes its labels, maps its extents, and discards it. The labels
//! outrank the log, so an extent with the label of another volume is never touched.

use std::path::PathBuf;

use cluster::{Lun, Name};
use rustix::ioctl::{Opcode, Setter, ioctl};

use super::super::size_of;
use super::error::SanError;
use super::labels::{self, BLOCK_BYTES, Blocks, Label, Slot, extent_at};
use super::link::Held;
use crate::host::error::Step as _;
use crate::storage::block::ext4::{self, Format, Superblock};
use crate::storage::block::mapper::{self, Target};
use crate::storage::error::Result;

/// `BLKDISCARD`, with the start and the length of a range.
const DISCARD: Opcode = 0x1277;

pub struct Volume<'a> {
    pub held: &'a Held,
    pub storage: &'a Name,
    pub cluster: String,
    /// The name of its device.
    pub device: String,
}

impl Volume<'_> {
    /// Returns the device of its file system, which has `bytes` if its extents allow that, and what the device has
    /// beyond those. Formats a new volume.
    pub fn open(&self, bytes: u64) -> Result<(PathBuf, u64)> {
        let grant = &self.held.grant;
        if grant.extents.is_empty() {
            return Err(
                if grant.labelled > 0 { SanError::VolumeLost } else { SanError::Full(self.storage.clone()) }.into()
            );
        }
        let slots = self.read_labels()?;
        let is_formatted = matches!(&slots[0], Slot::Taken(first) if first.is_formatted);
        let superblock = if is_formatted { self.superblock()? } else { None };
        let present_bytes = superblock.map_or(0, |it| it.blocks.saturating_mul(it.block_bytes));
        if present_bytes > self.capacity() {
            return Err(SanError::VolumeLost.into());
        }
        self.complete_labels(&slots, present_bytes)?;

        let (device, bytes) = (mapper::create(&self.device)?, bytes.min(self.capacity()).max(present_bytes));
        // After a power cut, only the journal may know that the file system has grown, and its replay needs those
        // blocks.
        let needs_replay = superblock.is_some_and(|it| !it.closed);
        let spare_bytes = if needs_replay { self.capacity() - bytes } else { 0 };
        self.map(bytes + spare_bytes)?;
        if !is_formatted {
            ext4::format(&device, &Format { grows_from: Some(bytes), ..Format::default() })?;
            self.write_labels(&[(0, Some(self.label(0, true)))])?;
        }
        Ok((device, spare_bytes))
    }

    /// Labels the new extents of a volume that is mapped, and makes its device as large as `bytes`.
    pub fn grow(&self, bytes: u64) -> Result<()> {
        let present_bytes = size_of(&mapper::status(&self.device)?.device);
        self.complete_labels(&self.read_labels()?, present_bytes)?;
        self.map(bytes.max(present_bytes))
    }

    /// Writes the definition of its container, and that container's name.
    pub fn describe(&self, definition: &str) -> Result<()> {
        let (grant, lun) = (&self.held.grant, &self.held.gate.file);
        let Some(&extent) = grant.extents.first() else { return Ok(()) };
        if !labels::fits(definition.len()) {
            return Err(SanError::DefinitionTooLarge.into());
        }
        let Some(Slot::Taken(first)) = self.read_labels()?.into_iter().next() else {
            return Err(self.differs(0).into());
        };
        if labels::read_definition(lun, extent, grant.serial)? != definition {
            labels::write_definition(lun, extent, grant.serial, definition).step("write its definition")?;
        }
        self.write_labels(self.renamed(&first).as_slice())
    }

    /// Gives its blocks back to the array, and clears its labels. If this ends half-way, the volume is blank.
    pub fn discard(&self) -> Result<()> {
        let (grant, lun) = (&self.held.grant, &self.held.gate.file);
        let slots = self.read_labels()?;
        if let Some(Slot::Taken(first)) = slots.first() {
            self.write_labels(&[(0, Some(Label { is_formatted: false, ..first.clone() }))])?;
            labels::write_definition(lun, grant.extents[0], grant.serial, "").step("remove its definition")?;
        }
        for run in labels::runs(&grant.extents) {
            let range = [extent_at(run[0]), run.len() as u64 * Lun::EXTENT_BYTES];
            // SAFETY: the operation reads two numbers.
            if let Err(error) = unsafe { ioctl(lun, Setter::<DISCARD, [u64; 2]>::new(range)) } {
                // The next volume does not rely on the discard.
                tracing::warn!(%error, storage = %self.storage, "the array keeps the space of a discarded volume");
            }
        }
        // The first label goes last, so that the rest never lacks an owner.
        self.write_labels(&(1..slots.len()).map(|place| (place, None)).collect::<Vec<_>>())?;
        self.write_labels(slots.first().map(|_| (0, None)).as_slice())
    }

    fn capacity(&self) -> u64 {
        (self.held.grant.extents.len() as u64 * Lun::EXTENT_BYTES).saturating_sub(Lun::DEFINITION_BYTES)
    }

    /// Returns `None` if it is damaged, which the mount reports.
    fn superblock(&self) -> Result<Option<Superblock>> {
        let at = extent_at(self.held.grant.extents[0]) + Lun::DEFINITION_BYTES;
        let first_block = Blocks::read(&self.held.gate.file, at, BLOCK_BYTES).step("read its superblock")?;
        Ok(Superblock::in_first_block(&first_block))
    }

    fn differs(&self, place: usize) -> SanError {
        SanError::LabelDiffers { storage: self.storage.clone(), extent: self.held.grant.extents[place] }
    }

    /// Errs if an extent belongs to another volume, or has lost a label that the log knows of.
    fn read_labels(&self) -> Result<Vec<Slot>> {
        let Held { grant, gate, found } = self.held;
        if grant.extents.iter().any(|extent| extent_at(*extent + 1) > size_of(&gate.device)) {
            return Err(SanError::NotRescanned.into());
        }
        let slots = found.header.read_labels(&gate.file, &grant.extents).step("read its labels")?;
        let is_own = |(place, slot): &(usize, &Slot)| match slot {
            Slot::Taken(label) => {
                label.serial == grant.serial && (*place > 0 || label.place == 0 || grant.labelled == 0)
            }
            Slot::Free => *place >= grant.labelled as usize,
            // The survey makes a volume of these, which can only be discarded.
            Slot::Damaged => grant.serial == 0,
        };
        match slots.iter().enumerate().find(|slot| !is_own(slot)) {
            Some((place, _)) => Err(self.differs(place).into()),
            None => Ok(slots),
        }
    }

    /// Writes the labels that are missing. Errs if one is missing or misplaced within the first `present_bytes`.
    fn complete_labels(&self, slots: &[Slot], present_bytes: u64) -> Result<()> {
        let in_use = if present_bytes == 0 { 0 } else { Lun::extents_for(present_bytes) as usize };
        let mut changes = Vec::new();
        for (place, slot) in slots.iter().enumerate() {
            match slot {
                // This one is always written. Its second copy may still call the volume blank, after a power cut.
                Slot::Taken(label) if label.place as usize == place && place == 0 => {
                    changes.push(self.renamed(label).unwrap_or((0, Some(label.clone()))));
                }
                Slot::Taken(label) if label.place as usize == place => {}
                _ if place < in_use => return Err(SanError::VolumeLost.into()),
                _ => changes.push((place, Some(self.label(place, false)))),
            }
        }
        self.write_labels(&changes)
    }

    fn label(&self, place: usize, is_formatted: bool) -> Label {
        let grant = &self.held.grant;
        let (cluster, name) = (self.cluster.clone(), grant.name.to_string());
        Label { serial: grant.serial, place: place as u32, cluster, volume: grant.volume, name, is_formatted }
    }

    /// Returns the change of the first label, if the volume has another owner or name by now.
    fn renamed(&self, first: &Label) -> Option<(usize, Option<Label>)> {
        let label = self.label(0, first.is_formatted);
        (!label.name.is_empty() && label != *first).then_some((0, Some(label)))
    }

    fn write_labels(&self, by_place: &[(usize, Option<Label>)]) -> Result<()> {
        let Held { grant, gate, found } = self.held;
        let labels: Vec<_> = by_place.iter().map(|(place, label)| (grant.extents[*place], label.clone())).collect();
        Ok(found.header.write_labels(&gate.file, &labels).step("write its labels")?)
    }

    fn map(&self, bytes: u64) -> Result<()> {
        let table = table(&self.held.grant.extents, bytes, &mapper::number_of(&self.held.gate.device)?);
        Ok(mapper::load_table(&self.device, &table).and_then(|()| mapper::activate(&self.device)).step("map it")?)
    }
}

/// Returns the table of a file system of that size on the device `gate`.
fn table(extents: &[u32], mut bytes: u64, gate: &str) -> Vec<Target> {
    let (mut table, mut skipped) = (Vec::new(), Lun::DEFINITION_BYTES);
    for run in labels::runs(extents) {
        let length = bytes.min(run.len() as u64 * Lun::EXTENT_BYTES - skipped);
        let first_sector = (extent_at(run[0]) + skipped) / 512;
        if length > 0 {
            table.push(Target { bytes: length, kind: "linear", parameters: format!("{gate} {first_sector}") });
        }
        (bytes, skipped) = (bytes - length, 0);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_skips_the_definition_joins_neighbours_and_ends_with_the_file_system() {
        let lines = |mib: u64| -> Vec<String> {
            let table = table(&[3, 4, 1, 9], mib << 20, "254:1");
            table.iter().map(|line| format!("{} MiB at {}", line.bytes >> 20, line.parameters)).collect()
        };
        assert_eq!(lines(127), ["127 MiB at 254:1 6293504"]);
        assert_eq!(lines(2047), ["2047 MiB at 254:1 6293504"]);
        assert_eq!(lines(2048), ["2047 MiB at 254:1 6293504", "1 MiB at 254:1 2097152"]);
        assert_eq!(lines(4095).len(), 3);
    }
}
