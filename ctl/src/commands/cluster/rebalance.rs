//! `cluster rebalance`: begins a pass and follows it to its end.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use proto::v1;

use crate::commands::plan::Planning;
use crate::commands::warnings::ensure_no_losses;
use crate::session::{Awaited, Session, Wait, WaitStatus};

#[derive(Args)]
pub struct Rebalance {
    /// Leave containers where they are if they would have to be restarted
    #[arg(long)]
    live_only: bool,
    /// End the rebalancing that is under way, after its present move
    #[arg(long, conflicts_with_all = ["live_only", "plan", "as_planned"])]
    abort: bool,
    #[command(flatten)]
    planning: Planning,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(session: &Session, Rebalance { live_only, abort, planning, wait }: Rebalance) -> Result<()> {
    if abort {
        return session
            .change(v1::AbortRebalanceRequest::default(), "abort rebalancing", "rebalancing has ended")
            .await;
    }
    let request = v1::RebalanceRequest { request_id: String::new(), live_only };
    let Some(change) = planning.order(session, request, "rebalance").await? else { return Ok(()) };
    if !wait.or(true) {
        session.print_change(&change, "rebalancing has begun");
        return Ok(());
    }
    let kinds = ["handover-begun", "handover-aborted", "group-placed", "container-running"];
    let awaited = Awaited {
        what: "rebalancing".to_owned(),
        next: "`quoratectl cluster rebalance --abort` ends it".to_owned(),
        patience: Duration::from_secs(2 * 60 * 60),
        from: change.revision,
        about: v1::EventFilter { kinds: kinds.map(str::to_owned).into(), ..Default::default() },
    };
    let ended = session.until(awaited, async || {
        let now = session.client.ask(v1::GetRebalanceRequest::default()).await?;
        Ok(match now.moves {
            _ if !now.is_under_way && now.revision >= change.revision => WaitStatus::Reached(now),
            0 => WaitStatus::NotYet("its first move waits".to_owned()),
            moves => WaitStatus::NotYet(format!("move {moves}, of {} to {}", now.container, now.to)),
        })
    });
    let ended = ended.await;
    let losses = ensure_no_losses(session, change.revision).await;
    let ended = ended?;
    session.print("GetRebalanceReply", &ended, || format!("rebalancing has ended: {}", ended.outcome));
    anyhow::ensure!(!ended.has_failed, "rebalancing has not finished its work");
    losses
}
