//! Measures the web UI in Chromium, against real members with many simulated nodes. The nodes send heartbeats and
//! report that their containers run. `tests/page/scale.js` drives the browser.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cluster::agent::{DesiredItem, DesiredSet, ToLeader, Wanted};
use cluster::{Incarnation, Observed, Report, Reported, Revision};
use proto::v1;
use proto::v1::container_service_client::ContainerServiceClient;
use proto::wire::{self, to_agent};
use serde_json::Value;
use tokio::task::{JoinSet, LocalSet};
use tonic::transport::Channel;

use super::crowd::{Crowd, Node};
use super::members;
use super::nodes::{Connections, enter_all, next, session};
use super::{Figure, usage};
use crate::processes::request_id;

/// Number of containers that one call creates.
const BATCH: usize = 250;
/// Number of sessions that share a connection.
const SHARED_BY: usize = 50;

pub async fn measure(dir: &Path, members: u8, nodes: usize, containers: usize) -> Result<Figure> {
    usage::allow_descriptors((2 * nodes + 1_000) as u64).map_err(|problem| anyhow!(problem))?;
    let cluster = members::start(members.into(), dir, "sled");
    let leader = &cluster.members[cluster.leader()];
    members::create_containers(&cluster, 1, v1::DesiredState::Stopped).await?;
    let mut crowds = cluster.members.iter().map(|it| Crowd::start(&it.peer, "")).collect::<Result<Vec<_>>>()?;
    let measured = async {
        let mut open = Connections::new(&leader.peer, SHARED_BY, "")?;
        let mut agents: JoinSet<Result<()>> = JoinSet::new();
        for node in enter_all(leader, nodes, &mut crowds, "").await? {
            agents.spawn_local(obey(open.next().await?, node));
        }
        tokio::select! {
            filled = fill(&leader.api, containers) => filled?,
            Some(ended) = agents.join_next() => ended?.context("a simulated agent ended")?,
        }
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("page/scale.js");
        let mut browser = Command::new("node");
        browser.arg(script).arg(format!("http://{}/", leader.api)).stderr(Stdio::inherit());
        let ended = tokio::task::spawn_blocking(move || browser.output()).await?.context("run node")?;
        ensure!(ended.status.success(), "the browser could not measure; `tests/page/run` installs what it needs");
        anyhow::Ok(serde_json::from_slice::<Value>(&ended.stdout)?)
    };
    let json = LocalSet::new().run_until(measured).await?;
    let text = format!(
        "{members} members, {nodes} nodes, {containers} containers: {}",
        json["text"].as_str().unwrap_or_default()
    );
    Ok(Figure::new(text, json))
}

/// Creates `count` containers, and waits until they run.
async fn fill(api: &str, count: usize) -> Result<()> {
    let item = |number: usize| v1::CreateContainerRequest {
        request_id: request_id(),
        spec: Some(v1::ContainerSpec {
            name: format!("app-{number}"),
            template: "plain".into(),
            command: vec!["/bin/true".into()],
            resources: Some(v1::Resources { cpu_millis: 100, memory_bytes: 256 << 20 }),
            ..v1::ContainerSpec::default()
        }),
        ..v1::CreateContainerRequest::default()
    };
    let mut client = ContainerServiceClient::new(members::connect(api).await?);
    for first in (0..count).step_by(BATCH) {
        let items = (first..count.min(first + BATCH)).map(item).collect();
        for result in client.batch_create(v1::BatchCreateContainersRequest { items }).await?.into_inner().results {
            ensure!(result.problem.is_none(), "create a container: {:?}", result.problem);
        }
    }
    members::within(Duration::from_secs(300), "all containers run", async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        Ok(members::status(api).await?.containers.is_some_and(|counts| counts.running as usize == count))
    })
    .await
}

/// Confirms each desired set, and reports that its containers run.
async fn obey(channel: Channel, node: Node) -> Result<()> {
    let (words, mut incoming) = session(channel, &node).await?;
    let incarnation = Incarnation(node.incarnation);
    let holding = |revision| wire::FromAgent::from(&ToLeader::Holding { incarnation, revision, missing: Vec::new() });
    let runs = |item: &DesiredItem| Report {
        container: item.container,
        epoch: item.epoch,
        what: Reported::Observed(Observed::Running),
    };
    words.send(holding(Revision(0))).await?;
    loop {
        match next(&mut incoming).await? {
            to_agent::Message::Desired(set) => {
                let set = DesiredSet::try_from(set)?;
                let reports: Vec<Report> = set.items.iter().filter(|it| it.wanted == Wanted::Run).map(runs).collect();
                words.send(holding(set.revision)).await?;
                if !reports.is_empty() {
                    words.send((&ToLeader::Report { incarnation, reports }).into()).await?;
                }
            }
            to_agent::Message::NotLeader(_) => bail!("the leader leads no more"),
            _ => {}
        }
    }
}
