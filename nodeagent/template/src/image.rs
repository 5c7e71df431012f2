//! Reads the documents of an image: indexes, manifests, configurations, by the names of OCI and of Docker. Tells which
//! manifest is for this machine, which layers it has, and how the image wants to be run.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::compression::Compression;
use crate::digest::Digest;
use crate::error::ImportError;

const INDEX: [&str; 2] =
    ["application/vnd.oci.image.index.v1+json", "application/vnd.docker.distribution.manifest.list.v2+json"];
const MANIFEST: [&str; 2] =
    ["application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"];
const CONFIG: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
const LAYERS: [(&str, Compression); 5] = [
    ("application/vnd.oci.image.layer.v1.tar", Compression::Plain),
    ("application/vnd.oci.image.layer.v1.tar+gzip", Compression::Gzip),
    ("application/vnd.oci.image.layer.v1.tar+zstd", Compression::Zstd),
    ("application/vnd.docker.image.rootfs.diff.tar", Compression::Plain),
    ("application/vnd.docker.image.rootfs.diff.tar.gzip", Compression::Gzip),
];

/// Media types to ask a registry for.
pub const DOCUMENTS: [&str; 4] = [INDEX[0], INDEX[1], MANIFEST[0], MANIFEST[1]];
/// The operating system that images must be made for.
const OS: &str = "linux";
/// Maximum number of layers. Images have far fewer, and each takes another pass over the tree.
const LAYERS_MAX: usize = 512;

/// Defaults of an image for running its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, Deserialize)]
pub struct Image {
    /// Entry point and arguments. Empty if the image names none.
    pub command: Vec<String>,
    /// Environment variables as `NAME=value`, in order.
    pub env: Vec<String>,
    /// Empty means `/`.
    pub working_dir: String,
    /// Empty and `root` mean root.
    pub user: String,
    /// Empty means SIGTERM. The record of an earlier import lacks it, so that image is read again.
    pub stop_signal: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    platform: Option<Platform>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    /// The generation of processors it needs, as `v2`.
    variant: Option<String>,
}

impl Platform {
    fn is_ours(&self) -> bool {
        self.os == OS && self.architecture == architecture()
    }

    /// Orders variants of one architecture by how new a processor they need. No variant means any processor.
    fn generation(&self) -> u32 {
        let Some(variant) = &self.variant else { return 0 };
        variant.trim_start_matches('v').parse().unwrap_or(u32::MAX)
    }
}

/// Annotations in which tools keep the name of an image in a layout, the full name first.
const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

impl Descriptor {
    pub fn digest(&self) -> Result<Digest, ImportError> {
        let what = format!("the digest of a {}", self.media_type);
        self.digest.parse().map_err(|source| ImportError::InvalidDigest { what, source })
    }

    fn name(&self) -> Option<&str> {
        NAMES.iter().find_map(|name| self.annotations.get(*name)).map(String::as_str)
    }

    pub fn names(&self) -> Vec<String> {
        NAMES.iter().filter_map(|name| self.annotations.get(*name).cloned()).collect()
    }

    fn is(&self, media_types: &[&str]) -> bool {
        media_types.contains(&self.media_type.as_str())
    }
}

