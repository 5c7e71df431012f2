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

/// Warns of what live migrations have lost from that revision on, for commands that move many containers.
pub async fn warn_of_losses(session: &Session, from_revision: u64) {
    // One request for each, because an older member refuses a kind that it does not know.
    for kind in LOSSES {
        let filter = Some(v1::EventFilter { kinds: vec![kind.to_owned()], ..v1::EventFilter::default() });
        let request = v1::ListEventsRequest { from_revision, filter, ..Default::default() };
        for event in session.client.ask_all(request).await.map(|reply| reply.events).unwrap_or_default() {
            eprintln!("warning: {}", event.text);
        }
    }
}
