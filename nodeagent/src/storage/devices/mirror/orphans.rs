//! Stores beside each copy the files that a new cluster needs to adopt it, and finds the copies of other clusters. An
//! adopted copy is a hard link to the original data file, so a failed adoption leaves the original in place.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::VolumeId;
use cluster::query::volumes::adoption::{FoundCopy, Peer};
use proto::wire::OrphansFound;

use super::{copy_files, metadata, stamps};
use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::storage::error::Result;

/// The files beside a copy with the definition of its container, and with the note about the other copy.
const DEFINITION: &str = "definition";
const PEER: &str = "peer";
/// Limits of one answer, so that it fits a message and comes within seconds.
const ANSWER_BYTES: usize = 2 << 20;
const ANSWER_COPIES: usize = 500;

/// Replaces the content of `file` with `text`, unless it is the same already. Returns whether the file was written.
fn update(file: &Path, text: &[u8]) -> io::Result<bool> {
    if fs::read(file).is_ok_and(|present| present == text) {
        return Ok(false);
    }
    // The file needs no mode of its own, because the folder of the copies lets only root in.
    let draft_path = file.with_extension("new");
    let mut draft = File::create(&draft_path)?;
    draft.write_all(text)?;
    draft.sync_all()?;
    drop(draft);

    fs::rename(draft_path, file)?;
    durable::sync_folder(&file.with_file_name(""))?;
    Ok(true)
}

/// Writes the peer note, which describes the mirror's other copy, beside the data file `data`. Returns whether the note
/// has changed.
pub fn note_peer(data: &Path, peer: Option<Peer>) -> io::Result<bool> {
    let file = data.with_file_name(PEER);
    let result = update(&file, &serde_json::to_vec(&peer)?);
    // If the update fails, remove the old note. An adoption would trust an outdated note, whereas without a note it
    // asks the operator.
    if result.is_err() {
        let _ = fs::remove_file(&file);
    }
    result
}

/// Writes each container's definition beside its copies. An empty definition removes the file.
pub fn write_definitions(copies: &Path, definitions: &BTreeMap<u64, String>) -> Result<()> {
    for (VolumeId(container), folder) in copy_files::folders(copies).step("list the copies")? {
        let Some(definition) = definitions.get(&container) else { continue };
        let file = folder.join(DEFINITION);
        let result = if definition.is_empty() {
            missing_is_fine(fs::remove_file(&file))
        } else {
            update(&file, definition.as_bytes()).map(drop)
        };
        result.step(format_args!("write {}", file.display()))?;
    }
    Ok(())
}

/// Returns the top-level folder `copies`, two levels above the folder of a copy. It has one subfolder for each cluster
/// and storage.
pub fn top_of(copy: &Path) -> &Path {
    copy.ancestors().nth(2).unwrap_or(copy)
}

/// Returns one page of the copies that belong to other clusters. `own_copies` is the folder of `cluster`, and the
/// folders beside it are searched. The page has only volumes with a number above `after`.
pub fn find(own_copies: &Path, cluster: &str, after: u64) -> Result<OrphansFound> {
    let top = own_copies.with_file_name("");
    let mut folders = foreign_folders(&top, cluster)?;
    folders.sort();
    let highest = folders.last().map_or(0, |(VolumeId(volume), _)| *volume);

    let mut page = OrphansFound { highest, ..OrphansFound::default() };
    let mut page_bytes = 0;
    for (VolumeId(volume), folder) in folders {
        if volume <= after {
            continue;
        }
        // All copies of a volume go on the same page, because the next page begins with the next volume.
        let is_full = page_bytes > ANSWER_BYTES || page.copies.len() >= ANSWER_COPIES;
        let is_next_volume = page.copies.last().is_some_and(|last| last.volume < volume);
        if is_full && is_next_volume {
            page.more = true;
            break;
        }
        if let Some(copy) = read_copy(volume, &folder, &top)? {
            page_bytes += copy.definition.len();
            page.copies.push((&copy).into());
        }
    }
    Ok(page)
}

/// Returns the folder of each copy below `top` that does not belong to `cluster`, with its volume.
fn foreign_folders(top: &Path, cluster: &str) -> Result<Vec<(VolumeId, PathBuf)>> {
    let mut folders = Vec::new();
    let Ok(entries) = fs::read_dir(top) else { return Ok(folders) };
    for entry in entries.flatten() {
        let copies = entry.path();
        let is_own = entry.file_name().to_string_lossy().starts_with(cluster);
        if copies.is_dir() && !is_own {
            folders.extend(copy_files::folders(&copies).step("list the copies")?);
        }
    }
    Ok(folders)
}

/// Reads all that an adoption needs to know of the copy in `folder`. Returns `None` for one that was never finished.
fn read_copy(volume: u64, folder: &Path, top: &Path) -> Result<Option<FoundCopy>> {
    let relative_folder = folder.trim_prefix(top);
    let Ok(data) = folder.join("data").metadata() else { return Ok(None) };
    let Some(born) = copy_files::born_of(relative_folder) else { return Ok(None) };

    let disk = stamps::read(folder.parent().unwrap_or(folder))?;
    // A file that is missing or damaged does not hide the copy. The adoption then knows less about it.
    let peer_note = fs::read_to_string(folder.join(PEER)).unwrap_or_default();
    let definition = fs::read_to_string(folder.join(DEFINITION)).unwrap_or_default();
    let superblock = metadata::superblock(&folder.join("metadata")).unwrap_or_default();
    Ok(Some(FoundCopy {
        volume,
        born,
        folder: relative_folder.to_string_lossy().into(),
        bytes: data.len(),
        // An adoption makes a hard link to the data.
        is_taken: data.nlink() > 1,
        disk,
        peer: serde_json::from_str(&peer_note).unwrap_or_default(),
        definition: definition.into(),
        ..superblock
    }))
}
