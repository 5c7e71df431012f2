//! Carries the memory of a container from the source of a live migration to its target, by gRPC over TLS.
//! The target makes a key of its own and a ticket for each attempt. Both reach the source through the leader, so neither
//! side talks to a stranger. A ticket is good for one transfer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::pipes::Pipe;
use cluster::{ContainerId, Receiver};
use prost::bytes::Bytes;
use proto::wire::PipePiece;
use proto::wire::transfer_service_client::TransferServiceClient;
use proto::wire::transfer_service_server::{TransferService, TransferServiceServer};
use proto::wire::{TransferDone, TransferPiece, TransferTicket};
use tls::{Authority, Certificates, Connection, Connector, PublicKey, Trust};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use super::checkpoint::image::{self, Image};
use crate::chain;

/// Port of the target, unless its agent is given another one.
pub const PORT: u16 = 7442;
const PIECE_BYTES: usize = 1 << 20;
/// Bytes on their way. Enough for 100 Gbit/s within a data centre.
const WINDOW_BYTES: u32 = 16 << 20;
/// Time for a target to accept the connection and the ticket.
const CONNECTS_WITHIN: Duration = Duration::from_secs(5);
/// A peer that does not answer a ping in this time is gone, and the container runs on.
const PING_EVERY: Duration = Duration::from_secs(1);
const PING_WITHIN: Duration = Duration::from_secs(4);
/// A node that is this busy still counts as there, if only files wait for it.
pub(super) const BUSY_FOR_MAX: Duration = Duration::from_secs(30);
/// Time for a sender of files to list them, and to connect.
const FILES_BEGIN_WITHIN: Duration = Duration::from_secs(60 * 60);
/// Longer than any preparation and pause. Limits what a stranger can hold. A call that is under way goes on.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(15 * 60);
const HANDSHAKES_MAX: usize = 64;

/// The target's side. Clones share it.
#[derive(Clone)]
pub struct Receivers {
    key: PublicKey,
    certificates: Certificates,
    port: u16,
    /// The port of each address at which this node listens.
    listening: Arc<Mutex<BTreeMap<IpAddr, u16>>>,
    expected: Arc<Mutex<BTreeMap<ContainerId, Expected>>>,
    /// The files that are expected, by ticket, each with the time of its order.
    pipes: Arc<Mutex<BTreeMap<u128, (Pipe, Instant)>>>,
}

struct Expected {
    /// `None` once a transfer has begun.
    ticket: Option<u128>,
    image: Image,
}

impl Receivers {
    pub fn new(port: u16) -> Receivers {
        let (authority, certificates) = (Authority::create(), Certificates::default());
        certificates.replace([(authority.key().id().server_name(), authority.sign_internal())], None);
        let (listening, expected, pipes) = Default::default();
        Receivers { key: authority.key(), certificates, port, listening, expected, pipes }
    }

    /// Waits at `address` for files.
    pub fn expect_files(&self, threads: &Handle, address: IpAddr, pipe: Pipe) -> io::Result<Receiver> {
        let address = SocketAddr::new(address, self.listen(threads, address)?).to_string().into();
        let ticket = uuid::Uuid::new_v4().as_u128();
        self.pipes().insert(ticket, (pipe, Instant::now()));
        Ok(Receiver { address, key: self.key.0.into(), ticket })
    }

