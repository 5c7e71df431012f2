//! Tests of the store: one contract for all engines, damage to every file, and processes killed while they write.

mod anatomy;
mod contract;
mod crash;
mod damage;
mod log_writer;
mod folder;
mod full;
mod log;
mod loop_disk;
mod oracle;
mod power;
mod refused;
mod succession;
mod writer;
mod wrong;
/// The histories that the tests of `record` use too.
#[path = "../../../record/tests/it/model.rs"]
#[allow(dead_code)]
mod model;
#[path = "../../../../tests/src/processes/not_run.rs"]
mod not_run;

use super::{Backend, Folder, OpenOutcome, Quarantine};
use model::{IDENTITY, Model, perform};
use not_run::not_run;
use record::{Loaded, RaftDisk, StoreError};
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const BACKENDS: [Backend; 2] = [Backend::Sled, Backend::File];

/// A history with every kind of operation: terms, votes, overwritten entries, own and received snapshots, compaction.
const HISTORY: &[u8] = &[5, 37, 1, 8, 5, 1, 2, 69, 5, 131, 5, 5, 1, 16, 37, 1, 2, 7, 72, 13];

fn create(path: &Path, backend: Backend) -> Box<dyn RaftDisk> {
    patiently(|| Folder::lock(path)?.create(backend, IDENTITY)).0
}

fn open(path: &Path, backend: Backend) -> OpenOutcome {
    patiently(|| Folder::lock(path)?.open(backend, Some(IDENTITY.cluster)))
}

/// Opens a folder and retries while it is locked. Tests share a process and some start children: between fork and exec
/// a child holds the locks of all tests.
fn patiently<T>(work: impl Fn() -> Result<T, StoreError>) -> T {
    try_patiently(work).unwrap_or_else(|error| panic!("{error:?}"))
}

/// The same for work that may fail for other reasons.
fn try_patiently<T>(work: impl Fn() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match work() {
            Err(StoreError::Locked { .. }) if Instant::now() < deadline => {}
            Err(StoreError::Io { operation: "open", source, .. })
                if source.to_string().contains("could not acquire lock") && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        std::thread::yield_now();
    }
}

fn ready(path: &Path, backend: Backend) -> (Box<dyn RaftDisk>, Loaded) {
    match open(path, backend) {
        OpenOutcome::Ready(disk, loaded) => (disk, *loaded),
        OpenOutcome::Fresh => panic!("{} lost its store", path.display()),
        OpenOutcome::Quarantined(Quarantine { reason, .. }) => panic!("{} is quarantined: {reason}", path.display()),
    }
}

/// Writes `choices`, each with entries of `size` bytes.
fn write(disk: &mut dyn RaftDisk, choices: &[u8], size: usize) -> Model {
    choices.iter().fold(Model::default(), |model, &choice| {
        let step = model.step(choice, size);
        perform(disk, &step);
        model.after(&step)
    })
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("a type").is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).expect("a file")),
        }
    }
}

/// Returns all files below `path`, sorted.
fn files(path: &Path) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).expect("a folder") {
        let entry = entry.expect("an entry");
        match entry.file_type().expect("a type").is_dir() {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found.sort();
    found
}

/// Number of cycles; the scripts in `tests/` set their own.
fn cycles() -> u64 {
    std::env::var("QUORATE_STORE_CYCLES").ok().map_or(10, |text| text.parse().expect("a number of cycles"))
}

/// Creates a folder in memory if possible, for tests that do not depend on syncs.
fn scratch() -> Scratch {
    let memory = Path::new("/dev/shm");
    Scratch(if memory.is_dir() { TempDir::new_in(memory) } else { TempDir::new() }.expect("a folder"))
}

/// A temporary folder that goes away also if it holds a retired store, which is read-only.
struct Scratch(TempDir);

impl Scratch {
    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        make_writable(self.path());
    }
}

fn make_writable(folder: &Path) {
    let _ = rustix::fs::chmod(folder, rustix::fs::Mode::RWXU);
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).for_each(|it| make_writable(&it.path()));
}
