//! `container wait`.

use std::time::Instant;

use anyhow::Result;
use clap::{Args, ValueEnum};
use proto::v1;

use super::display::runs;
use crate::commands::waiting::until;
use crate::session::Session;

#[derive(Args)]
pub struct Wait {
    /// Name of the container, or @ID
    container: String,
    /// State to wait for
    #[arg(long = "for", value_enum, value_name = "STATE", default_value = "running")]
    state: State,
}

#[derive(Clone, Copy, ValueEnum)]
enum State {
    Running,
    Stopped,
    Deleted,
}

pub(super) async fn run(session: &Session, Wait { container, state }: Wait) -> Result<()> {
    let state = match state {
        State::Running => v1::DesiredState::Running,
        State::Stopped => v1::DesiredState::Stopped,
        State::Deleted => v1::DesiredState::Deleted,
    };
    let reply = until(session, &container, state, Instant::now()).await?;
    session.print("WaitContainerReply", &reply, || match &reply.container {
        Some(found) if state == v1::DesiredState::Running => runs(&container, found, session.is_wide()),
        Some(_) => format!("{container} is stopped"),
        None => format!("{container} is deleted"),
    });
    Ok(())
}
