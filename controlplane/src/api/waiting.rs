//! Waits for the state of a container. The leader says how far the log is; then the member that was asked follows its own
//! copy of the state, so a change of leader does not end the call.

use std::time::Duration;

use cluster::{ContainerId, State};
use proto::convert::{request, view};
use proto::{Problem, methods, v1};
use tonic::{Code, Request};

use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, Repeat};

const TIMEOUT_USUAL: Duration = Duration::from_secs(300);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// Shortest time between two looks, so that many waiting calls cost little while the log is busy.
const PACE: Duration = Duration::from_millis(10);
/// Interval at which the leader is asked again about a node that it does not hear.
const CONTACT_PACE: Duration = Duration::from_millis(100);

pub async fn wait(
    gateway: &Gateway,
    call: Request<v1::WaitContainerRequest>,
) -> Result<v1::WaitContainerReply, Problem> {
    let (context, asked) = (CallContext::of(&call), call.into_inner());
    let timeout = Some(Duration::from_millis(asked.timeout_ms)).filter(|it| !it.is_zero()).unwrap_or(TIMEOUT_USUAL);
    if timeout > TIMEOUT_MAX {
        return Err(Problem::invalid("timeout_ms", "is longer than an hour"));
    }
    let wanted = match v1::DesiredState::try_from(asked.state) {
        Ok(v1::DesiredState::Unspecified) => v1::DesiredState::Running,
        known => known.map_err(|_| Problem::invalid("state", format!("value {} is not known here", asked.state)))?,
    };
    let (is_passed_on, until) = (context.passed_on, tokio::time::Instant::now() + timeout);
    let _place = gateway.streams().enter()?;
    let late = |now: &str| Problem::new(Code::DeadlineExceeded, "not-in-time", format!("{}: {now}", asked.container));
    let newest = loop {
        let newest = gateway.ask_leader(
            context.clone(),
            methods::container::WAIT,
            Repeat::Reads,
            asked.clone(),
            async |active, asked: v1::WaitContainerRequest| {
                let state = active.handle.read().await?;
                Ok(v1::WaitContainerReply {
                    container: out_of_contact(&active, &state, &asked.container),
                    revision: state.revision().0,
                })
            },
        );
        let newest = newest.await?.into_inner();
        match &newest.container {
            _ if is_passed_on => return Ok(newest),
            Some(container) if wanted == v1::DesiredState::Running && tokio::time::Instant::now() >= until => {
                return Err(late(&described(container)));
            }
            Some(_) if wanted == v1::DesiredState::Running => tokio::time::sleep(CONTACT_PACE).await,
            _ => break newest,
        }
    };
    let mut views = gateway.active()?.handle.views();
    let (mut id, mut now) = (None, "this member is behind the leader".to_owned());
    loop {
        let view = std::sync::Arc::clone(&views.borrow_and_update());
        if view.has_lost_majority {
            return Err(error::no_quorum());
        }
        if let Some(state) = view.state.as_ref().filter(|state| state.revision().0 >= newest.revision) {
            let container = find(state, &asked.container, &mut id);
            let reply = |container| Ok(v1::WaitContainerReply { container, revision: state.revision().0 });
            match container {
                Err(gone) if gone.code == Code::NotFound && wanted == v1::DesiredState::Deleted => return reply(None),
                Err(problem) => return Err(problem),
                Ok(container) if is_reached(&container, wanted)? => return reply(Some(container)),
                Ok(container) => now = described(&container),
            }
        }
        drop(view);
        tokio::time::sleep(PACE).await;
        match tokio::time::timeout_at(until, views.changed()).await {
            Ok(Ok(())) if tokio::time::Instant::now() < until => {}
            Ok(Err(_)) => return Err(Problem::new(Code::Unavailable, "ending", "this member is being stopped")),
            _ => return Err(late(&now)),
        }
    }
}

/// Returns the container if the state calls it ready, but the leader does not hear its node. After a cold start, or just
/// after a crash, that state describes the past.
fn out_of_contact(active: &ActiveMember, state: &State, reference: &str) -> Option<v1::Container> {
    let container = request::container(state, "container", reference)
        .ok()
        .filter(|it| cluster::query::readiness::is_ready(state, it))?;
    let node = container.assignment()?.node;
    let is_silent =
        !active.sessions.has(node) || active.handle.status().nodes.get(&node).is_some_and(|seen| seen.suspect);
    is_silent.then(|| view::container(state, container, |_| true))
}

/// Keeps to the container that was found first, because another may get its name.
fn find(state: &State, reference: &str, id: &mut Option<ContainerId>) -> Result<v1::Container, Problem> {
    let by_id = id.map(|id| format!("@{id}"));
    let container = request::container(state, "container", by_id.as_deref().unwrap_or(reference))?;
    *id = Some(container.id);
    Ok(view::container(state, container, |_| false))
}

/// Errs if waiting cannot help.
fn is_reached(container: &v1::Container, wanted: v1::DesiredState) -> Result<bool, Problem> {
    let name = container.spec.as_ref().map_or("", |spec| &spec.name);
    let cannot_start = container.upkeep.as_ref().map_or("", |upkeep| &upkeep.cannot_start);
    let obstacle = match (wanted, container.state()) {
        _ if container.desired() != wanted => {
            format!("has the desired state {}", word(container.desired().as_str_name()))
        }
        (v1::DesiredState::Running, v1::ContainerState::Running) => return Ok(container.is_ready),
        (v1::DesiredState::Running, v1::ContainerState::Held) => format!("is held: {}", container.text),
        (v1::DesiredState::Running, _) if !cannot_start.is_empty() => format!("cannot start: {cannot_start}"),
        (wanted, state) => return Ok(wanted == v1::DesiredState::Stopped && state == v1::ContainerState::Stopped),
    };
    Err(Problem::new(Code::FailedPrecondition, "wrong-state", format!("{name} {obstacle}")))
}

fn described(container: &v1::Container) -> String {
    let state = word(container.state().as_str_name());
    match container.text.as_str() {
        "" => format!("it is still {state}"),
        text if container.state() == v1::ContainerState::Running => format!("it runs, but {text}"),
        text => format!("it is still {state}: {text}"),
    }
}

fn word(name: &str) -> String {
    name.rsplit('_').next().unwrap_or(name).to_lowercase()
}
