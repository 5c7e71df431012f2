//! Reads and writes the stamps of a mirror's disk. A stamp is a number that is written to the disk from time to time
//! and recorded in the log. An older image of the disk lacks the recent stamps, and is recognized by that.
//!
//! Each cluster and storage has a file of stamps beside its copies. The file is one sector that is overwritten in
//! place, so that stamping works on a full disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::MirrorDisk;

use super::disk_mark;
use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::error::Result;

/// Interval of stamps while copies are written. Each becomes an entry of the log, so they are rarer while every copy
/// has a current peer: an image can then do harm only if both nodes are lost together.
const EVERY_ALONE: Duration = Duration::from_secs(3);
const EVERY_PAIRED: Duration = Duration::from_secs(15);
const SECTOR_BYTES: usize = 512;

/// The last stamp that this agent has written to a disk, when, and [`Activity::written`] before it. It is locked while
/// the disk is read and stamped.
type LastStamp = Mutex<Option<(u64, Instant, u64)>>;

/// What the copies of this node do.
#[derive(Clone, Copy)]
pub struct Activity {
    /// Changes with each write to a copy.
    pub written: u64,
    pub has_lone_copy: bool,
}

/// The last stamps by folder of copies. Each has its own lock, so that a disk that hangs holds up no other.
#[derive(Default)]
pub struct Stamps(Mutex<BTreeMap<PathBuf, Arc<LastStamp>>>);

fn file_of(copies: &Path) -> PathBuf {
    copies.with_added_extension("stamps")
}

/// Returns the mark and the stamps of the disk that holds `copies`. Both are empty if the disk has no mark.
pub fn read(copies: &Path) -> Result<MirrorDisk> {
    let storage_folder = copies.ancestors().nth(2).unwrap_or(copies);
    let Some(mark) = disk_mark::number(storage_folder)? else {
        return Ok(MirrorDisk::default());
    };
    let content = match fs::read(file_of(copies)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        content => content.step("read the stamps of its disk")?,
    };
    let text = String::from_utf8_lossy(&content);
    let stamps = text.split_whitespace().filter_map(|stamp| u64::from_str_radix(stamp, 16).ok()).collect();
    Ok(MirrorDisk { mark, stamps })
}

fn write(copies: &Path, disk: &MirrorDisk) -> io::Result<()> {
    let lines: String = disk.stamps.iter().map(|stamp| format!("{stamp:016x}\n")).collect();
    let padded_sector = format!("{lines:SECTOR_BYTES$}");

    let path = file_of(copies);
    make_folder(&path.with_file_name(""), 0o700)?;
    // The file is not truncated, because a full disk might not give its block back.
    let file = File::options().write(true).create(true).truncate(false).open(&path)?;
    file.write_all_at(padded_sector.as_bytes(), 0)?;
    file.sync_all()?;
    // The file and its folder may be new.
    for parent in path.ancestors().skip(1).take(2) {
        durable::sync_folder(parent)?;
    }
    Ok(())
}

impl Stamps {
    /// Writes a new stamp if one is due, and returns the disk's mark and stamps. `logged_stamps` are the stamps that
    /// the log has recorded for the copies in use.
    pub fn renew(&self, copies: &Path, logged_stamps: &[u64], activity: Activity) -> Result<MirrorDisk> {
        let slot = self.slot_of(copies);
        let mut last_stamp = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let disk = read(copies)?;
        let is_due = match *last_stamp {
            // Write no new stamp until the log has the last one. Otherwise new stamps could push the log's stamp out of
            // the file.
            Some((stamp, stamped_at, written)) if disk.stamps.last() == Some(&stamp) => {
                let interval = if activity.has_lone_copy { EVERY_ALONE } else { EVERY_PAIRED };
                written != activity.written && stamped_at.elapsed() >= interval && logged_stamps.contains(&stamp)
            }
            // The agent has just started, or the disk is no longer the one that it has stamped.
            _ => true,
        };
        let has_mark = disk != MirrorDisk::default();
        if !is_due || !has_mark {
            return Ok(disk);
        }

        let (random, ..) = uuid::Uuid::new_v4().as_fields();
        let stamped = disk.stamped(random);
        if let Err(error) = write(copies, &stamped) {
            // This is no error, because copies must keep working on a full disk. The next check tries again.
            tracing::debug!(%error, "the disk of a mirror cannot be stamped");
            // Write the old stamps back. The new stamp may be in the page cache only, and the log must never record a
            // stamp that a power cut could erase.
            let _ = write(copies, &disk);
            return Ok(disk);
        }
        *last_stamp = Some((stamped.record().stamp, Instant::now(), activity.written));
        Ok(stamped)
    }

    fn slot_of(&self, copies: &Path) -> Arc<LastStamp> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(slots.entry(copies.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Activity = Activity { written: 0, has_lone_copy: false };

    #[test]
    fn a_write_is_stamped_within_seconds_and_sooner_on_a_lone_copy() {
        let top = tempfile::tempdir().expect("temporary folder");
        let (copies, agent) = (top.path().join("copies/7-own"), Stamps::default());
        fs::write(top.path().join("disk-mark"), "a mark").expect("written");
        let first = agent.renew(&copies, &[], IDLE).expect("stamped");
        let age = |by| agent.slot_of(&copies).lock().expect("no panic").as_mut().expect("stamped").1 -= by;
        let (paired, alone) = (Activity { written: 1, ..IDLE }, Activity { written: 1, has_lone_copy: true });

        age(EVERY_ALONE);
        assert_eq!(agent.renew(&copies, &first.stamps, Activity { written: 0, ..alone }).expect("read"), first);
        assert_eq!(agent.renew(&copies, &first.stamps, paired).expect("read"), first);
        assert_eq!(agent.renew(&copies, &[], alone).expect("read"), first, "the log lacks the last stamp");
        let second = agent.renew(&copies, &first.stamps, alone).expect("stamped");
        assert_ne!(second, first);

        age(EVERY_PAIRED);
        assert_ne!(agent.renew(&copies, &second.stamps, Activity { written: 2, ..IDLE }).expect("stamped"), second);
    }

    #[test]
    fn each_agent_stamps_once_and_again_if_it_finds_an_image() {
        let top = tempfile::tempdir().expect("temporary folder");
        let (copies, agent) = (top.path().join("copies/7-own"), Stamps::default());
        assert_eq!(agent.renew(&copies, &[], IDLE).expect("no mark"), MirrorDisk::default());
        fs::write(top.path().join("disk-mark"), "a mark").expect("written");
        let first = agent.renew(&copies, &[], IDLE).expect("stamped");
        assert_eq!(agent.renew(&copies, &first.stamps, IDLE).expect("read"), first);
        let image = fs::read(file_of(&copies)).expect("there");

        let next_agent = Stamps::default();
        let second = next_agent.renew(&copies, &[], IDLE).expect("stamped");
        assert!(second.has(first.record()) && second != first);
        fs::write(file_of(&copies), image).expect("written");
        assert!(!next_agent.renew(&copies, &[], IDLE).expect("stamped").has(second.record()));

        let many: Vec<_> = (0..100).map(|_| Stamps::default().renew(&copies, &[], IDLE).expect("stamped")).collect();
        assert_eq!(many.last(), read(&copies).ok().as_ref());
        assert_eq!(fs::read(file_of(&copies)).expect("there").len(), SECTOR_BYTES);
    }
}
