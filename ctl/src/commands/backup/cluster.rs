//! `backup restore-cluster`: creates the objects of another cluster's manifest here, and restores the newest backup of
//! each container and disk up to a time. Nothing starts before every restore has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use backup_history::cluster_plan::{self, ClusterPlan, Planned};
use backup_history::short;
use clap::Args;
use futures_util::{StreamExt as _, stream};
use proto::v1::restore_backup_request::Into;
use proto::v1::{self, BackupKind};
use tokio::sync::Mutex;

use super::rebuild::{AT_ONCE, Files, Item, Rebuild, existing, finish, opened, report, start, unconfirmed};
use super::restore::{separate, unless_namesake};
use super::{On, called, cluster_of, find, latest, settings};
use crate::args;
use crate::commands::container::replacing;
use crate::commands::container::snapshots::{DONE, until_filled};
use crate::commands::{apply, storage_facts};
use crate::errors::CliError;
use crate::manifest::What;
use crate::progress::SOON;
use crate::session::{Session, UNLIMITED};

/// Time for nodes to report restored templates. Agents of 0.4.0 look only every 15 s.
const TEMPLATES_WITHIN: Duration = Duration::from_secs(20);

#[derive(Args)]
#[command(
    after_help = "Containers that were restored before are left as they are, so the command can be repeated. It ends \
    with 1 if a container or disk stays empty that should have had a backup.\n\n\
    Example: quoratectl backup restore-cluster --old-cluster-is-off"
)]
pub struct RestoreCluster {
    /// Id of the backup of the manifest [default: the newest, if the target has only one other cluster]
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    backup: String,
    /// Restore the cluster as it was on this day or at this time, as '2026-11-22 03:00' (UTC, or with +01:00) or 2h for
    /// ago [default: now]
    #[arg(long, value_name = "TIME", value_parser = args::moment)]
    at: Option<i64>,
    /// Storage for all containers and disks [default: those that they had, at the same paths]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Confirm that no machine of the old cluster runs, or will run again
    #[arg(long)]
    old_cluster_is_off: bool,
    /// Restore a cluster that still runs, into networks and storages of this one's own. The target becomes read-only,
    /// and nobody is notified
    #[arg(long, conflicts_with = "old_cluster_is_off")]
    rehearsal: bool,
    /// Leave all containers stopped
    #[arg(long)]
    stopped: bool,
    /// Print what would be restored, without doing it
    #[arg(long, alias = "dry-run")]
    plan: bool,
    #[command(flatten)]
    on: On,
}

/// The manifest of the old cluster, and the place of its backups.
struct Source {
    target: String,
    backup: v1::Backup,
    saved: v1::SavedDefinition,
    manifest: v1::Manifest,
}

pub async fn restore(session: &Session, asked: RestoreCluster) -> Result<()> {
    let goes_on = "restores that have begun go on, and nothing more is started; repeat the command to complete it";
    replacing::interruptible(goes_on, restore_all(session, asked)).await
}

