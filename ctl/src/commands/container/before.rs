//! Reads a container before a change, so that a command can wait until it differs.

use anyhow::{Context, Result};
use proto::v1;

use crate::session::Session;

#[derive(Default)]
pub(super) struct Before {
    container: v1::Container,
    revision: u64,
}

impl Before {
    /// Reads nothing unless the command `waits`.
    pub async fn read(session: &Session, container: &str, waits: bool) -> Result<Before> {
        if !waits {
            return Ok(Before::default());
        }
        let request = v1::GetContainerRequest { container: container.to_owned(), ..Default::default() };
        let reply = session.client.ask(request).await.with_context(|| format!("read {container}"))?;
        Ok(Before { container: reply.container.unwrap_or_default(), revision: reply.revision })
    }

    /// Returns the container as it was before `change`. It is empty if the request id was repeated, because then the
    /// change is older than the reading.
    pub fn of(self, change: &v1::Change) -> v1::Container {
        if change.revision > self.revision { self.container } else { v1::Container::default() }
    }
}
