//! The cluster's certificate authority. Its private key signs the certificates of members, and its name follows from its
//! public key, so a client needs to know nothing but that key.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, Der, PrivateKeyDer, PrivatePkcs8KeyDer, TrustAnchor};
use sha2::{Digest, Sha256};

/// Host part of the name by which our programs ask for the certificate of a member.
const DOMAIN: &str = "quorate.internal";
/// Validity of a certificate for browsers and other programs. Apple allows 825 days.
const HOST_CERTIFICATE: Duration = Duration::from_secs(800 * 86_400);
/// Such a certificate begins this long before the present time, because clocks differ.
const CLOCKS_DIFFER: Duration = Duration::from_secs(86_400);

/// Hash of an authority's public key: 32 hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuthorityId(String);

impl AuthorityId {
    /// Returns the name that our programs ask for, at whatever address a member is reached.
    pub fn server_name(&self) -> String {
        format!("{}.{DOMAIN}", self.0)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for AuthorityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for AuthorityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Public key of an authority: a point of the curve P-256, as its two coordinates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 64]);

/// What precedes the point in a SubjectPublicKeyInfo, without the outer header: the algorithm `id-ecPublicKey` with the
/// curve `prime256v1`, and the header of a bit string of 66 bytes, whose point is not compressed (RFC 5480).
const SPKI_HEAD: [u8; 25] = [
    0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03,
    0x01, 0x07, 0x03, 0x42, 0x00, 0x04,
];

impl PublicKey {
    pub fn id(&self) -> AuthorityId {
        let digest = Sha256::digest(self.0);
        AuthorityId(hex::encode(&digest[..16]))
    }

    /// Returns the key of an authority's certificate. Errs unless it is one that [`Authority`] made.
    pub fn of_certificate(certificate: &[u8]) -> Result<PublicKey, AuthorityError> {
        let certificate = CertificateDer::from(certificate);
        let anchor = rustls::RootCertStore::empty();
        let mut anchors = anchor;
        anchors.add(certificate.into_owned()).map_err(|_| AuthorityError::NotAnAuthority)?;
        let anchor = anchors.roots.first().ok_or(AuthorityError::NotAnAuthority)?;
        let point = anchor.subject_public_key_info.strip_prefix(&SPKI_HEAD[..]);
        let key = point.and_then(|point| point.try_into().ok()).map(PublicKey).ok_or(AuthorityError::NotAnAuthority)?;
        if *anchor.subject == key.subject()[..] { Ok(key) } else { Err(AuthorityError::NotAnAuthority) }
    }

    /// Returns the only root that a client of this cluster accepts.
    pub(crate) fn anchor(&self) -> TrustAnchor<'static> {
        let key = [&SPKI_HEAD[..], &self.0].concat();
        TrustAnchor {
            subject: Der::from(self.subject()),
            subject_public_key_info: Der::from(key),
            name_constraints: None,
        }
    }

    /// Returns the distinguished name as the authority's certificate has it, without the outer header: one common name
    /// as UTF-8.
    fn subject(&self) -> Vec<u8> {
        let name = common_name(&self.id());
        let length = u8::try_from(name.len()).expect("the name has a fixed length below 100");
        let common_name = [&[0x06, 0x03, 0x55, 0x04, 0x03, 0x0c, length], name.as_bytes()].concat();
        let within = |tag: u8, content: &[u8]| {
            let length = u8::try_from(content.len()).expect("the name has a fixed length below 100");
            [&[tag, length], content].concat()
        };
        within(0x31, &within(0x30, &common_name))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({})", self.id())
    }
}

fn common_name(id: &AuthorityId) -> String {
    format!("Quorate {id}")
}

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("this is not the private key of a cluster's CA")]
    NotAKey,
    #[error("this is not the certificate of a cluster's CA")]
    NotAnAuthority,
    #[error("{0:?} cannot be used in a certificate: it is neither a host name nor an address")]
    BadName(String),
}

/// A certificate with its private key.
pub struct Signed {
    pub certificate: CertificateDer<'static>,
    pub key: PrivateKeyDer<'static>,
    /// End of its validity; `None` if it has none.
    pub until: Option<SystemTime>,
}

/// A certificate authority with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    key: PublicKey,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", self.key.id())
    }
}

impl Authority {
    /// Makes an authority with a new key.
    pub fn create() -> Authority {
        Authority::of(key_pair()).expect("a new key is of the right kind")
    }

    /// Reads the private key, as [`Authority::private_key`] returned it.
    pub fn from_private_key(pem: &str) -> Result<Authority, AuthorityError> {
        let key = KeyPair::from_pem(pem).map_err(|_| AuthorityError::NotAKey)?;
        Authority::of(key).ok_or(AuthorityError::NotAKey)
    }

