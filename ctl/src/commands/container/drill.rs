//! `container failover --drill`: moves a container to every node that may run it, one after the other, and back. The
//! container is stopped for a moment at every move.

use std::time::Instant;

use anyhow::{Context, Result, bail};
use proto::{Problem, v1};

use super::display::{node_of, runs};
use super::{get, moved};
use crate::client::Failure;
use crate::output::time;
use crate::session::Session;

pub async fn drill(session: &Session, container: &str) -> Result<()> {
    let before = get(session, container).await?;
    let Some(start) = node_of(&before).map(str::to_owned) else {
        bail!("{container} does not run; start it first");
    };
    let mut owners = before.spec.clone().unwrap_or_default().possible_owners;
    if owners.is_empty() {
        let nodes = session.client.ask_all(v1::ListNodesRequest::default()).await.context("list the nodes")?.nodes;
        owners = nodes.into_iter().map(|node| node.name).collect();
    }
    owners.retain(|node| *node != start);
    if owners.is_empty() {
        bail!("{container} may run on {start} only, so there is no other node to try");
    }
    let back = format!("`quoratectl container failover {container} --to {start}` brings it back");
    eprintln!("If this is interrupted, {back}.");
    let (mut refused, mut now) = (Vec::new(), before);
    for node in owners {
        if node_of(&now) == Some(&node) {
            continue;
        }
        match visit(session, container, &now, &node).await {
            Ok(there) => now = there,
            Err(Visit::Refused(why)) => {
                eprintln!("{node} cannot take {container}: {why}");
                refused.push(node);
            }
            Err(Visit::Failed(error)) => match get(session, container).await {
                Ok(there) if there.state() == v1::ContainerState::Running => {
                    eprintln!("{node} could not run {container}: {error:#}");
                    refused.push(node);
                    now = there;
                }
                // The container is still being moved, so the next node cannot be tried.
                _ => return Err(error.context(format!("move {container} to {node}; {back}"))),
            },
        }
    }
    if node_of(&now) != Some(&start) {
        match visit(session, container, &now, &start).await {
            Ok(_) => {}
            Err(Visit::Refused(why)) => bail!("{container} cannot go back to {start}: {why}"),
            Err(Visit::Failed(error)) => return Err(error.context(format!("move {container} back; {back}"))),
        }
    }
    match &refused[..] {
        [] => Ok(()),
        nodes => bail!("{} could not take {container} now", nodes.join(", ")),
    }
}

enum Visit {
    Refused(String),
    Failed(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Visit {
    fn from(error: E) -> Visit {
        Visit::Failed(error.into())
    }
}

/// Moves the container to `node`, and prints how long that took.
async fn visit(session: &Session, container: &str, before: &v1::Container, node: &str) -> Result<v1::Container, Visit> {
    let (container, node) = (container.to_owned(), node.to_owned());
    let request =
        v1::FailOverContainerRequest { request_id: String::new(), container: container.clone(), node: node.clone() };
    let began = Instant::now();
    let change = match session.client.ask(request).await {
        Ok(change) => change,
        Err(Failure::Problem(Problem { reason, message, .. })) if &*reason == "infeasible" => {
            return Err(Visit::Refused(message.into()));
        }
        Err(failure) => return Err(failure.into()),
    };
    let there = moved(session, &container, before, change.revision).await?;
    if node_of(&there) != Some(&node) {
        return Err(anyhow::anyhow!("it runs on {} instead", node_of(&there).unwrap_or("no node")).into());
    }
    let took = began.elapsed().as_millis() as u64;
    session.print("Container", &there, || {
        format!("{} (moved in {})", runs(&container, &there, session.is_wide()), time(took))
    });
    Ok(there)
}
