//! `backup`: makes, lists and verifies backups. `targets` manages where they go, `files` lists their files, and `runs` follows the work. `restore`,
//! `cluster` and `adoption` bring things back. `rebuild` creates the objects that these need, and `settings` restores
//! what a cluster has beside them.

mod adoption;
mod cluster;
mod files;
mod rebuild;
mod restore;
mod settings;
mod targets;

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use backup_history::{short, unreadable_note};
use clap::{Args, Subcommand};
use proto::v1;

use super::runs;
use crate::commands::spec::backups::words;
use crate::errors::CliError;
use crate::masks;
use crate::output::{dash, facts, is_brief, memory, table, time, utc, word};
use crate::session::{Session, Wait};
use crate::{args, manifest};

pub use self::adoption::{Adopt, adopt};

#[derive(Subcommand)]
pub enum Backup {
    /// Manages backup targets, the restic repositories that backups go to
    #[command(subcommand)]
    Target(targets::Target),
    /// Sets the backup schedule and retention. Omitted options keep their values
    Schedule(targets::Schedule),
    /// Changes how a container is backed up, effective immediately. Omitted options keep their values
    Set(Set),
    /// Creates backups now, and waits until they are done
    #[command(alias = "now", after_help = "Example: quoratectl backup create web db")]
    Create {
        /// Containers to save [default: all containers and disks, and the cluster's manifest]
        containers: Vec<String>,
        /// Shared disk to save; may be repeated
        #[arg(long = "disk", value_name = "NAME")]
        disks: Vec<String>,
        #[command(flatten)]
        on: On,
        #[command(flatten)]
        wait: Wait,
    },
    /// Tests backups; restores the newest of each container without networks, starts the copies, and waits for their
    /// health checks
    Verify {
        /// Containers whose backups are verified [default: all that should run and have one]
        containers: Vec<String>,
        #[command(flatten)]
        on: On,
        #[command(flatten)]
        wait: Wait,
    },
    /// Shows the last good backup and the last failure of every container and disk
    Status {
        /// Name of a container, or @ID [default: everything]
        container: Option<String>,
        /// Name of a backup target [default: all]
        #[arg(long, value_name = "NAME")]
        target: Option<String>,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Lists the backups in a target, newest first, those of deleted containers and other clusters included
    List {
        /// Name of a container or disk [default: everything]
        name: Option<String>,
        /// List only the newest backup of each
        #[arg(long)]
        latest: bool,
        #[command(flatten)]
        on: On,
    },
    /// Lists the files of a backup, as its container saw them. With only a name, lists the backups as `list` does
    Ls(files::Ls),
    /// Pins a backup, so that neither the schedule nor `backup forget` removes it
    Pin {
        /// Id of the backup, as `quoratectl backup list` prints it
        backup: String,
        /// Why it is kept; `backup list` shows this. Without it, a pinned backup keeps its note
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
        #[command(flatten)]
        on: On,
    },
    /// Releases a pinned backup
    Unpin {
        /// Id of the backup
        backup: String,
        #[command(flatten)]
        on: On,
    },
    /// Shows a backup and the definitions that it holds
    Show {
        /// Id of the backup, as `quoratectl backup list` prints it
        backup: String,
        #[command(flatten)]
        on: On,
    },
    /// Restores a container, or one of its files or directories, and waits until that is done
    Restore(restore::Restore),
    /// Restores a shared disk. One that has files gets the backup as a snapshot
    RestoreDisk(restore::RestoreDisk),
    /// Restores everything that another cluster has saved into this one, and starts the containers that ran
    RestoreCluster(cluster::RestoreCluster),
    /// Removes backups permanently, and frees their space
    Forget {
        /// Ids of the backups [default: none; only stale locks and what the schedule does not keep are removed]
        backups: Vec<String>,
        #[command(flatten)]
        on: On,
        #[command(flatten)]
        wait: Wait,
    },
    /// Lists the backups, snapshots, storage moves and other runs that wait or are under way, with their progress
    #[command(hide = true)]
    Runs {
        /// Also list the last 500 that have ended
        #[arg(long)]
        all: bool,
    },
    /// Cancels a run
    #[command(hide = true)]
    Cancel {
        /// Its number, as `quoratectl backup runs` prints it
        run: u64,
    },
}

#[derive(Args)]
pub struct On {
    /// Name of the backup target [default: the only one]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    target: String,
}

/// Chooses one backup of a container or disk.
#[derive(Args, Default)]
pub struct Which {
    /// Id of the backup; for a disk also that of a container that held it [default: the newest]
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    backup: String,
    /// Take the newest backup up to this day or time, as '2026-11-22 03:00' (UTC, or with +01:00) or 2h for ago
    #[arg(long, value_name = "TIME", value_parser = args::moment, conflicts_with = "backup")]
    at: Option<i64>,
}

#[derive(Args)]
#[command(after_help = "Example: quoratectl backup set db --before /usr/local/sbin/dump-db")]
pub struct Set {
    /// Name of the container, or @ID
    container: String,
    /// Program to run inside before a backup or snapshot; split at spaces, no shell; '' for none
    #[arg(long, value_name = "COMMAND")]
    before: Option<String>,
    /// Program to run inside afterwards, also after a failure; '' for none
    #[arg(long, value_name = "COMMAND")]
    after: Option<String>,
    /// Path that backups leave out, in which * stands for any part of a name; may be repeated. Replaces the earlier
    /// paths; '' for none
    #[arg(long, value_name = "PATH")]
    exclude: Vec<String>,
    /// Longest pause for its backups and snapshots; 0 for that of the target
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    pause_max: Option<u64>,
    /// Leave it out of schedules and alarms
    #[arg(long, overrides_with = "on")]
    off: bool,
    /// Include it again
    #[arg(long, overrides_with = "off")]
    on: bool,
}

pub async fn run(session: &Session, command: Backup) -> Result<()> {
    let request_id = String::new();
    match command {
        Backup::Target(command) => targets::run(session, command).await,
        Backup::Schedule(asked) => targets::schedule(session, asked).await,
        Backup::Set(asked) => set(session, asked).await,
        Backup::Create { containers, disks, on: On { target }, wait } => {
            runs::order(session, v1::StartBackupRequest { request_id, target, containers, disks }, "back up", wait)
                .await
        }
        Backup::Verify { containers, on: On { target }, wait } => {
            runs::order(session, v1::VerifyBackupRequest { request_id, target, containers }, "verify backups", wait)
                .await
        }
        Backup::Forget { backups, on: On { target }, wait } => {
            runs::order(session, v1::ForgetBackupsRequest { request_id, target, backups }, "remove backups", wait).await
        }
        Backup::Status { container, target, stale } => {
            let (container, target) = (container.unwrap_or_default(), target.unwrap_or_default());
            let request = v1::BackupStatusRequest { container, target, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("read the backup status")?;
            session.print("BackupStatusReply", &reply, || status(&reply.coverage));
            Ok(())
        }
        Backup::List { name, latest, on: On { target } } => {
            let name = name.unwrap_or_default();
            let reply =
                list(session, v1::ListBackupsRequest { target, name: name.clone(), latest, ..Default::default() });
            print_list(session, &name, &reply.await?).await
        }
        Backup::Ls(asked) => files::list(session, asked).await,
        Backup::Pin { backup, note, on: On { target } } => {
            let request_id = session.client.request_id();
            let found = find(session, &target, v1::BackupKind::Unspecified, "", &backup).await?;
            if found.foreign {
                eprintln!("note: another cluster has made this backup, and the pin does not bind that cluster");
            }
            let backup = found.backup.unwrap_or_default();
            let done = format!("{} is pinned", called(&backup));
            let note = note.unwrap_or(backup.pin_note);
            session
                .change(v1::PinBackupRequest { request_id, target, backup: backup.id, note }, "pin a backup", &done)
                .await
        }
        Backup::Unpin { backup, on: On { target } } => {
            let done = format!("backup {} is no longer pinned", short(&backup));
            session.change(v1::UnpinBackupRequest { request_id, target, backup }, "unpin a backup", &done).await
        }
        Backup::Show { backup, on: On { target } } => {
            let reply = find(session, &target, v1::BackupKind::Unspecified, "", &backup).await?;
            session.print("GetBackupReply", &reply, || shown(&reply));
            Ok(())
        }
        Backup::Restore(asked) => restore::container(session, asked).await,
        Backup::RestoreDisk(asked) => restore::disk(session, asked).await,
        Backup::RestoreCluster(asked) => cluster::restore(session, asked).await,
        Backup::Runs { all } => {
            let request = v1::ListRunsRequest { open: !all, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the runs")?;
            session.print("ListRunsReply", &reply, || runs::listed(&reply.runs));
            Ok(())
        }
        Backup::Cancel { run } => {
            let request = v1::CancelRunRequest { request_id, run };
            session.change(request, &format!("cancel run {run}"), &format!("run {run} is cancelled")).await
        }
    }
}

async fn set(session: &Session, Set { container, before, after, mut exclude, pause_max, off, on }: Set) -> Result<()> {
    let request = v1::GetContainerRequest { container: container.clone(), ..Default::default() };
    let found = session.client.ask(request).await.with_context(|| format!("read {container}"))?;
    let v1::ContainerSpec { name, .. } = found.container.and_then(|it| it.spec).unwrap_or_default();
    let update_mask = masks::given([
        ("backup.off", off || on),
        ("backup.before", before.is_some()),
        ("backup.after", after.is_some()),
        ("backup.exclude", !exclude.is_empty()),
        ("backup.pause_max_ms", pause_max.is_some()),
    ])?;
    let (before, after) = (before.map(words).unwrap_or_default(), after.map(words).unwrap_or_default());
    exclude.retain(|path| !path.is_empty());
    let backup = Some(v1::BackupSpec { off, before, after, exclude, pause_max_ms: pause_max });
    let spec = Some(v1::ContainerSpec { name, backup, ..Default::default() });
    let request = v1::ApplyContainerRequest { spec, update_mask, ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("change the backups of {container}"))?;
    let change = v1::Change { revision: reply.revision, ..Default::default() };
    session.print_change(&change, &format!("{container} has its new backup settings"));
    Ok(())
}

/// Returns the backup with the id `backup`, or else the newest one of `name`.
async fn find(
    session: &Session,
    target: &str,
    kind: v1::BackupKind,
    name: &str,
    backup: &str,
) -> Result<v1::GetBackupReply> {
    choose(session, target, kind, name, &Which { backup: backup.to_owned(), at: None }, Purpose::Look).await
}

/// A backup with a flaw may be looked at, but is restored only by its id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Look,
    Restore,
}

async fn choose(
    session: &Session,
    target: &str,
    kind: v1::BackupKind,
    name: &str,
    which: &Which,
    purpose: Purpose,
) -> Result<v1::GetBackupReply> {
    let (target, name, backup) = (target.to_owned(), name.to_owned(), which.backup.clone());
    let doing = match (name.as_str(), backup.as_str()) {
        ("", "") => "find the manifest of another cluster".to_owned(),
        (name, "") => format!("find a backup of {name}"),
        (_, id) => format!("find backup {id}"),
    };
    let at_unix_ms = which.at.unwrap_or(0);
    let request = v1::GetBackupRequest {
        target,
        kind: kind.into(),
        name,
        backup,
        with_secrets: false,
        at_unix_ms,
        even_if_flawed: purpose == Purpose::Look,
    };
    let found = session.client.ask_slowly(request).await.context(doing)?;
    found.notes.iter().for_each(|note| eprintln!("note: {note}"));
    Ok(found)
}

/// Prints a list of backups. An unknown name is no error, because scripts ask whether a deleted container has any.
async fn print_list(session: &Session, name: &str, reply: &v1::ListBackupsReply) -> Result<()> {
    if reply.backups.is_empty() && !name.is_empty() && !exists(session, name).await {
        eprintln!("note: there is no container or disk {name}, and none was saved under that name");
    }
    let more = if reply.more { "\nand older ones; name a container to see them" } else { "" };
    let backups = if is_brief() { without_old_manifests(&reply.backups) } else { reply.backups.clone() };
    let left_out = runs::manifests_left_out(reply.backups.len() - backups.len());
    session.print("ListBackupsReply", reply, || listed(&backups, session.is_wide()) + &left_out + more);
    ensure!(reply.unreadable.is_empty(), "the list is incomplete; see \"Repair a target\" in backups.md");
    Ok(())
}

/// A backup of the manifest follows every change of a definition. Keeps the newest of each cluster, and pinned ones.
fn without_old_manifests(newest_first: &[v1::Backup]) -> Vec<v1::Backup> {
    let mut clusters = BTreeSet::new();
    let is_kept =
        |it: &&v1::Backup| it.kind() != v1::BackupKind::Cluster || clusters.insert(it.cluster_id.clone()) || it.pinned;
    newest_first.iter().filter(is_kept).cloned().collect()
}

/// Errs if a restore of the whole cluster must not take `backup`. `command` restores it alone.
fn ensure_sound(backup: &v1::Backup, command: &str) -> Result<()> {
    backup_history::choice::ensure_sound(backup).map_err(|problem| {
        let hint = problem.hint.as_deref().unwrap_or_default();
        anyhow::anyhow!("{}; with `quoratectl {command}`, {hint}", problem.message)
    })
}

async fn exists(session: &Session, name: &str) -> bool {
    let container = v1::GetContainerRequest { container: name.to_owned(), ..Default::default() };
    let disk = v1::GetDiskRequest { disk: name.to_owned(), ..Default::default() };
    session.client.ask(container).await.is_ok() || session.client.ask(disk).await.is_ok()
}

async fn list(session: &Session, request: v1::ListBackupsRequest) -> Result<v1::ListBackupsReply> {
    let reply = session.client.ask_slowly(request).await.context("list the backups")?;
    if let Some(note) = unreadable_note(&reply.unreadable) {
        eprintln!("note: {note}, so the newest backup of a container or disk may be missing");
    }
    Ok(reply)
}

/// Returns the newest backup up to `at` of each container, disk and cluster, newest first.
async fn latest(session: &Session, target: &str, at: Option<i64>) -> Result<Vec<v1::Backup>> {
    let (target_name, at_unix_ms) = (target.to_owned(), at.unwrap_or(0));
    let request = v1::ListBackupsRequest { target: target_name, latest: true, at_unix_ms, ..Default::default() };
    let reply = list(session, request).await?;
    if !reply.unreadable.is_empty() && at.is_none() {
        bail!(CliError::refused("a newer backup may be lost", "--at now takes the newest that can be read"));
    }
    ensure!(!reply.more, "{target} has backups of more than 10,000 containers and disks; restore them by their ids");
    Ok(reply.backups)
}

/// Returns `backup 1a2b3c4d of 2026-…`.
fn called(backup: &v1::Backup) -> String {
    let flaw = flaw(backup).map(|flaw| format!(" ({flaw})")).unwrap_or_default();
    format!("backup {} of {}{flaw}", short(&backup.id), utc(backup.taken_unix_ms))
}

/// Returns why a backup may not bring everything back.
fn flaw(backup: &v1::Backup) -> Option<String> {
    let flaws = [
        backup.repaired.then(|| "repaired or rewritten by restic, so files may be missing".to_owned()),
        backup.smeared.then(|| "not crash-consistent".to_owned()),
        (!backup.consistent_id.is_empty())
            .then(|| format!("the last consistent one is {}", short(&backup.consistent_id))),
        (!backup.left_out.is_empty()).then(|| backup.left_out.clone()),
    ];
    Some(flaws.into_iter().flatten().collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
}

/// Returns `cluster prod 1a2b3c4d`.
fn cluster_of(backup: &v1::Backup) -> String {
    format!("cluster {}", [&backup.cluster_name, short(&backup.cluster_id)].join(" ").trim())
}

/// Returns what has become of the container or disk of a backup, unless it still has that name.
fn fate(backup: &v1::Backup) -> Option<String> {
    match backup.current_name.as_str() {
        _ if backup.kind() == v1::BackupKind::Cluster || backup.subject_id.is_empty() => None,
        "" => Some(format!("{} is gone", backup.subject_id)),
        name => (name != backup.name).then(|| format!("now {name}")),
    }
}

fn pin(backup: &v1::Backup) -> Option<String> {
    let note = if backup.pin_note.is_empty() { String::new() } else { format!(": {}", backup.pin_note) };
    backup.pinned.then(|| format!("pinned{note}"))
}

fn kind(kind: v1::BackupKind) -> String {
    word(kind.as_str_name(), "BACKUP_KIND_")
}

fn listed(backups: &[v1::Backup], is_wide: bool) -> String {
    let has_several = backups.iter().any(|it| it.cluster_id != backups[0].cluster_id);
    let row = |it: &v1::Backup| {
        let disks = (!it.disks.is_empty() && it.kind() != v1::BackupKind::Disk)
            .then(|| format!("with disk {}", it.disks.join(", ")));
        let notes: Vec<_> =
            [pin(it), has_several.then(|| cluster_of(it)), fate(it), flaw(it), disks].into_iter().flatten().collect();
        let mut row = vec![short(&it.id).to_owned(), utc(it.taken_unix_ms), kind(it.kind()), it.name.clone()];
        row.extend([memory(it.bytes), memory(it.added_bytes), dash(&notes.join("; "))]);
        row.extend(is_wide.then(|| it.cluster_id.clone()));
        row
    };
    let headings = ["id", "taken|taken (utc)", "kind", "name", "size", "added", "notes", "cluster"];
    table(&headings[..headings.len() - usize::from(!is_wide)], backups.iter().map(row))
}

fn shown(reply: &v1::GetBackupReply) -> String {
    let backup = reply.backup.clone().unwrap_or_default();
    let about = facts(&[
        ("id", backup.id.clone()),
        ("of", format!("{} {}", kind(backup.kind()), backup.name)),
        ("taken", utc(backup.taken_unix_ms) + &flaw(&backup).map(|flaw| format!(", {flaw}")).unwrap_or_default()),
        ("size", memory(backup.bytes)),
        ("cluster", format!("{} {}", backup.cluster_id, backup.cluster_name).trim().to_owned()),
    ]);
    // With the facts as comments, the whole is a manifest.
    let manifest = reply.definition.as_ref().and_then(|it| it.manifest.clone()).unwrap_or_default();
    about.lines().map(|line| format!("# {line}\n")).collect::<String>() + &manifest::write(&manifest)
}

fn status(coverage: &[v1::BackupCoverage]) -> String {
    if coverage.is_empty() {
        return "nothing is backed up; `quoratectl backup target add` adds a target".to_owned();
    }
    let row = |it: &v1::BackupCoverage| {
        let name = match it.kind() {
            v1::BackupKind::Disk => format!("disk {}", it.name),
            v1::BackupKind::Cluster => "(manifest)".to_owned(),
            _ => it.name.clone(),
        };
        let good = |show: fn(&v1::Backup) -> String| dash(&it.good.as_ref().map(show).unwrap_or_default());
        let pause = if it.pause_ms == 0 { String::new() } else { time(it.pause_ms) };
        let verified = (it.verified_unix_ms > 0 && it.verify_fault.is_empty()).then(|| utc(it.verified_unix_ms));
        let (taken, size) = (good(|it| utc(it.taken_unix_ms)), good(|it| memory(it.bytes)));
        vec![name, it.target.clone(), taken, size, dash(&pause), dash(&verified.unwrap_or_default()), state(it)]
    };
    table(&["name", "target", "last good", "size", "pause", "verified", "state"], coverage.iter().map(row))
}

fn state(coverage: &v1::BackupCoverage) -> String {
    let fault = |what: &str, fault: &str| (!fault.is_empty()).then(|| format!("{what} failed: {fault}"));
    let when = |is: bool, text: &str| is.then(|| text.to_owned());
    let remarks = [
        when(coverage.overdue, "overdue"),
        when(coverage.outdated, "later changes are not saved yet"),
        when(coverage.off, "only on request"),
        when(coverage.good.as_ref().is_some_and(|it| it.smeared), "not crash-consistent"),
        coverage.good.as_ref().map(|it| it.left_out.clone()).filter(|text| !text.is_empty()),
        when(
            coverage.good.is_some() && !coverage.target_fault.is_empty(),
            "not confirmed, because maintenance of the target has failed",
        ),
        fault("last backup", &coverage.fault),
        fault("verification", &coverage.verify_fault),
    ];
    let mut remarks: Vec<String> = remarks.into_iter().flatten().collect();
    if remarks.is_empty() {
        remarks.push(if coverage.good.is_some() { "good" } else { "no backup yet" }.to_owned());
    }
    remarks.extend(match (coverage.verify_note.as_str(), coverage.verified_unix_ms) {
        ("", _) => None,
        (note, 0) => Some(note.to_owned()),
        (note, _) => Some(format!("verified, but {note}")),
    });
    remarks.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_and_the_pinned_manifests_of_each_cluster_are_kept() {
        use v1::BackupKind::{Cluster, Container};
        let all = [(Cluster, "a"), (Container, "a"), (Cluster, "a"), (Cluster, "b"), (Container, "a"), (Cluster, "a")];
        let backup = |(at, (kind, cluster)): (usize, (v1::BackupKind, &str))| v1::Backup {
            id: at.to_string(),
            kind: kind.into(),
            cluster_id: cluster.to_owned(),
            pinned: at == 5,
            ..Default::default()
        };
        let kept = without_old_manifests(&Vec::from_iter(all.into_iter().enumerate().map(backup)));
        assert_eq!(Vec::from_iter(kept.iter().map(|it| it.id.as_str())), ["0", "1", "3", "4", "5"]);
    }
}