async fn restore_all(session: &Session, asked: RestoreCluster) -> Result<()> {
    // Uses up `--request-id`, because a repetition begins with another change.
    session.client.request_id();
    let is_real = asked.old_cluster_is_off && !asked.plan;
    let (target, backup) = (asked.on.target.clone(), asked.backup.clone());
    let request = v1::GetBackupRequest {
        target,
        kind: BackupKind::Cluster.into(),
        backup,
        with_secrets: is_real,
        at_unix_ms: asked.at.unwrap_or(0),
        ..Default::default()
    };
    let found = session.client.ask_slowly(request).await.context("find the manifest of the old cluster")?;
    let saved = found.definition.unwrap_or_default();
    let manifest = saved.manifest.clone().unwrap_or_default();
    let source = Source { target: found.target, backup: found.backup.unwrap_or_default(), saved, manifest };
    let mut listed = latest(session, &source.target, asked.at).await?;
    // In a repository that `restic copy` has filled, every snapshot is a rewritten one. The manifest was chosen by its id.
    if source.backup.repaired {
        listed.iter_mut().for_each(|backup| backup.repaired = false);
    }
    ensure_one_moment(&source.backup, &listed, &asked)?;
    let plan = cluster_plan::plan(&source.saved, &source.backup, &listed);
    let mut items: Vec<Item> = plan.containers.iter().map(|it| item(it, &source, asked.stopped)).collect();
    if asked.plan || !(asked.old_cluster_is_off || asked.rehearsal) {
        report(session, &items, &[notes(&source, &plan), needs(&source, &plan, &asked)].concat());
        return if asked.plan { Ok(()) } else { Err(unconfirmed().into()) };
    }

    let mut rebuild = Rebuild::new(session, asked.storage).await?;
    (rebuild.notes, rebuild.is_rehearsal) = (notes(&source, &plan), asked.rehearsal);
    if asked.rehearsal {
        ensure!(found.foreign, CliError::refused("that is this cluster's own manifest", "rehearse in a new cluster"));
        let shared = settings::shared_targets(&rebuild, &source.manifest, &source.target)?;
        add_own_storages(session, &mut rebuild, &source.manifest).await?;
        settings::protect_targets(session, &mut rebuild, shared).await?;
    }
    let (existing, restored) = (existing(session).await?, origins(session, &source.target).await?);
    let is_repeated = plan.containers.iter().any(|it| restored.contains_key(&it.series.origin()));
    if is_repeated && !asked.rehearsal {
        settings::ensure_no_rehearsal(&rebuild, &source.target)?;
    }
    prepare(session, &mut rebuild, &source.manifest).await?;
    settings::restore_settings(session, &mut rebuild, &source.saved, is_repeated).await?;
    let disks = restore_disks(session, &mut rebuild, &source, &plan).await?;
    let (files, rebuild) = (Files::Backups { target: &source.target, backups: &disks }, Mutex::new(rebuild));
    let restore = async |(item, planned): (&mut Item, &Planned<'_>)| {
        let origin = planned.series.origin();
        let own_name = restored.get(&origin).or(planned.backup.map(|it| &it.current_name));
        let own = own_name.and_then(|name| existing.get_key_value(name));
        let is_told = planned.backup.is_some_and(|it| !it.subject_id.is_empty()) && found.foreign;
        item.result = match (own, existing.get_key_value(&item.name)) {
            (None, Some(_)) if is_told => {
                Err(anyhow!("another container has its name here; rename or delete that one"))
            }
            (Some((name, there)), _) | (None, Some((name, there))) => {
                item.name.clone_from(name);
                item.starts &= there.state() == v1::ContainerState::Stopped && there.last_end == DONE;
                if planned.backup.is_none() && there.epoch == 0 && !there.spec.as_ref().is_some_and(is_unsaved) {
                    rebuild.lock().await.missing.insert(format!("the files of {name}"));
                }
                Ok("exists already".to_owned())
            }
            (None, None) => bring(session, (&rebuild, &files), (&source, &plan), planned, item).await,
        };
    };
    // A container that has lost its name may also have lost its addresses, so it comes last.
    let (last, first): (Vec<_>, Vec<_>) =
        items.iter_mut().zip(&plan.containers).partition(|it| it.1.lost_name.is_some());
    for part in [first, last] {
        stream::iter(part).for_each_concurrent(AT_ONCE, &restore).await;
    }
    let mut rebuild = rebuild.into_inner();
    // A failure here only lets containers wait for their template, with an alarm.
    let _ = tokio::time::timeout(TEMPLATES_WITHIN, await_templates(session)).await;
    start(session, &mut items, &rebuild).await;
    settings::restore_accounts(session, &mut rebuild, &source.saved).await?;
    if asked.rehearsal {
        rebuild.note("this is a rehearsal: it has no schedules and no notification targets".to_owned());
    } else {
        settings::restore_notifications(session, &mut rebuild, &source.saved).await?;
        // A cluster that lacks containers must not save a manifest that hides them.
        if items.iter().all(|item| item.result.is_ok()) {
            settings::resume_schedules(session, &mut rebuild, &source.manifest, &source.target).await?;
        }
    }
    finish(session, &items, &rebuild)
}