    fn pipes(&self) -> MutexGuard<'_, BTreeMap<u128, (Pipe, Instant)>> {
        let mut pipes = self.pipes.lock().unwrap_or_else(PoisonError::into_inner);
        pipes.retain(|_, (_, since)| since.elapsed() < FILES_BEGIN_WITHIN);
        pipes
    }

    /// Waits at `address` for the memory of `container`, in place of any earlier attempt.
    pub fn expect(
        &self,
        threads: &Handle,
        address: IpAddr,
        container: ContainerId,
        image: Image,
    ) -> io::Result<Receiver> {
        let address = SocketAddr::new(address, self.listen(threads, address)?).to_string().into();
        let ticket = uuid::Uuid::new_v4().as_u128();
        // An image that an earlier agent has confirmed is never replaced.
        let open = (!image.is_sealed()).then_some(ticket);
        self.expected().insert(container, Expected { ticket: open, image });
        Ok(Receiver { address, key: self.key.0.into(), ticket })
    }

    /// Stops waiting, and returns the image as far as it has come.
    pub fn forget(&self, container: ContainerId) -> Option<Image> {
        self.expected().remove(&container).map(|expected| expected.image)
    }

    pub fn awaits(&self, image: &Image) -> bool {
        self.expected().values().any(|expected| expected.image == *image)
    }

    fn expected(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Expected>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listen(&self, threads: &Handle, address: IpAddr) -> io::Result<u16> {
        let mut listening = self.listening.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(port) = listening.get(&address) {
            return Ok(*port);
        }
        // Several agents may share a machine.
        let bound = match threads.block_on(TcpListener::bind((address, self.port))) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => threads.block_on(TcpListener::bind((address, 0))),
            bound => bound,
        };
        let listener = bound?;
        let port = listener.local_addr()?.port();
        let (accepted, connections) = mpsc::channel(1);
        threads.spawn(self.clone().accept(listener, accepted));
        let mut server = Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(PIECE_BYTES as u32)
            .max_concurrent_streams(2)
            .http2_keepalive_interval(Some(PING_WITHIN))
            .max_connection_age(CONNECTION_AGE_MAX);
        let served = server.add_service(TransferServiceServer::new(self.clone()));
        threads.spawn(served.serve_with_incoming(ReceiverStream::new(connections)));
        listening.insert(address, port);
        Ok(port)
    }

    async fn accept(self, listener: TcpListener, accepted: mpsc::Sender<io::Result<Connection>>) {
        let acceptor = tls::Acceptor::new(&self.certificates);
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // No descriptor is free.
                tokio::time::sleep(PING_EVERY).await;
                continue;
            };
            let turn = handshakes
                .clone()
                .try_acquire_owned()
                .ok()
                .filter(|_| !self.expected().is_empty() || !self.pipes().is_empty());
            let Some(turn) = turn else { continue };
            let _ = stream.set_nodelay(true);
            let (acceptor, accepted) = (acceptor.clone(), accepted.clone());
            tokio::spawn(async move {
                if let Ok(Ok(connection)) = tokio::time::timeout(BUSY_FOR_MAX, acceptor.accept(stream)).await {
                    let _ = accepted.send(Ok(connection)).await;
                }
                drop(turn);
            });
        }
    }

    /// Calls `with` on the attempt that has this ticket.
    fn by_ticket<T>(&self, ticket: &[u8], with: impl FnOnce(&mut Expected) -> T) -> Result<T, Status> {
        let ticket = ticket.try_into().ok().map(u128::from_be_bytes);
        let mut all = self.expected();
        let found = all.values_mut().find(|expected| ticket.is_some() && expected.ticket == ticket);
        found.map(with).ok_or_else(|| Status::permission_denied("it expects no memory under this ticket"))
    }
}

#[tonic::async_trait]
impl TransferService for Receivers {
    type PipeStream = ReceiverStream<Result<PipePiece, Status>>;

