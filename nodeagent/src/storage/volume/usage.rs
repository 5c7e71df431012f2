//! Measures how much space the volumes of running containers take on their storages.
//! In: the folders of those volumes. Out: bytes, as of the last look. A look reads every folder, so the thread that
//! does it rests far longer than it looks. A storage that hangs blocks that thread and nothing else.
//! Absent: limits. Volumes on storages of kind `loop` have them, others share the storage.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, open, openat2, statat};
use rustix::io::Errno;

use super::Volume;

/// Rest after a look, as a multiple of its duration: the thread is busy one second in a hundred.
const REST: u32 = 99;
/// Shortest rest between two volumes, and shortest time between the starts of two rounds.
const REST_MIN: Duration = Duration::from_millis(20);
const ROUND: Duration = Duration::from_secs(60);
/// Delay of the first round. By then containers that the agent finds have begun something.
const FIRST: Duration = Duration::from_secs(2);

/// Longest time for one volume. A container may fill it with any number of files, and other volumes wait.
const LOOK_MAX: Duration = Duration::from_secs(5);
/// Maximum bytes of folder paths that are still to be read, and maximum number of files with several names.
const PATHS_MAX: usize = 32 << 20;
const LINKS_MAX: usize = 1 << 20;

/// Sizes by volume. Clones share them, and the thread ends with the last one.
#[derive(Clone, Default)]
pub struct AreaSizes(Arc<Mutex<BTreeMap<PathBuf, u64>>>);

impl AreaSizes {
    /// Starts to measure whatever `areas` returns, round after round.
    pub fn start(areas: impl Fn() -> Vec<Volume> + Send + 'static) -> AreaSizes {
        let sizes = AreaSizes::default();
        let kept = Arc::downgrade(&sizes.0);
        let looks = move || {
            std::thread::sleep(FIRST);
            while kept.strong_count() > 0 {
                let began = Instant::now();
                let areas: Vec<PathBuf> = areas().into_iter().map(|volume| volume.folder).collect();
                for area in &areas {
                    let looked = Instant::now();
                    let found = size_of(area, looked + LOOK_MAX);
                    let Some(sizes) = kept.upgrade() else { return };
                    let mut sizes = sizes.lock().unwrap_or_else(PoisonError::into_inner);
                    match found {
                        Ok(bytes) => _ = sizes.insert(area.clone(), bytes),
                        Err(error) => {
                            tracing::debug!(area = %area.display(), %error, "its size is unknown");
                            sizes.remove(area);
                        }
                    }
                    drop(sizes);
                    std::thread::sleep((looked.elapsed() * REST).max(REST_MIN));
                }
                if let Some(sizes) = kept.upgrade() {
                    sizes.lock().unwrap_or_else(PoisonError::into_inner).retain(|area, _| areas.contains(area));
                }
                std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("sizes".to_owned()).spawn(looks) {
            tracing::warn!(%error, "cannot start a thread to measure volumes; their sizes stay unknown");
        }
        sizes
    }

    /// Size of a volume in bytes; 0 if it was not measured yet.
    pub fn of(&self, volume: &Volume) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&volume.folder).copied().unwrap_or_default()
    }
}

/// Adds up the space of all files below `area`, each file once. The container may change them meanwhile, and may try
/// to mislead the node: links are not followed, and files that vanish count nothing. Fails if there is more than can
/// be read by `until`.
pub fn size_of(area: &Path, until: Instant) -> io::Result<u64> {
    let folder = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC;
    let root = open(area, folder | OFlags::NOFOLLOW, Mode::empty())?;
    let beneath = |path: &Path| -> rustix::io::Result<OwnedFd> {
        openat2(&root, path, folder, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)
    };
    let top = PathBuf::from(".");
    let (mut bytes, mut seen, mut waiting_bytes) = (0, BTreeSet::new(), 0);
    let mut waiting = vec![top.clone()];
    while let Some(path) = waiting.pop() {
        waiting_bytes -= path.as_os_str().len().min(waiting_bytes);
        let opened = match beneath(&path) {
            Ok(opened) => opened,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) if path != top => continue,
            Err(error) => return Err(error.into()),
        };
        for entry in Dir::read_from(opened.as_fd())?.flatten() {
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let Ok(found) = statat(&opened, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
            if is_folder || found.st_nlink == 1 || seen.insert(found.st_ino) {
                bytes += found.st_blocks as u64 * 512;
            }
            if is_folder {
                let path = path.join(OsStr::from_bytes(name.to_bytes()));
                waiting_bytes += path.as_os_str().len();
                waiting.push(path);
            }
            if waiting_bytes > PATHS_MAX || seen.len() > LINKS_MAX || Instant::now() > until {
                return Err(io::Error::other("it has too many files to measure"));
            }
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn each_file_counts_once_and_links_lead_nowhere() {
        let (inside, outside) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let area = inside.path();
        fs::write(outside.path().join("big"), vec![1; 1 << 20]).expect("written");
        fs::create_dir_all(area.join("upper/etc")).expect("made");
        fs::write(area.join("upper/etc/one"), vec![1; 64 << 10]).expect("written");
        fs::hard_link(area.join("upper/etc/one"), area.join("upper/two")).expect("linked");
        symlink(outside.path(), area.join("upper/away")).expect("linked");
        symlink("/", area.join("root")).expect("linked");
        let soon = Instant::now() + LOOK_MAX;
        let bytes = size_of(area, soon).expect("it can be read");
        assert!((64 << 10..512 << 10).contains(&bytes), "{bytes}");
        assert!(size_of(&area.join("upper/away"), soon).is_err(), "an area is no link");
        assert!(size_of(area, Instant::now()).is_err(), "no look is for ever");
    }

    #[test]
    fn what_was_looked_at_is_told_until_it_is_gone() {
        let sizes = AreaSizes::default();
        sizes.0.lock().expect("free").insert("/srv/a".into(), 7);
        assert_eq!((sizes.of(&Volume::of_folder("/srv/a")), sizes.of(&Volume::of_folder("/srv/b"))), (7, 0));
    }
}
