//! Simulated nodes as the leader sees them: they join, register and hold sessions. `crowd` sends their heartbeats.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster::agent::ToLeader;
use cluster::command::Registration;
use cluster::{AgentRun, FencingClass, Incarnation, NodeFacts, NodeId, Profile, Resources, Revision};
use proto::v1;
use proto::v1::access_service_client::AccessServiceClient;
use proto::v1::node_service_client::NodeServiceClient;
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, from_agent, to_agent};
use tls::{Connector, PublicKey, Trust};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use super::crowd::{Crowd, Node};
use super::members;
use crate::processes::{Cluster, Member, request_id};

/// Time for every member to get the key of a new authority.
const SIGNED_WITHIN: Duration = Duration::from_secs(5);
/// Nodes that join and connect at the same time.
const AT_ONCE: usize = 64;
/// Nodes that register over one connection.
const SHARED_BY: usize = 50;
/// Window that agents ask for, because they receive little.
const WINDOW_BYTES: u32 = 64 << 10;

/// Moves the cluster to encryption, and returns the key of its authority once every member shows a certificate.
pub async fn secured(cluster: &Cluster, leader: &Member) -> Result<String> {
    let mut access = AccessServiceClient::new(members::connect(&leader.api).await?);
    access.secure(v1::SecureRequest { request_id: request_id(), ..Default::default() }).await?;
    let known = access.authorities(v1::AuthoritiesRequest {}).await?.into_inner();
    let newest = known.authorities.first().context("the cluster has an authority")?;
    let certificates = tls::certificates(&newest.certificate).context("a certificate")?;
    let key = PublicKey::of_certificate(certificates.first().context("a certificate")?)?;
    let connector = Connector::new(Trust::of(vec![key]));
    for member in &cluster.members {
        let began = Instant::now();
        while let Err(error) = connector.connect(&member.peer).await {
            ensure!(began.elapsed() < SIGNED_WITHIN, "{} has no certificate: {error}", member.name);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(hex::encode(key.0))
}

/// Joins and registers `nodes` nodes, and starts the heartbeats of each at once, because members expect them from then
/// on.
pub async fn enter_all(leader: &Member, nodes: usize, crowds: &mut [Crowd], authority: &str) -> Result<Vec<Node>> {
    let mut shared = Connections::new(&leader.peer, SHARED_BY, authority)?;
    let api = members::connect(&leader.api).await?;
    let mut coming: JoinSet<Result<Node>> = JoinSet::new();
    let (mut entered, mut begun) = (Vec::with_capacity(nodes), 0);
    while entered.len() < nodes {
        while begun < nodes && coming.len() < AT_ONCE {
            coming.spawn_local(enter(NodeServiceClient::new(api.clone()), shared.next().await?, begun));
            begun += 1;
        }
        let node = coming.join_next().await.context("all that begun came")???;
        crowds.iter_mut().try_for_each(|crowd| crowd.add(&node))?;
        entered.push(node);
    }
    Ok(entered)
}

/// Joins and registers one node. Its session ends with that, which says nothing about the node.
async fn enter(mut nodes: NodeServiceClient<Channel>, peer: Channel, number: usize) -> Result<Node> {
    let request = v1::JoinRequest {
        request_id: request_id(),
        name: format!("node-{number}"),
        role: v1::NodeRole::Active.into(),
        ..v1::JoinRequest::default()
    };
    let joined = nodes.join(request).await?.into_inner();
    let mut node = Node {
        cluster: u128::from_str_radix(&joined.cluster_id, 16).context("the cluster's id is hexadecimal")?,
        generation: joined.generation,
        node: joined.node.trim_start_matches('n').parse().context("the node's id is a number")?,
        secret: hex::decode(&joined.secret).context("the secret is hexadecimal")?,
        incarnation: 0,
    };
    let registration = Registration {
        node: NodeId(node.node),
        ends: Incarnation(0),
        boot: node.boot(),
        empty: true,
        run: AgentRun(0),
        facts: NodeFacts {
            class: FencingClass::F1,
            class_reason: "simulated".into(),
            capacity: Resources { cpu_millis: 4_000, memory_bytes: 8 << 30 },
            runtimes: ["process".into()].into(),
            runtimes_refused: [].into(),
            version: env!("CARGO_PKG_VERSION").into(),
            terms: Profile::Default.terms(),
        },
        paused: Default::default(),
        paused_for: Default::default(),
    };
    let (words, mut incoming) = session(peer, &node).await?;
    words.try_send((&ToLeader::Register(Box::new(registration))).into())?;
    loop {
        match next(&mut incoming).await? {
            to_agent::Message::Registered(registered) => {
                node.incarnation = registered.incarnation;
                return Ok(node);
            }
            to_agent::Message::NotRegistered(not) => bail!("not registered: {}", not.reason),
            to_agent::Message::NotLeader(_) => bail!("the leader leads no more"),
            to_agent::Message::Refused(refused) => bail!("refused: {}", refused.text),
            _ => {}
        }
    }
}

pub async fn session(
    channel: Channel,
    node: &Node,
) -> Result<(mpsc::Sender<wire::FromAgent>, Streaming<wire::ToAgent>)> {
    let (words, outgoing) = mpsc::channel(8);
    words.try_send(wire::FromAgent { message: Some(from_agent::Message::Hello(node.hello())) })?;
    let incoming = AgentsClient::new(channel).session(ReceiverStream::new(outgoing)).await?.into_inner();
    Ok((words, incoming))
}

/// Says which incarnation the session speaks for, and confirms each desired set after it has shown it to `told`.
pub async fn run_sessions(
    words: mpsc::Sender<wire::FromAgent>,
    mut incoming: Streaming<wire::ToAgent>,
    incarnation: Incarnation,
    mut told: impl FnMut(&wire::DesiredSet),
) -> Result<()> {
    let holding = |revision| wire::FromAgent::from(&ToLeader::Holding { incarnation, revision, missing: Vec::new() });
    words.send(holding(Revision(0))).await?;
    loop {
        match next(&mut incoming).await? {
            to_agent::Message::Desired(set) => {
                told(&set);
                words.send(holding(Revision(set.revision))).await?;
            }
            to_agent::Message::NotLeader(_) => bail!("the leader leads no more"),
            _ => {}
        }
    }
}

pub async fn next(incoming: &mut Streaming<wire::ToAgent>) -> Result<to_agent::Message> {
    incoming.message().await?.and_then(|said| said.message).context("the session ended")
}

/// Connections to one member, each shared by a number of nodes.
pub struct Connections {
    address: String,
    shared_by: usize,
    connector: Connector,
    last: Option<Channel>,
    given: usize,
}

impl Connections {
    pub fn new(address: &str, shared_by: usize, authority: &str) -> Result<Connections> {
        let connector = super::connector(authority)?;
        Ok(Connections { address: address.to_owned(), shared_by, connector, last: None, given: 0 })
    }

    /// Returns the connection for the next node, with the windows that an agent asks for.
    pub async fn next(&mut self) -> Result<Channel> {
        if let Some(channel) = self.last.as_ref().filter(|_| !self.given.is_multiple_of(self.shared_by)) {
            self.given += 1;
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address))?
            .connect_timeout(Duration::from_secs(10))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        let channel = endpoint
            .connect_with_connector(self.connector.clone())
            .await
            .with_context(|| format!("connect to {}", self.address))?;
        self.given += 1;
        self.last = Some(channel.clone());
        Ok(channel)
    }
}
