//! The scene of the live migration: a container changes its node while a connection to it counts on. With `--net` this
//! program holds the connection; without, the container has no network and holds both ends itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use proto::v1;
use serde::Serialize;

use super::super::playground::{Playground, STORAGE, TEMPLATE, containers, nodes, wait_until};
use super::super::{counter, net, rootfs};
use super::{on_node, private_area};
use crate::client::Client;
use crate::progress::Progress;

const NAME: &str = "counter";
const WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LiveMove {
    Moved { from: String, to: String, pause_ms: u64, count_before: u64, count_after: u64 },
    NotShown { reason: String },
}

impl LiveMove {
    pub fn for_people(&self) -> String {
        match self {
            LiveMove::Moved { from, to, pause_ms, count_before, count_after } => format!(
                "{NAME} migrated live from {from} to {to}: its connection paused for {pause_ms} ms and counted on, \
                 from {count_before} to {count_after}"
            ),
            LiveMove::NotShown { reason } => format!("no live migration is shown: {reason}"),
        }
    }
}

/// Plays the scene, and removes its container.
pub async fn show(playground: &Playground, client: &Client, progress: &Progress) -> Result<LiveMove> {
    progress.say("asking the nodes whether they can migrate containers live");
    if let Some(reason) = fault(client).await? {
        return Ok(LiveMove::NotShown { reason });
    }
    progress.say("moving a container with an open connection");
    let before = start(playground, client).await?;
    let area = private_area(playground, before.id.trim_start_matches('c'));
    wait_until(WITHIN, "the counter has begun", async || Ok(counter::stored(&area).is_some())).await?;
    let goes_on = Arc::new(AtomicBool::new(true));
    let outside = before.addresses.first().map(|it| it.address.parse()).transpose()?.map(|address| {
        let goes_on = goes_on.clone();
        std::thread::spawn(move || {
            counter::ask(SocketAddr::new(address, counter::PORT), || goes_on.load(Ordering::Relaxed))
        })
    });
    let count = || counter::stored(&area).unwrap_or(0);
    wait_until(WITHIN, "the connection counts", async || Ok(count() >= 50)).await?;

    let (count_before, method) = (count(), v1::MoveMethod::Live.into());
    let request = v1::MoveContainerRequest { container: NAME.into(), method, ..Default::default() };
    client.ask(request).await.context("move the counter")?;
    let (mut last, mut pause, mut arrived) = ((count_before, Instant::now()), Duration::ZERO, None);
    let mut after = before.clone();
    wait_until(WITHIN, "the connection counts on", async || {
        if count() != last.0 {
            (pause, last) = (pause.max(last.1.elapsed()), (count(), Instant::now()));
        }
        after = get(client).await?;
        let is_over = after.state() == v1::ContainerState::Running;
        Ok(is_over && last.0 >= *arrived.get_or_insert(last.0) + 50)
    })
    .await?;
    goes_on.store(false, Ordering::Relaxed);
    outside.map(|asks| asks.join().map_err(|_| anyhow!("the client has failed"))?).transpose()?;
    let filter = Some(v1::EventFilter { container: NAME.into(), ..Default::default() });
    let events = client.ask_all(v1::ListEventsRequest { filter, ..Default::default() }).await?.events;
    let failure = events.into_iter().find(|event| ["handover-aborted", "memory-lost"].contains(&event.kind.as_str()));

    client.ask(v1::DeleteContainerRequest { container: NAME.into(), ..Default::default() }).await?;
    wait_until(WITHIN, "the counter is deleted", async || {
        Ok(containers(client).await?.iter().all(|it| it.id != before.id))
    })
    .await?;
    let [from, to] = [&before, &after].map(|it| on_node(it).unwrap_or("-").to_owned());
    Ok(match failure {
        Some(event) => LiveMove::NotShown { reason: event.text },
        None => LiveMove::Moved { from, to, pause_ms: pause.as_millis() as u64, count_before, count_after: last.0 },
    })
}

/// Returns why some node cannot move containers live, once all have reported on that.
async fn fault(client: &Client) -> Result<Option<String>> {
    for node in nodes(client).await? {
        let mut machine = v1::Machine::default();
        wait_until(WITHIN, "every node has tried CRIU", async || {
            let request = v1::GetNodeRequest { node: node.name.clone(), ..Default::default() };
            let report = client.ask(request).await?.node.and_then(|node| node.report);
            machine = report.and_then(|report| report.machine).unwrap_or_default();
            Ok(!machine.checkpoint.is_empty() || !machine.checkpoint_fault.is_empty())
        })
        .await?;
        if machine.checkpoint.is_empty() {
            return Ok(Some(format!("on {}, {}", node.name, machine.checkpoint_fault)));
        }
    }
    Ok(None)
}

async fn start(playground: &Playground, client: &Client) -> Result<v1::Container> {
    let mut spec = v1::ContainerSpec {
        name: NAME.into(),
        template: TEMPLATE.into(),
        storage: STORAGE.into(),
        command: vec![rootfs::program()?.display().to_string(), "dev".into(), "counter".into()],
        resources: Some(v1::Resources { cpu_millis: 250, memory_bytes: 64 << 20 }),
        stop_grace_ms: Some(0),
        ..v1::ContainerSpec::default()
    };
    if playground.net.is_some() {
        let network = net::for_containers();
        spec.networks.push(v1::NetworkAttachment {
            network: network.name.clone(),
            address: String::new(),
            mac: Default::default(),
            ..Default::default()
        });
        let request = v1::RegisterNetworkRequest { network: Some(network), ..Default::default() };
        client.ask(request).await.context("add a network")?;
    } else {
        spec.command.push("--own-client".into());
    }
    let desired = v1::DesiredState::Running.into();
    let request = v1::CreateContainerRequest { desired, spec: Some(spec), ..Default::default() };
    client.ask(request).await.context("create the counter")?;
    wait_until(WITHIN, "the counter runs", async || Ok(get(client).await?.state() == v1::ContainerState::Running))
        .await?;
    get(client).await
}

async fn get(client: &Client) -> Result<v1::Container> {
    let request = v1::GetContainerRequest { container: NAME.into(), ..Default::default() };
    Ok(client.ask(request).await?.container.unwrap_or_default())
}
