//! The port for other members: message streams, and snapshots from the leader. Each stream begins with a hello;
//! strangers are refused and told why.
#![expect(clippy::disallowed_methods, reason = "it compares the wall clocks of machines")]

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use cluster::{MemberId, State};
use proto::Problem;
use proto::wire::peers_server::Peers;
use proto::wire::{self, peer_message, snapshot_chunk::Message as Chunk};
use record::SnapshotMeta;
use replica::{Input, PeerMessage, RaftMessage};
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, mpsc};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::{info, warn};

use crate::clock;
use crate::member::ActiveMember;
use crate::rpc::error::{handshake_failed, no_state, status};
use crate::rpc::gateway::Gateway;
use crate::runtime::wire::{from_wire, meta_from_wire, raft_from_wire};
use crate::runtime::{HandshakeError, Hello, STREAM};
use crate::secret::Secret;

/// Maximum size of a snapshot. A million containers need far less.
const SNAPSHOT_BYTES_MAX: u64 = 8 << 30;

#[derive(Clone)]
pub struct PeerApi {
    gateway: Gateway,
    /// Lock that lets one snapshot arrive at a time.
    receiving: Arc<Mutex<()>>,
}

type Answers = Pin<Box<dyn Stream<Item = Result<wire::PeerMessage, Status>> + Send>>;

impl PeerApi {
    pub fn new(gateway: Gateway) -> PeerApi {
        PeerApi { gateway, receiving: Arc::default() }
    }
}

/// Checks the hello of a member and notes whether it wants to vote.
fn check(active: &ActiveMember, hello: &wire::PeerHello) -> Result<Hello, HandshakeError> {
    if active.credentials.is_copy.load(Ordering::Relaxed) {
        return Err(HandshakeError::Copy);
    }
    let view = active.handle.view();
    let who = active.credentials.check(hello, view.state.as_ref(), active.handle.status().leader)?;
    active.credentials.note_address(hello, view.state.as_ref(), None);
    active.handle.levels().heard(who.member, hello.feature_level);
    active.handle.low_disks.note(who.member, hello.is_disk_low);
    if view.state.as_ref().is_none_or(|state| state.member(who.member).is_none()) {
        active.handle.addresses().heard(who.member, &hello.address);
    }
    let mut stays = active.stays_learner.lock().unwrap_or_else(PoisonError::into_inner);
    if hello.learner {
        stays.insert(who.member);
    } else {
        stays.remove(&who.member);
    }
    Ok(who)
}

#[tonic::async_trait]
impl Peers for PeerApi {
    type ExchangeStream = Answers;

