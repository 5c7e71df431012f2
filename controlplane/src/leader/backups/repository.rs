//! Has a node read a repository for a caller who waits.

use cluster::query::backups::{keeps_files, knows_records};
use cluster::{Node, Repository, State};
use proto::Problem;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task, backup_task};
use tonic::Code;

use crate::agents::tasks;
use crate::member::ActiveMember;

/// Number of nodes that are tried, because one may lack restic or the folder.
const NODES_MAX: usize = 3;

async fn ask_node(
    active: &ActiveMember,
    node: &Node,
    repository: &Repository,
    what: backup_task::What,
) -> Result<Result<wire::BackupTaskDone, wire::TaskFailed>, Problem> {
    let task = wire::BackupTask { repository: Some(repository.into()), what: Some(what), ..Default::default() };
    let awaited = tasks::ask_one(active, node, agent_task::What::Backup(task)).await?;
    match tasks::last_word(&node.name, awaited, drop).await? {
        Report::Backup(done) => Ok(Ok(done)),
        Report::Failed(failed) => Ok(Err(failed)),
        _ => Err(tasks::off_topic(&node.name)),
    }
}

/// Has `node` open the repository. The node's own fault does not name the node.
pub async fn open_on(
    active: &ActiveMember,
    node: &Node,
    repository: &Repository,
) -> Result<wire::BackupTaskDone, String> {
    let answer = ask_node(active, node, repository, backup_task::What::Open(false)).await;
    answer.map_err(|problem| problem.message.to_string())?.map_err(|failed| failed.text)
}

/// Returns the first answer, or the first failure.
pub async fn ask_any(
    active: &ActiveMember,
    state: &State,
    repository: &Repository,
    what: backup_task::What,
) -> Result<wire::BackupTaskDone, Problem> {
    let mut nodes: Vec<&Node> = state.nodes().map(|node| &**node).filter(|node| node.up().is_some()).collect();
    let is_old = |node: &Node| (!knows_records(state, node.id), !keeps_files(state, node.id));
    nodes.sort_by_key(|node| (!active.sessions.has(node.id), is_old(node), !node.accepts_new_work()));
    let mut first = None;
    for node in nodes.into_iter().take(NODES_MAX) {
        let answer = ask_node(active, node, repository, what.clone()).await;
        match answer.and_then(|answer| answer.map_err(|failed| tasks::failed_there(&node.name, failed))) {
            Ok(done) => return Ok(done),
            Err(problem) if IS_OF_THE_TARGET.contains(&&*problem.reason) => return Err(problem),
            Err(problem) => first = first.or(Some(problem)),
        }
    }
    Err(first.unwrap_or_else(|| {
        Problem::new(Code::FailedPrecondition, "no-node", "no node is up, and only nodes open repositories")
            .hint("`quoratectl node list` shows the nodes")
    }))
}

/// Reasons for which every node would fail alike.
const IS_OF_THE_TARGET: [&str; 2] = ["no-such-backup", "wrong-password"];
