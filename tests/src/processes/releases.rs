//! Unpacks the programs of the releases in `tests/releases/list.txt`, from the folder that `QUORATE_RELEASED` names.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Folder, Programs, not_run};

/// The reason for which `tests/left-out` lets a test be skipped.
pub const NOT_BUILT: &str = "no releases are built; tests/releases/make builds them";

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
    newest(usize::MAX, test, check);
}

/// Like [`each`] with only the last release, whose programs alone work together with today's.
pub fn last(test: &str, check: impl Fn(&Release)) {
    newest(1, test, check);
}

fn newest(count: usize, test: &str, check: impl Fn(&Release)) {
    let Some(all) = std::env::var_os("QUORATE_RELEASED") else {
        return not_run(test, NOT_BUILT);
    };
    for name in listed().rev().take(count) {
        let folder = Path::new(&all).join(&name);
        let is_whole = folder.join("data.tar.zst").is_file();
        assert!(is_whole, "the release {name} is missing; run `tests/releases/make {}`", all.display());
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

/// Returns the short commit of each release, oldest first.
fn listed() -> impl DoubleEndedIterator<Item = String> {
    let rows = include_str!("../../releases/list.txt").lines().filter(|line| line.starts_with(char::is_numeric));
    rows.map(|row| match row.split_whitespace().collect::<Vec<_>>()[..] {
        [_, commit, _level] => commit[..7].to_owned(),
        _ => panic!("a release needs a version, a commit and a feature level: {row}"),
    })
}

#[track_caller]
pub fn unpack(archive: &Path, into: &Path) {
    let out = Command::new("tar").arg("--zstd").arg("-xf").arg(archive).arg("-C").arg(into).output().expect("tar runs");
    assert!(out.status.success(), "{}: {}", archive.display(), String::from_utf8_lossy(&out.stderr));
}
