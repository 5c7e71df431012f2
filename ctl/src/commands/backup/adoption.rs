//! `storage adopt`: creates the containers whose definitions another cluster has left beside their files, or gives a node
//! the copies on a mirror's disk that was moved into it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use proto::v1;

use super::rebuild::{Files, Item, Rebuild, existing, finish, opened, report, start, unconfirmed};
use crate::commands::container::snapshots::until_filled;
use crate::errors::CliError;
use crate::session::{Session, UNLIMITED};

#[derive(Args)]
#[command(
    after_help = "Nothing is copied. Templates, networks, services, groups and shared disks of these containers \
    are created too. For a mirror's disk that was moved within this cluster, give only --node.\n\nExample: quoratectl storage adopt shared --old-cluster-is-off"
)]
pub struct Adopt {
    /// Name of the storage in this cluster
    name: String,
    /// Containers to take over, by their old names or ids [default: all]
    containers: Vec<String>,
    /// Node that has the files; required for a local storage, and for a mirror's disk that was moved
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Confirm that no machine of the old cluster runs, or will run again
    #[arg(long)]
    old_cluster_is_off: bool,
    /// On a mirror, take the copy on --node where no copy is known to be current. Writes that it lacks are lost
    #[arg(long, requires = "node")]
    accept_data_loss: bool,
    /// Leave all containers stopped
    #[arg(long)]
    stopped: bool,
    /// Print what would be taken over, without doing it
    #[arg(long, alias = "dry-run", conflicts_with = "old_cluster_is_off")]
    plan: bool,
}

pub async fn adopt(session: &Session, asked: Adopt) -> Result<()> {
    // Uses up `--request-id`, because a repetition begins with another change.
    let request_id = session.client.request_id();
    let names_only_node = !asked.node.is_empty() && asked.containers.is_empty() && !asked.accept_data_loss;
    let is_move = names_only_node && !asked.old_cluster_is_off && is_mirror(session, &asked.name).await?;
    if is_move && !asked.plan && take_copies(session, &asked, request_id).await? {
        return Ok(());
    }
    let (mut orphans, mut notes) = (find(session, &asked.name, &asked, asked.old_cluster_is_off).await?, Vec::new());
    if is_move && asked.plan {
        let Adopt { name, node, .. } = &asked;
        notes.push(format!(
            "if the disk of {node} comes from another node of this cluster, {node} would take over its copies; \
             `quoratectl storage show {name}` lists them"
        ));
    }
    // On a mirror each shared disk is a volume of its own.
    let disks: BTreeSet<u64> =
        orphans.iter().flat_map(|it| &it.definition).flat_map(|it| it.disk_ids.values()).copied().collect();
    let is_disk = |it: &mut v1::Orphan| it.definition.is_none() && disks.contains(&number(it));
    let mut volumes = BTreeMap::from([(asked.name.clone(), orphans.extract_if(.., is_disk).collect::<Vec<_>>())]);
    let name = |it: &v1::Orphan| opened(it.definition.as_ref()).map_or(it.container.clone(), |(_, spec)| spec.name);
    let is_named = |it: &v1::Orphan, wanted: &String| *wanted == it.container || *wanted == name(it);
    if let Some(unknown) = asked.containers.iter().find(|wanted| !orphans.iter().any(|it| is_named(it, wanted))) {
        let next = format!("`quoratectl storage adopt {} --plan` lists them", asked.name);
        bail!(CliError::missing(format!("no other cluster has left a container {unknown} there"), next));
    }
    orphans.retain(|it| asked.containers.is_empty() || asked.containers.iter().any(|wanted| is_named(it, wanted)));
    let undefined: Vec<String> = orphans.extract_if(.., |it| it.definition.is_none()).map(|it| it.container).collect();
    if !undefined.is_empty() {
        let ids = undefined.join(", ");
        notes.push(format!("left out, without a definition (deleted, never started, or from before 0.3.0): {ids}"));
    }
    let mut ids = BTreeMap::new();
    for orphan in &orphans {
        if let Some(other) = ids.insert(name(orphan), &orphan.container) {
            let text = format!(
                "{other} and {} are both named {}; several clusters have left files there",
                orphan.container,
                name(orphan)
            );
            bail!(CliError::refused(
                text,
                "name the containers to adopt by their ids; the higher id is usually the newer"
            ));
        }
    }
    let planned = |orphan: &v1::Orphan| {
        let starts = !asked.stopped && orphan.definition.as_ref().is_some_and(|it| it.stopped.is_empty());
        let would = if starts { "would be adopted and started" } else { "would be adopted" };
        let node = orphan.copy.as_ref().map(|copy| format!(" of {}", copy.node)).unwrap_or_default();
        let source = format!("{} on {}{node}", orphan.container, asked.name);
        Item { name: name(orphan), source, starts, result: ensure_current(orphan).map(|()| would.to_owned()) }
    };
    let mut items: Vec<Item> = orphans.iter().map(planned).collect();
    if items.is_empty() {
        notes.push(format!("no other cluster has left a container with a definition on {}", asked.name));
    }
    if !asked.old_cluster_is_off || items.is_empty() {
        report(session, &items, &notes);
        return if asked.plan || items.is_empty() { Ok(()) } else { Err(unconfirmed().into()) };
    }

    let (mut rebuild, existing) = (Rebuild::new(session, None).await?, existing(session).await?);
    rebuild.notes = notes;
    if orphans.iter().any(|it| it.copy.is_some()) {
        rebuild.note(
            "once all is adopted and well, remove the old cluster's directory in `copies` on each node to free its space"
                .to_owned(),
        );
    }
    for (item, orphan) in items.iter_mut().zip(orphans) {
        let mut take_over = async || {
            if existing.contains_key(&item.name) {
                bail!("this cluster has a container of that name; delete that one first");
            }
            ensure_current(&orphan)?;
            let (saved, spec) = opened(orphan.definition.as_ref())?;
            let ids = orphan.definition.as_ref().map(|it| it.disk_ids.clone()).unwrap_or_default();
            let mut copies = BTreeMap::new();
            rebuild.storages.insert(spec.storage.clone(), asked.name.clone());
            // New disks must not get ids that are in use on their storages either.
            for disk in saved.disks.iter().filter(|disk| !disk.storage.is_empty()) {
                let storage = rebuild.storage(&saved, &disk.storage).await?;
                if !volumes.contains_key(&storage) {
                    volumes.insert(storage.clone(), find(session, &storage, &asked, true).await?);
                }
                let is_own = |it: &&v1::Orphan| it.definition.is_none() && ids.get(&disk.name) == Some(&number(it));
                if let Some(volume) =
                    volumes[&storage].iter().find(is_own).filter(|_| rebuild.lacks_files_of(&disk.name))
                {
                    ensure_current(volume).with_context(|| format!("disk {}", disk.name))?;
                    copies.extend(volume.copy.clone().map(|copy| (disk.name.clone(), copy)));
                }
            }
            let spec = Some(rebuild.container(&saved, spec, &Files::Orphans { ids: &ids, copies: &copies }).await?);
            let copy = orphan.copy.clone();
            let (orphan, node) = (orphan.container.clone(), asked.node.clone());
            let request = v1::AdoptRequest { spec, orphan, node, copy, old_cluster_is_off: true, ..Default::default() };
            until_filled(session, &session.client.ask(request).await?, &item.name, &item.source, UNLIMITED).await?;
            Ok("adopted, and stopped".to_owned())
        };
        item.result = take_over().await;
    }
    start(session, &mut items, &rebuild).await;
    finish(session, &items, &rebuild)
}

