//! `operation`: one view of all work that takes long.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use proto::v1::{self, OperationState};

use super::runs;
use crate::errors::CliError;
use crate::output::{dash, facts, is_brief, moment, table, word};
use crate::progress::Progress;
use crate::session::{Session, UNLIMITED};

/// Time that a member waits in one call, in milliseconds.
const TURN_MS: u64 = 1_000;

#[derive(Subcommand)]
pub enum Operation {
    /// Lists the operations that are under way
    #[command(alias = "ls")]
    List {
        /// Also the last 100 that have ended
        #[arg(short, long)]
        all: bool,
        /// Only those of this container
        #[arg(long, default_value = "", hide_default_value = true)]
        container: String,
    },
    /// Shows an operation, and what cancelling it would do
    Show(Target),
    /// Waits until an operation has ended, without a limit unless --timeout gives one; fails if it has failed
    Wait(Target),
    /// Cancels an operation
    Cancel(Target),
}

#[derive(Args)]
pub struct Target {
    /// Id of the operation, as `operation list` shows it
    operation: String,
}

pub async fn run(session: &Session, command: Operation) -> Result<()> {
    match command {
        Operation::List { all, container } => {
            let mut reply = session
                .client
                .ask(v1::ListOperationsRequest { all, container })
                .await
                .context("list the operations")?;
            let left_out = if all && is_brief() { leave_out_manifests(session, &mut reply).await } else { 0 };
            session.print("ListOperationsReply", &reply, || listed(&reply) + &runs::manifests_left_out(left_out));
        }
        Operation::Show(Target { operation }) => {
            let found = get(session, &operation, 0).await?;
            session.print("Operation", &found, || shown(&found));
        }
        Operation::Wait(Target { operation }) => {
            let ended = until_ended(session, &operation).await?;
            ensure!(ended.state() != OperationState::Failed, "{} has failed: {}", ended.work, ended.text);
            session.print("Operation", &ended, || format!("{} is done", ended.work));
        }
        Operation::Cancel(Target { operation }) => {
            let (doing, done) = (format!("cancel {operation}"), format!("{operation} is being cancelled"));
            session.change(v1::CancelOperationRequest { request_id: String::new(), operation }, &doing, &done).await?;
        }
    }
    Ok(())
}

/// Removes the successful backups of the manifest, which follow every change of a definition. Returns their number.
async fn leave_out_manifests(session: &Session, reply: &mut v1::ListOperationsReply) -> usize {
    let runs = session.client.ask_all(v1::ListRunsRequest::default()).await.map(|it| it.runs).unwrap_or_default();
    let is_manifest = |run: &&v1::Run| run.made.as_ref().is_some_and(|made| made.kind() == v1::BackupKind::Cluster);
    let ids: Vec<String> = runs.iter().filter(is_manifest).map(|run| format!("run-{}", run.number)).collect();
    reply.operations.extract_if(.., |it| it.state() == OperationState::Done && ids.contains(&it.id)).count()
}

async fn get(session: &Session, id: &str, wait_ms: u64) -> Result<v1::Operation> {
    let request = v1::GetOperationRequest { operation: id.to_owned(), wait_ms };
    session.client.ask(request).await.with_context(|| format!("read operation {id}"))
}

async fn until_ended(session: &Session, id: &str) -> Result<v1::Operation> {
    let (began, progress) = (Instant::now(), Progress::new(session.format, &format!("waiting for {id}")));
    let mut shown = String::new();
    loop {
        let now = get(session, id, TURN_MS.min(session.client.within().as_millis() as u64 / 4)).await?;
        if !matches!(now.state(), OperationState::Waiting | OperationState::Running) {
            return Ok(now);
        }
        let line = format!("{}: {}", now.work, if now.text.is_empty() { state(&now) } else { now.text });
        if line != shown {
            progress.say(&line);
            shown.clone_from(&line);
        }
        let late = CliError::late(format!("{line}; the cluster keeps working on it"), "");
        ensure!(began.elapsed() < session.patience().unwrap_or(UNLIMITED), late);
    }
}

fn state(operation: &v1::Operation) -> String {
    let percent = operation.percent.map_or(String::new(), |percent| format!(" {percent}%"));
    word(operation.state().as_str_name(), "OPERATION_STATE_") + &percent
}

fn listed(reply: &v1::ListOperationsReply) -> String {
    let row = |it: &v1::Operation| {
        [&it.id, &it.work, &state(it), &moment(it.begun_unix_ms), &it.actor, &it.text].map(|it| dash(it)).to_vec()
    };
    let table = table(&["id", "work", "state", "begun (utc)", "by", "what|note"], reply.operations.iter().map(row));
    match (reply.under_way as usize).saturating_sub(reply.operations.len()) {
        0 if reply.operations.is_empty() => "nothing is under way".to_owned(),
        0 => table,
        more => format!("{table}\nand {more} more"),
    }
}

fn shown(it: &v1::Operation) -> String {
    facts(&[
        ("id", it.id.clone()),
        ("work", it.work.clone()),
        ("state", state(it)),
        ("what|note", it.text.clone()),
        ("container", it.container.clone()),
        ("node", it.node.clone()),
        ("by", it.actor.clone()),
        ("begun (utc)", moment(it.begun_unix_ms)),
        ("ended (utc)", moment(it.ended_unix_ms)),
        ("if cancelled", it.on_cancel.clone()),
    ])
}
