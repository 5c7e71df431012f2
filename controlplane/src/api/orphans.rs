//! Finds the volumes that other clusters have left on a storage. On a mirror it compares the copies of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::BackupCommand;
use cluster::query::volumes::adoption::{self, Doubt, FoundCopy};
use cluster::{Command, ContainerId, Name, State, Storage};
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, v1};
use tonic::Code;

use super::leftovers::ReadableStorage;
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::gateway::Failure;

pub async fn find(active: Arc<ActiveMember>, asked: v1::FindOrphansRequest) -> Result<v1::FindOrphansReply, Failure> {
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
        found.definitions.keys().copied().chain(found.copies.iter().map(|it| it.volume)).max()
    };
    let next = answers.iter().filter(|(_, found)| found.more).filter_map(|(_, found)| last(found)).min();
    let (mut orphans, mut volumes) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (node, found) in answers {
        for (id, text) in found.definitions {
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
