//! Keeps the definition of each container beside its files, as `containers/7.definition`, and lets a new cluster take both
//! over. The claim in a volume says whose it is.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use cluster::ContainerId;
use proto::wire::OrphansFound;
use rustix::fs::OFlags;

use super::layout::{Layout, image_of, refresh};
use super::{Folder, orphans};
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::storage::block::image;
use crate::storage::error::{Result, StorageError};
use crate::storage::{OWN, claims};

/// Maximum size of a definition, and of all in one answer.
const DEFINITION_MAX: u64 = 1 << 20;
const ANSWER_BYTES: usize = 2 << 20;
/// Maximum number of volumes in one answer, so that it comes within seconds.
const ANSWER_AREAS: usize = 500;
/// File in the agent's folder of a volume that is being adopted, or was. It has the id that the volume had.
const ADOPTED: &str = "adopted";

/// Writes the definition, or removes it if `text` is empty. Does nothing for a volume that is missing or of another
/// cluster.
pub(super) fn write(folder: &Folder, container: ContainerId, text: &str) -> Result<()> {
    let (area, path) = (folder.layout.area(container), folder.layout.definition(container));
    if claims::newest(&area)?.is_none_or(|claim| claim.cluster != folder.storages.cluster) {
        return Ok(());
    }
    let replace = || {
        if text.is_empty() {
            return missing_is_fine(fs::remove_file(&path));
        }
        if read(&path).is_ok_and(|there| there == text) {
            return Ok(());
        }
        // It holds the container's environment, so only root reads it.
        let fresh = path.with_extension("definition-new");
        let mut file =
            guard::nfs::open(&fresh, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW, 0o600)?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all())?;
        fs::rename(fresh, &path)
    };
    Ok(replace().step(format_args!("write {}", path.display()))?)
}

fn read(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    guard::nfs::open(path, OFlags::RDONLY | OFlags::NOFOLLOW, 0)?.take(DEFINITION_MAX).read_to_string(&mut text)?;
    Ok(text)
}

pub(super) fn find(folder: &Folder, after: u64) -> Result<OrphansFound> {
    let areas = orphans::entries(folder)?;
    let disks = fs::read_dir(folder.layout.path().join("disks")).into_iter().flatten().flatten();
    let disks = disks.filter_map(|entry| entry.file_name().to_str()?.parse::<u64>().ok());
    let mut found =
        OrphansFound { highest: disks.chain(areas.keys().copied()).max().unwrap_or(0), ..OrphansFound::default() };
    let mut bytes = 0;
    for id in areas.keys().filter(|id| **id > after).map(|id| ContainerId(*id)) {
        found.more = bytes > ANSWER_BYTES || found.definitions.len() >= ANSWER_AREAS;
        if found.more {
            break;
        }
        // A volume whose adoption was cut off has this cluster's claim already.
        let is_foreign = |claim: claims::Claim| claim.cluster != folder.storages.cluster || claim.container != id;
        if claims::newest(&folder.layout.area(id)).is_ok_and(|claim| claim.is_some_and(is_foreign)) {
            let text = read(&folder.layout.definition(id)).unwrap_or_default();
            bytes += text.len();
            found.definitions.insert(id.0, text);
        }
    }
    Ok(found)
}

/// Puts the volume `from` of another cluster in the place of the new volume of `container`, which is claimed. Nothing
/// is copied.
/// If this is killed, it can be repeated, and until the last rename the files keep their old place.
pub(super) fn adopt(storage: &Layout, cluster: &str, from: ContainerId, container: ContainerId) -> Result<()> {
    let (old, new) = (storage.area(from), storage.area(container));
    [&old, &new].into_iter().for_each(|area| refresh(&area.join(OWN)));
    if !read(&new.join(OWN).join(ADOPTED)).is_ok_and(|id| id == from.to_string()) {
        let claim = claims::newest(&old)?.ok_or_else(|| StorageError::Unclaimed(old.clone()))?;
        if claim.cluster.to_string() == cluster && claim.container == from {
            return Err(StorageError::OwnCluster(old));
        }
        image::at_rest(&image_of(&old))?;
        let (own, fresh) = (old.join(OWN), old.join(OWN).join("claim.new"));
        let rename = || {
            fs::write(own.join(ADOPTED), from.to_string())?;
            missing_is_fine(fs::remove_file(&fresh))?;
            fs::hard_link(new.join(OWN).join("claim"), &fresh)?;
            fs::rename(&fresh, own.join("claim"))?;
            rustix::fs::syncfs(File::open(&own)?)?;
            fs::rename(&new, storage.outgoing(container))?;
            fs::rename(&old, &new)
        };
        rename().step(format_args!("take over {}", old.display()))?;
    }
    // The files are adopted, whatever becomes of these. A failure would delete the container that now has them.
    let _ = File::open(new.with_file_name("")).and_then(|folder| folder.sync_all());
    let _ = fs::remove_dir_all(storage.outgoing(container));
    let _ = fs::rename(storage.definition(from), storage.definition(container));
    Ok(())
}
