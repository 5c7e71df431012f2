//! Connections to the other members: one for Raft, one for leases, and one for each snapshot. Every stream begins with
//! a hello in both directions. Queues are bounded: a message that does not fit is dropped and reported as lost, and
//! Raft sends it again. A peer with several addresses is reached by one at a time and by the next after each failure,
//! because messages on two streams could overtake each other.
#![expect(clippy::disallowed_methods, reason = "a hello has the wall clock of this machine")]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cluster::{ClusterId, Generation, Member, MemberId, Revision, State, WallTime, addresses};
use proto::chain;
use proto::wire::peers_client::PeersClient;
use proto::wire::{self, peer_message::Message as Wire, snapshot_chunk::Message as Chunk};
use record::LogPoint;
use replica::{Input, PeerMessage};
use tls::Connector;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tracing::{info, warn};

use super::handle::Handle;
use super::new_addresses::NewAddresses;
use super::snapshots::OutgoingSnapshot;
use super::wire::{into_wire, meta_into_wire, point, point_into_wire, raft_into_wire, wide};
use crate::encryption::{CONNECT, Encryption};
use crate::secret::Secret;

/// Metadata key for the kind of a stream: `raft` or `lease`.
pub const STREAM: &str = "quorate-stream";
/// Maximum number of Raft messages that wait for one peer.
const RAFT_QUEUE: usize = 1_024;
/// Maximum number of lease questions and state hashes that wait for one peer. They are small and outdated within a
/// second.
const LEASE_QUEUE: usize = 256;
/// Maximum size of a frame: an append of 1 MiB and what Raft adds to it, with room to spare.
pub const FRAME_BYTES: usize = 8 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// First and longest wait before a broken stream is opened again; both are below an election timeout.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Interval at which a stream is checked for whether it should move to a newer CA.
const LOOK: Duration = Duration::from_secs(2);
/// Time for whoever is at an address to say who it is.
const IDENTIFY_WITHIN: Duration = Duration::from_secs(3);

/// Credentials of this member.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub cluster: ClusterId,
    pub generation: Generation,
    pub member: MemberId,
    pub secret: Secret,
    /// The member follows the log and does not want to vote.
    pub learner: bool,
    pub encryption: Encryption,
    /// Drawn by this process. A copy of this machine has the same secret, but another number.
    pub run: u64,
    pub new_addresses: NewAddresses,
    /// This machine seems to be a copy of the member's, so it neither calls nor answers other members.
    pub is_copy: Arc<AtomicBool>,
}

/// The member that opened a stream, after its secret was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    pub member: MemberId,
    pub durable: LogPoint,
    pub wall: WallTime,
}

/// Reasons to refuse a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    #[error("the stream did not begin with a hello")]
    NotAHello,
    #[error("this member belongs to another cluster")]
    OtherCluster,
    #[error("this member belongs to another generation of the cluster")]
    OtherGeneration,
    #[error("the cluster has no such member")]
    UnknownMember,
    #[error("the secret is wrong")]
    WrongSecret,
    #[error("this machine seems to be a clone of a member")]
    Copy,
    #[error("one of the two members {}", cluster::level::BELOW_FLOOR)]
    TooOld,
}

impl HandshakeError {
    /// Returns the stable name for programs.
    pub fn reason(self) -> &'static str {
        match self {
            HandshakeError::NotAHello => "not-a-hello",
            HandshakeError::OtherCluster => "other-cluster",
            HandshakeError::OtherGeneration => "other-generation",
            HandshakeError::UnknownMember => "unknown-member",
            HandshakeError::WrongSecret => "wrong-secret",
            HandshakeError::Copy => "cloned-machine",
            HandshakeError::TooOld => "version-too-old",
        }
    }
}

