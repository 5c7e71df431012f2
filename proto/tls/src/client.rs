//! Connections to members. A client that knows an authority accepts only members whose certificate it signed, whatever
//! address they have. One that knows none connects without encryption.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tower::Service;

use super::{Connection, PublicKey, ciphers};

/// Time limit of a handshake, apart from the time for TCP: a member that just became reachable for a thousand nodes
/// shakes hands with all of them at once.
pub const HANDSHAKE: Duration = Duration::from_secs(2);

/// Maximum number of addresses for which the connector remembers how it reached them.
const ADDRESSES_MAX: usize = 1_000;

/// The authorities that a client accepts. Copies share them.
#[derive(Clone, Default)]
pub struct Trust(Arc<RwLock<Trusted>>);

#[derive(Clone, Default)]
struct Trusted {
    /// Newest first.
    keys: Vec<PublicKey>,
    /// A member that cannot encrypt yet is accepted too. Only while a cluster moves to encryption.
    plain: bool,
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.keys()).finish()
    }
}

impl Trust {
    /// Accepts members of these authorities, newest first. With none, connections are not encrypted.
    pub fn of(keys: Vec<PublicKey>) -> Trust {
        let trust = Trust::default();
        trust.replace(keys, false);
        trust
    }

    /// Changes what is accepted from the next connection on. With `plain`, a member that does not encrypt is accepted
    /// where no authority works.
    pub fn replace(&self, keys: Vec<PublicKey>, plain: bool) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Trusted { keys, plain };
    }

    pub fn keys(&self) -> Vec<PublicKey> {
        self.read().keys
    }

    fn read(&self) -> Trusted {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Connects to members, for `Endpoint::connect_with_connector`. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    trust: Trust,
    configs: Configs,
    /// Socket to use instead of any address.
    socket: Option<Arc<PathBuf>>,
    /// Time for the address to accept the connection, before the handshake.
    reach_within: Option<Duration>,
    /// Time for the handshake, instead of [`HANDSHAKE`].
    shake_within: Option<Duration>,
    /// How each address was reached last.
    reached: Arc<Mutex<BTreeMap<String, Reached>>>,
}

/// The last connection to an address.
#[derive(Debug)]
struct Reached {
    /// `None` without encryption.
    by: Option<PublicKey>,
    /// The newest authority at that time.
    hoped_for: Option<PublicKey>,
    /// Number of connections in a row that did not get it.
    in_vain: u32,
    at: Instant,
}

/// First pause between two such connections; each is twice as long as the one before.
const AGAIN: Duration = Duration::from_secs(1);

/// Prepared configurations, by the key they accept.
type Configs = Arc<Mutex<BTreeMap<PublicKey, Arc<ClientConfig>>>>;

#[derive(Debug, thiserror::Error)]
pub enum NotConnected {
    #[error("{0:?} has no host and port")]
    Address(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no member of this cluster answers there: {0}")]
    Stranger(io::Error),
    #[error("the other side did not answer the handshake in time")]
    Silent,
}

impl Connector {
    pub fn new(trust: Trust) -> Connector {
        Connector { trust, ..Connector::default() }
    }

    /// Connects to the socket of the member on this machine, whatever address is given.
    pub fn local(socket: PathBuf) -> Connector {
        Connector { socket: Some(Arc::new(socket)), ..Connector::default() }
    }

    /// Sets the time for an address to accept a connection. The handshake has a time of its own.
    pub fn reach_within(self, time: Duration) -> Connector {
        Connector { reach_within: Some(time), ..self }
    }

    /// Sets the time for the handshake, where no other address could be tried instead.
    pub fn shake_within(self, time: Duration) -> Connector {
        Connector { shake_within: Some(time), ..self }
    }

    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns a connector that remembers its own connections, for another purpose at the same addresses.
    pub fn apart(&self) -> Connector {
        Connector { reached: Arc::default(), ..self.clone() }
    }

    /// Whether the last connection to an address should be made anew, because the member there may show the newest
    /// authority by now. Each connection in vain makes this true more rarely.
    pub fn is_behind(&self, address: &str) -> bool {
        let newest = self.trust.read().keys.first().copied();
        let reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        newest.is_some()
            && reached.get(address).is_some_and(|last| {
                last.by != newest
                    && (last.hoped_for != newest || last.at.elapsed() >= AGAIN * (1 << last.in_vain.min(8)))
            })
    }

    fn note(&self, address: &str, by: Option<PublicKey>) {
        let newest = self.trust.read().keys.first().copied();
        let mut reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        if reached.len() >= ADDRESSES_MAX {
            reached.clear();
        }
        let before = reached.get(address).filter(|last| last.hoped_for == newest).map_or(0, |last| last.in_vain + 1);
        let in_vain = if by == newest { 0 } else { before };
        reached.insert(address.to_owned(), Reached { by, hoped_for: newest, in_vain, at: Instant::now() });
    }

    /// Connects to `host:port`: by the newest authority first, then by older ones.
    pub async fn connect(&self, address: &str) -> Result<Connection, NotConnected> {
        if let Some(socket) = &self.socket {
            return Ok(Connection::Local(UnixStream::connect(&**socket).await?));
        }
        let Trusted { keys, plain } = self.trust.read();
        let mut failure = None;
        for key in &keys {
            match self.encrypted(address, key).await {
                Ok(connection) => {
                    self.note(address, Some(*key));
                    return Ok(connection);
                }
                Err(error @ NotConnected::Io(_)) => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            Some(failure) if !plain => Err(failure),
            _ => {
                let stream = self.dial(address).await?;
                self.note(address, None);
                Ok(Connection::Plain(stream))
            }
        }
    }

    async fn encrypted(&self, address: &str, key: &PublicKey) -> Result<Connection, NotConnected> {
        let stream = self.dial(address).await?;
        let name = ServerName::try_from(key.id().server_name()).expect("hexadecimal digits and a domain are a name");
        let shaken = TlsConnector::from(self.config(key)).connect(name, stream);
        match tokio::time::timeout(self.shake_within.unwrap_or(HANDSHAKE), shaken).await {
            Ok(Ok(stream)) => Ok(Connection::Encrypted(Box::new(stream.into()))),
            Ok(Err(error)) => Err(NotConnected::Stranger(error)),
            Err(_) => Err(NotConnected::Silent),
        }
    }

    async fn dial(&self, address: &str) -> io::Result<TcpStream> {
        let connecting = TcpStream::connect(address);
        let stream = match self.reach_within {
            Some(time) => tokio::time::timeout(time, connecting).await.map_err(|_| io::ErrorKind::TimedOut)??,
            None => connecting.await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn config(&self, key: &PublicKey) -> Arc<ClientConfig> {
        let mut configs = self.configs.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(configs.entry(*key).or_insert_with(|| client_config(key)))
    }
}

fn client_config(key: &PublicKey) -> Arc<ClientConfig> {
    let roots = RootCertStore { roots: vec![key.anchor()] };
    let mut config = ClientConfig::builder_with_provider(ciphers::provider(ciphers::has_aes()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = NotConnected;
    type Future = Pin<Box<dyn Future<Output = Result<TokioIo<Connection>, NotConnected>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NotConnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let address = uri.authority().filter(|address| address.port().is_some());
            let address = address.ok_or_else(|| NotConnected::Address(uri.to_string()))?;
            connector.connect(address.as_str()).await.map(TokioIo::new)
        })
    }
}
