//! Explains why a program of `container exec` did not end by itself: its connection was lost, or its container ended.

use std::time::{Duration, Instant};

use proto::Problem;
use proto::v1::{self, ContainerState, DesiredState};
use tonic::{Code, Status};

use super::display::{node_of, state};
use super::get;
use crate::client::Failure;
use crate::session::Session;

/// Exit codes of SIGHUP, SIGKILL and SIGTERM, which the programs of a container get when it ends.
const ENDED_FROM_OUTSIDE: [i32; 3] = [129, 137, 143];
/// Time limit of one look at the container. Nobody asked for it, so it may not hold up the command for long.
const LOOK_WITHIN: Duration = Duration::from_secs(1);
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

pub(super) async fn look(session: &Session, container: &str) -> Option<v1::Container> {
    tokio::time::timeout(LOOK_WITHIN, get(session, container)).await.ok()?.ok()
}

/// Returns what has happened to the container since `before`, if that explains the exit `code`.
pub(super) async fn cause(session: &Session, name: &str, before: Option<v1::Container>, code: i32) -> Option<String> {
    let before = before.filter(|before| ENDED_FROM_OUTSIDE.contains(&code) && !before.is_in_rescue)?;
    let (reference, began) = (format!("@{}", before.id), Instant::now());
    loop {
        let read = tokio::time::timeout(LOOK_WITHIN, get(session, &reference)).await.ok()?;
        let now = match read {
            Ok(now) => now,
            Err(error) => {
                let is_gone = error.downcast_ref::<Failure>()?.problem().code == Code::NotFound;
                return is_gone.then(|| format!("{name} was deleted"));
            }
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
            return cause;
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
