//! `backup restore-cluster`: creates the objects of another cluster's manifest here, and restores the newest backup of
//! each container and disk. Nothing starts before every restore has ended.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use proto::v1::restore_backup_request::Into;
use proto::v1::{self, BackupKind};

use super::rebuild::{AT_ONCE, Files, Item, Rebuild, existing, finish, opened, report, unconfirmed};
use super::{On, called, find, latest, short, targets};
use crate::commands::container::snapshots::until_filled;
use crate::commands::{apply, storage};
use crate::manifest::What;
use crate::output::count;
use crate::session::{Session, UNLIMITED};

#[derive(Args)]
#[command(after_help = "Containers that exist here are left as they are, so the command can be repeated.\n\n\
    Example: quoratectl backup restore-cluster --old-cluster-is-off")]
pub struct RestoreCluster {
    /// Id of the backup of the manifest [default: the newest of another cluster]
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    backup: String,
    /// Storage for all containers and disks [default: those that they had, at the same paths]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Confirm that no machine of the old cluster runs, or will run again
    #[arg(long)]
    old_cluster_is_off: bool,
    /// Leave all containers stopped
    #[arg(long)]
    stopped: bool,
    /// Print what would be restored, without doing it
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    on: On,
}

pub async fn restore(session: &Session, asked: RestoreCluster) -> Result<()> {
    // Uses up `--request-id`, because a repetition begins with another change.
    session.client.request_id();
    let found = find(session, &asked.on.target, BackupKind::Cluster, "", &asked.backup).await?;
    let (target, whole, saved) = (found.target, found.backup.unwrap_or_default(), found.definition.unwrap_or_default());
    let manifest = saved.manifest.unwrap_or_default();
    let (listed, others): (Vec<_>, Vec<_>) =
        latest(session, &target).await?.into_iter().partition(|it| it.cluster_id == saved.cluster_id);
    let backups = newest(&manifest, whole.taken_unix_ms, &listed);
    let planned = |(name, backup): (&String, &Option<&v1::Backup>)| {
        let starts = backup.is_some() && !asked.stopped && !saved.stopped.contains(name);
        let would = if starts {
            "would be restored and started"
        } else if backup.is_some() {
            "would be restored"
        } else {
            "would be created empty"
        };
        Item {
            name: name.clone(),
            source: backup.map_or("no backup".to_owned(), called),
            starts,
            result: Ok(would.to_owned()),
        }
    };
    let mut items: Vec<Item> = backups.iter().map(planned).collect();
    let first_note = format!("the manifest is that of cluster {}, from {}", short(&whole.cluster_id), called(&whole));
    if asked.plan || !asked.old_cluster_is_off {
        let other = |it: &v1::Backup| {
            format!("the target also has cluster {}, whose manifest is {}", short(&it.cluster_id), called(it))
        };
        let needed = |it: &v1::Storage| {
            let (kind, place) = storage::place(it);
            let what = if kind == "rbd" { "Ceph pool" } else { "folder" };
            format!("storage {} needs the {what} {place} on the nodes, unless --storage names another", it.name)
        };
        let others = others.iter().filter(|it| it.kind() == BackupKind::Cluster).map(other);
        let storages = manifest.storages.iter().filter(|_| asked.storage.is_none()).map(needed);
        report(session, &items, &[first_note].into_iter().chain(others).chain(storages).collect::<Vec<_>>());
        return if asked.plan { Ok(()) } else { Err(unconfirmed().into()) };
    }

    let mut rebuild = Rebuild::new(session, asked.storage).await?;
    rebuild.note(first_note);
    prepare(session, &mut rebuild, &manifest).await?;
    let (files, mut empty_disks) = (Files::Backups { target: &target, backups: &listed }, 0);
    for disk in &manifest.disks {
        // Its members try once more, and fail with the reason.
        if let Err(error) = rebuild.disk(&manifest, disk, &files).await {
            rebuild.note(format!("disk {} has no files: {error:#}", disk.name));
            empty_disks += 1;
        }
    }
    let (existing, rebuild) = (existing(session).await?, tokio::sync::Mutex::new(rebuild));
    let bring = async |item: &mut Item| {
        let Some(backup) = backups[&item.name] else {
            let spec = manifest.containers.iter().find(|it| it.name == item.name).cloned().unwrap_or_default();
            let spec = rebuild.lock().await.container(&manifest, spec, &files).await?;
            apply::make(session, What::Container(spec), v1::DesiredState::Stopped.into(), false).await?;
            return Ok("created empty, and stopped".to_owned());
        };
        let own = find(session, &target, BackupKind::Container, "", &backup.id).await?.definition;
        let (saved, spec) = opened(own.as_ref())?;
        if backup.taken_unix_ms > whole.taken_unix_ms {
            item.starts = !asked.stopped && own.is_some_and(|own| own.stopped.is_empty());
        }
        let into = Some(Into::Spec(rebuild.lock().await.container(&saved, spec, &files).await?));
        let (target, bytes) = (target.clone(), backup.bytes);
        let request = v1::RestoreBackupRequest { target, backup: backup.id.clone(), bytes, into, ..Default::default() };
        until_filled(session, &session.client.ask(request).await?, &item.name, &item.source, UNLIMITED).await?;
        Ok("restored, and stopped".to_owned())
    };
    let restore = async |item: &mut Item| {
        item.starts &= existing.get(&item.name).is_none_or(|is_fresh| *is_fresh);
        item.result =
            if existing.contains_key(&item.name) { Ok("exists already".to_owned()) } else { bring(item).await };
    };
    stream::iter(&mut items).for_each_concurrent(AT_ONCE, restore).await;
    let mut rebuild = rebuild.into_inner();
    // A cluster that lacks containers must not save its manifest as the newest one.
    if items.iter().all(|item| item.result.is_ok()) {
        resume_schedules(session, &mut rebuild, &manifest, &target).await?;
    }
    finish(session, items, rebuild.notes).await?;
    ensure!(empty_disks == 0, "{} got no files; remove the cause and repeat the command", count(empty_disks, "disk"));
    Ok(())
}

