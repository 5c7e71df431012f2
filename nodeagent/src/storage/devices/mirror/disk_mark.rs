//! Tells the disk of a mirror from whatever else lies at its path, such as the root disk beneath an empty mount point.
//! The storage's folder gets a random mark when the node first uses it, and the node remembers the mark in its state folder.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use cluster::{Name, Storage};

use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::driver::template_folder;
use crate::storage::error::{Result, StorageError};

/// The file in the storage's folder, and the folder of remembered marks in the state folder.
const MARK: &str = "disk-mark";
const REMEMBERED: &str = "disk-marks";

/// Errs unless the folder of `storage` is on the disk that this node has used before.
pub fn check(state_dir: &Path, storage: &Storage) -> Result<()> {
    let folder = template_folder(storage);
    // A storage that is removed and added again may be on another disk.
    let memory = memories(state_dir, &storage.name).join(storage.registered.0.to_string());
    let Some(expected) = read(&memory)? else {
        // On a full disk the copies that are there must go on. The next check tries again.
        if let Err(error) = adopt(folder, &memory) {
            tracing::debug!(storage = %storage.name, error = crate::chain(&error), "its disk cannot be marked yet");
        }
        return Ok(());
    };
    if read(&folder.join(MARK))? == Some(expected) {
        Ok(())
    } else {
        Err(StorageError::OtherDisk { folder: folder.to_owned(), storage: storage.name.clone() })
    }
}

/// Returns the mark in `folder` as a number; `None` if it has none.
pub fn number(folder: &Path) -> Result<Option<u64>> {
    Ok(read(&folder.join(MARK))?.map(|mark| cluster::model::digest::of(&mark) as u64))
}

/// Makes the node take whatever disk it finds next for `storage`. Returns false if it knows no such storage.
pub fn forget(state_dir: &Path, storage: &Name) -> io::Result<bool> {
    let folder = memories(state_dir, storage);
    let entries = match fs::read_dir(&folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        fs::remove_file(entry?.path())?;
    }
    durable::sync_folder(&folder).map(|()| true)
}

fn memories(state_dir: &Path, storage: &Name) -> PathBuf {
    state_dir.join(REMEMBERED).join(storage.as_str())
}

fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => Ok(Some(content.step(format_args!("read {}", file.display()))?)),
    }
}

/// Keeps a mark that is there, because other storages may have the same folder.
fn adopt(folder: &Path, memory: &Path) -> Result<()> {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let mark = read(&folder.join(MARK))?.unwrap_or_else(|| format!("{}\n", uuid::Uuid::new_v4()).into_bytes());
    for file in [&folder.join(MARK), memory] {
        make_folder(&file.with_file_name(""), 0o700)?;
        durable::replace(file, &mark)?;
        file.ancestors().skip(2).take(2).try_for_each(durable::sync_folder)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cluster::{Revision, Span, StorageKind};

    use super::*;

    #[test]
    fn only_the_marked_disk_is_used_until_an_operator_calls_another_new() {
        let top = tempfile::tempdir().expect("temporary folder");
        let [state, folder, aside] = ["state", "mirror", "aside"].map(|name| top.path().join(name));
        let path = folder.to_string_lossy().into();
        let kind = StorageKind::Mirror { path, bytes: 0, first_port: 0, replace_after: Span::ZERO };
        let name = Name::new("own").expect("a good name");
        let storage = Storage::new(name.clone(), kind, Revision(7));
        let is_refused = |storage: &Storage| matches!(check(&state, storage), Err(StorageError::OtherDisk { .. }));
        assert!(!forget(&state, &name).expect("no error"), "it is not known yet");
        assert!(!is_refused(&storage) && !is_refused(&storage));

        fs::rename(&folder, &aside).expect("unmount");
        assert!(is_refused(&storage) && !folder.exists(), "nothing is made beneath the mount point");
        fs::rename(&aside, &folder).expect("mount");
        assert!(!is_refused(&storage));

        fs::rename(&folder, &aside).expect("unmount");
        assert!(forget(&state, &name).expect("no error") && !is_refused(&storage));
        fs::remove_dir_all(&folder).and_then(|()| fs::rename(&aside, &folder)).expect("mount");
        assert!(is_refused(&storage), "the old disk hides the new one");
        assert!(!is_refused(&Storage { registered: Revision(9), ..storage.clone() }), "a namesake is another storage");
    }
}
