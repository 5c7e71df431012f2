//! Finds the files that have changed since some time.
//! A program that writes through a mapping changes a file's times only with its first write to a clean page. So a file that
//! changed while it was being copied has to be copied again, whatever its times say.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};

use super::Result;
use super::link::Watcher;
use crate::storage::OWN;

/// Returns the time in seconds since 1970, with a margin for the clock of a file server.
pub fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64) - 1
}

/// Returns the space that one name of a file stands for. Hard links share it.
pub fn share(found: &fs::Metadata) -> u64 {
    found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) }
}

/// Returns the space that the files below `tops` take.
pub fn size(tops: &[PathBuf], watcher: &mut dyn Watcher) -> Result<u64> {
    walk(tops, watcher).map(|entry| entry.map(|(_, found)| share(&found))).sum()
}

/// Returns everything below `tops`, but not the agent's folder in them, each folder before its files. Files may come and go
/// meanwhile. Errs only if `watcher` does.
pub fn walk(tops: &[PathBuf], watcher: &mut dyn Watcher) -> impl Iterator<Item = Result<(fs::DirEntry, fs::Metadata)>> {
    let mut folders: Vec<(PathBuf, bool)> = tops.iter().map(|top| (top.clone(), true)).collect();
    let (mut entries, mut is_top) = (None::<fs::ReadDir>, false);
    std::iter::from_fn(move || {
        loop {
            match entries.as_mut().and_then(|entries| entries.next()?.ok()) {
                Some(entry) if is_top && entry.file_name() == OWN => {}
                Some(entry) => {
                    let Ok(found) = entry.metadata() else { continue };
                    folders.extend(found.is_dir().then(|| (entry.path(), false)));
                    return Some(Ok((entry, found)));
                }
                None => {
                    let folder = folders.pop()?;
                    (entries, is_top) = (fs::read_dir(folder.0).ok(), folder.1);
                    if let Err(error) = watcher.goes_on(0, 0) {
                        return Some(Err(error));
                    }
                }
            }
        }
    })
}

/// Gives the files that have changed since `since` a new ctime, and nothing else, so that restic reads them again.
pub fn mark_changed(tops: &[PathBuf], since: i64, watcher: &mut dyn Watcher) -> Result<()> {
    for entry in walk(tops, watcher) {
        let (entry, found) = entry?;
        if found.is_file() && found.ctime() >= since {
            let last_access = Timespec { tv_sec: found.atime(), tv_nsec: found.atime_nsec() as _ };
            let times = Timestamps { last_access, last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT } };
            // Fails only for a file that is gone or immutable.
            let _ = utimensat(CWD, entry.path(), &times, AtFlags::SYMLINK_NOFOLLOW);
        }
    }
    Ok(())
}

/// The folders below some `tops`, before their first copy is made.
pub struct Baseline {
    since: i64,
    tops: Vec<PathBuf>,
    inodes: HashMap<PathBuf, u64>,
}

impl Baseline {
    pub fn take(tops: Vec<PathBuf>, watcher: &mut dyn Watcher) -> Result<Baseline> {
        let (since, mut inodes) = (now(), HashMap::new());
        for entry in walk(&tops, watcher) {
            let (entry, found) = entry?;
            inodes.extend(found.is_dir().then(|| (entry.path(), found.ino())));
        }
        Ok(Baseline { since, tops, inodes })
    }

    /// Removes from `copy` the files of `original` that have changed since, also by the renaming of a folder. rsync compares
    /// only sizes and mtimes, which programs can keep.
    pub fn remove_outdated(&self, original: &Path, copy: &Path, watcher: &mut dyn Watcher) -> Result<()> {
        let mut replaced = HashSet::new();
        for entry in walk(&self.tops, watcher) {
            let (entry, found) = entry?;
            let path = entry.path();
            let is_moved = path.parent().is_some_and(|folder| replaced.contains(folder));
            if found.is_dir() && (is_moved || self.inodes.get(&path) != Some(&found.ino())) {
                replaced.insert(path);
            } else if !found.is_dir() && (is_moved || found.ctime() >= self.since) {
                // Fails if it has no copy.
                let _ = path.strip_prefix(original).map(|below| fs::remove_file(copy.join(below)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_changed_files_and_of_files_in_replaced_folders_are_removed() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let [original, copy] = ["original", "copy"].map(|name| folder.path().join(name));
        let files = ["kept/a", "now/sub/a", "next/sub/a"];
        for path in files.iter().flat_map(|file| [original.join(file), copy.join(file)]) {
            fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, "")).expect("written");
        }
        let mut baseline = Baseline::take(vec![original.clone()], &mut |_, _| Ok(())).expect("walked");
        fs::rename(original.join("now"), original.join("old")).expect("renamed");
        fs::rename(original.join("next"), original.join("now")).expect("renamed");
        let mut left = |since| {
            baseline.since = since;
            baseline.remove_outdated(&original, &copy, &mut |_, _| Ok(())).expect("walked");
            files.map(|file| copy.join(file).exists())
        };
        assert_eq!((left(i64::MAX), left(0)), ([true, false, true], [false, false, true]));
    }
}
