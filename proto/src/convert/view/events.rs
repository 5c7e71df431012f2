//! Shows events with names, and with the next step where there is one.

use cluster::{End, Event, Exit, Names as _, Revision, State, Tell as _, WallTime};

use crate::v1;

/// Returns event number `ordinal` of `revision`, with the leader's time `at` and the names in `state`.
pub fn event(state: &State, revision: Revision, ordinal: u32, at: WallTime, event: &Event) -> v1::Event {
    let (node, container) = match event {
        // The object is gone from the state, so its name comes from the event.
        Event::NodeRemoved { name, .. } => (name.to_string(), String::new()),
        Event::ContainerDeleted { name, .. } => (String::new(), name.to_string()),
        event => (
            event.node().map_or_else(String::new, |id| state.node_name(id)),
            event.container().map_or_else(String::new, |id| match state.deleted().get(&id) {
                Some(deleted) => deleted.container.spec.name.to_string(),
                None => state.container_name(id),
            }),
        ),
    };
    let text = event.told(state);
    v1::Event {
        revision: revision.0,
        ordinal,
        kind: event.kind().to_owned(),
        text: format!("{text}{}", next_step(event)),
        node,
        container,
        epoch: event.epoch().map_or(0, |epoch| epoch.0),
        time_unix_ms: i64::try_from(at.0).unwrap_or(i64::MAX),
        actor: if let Event::ContainerDeleted { by, .. } = event { by.to_string() } else { String::new() },
        node_id: event.node().map(|id| id.to_string()).unwrap_or_default(),
        disk: if let Event::Disk { disk, .. } = event { disk.to_string() } else { String::new() },
        detail: event.detail().to_owned(),
        reason: event.reason().map(ToString::to_string).unwrap_or_default(),
        work: if let Event::JobBegun { job, .. } = event { job.told(state).to_string() } else { String::new() },
        container_id: event.container().map(|id| id.to_string()).unwrap_or_default(),
        objects: event.objects(state),
    }
}

/// Returns what an operator may want to do about `event`.
fn next_step(event: &Event) -> String {
    match event {
        Event::ContainerHeld { name, .. } => format!("; `quoratectl container unhold {name}` starts it again"),
        Event::ContainerClosed { name, end: End::Exited(Exit::PoweredOff), .. } => {
            format!("; `quoratectl container start {name}` starts it again")
        }
        _ => String::new(),
    }
}
