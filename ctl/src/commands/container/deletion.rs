//! `container delete` and `container undelete`.

use anyhow::{Context, Result};
use clap::Args;
use proto::{Problem, v1};
use tonic::Code;

use super::display::state;
use super::{Target, awaited, get, ordered};
use crate::client::Failure;
use crate::session::{Session, WaitStatus};

#[derive(Args)]
pub struct Undelete {
    /// Name that it had, or its id; of several with one name, the one that was deleted last
    container: String,
    /// Name that it gets [default: the one that it had]
    #[arg(long = "as", value_name = "NAME", default_value = "", hide_default_value = true)]
    name: String,
    /// Bring it back although one of its shared disks or folders is gone
    #[arg(long)]
    force: bool,
}

pub(super) async fn delete(session: &Session, Target { container, wait, planning }: Target) -> Result<()> {
    // By id, since a new container may get the name meanwhile.
    // One that is not found was deleted by an earlier call with this request id, or the order is refused.
    let id = match wait.or(false) {
        true => get(session, &container).await.map(|found| found.id).map(Some).or_else(|error| {
            matches!(error.downcast_ref(), Some(Failure::Problem(Problem { code: Code::NotFound, .. })))
                .then_some(None)
                .ok_or(error)
        })?,
        false => None,
    };
    let request = v1::DeleteContainerRequest { request_id: String::new(), container: container.clone() };
    let Some(change) = planning.order(session, request, &format!("delete {container}")).await? else { return Ok(()) };
    if !wait.or(false) {
        return ordered(session, &change, &format!("{container} is being deleted"));
    }
    let reference = id.map_or_else(|| container.clone(), |id| format!("@{id}"));
    let awaited = awaited("deleting", &container, &reference, change.revision);
    let gone = session.until(awaited, async || {
        let request = v1::GetContainerRequest { container: reference.clone(), ..Default::default() };
        match session.client.ask(request).await {
            Ok(reply) => Ok(WaitStatus::NotYet(state(&reply.container.unwrap_or_default()))),
            Err(Failure::Problem(Problem { code: Code::NotFound, .. })) => Ok(WaitStatus::Reached(())),
            Err(failure) => Err(failure.into()),
        }
    });
    gone.await?;
    ordered(session, &change, &format!("{container} is deleted"))
}

pub(super) async fn undelete(session: &Session, Undelete { container, name, force }: Undelete) -> Result<()> {
    let request = v1::UndeleteContainerRequest { request_id: String::new(), container: container.clone(), name, force };
    let reply = session.client.ask(request).await.with_context(|| format!("undelete {container}"))?;
    let name = reply.spec.as_ref().map_or(&container, |spec| &spec.name);
    // Its event names what it has lost meanwhile.
    let filter = v1::EventFilter {
        container: format!("@{}", reply.container),
        kinds: vec!["container-undeleted".to_owned()],
        ..Default::default()
    };
    let events =
        session.client.ask(v1::ListEventsRequest { filter: Some(filter), last: 1, ..Default::default() }).await;
    let back = events.ok().and_then(|mut it| it.events.pop()).map_or(format!("{name} is back"), |it| it.text);
    session.print("CreateContainerReply", &reply, || format!("{back}; `quoratectl container start {name}` starts it"));
    Ok(())
}
