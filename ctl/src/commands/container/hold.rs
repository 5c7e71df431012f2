//! `container hold`: suspends the restarts and failovers of a container, or only its health checks.

use anyhow::Result;
use clap::Args;
use proto::v1;

use crate::args;
use crate::output::{time, utc};
use crate::session::Session;

/// Time for which `--checks-only` suspends the checks without `--for`.
const USUAL_MS: u64 = 30 * 60 * 1_000;

#[derive(Args)]
pub struct Hold {
    /// Name of the container, or @ID
    container: String,
    /// Reason, shown with the container
    #[arg(long, required_unless_present = "checks_only")]
    reason: Option<String>,
    /// Suspend only its health checks, as for an upgrade inside; it still fails over, and restarts if it exits
    #[arg(long)]
    checks_only: bool,
    /// With --checks-only: time until the checks resume, at most 24h [default: 30m]
    #[arg(long = "for", value_name = "TIME", value_parser = args::millis, requires = "checks_only")]
    for_ms: Option<u64>,
}

pub(super) async fn run(session: &Session, Hold { container, reason, checks_only, for_ms }: Hold) -> Result<()> {
    let (doing, unhold) = (format!("hold {container}"), format!("`quoratectl container unhold {container}`"));
    let (request_id, reason) = (String::new(), reason.unwrap_or_default());
    if !checks_only {
        let done = format!("{container} is on hold; {unhold} ends the hold");
        return session.change(v1::HoldContainerRequest { request_id, container, reason }, &doing, &done).await;
    }
    let for_ms = for_ms.unwrap_or(USUAL_MS);
    let done = format!("the health checks of {container} are suspended for {}; {unhold} resumes them", time(for_ms));
    session.change(v1::HoldChecksRequest { request_id, container, for_ms, reason }, &doing, &done).await
}

/// Describes the suspension of a container's checks; empty if there is none.
pub(super) fn of_checks(container: &v1::Container) -> String {
    let Some(upkeep) = container.upkeep.as_ref().filter(|it| it.checks_held_until_unix_ms != 0) else {
        return String::new();
    };
    let reason = if upkeep.checks_hold.is_empty() { String::new() } else { format!(": {}", upkeep.checks_hold) };
    format!("health checks suspended until {} UTC{reason}", utc(upkeep.checks_held_until_unix_ms))
}
