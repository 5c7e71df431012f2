//! Places restic's cache of each repository on the node, and removes those that are no longer used.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time without a use after which a cache is removed. Weekly backups keep theirs.
const UNUSED_MAX: Duration = Duration::from_secs(15 * 24 * 60 * 60);

/// Returns the folder in which restic keeps its cache of the repository at `address`. `top` is the node's folder for
/// backups.
pub fn folder(top: &Path, address: &str) -> PathBuf {
    top.join("caches").join(format!("{:08x}", guard::cgroup::fold(address.as_bytes())))
}

pub fn remove(top: &Path, address: &str) {
    let _ = fs::remove_dir_all(folder(top, address));
}

/// Removes the caches that were not used for long, and the common one of 0.4.0.
pub fn sweep(top: &Path) {
    let _ = fs::remove_dir_all(top.join("cache"));
    // restic gives the folder of a repository a new time whenever it opens it.
    let is_used = |entry: fs::DirEntry| {
        let changed = entry.metadata().and_then(|found| found.modified());
        changed.is_ok_and(|time| time.elapsed().unwrap_or_default() < UNUSED_MAX)
    };
    for cache in fs::read_dir(top.join("caches")).into_iter().flatten().flatten() {
        let (path, mut inside) = (cache.path(), fs::read_dir(cache.path()).into_iter().flatten().flatten());
        if !is_used(cache) && !inside.any(is_used) {
            let _ = fs::remove_dir_all(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn caches_go_with_their_target_or_after_two_weeks() {
        let top = tempfile::tempdir().expect("temporary folder");
        let caches = ["/used", "/unused", "/removed"].map(|address| folder(top.path(), address).join("id"));
        caches.iter().for_each(|cache| fs::create_dir_all(cache).expect("a folder"));
        for old in [caches[0].with_file_name(""), caches[1].with_file_name(""), caches[1].clone()] {
            fs::File::open(old).and_then(|it| it.set_modified(SystemTime::now() - UNUSED_MAX * 2)).expect("a time");
        }
        remove(top.path(), "/removed");
        sweep(top.path());
        assert_eq!(caches.map(|cache| cache.exists()), [true, false, false]);
    }
}
