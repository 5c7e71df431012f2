//! Reads a catalogue of systems in the format simplestreams, as at images.linuxcontainers.org. The lists are trusted as far
//! as their connection is, and name the SHA-256 of each file. Source: `shared/simplestreams` of Incus.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::digest::Digest;
use crate::download::{self, Download};
use crate::error::ImportError;
use crate::progress::Meter;
use crate::registry::Http;

const INDEX: &str = "streams/v1/index.json";
/// Maximum size of a list. That of Ubuntu's releases has about 15 MiB.
const LIST_MAX: u64 = 64 << 20;
/// Maximum number of systems, so that all fit into one message.
const ENTRIES_MAX: usize = 4_000;
/// Maximum number of builds of one system that are tried. The public server keeps three.
const BUILDS_MAX: usize = 3;
/// The kinds of files that hold a root file system in a tar archive, best first.
const ARCHIVES: [&str; 3] = ["root.tar.xz", "incus_combined.tar.gz", "lxd_combined.tar.gz"];

/// A build of a system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogueEntry {
    /// The shortest first.
    pub aliases: Vec<String>,
    pub description: String,
    pub version: String,
    pub bytes: u64,
    pub(crate) url: Url,
    pub(crate) sha256: Digest,
}

#[derive(Deserialize)]
struct Index {
    index: BTreeMap<String, Stream>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Stream {
    datatype: String,
    path: String,
}

#[derive(Deserialize)]
struct Products {
    products: BTreeMap<String, Product>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Product {
    aliases: String,
    arch: String,
    os: String,
    release: String,
    release_title: String,
    variant: String,
    requirements: Option<BTreeMap<String, serde_json::Value>>,
    /// The newest sorts last.
    versions: BTreeMap<String, Version>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    items: BTreeMap<String, Item>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Item {
    ftype: String,
    path: String,
    size: u64,
    sha256: String,
}

/// Returns the newest build of each system at `url` that this machine can run, by their first alias.
pub fn catalogue(url: &str) -> Result<Vec<CatalogueEntry>, ImportError> {
    let mut builds = read(url, &Meter::new(&mut |_| ControlFlow::Continue(())))?;
    builds.dedup_by(|older, newer| older.aliases == newer.aliases);
    Ok(builds)
}

/// Returns the newest build of `alias` that the server has. A build is often listed before it reaches the mirrors.
pub fn find(url: &str, alias: &str, meter: &Meter<'_>) -> Result<CatalogueEntry, ImportError> {
    let short = alias.rsplit_once('/').filter(|(_, last)| is_own_architecture(last)).map_or(alias, |(short, _)| short);
    let spellings = [alias, short, &format!("{short}/current")];
    let mut builds = read(url, meter)?;
    builds.retain(|build| build.aliases.iter().any(|name| spellings.iter().any(|it| it.eq_ignore_ascii_case(name))));
    if builds.is_empty() {
        let (alias, catalogue) = (alias.to_owned(), url.to_owned());
        return Err(ImportError::NoAlias { alias, catalogue, architecture: architecture() });
    }
    builds.into_iter().find(|build| !download::is_missing(&build.url, meter)).ok_or_else(|| ImportError::Download {
        url: url.to_owned(),
        source: format!("the server lists {alias}, but delivers none of its newest builds; try again later").into(),
    })
}

/// Returns the builds by their aliases, and the newest of a system first. Errs with the reason if there is none.
fn read(url: &str, meter: &Meter<'_>) -> Result<Vec<CatalogueEntry>, ImportError> {
    let root = download::parse(&format!("{url}/"), Http::Allowed)?;
    let index: Index = list(&root, INDEX, meter)?;
    let (mut entries, mut systems, mut has_archives) = (Vec::new(), 0, false);
    for stream in index.index.values().filter(|stream| stream.datatype == "image-downloads") {
        let listed: Products = list(&root, &stream.path, meter)?;
        for product in listed.products.values().filter(|product| is_own_architecture(&product.arch)) {
            systems += 1;
            has_archives |= archives(product).next().is_some();
            let builds = archives(product).filter_map(|(version, item)| entry(&root, product, version, item));
            entries.extend(builds.take(BUILDS_MAX));
        }
        if systems > ENTRIES_MAX {
            return Err(ImportError::TooMuch { what: "systems in the catalogue", max: ENTRIES_MAX as u64 });
        }
    }
    if entries.is_empty() {
        let reason = match systems {
            0 => "no system",
            _ if has_archives => "no archive with a checksum and an alias like debian/13",
            _ => "only images that Quorate cannot read, such as squashfs, and no root.tar.xz",
        };
        let remedy = "name another catalogue, such as https://images.linuxcontainers.org";
        let source = format!("for {} the server has {reason}; {remedy}", architecture()).into();
        return Err(ImportError::Download { url: url.to_owned(), source });
    }
    entries.sort_by(|one, other| one.aliases.cmp(&other.aliases));
    Ok(entries)
}

fn list<T: DeserializeOwned>(root: &Url, path: &str, meter: &Meter<'_>) -> Result<T, ImportError> {
    let url = below(root, path)
        .ok_or_else(|| ImportError::Source { source_text: path.to_owned(), why: "it leads out of the catalogue" })?;
    let (download, mut text) = (Download { url, login: None, bytes_max: LIST_MAX }, Vec::new());
    download.run(&mut text, meter, &|_| Ok(()))?;
    serde_json::from_slice(&text).map_err(|error| download.failed(format!("this is not a simplestreams list: {error}")))
}

/// A list cannot send the node to another server.
fn below(root: &Url, path: &str) -> Option<Url> {
    root.join(&format!("./{}", path.trim_start_matches('/'))).ok().filter(|url| url.as_str().starts_with(root.as_str()))
}

/// Returns the versions that have an archive, the newest first. A virtual machine has none.
fn archives(product: &Product) -> impl Iterator<Item = (&String, &Item)> {
    product.versions.iter().rev().filter_map(|(name, version)| {
        ARCHIVES.iter().find_map(|kind| Some((name, version.items.values().find(|item| item.ftype == *kind)?)))
    })
}

fn entry(root: &Url, product: &Product, version: &str, item: &Item) -> Option<CatalogueEntry> {
    let mut aliases: Vec<String> =
        product.aliases.split(',').map(str::trim).filter(|it| it.contains('/')).map(str::to_owned).collect();
    aliases.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    let release = if product.release_title.is_empty() { &product.release } else { &product.release_title };
    let variant = Some(&*product.variant).filter(|it| !["", "default"].contains(it)).map(|it| format!(" ({it})"));
    let is_old = product.requirements.iter().flatten().any(|(key, value)| key == "cgroup" && value == "v1");
    let remark = if is_old { ", needs cgroups of version 1" } else { "" };
    Some(CatalogueEntry {
        description: format!("{} {release}{}{remark}", product.os, variant.unwrap_or_default()),
        version: version.to_owned(),
        bytes: item.size,
        url: below(root, &item.path)?,
        sha256: format!("sha256:{}", item.sha256).parse().ok()?,
        aliases: Some(aliases).filter(|it| !it.is_empty())?,
    })
}

fn is_own_architecture(name: &str) -> bool {
    [architecture(), std::env::consts::ARCH].contains(&name)
}

/// Returns Debian's name of this machine's architecture, which the catalogue uses.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64el",
        other => other,
    }
}