/// Returns the newest backup of each container in `manifest`, and of those that were saved after it. `listed` has the
/// newest first.
fn newest<'b>(
    manifest: &v1::Manifest,
    taken: i64,
    listed: &'b [v1::Backup],
) -> BTreeMap<String, Option<&'b v1::Backup>> {
    let mut found: BTreeMap<_, _> = manifest.containers.iter().map(|it| (it.name.clone(), None)).collect();
    for backup in listed.iter().rev().filter(|it| it.kind() == BackupKind::Container) {
        if backup.taken_unix_ms > taken || found.contains_key(&backup.name) {
            found.insert(backup.name.clone(), Some(backup));
        }
    }
    found
}

/// Creates the objects that containers use, and gives nodes with a saved name their roles.
async fn prepare(session: &Session, rebuild: &mut Rebuild<'_>, manifest: &v1::Manifest) -> Result<()> {
    for saved in &manifest.storages {
        let is_used = manifest.containers.iter().any(|it| it.storage == saved.name);
        match rebuild.storage(manifest, &saved.name).await {
            // The old cluster's files may still lie there, under ids that this one would give out.
            Ok(storage) => {
                for node in rebuild.nodes_that_see(&storage) {
                    let (storage, after) = (storage.clone(), u64::MAX);
                    let request = v1::FindOrphansRequest { storage, node, after, old_cluster_is_off: true };
                    let _ = session.client.ask_slowly(request).await;
                }
            }
            Err(error) if is_used => return Err(error),
            Err(error) => rebuild.note(format!("storage {} is left out: {error:#}", saved.name)),
        }
    }
    for template in &manifest.templates {
        let uses =
            |it: &v1::ContainerSpec| it.template == template.name || it.application_templates.contains(&template.name);
        if manifest.containers.iter().any(uses) || template.path.is_empty() || !template.origin.is_empty() {
            rebuild.template(template).await?;
        } else if !rebuild.here.templates.iter().any(|it| it.name == template.name) {
            rebuild.note(format!(
                "template {} is left out: no container used it, so no backup has its files",
                template.name
            ));
        }
    }
    for node in &manifest.nodes {
        if rebuild.here.nodes.iter().any(|it| it.name == node.name && it.role != node.role) {
            apply::make(session, What::Node(node.clone()), 0, false)
                .await
                .with_context(|| format!("set the role of {}", node.name))?;
        }
    }
    rebuild.shared_objects(manifest, |_| true).await
}

/// Gives the targets of this cluster the schedules that they had, unless they have one. `source` has the manifest.
async fn resume_schedules(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    manifest: &v1::Manifest,
    source: &str,
) -> Result<()> {
    for saved in &manifest.backup_targets {
        let is_same = |it: &&v1::BackupTarget| {
            it.address == saved.address || it.name == source && manifest.backup_targets.len() == 1
        };
        match (rebuild.here.backup_targets.iter().find(is_same).cloned(), &saved.schedule) {
            (None, _) => rebuild.note(format!(
                "backup target {} at {} must be added again with its secrets",
                saved.name, saved.address
            )),
            (Some(own), Some(schedule))
                if own.schedule.as_ref().is_none_or(|it| it.every_ms == 0) && schedule.every_ms > 0 =>
            {
                let note = format!("backups to {} are made {} again", own.name, targets::when(schedule));
                targets::apply(session, v1::BackupTarget { schedule: Some(schedule.clone()), ..own }).await?;
                rebuild.note(note);
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_come_from_the_manifest_and_from_later_backups() {
        let containers = ["web", "unsaved"].map(|name| v1::ContainerSpec { name: name.into(), ..Default::default() });
        let manifest = v1::Manifest { containers: containers.into(), ..Default::default() };
        let backup = |(name, taken_unix_ms): (&str, i64)| v1::Backup {
            name: name.into(),
            taken_unix_ms,
            kind: BackupKind::Container.into(),
            ..Default::default()
        };
        let listed = [("new", 6), ("web", 4), ("deleted", 3), ("web", 2)].map(backup);
        let found = newest(&manifest, 5, &listed);
        let times: Vec<_> = found.iter().map(|(name, it)| (name.as_str(), it.map(|it| it.taken_unix_ms))).collect();
        assert_eq!(times, [("new", Some(6)), ("unsaved", None), ("web", Some(4))]);
    }
}
