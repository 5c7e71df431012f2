//! Has the nodes try the tunnel for mirrors before a storage begins to use it, or moves it to other subnets. The trial
//! changes nothing, and does not disturb the mirrors that use the tunnel already.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::query::volumes::{self, encryption};
use cluster::{
    MIRROR_PORTS, Node, State, Storage, StorageKind, Subnet, TUNNEL_INTERFACE, TUNNEL_PORT, TunnelPeer, TunnelReport,
    tunnel_address,
};
use futures_util::future::try_join_all;
use proto::Problem;
use proto::convert::request::Mutation;
use proto::wire::task_report::Report;
use proto::wire::{self, TunnelPassage, agent_task};
use tokio::time::timeout;
use tonic::Code;

use super::manifests;
use crate::agents::tasks;
use crate::member::ActiveMember;

/// Time limit for a node's step. The first one loads kernel modules, and the last waits some seconds for its peers.
const STEP_WITHIN: Duration = Duration::from_secs(12);
/// Each node tries this many of the following nodes, and those with which it shares a mirror. So all pairs are tried in
/// a cluster of up to 17 nodes.
const NEIGHBOURS: usize = 8;

/// Errs if `request` needs a tunnel that does not work.
pub(super) async fn before<Q: Mutation + Clone>(
    active: &ActiveMember,
    request: Q,
    tries_new_storage: bool,
) -> Result<(), Problem> {
    let view = active.handle.view();
    let Some(state) = &view.state else { return Ok(()) };
    let Ok(command) = request.clone().command(state) else { return Ok(()) };
    // Do not ask the nodes about a request that is refused anyway.
    let mut after = state.clone();
    if manifests::tried(&mut after, request).is_err() || active.handle.readable(command).is_err() {
        return Ok(());
    }

    let networks = encryption::networks(after.storages());
    let moves_tunnel = networks != encryption::networks(state.storages());
    for storage in after.storages() {
        let has_encrypted_mirrors = || state.mirrors().any(|it| it.storage == storage.name && it.is_encrypted);
        let is_tried = match state.storage(&storage.name) {
            None => storage.encrypts() && tries_new_storage,
            Some(before) if storage.encrypts() => !before.encrypts() || moves_tunnel,
            Some(_) => moves_tunnel && has_encrypted_mirrors(),
        };
        if is_tried {
            // The agents may have yet to connect to a new leader.
            try_join_all(state.nodes().map(|node| tasks::meet(active, [&**node]))).await?;
            Trial::new(active, state, storage, networks)?.run().await?;
        }
    }
    Ok(())
}

struct Trial<'a> {
    active: &'a ActiveMember,
    state: &'a State,
    networks: &'a [Subnet],
    /// The TCP port inside the tunnel.
    port: u32,
    nodes: Vec<&'a Node>,
    /// Places in `nodes`: a client, and the node to which it connects.
    pairs: BTreeSet<(usize, usize)>,
}

/// A node's answer to one step.
struct Answer {
    tunnel: TunnelReport,
    client: Option<wire::TunnelPeer>,
    passages: Vec<TunnelPassage>,
}

impl<'a> Trial<'a> {
    /// Errs if a node with copies is away, because it could come back unable to connect. The way back from a broken link
    /// of its own is tried without such nodes.
    fn new(
        active: &'a ActiveMember,
        state: &'a State,
        storage: &Storage,
        networks: &'a [Subnet],
    ) -> Result<Trial<'a>, Problem> {
        let has_copies = |node: &Node| state.mirrors_on(node.id, &storage.name).next().is_some();
        let is_present = |node: &Node| node.up().is_some() && active.sessions.has(node.id);
        let goes_back = networks.is_empty() && !encryption::networks(state.storages()).is_empty();
        if let Some(node) = state.nodes().find(|node| !goes_back && !is_present(node) && has_copies(node)) {
            let text = format!("{} has copies of storage {}, and is away", node.name, storage.name);
            return Err(
                failed(text).hint("repeat the command when it is back or removed; `--network none` works without it")
            );
        }
        let is_new = state.storage(&storage.name).is_none();
        let takes_part = |node: &&Node| is_new || has_copies(node) || volumes::offers(state, node, &storage.name);
        let nodes: Vec<&Node> = state.nodes().map(|it| &**it).filter(|it| is_present(it)).filter(takes_part).collect();

