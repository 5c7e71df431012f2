//! Measures what a member needs for the heartbeats of many nodes: one a second from each, over a connection of its own,
//! as real agents send them. The nodes have joined and registered, so every answer is an acknowledgement that a lease
//! rests on, and a refused one fails the measurement.
//!
//! The sessions of the nodes with the leader are measured afterwards and reported apart: most machines let a process
//! hold 20,000 files, and ten thousand nodes need as many for each of the two.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use cluster::Incarnation;
use serde_json::json;
use tokio::task::{JoinSet, LocalSet};

use super::crowd::Crowd;
use super::members;
use super::nodes::{Connections, enter_all, run_sessions, secured, session};
use super::{Figure, Sample, usage};
use crate::processes::Member;

/// Time for connections and allocators to settle.
const WARM_UP: Duration = Duration::from_secs(5);

pub struct Options {
    pub nodes: usize,
    pub seconds: u64,
    /// Number of the three members that each node speaks to, the leader among them.
    pub hear: usize,
    /// Nodes that have a session with the leader in the second part. With 0 there is no second part.
    pub sessions: usize,
    /// Encrypt the connections of the nodes.
    pub encrypted: bool,
    /// End with all nodes reconnecting at once.
    pub reconnect: bool,
}

/// Use of processor time and memory by the members, in their order.
struct Used {
    cores: Vec<f64>,
    mib: Vec<u64>,
}

pub async fn measure(dir: &Path, options: &Options) -> Result<Figure> {
    let Options { nodes, seconds, hear, sessions, encrypted, reconnect } = *options;
    // A member holds one descriptor for each node and one for each session, and so does the process that speaks to it.
    usage::allow_descriptors((nodes + sessions + 1_000) as u64).map_err(|problem| anyhow!(problem))?;
    let cluster = members::start(3, dir, "sled");
    let leader = &cluster.members[cluster.leader()];
    let authority = if encrypted { secured(&cluster, leader).await? } else { String::new() };
    let mut heard_by = vec![leader];
    heard_by.extend(cluster.members.iter().filter(|member| member.name != leader.name).take(hear - 1));
    let empty: Vec<u64> = heard_by.iter().map(|member| usage::resident_mib(member.pid())).collect();
    let mut crowds =
        heard_by.iter().map(|member| Crowd::start(&member.peer, &authority)).collect::<Result<Vec<_>>>()?;

    let local = LocalSet::new();
    let entered = local.run_until(enter_all(leader, nodes, &mut crowds, &authority)).await?;
    tokio::time::sleep(WARM_UP).await;
    crowds.iter_mut().try_for_each(Crowd::measure)?;
    let load: Vec<u32> = crowds.iter().map(Crowd::pid).collect();
    let load_before: Duration = load.iter().map(|pid| usage::cpu_time(*pid)).sum();
    let beats = used_over(seconds, &heard_by).await;
    let load_after: Duration = load.iter().map(|pid| usage::cpu_time(*pid)).sum();
    let own = load_after.saturating_sub(load_before).as_secs_f64() / seconds as f64;
    let with_sessions = async {
        let mut open = Connections::new(&leader.peer, 1, &authority)?;
        let mut held: JoinSet<Result<()>> = JoinSet::new();
        for node in entered.iter().take(sessions) {
            let (words, incoming) = session(open.next().await?, node).await?;
            held.spawn_local(run_sessions(words, incoming, Incarnation(node.incarnation), |_| {}));
        }
        tokio::time::sleep(WARM_UP).await;
        let used = used_over(seconds, &heard_by[..1]).await;
        ensure!(held.try_join_next().is_none(), "a session ended");
        anyhow::Ok(used)
    };
    let with_sessions = if sessions > 0 { Some(local.run_until(with_sessions).await?) } else { None };

    if reconnect {
        // Every node loses its connections at the same moment, as when a switch restarts.
        crowds.iter_mut().try_for_each(Crowd::reconnect)?;
        tokio::time::sleep(WARM_UP).await;
    }
    let up = members::status(&leader.api).await?.nodes.unwrap_or_default().up as usize;
    ensure!(up == nodes, "only {up} of {nodes} nodes have kept their lease");

    let (mut sample, mut back, mut refused) = (Sample::default(), Sample::default(), 0);
    for crowd in crowds {
        let heard = crowd.end()?;
        refused += heard.refused;
        sample.absorb(heard.sample);
        back.absorb(heard.back);
    }
    ensure!(cluster.members[cluster.leader()].name == leader.name, "leadership moved while it was measured");
    ensure!(refused == 0, "{refused} heartbeats were refused");
    // The heartbeats went on while the sessions were measured.
    let least = (nodes * hear) as f64 * seconds as f64 * 0.95;
    ensure!(sample.len() as f64 > least, "{} answers came where {least:.0} were to come at least", sample.len());

    let (p50, p99) = (sample.quantile_ms(0.5), sample.quantile_ms(0.99));
    let each = |more: u64, than: u64, of: usize| more.saturating_sub(than) as f64 * 1_024.0 / of as f64;
    let per_node = each(beats.mib[1], empty[1], nodes);
    let mut text = format!(
        "{nodes} heartbeats/s per member: leader {:.2} cores, {} MiB; follower {:.2} cores, {} MiB, of that {} without \
         nodes: {per_node:.1} KiB a node; answers p50 {p50:.2} ms, p99 {p99:.2} ms; {nodes} nodes speaking to {hear} \
         members over {} connections of their own, {seconds} s, load {own:.2} cores",
        beats.cores[0],
        beats.mib[0],
        beats.cores[1],
        beats.mib[1],
        empty[1],
        if encrypted { "encrypted" } else { "plain" },
    );
    let mut json = json!({
        "figure": "heartbeats", "nodes": nodes, "members": hear, "seconds": seconds,
        "leader_cores": beats.cores[0], "leader_mib": beats.mib[0], "leader_mib_without_nodes": empty[0],
        "follower_cores": beats.cores[1], "follower_mib": beats.mib[1], "follower_mib_without_nodes": empty[1],
        "kib_per_node": per_node, "p50_ms": p50, "p99_ms": p99, "load_cores": own,
        "sessions": sessions, "encrypted": encrypted,
    });
    if reconnect {
        ensure!(back.len() == nodes * hear, "{} of {} connections came back", back.len(), nodes * hear);
        let all_back = back.quantile_ms(1.0);
        text += &format!("; when all reconnect at once, the last has an answer after {all_back:.0} ms");
        json["all_back_ms"] = all_back.into();
    }
    if let Some(used) = with_sessions {
        let (cores, mib, kib) = (used.cores[0], used.mib[0], each(used.mib[0], beats.mib[0], sessions));
        text += &format!(
            ". With {sessions} sessions beside them: leader {cores:.2} cores, {mib} MiB, {kib:.1} KiB a session"
        );
        json["leader_cores_with_sessions"] = cores.into();
        json["leader_mib_with_sessions"] = mib.into();
        json["kib_per_session"] = kib.into();
    }
    Ok(Figure::new(text, json))
}

async fn used_over(seconds: u64, members: &[&Member]) -> Used {
    let cpu = || members.iter().map(|member| usage::cpu_time(member.pid())).collect::<Vec<_>>();
    let (began, before) = (Instant::now(), cpu());
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let took = began.elapsed().as_secs_f64();
    let share = |(after, before): (Duration, &Duration)| after.saturating_sub(*before).as_secs_f64() / took;
    let cores = cpu().into_iter().zip(&before).map(share).collect();
    Used { cores, mib: members.iter().map(|member| usage::resident_mib(member.pid())).collect() }
}
