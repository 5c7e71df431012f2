//! Finds, verifies and discards templates on a storage. Finding and verifying change nothing on it. The control plane decides
//! which templates are no longer needed.

use std::ops::ControlFlow;
use std::path::Path;

use crate::digest::Digest;
use crate::error::ImportError;
use crate::progress::{Meter, Progress};
use crate::store::{Discarded, Store, StoredTemplate};

/// Returns the manifest of a template and the import that claimed it last, or `None` if it is not there. Does not read its tree.
pub fn look(storage: &Path, digest: &Digest) -> Result<Option<(StoredTemplate, String)>, ImportError> {
    let store = reachable(storage, "")?;
    Ok(store.find(digest)?.map(|kept| (kept, store.claimed(digest))))
}

/// Reads a template again. Errs with [`ImportError::Spoilt`] or [`ImportError::Entry`] if it does not match its digest.
pub fn verify(
    storage: &Path,
    digest: &Digest,
    tell: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
) -> Result<StoredTemplate, ImportError> {
    reachable(storage, "")?.verify(digest, &Meter::new(tell))
}

/// Removes a template, unless it was imported again since `claim` was read. `owner` identifies this node.
pub fn discard(storage: &Path, owner: &str, digest: &Digest, claim: &str) -> Result<Discarded, ImportError> {
    let store = reachable(storage, owner)?;
    if store.find(digest).is_ok_and(|kept| kept.is_none()) {
        return Ok(Discarded::Absent);
    }
    store.discard(digest, claim)
}

/// Whether the root file system at `root` has a server for SSH.
pub fn has_ssh_server(root: &Path) -> bool {
    let folders = ["usr/sbin", "usr/bin", "sbin", "bin", "usr/local/sbin"].into_iter();
    let mut paths = folders.flat_map(|folder| ["sshd", "dropbear"].map(|program| format!("{folder}/{program}")));
    let Ok(mut tree) = crate::folder::open_at(root) else { return false };
    paths.any(|path| {
        crate::path::TreePath::new(path.as_bytes()).and_then(|it| tree.look(&it)).is_ok_and(|it| it.is_some())
    })
}

/// Returns the path of a template's root file system, relative to its storage.
pub fn path_of(digest: &Digest) -> String {
    Store::path_of(digest)
}

fn reachable(storage: &Path, owner: &str) -> Result<Store, ImportError> {
    // An unmounted share is often an empty folder, which has no templates. A missing folder is an error.
    storage.read_dir().map_err(ImportError::io("read", storage))?;
    Ok(Store::at(storage, owner))
}
