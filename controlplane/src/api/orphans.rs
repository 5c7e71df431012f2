//! Finds the volumes that other clusters have left on a storage. On a mirror it compares the copies of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::command::{BackupCommand, SanCommand};
use cluster::query::volumes::adoption::{self, Doubt, FoundCopy};
use cluster::query::volumes::san;
use cluster::{Command, ContainerId, LunPhase, Name, State, Storage};
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, v1};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::leftovers::ReadableStorage;
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::gateway::Failure;

/// Time limit for the takeover of a LUN. It covers the wait of 60 s after the old keys are preempted, even if that
/// begins twice.
const LABELS_READ_WITHIN: Duration = Duration::from_secs(150);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

pub async fn find(active: Arc<ActiveMember>, asked: v1::FindOrphansRequest) -> Result<v1::FindOrphansReply, Failure> {
    if asked.old_cluster_is_off && asked.after == 0 {
        take_lun_over(&active, &asked.storage).await?;
    }
    let state = active.handle.read().await?;
    let storage = request::storage(&state, "storage", &asked.storage).map_err(Problem::from)?;
    let mut answers = Vec::new();
    for node in nodes(&state, storage, &asked.node)? {
        let place = ReadableStorage::of(&active, &asked.storage, &node).await?;
        let search = wire::OrphanSearch { storage: Some((&**storage).into()), after: asked.after };
        match place.send(&active, agent_task::What::FindOrphans(search)).await? {
            (node, Report::Orphans(found)) => answers.push((node.name.clone(), found)),
            (node, _) => return Err(tasks::off_topic(&node.name).into()),
        }
    }
    if asked.old_cluster_is_off {
        let highest = answers.iter().map(|(_, found)| found.highest).max().unwrap_or(0);
        let skip = Command::Backup(BackupCommand::SkipIds { highest });
        active.handle.propose(None, skip).await?.outcome.map_err(|refusal| error::rejected(&refusal, None))?;
    }
    let last = |found: &wire::OrphansFound| {
        let volumes = found.copies.iter().map(|it| it.volume).chain(found.volumes.iter().map(|it| it.volume));
        found.definitions.keys().copied().chain(volumes).max()
    };
    let next = answers.iter().filter(|(_, found)| found.more).filter_map(|(_, found)| last(found)).min();
    let (mut orphans, mut volumes) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (node, found) in answers {
        for (id, text) in found.definitions.into_iter().chain(on_lun(&state, storage, found.volumes)) {
            orphans.push(orphan(&node, id, &text)?);
        }
        // A later part has the other copies of the volumes after `next`.
        for copy in found.copies.into_iter().filter(|copy| next.is_none_or(|next| copy.volume <= next)) {
            let copy = FoundCopy::try_from(copy).map_err(Problem::from)?;
            let cluster = copy.folder.split('/').next().unwrap_or_default().to_owned();
            volumes.entry((copy.volume, cluster)).or_default().push((node.clone(), copy));
        }
    }
    for copies in volumes.values() {
        orphans.extend(of_mirror(copies, &asked)?);
    }
    Ok(v1::FindOrphansReply { orphans, next: next.unwrap_or(0) })
}

/// Has the keys of other clusters removed from a LUN, and waits until it can be used. Does nothing on other kinds.
async fn take_lun_over(active: &ActiveMember, storage: &str) -> Result<(), Failure> {
    let state = active.handle.read().await?;
    let name = &request::storage(&state, "storage", storage).map_err(Problem::from)?.name;
    if state.lun(name).is_none() {
        return Ok(());
    }
    let take_over = Command::San(SanCommand::TakeOver { storage: name.clone() });
    active.handle.propose(None, take_over).await?.outcome.map_err(|refusal| error::rejected(&refusal, None))?;
    let deadline = Instant::now() + LABELS_READ_WITHIN;
    // The checks of the nodes end a little after the labels are read.
    let is_usable = |state: &State| {
        let is_read = state.lun(name).is_none_or(|lun| lun.phase == LunPhase::Ready);
        is_read && state.nodes().any(|node| cluster::query::volumes::offers(state, node, name))
    };
    while !is_usable(&active.handle.read().await?) {
        if Instant::now() >= deadline {
            let text = format!("no node has taken storage {name} over yet");
            let hint = format!("`quoratectl storage show {name}` says why; then repeat the command");
            return Err(Problem::new(Code::FailedPrecondition, "storage-failed", text).hint(hint).into());
        }
        sleep(LOOK_AGAIN).await;
    }
    Ok(())
}

