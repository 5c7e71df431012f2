//! Keeps other users of the machine out of a data folder. Every store holds the cluster's secrets, also one that was set
//! aside.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use record::StoreError;

use super::durable::io;

const GROUP_AND_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;

/// Makes each store in `data_dir` private, and the folder itself unless others need it too, as they need /tmp or /srv.
pub(super) fn make_stores_private(data_dir: &Path) -> Result<(), StoreError> {
    let mode = fs::metadata(data_dir).map_err(io("read the metadata of", data_dir))?.mode();
    let mut is_shared = mode & STICKY != 0;
    for entry in fs::read_dir(data_dir).map_err(io("list", data_dir))? {
        let path = entry.map_err(io("list", data_dir))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match name.trim_end_matches(|letter: char| letter.is_ascii_digit()) {
            "member" | "next" | "retired-" | "generation-" => make_private(&path),
            "lost+found" => {}
            _ => is_shared |= path.is_dir(),
        }
    }
    if !is_shared {
        make_private(data_dir);
    } else if mode & GROUP_AND_OTHERS != 0 {
        tracing::warn!(
            path = %data_dir.display(),
            "the data directory has other uses, so it stays open to other users; \
             run `chmod go=` on any copy of the store"
        );
    }
    Ok(())
}

/// Takes all rights from the group and from others. A failure is only logged: a member that does not own its folder
/// must still start, or an upgrade would cost the cluster its majority.
pub(super) fn make_private(path: &Path) {
    let changed = fs::metadata(path).and_then(|metadata| match metadata.mode() & GROUP_AND_OTHERS {
        0 => Ok(()),
        _ => fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & !GROUP_AND_OTHERS)),
    });
    if let Err(error) = changed {
        tracing::warn!(%error, path = %path.display(), "other users can enter this directory; run `chmod go=` on it");
    }
}
