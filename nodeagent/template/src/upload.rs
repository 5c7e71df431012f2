//! Files that are uploaded to a storage in parts. They lie in its folder `uploads` until an import has read them.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::ImportError;
use crate::free_space;
use crate::policy::Limits;

const FOLDER: &str = "uploads";
/// Time after its last part at which an upload counts as abandoned.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the place of an upload. `name` must be a plain file name.
pub fn path(storage: &Path, name: &str) -> PathBuf {
    storage.join(FOLDER).join(name)
}

/// Writes one part. Errs if earlier parts are missing.
pub fn write(storage: &Path, name: &str, offset: u64, data: &[u8]) -> Result<(), ImportError> {
    let (folder, path) = (storage.join(FOLDER), path(storage, name));
    free_space::ensure(storage, data.len() as u64, &Limits::default())?;
    if offset == 0 {
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => sweep(&folder),
            made => made.map_err(ImportError::io("create directory", &folder))?,
        }
    }
    let write = || {
        let file = OpenOptions::new().write(true).create(offset == 0).mode(0o600).open(&path)?;
        if file.metadata()?.len() < offset {
            return Err(io::Error::other("earlier parts are missing; begin again"));
        }
        file.write_all_at(data, offset)
    };
    write().map_err(ImportError::io("write", &path))
}

/// Removes an upload. One that stays is removed after a day.
pub fn discard(storage: &Path, name: &str) {
    let _ = fs::remove_file(path(storage, name));
}

fn sweep(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age > KEPT_FOR) {
            let _ = fs::remove_file(entry.path());
        }
    }
}
