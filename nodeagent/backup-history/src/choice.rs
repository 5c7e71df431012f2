//! Finds the backup that a name stands for. It is the newest of the container or disk that has the name now, else of
//! the only one that had it. Where several had it, nothing is chosen.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use cluster::level::BACKUP_RECORDS;
use cluster::query::backups::records;
use cluster::{BackupTarget, Desired, Name, State, Subject};
use tonic::Code;

use super::{Histories, Series, short, unreadable_note};
use proto::Problem;
use proto::convert::request;
use proto::convert::view::backups::{kind_tag, name_of};
use proto::v1::{Backup, BackupKind, SavedDefinition};

/// Maximum number of candidates in a message.
const NAMED_MAX: usize = 10;

/// The containers and disks of this cluster, as a repository knows them.
pub struct Living<'s> {
    state: &'s State,
    target: &'s BackupTarget,
    /// Their names, by `CLUSTER/ID`. A restored container is also here under the id that it had.
    names: BTreeMap<String, String>,
}

/// The relation of a disk of this cluster to a saved one of the same name.
pub enum PresentDisk<'s> {
    /// It is the same, or has no files of its own.
    Fits,
    /// It is the same if the backup with this id holds the saved one.
    FilledBy(&'s str),
    Namesake,
}

#[derive(Debug)]
pub struct Chosen<'b> {
    pub backup: &'b Backup,
    /// Other backups that the user may have meant.
    pub notes: Vec<String>,
    /// A note on the last backup that is known to be good, if that is another.
    pub last_good: Option<String>,
}

impl Chosen<'_> {
    /// Errs if there are `unreadable` snapshots, because one of them may be newer.
    pub fn ensure_newest(&self, unreadable: &[String]) -> Result<(), Problem> {
        let Some(note) = unreadable_note(unreadable) else { return Ok(()) };
        let id = short(&self.backup.id);
        Err(Problem::new(Code::FailedPrecondition, "ambiguous", format!("{note}, so a newer backup may be lost"))
            .hint(format!("--backup {id} takes the newest that can be read; see \"Repair a target\" in backups.md")))
    }
}

/// Errs if a restore must not take `backup` unless somebody has chosen it by its id.
pub fn ensure_sound(backup: &Backup) -> Result<(), Problem> {
    let flaw = match backup {
        Backup { smeared: true, .. } => "is not crash-consistent",
        Backup { repaired: true, .. } => "was repaired or rewritten by restic, so files may be missing",
        Backup { left_out, .. } if !left_out.is_empty() => &format!("has {left_out}"),
        _ => return Ok(()),
    };
    let (id, name) = (short(&backup.id), &backup.name);
    let mut hint = format!("--backup {id} takes it all the same");
    if !backup.consistent_id.is_empty() {
        hint += &format!(", and --backup {} the last consistent one", short(&backup.consistent_id));
    }
    Err(Problem::new(Code::FailedPrecondition, "flawed-backup", format!("the newest backup of {name} {flaw}"))
        .hint(hint))
}