        let mut pairs = BTreeSet::new();
        for one in 0..nodes.len() {
            pairs.extend((1..nodes.len()).take(NEIGHBOURS).map(|distance| (one, (one + distance) % nodes.len())));
        }
        let place_of = |copy: &cluster::MirrorCopy| nodes.iter().position(|node| node.id == copy.node);
        for mirror in state.mirrors().filter(|mirror| mirror.storage == storage.name) {
            if let [one, other] = &mirror.copies[..] {
                pairs.extend(place_of(one).zip(place_of(other)));
            }
        }
        let both_ways = pairs.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]).collect();
        Ok(Trial { active, state, networks, port: unused_port(state, storage), nodes, pairs: both_ways })
    }

    async fn run(&self) -> Result<(), Problem> {
        let answers = self.step(|_| wire::TryTunnel::default()).await?;
        for &(one, other) in &self.pairs {
            let names = [one, other].map(|place| self.nodes[place].name.as_str());
            let tunnels = [one, other].map(|place| &answers[place].tunnel);
            if let Some(lack) = encryption::lack_of_route(names, tunnels, self.networks) {
                let hint = (!self.networks.is_empty()).then_some("give `--network` other subnets, or `none`");
                return Err(hint.into_iter().fold(failed(lack), Problem::hint));
            }
        }

        let clients_of = |place| self.peers_of(place).filter_map(|peer| answers[peer].client.clone()).collect();
        self.step(|place| wire::TryTunnel { clients: clients_of(place), ..Default::default() }).await?;

        let server = |place: usize, peer: usize| TunnelPeer {
            address: tunnel_address(self.state.persistent().cluster, self.nodes[peer].id),
            key: answers[peer].tunnel.key.clone(),
            endpoint: answers[place].tunnel.endpoint_of(&answers[peer].tunnel, self.networks),
        };
        let servers_of = |place| self.peers_of(place).map(|peer| (&server(place, peer)).into()).collect();
        let results = self.step(|place| wire::TryTunnel { servers: servers_of(place), ..Default::default() }).await?;
        for (place, result) in results.iter().enumerate() {
            for (count, peer) in self.peers_of(place).enumerate() {
                let passage = result.passages.get(count).copied().unwrap_or_default();
                self.judge(passage, [place, peer], &server(place, peer))?;
            }
        }
        Ok(())
    }

    fn peers_of(&self, place: usize) -> impl Iterator<Item = usize> {
        self.pairs.range((place, 0)..(place + 1, 0)).map(|(_, peer)| *peer)
    }

    /// Gives all nodes their part of one step, and returns their answers in the order of the nodes.
    async fn step(&self, part_of: impl Fn(usize) -> wire::TryTunnel) -> Result<Vec<Answer>, Problem> {
        let networks: Vec<String> = self.networks.iter().map(Subnet::to_string).collect();
        let mut asked = Vec::new();
        for (place, node) in self.nodes.iter().enumerate() {
            let task = wire::TryTunnel { networks: networks.clone(), port: self.port, ..part_of(place) };
            asked.push(self.ask(node, task));
        }
        try_join_all(asked).await
    }

    async fn ask(&self, node: &Node, task: wire::TryTunnel) -> Result<Answer, Problem> {
        let name = &node.name;
        let awaited = tasks::ask_one(self.active, node, agent_task::What::TryTunnel(task)).await?;
        let report = timeout(STEP_WITHIN, tasks::last_report(name, awaited, drop)).await;
        let report =
            report.map_err(|_| failed(format!("{name} has not answered in time")).hint("repeat the command"))?;
        let Report::Tunnel(tried) = report? else { return Err(tasks::off_topic(name)) };
        let passages = tried.passages().collect();
        let tunnel = TunnelReport::try_from(tried.tunnel.unwrap_or_default()).map_err(|_| tasks::off_topic(name))?;
        if !tunnel.works() {
            return Err(failed(format!("{name} cannot set up its tunnel: {}", tunnel.fault)));
        }
        Ok(Answer { tunnel, client: tried.client, passages })
    }

    fn judge(&self, passage: TunnelPassage, pair: [usize; 2], server: &TunnelPeer) -> Result<(), Problem> {
        let [from, to] = pair.map(|place| &self.nodes[place].name);
        let (at, port) = (server.endpoint.map(|address| address.to_string()).unwrap_or_default(), self.port);
        let (text, hint) = match passage {
            TunnelPassage::Works => return Ok(()),
            TunnelPassage::NoHandshake | TunnelPassage::Unspecified => (
                format!("{from} gets no answer from UDP port {TUNNEL_PORT} of {to} at {at}"),
                format!("check that link, and open UDP port {TUNNEL_PORT} between the nodes"),
            ),
            TunnelPassage::NoConnection => (
                format!("{from} reaches the tunnel of {to}, but not TCP port {port} inside it"),
                format!("let the firewall of {to} accept what arrives on the interface {TUNNEL_INTERFACE}"),
            ),
            TunnelPassage::NoFullPackets => (
                format!("{from} reaches {to} at {at}, but not with packets of full size"),
                "give both nodes and the switches between them the same MTU".to_owned(),
            ),
        };
        Err(failed(text).hint(hint))
    }
}

/// Returns the highest port of the storage that no mirror has. Firewalls treat it as they treat those of the mirrors.
fn unused_port(state: &State, storage: &Storage) -> u32 {
    let StorageKind::Mirror { first_port, .. } = storage.kind else { return 0 };
    let taken: BTreeSet<u32> = state.mirrors().map(|mirror| mirror.port).collect();
    let end = first_port + MIRROR_PORTS;
    (first_port..end).rev().chain(end..).find(|port| !taken.contains(port)).unwrap_or(end)
}

fn failed(text: String) -> Problem {
    Problem::new(Code::FailedPrecondition, "tunnel-failed", format!("{text}; nothing was changed")).at("settings")
}