    async fn pipe(&self, call: Request<Streaming<PipePiece>>) -> Result<Response<Self::PipeStream>, Status> {
        let mut pieces = call.into_inner();
        let ticket =
            pieces.message().await?.and_then(|first| first.ticket[..].try_into().ok()).map(u128::from_be_bytes);
        let pipe = ticket.and_then(|ticket| self.pipes().remove(&ticket));
        let (pipe, _) = pipe.ok_or_else(|| Status::permission_denied("it expects no files under this ticket"))?;
        pipe.serve(pieces).map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn check(&self, call: Request<TransferTicket>) -> Result<Response<TransferDone>, Status> {
        self.by_ticket(&call.get_ref().ticket, |_| Response::new(TransferDone {}))
    }

    async fn send(&self, call: Request<Streaming<TransferPiece>>) -> Result<Response<TransferDone>, Status> {
        let mut pieces = call.into_inner();
        let cut = || Status::aborted("the transfer has ended before its last piece");
        let mut piece = pieces.message().await?.ok_or_else(cut)?;
        let image = self.by_ticket(&piece.ticket, |expected| {
            expected.ticket = None;
            expected.image.clone()
        })?;
        let failed = |error: io::Error| Status::internal(format!("write to {}: {error}", image.0.display()));
        let (mut begun, mut bytes) = (std::collections::BTreeSet::new(), 0);
        while piece.total_bytes.is_none() {
            if !image::is_file_name(&piece.file) {
                return Err(Status::invalid_argument(format!("{:?} is not a file of a memory image", piece.file)));
            }
            let is_new = begun.insert(piece.file.clone());
            let mut options = File::options();
            options.create(true).write(true).truncate(is_new).append(!is_new);
            tokio::task::block_in_place(|| options.open(image.path_of(&piece.file)?)?.write_all(&piece.data))
                .map_err(failed)?;
            bytes += piece.data.len() as u64;
            piece = pieces.message().await?.ok_or_else(cut)?;
        }
        if piece.total_bytes != Some(bytes) {
            return Err(Status::data_loss(format!("only {bytes} bytes have arrived")));
        }
        image.seal().map_err(failed)?;
        Ok(Response::new(TransferDone {}))
    }
}

/// Reason why the memory has not arrived.
#[derive(Debug, PartialEq, Eq)]
pub enum NotSent {
    Late,
    Failed(String),
}

/// The source's side of one transfer. Its calls block.
pub struct Sender {
    threads: Handle,
    address: Arc<str>,
    /// Goes with the first piece.
    ticket: Bytes,
    pieces: mpsc::Sender<TransferPiece>,
    call: JoinHandle<Result<Response<TransferDone>, Status>>,
    /// Files that were begun, each open at the first byte that was not sent.
    files: BTreeMap<String, File>,
    bytes: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("connect to the target at {address}: {reason}")]
pub struct NotConnected {
    address: Arc<str>,
    reason: String,
}

impl Sender {
    /// Connects to the target and has the ticket checked. A move that may pause for long also waits longer for a busy target.
    pub fn connect(threads: &Handle, receiver: &Receiver, pause_max: Duration) -> Result<Sender, NotConnected> {
        let (address, ticket) = (receiver.address.clone(), Bytes::copy_from_slice(&receiver.ticket.to_be_bytes()));
        let checked = async {
            let mut client = client(receiver, PING_WITHIN.max(pause_max / 4)).await.map_err(|error| chain(&error))?;
            client.check(TransferTicket { ticket: ticket.clone() }).await.map_err(|status| words(&status))?;
            Ok(client)
        };
        let checked = threads.block_on(async { tokio::time::timeout(CONNECTS_WITHIN, checked).await });
        let checked = checked.unwrap_or_else(|_| Err("no answer; is the port open between the nodes?".to_owned()));
        let mut client = checked.map_err(|reason| NotConnected { address: address.clone(), reason })?;
        let (pieces, queued) = mpsc::channel(2);
        let call = threads.spawn(async move { client.send(ReceiverStream::new(queued)).await });
        Ok(Sender { threads: threads.clone(), address, ticket, pieces, call, files: BTreeMap::new(), bytes: 0 })
    }

    /// Sends what is new in those files of `image` that `wanted` names.
    pub fn send(&mut self, image: &Image, wanted: impl Fn(&str) -> bool, until: Instant) -> Result<(), NotSent> {
        let failed = |error: io::Error| NotSent::Failed(format!("read {}: {error}", image.0.display()));
        for name in image.files().map_err(failed)?.into_iter().filter(|name| wanted(name)) {
            // An empty file needs one piece too.
            let (mut file, mut is_new) = match self.files.remove(&name) {
                Some(file) => (file, false),
                None => (image.path_of(&name).and_then(File::open).map_err(failed)?, true),
            };
            loop {
                let mut data = Vec::with_capacity(PIECE_BYTES);
                (&mut file).take(PIECE_BYTES as u64).read_to_end(&mut data).map_err(failed)?;
                if !std::mem::take(&mut is_new) && data.is_empty() {
                    break;
                }
                self.bytes += data.len() as u64;
                self.queue(TransferPiece { file: name.clone(), data: data.into(), ..TransferPiece::default() }, until)?;
            }
            self.files.insert(name, file);
        }
        Ok(())
    }

    /// Waits until the target has confirmed everything, and returns the number of bytes.
    pub fn finish(mut self, until: Instant) -> Result<u64, NotSent> {
        self.queue(TransferPiece { total_bytes: Some(self.bytes), ..TransferPiece::default() }, until)?;
        self.answer(until).map(|()| self.bytes)
    }

    fn queue(&mut self, piece: TransferPiece, until: Instant) -> Result<(), NotSent> {
        let piece = TransferPiece { ticket: std::mem::take(&mut self.ticket), ..piece };
        let queued =
            self.threads.block_on(async { tokio::time::timeout_at(until.into(), self.pieces.send(piece)).await });
        match queued {
            Ok(Ok(())) if Instant::now() < until => Ok(()),
            Ok(Ok(())) | Err(_) => Err(NotSent::Late),
            Ok(Err(_)) => self.answer(until).and(Err(NotSent::Failed("the target has answered too early".to_owned()))),
        }
    }

