//! `container move`: orders a move, waits for its end, and says by which method it went.

use anyhow::{Result, bail};
use proto::v1;

use super::before::Before;
use super::display::{node_of, runs, state};
use super::{Target, awaited, get, moved, ordered};
use crate::commands::warnings::LOSSES;
use crate::output::time;
use crate::session::{Session, WaitStatus};

pub(super) async fn run(session: &Session, target: Target, to: String, method: v1::MoveMethod) -> Result<()> {
    let Target { container, wait, planning } = target;
    let before = Before::read(session, &container, wait.or(true)).await?;
    let (request_id, name) = (String::new(), container.clone());
    let request = v1::MoveContainerRequest { request_id, container: name, node: to, method: method.into() };
    let Some(change) = planning.order(session, request, &format!("move {container}")).await? else { return Ok(()) };
    if method == v1::MoveMethod::Rehearsal {
        return match wait.or(true) {
            true => rehearsed(session, &container, change.revision).await,
            false => ordered(session, &change, &format!("{container} is rehearsing a live migration")),
        };
    }
    if !wait.or(true) {
        return ordered(session, &change, &format!("{container} is being moved"));
    }
    let before = before.of(&change);
    let moved = moved(session, &container, &before, change.revision).await;
    let events = events_since(session, &container, change.revision).await;
    let last = |kind: &str| events.iter().rfind(|event| event.kind == kind);
    let loss = events.iter().rfind(|event| LOSSES.contains(&&*event.kind));
    let moved = match (moved, loss) {
        (Err(error), Some(loss)) => {
            eprintln!("warning: {}", loss.text);
            return Err(error);
        }
        (Ok(moved), Some(loss)) => {
            bail!("{}; {}", runs(&container, &moved, session.is_wide()), loss.text)
        }
        (moved, _) => moved?,
    };
    let how = match (last("memory-resumed"), last("moves-by-restart")) {
        _ if node_of(&before).is_none() || events.is_empty() => String::new(),
        (Some(_), _) => "\nmigrated live, with its memory and connections".to_owned(),
        (None, Some(why)) => format!("\n{}", why.text),
        (None, None) => match before.move_outlook.filter(|it| !it.reason.is_empty()) {
            Some(outlook) if method != v1::MoveMethod::Restart => format!("\nmoved by restart: {}", outlook.reason),
            _ => "\nmoved by restart".to_owned(),
        },
    };
    session.print("Container", &moved, || runs(&container, &moved, session.is_wide()) + &how);
    Ok(())
}

/// Waits for the end of the rehearsal that was ordered at revision `from`, and prints its result.
async fn rehearsed(session: &Session, container: &str, from: u64) -> Result<()> {
    const ENDS: [&str; 5] =
        ["rehearsal-passed", "handover-aborted", "memory-lost", "container-closed", "container-displaced"];
    let ended = session.until(awaited("rehearsing a move of", container, container, from), async || {
        let now = get(session, container).await?;
        let events = events_since(session, container, from).await;
        Ok(match events.into_iter().find(|event| ENDS.contains(&&*event.kind)) {
            Some(end) => WaitStatus::Reached(end),
            None => WaitStatus::NotYet(state(&now)),
        })
    });
    let end = ended.await?;
    if end.kind != ENDS[0] {
        bail!("the rehearsal has failed: {}", end.text);
    }
    session.print("Event", &end, || end.text.clone());
    Ok(())
}

/// Returns the events of a container from that revision on; none if they cannot be read, for the move is done anyway.
async fn events_since(session: &Session, container: &str, from_revision: u64) -> Vec<v1::Event> {
    let filter = Some(v1::EventFilter { container: container.to_owned(), ..v1::EventFilter::default() });
    let request = v1::ListEventsRequest { from_revision, filter, ..Default::default() };
    session.client.ask_all(request).await.map(|reply| reply.events).unwrap_or_default()
}

/// Describes the planned moves that a container allows, and how one would go now.
pub(super) fn outlook(container: &v1::Container) -> String {
    let allowed = match container.spec.as_ref().map(v1::ContainerSpec::moves) {
        Some(v1::Moves::LiveOnly) => Some("live only".to_owned()),
        Some(v1::Moves::Restart) => Some("by restart only".to_owned()),
        Some(v1::Moves::Never) => Some("only by `container move`".to_owned()),
        _ => None,
    };
    let now = container.move_outlook.as_ref().map(|outlook| match outlook.method() {
        v1::MoveMethod::Live => format!("can migrate live, with a pause of about {}", time(outlook.pause_ms)),
        _ => format!("would not migrate live: {}", outlook.reason),
    });
    let pause_max = container.spec.as_ref().map(|spec| spec.pause_max_ms).filter(|millis| *millis > 0);
    let pause_max = pause_max.map(|millis| format!("may pause for {}", time(millis)));
    allowed.into_iter().chain(pause_max).chain(now).collect::<Vec<_>>().join("; ")
}

/// Moves a container to another storage, and waits until its files are there and it runs again.
pub async fn to_storage(
    session: &Session,
    target: Target,
    storage: String,
    node: String,
    disk_bytes: u64,
) -> Result<()> {
    let doing = format!("move {} to storage {storage}", target.container);
    let request = v1::MoveToStorageRequest {
        request_id: String::new(),
        container: target.container.clone(),
        storage,
        node,
        disk_bytes,
    };
    crate::commands::runs::order(session, request, &doing, target.wait).await.map_err(|error| match error {
        _ if error.to_string().contains("No space left") => {
            error.context("its files do not fit there; give it more with --disk, or free space on that storage")
        }
        error => error,
    })?;
    if !target.wait.or(true) {
        return Ok(());
    }
    let moved = super::get(session, &target.container).await?;
    if moved.desired() == v1::DesiredState::Running && moved.state() != v1::ContainerState::Held {
        super::running(session, &target.container, &format!("@{}", moved.id), (moved.since_revision, moved.epoch))
            .await?;
    }
    Ok(())
}

/// Renames a container, and says what that means for its next move.
pub async fn rename(session: &Session, container: String, name: String) -> Result<()> {
    let request =
        v1::RenameContainerRequest { request_id: String::new(), container: container.clone(), name: name.clone() };
    let change = session.order(request, &format!("rename {container}")).await?;
    super::ordered(session, &change, &format!("{container} is now called {name}"))?;
    if super::get(session, &name).await.is_ok_and(|renamed| renamed.runs_as.is_some()) {
        eprintln!(
            "{name} keeps its old host name until its next start, so it cannot migrate live: \
             a drain or an update restarts it. `quoratectl container restart {name}` does that now."
        );
    }
    Ok(())
}
