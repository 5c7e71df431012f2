//! Keeps beside each copy what a new cluster needs to adopt it, and finds the copies of other clusters.
//! An adopted copy is a hard link to the old one's data, so a failed adoption leaves the old one where it was.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::VolumeId;
use cluster::query::volumes::adoption::{FoundCopy, Peer};
use proto::wire::OrphansFound;

use super::{drbd, metadata, stamps};
use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::storage::error::Result;

const DEFINITION: &str = "definition";
const PEER: &str = "peer";
/// Limits of one answer, so that it fits a message and comes within seconds.
const ANSWER_BYTES: usize = 2 << 20;
const ANSWER_COPIES: usize = 500;

/// Writes `text` unless the file has it. Returns whether it has written.
fn update(file: &Path, text: &[u8]) -> io::Result<bool> {
    if fs::read(file).is_ok_and(|there| there == text) {
        return Ok(false);
    }
    // The folder of the copies lets only root in.
    let fresh = file.with_extension("new");
    File::create(&fresh).and_then(|mut fresh| fresh.write_all(text).and_then(|()| fresh.sync_all()))?;
    fs::rename(fresh, file)?;
    durable::sync_folder(&file.with_file_name("")).map(|()| true)
}

/// Notes the other copy beside the one with `data`. Returns whether that was news.
pub fn note_peer(data: &Path, peer: Option<Peer>) -> io::Result<bool> {
    let file = data.with_file_name(PEER);
    // Without a note an adoption asks, but it would believe an old one.
    update(&file, &serde_json::to_vec(&peer)?).inspect_err(|_| _ = fs::remove_file(&file))
}

/// Writes each definition beside the copies of its container, or removes it if it is empty.
pub fn write_definitions(copies: &Path, definitions: &BTreeMap<u64, String>) -> Result<()> {
    for (VolumeId(id), folder) in drbd::folders(copies).step("list the copies")? {
        let file = folder.join(DEFINITION);
        let written = match definitions.get(&id).map(String::as_str) {
            None => Ok(()),
            Some("") => missing_is_fine(fs::remove_file(&file)),
            Some(text) => update(&file, text.as_bytes()).map(drop),
        };
        written.step(format_args!("write {}", file.display()))?;
    }
    Ok(())
}

/// Returns the folder `copies` above the folder of a copy.
pub fn top_of(copy: &Path) -> &Path {
    copy.ancestors().nth(2).unwrap_or(copy)
}

/// Returns the copies of volumes after `after` that other clusters have beside `own`, the copies of `cluster`.
pub fn find(own: &Path, cluster: &str, after: u64) -> Result<OrphansFound> {
    let top = own.with_file_name("");
    let others = fs::read_dir(&top).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_foreign =
        |it: &PathBuf| it.is_dir() && it.file_name().is_some_and(|it| !it.to_string_lossy().starts_with(cluster));
    let mut all = Vec::new();
    for copies in others.filter(is_foreign) {
        all.extend(drbd::folders(&copies).step("list the copies")?);
    }
    all.sort();
    let (mut found, mut bytes) = (OrphansFound { highest: all.last().map_or(0, |it| it.0.0), ..Default::default() }, 0);
    for (VolumeId(volume), folder) in all.into_iter().filter(|(volume, _)| volume.0 > after) {
        let is_full = bytes > ANSWER_BYTES || found.copies.len() >= ANSWER_COPIES;
        if is_full && found.copies.last().is_some_and(|last| last.volume < volume) {
            found.more = true;
            break;
        }
        if let Some(copy) = read(volume, &folder, &top)? {
            bytes += copy.definition.len();
            found.copies.push((&copy).into());
        }
    }
    Ok(found)
}

/// Returns `None` for a copy that was never finished.
fn read(volume: u64, folder: &Path, top: &Path) -> Result<Option<FoundCopy>> {
    let name = folder.strip_prefix(top).unwrap_or(folder).to_string_lossy();
    let born = name.rsplit('-').next().and_then(|born| born.parse().ok());
    let Some((born, data)) = born.zip(folder.join("data").metadata().ok()) else {
        return Ok(None);
    };
    let text = |name| fs::read_to_string(folder.join(name)).unwrap_or_default();
    Ok(Some(FoundCopy {
        volume,
        born,
        folder: name.into(),
        bytes: data.len(),
        is_taken: data.nlink() > 1,
        disk: stamps::read(folder.parent().unwrap_or(folder))?,
        peer: serde_json::from_str(&text(PEER)).unwrap_or_default(),
        definition: text(DEFINITION).into(),
        ..metadata::superblock(&folder.join("metadata")).unwrap_or_default()
    }))
}
