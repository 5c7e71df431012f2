//! Explains why a program of `container exec` did not end by itself: its connection was lost, or its container ended.

use std::time::{Duration, Instant};

use proto::Problem;
use proto::v1::{self, ContainerState, DesiredState};
use tonic::{Code, Status};

use super::display::{node_of, state};
use super::get;
use crate::session::Session;

/// Exit codes of SIGHUP, SIGKILL and SIGTERM, which the programs of a container get when it ends.
const ENDED_FROM_OUTSIDE: [i32; 3] = [129, 137, 143];
/// Time limit of one look at the container. Nobody asked for it, so it may not hold up the command for long.
pub(super) const LOOK_WITHIN: Duration = Duration::from_secs(1);
/// The same if the exit code depends on it: long enough for an election.
pub(super) const DECIDING_LOOK_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time for a node to report that a container ends. The program's exit code arrives earlier.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// Time to wait for the end of a stop, because only then the node reports its reason.
const STOPPED_WITHIN: Duration = Duration::from_secs(5);

/// Returns the error for a connection that broke with `status`. Its code and reason are kept.
pub(super) fn lost(container: &str, status: &Status) -> Problem {
    let mut problem = Problem::from(status);
    // The errors of the transport say no more than "h2 protocol error".
    if matches!(problem.code, Code::Unknown | Code::Internal | Code::Cancelled | Code::Unavailable) {
        problem.message =
            format!("the member that carried it is gone or cannot be reached ({})", problem.message).into();
    }
    problem.hint(format!(
        "if the program still runs, it gets SIGHUP and a minute to end; `quoratectl container why {container}` shows \
         whether the container runs"
    ))
}

pub(super) async fn look(session: &Session, container: &str, within: Duration) -> Option<v1::Container> {
    tokio::time::timeout(within, get(session, container)).await.ok()?.ok()
}

/// Why a program has ended.
pub(super) enum Cause {
    Own,
    /// The end or the move of its container, in words.
    Container(String),
    /// A signal has ended it, and the cluster has not told in time whether its container still runs.
    Unknown,
}

/// Compares the container with `before`, if its end could explain the exit `code`.
pub(super) async fn cause(
    session: &Session,
    name: &str,
    before: Option<v1::Container>,
    code: i32,
    within: Duration,
) -> Cause {
    if !ENDED_FROM_OUTSIDE.contains(&code) || before.as_ref().is_some_and(|before| before.is_in_rescue) {
        return Cause::Own;
    }
    let Some(before) = before else { return Cause::Unknown };
    let (reference, began) = (format!("@{}", before.id), Instant::now());
    loop {
        let request = v1::GetContainerRequest { container: reference.clone(), consistent: true, ..Default::default() };
        let now = match tokio::time::timeout(within, session.client.ask(request)).await {
            Ok(Ok(reply)) => reply.container.unwrap_or_default(),
            Ok(Err(failure)) if failure.problem().code == Code::NotFound => {
                return Cause::Container(format!("{name} was deleted"));
            }
            _ => return Cause::Unknown,
        };
        let cause = change(name, &before, &now);
        let patience = match &cause {
            None => REPORTED_WITHIN,
            Some(_) if now.state() == ContainerState::Stopping && now.desired() == DesiredState::Running => {
                STOPPED_WITHIN
            }
            Some(_) => Duration::ZERO,
        };
        if began.elapsed() >= patience {
            return cause.map_or(Cause::Own, Cause::Container);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Describes how the run that `before` shows has ended. `None` if it goes on.
fn change(name: &str, before: &v1::Container, now: &v1::Container) -> Option<String> {
    let events = format!("`quoratectl events --container {name}` shows why");
    Some(match (now.desired(), now.state(), node_of(now)) {
        (DesiredState::Deleted, ..) => format!("{name} was deleted"),
        (DesiredState::Stopped, ..) => format!("{name} was stopped"),
        (_, ContainerState::Moving, _) => format!("{name} is being moved {}", now.text),
        // A stop for bad health is reported only when it has ended.
        (_, ContainerState::Running, _) if now.epoch == before.epoch && !now.unready.is_empty() => {
            format!("the health checks of {name} fail: {}", now.unready)
        }
        (_, ContainerState::Running, _) if now.epoch == before.epoch => return None,
        (_, _, Some(node)) if Some(node) != node_of(before) => format!("{name} was moved to {node}"),
        (_, _, Some(_)) if now.epoch != before.epoch => format!("{name} was restarted; {events}"),
        (_, ContainerState::Stopping, _) => format!("{name} is being stopped; {events}"),
        (_, _, None) if !now.text.is_empty() => format!("{name} no longer runs: {}", now.text),
        _ => format!("{name} is {}", state(now)),
    })
}