/// Errs if an old manifest would start files from after a later one, unasked. Those may be the damaged ones.
fn ensure_one_moment(manifest: &v1::Backup, listed: &[v1::Backup], asked: &RestoreCluster) -> Result<()> {
    let later =
        || listed.iter().filter(|it| it.cluster_id == manifest.cluster_id && it.taken_unix_ms > manifest.taken_unix_ms);
    let is_mixed =
        later().any(|it| it.kind() == BackupKind::Cluster) && later().any(|it| it.kind() != BackupKind::Cluster);
    if is_mixed && asked.at.is_none() && !asked.stopped {
        bail!(CliError::refused(
            format!("{} is an older manifest, but its containers would start with the newest files", called(manifest)),
            "give --at TIME for the files of that time, or --at now for the newest"
        ));
    }
    Ok(())
}

/// Waits until every node that finds a template has reported it. Otherwise the first node to do so would get all
/// containers.
async fn await_templates(session: &Session) -> Result<()> {
    let inventory = session.client.ask_all(v1::TemplateInventoryRequest::default()).await?.templates;
    let lags = |template: &v1::Template| {
        let mut copies = inventory.iter().filter(|it| it.template == template.name).flat_map(|it| &it.copies);
        copies.any(|it| it.presence() == v1::TemplatePresence::Present && template.missing_on.contains(&it.node))
    };
    while session.client.ask_all(v1::ListTemplatesRequest::default()).await?.templates.iter().any(lags) {
        tokio::time::sleep(SOON).await;
    }
    Ok(())
}

fn item(planned: &Planned<'_>, source: &Source, is_left_stopped: bool) -> Item {
    let was_stopped = planned.in_manifest.as_ref().is_some_and(|name| source.saved.stopped.contains(name));
    let starts = planned.backup.is_some() && !is_left_stopped && !was_stopped && planned.lost_name.is_none();
    let would = match (planned.backup, starts) {
        (None, _) => "would be created empty",
        (_, true) if planned.in_manifest.is_none() => "would be restored, and started if it ran",
        (_, true) => "would be restored and started",
        (_, false) => "would be restored",
    };
    let source = planned.backup.map_or("no backup".to_owned(), called);
    Item { name: planned.name.clone(), source, starts, result: Ok(would.to_owned()) }
}

/// Whether the container has no backups on purpose.
fn is_unsaved(spec: &v1::ContainerSpec) -> bool {
    spec.backup.as_ref().is_some_and(|it| it.off)
}

/// Returns what is restored, and what is not.
fn notes(source: &Source, plan: &ClusterPlan<'_>) -> Vec<String> {
    let mut notes =
        vec![format!("the manifest is that of {}, from {}", cluster_of(&source.backup), called(&source.backup))];
    for (planned, lost) in plan.containers.iter().filter_map(|it| Some((it, it.lost_name.as_ref()?))) {
        notes.push(format!(
            "{} was called {lost} before another container took that name; it comes back stopped, with new addresses",
            planned.name
        ));
    }
    let deleted: Vec<String> = plan.deleted.iter().map(|it| format!("{} ({})", it.name, short(&it.id))).collect();
    if !deleted.is_empty() {
        notes.push(format!(
            "left out, because they were deleted: {}; see `quoratectl backup restore`",
            deleted.join(", ")
        ));
    }
    if source.saved.cluster.is_none() {
        notes.push("the manifest is from 0.4.0, and has no settings, accounts or notification targets".to_owned());
    }
    notes
}

/// Returns what the nodes must have, and what a restore would do beside containers.
fn needs(source: &Source, plan: &ClusterPlan<'_>, asked: &RestoreCluster) -> Vec<String> {
    let storage = |it: &v1::Storage| {
        let (kind, place) = storage_facts::place(it);
        let what = match kind {
            "rbd" => "Ceph pool",
            "san" => "LUN",
            _ => "directory",
        };
        format!("storage {} needs the {what} {place} on the nodes, unless --storage names another", it.name)
    };
    let disk = |it: &Planned<'_>| match it.backup {
        Some(backup) => format!("disk {} would get the files of {}", it.name, called(backup)),
        None => format!("disk {} has no backup", it.name),
    };
    let mut notes: Vec<_> = source.manifest.storages.iter().filter(|_| asked.storage.is_none()).map(storage).collect();
    notes.extend(source.manifest.folders.iter().map(|it| format!("folder {} needs {} on the nodes", it.name, it.path)));
    notes.extend(plan.disks.iter().map(disk));
    notes.extend(settings::planned(&source.saved, asked.rehearsal));
    notes
}