    async fn exchange(&self, call: Request<Streaming<wire::PeerMessage>>) -> Result<Response<Answers>, Status> {
        let active = self.gateway.active().map_err(status)?;
        let carries_raft = call.metadata().get(STREAM).is_some_and(|kind| kind == "raft");
        let mut incoming = call.into_inner();
        let hello = match incoming.message().await?.and_then(|first| first.message) {
            Some(peer_message::Message::Hello(hello)) => hello,
            _ => return Err(status(handshake_failed(HandshakeError::NotAHello))),
        };
        let (out, answers) = mpsc::channel(4);
        let say =
            |message| out.try_send(Ok(wire::PeerMessage { message: Some(message) })).expect("a new channel has room");
        let who = match check(&active, &hello) {
            Ok(who) => who,
            Err(error) => {
                warn!(replica = %active.handle.id, peer = hello.member, %error, "refused the stream of a peer");
                let (reason, text) = (error.reason().to_owned(), error.to_string());
                say(peer_message::Message::Refused(wire::Refused { reason, text }));
                return Ok(Response::new(Box::pin(ReceiverStream::new(answers))));
            }
        };
        let durable = active.handle.durable().await.unwrap_or_default();
        say(peer_message::Message::Hello({
            let view = active.handle.view();
            active.credentials.hello(durable, view.state.as_ref(), Some(who.member))
        }));
        if carries_raft {
            // Report this only for the Raft stream, where no acknowledgement can have overtaken the hello.
            let message = PeerMessage::Hello { durable: who.durable, wall: who.wall };
            active.handle.tell(Input::Peer { from: who.member, message });
        }
        tokio::spawn(listen(active, who, incoming, out));
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    /// Gives a member the private keys that it lacks. Its secret must be in the state: whoever has these keys can pass for
    /// any member.
    async fn authority_keys(&self, call: Request<wire::PeerHello>) -> Result<Response<wire::AuthorityKeys>, Status> {
        let active = self.gateway.active().map_err(status)?;
        let way = call.extensions().get::<tls::Caller>().map(|caller| caller.way);
        if way != Some(tls::Way::Encrypted) {
            return Err(status(crate::rpc::auth::tls_required()));
        }
        let (hello, view) = (call.into_inner(), active.handle.view());
        let state = view.state.as_ref().ok_or_else(|| status(no_state()))?;
        let known = state
            .member(MemberId(hello.member))
            .ok_or_else(|| status(handshake_failed(HandshakeError::UnknownMember)))?;
        let is_proven = Secret::from_bytes(&hello.secret).is_some_and(|secret| secret.hash() == known.secret);
        if !is_proven {
            return Err(status(handshake_failed(HandshakeError::WrongSecret)));
        }
        info!(peer = %known.id, "sent the CA keys to a member");
        Ok(Response::new(wire::AuthorityKeys { private_keys: active.credentials.encryption.private_keys() }))
    }

    async fn send_snapshot(
        &self,
        call: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotTaken>, Status> {
        let active = self.gateway.active().map_err(status)?;
        let busy = || Problem::new(Code::ResourceExhausted, "busy", "another snapshot is being received");
        let _alone = self.receiving.try_lock().map_err(|_| status(busy()))?;
        let mut incoming = call.into_inner();
        let Some(Chunk::Hello(hello)) = next(&mut incoming).await? else {
            return Err(status(handshake_failed(HandshakeError::NotAHello)));
        };
        let who = check(&active, &hello).map_err(|error| status(handshake_failed(error)))?;
        let (meta, message) = head(who, next(&mut incoming).await?).map_err(status)?;
        let body = body(&meta, &mut incoming).await?;
        let read = tokio::task::spawn_blocking(move || (proto::snapshot::decode(&body), body)).await;
        let (state, body) = read.map_err(|_| status(broken("it could not be read")))?;
        let state: State = state.map_err(|error| status(broken(&error.to_string())))?;
        info!(replica = %active.handle.id, peer = %who.member, index = meta.index, bytes = meta.len, "snapshot received");
        let index = meta.index;
        active.arrivals.put(meta, body);
        active.handle.tell(Input::SnapshotArrived {
            from: who.member,
            message: Box::new(message),
            state: Box::new(state),
        });
        Ok(Response::new(wire::SnapshotTaken { index }))
    }

    async fn measure(&self, call: Request<wire::MeasureMember>) -> Result<Response<wire::MemberMeasured>, Status> {
        let active = self.gateway.active().map_err(status)?;
        let wire::MeasureMember { hello, padding } = call.into_inner();
        check(&active, &hello.unwrap_or_default()).map_err(|error| status(handshake_failed(error)))?;
        Ok(Response::new(wire::MemberMeasured { padding, ..measured(&active) }))
    }
}

/// Returns what this member knows of its own machine.
pub fn measured(active: &ActiveMember) -> wire::MemberMeasured {
    let wall_unix_ms = i64::try_from(clock::wall().0).unwrap_or(i64::MAX);
    let (syncs, p99) = active.meter.recent();
    wire::MemberMeasured {
        clocks: Some(wire::ClocksRead { lease_clock_ns: clock::lease_clock().0, wall_unix_ms }),
        sync_ns: p99.0,
        syncs: u32::try_from(syncs).unwrap_or(u32::MAX),
        padding: Default::default(),
    }
}

/// Takes the messages of a peer until the stream ends, or refuses an invalid one.
async fn listen(
    active: Arc<ActiveMember>,
    who: Hello,
    mut incoming: Streaming<wire::PeerMessage>,
    out: mpsc::Sender<Result<wire::PeerMessage, Status>>,
) {
    while let Ok(Some(message)) = incoming.message().await {
        match from_wire(who.member, message) {
            Ok(message) => active.handle.tell(Input::Peer { from: who.member, message }),
            Err(error) => {
                warn!(replica = %active.handle.id, peer = %who.member, %error, "refused a message of a peer");
                let refused = wire::Refused { reason: "unreadable".into(), text: error.to_string() };
                let refused = wire::PeerMessage { message: Some(peer_message::Message::Refused(refused)) };
                // The peer may be gone.
                let _ = out.send(Ok(refused)).await;
                return;
            }
        }
    }
}

async fn next(incoming: &mut Streaming<wire::SnapshotChunk>) -> Result<Option<Chunk>, Status> {
    Ok(incoming.message().await?.and_then(|chunk| chunk.message))
}

fn broken(text: &str) -> Problem {
    Problem::new(Code::DataLoss, "snapshot-broken", format!("the snapshot is damaged: {text}"))
}

/// Reads the description of a snapshot and the Raft message that announces it; both must come from the same member.
fn head(who: Hello, chunk: Option<Chunk>) -> Result<(SnapshotMeta, RaftMessage), Problem> {
    let Some(Chunk::Head(wire::SnapshotHead { meta: Some(meta), message: Some(message) })) = chunk else {
        return Err(broken("its description is missing"));
    };
    let (meta, message) = (meta_from_wire(meta)?, raft_from_wire(message)?);
    if message.from != who.member || message.snapshot.as_ref() != Some(&meta) {
        return Err(broken("its description does not fit the Raft message"));
    }
    if meta.len > SNAPSHOT_BYTES_MAX {
        return Err(broken("it is too large"));
    }
    Ok((meta, message))
}

/// Reads the content of a snapshot and checks it against its description.
async fn body(meta: &SnapshotMeta, incoming: &mut Streaming<wire::SnapshotChunk>) -> Result<Vec<u8>, Status> {
    let (mut body, mut hash) = (Vec::new(), Sha256::new());
    loop {
        match next(incoming).await? {
            Some(Chunk::Data(data)) if (body.len() + data.len()) as u64 <= meta.len => {
                hash.update(&data);
                body.extend_from_slice(&data);
            }
            Some(Chunk::Hash(given)) => {
                let whole = body.len() as u64 == meta.len && given[..] == meta.hash && hash.finalize()[..] == meta.hash;
                return if whole { Ok(body) } else { Err(status(broken("its hash is wrong"))) };
            }
            Some(_) => return Err(status(broken("it is longer than announced"))),
            None => return Err(status(broken("it ends early"))),
        }
    }
}
