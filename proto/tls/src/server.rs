//! The certificates of a member, and the choice between them. Our own programs ask for a name that follows from the
//! authority that they trust; a member can serve several authorities while a cluster moves from one to the next.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use std::{fmt, io};

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::{ClientHello, ResolvesServerCert, ServerConfig};
use rustls::sign::CertifiedKey;
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

use super::authority::Signed;
use super::ciphers;
use super::connection::Connection;

/// The certificates of this member. Copies share them, so that a new one counts for the next connection.
#[derive(Clone, Default)]
pub struct Certificates(Arc<RwLock<Shown>>);

#[derive(Default)]
struct Shown {
    /// By the name that our own programs ask for.
    internal: BTreeMap<String, Arc<CertifiedKey>>,
    /// For everybody else.
    host: Option<Arc<CertifiedKey>>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.shown().internal.keys()).finish()
    }
}

impl Certificates {
    /// Replaces all certificates: `internal` by their names, and the one for other programs.
    pub fn replace(&self, internal: impl IntoIterator<Item = (String, Signed)>, host: Option<CertifiedKey>) {
        let internal = internal.into_iter().map(|(name, signed)| (name, Arc::new(certified(signed)))).collect();
        *self.0.write().unwrap_or_else(std::sync::PoisonError::into_inner) =
            Shown { internal, host: host.map(Arc::new) };
    }

    pub fn is_empty(&self) -> bool {
        self.shown().internal.is_empty()
    }

    fn shown(&self) -> std::sync::RwLockReadGuard<'_, Shown> {
        self.0.read().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let shown = self.shown();
        match hello.server_name() {
            // A client of another cluster, or one that trusts an authority that has ended, must notice it.
            Some(name) if name.ends_with(".quorate.internal") => shown.internal.get(name).cloned(),
            _ => shown.host.clone().or_else(|| shown.internal.values().next().cloned()),
        }
    }
}

/// Prepares a certificate that an authority of ours signed.
pub fn certified(signed: Signed) -> CertifiedKey {
    let key = ring::sign::any_supported_type(&signed.key).expect("our own keys are supported");
    CertifiedKey::new(vec![signed.certificate], key)
}

/// Reads a certificate with its chain and its private key, as certificate authorities on the internet give them.
pub fn of_files(certificate: &str, key: &str) -> Result<CertifiedKey, String> {
    let chain = super::certificates(certificate).filter(|chain| !chain.is_empty());
    let chain = chain.ok_or("the certificate file has no certificate in PEM")?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "the key file has no private key in PEM")?;
    let key =
        ring::sign::any_supported_type(&key).map_err(|error| format!("the private key cannot be used: {error}"))?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(|_| "the private key does not belong to the certificate")?;
    Ok(certified)
}

/// Takes the server's part in handshakes, with the key exchange that the client prefers. By itself, rustls would choose
/// the slow P-384 for every client that supports it.
#[derive(Clone)]
pub struct Acceptor(Arc<[(NamedGroup, Arc<ServerConfig>)]>);

impl Acceptor {
    pub fn new(certificates: &Certificates) -> Acceptor {
        let all = ciphers::provider(ciphers::has_aes());
        let with_only = |group: &&'static dyn SupportedKxGroup| {
            let provider = CryptoProvider { kx_groups: vec![*group], ..CryptoProvider::clone(&all) };
            (group.name(), server_config(provider, certificates.clone()))
        };
        Acceptor(all.kx_groups.iter().map(with_only).collect())
    }

    pub async fn accept(&self, stream: TcpStream) -> io::Result<Connection> {
        let begun = LazyConfigAcceptor::new(Default::default(), stream).await?;
        let offered = begun.client_hello().named_groups().unwrap_or_default();
        let preferred = offered.iter().find_map(|offer| self.0.iter().find(|(group, _)| group == offer));
        // If no key exchange fits, any configuration tells the client so.
        let (_, config) = preferred.unwrap_or(&self.0[0]);
        let stream = begun.into_stream(Arc::clone(config)).await?;
        Ok(Connection::Encrypted(Box::new(stream.into())))
    }
}

/// Returns the configuration for accepting connections. Sessions are not resumed: connections last for days.
fn server_config(provider: CryptoProvider, certificates: Certificates) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .expect("ring supports both versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.ignore_client_order = !ciphers::has_aes();
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Arc::new(config)
}
