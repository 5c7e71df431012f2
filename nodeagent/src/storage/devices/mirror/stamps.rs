//! Reads and writes the stamps of a mirror's disk, which tell it from an older image of itself. Each cluster and storage
//! has a file beside its copies. It is one sector that is overwritten in place, so that it works on a full disk.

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

/// Interval of stamps while copies are in use. Each becomes an entry of the log.
const EVERY: Duration = Duration::from_secs(5 * 60);
const SECTOR_BYTES: usize = 512;

/// The last stamp that this agent has written, and when. It is locked while the disk is read and stamped.
type Written = Mutex<Option<(u64, Instant)>>;

/// By the folder of copies, so that a disk that hangs holds up no other.
#[derive(Default)]
pub struct Stamps(Mutex<BTreeMap<PathBuf, Arc<Written>>>);

fn file_of(copies: &Path) -> PathBuf {
    copies.with_added_extension("stamps")
}

/// Returns the disk of a folder of copies. It has no stamps if it has no mark.
pub fn read(copies: &Path) -> Result<MirrorDisk> {
    let Some(mark) = disk_mark::number(copies.ancestors().nth(2).unwrap_or(copies))? else {
        return Ok(MirrorDisk::default());
    };
    let text = match fs::read(file_of(copies)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        text => text.step("read the stamps of its disk")?,
    };
    let text = String::from_utf8_lossy(&text);
    Ok(MirrorDisk { mark, stamps: text.split_whitespace().filter_map(|it| u64::from_str_radix(it, 16).ok()).collect() })
}

fn write(copies: &Path, disk: &MirrorDisk) -> io::Result<()> {
    let (path, text) = (file_of(copies), disk.stamps.iter().map(|it| format!("{it:016x}\n")).collect::<String>());
    make_folder(&path.with_file_name(""), 0o700)?;
    let file = File::options().write(true).create(true).truncate(false).open(&path)?;
    file.write_all_at(format!("{text:SECTOR_BYTES$}").as_bytes(), 0)?;
    file.sync_all()?;
    path.ancestors().skip(1).take(2).try_for_each(durable::sync_folder)
}

impl Stamps {
    /// Returns the disk, with a new stamp if this agent has not written its last one. `in_use` has the stamps that the log
    /// knows for the copies in use: further stamps wait for it, or the one that it knows would drop out.
    pub fn renew(&self, copies: &Path, in_use: &[u64]) -> Result<MirrorDisk> {
        let slot =
            Arc::clone(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(copies.to_owned()).or_default());
        let mut written = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let disk = read(copies)?;
        let own = written.filter(|(stamp, _)| disk.stamps.last() == Some(stamp));
        let is_due = own.is_none_or(|(stamp, at)| at.elapsed() >= EVERY && in_use.contains(&stamp));
        if !is_due || disk == MirrorDisk::default() {
            return Ok(disk);
        }
        let stamped = disk.stamped(uuid::Uuid::new_v4().as_fields().0);
        if let Err(error) = write(copies, &stamped) {
            // The copies on a full disk must go on. The next check tries again.
            tracing::debug!(%error, "the disk of a mirror cannot be stamped");
            // The page cache may have the stamp, and the log must learn of none that a power cut can take.
            let _ = write(copies, &disk);
            return Ok(disk);
        }
        *written = Some((stamped.record().stamp, Instant::now()));
        Ok(stamped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_agent_stamps_once_and_again_if_it_finds_an_image() {
        let top = tempfile::tempdir().expect("temporary folder");
        let (copies, agent) = (top.path().join("copies/7-own"), Stamps::default());
        assert_eq!(agent.renew(&copies, &[]).expect("no mark"), MirrorDisk::default());
        fs::write(top.path().join("disk-mark"), "a mark").expect("written");
        let first = agent.renew(&copies, &[]).expect("stamped");
        assert_eq!(agent.renew(&copies, &first.stamps).expect("read"), first);
        let image = fs::read(file_of(&copies)).expect("there");

        let next_agent = Stamps::default();
        let second = next_agent.renew(&copies, &[]).expect("stamped");
        assert!(second.has(first.record()) && second != first);
        fs::write(file_of(&copies), image).expect("written");
        assert!(!next_agent.renew(&copies, &[]).expect("stamped").has(second.record()));

        let many: Vec<_> = (0..100).map(|_| Stamps::default().renew(&copies, &[]).expect("stamped")).collect();
        assert_eq!(many.last(), read(&copies).ok().as_ref());
        assert_eq!(fs::read(file_of(&copies)).expect("there").len(), SECTOR_BYTES);
    }
}
