//! Gives each system as many processors as it has cores, rounded up, so that `nproc` and thread pools count those.
//! In: a note in the bundle of each system. Out: `cpuset.cpus` of their cgroups. All are placed anew when one of
//! them starts, stops or changes its size.

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

const NOTE: &str = "cores";

#[derive(Serialize, Deserialize)]
struct Note {
    /// Folder of its cgroup in the hierarchy that has `cpuset`.
    group: PathBuf,
    cpu_millis: u64,
}

/// Whether the container of `bundle` has processors of its own.
pub fn are_placed(bundle: &Path) -> bool {
    bundle.join(NOTE).exists()
}

/// Notes the cores of the system in `bundle`, and places all systems.
pub fn ask(bundle: &Path, group: PathBuf, cpu_millis: u64) {
    let note = serde_json::to_vec(&Note { group, cpu_millis }).unwrap_or_default();
    place_after(bundle, || fs::write(bundle.join(NOTE), note));
}

/// Places all other systems, if the container of `bundle` had processors.
pub fn give_back(bundle: &Path) {
    if are_placed(bundle) {
        place_after(bundle, || fs::remove_file(bundle.join(NOTE)));
    }
}

/// A system runs even if this fails: its quota limits it all the same.
fn place_after(bundle: &Path, change: impl FnOnce() -> std::io::Result<()>) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Err(error) = change() {
        tracing::warn!(%error, bundle = %bundle.display(), "the CPUs of this system could not be recorded");
    }
    let bundles = bundle.parent().and_then(|bundles| fs::read_dir(bundles).ok()).into_iter().flatten().flatten();
    let notes = bundles.filter_map(|bundle| serde_json::from_slice(&fs::read(bundle.path().join(NOTE)).ok()?).ok());
    let mut notes: Vec<Note> = notes.filter(|note: &Note| note.group.join("cpuset.cpus").exists()).collect();
    notes.sort_by_key(|note| (Reverse(note.cpu_millis), note.group.clone()));
    let Some(processors) = notes.first().and_then(|note| available(note.group.parent()?)) else { return };
    let wanted: Vec<u64> = notes.iter().map(|note| note.cpu_millis).collect();
    for (note, chosen) in notes.iter().zip(spread(&processors, &wanted)) {
        let list = chosen.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        if let Err(error) = fs::write(note.group.join("cpuset.cpus"), list) {
            tracing::warn!(%error, group = %note.group.display(), "the CPUs of this system could not be set");
        }
    }
}

fn available(group: &Path) -> Option<Vec<u32>> {
    let files = ["cpuset.cpus.effective", "cpuset.effective_cpus"];
    numbers(&files.into_iter().find_map(|file| fs::read_to_string(group.join(file)).ok())?)
}

/// Reads a list such as `0-3,8`.
fn numbers(list: &str) -> Option<Vec<u32>> {
    let mut all = Vec::new();
    for range in list.trim().split(',') {
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        all.extend(low.parse::<u32>().ok()?..=high.parse().ok()?);
    }
    Some(all)
}

/// Returns the processors for each of `wanted`, in thousandths of cores: those that were promised least before it.
fn spread(processors: &[u32], wanted: &[u64]) -> Vec<Vec<u32>> {
    let mut promised: Vec<(u64, u32)> = processors.iter().map(|processor| (0, *processor)).collect();
    let choose = |millis: &u64| {
        let count = (millis.div_ceil(1_000) as usize).max(1).min(promised.len());
        promised.sort_unstable();
        promised[..count].iter_mut().for_each(|(load, _)| *load += millis / count as u64);
        promised[..count].iter().map(|(_, processor)| *processor).collect()
    };
    wanted.iter().map(choose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systems_get_the_least_promised_processors() {
        let processors = numbers("0-2,8\n").expect("a list");
        let placed = spread(&processors, &[9_000, 1_500, 1_000, 500, 100]);
        assert_eq!(placed, [vec![0, 1, 2, 8], vec![0, 1], vec![2], vec![8], vec![8]]);
        assert_eq!(numbers("\n"), None);
    }
}
