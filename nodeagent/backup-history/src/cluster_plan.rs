//! Matches a cluster's manifest with the backups of that cluster. Each container comes back once, with its newest
//! backup and under the last name that is known of it. Those that were saved after the manifest come back too.

use std::collections::{BTreeMap, BTreeSet};

use super::{Histories, Series};
use proto::v1::{Backup, BackupKind, SavedDefinition};

/// Maximum length of a name.
const NAME_MAX: usize = 63;

/// A container or disk that comes back.
#[derive(Debug)]
pub struct Planned<'b> {
    /// Its id in the old cluster.
    pub id: String,
    /// That of its backup. It is the one that the container was restored from, if it has not been saved since.
    pub series: Series,
    pub name: String,
    /// `None` if it was never saved.
    pub backup: Option<&'b Backup>,
    /// Its name in the manifest, unless its backup has a newer definition.
    pub in_manifest: Option<String>,
    /// The name that it had, if a later container has taken that. It was renamed or deleted, and no backup tells which.
    pub lost_name: Option<String>,
}

pub struct ClusterPlan<'b> {
    /// Ordered by name.
    pub containers: Vec<Planned<'b>>,
    pub disks: Vec<Planned<'b>>,
    /// The newest backups of the containers that were deleted before the manifest.
    pub deleted: Vec<&'b Backup>,
}

/// `saved` is the content of `manifest`. `listed` has at least the newest backup of each series, the newest first.
pub fn plan<'b>(saved: &SavedDefinition, manifest: &Backup, listed: &'b [Backup]) -> ClusterPlan<'b> {
    let (histories, objects) = (Histories::of(listed), saved.manifest.clone().unwrap_or_default());
    let is_later = |backup: &Backup| backup.taken_unix_ms > manifest.taken_unix_ms;
    let series = |kind, id| Series { cluster: saved.cluster_id.clone(), kind, id };
    let from_backup = |series: &Series, name: &str, backup| Planned {
        id: series.id.clone(),
        series: series.clone(),
        name: name.to_owned(),
        backup: Some(backup),
        in_manifest: None,
        lost_name: None,
    };
    let from_manifest = |series: Series, name: &str| {
        let backup = histories.newest(&series, name);
        let (id, name) = (series.id.clone(), name.to_owned());
        Planned { id, series, backup, in_manifest: Some(name.clone()), name, lost_name: None }
    };

    let mut containers = Vec::new();
    for name in objects.containers.iter().map(|it| &it.name) {
        let id = saved.container_ids.get(name).cloned().unwrap_or_default();
        let planned = from_manifest(series(BackupKind::Container, id), name);
        containers.push(match (planned.backup, origin(saved, &planned.id).and_then(Series::of_origin)) {
            (Some(backup), _) if is_later(backup) => from_backup(&planned.series, &backup.name, backup),
            (None, Some(series)) => Planned { backup: histories.newest(&series, name), series, ..planned },
            _ => planned,
        });
    }
    let taken: BTreeSet<&str> = containers.iter().filter_map(|it| Some(it.backup?.id.as_str())).collect();
    let of_kind = |kind| histories.iter().filter(move |(it, _)| it.kind == kind && it.cluster == saved.cluster_id);
    let others = of_kind(BackupKind::Container).filter(|(_, all)| !taken.contains(all[0].id.as_str()));
    let (later, deleted): (Vec<_>, Vec<_>) = others.map(|(it, all)| (it, all[0])).partition(|(_, it)| is_later(it));
    containers.extend(later.into_iter().map(|(series, backup)| from_backup(series, &backup.name, backup)));
    settle_names(&mut containers);

    // Disks are never renamed, so the last one that was saved under a name has taken the place of the others.
    let mut disks = BTreeMap::new();
    for name in objects.disks.iter().map(|it| &it.name) {
        let id = cluster::DiskId(saved.disk_ids.get(name).copied().unwrap_or(0));
        let planned = from_manifest(series(BackupKind::Disk, id.to_string()), name);
        disks.insert(name.clone(), Planned { backup: newest_of_disk(saved, name, listed), ..planned });
    }
    for backup in listed.iter().rev().filter(|it| it.cluster_id == saved.cluster_id && is_later(it)) {
        for name in &backup.disks {
            let id = super::disk_id(backup, name).unwrap_or_default();
            disks.insert(name.clone(), from_backup(&series(BackupKind::Disk, id), name, backup));
        }
    }
    // A container that was restored after its deletion comes back as the new one.
    let origins: BTreeSet<&String> = saved.cluster.iter().flat_map(|it| it.origins.values()).collect();
    let deleted =
        deleted.into_iter().filter(|(series, _)| !origins.contains(&series.origin())).map(|it| it.1).collect();
    ClusterPlan { containers, disks: disks.into_values().collect(), deleted }
}

