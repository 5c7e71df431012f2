//! Encryption of every connection in a cluster, and the tokens by which people and machines enter it.
//!
//! `authority` makes the cluster's certificate authority and the certificates of members. `token` is the text that
//! carries a secret, the key of the authority and addresses. `client` connects, `server` chooses the certificate that a
//! member shows. `ciphers` puts the fastest first. `source` finds the address that others see. `ssh` makes host keys for
//! containers. Nothing here knows accounts or decides who may do what.

mod authority;
mod ciphers;
mod client;
mod connection;
mod fingerprint;
mod pem;
mod server;
mod source;
mod ssh;
mod token;

pub use self::pem::{certificate_pem, certificates, private_keys};
pub use authority::{Authority, AuthorityError, AuthorityId, PublicKey, Signed, is_certifiable};
pub use client::{Connector, HANDSHAKE, NotConnected, Trust};
pub use connection::{Caller, Connection, Way};
pub use fingerprint::Fingerprint;
pub use rustls::sign::CertifiedKey;
pub use server::{Acceptor, Certificates, certified, of_files};
pub use source::{is_own_address, source_address};
pub use ssh::SshHostKey;
pub use token::{BadToken, Secret, Token, TokenKind};

/// First byte of every TLS connection: the type of a handshake record (RFC 8446, 5.1). No HTTP request begins with it.
pub const FIRST_BYTE: u8 = 0x16;
