//! Downloads images from registries into an OCI layout beside the templates. Every document is compared with its digest before
//! it is read, and every blob when the layout is unpacked. Plain http is limited to registries on this machine unless it is
//! explicitly allowed: a digest protects what it names, but the first digest comes from the registry.

use std::fs::{self, File};
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use oci_client::Client;
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::secrets::RegistryAuth;

use crate::digest::Digest;
use crate::download::Login;
use crate::error::ImportError;
use crate::free_space;
use crate::image::{self, DOCUMENTS, Descriptor, Document};
use crate::layout::{self, DOCUMENT_MAX};
use crate::policy::Limits;
use crate::progress::{Meter, Phase};

pub const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// Time without data after which a download fails.
pub const SILENT_MAX: Duration = Duration::from_secs(30);
/// How often a waiting download reports its progress and checks whether it was cancelled.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const DEPTH_MAX: usize = 4;

/// Which registries may be asked by plain http.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Http {
    /// Only those on this machine.
    #[default]
    Loopback,
    /// All.
    Allowed,
}

/// An image in a registry.
#[derive(Debug)]
pub struct Reference {
    image: oci_client::Reference,
    plain: bool,
    login: Option<Login>,
}

impl Reference {
    /// Parses `host[:port]/name[:tag|@digest]`. The host is required, because there is no default registry.
    pub fn new(text: &str, http: Http) -> Result<Reference, ImportError> {
        let no_source = |why| ImportError::Source { source_text: text.to_owned(), why };
        let host = text.split_once('/').map(|(host, _)| host).unwrap_or_default();
        if host != "localhost" && !host.contains(['.', ':']) {
            return Err(no_source("give an absolute path, or a reference that begins with the registry's host"));
        }
        let image = text.parse().map_err(|_| no_source("write a reference as host[:port]/name[:tag|@digest]"))?;
        Ok(Reference { image, plain: http == Http::Allowed || is_loopback(host), login: None })
    }

    pub fn with_login(self, login: Option<Login>) -> Reference {
        Reference { login, ..self }
    }
}

pub fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Downloads an image into a new layout at `into`. Leaves out the layers if `known` returns true for the manifest's digest.
pub fn fetch(
    reference: &Reference,
    into: &Path,
    meter: &Meter<'_>,
    limits: &Limits,
    known: &dyn Fn(&Digest) -> bool,
) -> Result<(), ImportError> {
    // Fails if a provider is installed already, which serves as well.
    #[expect(deprecated, reason = "see rustls in Cargo.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let protocol = if reference.plain { ClientProtocol::Http } else { ClientProtocol::Https };
    let config = ClientConfig {
        protocol,
        connect_timeout: Some(CONNECT_WITHIN),
        read_timeout: Some(SILENT_MAX),
        user_agent: concat!("quorate/", env!("CARGO_PKG_VERSION")),
        ..ClientConfig::default()
    };
    let client = Client::try_from(config).map_err(failed("create a client for", reference.image.registry()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ImportError::io("start threads for", into))?;
    let fetching = Fetching { client, reference, into, meter };
    runtime.block_on(async {
        tokio::select! {
            done = fetching.all(limits, known) => done,
            error = called_off(meter) => Err(error),
        }
    })
}

/// Returns when the import is cancelled.
pub async fn called_off(meter: &Meter<'_>) -> ImportError {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        meter.bytes(0);
        if let Err(error) = meter.go_on() {
            return error;
        }
    }
}

struct Fetching<'a, 'm> {
    client: Client,
    reference: &'a Reference,
    into: &'a Path,
    meter: &'a Meter<'m>,
}