/// Returns the newest backup of the disk that `saved` calls `name`. One of 0.4.0 may hold a namesake instead, which
/// only its definition tells.
pub fn newest_of_disk<'b>(saved: &SavedDefinition, name: &String, listed: &'b [Backup]) -> Option<&'b Backup> {
    let id = saved.disk_ids.get(name).map(|id| cluster::DiskId(*id).to_string());
    let has_name = |it: &&Backup| it.cluster_id == saved.cluster_id && it.disks.contains(name);
    let own = listed.iter().filter(has_name).find(|it| super::disk_id(it, name).is_none_or(|own| Some(own) == id));
    own.or_else(|| listed.iter().find(|it| has_filled(saved, name, it)))
}

/// Whether the disk that `saved` calls `name` was restored from `backup`.
pub fn has_filled(saved: &SavedDefinition, name: &String, backup: &Backup) -> bool {
    let filled = saved.disk_ids.get(name).and_then(|id| origin(saved, &cluster::DiskId(*id).to_string()));
    filled.is_some_and(|id| backup.id.starts_with(id))
}

fn origin<'s>(saved: &'s SavedDefinition, id: &str) -> Option<&'s str> {
    saved.cluster.as_ref()?.origins.get(id).map(String::as_str)
}

/// Leaves each name to the container that was last seen with it. The others get their id appended.
fn settle_names(containers: &mut [Planned<'_>]) {
    let seen = |it: &Planned<'_>| it.backup.filter(|_| it.in_manifest.is_none()).map(|backup| backup.taken_unix_ms);
    containers.sort_by_key(|it| std::cmp::Reverse(seen(it)));
    let (wanted, mut given): (BTreeSet<String>, _) =
        (containers.iter().map(|it| it.name.clone()).collect(), BTreeSet::new());
    for container in containers.iter_mut().filter(|it| !given.insert(it.name.clone())) {
        let mut suffix = format!("-{}", container.id);
        let with = |suffix: &str| format!("{:.*}{suffix}", NAME_MAX.saturating_sub(suffix.len()), container.name);
        while wanted.contains(&with(&suffix)) {
            suffix.push('x');
        }
        let name = with(&suffix);
        container.lost_name = Some(std::mem::replace(&mut container.name, name));
    }
    containers.sort_by(|one, other| one.name.cmp(&other.name));
}

/// Returns a container's `after` with the names that the members have now. `name_of` takes the id that one has in
/// `saved`.
pub fn renamed<'n>(saved: &SavedDefinition, after: &str, name_of: impl Fn(&str) -> Option<&'n String>) -> String {
    let is_letter = |it: char| it.is_ascii_alphanumeric() || it == '-';
    let word = |piece: &str| {
        let (name, rest) = piece.split_at(piece.find(|it| !is_letter(it)).unwrap_or(piece.len()));
        format!("{}{rest}", saved.container_ids.get(name).and_then(|id| name_of(id)).map_or(name, String::as_str))
    };
    after.split_inclusive(|it| !is_letter(it)).map(word).collect()
}
