//! Notes what the start of a workload or the mount of its disk is waiting for, and what it has repaired. Notes are files,
//! because the steps are taken by several programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{ContainerId, NodeReport, StartFinding};
use serde::{Deserialize, Serialize};

use super::starters::key_of;

/// The step in which a file server is asked.
pub const SERVER: &str =
    "its file server; if a lost node holds a delegation of one of its files, NFS lets it wait for up to 90 s";
/// Duration from which a step is reported. Shorter ones would only add entries to the log.
const LONG: Duration = Duration::from_secs(4);
/// Time for which a repair is reported.
const REPAIR_KEPT: Duration = Duration::from_secs(120);
const WAITS: &str = "waits";
const REPAIRED: &str = "repaired";

/// The notes about one file system of one workload. Writing them never fails a start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The file system in words, such as "its file system".
    pub subject: String,
    /// The path of the notes, without an extension.
    notes: PathBuf,
}

fn folder(run_dir: &Path) -> PathBuf {
    run_dir.join("progress")
}

impl Progress {
    /// For the workload whose cgroup is `leaf`.
    pub fn of_area(run_dir: &Path, leaf: &str) -> Progress {
        Progress { subject: "its file system".to_owned(), notes: folder(run_dir).join(leaf) }
    }

    pub fn of_disk(run_dir: &Path, leaf: &str, disk: &cluster::agent::WantedDisk) -> Progress {
        let subject = format!("the file system of disk {}", disk.part.disk);
        Progress { subject, notes: folder(run_dir).join(format!("{leaf}+{}", disk.id.0)) }
    }

    pub fn waits_for(&self, step: &str) {
        self.write(WAITS, step);
    }

    pub fn repaired(&self) {
        self.write(REPAIRED, &self.subject);
    }

    pub fn end(&self) {
        let _ = fs::remove_file(self.notes.with_extension(WAITS));
    }

    fn write(&self, kind: &str, text: &str) {
        let _ = self.notes.parent().map(fs::create_dir_all);
        let _ = fs::write(self.notes.with_extension(kind), text);
    }
}

/// Removes the waits that an earlier agent has left.
pub fn sweep(run_dir: &Path) {
    let notes = fs::read_dir(folder(run_dir)).into_iter().flatten().flatten().map(|note| note.path());
    notes
        .filter(|note| note.extension().is_some_and(|kind| kind == WAITS))
        .for_each(|note| drop(fs::remove_file(note)));
}

/// Returns the long waits and recent repairs, each of the newest epoch that has any. Removes old notes of repairs.
pub fn findings(run_dir: &Path) -> BTreeMap<ContainerId, StartFinding> {
    let mut notes: Vec<_> = fs::read_dir(folder(run_dir)).into_iter().flatten().flatten().filter_map(read).collect();
    notes.sort();
    let mut findings: BTreeMap<ContainerId, StartFinding> = BTreeMap::new();
    for ((container, epoch), is_repair, text) in notes {
        let finding = findings.entry(container).or_default();
        if finding.epoch != epoch {
            *finding = StartFinding { epoch, ..StartFinding::default() };
        }
        match (is_repair, &*finding.repaired) {
            (false, _) => finding.waits_for = text.into(),
            (true, "") => finding.repaired = text.into(),
            (true, earlier) => finding.repaired = format!("{earlier} and {text}").into(),
        }
    }
    let mut findings: Vec<_> = findings.into_iter().collect();
    findings.sort_by_key(|(_, finding)| finding.repaired.is_empty());
    findings.into_iter().take(NodeReport::STARTS_MAX).collect()
}

/// Reads a note that is to be reported: its workload, whether it tells of a repair, and its text.
fn read(note: fs::DirEntry) -> Option<((ContainerId, cluster::Epoch), bool, String)> {
    let (path, age) = (note.path(), note.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default());
    let is_repair = path.extension()? == REPAIRED;
    if is_repair && age > REPAIR_KEPT {
        let _ = fs::remove_file(&path);
    }
    let key = key_of(path.file_stem()?.to_str()?.split('+').next()?)?;
    (is_repair || age > LONG).then_some((key, is_repair, fs::read_to_string(&path).ok()?))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use cluster::Epoch;

    use super::*;

    #[test]
    fn long_waits_and_recent_repairs_are_reported() {
        let run_dir = tempfile::tempdir().expect("temporary folder");
        let progress = Progress::of_area(run_dir.path(), "c7-3");
        let age = |kind, seconds| {
            let note = fs::File::open(progress.notes.with_extension(kind)).expect("a note");
            note.set_modified(SystemTime::now() - Duration::from_secs(seconds)).expect("aged");
        };
        let finding =
            || findings(run_dir.path()).remove(&ContainerId(7)).map(|it| (it.epoch, it.waits_for, it.repaired));
        progress.waits_for("the server");
        assert_eq!(finding(), None, "it has only just begun");
        age(WAITS, 5);
        progress.repaired();
        assert_eq!(finding(), Some((Epoch(3), "the server".into(), "its file system".into())));
        progress.end();
        age(REPAIRED, 500);
        assert_eq!(finding(), None);
        assert_eq!(fs::read_dir(folder(run_dir.path())).expect("listed").count(), 0);
    }
}