    fn answer(&mut self, until: Instant) -> Result<(), NotSent> {
        let answer = self.threads.block_on(async { tokio::time::timeout_at(until.into(), &mut self.call).await });
        let failed = |reason| NotSent::Failed(format!("send to the target at {}: {reason}", self.address));
        match answer.map_err(|_| NotSent::Late)? {
            Ok(answer) => answer.map(drop).map_err(|status| failed(words(&status))),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.call.abort();
    }
}

/// Connects to a target, which counts as gone if it does not answer the handshake or a ping within `patience`.
pub(super) async fn client(receiver: &Receiver, patience: Duration) -> io::Result<TransferServiceClient<Channel>> {
    let key = PublicKey(receiver.key[..].try_into().map_err(|_| io::Error::other("its key is malformed"))?);
    let endpoint = Endpoint::from_shared(format!("http://{}", receiver.address)).map_err(io::Error::other)?;
    let endpoint = endpoint
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(patience)
        .connect_timeout(patience.max(CONNECTS_WITHIN));
    let connector = Connector::new(Trust::of(vec![key])).shake_within(patience);
    let channel = endpoint.connect_with_connector(connector).await;
    Ok(TransferServiceClient::new(channel.map_err(|error| io::Error::other(deepest(&error)))?))
}

pub(super) fn words(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().to_owned(), deepest)
}

/// Returns the first cause; the errors around it name only layers of the transport.
fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::Ipv4Addr;

    use cluster::Revision;

    use super::*;
    use crate::migration::checkpoint::image::Images;

    #[test]
    fn sender_of_files_waits_for_the_handshake_of_a_busy_target() {
        let [target, source] = [(); 2].map(|()| {
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads")
        });
        let pipe = Pipe { socket: "unused".into(), receive: Box::new(|| Ok(())) };
        let receiver = Receivers::new(0).expect_files(target.handle(), Ipv4Addr::LOCALHOST.into(), pipe);
        let receiver = receiver.expect("it listens");
        let (work, work_ends) = std::sync::mpsc::channel::<()>();
        target.spawn(async move { work_ends.recv() });

        source.block_on(async {
            let mut connecting = std::pin::pin!(client(&receiver, BUSY_FOR_MAX));
            let early = tokio::time::timeout(tls::HANDSHAKE * 2, &mut connecting).await;
            assert!(early.is_err(), "it has not waited: {early:?}");
            drop(work);
            connecting.await.expect("connected");
        });
    }

    #[test]
    fn memory_arrives_once_and_only_between_those_whom_the_leader_named() {
        let (folder, threads) =
            (tempfile::tempdir().expect("a folder"), tokio::runtime::Runtime::new().expect("threads"));
        let begin = |side| Images(folder.path().join(side)).begin(ContainerId(1), Revision(7)).expect("a folder");
        let (sent, arrived, threads) = (begin("source"), begin("target"), threads.handle());
        let receivers = Receivers::new(0);
        let expect = || receivers.expect(threads, Ipv4Addr::LOCALHOST.into(), ContainerId(1), arrived.clone());
        let refusal = |receiver: &Receiver| {
            Sender::connect(threads, receiver, Duration::ZERO).err().map(|error| error.to_string()).unwrap_or_default()
        };
        let until = Instant::now() + Duration::from_secs(60);

        let receiver = expect().expect("it listens");
        assert!(refusal(&Receiver { ticket: 1, ..receiver.clone() }).contains("no memory under this ticket"));
        assert!(!refusal(&Receiver { key: Receivers::new(0).key.0.into(), ..receiver.clone() }).is_empty());

        let pages: Vec<u8> = (0..3 * PIECE_BYTES).map(|at| (at % 251) as u8).collect();
        let mut sender = Sender::connect(threads, &receiver, Duration::ZERO).expect("connected");
        fs::write(sent.0.join("pages-1.img"), &pages[..5]).expect("written");
        sender.send(&sent, image::is_pages, until).expect("sent");
        assert!(!arrived.is_sealed());
        let mut file = File::options().append(true).open(sent.0.join("pages-1.img")).expect("open");
        file.write_all(&pages[5..]).and_then(|()| fs::write(sent.0.join("empty.img"), "")).expect("written");
        sender.send(&sent, |_| true, until).expect("sent");
        assert_eq!(sender.finish(until), Ok(pages.len() as u64));
        assert!(arrived.is_sealed() && fs::read(arrived.0.join("pages-1.img")).expect("a file") == pages);
        assert_eq!(arrived.files().expect("listed"), ["empty.img", "pages-1.img"]);

        assert!(refusal(&receiver).contains("no memory under this ticket"));
        assert!(refusal(&expect().expect("it listens")).contains("no memory under this ticket"));
    }
}