impl Credentials {
    /// Returns the hello for the member `to`, if that is known.
    pub fn hello(&self, durable: LogPoint, state: Option<&State>, to: Option<MemberId>) -> wire::PeerHello {
        let receiver = to.and_then(|to| state?.member(to));
        let own = state.and_then(|state| state.member(self.member));
        let moved = own.and_then(|own| self.new_addresses.of(own));
        wire::PeerHello {
            wall_unix_ms: crate::clock::wall().0,
            new_peer_address: moved.as_ref().map(|it| it.peer.to_string()).unwrap_or_default(),
            new_api_address: moved.and_then(|it| it.api).as_deref().unwrap_or_default().to_owned(),
            run: self.run,
            is_disk_low: false,
            cluster: Bytes::copy_from_slice(&self.cluster.0.to_be_bytes()),
            generation: self.generation.number,
            generation_id: proto::convert::generation_id(self.generation),
            member: self.member.0,
            secret: Bytes::copy_from_slice(&self.secret.bytes()),
            feature_level: proto::FEATURE_LEVEL,
            durable: Some(point_into_wire(durable)),
            learner: self.learner,
            receiver: receiver.map(|it| Bytes::copy_from_slice(&it.secret.0.to_be_bytes())).unwrap_or_default(),
            address: own.map(|own| own.peer_address.to_string()).unwrap_or_default(),
        }
    }

    /// Checks the hello of a peer. A new member has no state with which it could check secrets, and a learner that was
    /// away may not know newer members. Until such a member follows a `leader`, it trusts everyone who knows its
    /// cluster id. With encryption the caller must also know the hash of this member's own secret, which only the state of
    /// the cluster has.
    pub fn check(
        &self,
        hello: &wire::PeerHello,
        state: Option<&State>,
        leader: Option<MemberId>,
    ) -> Result<Hello, HandshakeError> {
        if wide("cluster", &hello.cluster).map(ClusterId) != Ok(self.cluster) {
            return Err(HandshakeError::OtherCluster);
        }
        if proto::convert::generation(hello.generation, &hello.generation_id) != Ok(self.generation) {
            return Err(HandshakeError::OtherGeneration);
        }
        if hello.feature_level < cluster::level::FLOOR {
            return Err(HandshakeError::TooOld);
        }
        let member = MemberId(hello.member);
        if let Some(state) =
            state.filter(|state| leader.is_some_and(|leader| leader != member) || !self.is_behind(state, member))
        {
            let known = state.member(member).ok_or(HandshakeError::UnknownMember)?;
            let proven = Secret::from_bytes(&hello.secret).is_some_and(|secret| secret.hash() == known.secret);
            if !proven {
                return Err(HandshakeError::WrongSecret);
            }
        } else if self.encryption.is_on() && hello.receiver[..] != self.secret.hash().0.to_be_bytes() {
            return Err(HandshakeError::WrongSecret);
        }
        let durable = point(hello.durable).map_err(|_| HandshakeError::NotAHello)?;
        Ok(Hello { member, durable, wall: WallTime(hello.wall_unix_ms) })
    }

    /// Notes where the other member that sent the checked `hello` is. See [`NewAddresses::heard`].
    pub fn note_address(&self, hello: &wire::PeerHello, state: Option<&State>, dialled: Option<&str>) {
        if let Some(member) = state.and_then(|it| it.member(MemberId(hello.member))).filter(|it| it.id != self.member) {
            self.new_addresses.heard(member, hello, dialled);
        }
    }

    /// Whether `member` may be newer than `state`, the state of a learner. Voters cannot lag behind the member list.
    fn is_behind(&self, state: &State, member: MemberId) -> bool {
        !state.membership().votes(self.member) && member.0 >= state.persistent().next_member
    }
}

/// The streams to all other members. The replica's thread owns them.
pub struct Peers {
    shared: Arc<Shared>,
    links: HashMap<MemberId, [Link; 2]>,
    /// Revision at which the members were last read.
    learned: Option<Revision>,
    known: Vec<Arc<Member>>,
}

struct Shared {
    credentials: Credentials,
    handle: Handle,
    streams: tokio::runtime::Handle,
    /// Number of snapshots sent so far; selects the next address.
    turns: AtomicUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Raft,
    Lease,
}

struct Link {
    queue: mpsc::Sender<wire::PeerMessage>,
    up: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    pub fn new(
        credentials: Credentials,
        handle: Handle,
        seeds: Vec<Arc<Member>>,
        streams: tokio::runtime::Handle,
    ) -> Peers {
        handle.addresses().learn(&seeds, MemberId(0));
        let shared = Shared { credentials, handle, streams, turns: AtomicUsize::new(0) };
        Peers { shared: Arc::new(shared), links: HashMap::new(), learned: None, known: Vec::new() }
    }

