//! Lets one node send files to another. The leader only passes the receiver's key and ticket on.

use cluster::{Names as _, Node, NodeId, State, Template, TemplateSight};
use proto::Problem;
use proto::wire::backup_task::What;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};

use crate::agents::tasks;
use crate::member::ActiveMember;

/// The folder of a storage in which a template arrives.
const INCOMING: &str = ".quorate/incoming";

async fn ask(active: &ActiveMember, node: &Node, what: What) -> Result<wire::BackupTaskDone, Problem> {
    let task = wire::BackupTask { what: Some(what), ..wire::BackupTask::default() };
    let awaited = tasks::ask_one(active, node, agent_task::What::Backup(task)).await?;
    match tasks::last_report(&node.name, awaited, drop).await? {
        Report::Backup(done) => Ok(done),
        _ => Err(tasks::off_topic(&node.name)),
    }
}

/// Makes `node` wait for files, and returns how it is reached.
pub async fn expect(
    active: &ActiveMember,
    state: &State,
    node: NodeId,
    order: wire::ExpectFiles,
) -> Result<wire::Receiver, Problem> {
    let gone = || Problem::invalid("node", format!("{} was removed", state.node_name(node)));
    let node = state.node(node).ok_or_else(gone)?;
    ask(active, node, What::ExpectFiles(order)).await?.receiver.ok_or_else(|| tasks::off_topic(&node.name))
}

/// Returns a node other than `to` that has the template, and its path there.
pub fn holder_of<'s>(state: &'s State, template: &Template, to: NodeId) -> Option<(&'s Node, String)> {
    state.nodes().filter(|node| node.id != to && node.up().is_some()).find_map(|node| {
        let report =
            &state.node_report(node.id).filter(|kept| kept.report.feature_level >= cluster::level::VOLUMES)?.report;
        let storage = state.storages().find(|it| report.templates.sight(template, it) == TemplateSight::Present)?;
        Some((&**node, format!("{}/{}", storage.kind.folder(), template.path)))
    })
}

/// Sends a template to the storage with the folder `storage_path` on `to`, and calls `import` with the folder that it has
/// arrived in. The import checks its digest.
pub async fn with_template<T>(
    active: &ActiveMember,
    state: &State,
    ((from, template_path), to): ((&Node, String), &Node),
    storage_path: &str,
    import: impl AsyncFnOnce(String) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let order = wire::ExpectFiles { storage_path: storage_path.to_owned(), ..wire::ExpectFiles::default() };
    let receiver = Some(expect(active, state, to.id, order).await?);
    let imported =
        match ask(active, from, What::SendFiles(wire::SendFiles { receiver, template_path, ..Default::default() }))
            .await
        {
            Ok(_) => import(format!("{storage_path}/{INCOMING}")).await,
            Err(problem) => Err(problem),
        };
    // The next template takes the place of what is left.
    let _ = ask(active, to, What::DropTemplate(storage_path.to_owned())).await;
    imported
}
