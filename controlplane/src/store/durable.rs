//! Writes files and folders so that they survive a power cut. A new or renamed file is durable only after its folder is
//! synced too.

use record::StoreError;
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File, OpenOptions};
use std::io::{self as std_io, Write};
use std::path::Path;

/// Creates an I/O error that names the operation and the path.
pub(super) fn io(operation: &'static str, path: &Path) -> impl FnOnce(std_io::Error) -> StoreError {
    let object = path.display().to_string();
    move |source| StoreError::io(operation, object, source)
}

pub(super) fn exists(path: &Path) -> Result<bool, StoreError> {
    path.try_exists().map_err(io("look for", path))
}

/// Creates the folder and its missing parents, each made durable in its parent.
pub(super) fn create_folder(path: &Path) -> Result<(), StoreError> {
    if exists(path)? {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.is_empty());
    if let Some(parent) = parent {
        create_folder(parent)?;
    }
    fs::create_dir(path).map_err(io("make", path))?;
    sync_folder(path)?;
    sync_folder(parent.unwrap_or(Path::new(".")))
}

pub(super) fn sync_folder(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(io("sync", path))
}

/// Drops the page cache below `path`, so that reads show what the disk holds. After a failed write, the kernel keeps
/// showing the new data as if it were durable. A new process would believe that, and writing the same data again would
/// not help, because ext4 considers those blocks written.
pub(super) fn forget_cached(path: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(path).map_err(io("read", path))? {
        let path = entry.map_err(io("read", path))?.path();
        if path.is_dir() {
            forget_cached(&path)?;
        } else {
            let file = File::open(&path).map_err(io("open", &path))?;
            // If the write fails now, the store is checked without the data.
            let _ = file.sync_all();
            fadvise(&file, 0, None, Advice::DontNeed).map_err(|error| io("drop the cache of", &path)(error.into()))?;
        }
    }
    Ok(())
}

/// Replaces the file at `path`. After a crash it has the old content or the new one.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let temporary = path.with_extension("tmp");
    let mut file = create_file(&temporary)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(io("write", &temporary))?;
    fs::rename(&temporary, path).map_err(io("rename", &temporary))?;
    sync_folder(path.parent().expect("a file stands in a directory"))
}

/// Creates an empty file in place of an existing one.
pub(super) fn create_file(path: &Path) -> Result<File, StoreError> {
    OpenOptions::new().create(true).truncate(true).read(true).write(true).open(path).map_err(io("create", path))
}

pub(super) fn open_file(path: &Path) -> Result<File, StoreError> {
    OpenOptions::new().read(true).write(true).open(path).map_err(io("open", path))
}

pub(super) fn remove_file(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std_io::ErrorKind::NotFound => Err(io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Makes everything below `path` read-only.
pub(super) fn make_read_only(path: &Path) -> Result<(), StoreError> {
    let metadata = fs::symlink_metadata(path).map_err(io("read the metadata of", path))?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path).map_err(io("list", path))? {
            make_read_only(&entry.map_err(io("list", path))?.path())?;
        }
    }
    let mut permissions = metadata.permissions();
    permissions.set_readonly(true);
    fs::set_permissions(path, permissions).map_err(io("protect", path))
}
