//! Waits until a container is in a state, for `container wait` and `apply --wait`.

use std::time::Instant;

use anyhow::{Context, Result, bail};
use proto::v1;

use crate::client::NOT_IN_TIME;
use crate::errors::CliError;
use crate::progress::with_spinner;
use crate::session::{PATIENCE, Session};

/// Time that a member waits in one call, in milliseconds. It is short, so that a frozen member costs little.
const TURN_MS: u64 = 1_000;

/// Waits until the container is in `state`. The time limit counts from `began`.
pub async fn until(
    session: &Session,
    container: &str,
    state: v1::DesiredState,
    began: Instant,
) -> Result<v1::WaitContainerReply> {
    let request = v1::WaitContainerRequest {
        container: container.to_owned(),
        state: state.into(),
        timeout_ms: TURN_MS.min(session.client.within().as_millis() as u64 / 2).max(1),
    };
    let turns = async {
        loop {
            match session.client.ask(request.clone()).await {
                Err(failure) if &*failure.problem().reason != NOT_IN_TIME => {
                    return Err(failure).with_context(|| format!("wait for {container}"));
                }
                Err(failure) if began.elapsed() >= session.patience().unwrap_or(PATIENCE) => {
                    let next = format!("`quoratectl container why {container}` shows what it waits for");
                    // The message begins with the container.
                    bail!(CliError::late(format!("wait for {}", failure.problem().message), next))
                }
                Err(_) => {}
                Ok(reply) => return Ok(reply),
            }
        }
    };
    with_spinner(|| format!("waiting for {container}"), turns).await
}
