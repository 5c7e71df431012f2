//! Keys and certificates of this member. The private keys of the cluster's CAs are in the file `ca.key`, never
//! in the log, the state or a snapshot, because deleted values stay readable in Raft's files. Each member signs its own
//! certificates. One that lacks a key asks another member.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use cluster::{Authorities, ClockReading, Member, Revision, Span, State, addresses};
use proto::chain;
use tls::{Authority, AuthorityError, Certificates, Connector, PublicKey, Trust};
use tracing::warn;

use crate::private_file::{self, NotReplaced};

/// Time for another member to accept a connection.
pub const CONNECT: Duration = Duration::from_millis(500);
/// Error of the date after which the certificate for browsers is signed again. It is valid from a day before its date.
const DATE_ERROR_MAX: Span = Span::seconds(3_600);
const KEYS: &str = "ca.key";
const CERTIFICATES: &str = "ca.crt";
/// Lines before the certificates.
const SINCE: &str = "revision ";
const PLAIN: &str = "plain connections are accepted\n";

#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    #[error("cannot {operation} {path}")]
    Io { operation: &'static str, path: String, source: io::Error },
    #[error("{path}: {source}")]
    Authority { path: String, source: AuthorityError },
    #[error("{path} is not a list of certificates")]
    Certificates { path: String },
    #[error("certificate for browsers: {0}")]
    Host(String),
}