impl Fetching<'_, '_> {
    async fn all(&self, limits: &Limits, known: &dyn Fn(&Digest) -> bool) -> Result<(), ImportError> {
        let blobs = self.into.join("blobs/sha256");
        fs::create_dir_all(&blobs).map_err(ImportError::io("create directory", &blobs))?;
        self.write(layout::MARK, br#"{"imageLayoutVersion":"1.0.0"}"#)?;
        let mut image = self.reference.image.clone();
        let mut is_first = true;
        for _ in 0..=DEPTH_MAX {
            let (text, digest) = self.manifest(&image).await?;
            self.write(&layout::blob(&digest), &text)?;
            let document = Document::read(&text, &format!("manifest {digest}"))?;
            if is_first {
                self.write(layout::INDEX, index(&text, &digest, &document).as_bytes())?;
                is_first = false;
            }
            match document {
                Document::Index(manifests) => {
                    let chosen = image::choose(&manifests)?.digest()?;
                    image = image.clone_with_digest(chosen.to_string());
                }
                Document::Manifest { config, layers } => {
                    if config.size > DOCUMENT_MAX {
                        return Err(ImportError::TooMuch { what: "bytes of a configuration", max: DOCUMENT_MAX });
                    }
                    let wanted = if known(&digest) { &[][..] } else { &layers[..] };
                    let bytes = wanted.iter().fold(config.size, |sum, layer| sum.saturating_add(layer.size));
                    if bytes > limits.bytes {
                        return Err(ImportError::TooMuch { what: "bytes of layers", max: limits.bytes });
                    }
                    // The compressed layers stay until they are unpacked.
                    free_space::ensure(self.into, bytes.saturating_mul(2), limits)?;
                    self.meter.phase(Phase::Fetching, bytes)?;
                    for blob in [&config].into_iter().chain(wanted) {
                        self.blob(blob).await?;
                    }
                    return Ok(());
                }
            }
        }
        Err(ImportError::Image(format!("more than {DEPTH_MAX} indexes are nested")))
    }

    async fn manifest(&self, image: &oci_client::Reference) -> Result<(Vec<u8>, Digest), ImportError> {
        let name = image.whole();
        let auth = self
            .reference
            .login
            .clone()
            .map_or(RegistryAuth::Anonymous, |it| RegistryAuth::Basic(it.username, it.password));
        let pulled = self.client.pull_manifest_raw(image, &auth, &DOCUMENTS).await;
        let (text, _) = pulled.map_err(failed("fetch manifest of", &name))?;
        if text.len() as u64 > DOCUMENT_MAX {
            return Err(ImportError::TooMuch { what: "bytes of a manifest", max: DOCUMENT_MAX });
        }
        let found = Digest::of(&text);
        if let Some(asked) = image.digest() {
            let wanted = asked.parse().map_err(|source| ImportError::InvalidDigest { what: name.clone(), source })?;
            if wanted != found {
                return Err(ImportError::Digest { what: format!("manifest of {name}"), wanted, found });
            }
        }
        Ok((text.to_vec(), found))
    }

    async fn blob(&self, blob: &Descriptor) -> Result<(), ImportError> {
        let digest = blob.digest()?;
        let path = self.into.join(layout::blob(&digest));
        let name = digest.to_string();
        let stream = self.client.pull_blob_stream(&self.reference.image, name.as_str()).await;
        let mut stream = stream.map_err(failed("fetch blob", &name))?.stream;
        let mut file = File::create(&path).map_err(ImportError::io("create", &path))?;
        let mut found = 0;
        while let Some(part) = stream.next().await {
            let part = part.map_err(failed("fetch blob", &name))?;
            found += part.len() as u64;
            if found > blob.size {
                return Err(ImportError::Size { what: format!("blob {name}"), wanted: blob.size, found });
            }
            file.write_all(&part).map_err(ImportError::io("write", &path))?;
            self.meter.bytes(part.len() as u64);
            self.meter.go_on()?;
        }
        Ok(())
    }

    fn write(&self, path: &str, text: &[u8]) -> Result<(), ImportError> {
        let path = self.into.join(path);
        fs::write(&path, text).map_err(ImportError::io("write", &path))
    }
}

/// Returns an index with one document.
fn index(text: &[u8], digest: &Digest, document: &Document) -> String {
    let media_type = match document {
        Document::Index(_) => DOCUMENTS[0],
        Document::Manifest { .. } => DOCUMENTS[2],
    };
    let (digest, size) = (digest.to_string(), text.len());
    let manifest = serde_json::json!({ "mediaType": media_type, "digest": digest, "size": size });
    serde_json::json!({ "schemaVersion": 2, "manifests": [manifest] }).to_string()
}

fn failed<E>(operation: &'static str, what: &str) -> impl FnOnce(E) -> ImportError
where
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    move |error| ImportError::Registry { operation, what: what.to_owned(), source: error.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_for_this_machine_or_was_asked_for() {
        let plain = |text, http| Reference::new(text, http).expect("a reference").plain;
        for local in ["localhost:5000/a:1", "127.0.0.1:5000/a", "127.8.0.1/b/c:2", "localhost/a"] {
            assert!(plain(local, Http::Loopback), "{local}");
        }
        assert!(!plain("registry.example:5000/a", Http::Loopback));
        assert!(!plain("127.0.0.1.example/a", Http::Loopback));
        assert!(plain("registry.example:5000/a", Http::Allowed));
    }

    #[test]
    fn references_name_their_registry() {
        for bad in ["debian", "debian:12", "library/debian", "a/b/c", "./folder", "registry.example/UPPER", "host:1/"] {
            assert!(Reference::new(bad, Http::Loopback).is_err(), "{bad}");
        }
    }
}
