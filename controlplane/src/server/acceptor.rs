//! Accepts connections. The first byte tells encrypted ones from plain ones, so that one port serves both while a
//! cluster moves from one to the other. Handshakes run on threads of their own: when a thousand nodes reconnect at once,
//! heartbeats of the others must not wait for them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use tls::{Certificates, Connection, FIRST_BYTE};
use tokio::net::{TcpStream, UnixListener};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;
use tracing::{debug, warn};

use crate::encryption::Encryption;

/// Maximum number of connections that have not said or shown anything yet; further ones wait in the kernel.
const WAITING: usize = 1_000;
/// The same for one address, so that a single machine cannot fill all places. Programs on this machine are exempt.
const WAITING_PER_ADDRESS: usize = 256;
/// Time for the first byte and the handshake. Browsers open connections ahead of their use.
const PATIENCE: Duration = Duration::from_secs(20);
/// Accepted connections that wait to be served.
const QUEUE: usize = 64;
/// Pause after the kernel refused to accept, which happens when this process has too many files open.
const PAUSE: Duration = Duration::from_millis(100);

static HANDSHAKES: LazyLock<Runtime> = LazyLock::new(|| {
    let mut threads = tokio::runtime::Builder::new_multi_thread();
    threads.worker_threads(2).thread_name("handshakes").enable_all().build().expect("a process can start two threads")
});

type Incoming = ReceiverStream<io::Result<Connection>>;

/// Returns the connections to a port, encrypted with `certificates` where the caller wants that. The sockets belong to
/// the runtime of the caller.
pub(super) fn connections(mut incoming: TcpIncoming, encryption: &Encryption) -> Incoming {
    let certificates = encryption.certificates().clone();
    let (accepted, connections) = mpsc::channel(QUEUE);
    let shared = Arc::new(Acceptor {
        acceptor: tls::Acceptor::new(&certificates),
        certificates,
        refuses_plain: encryption.refuses_plain(),
        waiting: Mutex::default(),
    });
    let places = Arc::new(Semaphore::new(WAITING));
    tokio::spawn(async move {
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let stream = tokio::select! {
                stream = incoming.next() => stream,
                () = accepted.closed() => return,
            };
            let stream = match stream {
                Some(Ok(stream)) => stream,
                Some(Err(error)) => {
                    debug!(%error, "could not accept a connection");
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                None => return,
            };
            let (shared, accepted) = (Arc::clone(&shared), accepted.clone());
            HANDSHAKES.spawn(async move {
                if let Some(connection) = shared.greet(stream).await {
                    // The port may have been closed meanwhile.
                    let _ = accepted.send(Ok(connection)).await;
                }
                drop(place);
            });
        }
    });
    ReceiverStream::new(connections)
}

struct Acceptor {
    acceptor: tls::Acceptor,
    certificates: Certificates,
    refuses_plain: Arc<AtomicBool>,
    /// Number of connections of each address that have not been accepted.
    waiting: Mutex<HashMap<IpAddr, usize>>,
}

impl Acceptor {
    /// Returns the connection once its first byte has arrived and, if it is encrypted, after the handshake.
    async fn greet(&self, stream: TcpStream) -> Option<Connection> {
        let address = stream.peer_addr().ok()?.ip().to_canonical();
        let _place = self.enter(network_of(address))?;
        let greeted = async {
            let mut first = [0];
            if stream.peek(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if first[0] != FIRST_BYTE || self.certificates.is_empty() {
                // A refusal is an answer too, so the connection is served in any case.
                return Ok(match self.refuses_plain.load(Ordering::Relaxed) {
                    true => Connection::Plain(stream),
                    false => Connection::Tolerated(stream, Arc::clone(&self.refuses_plain)),
                });
            }
            self.acceptor.accept(stream).await
        };
        match tokio::time::timeout(PATIENCE, greeted).await {
            Ok(Ok(connection)) => Some(connection),
            Ok(Err(error)) => {
                debug!(%address, %error, "a connection ended before it was accepted");
                None
            }
            Err(_) => None,
        }
    }

    fn enter(&self, address: IpAddr) -> Option<WaitingSlot<'_>> {
        let mut waiting = self.waiting();
        let count = waiting.entry(address).or_default();
        let is_here = address.is_loopback() || address == IpAddr::V6(Ipv6Addr::UNSPECIFIED);
        if *count >= WAITING_PER_ADDRESS && !is_here {
            return None;
        }
        *count += 1;
        Some(WaitingSlot { shared: self, address })
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the address that a client is counted by. One machine can have all addresses of an IPv6 /64.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(of) => Ipv6Addr::from_bits(of.to_bits() >> 64 << 64).into(),
    }
}

/// Counts a waiting connection until it is dropped.
struct WaitingSlot<'a> {
    shared: &'a Acceptor,
    address: IpAddr,
}

impl Drop for WaitingSlot<'_> {
    fn drop(&mut self) {
        let mut waiting = self.shared.waiting();
        if let Some(count) = waiting.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(&self.address);
            }
        }
    }
}

/// Returns the connections through a socket that only root and the user of this process can open.
pub(super) fn local(path: &Path) -> io::Result<Incoming> {
    if let Some(folder) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
    }
    // The data folder is locked, so a socket that is there was left by a process that has ended.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    let own = rustix::process::geteuid().as_raw();
    let (accepted, connections) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        loop {
            let stream = tokio::select! {
                stream = listener.accept() => stream,
                () = accepted.closed() => return,
            };
            match stream {
                // Somebody may have opened it before its permissions were set.
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|who| who.uid() == 0 || who.uid() == own) => {
                    let _ = accepted.send(Ok(Connection::Local(stream))).await;
                }
                Ok(_) => warn!("refused a connection to the socket: its caller is not root"),
                Err(error) => {
                    debug!(%error, "could not accept a connection");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    });
    Ok(ReceiverStream::new(connections))
}