/// Returns the definitions of the volumes that can be adopted, by their old ids.
fn on_lun(state: &State, storage: &Storage, mut volumes: Vec<wire::DescribedVolume>) -> BTreeMap<u64, String> {
    let Some(lun) = state.lun(&storage.name) else { return BTreeMap::new() };
    // The log also knows the orphans that this cluster has made itself, in a part of its log that is lost.
    let is_surveyed = lun.phase == LunPhase::Ready && !san::is_foreign(state, lun);
    let serials: BTreeSet<u64> = san::orphans(state, lun).map(|it| it.serial).collect();
    volumes.retain(|it| if is_surveyed { serials.contains(&it.serial) } else { !it.is_own });
    // Of two with one id, the later in this order is adopted first.
    volumes.sort_by_key(|it| it.serial);
    volumes.into_iter().map(|it| (it.volume, it.definition)).collect()
}

/// Returns the names of the nodes to ask, where `""` stands for any.
fn nodes(state: &State, storage: &Storage, named: &str) -> Result<Vec<String>, Problem> {
    if !storage.kind.is_mirror() {
        return Ok(vec![named.to_owned()]);
    }
    if !named.is_empty() {
        request::node(state, "node", named)?;
    }
    let nodes = state.nodes().filter(|node| cluster::query::volumes::offers(state, node, &storage.name));
    let names: Vec<String> = nodes.map(|node| node.name.to_string()).collect();
    if names.is_empty() {
        let problem = Problem::new(Code::FailedPrecondition, "no-node", "no running node can use this storage");
        return Err(problem.hint("`quoratectl storage show` lists the reasons"));
    }
    Ok(names)
}

fn orphan(node: &Name, id: u64, definition: &str) -> Result<v1::Orphan, Problem> {
    let read = (!definition.is_empty()).then(|| proto::rest::from_json("quorate.v1.SavedDefinition", definition));
    let definition = read.transpose().map_err(|why| {
        let text = format!("{node}: the definition of volume {id} cannot be read: {why}; repair or remove it");
        Problem::new(Code::FailedPrecondition, "storage-failed", text)
    })?;
    Ok(v1::Orphan { container: ContainerId(id).to_string(), definition, ..Default::default() })
}

/// Returns the volume with these copies, unless the request names a node that has none.
fn of_mirror(copies: &[(Name, FoundCopy)], asked: &v1::FindOrphansRequest) -> Result<Option<v1::Orphan>, Problem> {
    let own = || copies.iter().filter(|(node, _)| node.as_str() == asked.node);
    let chosen = match adoption::current(&copies.iter().map(|(_, copy)| copy).collect::<Vec<_>>()) {
        _ if !asked.node.is_empty() && own().next().is_none() => return Ok(None),
        Ok(place) => Ok(&copies[place]),
        Err(doubt) => {
            let accepted =
                own().filter(|(_, copy)| asked.accept_data_loss && copy.is_complete && doubt != Doubt::Taken);
            accepted.max_by_key(|(_, copy)| copy.born).ok_or(doubt)
        }
    };
    let defined = || copies.iter().find(|(_, copy)| !copy.definition.is_empty());
    let (node, source) =
        chosen.ok().filter(|(_, copy)| !copy.definition.is_empty()).or_else(defined).unwrap_or(&copies[0]);
    let mut orphan = orphan(node, source.volume, &source.definition)?;
    match chosen {
        Ok((node, FoundCopy { folder, bytes, .. })) => {
            orphan.copy = Some(v1::OrphanCopy { node: node.to_string(), folder: folder.to_string(), bytes: *bytes });
        }
        Err(doubt) => {
            let nodes: Vec<&str> = copies.iter().map(|(node, _)| node.as_str()).collect();
            let remedy = match doubt {
                Doubt::Taken => "if that has failed, discard what `quoratectl storage leftovers` lists of it",
                _ => "add the node with the other disk, or give --node NODE --accept-data-loss",
            };
            orphan.doubt = format!("{doubt} (found on {}); {remedy}", nodes.join(", "));
        }
    }
    Ok(Some(orphan))
}
