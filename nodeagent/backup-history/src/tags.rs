//! Writes and reads the tags of restic snapshots. Every backup has [`BACKUP`], the word of its kind, and [`CLUSTER`]
//! with the cluster's id. Tags seldom differ from one backup to the next, so that `restic forget --group-by paths,tags`
//! is safe.

use cluster::{ClusterId, Disk, Subject};

use proto::convert::view::backups::{kind_of, kind_tag};
use proto::{v1, wire};

pub const BACKUP: &str = "quorate";
/// A first pass over the files of a running container, which is no backup.
pub const DRAFT: &str = "quorate-draft";
pub const SMEARED: &str = "not-one-moment";
pub const CLUSTER: &str = "cluster=";
const CLUSTER_NAME: &str = "cluster-name=";
/// Before the name of each shared disk in it, and before its `NAME:ID`.
pub const DISK: &str = "disk=";
const DISK_ID: &str = "disk-id=";
/// Before the bytes that the draft of this backup has added.
pub const ADDED_BEFORE: &str = "added-before=";
/// Before the path of a file that a version up to 0.6.0 has left out.
const LEFT_OUT: &str = "left-out=";
/// Before the milliseconds by which the cluster's time was ahead of the backup's date. Absent for 0.
pub const CLOCK_AHEAD: &str = "clock-ahead-ms=";
/// `restic repair snapshots` adds this tag, but not with `--forget`. Nodes add it when they list a rewritten snapshot.
pub const REPAIRED: &str = "repaired";

/// Returns the tags of a backup, without those that the node adds.
pub fn of((cluster, cluster_name): (ClusterId, &str), subject: Subject, disks: &[&Disk]) -> Vec<String> {
    // restic splits tags at commas.
    let name = format!("{CLUSTER_NAME}{}", cluster_name.replace(',', " ").trim());
    let own = [kind_tag(kind_of(subject)).to_owned(), format!("{CLUSTER}{cluster}"), name];
    let disks = disks.iter().flat_map(|it| [format!("{DISK}{}", it.name), format!("{DISK_ID}{}:{}", it.name, it.id.0)]);
    own.into_iter().chain(disks).collect()
}

pub fn of_clock(ahead_ms: u64) -> Option<String> {
    (ahead_ms > 0).then(|| format!("{CLOCK_AHEAD}{ahead_ms}"))
}

/// Returns what the tags of a snapshot say.
pub fn read(backup: wire::ListedBackup) -> v1::Backup {
    let has = |tag: &str| backup.tags.iter().any(|it| it == tag);
    let values = |start: &'static str| backup.tags.iter().filter_map(move |tag| tag.strip_prefix(start));
    let disk_id = |value: &str| value.split_once(':').and_then(|(name, id)| Some((name.to_owned(), id.parse().ok()?)));
    let kinds = [v1::BackupKind::Container, v1::BackupKind::Disk, v1::BackupKind::Cluster];
    let left_out = values(LEFT_OUT).map(|path| format!("{path:?}")).collect::<Vec<_>>().join(", ");
    v1::Backup {
        kind: kinds.into_iter().find(|kind| has(kind_tag(*kind))).unwrap_or_default().into(),
        taken_unix_ms: i64::try_from(backup.at_unix_ms).unwrap_or(i64::MAX),
        bytes: backup.bytes,
        added_bytes: values(ADDED_BEFORE)
            .filter_map(|bytes| bytes.parse().ok())
            .fold(backup.added_bytes, u64::saturating_add),
        smeared: has(SMEARED),
        repaired: has(REPAIRED),
        cluster_id: values(CLUSTER).next().unwrap_or_default().to_owned(),
        cluster_name: values(CLUSTER_NAME).next().unwrap_or_default().to_owned(),
        disks: values(DISK).map(str::to_owned).collect(),
        disk_ids: values(DISK_ID).filter_map(disk_id).collect(),
        id: backup.id,
        name: backup.host,
        subject_id: backup.series,
        consistent_id: backup.consistent,
        current_name: String::new(),
        pinned: false,
        pin_note: String::new(),
        left_out: if left_out.is_empty() { left_out } else { format!("left out: {left_out}") },
    }
}
