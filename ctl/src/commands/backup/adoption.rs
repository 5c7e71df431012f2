//! `storage adopt`: creates the containers whose definitions another cluster has left beside their files.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use clap::Args;
use proto::v1;

use super::rebuild::{Files, Item, Rebuild, existing, finish, opened, report, start, unconfirmed};
use crate::commands::container::snapshots::until_filled;
use crate::errors::CliError;
use crate::session::{Session, UNLIMITED};

#[derive(Args)]
#[command(
    after_help = "Nothing is copied. Templates, networks, services, groups and shared disks of these containers \
    are created too.\n\nExample: quoratectl storage adopt shared --old-cluster-is-off"
)]
pub struct Adopt {
    /// Name of the storage in this cluster
    name: String,
    /// Containers to take over, by their old names or ids [default: all]
    containers: Vec<String>,
    /// Node that has the files; required for a local storage
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Confirm that no machine of the old cluster runs, or will run again
    #[arg(long)]
    old_cluster_is_off: bool,
    /// Leave all containers stopped
    #[arg(long)]
    stopped: bool,
    /// Print what would be taken over, without doing it
    #[arg(long, visible_alias = "dry-run", conflicts_with = "old_cluster_is_off")]
    plan: bool,
}

pub async fn adopt(session: &Session, asked: Adopt) -> Result<()> {
    // Uses up `--request-id`, because a repetition begins with another change.
    session.client.request_id();
    let (mut orphans, mut notes) =
        (find(session, &asked.name, &asked.node, asked.old_cluster_is_off).await?, Vec::new());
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
        let result = Ok(if starts { "would be adopted and started" } else { "would be adopted" }.to_owned());
        Item { name: name(orphan), source: format!("{} on {}", orphan.container, asked.name), starts, result }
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
    let mut searched = BTreeSet::from([asked.name.clone()]);
    for (item, orphan) in items.iter_mut().zip(orphans) {
        let mut take_over = async || {
            if existing.contains_key(&item.name) {
                bail!("this cluster has a container of that name; delete that one first");
            }
            let (saved, spec) = opened(orphan.definition.as_ref())?;
            rebuild.storages.insert(spec.storage.clone(), asked.name.clone());
            // New disks must not get ids that are in use on their storages either.
            for disk in saved.disks.iter().filter(|disk| !disk.storage.is_empty()) {
                let storage = rebuild.storage(&saved, &disk.storage).await?;
                if searched.insert(storage.clone()) {
                    find(session, &storage, "", true).await?;
                }
            }
            let ids = orphan.definition.as_ref().map(|it| it.disk_ids.clone()).unwrap_or_default();
            let spec = Some(rebuild.container(&saved, spec, &Files::Orphans(&ids)).await?);
            let (orphan, node) = (orphan.container.clone(), asked.node.clone());
            let request = v1::AdoptRequest { spec, orphan, node, old_cluster_is_off: true, ..Default::default() };
            until_filled(session, &session.client.ask(request).await?, &item.name, &item.source, UNLIMITED).await?;
            Ok("adopted, and stopped".to_owned())
        };
        item.result = take_over().await;
    }
    start(session, &mut items).await;
    finish(session, &items, &rebuild)
}

/// With `is_confirmed`, this cluster gives out none of the ids on the storage from now on.
async fn find(session: &Session, storage: &str, node: &str, is_confirmed: bool) -> Result<Vec<v1::Orphan>> {
    let (storage, node) = (storage.to_owned(), node.to_owned());
    let mut request = v1::FindOrphansRequest { storage, node, after: 0, old_cluster_is_off: is_confirmed };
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