/// Returns the names of the containers that were restored from `target`, by the `CLUSTER/ID` that they had.
async fn origins(session: &Session, target: &str) -> Result<BTreeMap<String, String>> {
    let request = v1::BackupStatusRequest { target: target.to_owned(), consistent: true, ..Default::default() };
    let coverage = session.client.ask_all(request).await.context("read the backup status")?.coverage;
    Ok(coverage.into_iter().filter(|it| !it.origin.is_empty()).map(|it| (it.origin, it.name)).collect())
}

/// Creates the disks and fills those that are empty. Returns the backup of each, with which its members try once more.
async fn restore_disks(
    session: &Session,
    rebuild: &mut Rebuild<'_>,
    source: &Source,
    plan: &ClusterPlan<'_>,
) -> Result<BTreeMap<String, v1::Backup>> {
    let (target, mut backups) = (&source.target, BTreeMap::new());
    for planned in &plan.disks {
        let (name, mut manifest) = (&planned.name, None);
        let backup = match (planned.backup, &planned.in_manifest) {
            (Some(backup), None) => {
                let own = find(session, target, BackupKind::Unspecified, "", &backup.id).await?.definition;
                manifest = own.and_then(|it| it.manifest);
                Some(backup)
            }
            (backup, _) => unless_namesake(session, target, backup, (&source.saved, name)).await?,
        };
        backups.extend(backup.map(|it| (name.clone(), it.clone())));
        let manifest = manifest.as_ref().unwrap_or(&source.manifest);
        let disk =
            manifest.disks.iter().find(|it| it.name == *name).context("a backup lacks the definition of its disk")?;
        if rebuild.here.disks.iter().any(|it| it.name == *name && !it.untouched) {
            rebuild.note(format!("disk {name} keeps the files that it has here"));
        }
        if let Err(error) = rebuild.disk(manifest, disk, &Files::Backups { target, backups: &backups }).await {
            rebuild.note(format!("disk {name} has no files: {error:#}; remove the cause and repeat the command"));
            rebuild.missing.insert(format!("disk {name}"));
        }
    }
    Ok(backups)
}