    /// Returns the private key as PEM. Whoever has it can pass for any member.
    pub fn private_key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    pub fn key(&self) -> PublicKey {
        self.key
    }

    /// Returns the certificate of the authority itself, for programs that want one. Each call returns another signature.
    pub fn certificate(&self) -> CertificateDer<'static> {
        let certificate = params(&self.key).self_signed(self.issuer.key()).expect("all fields are our own");
        certificate.der().clone()
    }

    /// Signs the certificate that our own programs ask for. It never expires, so no wrong clock locks a machine out.
    pub fn sign_internal(&self) -> Signed {
        let mut params = leaf([SanType::DnsName(
            self.key.id().server_name().try_into().expect("hexadecimal digits and a domain are a name"),
        )]);
        (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
        self.sign(&params, None)
    }

    /// Signs a certificate for browsers and other programs, which ask for a host name or address.
    pub fn sign_host(&self, names: &[String], now: SystemTime) -> Result<Signed, AuthorityError> {
        let name = |name: &String| match IpAddr::from_str(name.trim_start_matches('[').trim_end_matches(']')) {
            Ok(address) => Ok(SanType::IpAddress(address)),
            Err(_) if !is_host_name(name) => Err(AuthorityError::BadName(name.clone())),
            Err(_) => {
                let text = name.as_str().try_into().map_err(|_| AuthorityError::BadName(name.clone()))?;
                Ok(SanType::DnsName(text))
            }
        };
        let mut params = leaf(names.iter().map(name).collect::<Result<Vec<_>, _>>()?);
        let until = now + HOST_CERTIFICATE;
        params.not_before = now.checked_sub(CLOCKS_DIFFER).unwrap_or(SystemTime::UNIX_EPOCH).into();
        params.not_after = until.into();
        Ok(self.sign(&params, Some(until)))
    }

    fn sign(&self, params: &CertificateParams, until: Option<SystemTime>) -> Signed {
        let key = key_pair();
        let certificate = params.signed_by(&key, &self.issuer).expect("all fields were checked").der().clone();
        Signed { certificate, key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(), until }
    }

    fn of(pair: KeyPair) -> Option<Authority> {
        // An uncompressed point begins with 4.
        let point = pair.public_key_raw().strip_prefix(&[4])?;
        let key = PublicKey(point.try_into().ok()?);
        Some(Authority { issuer: Issuer::new(params(&key), pair), key })
    }
}

/// Whether a certificate can hold `name`: an address, or a host name.
pub fn is_certifiable(name: &str) -> bool {
    IpAddr::from_str(name).is_ok() || is_host_name(name)
}

/// Whether `name` can be a host name (RFC 1123, 2.1), perhaps with `*` for its first part.
fn is_host_name(name: &str) -> bool {
    let name = name.trim_prefix("*.");
    let plain = |part: &str| {
        (1..=63).contains(&part.len())
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    name.len() <= 253 && name.split('.').all(plain)
}

fn key_pair() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("the kernel has random numbers")
}

/// Returns the content of the authority's own certificate, which follows from its key.
fn params(key: &PublicKey) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name(&key.id()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
    params
}

fn leaf(names: impl Into<Vec<SanType>>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Quorate member");
    params.subject_alt_names = names.into();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_known_by_its_key_alone() {
        let authority = Authority::create();
        let again = Authority::from_private_key(&authority.private_key()).expect("its own key");
        assert_eq!(again.key(), authority.key());
        let certificate = authority.certificate();
        assert_eq!(PublicKey::of_certificate(&certificate).expect("its own certificate"), authority.key());
        let mut store = rustls::RootCertStore::empty();
        store.add(certificate).expect("a certificate");
        assert_eq!(store.roots, [authority.key().anchor()], "what we compute is what the certificate says");
        assert!(!format!("{authority:?}").contains("PRIVATE"));
    }

    #[test]
    fn other_keys_and_certificates_are_refused_in_words() {
        let authority = Authority::create();
        for text in ["", "nonsense", &authority.private_key()[..80]] {
            assert!(Authority::from_private_key(text).is_err(), "{text:?}");
        }
        let leaf = authority.sign_internal();
        assert!(PublicKey::of_certificate(&leaf.certificate).is_err(), "a member is no authority");
        let now = SystemTime::now();
        let bad = authority.sign_host(&["not a host".to_owned()], now).err().expect("a blank").to_string();
        assert!(bad.contains("not a host"), "{bad}");
        let good = ["web.example", "10.0.0.1", "::1", "[::1]"].map(str::to_owned);
        assert!(authority.sign_host(&good, now).is_ok());
    }
}
