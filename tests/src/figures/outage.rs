//! Measures a failover in a large cluster. All nodes are simulated: each sends heartbeats to three members and holds a
//! session with the leader. One after another falls silent. Each sample is the time until other nodes have been told to
//! run all its containers; a real node then needs the time to start them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use cluster::Incarnation;
use proto::{v1, wire};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};

use super::crowd::Crowd;
use super::members;
use super::nodes::{Connections, enter_all, run_sessions, secured, session};
use super::{Figure, Sample, usage};
use crate::processes::Cluster;

/// Time for all containers to get a node, at first and after each cut.
const PLACED_WITHIN: Duration = Duration::from_secs(60);
/// Pause before a cut. It is no multiple of the heartbeat's interval, so that cuts meet it at different moments.
const PAUSE: Duration = Duration::from_millis(370);

#[derive(Clone, Copy)]
pub struct Options {
    pub nodes: usize,
    /// Containers for each node.
    pub containers: usize,
    pub cuts: usize,
    pub encrypted: bool,
}

/// The node that was last told to run each container, keyed by container.
type Owners = BTreeMap<u64, u64>;

pub async fn measure(dir: &Path, options: Options) -> Result<Figure> {
    let Options { nodes, containers, cuts, encrypted } = options;
    usage::allow_descriptors(2 * nodes as u64 + 1_000).map_err(|problem| anyhow!(problem))?;
    let cluster = members::start(3, dir, "sled");
    let mut sample = LocalSet::new().run_until(cut(&cluster, options)).await?;
    let [p50, max] = [0.5, 1.0].map(|share| sample.quantile_ms(share));
    let text = format!(
        "{nodes} nodes over {} connections, {containers} containers each, {cuts} cuts: all containers of the silent node are \
         ordered to run elsewhere after p50 {:.2} s, max {:.2} s; no other node lost its lease",
        if encrypted { "encrypted" } else { "plain" },
        p50 / 1_000.0,
        max / 1_000.0,
    );
    let json = json!({
        "figure": "outage", "nodes": nodes, "containers": containers, "cuts": cuts, "encrypted": encrypted,
        "p50_ms": p50, "max_ms": max,
    });
    Ok(Figure::new(text, json))
}

async fn cut(cluster: &Cluster, options: Options) -> Result<Sample> {
    let leader = &cluster.members[cluster.leader()];
    let authority = if options.encrypted { secured(cluster, leader).await? } else { String::new() };
    let crowds = cluster.members.iter().map(|member| Crowd::start(&member.peer, &authority));
    let mut crowds = crowds.collect::<Result<Vec<_>>>()?;
    let entered = enter_all(leader, options.nodes, &mut crowds, &authority).await?;

    let (owners, mut told) = watch::channel(Owners::new());
    let mut open = Connections::new(&leader.peer, 1, &authority)?;
    let (mut held, mut sessions) = (JoinSet::new(), BTreeMap::new());
    for node in &entered {
        let (words, incoming) = session(open.next().await?, node).await?;
        let (owners, id) = (owners.clone(), node.node);
        let note = move |set: &wire::DesiredSet| {
            let run = set.items.iter().filter(|item| item.wanted() == wire::Wanted::Run);
            owners.send_modify(|owners| owners.extend(run.map(|item| (item.container, id))));
        };
        sessions.insert(id, held.spawn_local(run_sessions(words, incoming, Incarnation(node.incarnation), note)));
    }
    let count = options.nodes * options.containers;
    members::create_containers(cluster, count, v1::DesiredState::Running).await?;
    until(&mut told, |owners| owners.len() == count).await.context("place all containers")?;
    crowds.iter_mut().try_for_each(Crowd::measure)?;

    let mut sample = Sample::default();
    for _ in 0..options.cuts {
        tokio::time::sleep(PAUSE).await;
        let id = *told.borrow().values().next().context("a container has a node")?;
        let victim = entered.iter().find(|node| node.node == id).context("the node has entered")?;
        let began = Instant::now();
        sessions[&id].abort();
        crowds.iter_mut().try_for_each(|crowd| crowd.silence(victim))?;
        until(&mut told, |owners| owners.values().all(|owner| *owner != id)).await.context("fail over")?;
        sample.add(began.elapsed());
    }
    let up = members::status(&leader.api).await?.nodes.unwrap_or_default().up as usize;
    ensure!(up == options.nodes - options.cuts, "{up} nodes are up after {} cuts", options.cuts);
    for crowd in crowds {
        let refused = crowd.end()?.refused;
        ensure!(refused == 0, "{refused} heartbeats were refused");
    }
    Ok(sample)
}

async fn until(told: &mut watch::Receiver<Owners>, holds: impl FnMut(&Owners) -> bool) -> Result<()> {
    tokio::time::timeout(PLACED_WITHIN, told.wait_for(holds)).await??;
    Ok(())
}
