//! `cluster update`: begins, steers and shows the update of the nodes.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{ArgGroup, Args};
use proto::v1::{self, UpdateControl, UpdateStatus, UpdateStep};

use crate::args;
use crate::client::Failure;
use crate::commands::plan::Planning;
use crate::commands::warnings::ensure_no_losses;
use crate::errors::CliError;
use crate::output::{facts, table, utc, word};
use crate::session::{Awaited, Session, Wait, WaitStatus};

#[derive(Args)]
#[command(group = ArgGroup::new("steer").conflicts_with_all(["nodes", "step_max", "always_reboot", "stop_blocked", "plan", "as_planned"]))]
pub struct Update {
    /// Nodes to update [default: all but those that are away for maintenance]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Time after which a step fails, such as a program, a drain or a reboot [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    step_max: Option<u64>,
    /// Reboot each node, even if its program does not ask for that
    #[arg(long)]
    always_reboot: bool,
    /// Let containers that cannot leave their node stop for its reboot, instead of failing the update
    #[arg(long)]
    stop_blocked: bool,
    /// Show the last update with the output of each node; with --wait, follow it to its end
    #[arg(long, group = "steer")]
    status: bool,
    /// Finish the present node, and begin no other
    #[arg(long, group = "steer")]
    pause: bool,
    /// Go on after a pause, or try the failed node again
    #[arg(long, group = "steer")]
    resume: bool,
    /// End the update at once; a program that runs is not killed
    #[arg(long, group = "steer")]
    abort: bool,
    #[command(flatten)]
    planning: Planning,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(session: &Session, asked: Update) -> Result<()> {
    let Update { nodes, step_max, always_reboot, stop_blocked, status, pause, resume, abort, planning, wait } = asked;
    let control =
        |control: UpdateControl| v1::ControlUpdateRequest { request_id: String::new(), control: control.into() };
    let change = if status {
        let now = session.client.ask(v1::GetUpdateRequest::default()).await.context("ask for the update")?;
        if wait.or(false) {
            return follow(session, now.revision).await;
        }
        session.print("GetUpdateReply", &now, || shown(&now));
        return Ok(());
    } else if pause {
        return session
            .change(control(UpdateControl::Pause), "pause the update", "the update pauses after the present node")
            .await;
    } else if abort {
        return session.change(control(UpdateControl::Abort), "abort the update", "the update is aborted").await;
    } else if resume {
        session.order(control(UpdateControl::Resume), "resume the update").await?
    } else {
        if step_max == Some(0) {
            bail!(CliError::usage("--step-max cannot be 0: every step would fail"));
        }
        let step_max_ms = step_max.unwrap_or(0);
        let request =
            v1::BeginUpdateRequest { request_id: String::new(), nodes, step_max_ms, always_reboot, stop_blocked };
        let Some(change) = planning.order(session, request, "update the nodes").await? else { return Ok(()) };
        change
    };
    if wait.or(true) {
        return follow(session, change.revision).await;
    }
    session
        .print("Change", &change, || "the update is under way\nnext: `quoratectl cluster update --status`".to_owned());
    Ok(())
}

/// Waits until the update takes no more steps. Errs if it has failed or was aborted.
async fn follow(session: &Session, from: u64) -> Result<()> {
    let awaited = Awaited {
        what: "updating".to_owned(),
        next: "`quoratectl cluster update --status`".to_owned(),
        patience: Duration::from_secs(7 * 24 * 60 * 60),
        from,
        about: v1::EventFilter { kinds: vec!["update-step".to_owned()], ..Default::default() },
    };
    let ended = session.until(awaited, async || {
        let now = match session.client.ask(v1::GetUpdateRequest::default()).await {
            Ok(now) => now,
            Err(Failure::Problem(problem)) if problem.code != tonic::Code::Unavailable => {
                return Err(Failure::Problem(problem).into());
            }
            // The members are restarted too.
            Err(_) => return Ok(WaitStatus::NotYet("no member answers".to_owned())),
        };
        let rests = |it: &v1::NodeUpdate| matches!(it.step(), UpdateStep::Waiting | UpdateStep::Done);
        let goes_on = now.status() == UpdateStatus::Running
            || now.status() == UpdateStatus::Paused && !now.nodes.iter().all(rests);
        let done = now.nodes.iter().filter(|it| it.step() == UpdateStep::Done).count();
        let waits = if now.waits_for.is_empty() { String::new() } else { format!("; it waits for {}", now.waits_for) };
        Ok(if goes_on || now.revision < from {
            WaitStatus::NotYet(format!("{done}/{} nodes{waits}", now.nodes.len()))
        } else {
            WaitStatus::Reached(now)
        })
    });
    let ended = ended.await;
    let losses = ensure_no_losses(session, from).await;
    let ended = ended?;
    let failed = ended.nodes.iter().find(|it| it.step() == UpdateStep::Failed);
    match (ended.status(), failed) {
        (UpdateStatus::Failed, Some(failed)) => bail!(
            "the update has failed at {}: {}; `quoratectl cluster update --status` shows its output, `--resume` tries again",
            failed.node,
            ended.fault
        ),
        (UpdateStatus::Aborted, _) => bail!("the update was aborted"),
        _ => session.print("GetUpdateReply", &ended, || shown(&ended)),
    }
    losses
}

fn shown(update: &v1::GetUpdateReply) -> String {
    if update.status() == UpdateStatus::Unspecified {
        return "there has been no update".to_owned();
    }
    let head = facts(&[
        ("update", word(update.status().as_str_name(), "UPDATE_STATUS_")),
        ("begun", format!("{} UTC", utc(update.begun_unix_ms as i64))),
        ("waits for", update.waits_for.clone()),
        ("fault", update.fault.clone()),
    ]);
    let rows = update.nodes.iter().map(|it| {
        let reboots = if it.reboots { "yes" } else { "-" };
        vec![it.node.clone(), word(it.step().as_str_name(), "UPDATE_STEP_"), reboots.to_owned()]
    });
    let outputs = update.nodes.iter().filter(|it| !it.output.trim().is_empty());
    let outputs =
        outputs.map(|it| format!("\n\noutput of {}:\n  {}", it.node, it.output.trim_end().replace('\n', "\n  ")));
    format!("{head}\n{}{}", table(&["node", "step", "reboot"], rows), outputs.collect::<String>())
}