async fn is_mirror(session: &Session, name: &str) -> Result<bool> {
    let storages =
        session.client.ask_all(v1::ListStoragesRequest::default()).await.context("list the storages")?.storages;
    Ok(storages.iter().any(|it| it.name == name && matches!(it.kind, Some(v1::storage::Kind::Mirror(_)))))
}

/// Gives a node the copies on its disk that other nodes of this cluster had. Returns false if there are none.
async fn take_copies(session: &Session, Adopt { name, node, .. }: &Adopt, request_id: String) -> Result<bool> {
    let request = v1::TakeCopiesRequest { request_id, storage: name.clone(), node: node.clone() };
    let change = session.order(request, &format!("take over the disk in {node}")).await?;
    if change.changed != Some(false) {
        session.print_change(
            &change,
            &format!("{node} has the copies on its disk; `quoratectl storage show {name}` shows them"),
        );
    }
    Ok(change.changed != Some(false))
}

fn number(orphan: &v1::Orphan) -> u64 {
    orphan.container.trim_start_matches('c').parse().unwrap_or(0)
}

fn ensure_current(orphan: &v1::Orphan) -> Result<()> {
    ensure!(orphan.doubt.is_empty(), "{}", orphan.doubt);
    Ok(())
}

/// With `is_confirmed`, this cluster gives out none of the ids on the storage from now on.
async fn find(session: &Session, storage: &str, asked: &Adopt, is_confirmed: bool) -> Result<Vec<v1::Orphan>> {
    let node = if storage == asked.name || asked.accept_data_loss { asked.node.clone() } else { String::new() };
    let (storage, accept_data_loss) = (storage.to_owned(), asked.accept_data_loss);
    let mut request =
        v1::FindOrphansRequest { storage, node, after: 0, old_cluster_is_off: is_confirmed, accept_data_loss };
    let mut orphans = Vec::new();
    loop {
        let reply = session.client.ask_slowly(request.clone()).await;
        let reply = reply.with_context(|| format!("look for containers of other clusters on {}", request.storage))?;
        orphans.extend(reply.orphans);
        request.after = reply.next;
        if reply.next == 0 {
            return Ok(orphans);
        }
    }
}