    /// Updates the members from `state` and closes streams to removed ones.
    pub fn learn(&mut self, state: &State) {
        let same = state.members().count() == self.known.len()
            && state.members().zip(&self.known).all(|(now, before)| Arc::ptr_eq(now, before));
        if same && self.learned.is_some() {
            return;
        }
        self.learned = Some(state.revision());
        self.known = state.members().cloned().collect();
        // A member newer than this state may be the one that brings it up to date.
        let next = MemberId(state.persistent().next_member);
        self.links.retain(|member, _| *member >= next || state.member(*member).is_some());
        self.shared.handle.addresses().learn(&self.known, next);
        // Open all streams now, so that a new leader does not have to connect first.
        let me = self.shared.credentials.member;
        let others: Vec<MemberId> = self.known.iter().map(|member| member.id).filter(|member| *member != me).collect();
        let reach = others.into_iter().map(|member| (member, Arc::clone(&self.links(member)[0].up))).collect();
        self.shared.handle.reach().learn(reach);
    }

    fn links(&mut self, to: MemberId) -> &[Link; 2] {
        let shared = &self.shared;
        self.links.entry(to).or_insert_with(|| [Kind::Raft, Kind::Lease].map(|kind| shared.link(to, kind)))
    }

    /// Sends `message`. Returns false if it is lost.
    pub fn send(&mut self, to: MemberId, message: PeerMessage) -> bool {
        let kind =
            if matches!(message, PeerMessage::Raft(_) | PeerMessage::Hello { .. }) { Kind::Raft } else { Kind::Lease };
        let link = &self.links(to)[usize::from(kind == Kind::Lease)];
        let taken = link.up.load(Ordering::Acquire) && link.queue.try_send(into_wire(message)).is_ok();
        // Only Raft needs to know about losses; lease questions are asked again.
        taken || kind == Kind::Lease
    }

    pub fn courier(&self) -> SnapshotSender {
        SnapshotSender(Arc::clone(&self.shared))
    }
}

/// Sends snapshots to members.
pub struct SnapshotSender(Arc<Shared>);

impl SnapshotSender {
    /// Sends a snapshot on a connection of its own and reports the result.
    pub fn deliver(&self, parcel: OutgoingSnapshot) {
        let shared = Arc::clone(&self.0);
        self.0.streams.spawn(async move {
            let (peer, index) = (parcel.to, parcel.meta.index);
            let sent = shared.send_snapshot(parcel).await;
            match &sent {
                Ok(()) => info!(%peer, index, "snapshot delivered"),
                Err(error) => warn!(%peer, index, error = %chain(error), "snapshot not delivered"),
            }
            shared.handle.tell(Input::SnapshotSent { peer, taken: sent.is_ok() });
        });
    }
}

