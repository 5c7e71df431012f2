//! Connections between a member and clients that trust it, trust another cluster, or know nothing of encryption.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use tls::{Acceptor, Authority, Certificates, Connection, Connector, Trust};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

/// Serves one byte to each connection whose handshake succeeds.
async fn member(certificates: Certificates) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let acceptor = Acceptor::new(&certificates);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.write_all(b"!").await;
                let _ = stream.shutdown().await;
            }
        }
    });
    address
}

fn certificates_of(authorities: &[&Authority]) -> Certificates {
    let certificates = Certificates::default();
    certificates.replace(authorities.iter().map(|it| (it.key().id().server_name(), it.sign_internal())), None);
    certificates
}

async fn says(connector: &Connector, address: SocketAddr) -> Result<String, String> {
    let mut connection = connector.connect(&address.to_string()).await.map_err(|error| error.to_string())?;
    assert!(matches!(connection, Connection::Encrypted(_)));
    let mut said = String::new();
    connection.read_to_string(&mut said).await.map_err(|error| error.to_string())?;
    Ok(said)
}

#[tokio::test]
async fn a_client_accepts_the_members_of_its_cluster_at_any_address() {
    let (ours, other) = (Authority::create(), Authority::create());
    let address = member(certificates_of(&[&ours])).await;
    let connector = |keys| Connector::new(Trust::of(keys));
    assert_eq!(says(&connector(vec![ours.key()]), address).await, Ok("!".into()));
    let refused = says(&connector(vec![other.key()]), address).await.expect_err("another cluster");
    assert!(refused.contains("no member of this cluster"), "{refused}");
    // While a cluster moves to a new authority, some members have only the old one.
    assert_eq!(says(&connector(vec![other.key(), ours.key()]), address).await, Ok("!".into()));
}

#[tokio::test]
async fn both_ends_agree_on_the_fastest_key_exchange() {
    let authority = Authority::create();
    let address = member(certificates_of(&[&authority])).await;
    let connector = Connector::new(Trust::of(vec![authority.key()]));
    let Ok(Connection::Encrypted(stream)) = connector.connect(&address.to_string()).await else {
        panic!("the connection is not encrypted");
    };
    let (_, session) = stream.get_ref();
    assert_eq!(session.negotiated_key_exchange_group().map(|group| group.name()), Some(NamedGroup::X25519));
}

#[tokio::test]
async fn other_clients_get_the_key_exchange_that_they_prefer() {
    let authority = Authority::create();
    let address = member(certificates_of(&[&authority])).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate()).expect("a root");
    // The first list is that of our releases.
    for offered in [vec![X25519, SECP256R1, SECP384R1], vec![SECP256R1, SECP384R1], vec![SECP384R1, X25519]] {
        let preferred = offered[0].name();
        #[expect(deprecated, reason = "see rustls in Cargo.toml")]
        let provider = CryptoProvider { kx_groups: offered, ..rustls::crypto::ring::default_provider() };
        let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports them")
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let name = authority.key().id().server_name().try_into().expect("a name");
        let socket = TcpStream::connect(address).await.expect("the member listens");
        let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.expect("a handshake");
        let (_, session) = stream.get_ref();
        assert_eq!(session.negotiated_key_exchange_group().map(|group| group.name()), Some(preferred));
    }
}

#[tokio::test]
async fn a_new_certificate_counts_for_the_next_connection() {
    let (old, new) = (Authority::create(), Authority::create());
    let certificates = certificates_of(&[&old]);
    let address = member(certificates.clone()).await;
    let connector = Connector::new(Trust::of(vec![new.key()]));
    assert!(says(&connector, address).await.is_err());
    let both = [&old, &new].map(|it| (it.key().id().server_name(), it.sign_internal()));
    certificates.replace(both, None);
    assert_eq!(says(&connector, address).await, Ok("!".into()));
}

#[tokio::test]
async fn a_plain_member_is_accepted_only_while_that_is_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            // As HTTP/2 without encryption does, it ends what it cannot read.
            let mut first = [0];
            if stream.peek(&mut first).await.is_ok_and(|_| first[0] == tls::FIRST_BYTE) {
                let _ = stream.shutdown().await;
            } else {
                open.push(Arc::new(stream));
            }
        }
    });
    let trust = Trust::of(vec![Authority::create().key()]);
    let connector = Connector::new(trust.clone());
    assert!(connector.connect(&address).await.is_err());
    trust.replace(trust.keys(), true);
    assert!(matches!(connector.connect(&address).await, Ok(Connection::Plain(_))));
}