/// A document of an image: an index of manifests, or a manifest.
pub enum Document {
    Index(Vec<Descriptor>),
    Manifest { config: Descriptor, layers: Vec<Descriptor> },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Either {
    media_type: Option<String>,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

impl Document {
    /// Parses `text`. `what` names the document in errors.
    pub fn read(text: &[u8], what: &str) -> Result<Document, ImportError> {
        let json = |source| ImportError::Json { what: what.to_owned(), source };
        let said: Either = serde_json::from_slice(text).map_err(json)?;
        if let Some(found) = said.media_type.filter(|said| !DOCUMENTS.contains(&said.as_str())) {
            return Err(ImportError::MediaType { what: what.to_owned(), found });
        }
        match (said.manifests, said.config, said.layers) {
            (Some(manifests), None, None) => Ok(Document::Index(manifests)),
            (None, Some(config), Some(layers)) => {
                check(&config, &layers)?;
                Ok(Document::Manifest { config, layers })
            }
            _ => Err(ImportError::Image(format!("{what} is neither an index nor a manifest"))),
        }
    }
}

fn check(config: &Descriptor, layers: &[Descriptor]) -> Result<(), ImportError> {
    if !config.is(&CONFIG) {
        return Err(ImportError::MediaType { what: "the configuration".into(), found: config.media_type.clone() });
    }
    if layers.len() > LAYERS_MAX {
        return Err(ImportError::TooMuch { what: "layers", max: LAYERS_MAX as u64 });
    }
    layers.iter().try_for_each(|layer| compression(layer).map(drop))
}

pub fn compression(layer: &Descriptor) -> Result<Compression, ImportError> {
    let known = LAYERS.iter().find(|(media_type, _)| *media_type == layer.media_type);
    known.map(|(_, compression)| *compression).ok_or_else(|| ImportError::MediaType {
        what: format!("layer {}", layer.digest),
        found: layer.media_type.clone(),
    })
}

/// Picks the manifest for this machine. Of several that differ in the processors they need, it is the one that runs on the
/// oldest, for every node of the cluster may run it; of equals the first, as the OCI specification has it. Manifests that do
/// not say what they are for count if no other fits: their configuration says it too.
pub fn choose(manifests: &[Descriptor]) -> Result<&Descriptor, ImportError> {
    let usable: Vec<&Descriptor> =
        manifests.iter().filter(|manifest| manifest.is(&INDEX) || manifest.is(&MANIFEST)).collect();
    if let (true, Some(first)) = (usable.is_empty(), manifests.first()) {
        return Err(ImportError::MediaType { what: "a manifest".into(), found: first.media_type.clone() });
    }
    let ours = usable.iter().filter(|it| it.platform.as_ref().is_some_and(Platform::is_ours));
    let mut fitting: Vec<&Descriptor> = ours.copied().collect();
    let is_stated = !fitting.is_empty();
    if !is_stated {
        fitting = usable.iter().filter(|manifest| manifest.platform.is_none()).copied().collect();
    }
    // A layout can hold images that have nothing to do with each other.
    let digests: BTreeSet<&str> = fitting.iter().map(|manifest| manifest.digest.as_str()).collect();
    let names: BTreeSet<&str> = fitting.iter().filter_map(|manifest| manifest.name()).collect();
    if digests.len() > 1 && (names.len() > 1 || !is_stated) {
        let name = |manifest: &&Descriptor| manifest.name().unwrap_or(&manifest.digest).to_owned();
        return Err(several(fitting.iter().map(name)));
    }
    let generation = |manifest: &&Descriptor| manifest.platform.as_ref().map_or(0, Platform::generation);
    fitting.into_iter().min_by_key(generation).ok_or_else(|| {
        let others = usable.iter().filter_map(|manifest| manifest.platform.as_ref());
        let found: Vec<String> = others.map(|it| format!("{}/{}", it.os, it.architecture)).collect();
        let found = if found.is_empty() { "no platform".to_owned() } else { found.join(", ") };
        ImportError::Platform { wanted: architecture(), found }
    })
}

/// The error for a source that holds more than one image.
pub fn several(names: impl Iterator<Item = String>) -> ImportError {
    let names: Vec<String> = names.collect();
    ImportError::Image(format!(
        "the source holds {} images; choose one with PATH:TAG: {}",
        names.len(),
        names.join(", ")
    ))
}

/// Returns those of `images` that have `tag` among their `names`; without a tag, all.
pub fn tagged<T>(images: Vec<T>, tag: Option<&str>, names: impl Fn(&T) -> Vec<String>) -> Result<Vec<T>, ImportError> {
    let Some(tag) = tag else { return Ok(images) };
    let known: Vec<String> = images.iter().flat_map(&names).collect();
    if !known.iter().any(|name| name == tag) {
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(ImportError::Image(format!("the source has no tag {tag}; it has {known}")));
    }
    Ok(images.into_iter().filter(|image| names(image).iter().any(|name| name == tag)).collect())
}

/// One image in the archive of `docker save` or `podman save`, with the paths of its parts.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Saved {
    pub config: String,
    pub repo_tags: Option<Vec<String>>,
    pub layers: Vec<String>,
}

/// The images that a `manifest.json` of such an archive lists. `None` if it is something else.
pub fn saved(text: &[u8]) -> Option<Vec<Saved>> {
    serde_json::from_slice(text).ok().filter(|images: &Vec<Saved>| !images.is_empty())
}

/// Returns this machine's architecture by the name that images use.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[derive(Deserialize)]
struct Configuration {
    os: String,
    architecture: String,
    rootfs: RootFs,
    config: Option<Defaults>,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Defaults {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
}

/// Reads an image's configuration. Returns the defaults and the digests of the layers before compression.
pub fn configuration(text: &[u8]) -> Result<(Image, Vec<Digest>), ImportError> {
    let json = |source| ImportError::Json { what: "the configuration".into(), source };
    let said: Configuration = serde_json::from_slice(text).map_err(json)?;
    if said.os != OS || said.architecture != architecture() {
        let found = format!("{}/{}", said.os, said.architecture);
        return Err(ImportError::Platform { wanted: architecture(), found });
    }
    let digest = |text: &String| {
        text.parse()
            .map_err(|source| ImportError::InvalidDigest { what: "the digest of a layer's content".into(), source })
    };
    let layers = said.rootfs.diff_ids.iter().map(digest).collect::<Result<_, _>>()?;
    let defaults = said.config.unwrap_or_default();
    let command = [defaults.entrypoint, defaults.cmd].into_iter().flatten().flatten().collect();
    let image = Image {
        command,
        env: defaults.env.unwrap_or_default(),
        working_dir: defaults.working_dir.unwrap_or_default(),
        user: defaults.user.unwrap_or_default(),
        stop_signal: defaults.stop_signal.unwrap_or_default(),
    };
    Ok((image, layers))
}