/// Reasons for the end of a stream to a peer.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("the address of the member is unknown")]
    NoAddress,
    #[error("cannot connect to {address}")]
    Connect { address: Arc<str>, source: tonic::transport::Error },
    #[error("the stream broke")]
    Broken(#[from] Status),
    #[error("the peer closed the stream")]
    Closed,
    #[error("the peer refused: {0}")]
    Refused(String),
    #[error("the peer is not accepted: {0}")]
    Stranger(#[from] HandshakeError),
    #[error("member {0} answered at the address of member {1}")]
    OtherMember(MemberId, MemberId),
    #[error("the stream is reopened with the newest CA")]
    Moves,
    #[error("the peer has an outdated hello of this member, so the stream is opened again")]
    HelloOutdated,
    #[error("this member is stopping")]
    Ending,
}

impl Shared {
    fn hello(&self, durable: LogPoint, to: MemberId) -> wire::PeerHello {
        let hello = self.credentials.hello(durable, self.handle.view().state.as_ref(), Some(to));
        wire::PeerHello { is_disk_low: self.handle.low_disks.has(self.credentials.member), ..hello }
    }

    fn link(self: &Arc<Shared>, peer: MemberId, kind: Kind) -> Link {
        let (queue, messages) = mpsc::channel(if kind == Kind::Raft { RAFT_QUEUE } else { LEASE_QUEUE });
        let up = Arc::new(AtomicBool::new(false));
        let task = self.streams.spawn(Arc::clone(self).keep_up(peer, kind, messages, Arc::clone(&up)));
        Link { queue, up, task }
    }

    /// Keeps a stream to `peer` open.
    async fn keep_up(
        self: Arc<Shared>,
        peer: MemberId,
        kind: Kind,
        mut messages: mpsc::Receiver<wire::PeerMessage>,
        up: Arc<AtomicBool>,
    ) {
        let mut pause = PAUSE;
        let mut said = false;
        let connector = self.credentials.encryption.connector().apart();
        for turn in 0..=usize::MAX {
            let Err(error) = self.speak((peer, turn), kind, &mut messages, &up, &connector).await;
            let was_up = up.swap(false, Ordering::AcqRel);
            while messages.try_recv().is_ok() {}
            if kind == Kind::Raft {
                self.handle.tell(Input::PeerUnreachable { peer });
                if was_up || !said {
                    warn!(replica = %self.credentials.member, %peer, error = %chain(&error), "peer unreachable");
                    said = true;
                }
            }
            pause = if was_up { PAUSE } else { (pause * 2).min(PAUSE_MAX) };
            tokio::time::sleep(pause).await;
        }
    }

    /// Opens a stream and sends messages until it ends.
    async fn speak(
        &self,
        (peer, turn): (MemberId, usize),
        kind: Kind,
        messages: &mut mpsc::Receiver<wire::PeerMessage>,
        up: &AtomicBool,
        connector: &Connector,
    ) -> Result<!, LinkError> {
        let (client, address) = self.connect(peer, turn, connector).await?;
        // Read this before anything is acknowledged on this stream: later values can only be higher.
        let durable = self.handle.durable().await.ok_or(LinkError::Ending)?;
        let own = self.hello(durable, peer);
        let news = |hello: &wire::PeerHello| (hello.new_peer_address.clone(), hello.is_disk_low);
        let reported = news(&own);
        let Greeted { hello, out, mut answers } = greet(client, kind, own).await?;
        let view = self.handle.view();
        let who = self.credentials.check(&hello, view.state.as_ref(), self.handle.status().leader)?;
        if who.member != peer {
            return Err(LinkError::OtherMember(who.member, peer));
        }
        self.credentials.note_address(&hello, view.state.as_ref(), Some(&address));
        drop(view);
        up.store(true, Ordering::Release);
        if kind == Kind::Raft {
            info!(replica = %self.credentials.member, %peer, "connected to peer");
        }
        // Members look at different moments, so that their streams are not opened anew all at once.
        let every = LOOK + LOOK / 8 * (self.credentials.member.0 % 8) as u32;
        let mut look = tokio::time::interval(every);
        loop {
            tokio::select! {
                _ = look.tick() => {
                    if connector.is_behind(&address) {
                        return Err(LinkError::Moves);
                    }
                    // The stream for leases carries the news, so that Raft's is not interrupted.
                    if kind == Kind::Lease && news(&self.hello(durable, peer)) != reported {
                        return Err(LinkError::HelloOutdated);
                    }
                }
                message = messages.recv() => {
                    let message = message.ok_or(LinkError::Ending)?;
                    // A peer takes a hello only at the start of a stream.
                    if matches!(message.message, Some(Wire::Hello(_))) {
                        return Err(LinkError::HelloOutdated);
                    }
                    out.send(message).await.map_err(|_| LinkError::Closed)?;
                }
                answer = answers.message() => match answer?.and_then(|answer| answer.message) {
                    Some(Wire::Refused(refused)) => return Err(LinkError::Refused(refused.text)),
                    Some(_) => {}
                    None => return Err(LinkError::Closed),
                },
            }
        }
    }

    /// Connects to `peer`, by another of its addresses with every `turn`.
    async fn connect(
        &self,
        peer: MemberId,
        turn: usize,
        connector: &Connector,
    ) -> Result<(PeersClient<Channel>, Arc<str>), LinkError> {
        if self.credentials.is_copy.load(Ordering::Relaxed) {
            return Err(LinkError::Refused(tls::Fingerprint::text_of_a_copy()));
        }
        let registered = self.handle.addresses().of(peer).ok_or(LinkError::NoAddress)?;
        let member = self.handle.view().state.as_ref().and_then(|state| state.member(peer).cloned());
        let new = member.and_then(|member| self.credentials.new_addresses.of(&member));
        let all: Vec<&str> = addresses(&registered).chain(new.iter().flat_map(|new| addresses(&new.peer))).collect();
        let address: Arc<str> = all[turn % all.len()].into();
        Ok((dial(&address, connector).await?, address))
    }

    async fn send_snapshot(&self, parcel: OutgoingSnapshot) -> Result<(), LinkError> {
        let OutgoingSnapshot { to, meta, message, body } = parcel;
        let connector = self.credentials.encryption.connector();
        let (mut client, _) = self.connect(to, self.turns.fetch_add(1, Ordering::Relaxed), connector).await?;
        let durable = self.handle.durable().await.ok_or(LinkError::Ending)?;
        let head = wire::SnapshotHead { meta: Some(meta_into_wire(&meta)), message: Some(raft_into_wire(*message)) };
        let (hello, hash) = (self.hello(durable, to), Bytes::copy_from_slice(&meta.hash));
        let body = Bytes::from(body);
        let data = (0..body.len())
            .step_by(CHUNK_BYTES)
            .map(move |at| Chunk::Data(body.slice(at..body.len().min(at + CHUNK_BYTES))));
        let chunks = [Chunk::Hello(hello), Chunk::Head(head)].into_iter().chain(data).chain([Chunk::Hash(hash)]);
        let chunks = chunks.map(|chunk| wire::SnapshotChunk { message: Some(chunk) });
        client.send_snapshot(tokio_stream::iter(chunks)).await?;
        Ok(())
    }
}

/// Returns the proven hello of the member that answers at `address`, which may be this one.
pub async fn identify(credentials: &Credentials, handle: &Handle, address: &str) -> Result<wire::PeerHello, LinkError> {
    let view = handle.view();
    let greeting = async {
        let client = dial(address, credentials.encryption.connector()).await?;
        let hello = credentials.hello(LogPoint::default(), view.state.as_ref(), None);
        greet(client, Kind::Lease, wire::PeerHello { is_disk_low: handle.low_disks.has(handle.id), ..hello }).await
    };
    let hello = tokio::time::timeout(IDENTIFY_WITHIN, greeting).await.map_err(|_| LinkError::Closed)??.hello;
    credentials.check(&hello, view.state.as_ref(), handle.status().leader)?;
    Ok(hello)
}

async fn dial(address: &str, connector: &Connector) -> Result<PeersClient<Channel>, LinkError> {
    let failed = |source| LinkError::Connect { address: address.into(), source };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(failed)?;
    let channel = endpoint
        .connect_timeout(CONNECT + tls::HANDSHAKE)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .connect_with_connector(connector.clone())
        .await
        .map_err(failed)?;
    Ok(PeersClient::new(channel).max_decoding_message_size(FRAME_BYTES).max_encoding_message_size(FRAME_BYTES))
}

/// A stream on which hellos have been exchanged. The peer's is not checked yet.
struct Greeted {
    hello: wire::PeerHello,
    out: mpsc::Sender<wire::PeerMessage>,
    answers: Streaming<wire::PeerMessage>,
}

async fn greet(mut client: PeersClient<Channel>, kind: Kind, own: wire::PeerHello) -> Result<Greeted, LinkError> {
    let (out, stream) = mpsc::channel(64);
    out.try_send(wire::PeerMessage { message: Some(Wire::Hello(own)) }).expect("a new channel has room");
    let mut request = Request::new(ReceiverStream::new(stream));
    let name = if kind == Kind::Raft { "raft" } else { "lease" };
    request.metadata_mut().insert(STREAM, name.parse().expect("a plain word"));
    let mut answers = client.exchange(request).await?.into_inner();
    match answers.message().await?.and_then(|first| first.message) {
        Some(Wire::Hello(hello)) => Ok(Greeted { hello, out, answers }),
        Some(Wire::Refused(refused)) => Err(LinkError::Refused(refused.text)),
        Some(_) | None => Err(HandshakeError::NotAHello.into()),
    }
}
