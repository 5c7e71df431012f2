//! Finds, verifies and discards copies of templates on the storages that this node sees.
//! In: a place on a storage. Out: what was found there, which may be that it cannot be read.
//! Absent: which templates should exist.

use std::ops::ControlFlow;
use std::path::Path;

use cluster::{ClusterId, NodeId};
use proto::wire::{TemplateFound, TemplatePlace, TemplatePresence as Is};
use template::{Digest, Discarded, ImportError, Progress};

use crate::storage::folder::neighbours;

/// Looks whether a copy is there. For an imported template the manifest is read, for any other only the folder is
/// looked for.
pub fn look(place: &TemplatePlace) -> TemplateFound {
    let storage = Path::new(&place.storage_path);
    let Some(digest) = imported(place) else {
        return match storage.read_dir() {
            Err(error) => found(Is::Unreadable, format!("read {}: {error}", storage.display())),
            Ok(_) if storage.join(&place.path).is_dir() => found(Is::Present, String::new()),
            Ok(_) => found(Is::Absent, String::new()),
        };
    };
    match template::look(storage, &digest) {
        Ok(Some((kept, claim))) => TemplateFound { bytes: kept.bytes, claim, ..found(Is::Present, String::new()) },
        Ok(None) => found(Is::Absent, String::new()),
        Err(error) => wrong(&error),
    }
}

/// Whether the copy of `template` on the storage at `folder` has failed its last verification.
pub fn is_damaged(folder: &Path, template: &cluster::Template) -> bool {
    let digest = template.digest.parse::<Digest>().ok().filter(|_| template.is_imported());
    digest.is_some_and(|digest| matches!(template::look(folder, &digest), Err(ImportError::TemplateDamaged { .. })))
}

/// As [`look`], and tells whether the copy lacks a server for SSH.
pub fn survey(place: &TemplatePlace) -> TemplateFound {
    let found = look(place);
    let has_server = || template::has_ssh_server(&Path::new(&place.storage_path).join(&place.path));
    TemplateFound { lacks_ssh_server: found.presence() == Is::Present && !has_server(), ..found }
}

/// Compares a copy with its digest. Fails only if it was cancelled.
pub fn verify(
    place: &TemplatePlace,
    tell: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
) -> Result<TemplateFound, ImportError> {
    let Some(digest) = imported(place) else {
        return Ok(found(Is::Unreadable, "it was not imported, so it has no digest to verify".to_owned()));
    };
    match template::verify(Path::new(&place.storage_path), &digest, tell) {
        Ok(kept) => Ok(TemplateFound { bytes: kept.bytes, ..found(Is::Present, String::new()) }),
        Err(ImportError::Cancelled) => Err(ImportError::Cancelled),
        Err(error) => Ok(wrong(&error)),
    }
}

/// Removes a copy, unless it was imported again after its claim was read, or another cluster may need it.
pub fn discard(place: &TemplatePlace, (cluster, node): (ClusterId, NodeId)) -> TemplateFound {
    let Some(digest) = imported(place) else {
        return found(Is::Unreadable, "it was not imported, so Quorate does not remove it".to_owned());
    };
    let storage = Path::new(&place.storage_path);
    if look(place).presence() != Is::Absent {
        match neighbours::other_cluster(storage, cluster) {
            Ok(None) => {}
            Ok(Some(other)) => return found(Is::Shared, format!("cluster {other} uses this storage too")),
            Err(error) => return found(Is::Unreadable, format!("read {}: {error}", storage.display())),
        }
    }
    match template::discard(storage, &node.to_string(), &digest, &place.claim) {
        Ok(Discarded::Gone) => {
            tracing::info!(%digest, storage = place.storage_path, "template is discarded");
            found(Is::Discarded, String::new())
        }
        Ok(Discarded::Absent) => found(Is::Absent, String::new()),
        Ok(Discarded::Claimed) => found(Is::Claimed, String::new()),
        Err(error) => found(Is::Unreadable, error.line()),
    }
}

/// The digest, if the place is one that an import uses.
fn imported(place: &TemplatePlace) -> Option<Digest> {
    let digest = place.digest.parse().ok()?;
    (template::path_of(&digest) == place.path).then_some(digest)
}

fn wrong(error: &ImportError) -> TemplateFound {
    let presence = match error {
        ImportError::Absent { .. } => return found(Is::Absent, String::new()),
        ImportError::TemplateDamaged { .. } | ImportError::Entry { .. } => Is::Damaged,
        _ => Is::Unreadable,
    };
    found(presence, error.line())
}

fn found(presence: Is, problem: String) -> TemplateFound {
    TemplateFound { presence: presence.into(), problem, ..TemplateFound::default() }
}