/// The names and the certificate by which browsers and other programs reach this member.
#[derive(Clone, Debug, Default)]
pub struct HostNames {
    pub names: Vec<String>,
    /// Files with a certificate from elsewhere, and its private key.
    pub files: Option<(PathBuf, PathBuf)>,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Encryption(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    folder: PathBuf,
    host: HostNames,
    /// Shown to callers.
    certificates: Certificates,
    /// For connections to other members.
    connector: Connector,
    /// Ends connections without encryption.
    refuses_plain: Arc<AtomicBool>,
    held: Mutex<Held>,
    /// Held while a file is replaced, because a call and `run` may both want to.
    writing: Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Held {
    /// The CAs of the cluster in DER, newest first.
    authorities: Vec<Arc<[u8]>>,
    accepts_plain: bool,
    /// Revision of the state that said so. After a restart the state is older at first, until the log has been read.
    revision: u64,
    /// Those whose private key is here.
    pub keys: BTreeMap<PublicKey, Authority>,
    /// Hosts of this member's addresses in the state. `join --address` names them after the process has started.
    known_as: Vec<String>,
    /// The date for the certificate, with the moment of that reading; `None` until a majority has agreed on one.
    date: Option<ClockReading>,
    /// The last certificate from elsewhere that could be read.
    given: Option<tls::CertifiedKey>,
}

impl Held {
    pub(crate) fn trusted(&self) -> Vec<PublicKey> {
        // `apply` accepts any bytes, so that members of two versions agree. What is not a CA is not trusted.
        self.authorities.iter().filter_map(|it| PublicKey::of_certificate(it).ok()).collect()
    }

    /// Returns the first CA whose private key is missing.
    pub(crate) fn lacks(&self) -> Option<PublicKey> {
        self.trusted().into_iter().find(|key| !self.keys.contains_key(key))
    }
}

impl Encryption {
    /// Reads the keys in the data folder. Without any, connections are plain.
    pub fn open(folder: &Path, host: HostNames) -> Result<Encryption, EncryptionError> {
        let mut held = Held { accepts_plain: true, ..Held::default() };
        let (keys, certificates) = (folder.join(KEYS), folder.join(CERTIFICATES));
        for key in tls::private_keys(&read(&keys)?) {
            let wrong = |source| EncryptionError::Authority { path: keys.display().to_string(), source };
            let authority = Authority::from_private_key(key).map_err(wrong)?;
            held.keys.insert(authority.key(), authority);
        }
        let text = read(&certificates)?;
        let all = tls::certificates(&text)
            .ok_or_else(|| EncryptionError::Certificates { path: certificates.display().to_string() })?;
        held.authorities = all.iter().map(|it| Arc::from(&it[..])).collect();
        held.accepts_plain = held.authorities.is_empty() || text.contains(PLAIN);
        held.revision = text.lines().find_map(|line| line.strip_prefix(SINCE)?.parse().ok()).unwrap_or(0);
        let connector = Connector::new(Trust::default()).reach_within(CONNECT);
        let inner = Inner {
            folder: folder.to_owned(),
            host,
            certificates: Certificates::default(),
            connector,
            refuses_plain: Arc::default(),
            held: Mutex::new(held),
            writing: Mutex::default(),
        };
        let encryption = Encryption(Arc::new(inner));
        encryption.show()?;
        Ok(encryption)
    }

    pub fn certificates(&self) -> &Certificates {
        &self.0.certificates
    }

    pub fn connector(&self) -> &Connector {
        &self.0.connector
    }

    /// Returns a flag that is set while connections without encryption are refused.
    pub fn refuses_plain(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0.refuses_plain)
    }

    /// Whether connections without encryption are accepted, as `state` or something newer says.
    pub fn accepts_plain(&self, state: &State) -> bool {
        let held = self.held();
        if state.revision().0 < held.revision { held.accepts_plain } else { state.authorities().accepts_plain }
    }

    /// Adds the hosts at which the cluster knows this member to its certificate for browsers.
    pub(crate) fn answer_to(&self, member: &Member) -> Result<(), EncryptionError> {
        let hosts = || hosts_of(&member.api_address).chain(hosts_of(&member.peer_address));
        // A name that no certificate can hold must not cost the member its certificate.
        let names: Vec<String> = hosts().filter(|host| tls::is_certifiable(host)).collect();
        if self.held().known_as == names {
            return Ok(());
        }
        self.held().known_as = names;
        self.show()
    }

    /// Signs the certificate for browsers again if it was signed by a clock that was far from `date`.
    pub(crate) fn follow_date(&self, date: ClockReading) {
        let mut held = self.held();
        let signed = held.date.map(|signed| signed.at(date.taken).0.abs_diff(date.time.0));
        if signed.is_none_or(|error| error > DATE_ERROR_MAX.as_millis()) {
            held.date = Some(date);
            drop(held);
            self.renew();
        }
    }

    /// Whether the cluster of this member has a CA.
    pub fn is_on(&self) -> bool {
        !self.held().authorities.is_empty()
    }

    /// Makes a new CA and returns its certificate. Nobody trusts it before the state names it.
    pub fn create(&self) -> Result<Arc<[u8]>, EncryptionError> {
        let authority = Authority::create();
        let certificate = Arc::from(&authority.certificate()[..]);
        self.held().keys.insert(authority.key(), authority);
        self.save_keys()?;
        Ok(certificate)
    }

    /// Takes over the CAs of the cluster.
    pub fn follow(&self, revision: Revision, authorities: &Authorities) -> Result<(), EncryptionError> {
        let Authorities { certificates, accepts_plain } = authorities;
        let _writing = self.0.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let held = self.held();
        let is_known = held.authorities[..] == certificates[..] && held.accepts_plain == *accepts_plain;
        if is_known || revision.0 < held.revision {
            return Ok(());
        }
        drop(held);
        let mut text = format!("{SINCE}{}\n{}", revision.0, if *accepts_plain { PLAIN } else { "" });
        text.extend(certificates.iter().map(|it| tls::certificate_pem(it)));
        // The file comes first: if it cannot be written, the next attempt begins anew.
        replace(&self.0.folder.join(CERTIFICATES), text.as_bytes())?;
        let mut held = self.held();
        (held.authorities, held.accepts_plain) = (certificates.to_vec(), *accepts_plain);
        held.revision = revision.0;
        drop(held);
        self.show()
    }

    /// Returns the private keys of the CAs that the cluster has now, for another member.
    pub fn private_keys(&self) -> Vec<String> {
        let held = self.held();
        let keys = held.trusted();
        keys.iter().filter_map(|key| held.keys.get(key)).map(Authority::private_key).collect()
    }

    /// Adds private keys that another member sent.
    pub(crate) fn learn(&self, keys: &[String]) -> Result<(), EncryptionError> {
        let read = keys.iter().filter_map(|key| Authority::from_private_key(key).ok());
        self.held().keys.extend(read.map(|authority| (authority.key(), authority)));
        self.save_keys()?;
        self.show()
    }

    /// Signs the certificates of this member again and shows them from the next connection on.
    fn show(&self) -> Result<(), EncryptionError> {
        let given = self.0.host.files.as_ref().map(|(certificate, key)| {
            tls::of_files(&read_given(certificate)?, &read_given(key)?).map_err(EncryptionError::Host)
        });
        let mut held = self.held();
        match given {
            Some(Ok(given)) => held.given = Some(given),
            // A certificate for browsers must not cost the cluster a vote.
            Some(Err(error)) => {
                let instead = if held.given.is_some() { "the previous one" } else { "that of the cluster" };
                warn!(error = %chain(&error), "cannot use --tls-cert; browsers get {instead}");
            }
            None => {}
        }
        let trusted = held.trusted();
        self.0.connector.trust().replace(trusted.clone(), held.accepts_plain);
        self.0.refuses_plain.store(!held.authorities.is_empty() && !held.accepts_plain, Ordering::Relaxed);
        let own: Vec<&Authority> = trusted.iter().filter_map(|key| held.keys.get(key)).collect();
        let host = own.first().map(|newest| match &held.given {
            Some(given) => Ok(given.clone()),
            None => {
                let names: BTreeSet<&String> = self.0.host.names.iter().chain(&held.known_as).collect();
                let agreed = held.date.map(|date| Duration::from_millis(date.at(crate::clock::lease_clock()).0));
                let now = agreed.map_or_else(SystemTime::now, |since| SystemTime::UNIX_EPOCH + since);
                newest.sign_host(&names.into_iter().cloned().collect::<Vec<_>>(), now).map(tls::certified)
            }
        });
        let internal = own.iter().map(|authority| (authority.key().id().server_name(), authority.sign_internal()));
        // The certificates for our own programs are replaced even if there is none for browsers.
        self.0.certificates.replace(internal, host.as_ref().and_then(|host| host.as_ref().ok().cloned()));
        host.transpose().map(drop).map_err(|error| EncryptionError::Host(error.to_string()))
    }

    /// Signs the certificates again, and reads the one from elsewhere again. A failure is logged.
    pub fn renew(&self) {
        if let Err(error) = self.show() {
            warn!(error = %chain(&error), "could not renew the certificates of this member");
        }
    }

    fn save_keys(&self) -> Result<(), EncryptionError> {
        let _writing = self.0.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let text: String = self.held().keys.values().map(Authority::private_key).collect();
        replace(&self.0.folder.join(KEYS), text.as_bytes())
    }

    pub(crate) fn held(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the hosts of an address with one or more ways.
pub fn hosts_of(address: &str) -> impl Iterator<Item = String> {
    addresses(address)
        .filter_map(|address| address.rsplit_once(':'))
        .map(|(host, _)| host.trim_matches(['[', ']']).to_owned())
}

/// Returns the text of a file; empty if there is none.
fn read(path: &Path) -> Result<String, EncryptionError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => other.map_err(failed("read", path)),
    }
}

fn read_given(path: &Path) -> Result<String, EncryptionError> {
    fs::read_to_string(path).map_err(failed("read", path))
}

/// Writes a file that only its owner can read. It is durable when this returns.
fn replace(path: &Path, content: &[u8]) -> Result<(), EncryptionError> {
    let not_replaced = |NotReplaced { operation, path, source }| EncryptionError::Io { operation, path, source };
    private_file::replace(path, content).map_err(not_replaced)
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> EncryptionError + use<> {
    let path = path.display().to_string();
    move |source| EncryptionError::Io { operation, path, source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn open(folder: &Path) -> Encryption {
        Encryption::open(folder, HostNames { names: vec!["m1".into(), "10.0.0.1".into()], files: None }).expect("opens")
    }

    #[test]
    fn keys_and_trust_survive_a_restart_and_only_their_owner_reads_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let encryption = open(folder.path());
        assert!(!encryption.is_on() && encryption.certificates().is_empty());
        let certificate = encryption.create().expect("made");
        assert!(!encryption.is_on(), "nobody trusts it yet");
        let authorities = Authorities { certificates: [certificate].into(), accepts_plain: false };
        encryption.follow(Revision(1), &authorities).expect("followed");
        for known in [&encryption, &open(folder.path())] {
            assert!(known.is_on() && !known.certificates().is_empty() && known.held().lacks().is_none());
            assert_eq!(known.connector().trust().keys().len(), 1);
        }
        let mode = fs::metadata(folder.path().join(KEYS)).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_member_without_the_key_gets_it_from_another() {
        let (one, other) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let (one, other) = (open(one.path()), open(other.path()));
        let authorities = Authorities { certificates: [one.create().expect("made")].into(), accepts_plain: false };
        one.follow(Revision(1), &authorities).expect("followed");
        other.follow(Revision(1), &authorities).expect("followed");
        assert!(other.certificates().is_empty() && other.held().lacks().is_some());
        other.learn(&one.private_keys()).expect("learnt");
        assert!(!other.certificates().is_empty() && other.held().lacks().is_none());
    }
}
