//! Unpacks the programs of the released versions in `QUORATE_RELEASED`.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Folder, Programs, not_run, number};

/// A released version whose programs run on this machine.
pub struct Release {
    pub name: String,
    pub folder: PathBuf,
    pub programs: Programs,
    /// Holds the programs until the test is over.
    _unpacked: Folder,
}

/// Calls `test` with each released version. Reports the test as not run where there is none.
pub fn each(test: &str, check: impl Fn(&Release)) {
    newest(usize::MAX, u64::MAX, test, check);
}

/// Like [`each`] with only the last release, unless `QUORATE_ALL_RELEASES` is set. So CI does not grow with each release.
pub fn last(test: &str, check: impl Fn(&Release)) {
    let count = if std::env::var_os("QUORATE_ALL_RELEASES").is_some() { usize::MAX } else { 1 };
    newest(count, u64::MAX, test, check);
}

/// Like [`each`] with only the last release up to a feature level, for a baseline that later releases do not move.
pub fn last_up_to(level: u64, test: &str, check: impl Fn(&Release)) {
    newest(1, level, test, check);
}

fn newest(count: usize, max_level: u64, test: &str, check: impl Fn(&Release)) {
    let Some(all) = std::env::var_os("QUORATE_RELEASED") else {
        return not_run(test, "QUORATE_RELEASED names no folder with released versions");
    };
    let entries = std::fs::read_dir(&all).unwrap_or_else(|error| panic!("QUORATE_RELEASED, {all:?}: {error}"));
    let mut folders: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    folders.retain(|folder| folder.join("programs.tar.zst").is_file() && feature_level(folder) <= max_level);
    folders.sort_by_cached_key(|folder| (feature_level(folder), folder.clone()));
    assert!(!folders.is_empty(), "QUORATE_RELEASED: {all:?} holds no suitable version");
    for folder in folders.into_iter().rev().take(count) {
        let name = folder.file_name().expect("a version").to_string_lossy().into_owned();
        let unpacked = Folder::new(&format!("released-{name}"));
        unpack(&folder.join("programs.tar.zst"), unpacked.path());
        let programs = Programs::released(unpacked.path());
        // Another architecture, or an older C library than that of the release.
        let runs = Command::new(programs.path("quorated")).arg("--version").output();
        if !runs.as_ref().is_ok_and(|out| out.status.success()) {
            not_run(test, &format!("the programs of {name} do not run on this machine: {runs:?}"));
            continue;
        }
        eprintln!("upgrading from {name}");
        check(&Release { name, folder, programs, _unpacked: unpacked });
    }
}

fn feature_level(release: &Path) -> u64 {
    let status = std::fs::read(release.join("answers/cluster-status.json")).expect("a release has its answers");
    number(&serde_json::from_slice::<serde_json::Value>(&status).expect("JSON")["featureLevel"])
}

#[track_caller]
pub fn unpack(archive: &Path, into: &Path) {
    let out = Command::new("tar").arg("--zstd").arg("-xf").arg(archive).arg("-C").arg(into).output().expect("tar runs");
    assert!(out.status.success(), "{}: {}", archive.display(), String::from_utf8_lossy(&out.stderr));
}
