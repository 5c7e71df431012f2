//! `cluster shutdown` and `cluster resume`.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use proto::v1::{self, ShutdownStage};

use crate::args;
use crate::errors::CliError;
use crate::output::{count, dash, table, time};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

/// Maximum number of containers that a line of progress names.
const NAMED_MAX: usize = 5;

#[derive(Args)]
pub struct Shutdown {
    /// Time limit, for example 5m. Containers stop out of order if their stop grace requires it; the command fails if
    /// any is left then [default: long enough for every grace]
    #[arg(long, value_name = "TIME", value_parser = args::positive_millis)]
    within: Option<u64>,
    /// Show which containers would stop, in which order and how long that may take; change nothing
    #[arg(long, alias = "dry-run")]
    plan: bool,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(session: &Session, Shutdown { within, plan, wait }: Shutdown) -> Result<()> {
    if plan {
        let reply = progress(session).await?;
        session.print("GetShutdownReply", &reply, || plan_text(&reply, within));
        return Ok(());
    }
    let request = v1::ShutDownRequest { request_id: String::new(), within_ms: within.unwrap_or_default() };
    if !wait.or(true) {
        return session.change(request, "shut the cluster down", "the cluster shuts down").await;
    }
    let change = session.order(request, "shut the cluster down").await?;
    let next = "the shutdown goes on; `quoratectl cluster resume` starts the containers again";
    let kinds = ["container-closed", "shutdown-done", "cluster-resumed"];
    let awaited = Awaited {
        what: "shutting down".to_owned(),
        next: next.to_owned(),
        patience: Duration::from_millis(progress(session).await?.left_ms) + PATIENCE,
        from: change.revision,
        about: v1::EventFilter { kinds: kinds.map(str::to_owned).into(), ..Default::default() },
    };
    let done = session.until(awaited, async || {
        let reply = progress(session).await?;
        Ok(match reply.stage() {
            _ if reply.revision < change.revision => WaitStatus::NotYet("no majority answers".to_owned()),
            ShutdownStage::Done => WaitStatus::Reached(reply),
            ShutdownStage::None => bail!("the cluster has resumed before it had shut down"),
            ShutdownStage::Overdue => {
                bail!(CliError::late(format!("the time limit has passed: {}", left(&reply)), next))
            }
            ShutdownStage::Stopping | ShutdownStage::Unspecified => WaitStatus::NotYet(left(&reply)),
        })
    });
    let done = done.await?;
    if done.unsealed > 0 {
        let volumes = count(done.unsealed as u32, "mirrored volume");
        eprintln!("warning: {volumes} may need both nodes to start again; see `quoratectl storage show`");
    }
    session.print("GetShutdownReply", &done, || format!("{}\nthe machines may be switched off now", done.text));
    Ok(())
}

pub async fn resume(session: &Session) -> Result<()> {
    let change = session.order(v1::ResumeClusterRequest::default(), "resume the cluster").await?;
    let text = if change.changed == Some(false) { "the cluster is not shut down" } else { "the cluster has resumed" };
    session.print("Change", &change, || text.to_owned());
    Ok(())
}

async fn progress(session: &Session) -> Result<v1::GetShutdownReply> {
    session.client.ask(v1::GetShutdownRequest::default()).await.context("read the state of the shutdown")
}

fn left(reply: &v1::GetShutdownReply) -> String {
    let named: Vec<_> =
        reply.stops.iter().take(NAMED_MAX).map(|it| format!("{} on {}", it.container, it.node)).collect();
    match reply.remaining.saturating_sub(named.len() as u64) {
        // A reboot or an update program may be left, which only the text names.
        _ if named.is_empty() && (reply.unsealed == 0 || reply.left_ms == 0) => reply.text.clone(),
        _ if named.is_empty() => "waiting for the mirrors".to_owned(),
        0 => format!("waiting for {}", named.join(", ")),
        more => format!("waiting for {} and {more} more", named.join(", ")),
    }
}

fn plan_text(reply: &v1::GetShutdownReply, limit_ms: Option<u64>) -> String {
    let Some(longest) = reply.stops.last().map(|it| it.within_ms) else { return "no container runs".to_owned() };
    let row = |it: &v1::ShutdownStop| {
        vec![it.container.clone(), it.node.clone(), dash(&it.after.join(", ")), time(it.grace_ms), time(it.within_ms)]
    };
    let rows = table(&["container", "node", "stops after", "grace", "ends within"], reply.stops.iter().map(row));
    let risk = match limit_ms {
        Some(limit) if reply.stops.iter().any(|it| it.grace_ms >= limit) => "; the time limit is shorter than a grace",
        Some(limit) if limit < longest => "; to keep the time limit, some may stop out of turn",
        _ => "",
    };
    let containers = count(reply.remaining as u32, "container");
    format!("{}\n\nstopping {containers} takes at most {}{risk}", rows.trim_end(), time(longest))
}