/// Creates one container with its newest definition and the files of its backup. Returns the result in words.
async fn bring(
    session: &Session,
    (rebuild, files): (&Mutex<Rebuild<'_>>, &Files<'_>),
    (source, plan): (&Source, &ClusterPlan<'_>),
    planned: &Planned<'_>,
    item: &mut Item,
) -> Result<String> {
    let name = planned.name.clone();
    let newest = source.manifest.containers.iter().find(|it| Some(&it.name) == planned.in_manifest.as_ref());
    let name_of = |id: &str| plan.containers.iter().find(|it| it.id == id).map(|it| &it.name);
    let renamed = |saved, spec: v1::ContainerSpec| v1::ContainerSpec {
        after: cluster_plan::renamed(saved, &spec.after, name_of),
        ..spec
    };
    let newest = newest.map(|it| renamed(&source.saved, it.clone()));
    let Some(backup) = planned.backup else {
        let mut rebuild = rebuild.lock().await;
        let mut spec = v1::ContainerSpec { name: name.clone(), ..newest.unwrap_or_default() };
        planned.lost_name.iter().for_each(|_| separate(&mut spec));
        let spec = rebuild.container(&source.manifest, spec, files).await?;
        let is_meant = is_unsaved(&spec);
        apply::make(session, What::Container(spec), v1::DesiredState::Stopped.into(), false).await?;
        rebuild.missing.extend((!is_meant).then(|| format!("the files of {name}")));
        return Ok("created empty, and stopped".to_owned());
    };
    super::ensure_sound(backup, &format!("backup restore {name}"))?;
    let own =
        find(session, &source.target, BackupKind::Container, "", &backup.id).await?.definition.unwrap_or_default();
    let (saved, saved_spec) = opened(Some(&own))?;
    let (manifest, mut spec) = match newest {
        // Its files fit only the templates with which they were saved.
        Some(newest) => {
            let v1::ContainerSpec { template, application_templates, .. } = saved_spec;
            let spec = v1::ContainerSpec { template, application_templates, ..newest };
            (v1::Manifest { templates: saved.templates, ..source.manifest.clone() }, spec)
        }
        None => {
            item.starts &= own.stopped.is_empty();
            (saved, renamed(&own, saved_spec))
        }
    };
    spec.name = name;
    planned.lost_name.iter().for_each(|_| separate(&mut spec));
    let request = v1::RestoreBackupRequest {
        target: source.target.clone(),
        backup: backup.id.clone(),
        bytes: backup.bytes,
        origin: planned.series.origin(),
        into: Some(Into::Spec(rebuild.lock().await.container(&manifest, spec, files).await?)),
        ..Default::default()
    };
    until_filled(session, &session.client.ask(request).await?, &item.name, &item.source, UNLIMITED).await?;
    Ok("restored, and stopped".to_owned())
}

/// Adds the storages of a rehearsal. Errs if one that this cluster has or would get may be that of another cluster, whose
/// templates the rehearsal would use in place of those in the backups. Then it leaves none added.
async fn add_own_storages(session: &Session, rebuild: &mut Rebuild<'_>, manifest: &v1::Manifest) -> Result<()> {
    let known = rebuild.here.storages.len();
    let mut add_and_search = async || {
        for saved in &manifest.storages {
            let added = rebuild.storage(manifest, &saved.name).await;
            if manifest.containers.iter().any(|it| it.storage == saved.name) {
                added?;
            }
        }
        for (place, storage) in rebuild.here.storages.iter().map(|it| &it.name).enumerate() {
            let is_saved = place >= known || manifest.storages.iter().any(|it| it.name == *storage);
            for node in rebuild.nodes_that_see(storage) {
                let request = v1::FindOrphansRequest { storage: storage.clone(), node, ..Default::default() };
                // Ceph cannot be searched. It counts as this cluster's own if --storage names it.
                let is_doubtful = is_saved && rebuild.storage.is_none();
                if session.client.ask_slowly(request).await.map_or(is_doubtful, |it| !it.orphans.is_empty()) {
                    let remove = if place < known { "remove it from this cluster, " } else { "" };
                    bail!(CliError::refused(
                        format!("storage {storage} may hold the containers of a cluster that still runs"),
                        format!("{remove}add an empty storage for the rehearsal, and name it with --storage")
                    ));
                }
            }
        }
        Ok(())
    };
    let Err(refusal) = add_and_search().await else { return Ok(()) };
    for added in &rebuild.here.storages[known..] {
        let request = v1::RemoveStorageRequest { storage: added.name.clone(), ..Default::default() };
        session.order(request, &format!("remove storage {} again, after: {refusal:#}", added.name)).await?;
    }
    Err(refusal)
}

/// Creates the objects that containers use, and gives nodes with a saved name their roles.
async fn prepare(session: &Session, rebuild: &mut Rebuild<'_>, manifest: &v1::Manifest) -> Result<()> {
    for saved in &manifest.storages {
        let is_used = manifest.containers.iter().any(|it| it.storage == saved.name);
        match rebuild.storage(manifest, &saved.name).await {
            Ok(_) if rebuild.is_rehearsal => {}
            // The old cluster's files may still lie there, under ids that this one would give out.
            Ok(storage) => {
                for node in rebuild.nodes_that_see(&storage) {
                    let (storage, after) = (storage.clone(), u64::MAX);
                    let request = v1::FindOrphansRequest {
                        storage,
                        node,
                        after,
                        old_cluster_is_off: true,
                        accept_data_loss: false,
                    };
                    // Ceph cannot be searched.
                    let _ = session.client.ask_slowly(request).await;
                }
            }
            Err(error) if is_used => return Err(error),
            Err(error) => {
                rebuild.note(format!("storage {} is left out: {error:#}", saved.name));
                // A rehearsal must not have the storages of the real cluster.
                rebuild.missing.extend((!rebuild.is_rehearsal).then(|| format!("storage {}", saved.name)));
            }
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
