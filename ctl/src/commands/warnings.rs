//! Notes and warnings that several commands print after their work.

use proto::v1;

use crate::session::Session;

/// Prints a note if a start that was just ordered must wait for the end of a shutdown.
pub async fn note_delayed_start(session: &Session) {
    // Older members lack this call.
    if let Some(reply) =
        session.client.ask(v1::GetShutdownRequest::default()).await.ok().filter(|reply| !reply.text.is_empty())
    {
        eprintln!("note: nothing starts for now: {}", reply.text);
    }
}

/// The kinds of events that tell of a live migration that has done harm.
pub const LOSSES: [&str; 2] = ["memory-lost", "network-state-lost"];

/// Prints what live migrations have lost from that revision on, and errs if there is anything. For commands that move
/// many containers.
pub async fn ensure_no_losses(session: &Session, from_revision: u64) -> anyhow::Result<()> {
    let filter = Some(v1::EventFilter { kinds: LOSSES.map(str::to_owned).into(), ..v1::EventFilter::default() });
    let request = v1::ListEventsRequest { from_revision, filter, ..Default::default() };
    let events = session.client.ask_all(request).await?.events;
    events.iter().for_each(|event| eprintln!("{}", event.text));
    anyhow::ensure!(events.is_empty(), "not every container has migrated unharmed; see `quoratectl alarms`");
    Ok(())
}
