//! Checks whether the newest installed kernel has DRBD 8.4. Boot loaders choose that kernel by default.

use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use super::super::run;
use super::drbd;
use crate::storage::error::StorageError;

const MODULES: &str = "/lib/modules";
/// Time limit of `modinfo`. It runs within a check of the storage, which counts as hanging after 10 s.
const MODINFO_WITHIN: Duration = Duration::from_secs(5);

/// Each release that has modules, with the time of its last `depmod`.
type Releases = Vec<(String, Option<SystemTime>)>;

/// The last result, and the releases for which it holds.
#[derive(Default)]
pub(super) struct NextKernel(Mutex<(Releases, Option<String>)>);

impl NextKernel {
    /// Returns the release of the newest installed kernel if that lacks DRBD 8.4. Runs a program only after a change.
    pub fn without_drbd(&self) -> Option<String> {
        let releases = releases();
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 != releases {
            let installed = releases.iter().map(|(release, _)| release).filter(|release| has_image(release));
            let newest = installed.max_by_key(|release| numbers_of(release));
            let lacking = newest.filter(|release| lacks_drbd(release)).cloned();
            *last = (releases, lacking);
        }
        last.1.clone()
    }
}

fn releases() -> Releases {
    let mut releases = Vec::new();
    for entry in fs::read_dir(MODULES).into_iter().flatten().flatten() {
        let changed = entry.path().join("modules.dep").metadata().and_then(|file| file.modified());
        releases.extend(entry.file_name().into_string().map(|release| (release, changed.ok())));
    }
    releases
}

/// A kernel that was removed often leaves some of its modules behind.
fn has_image(release: &str) -> bool {
    let images = [format!("/boot/vmlinuz-{release}"), format!("{MODULES}/{release}/vmlinuz")];
    images.iter().any(|image| Path::new(image).exists())
}

fn numbers_of(release: &str) -> Vec<u64> {
    release.split(|letter: char| !letter.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

fn lacks_drbd(release: &str) -> bool {
    match run("modinfo", "kmod", &["--set-version", release, "--field", "version", "drbd"], MODINFO_WITHIN) {
        Ok(version) => !drbd::is_supported(&version),
        Err(StorageError::Tool { output, .. }) => output.contains("not found"),
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::numbers_of;

    #[test]
    fn releases_are_ordered_by_their_numbers() {
        let ascending = ["6.1.0-9-amd64", "6.1.0-28-amd64", "6.12.9+deb13-amd64", "6.12.117+deb13-amd64", "7.3.4"];
        assert!(ascending.map(numbers_of).is_sorted_by(|older, newer| older < newer));
    }
}