impl<'s> Living<'s> {
    pub fn of(state: &'s State, target: &'s BackupTarget) -> Living<'s> {
        let containers = state.containers().filter(|it| it.desired != Desired::Deleted);
        let subjects =
            containers.map(|it| Subject::Container(it.id)).chain(state.disks().map(|it| Subject::Disk(it.id)));
        let mut names: BTreeMap<_, _> =
            subjects.map(|it| (Series::of_subject(state, it).origin(), name_of(state, it))).collect();
        for (subject, record) in records(state, target).filter(|(_, it)| !it.origin.is_empty()) {
            if let Some(name) = names.get(&Series::of_subject(state, subject).origin()).cloned() {
                names.entry(record.origin.to_string()).or_insert(name);
            }
        }
        Living { state, target, names }
    }

    /// Returns the backup with the name that its container or disk has now, and with its pin.
    pub fn named(&self, backup: Backup) -> Backup {
        let current_name = self.names.get(&Series::of(&backup).origin()).cloned().unwrap_or_default();
        let pin = self.target.pins.get(&backup.id);
        Backup { current_name, pinned: pin.is_some(), pin_note: pin.cloned().unwrap_or_default(), ..backup }
    }

    /// Returns the series of what is called `name` now: its own, then the one that it was restored from.
    pub fn series(&self, kind: BackupKind, name: &str) -> Vec<Series> {
        let Some(subject) = self.subject(kind, name) else { return Vec::new() };
        let own = Series::of_subject(self.state, subject);
        let origin = self.state.coverage(&self.target.name, subject).and_then(|it| Series::of_origin(&it.origin));
        [own].into_iter().chain(origin).collect()
    }

    /// Returns the last good backup of what is called `name` now, by the cluster's record.
    pub fn good(&self, kind: BackupKind, name: &str) -> Option<&'s cluster::Backup> {
        self.state.coverage(&self.target.name, self.subject(kind, name)?)?.good.as_ref()
    }

    /// Returns the newest backup of the container or disk `name`, or the manifest of the only other cluster. `listed`
    /// has the newest first.
    pub fn choose<'b>(&self, listed: &'b [Backup], kind: BackupKind, name: &str) -> Result<Chosen<'b>, Problem> {
        let (histories, cluster) = (Histories::of(listed), self.state.cluster().to_string());
        let had_name = |series: &Series, backup: &Backup| match kind {
            BackupKind::Cluster => series.cluster != cluster,
            BackupKind::Disk => backup.disks.iter().any(|it| it == name),
            _ => backup.name == name,
        };
        let fits =
            |(series, all): &(&Series, &[&Backup])| series.kind == kind && all.iter().any(|it| had_name(series, it));
        let mut others: Vec<_> = histories.iter().filter(fits).map(|(series, all)| (series, all[0])).collect();
        others.sort_by_key(|(_, newest)| std::cmp::Reverse(newest.taken_unix_ms));

        let present = self.series(kind, name);
        if let Some(backup) = present.iter().find_map(|series| histories.newest(series, name)) {
            others.retain(|(series, newest)| {
                series.cluster == cluster && newest.id != backup.id && !self.names.contains_key(&series.origin())
            });
            let note = |(series, newest): (&Series, &Backup)| {
                format!("another {name} was saved before: {}; --backup takes that", self.described(series, newest))
            };
            let good = self.good(kind, name).filter(|it| *it.id != backup.id).map(|it| {
                let (newest, good) = (short(&backup.id), short(&it.id));
                format!("the newest backup on the target is {newest}, but the last one known to be good is {good}")
            });
            return Ok(Chosen { backup, notes: others.into_iter().take(1).map(note).collect(), last_good: good });
        }
        if others.iter().any(|(series, _)| series.cluster == cluster) {
            others.retain(|(series, _)| series.cluster == cluster);
        }
        match others[..] {
            [] => Err(missing("there is no such backup".to_owned())),
            [(series, backup)] => {
                let is_namesake = !present.is_empty() && series.cluster == cluster;
                let note = || format!("{name} has no backup of its own, only {}", self.described(series, backup));
                Ok(Chosen { backup, notes: is_namesake.then(note).into_iter().collect(), last_good: None })
            }
            _ => Err(self.ambiguous(kind, name, &others)),
        }
    }

    /// Tells whether the disk that is called `name` now can stand for the one of that name in `saved`.
    pub fn present_disk(&self, saved: &SavedDefinition, name: &str) -> PresentDisk<'s> {
        let disk = Name::new(name).ok().and_then(|name| self.state.disk(&name));
        let Some(disk) = disk.filter(|it| it.storage().is_some() && !it.is_untouched()) else {
            return PresentDisk::Fits;
        };
        let is_own = saved.cluster_id == self.state.cluster().to_string();
        let record = self.state.coverage(&self.target.name, Subject::Disk(disk.id));
        match record.filter(|it| !it.origin.is_empty()) {
            _ if is_own && saved.disk_ids.get(name) == Some(&disk.id.0) => PresentDisk::Fits,
            Some(record) => PresentDisk::FilledBy(&record.origin),
            // Older levels record no origin.
            None if !self.state.has_level(BACKUP_RECORDS) && !is_own => PresentDisk::Fits,
            None => PresentDisk::Namesake,
        }
    }

    /// Errs unless `backup` is of that kind, and of a container or disk that has or had `name`. Both may be unset.
    pub fn ensure_fits(&self, backup: &Backup, kind: BackupKind, name: &str) -> Result<(), Problem> {
        let fits = match kind {
            BackupKind::Unspecified | BackupKind::Disk if name.is_empty() => true,
            BackupKind::Cluster => backup.kind() == kind,
            BackupKind::Disk => backup.disks.iter().any(|it| it == name),
            _ if backup.kind() != BackupKind::Container => false,
            _ => ["", &backup.name].contains(&name) || self.series(kind, name).contains(&Series::of(backup)),
        };
        let (id, tag) = (short(&backup.id), kind_tag(kind));
        let text = || format!("backup {id} is that of {}, and holds no {tag} {name}", backup.name).trim().to_owned();
        if fits { Ok(()) } else { Err(missing(text())) }
    }

    fn subject(&self, kind: BackupKind, name: &str) -> Option<Subject> {
        match kind {
            BackupKind::Cluster => None,
            BackupKind::Disk => Name::new(name).ok().and_then(|it| self.state.disk(&it)).map(|it| Subject::Disk(it.id)),
            _ => (request::container(self.state, "name", name).ok().filter(|it| it.desired != Desired::Deleted))
                .map(|it| Subject::Container(it.id)),
        }
    }

    fn ambiguous(&self, kind: BackupKind, name: &str, candidates: &[(&Series, &Backup)]) -> Problem {
        let mut text = match kind {
            BackupKind::Cluster => {
                format!("{} has the manifests of {} other clusters:", self.target.name, candidates.len())
            }
            BackupKind::Disk => format!("{} disks were saved under the name {name}:", candidates.len()),
            _ => format!("{} containers were saved under the name {name}:", candidates.len()),
        };
        let lines = candidates.iter().take(NAMED_MAX).map(|(series, newest)| self.described(series, newest));
        text += &format!(" {}", lines.collect::<Vec<_>>().join("; "));
        if candidates.len() > NAMED_MAX {
            text += "; and older ones";
        }
        Problem::new(Code::FailedPrecondition, "ambiguous", text)
            .hint("choose one with --backup ID; `quoratectl backup show ID` prints what it holds")
    }

    /// Returns `backup 1a2b3c4d of 2026-… (c3, deleted)`.
    fn described(&self, series: &Series, backup: &Backup) -> String {
        let cluster = format!("cluster {} {}", backup.cluster_name, short(&series.cluster)).replace("  ", " ");
        let whose = match self.names.get(&series.origin()) {
            _ if series.kind == BackupKind::Cluster => cluster,
            Some(name) => format!("{}, now called {name}", series.id),
            None if series.cluster == self.state.cluster().to_string() => format!("{}, deleted", series.id),
            None => format!("{} of {cluster}", series.id),
        };
        let taken = UNIX_EPOCH + Duration::from_millis(backup.taken_unix_ms.unsigned_abs());
        format!("backup {} of {} ({whose})", short(&backup.id), humantime::format_rfc3339_seconds(taken))
    }
}

fn missing(text: String) -> Problem {
    Problem::new(Code::NotFound, "no-such-backup", text)
        .hint("`quoratectl backup list` shows them, each under the name that it was saved with")
}
