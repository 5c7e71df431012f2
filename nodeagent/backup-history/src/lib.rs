//! Reads the list of a repository as the histories of containers, shared disks and clusters. Each is known by its id,
//! because names change and are used again. A disk's history lies partly in the backups of the containers that held it.
//!
//! `tags` writes and reads what a snapshot says of itself. `retention` finds the backups that go, `choice` the one that
//! a name stands for, and `cluster_plan` those that bring a lost cluster back. None of them does I/O.

pub mod choice;
pub mod cluster_plan;
pub mod retention;
pub mod tags;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use cluster::command::Correction;
use cluster::query::backups::records;
use cluster::{BackupTarget, DiskId, State, Subject, WallTime};

use proto::convert::view::backups::{id_of, kind_of, name_of};
use proto::v1::{Backup, BackupKind};

/// A container, a disk or the manifest of one cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub cluster: String,
    pub kind: BackupKind,
    /// `c12`, `d7` or `cluster`. Where the list does not tell the id, `=` and the name.
    pub id: String,
}

impl Series {
    /// Returns the series that a backup was made for.
    pub fn of(backup: &Backup) -> Series {
        let id = if backup.subject_id.is_empty() { format!("={}", backup.name) } else { backup.subject_id.clone() };
        Series { cluster: backup.cluster_id.clone(), kind: backup.kind(), id }
    }

    pub fn of_subject(state: &State, subject: Subject) -> Series {
        Series { cluster: state.cluster().to_string(), kind: kind_of(subject), id: id_of(subject) }
    }

    /// Returns `CLUSTER/ID`.
    pub fn origin(&self) -> String {
        format!("{}/{}", self.cluster, self.id)
    }

    /// Reads the `CLUSTER/ID` of a container.
    pub fn of_origin(origin: &str) -> Option<Series> {
        origin.split_once('/').map(|(cluster, id)| Series {
            cluster: cluster.into(),
            kind: BackupKind::Container,
            id: id.into(),
        })
    }

    fn of_disk(backup: &Backup, id: String) -> Series {
        Series { cluster: backup.cluster_id.clone(), kind: BackupKind::Disk, id }
    }

    /// Returns this series as it is called where only `name` is known.
    fn by_name(&self, name: &str) -> Series {
        Series { id: format!("={name}"), ..self.clone() }
    }
}

/// The backups of each series, newest first.
pub struct Histories<'b>(BTreeMap<Series, Vec<&'b Backup>>);

impl<'b> Histories<'b> {
    /// `listed` has the newest first. A backup of 0.4.0 names the disks in it without their ids. Such a disk counts as
    /// the one that is saved next under its name, or else as the one before.
    pub fn of(listed: &'b [Backup]) -> Histories<'b> {
        let mut histories: BTreeMap<Series, Vec<&Backup>> = BTreeMap::new();
        let mut known: BTreeMap<(&str, &str), String> = BTreeMap::new();
        for backup in listed.iter().rev() {
            for (name, id) in backup.disks.iter().filter_map(|name| Some((name, disk_id(backup, name)?))) {
                known.insert((&backup.cluster_id, name), id);
            }
        }
        for backup in listed {
            let mut all = BTreeSet::from([Series::of(backup)]);
            for name in &backup.disks {
                let key = (backup.cluster_id.as_str(), name.as_str());
                known.extend(disk_id(backup, name).map(|id| (key, id)));
                all.insert(Series::of_disk(backup, known.get(&key).cloned().unwrap_or_else(|| format!("={name}"))));
            }
            all.into_iter().for_each(|series| histories.entry(series).or_default().push(backup));
        }
        Histories(histories)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Series, &[&'b Backup])> {
        self.0.iter().map(|(series, backups)| (series, &backups[..]))
    }

    /// Returns the newest backup of `series`, which is called `name`.
    pub fn newest(&self, series: &Series, name: &str) -> Option<&'b Backup> {
        self.0.get(series).or_else(|| self.0.get(&series.by_name(name))).map(|backups| backups[0])
    }

    /// Returns the ids of the newest backup of each series.
    pub fn newest_ids(&self) -> BTreeSet<&'b str> {
        self.0.values().map(|backups| backups[0].id.as_str()).collect()
    }

    /// Returns the ids of all backups that a choice can depend on: the newest of each series, and under each of its
    /// names.
    pub fn head_ids(&self) -> BTreeSet<&'b str> {
        let mut ids = self.newest_ids();
        for (_, backups) in self.iter().filter(|(series, _)| series.kind == BackupKind::Container) {
            let mut names = BTreeSet::new();
            ids.extend(backups.iter().filter(|it| names.insert(&it.name)).map(|it| it.id.as_str()));
        }
        ids
    }

    /// Returns, by the id of each backup that is not of one moment, the id of the newest older one that is.
    pub fn consistent_ids(&self) -> BTreeMap<&'b str, &'b str> {
        let mut ids = BTreeMap::new();
        for (series, backups) in self.iter() {
            let mut last = None;
            for backup in backups.iter().rev() {
                match last {
                    _ if is_consistent(backup) => last = Some(backup.id.as_str()),
                    Some(last) if backup.kind() == series.kind => drop(ids.insert(backup.id.as_str(), last)),
                    _ => {}
                }
            }
        }
        ids
    }
}

/// Returns the id of the disk `name` in `backup`, if the list tells it.
fn disk_id(backup: &Backup, name: &str) -> Option<String> {
    let own = (backup.kind() == BackupKind::Disk && !backup.subject_id.is_empty()).then(|| backup.subject_id.clone());
    own.or_else(|| backup.disk_ids.get(name).map(|id| DiskId(*id).to_string()))
}

fn is_consistent(backup: &Backup) -> bool {
    !backup.smeared && !backup.repaired
}

/// Returns the records of `target` whose backup is not in `listed`, which has the recorded ones that exist
/// and the newest of each series.
pub fn corrections(state: &State, target: &BackupTarget, listed: &[Backup]) -> Vec<Correction> {
    let (histories, ids): (_, BTreeSet<&str>) = (Histories::of(listed), listed.iter().map(|it| &*it.id).collect());
    let record = |backup: &Backup| cluster::Backup {
        id: backup.id.as_str().into(),
        at: state.time_of(WallTime(backup.taken_unix_ms.unsigned_abs())),
        bytes: backup.bytes,
        added_bytes: backup.added_bytes,
        is_smeared: backup.smeared,
        left_out: backup.left_out.as_str().into(),
        ..cluster::Backup::default()
    };
    let gone = records(state, target).filter(|(_, it)| it.good.as_ref().is_some_and(|good| !ids.contains(&*good.id)));
    let corrected = gone.map(|(subject, _)| {
        let newest = histories.newest(&Series::of_subject(state, subject), &name_of(state, subject));
        Correction { subject, good: newest.filter(|it| !it.repaired).map(record) }
    });
    corrected.collect()
}

/// Names the snapshots that cannot be read, if there are any.
pub fn unreadable_note(ids: &[String]) -> Option<String> {
    let (first, others) = ids.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(format!("snapshot {}{more} cannot be read", short(first)))
}

/// Returns the id as restic prints it.
pub fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}
