//! Detects that a mirror's folder is not on its usual disk, for example because that disk is not mounted. When a node
//! first uses a storage, it writes a random mark to the storage's folder, and remembers the mark in its state folder.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use cluster::{Name, Storage};

use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::driver::template_folder;
use crate::storage::error::{Result, StorageError};

/// The file with the mark, in the storage's folder.
const MARK: &str = "disk-mark";
/// The folder of remembered marks, in the state folder.
const REMEMBERED: &str = "disk-marks";

/// Errs unless the folder of `storage` is on the disk that this node has used before. Marks the disk at its first use.
pub fn check(state_dir: &Path, storage: &Storage) -> Result<()> {
    let folder = template_folder(storage);
    // A storage that is removed and added again may be on another disk, so each registration has a file of its own.
    let remembered_file = remembered_folder(state_dir, &storage.name).join(storage.registered.0.to_string());
    let Some(remembered_mark) = read(&remembered_file)? else {
        // A failure is only logged, because existing copies must keep working on a full disk. The next check tries
        // again.
        if let Err(error) = mark_and_remember(folder, &remembered_file) {
            tracing::debug!(storage = %storage.name, error = crate::chain(&error), "its disk cannot be marked yet");
        }
        return Ok(());
    };

    let mark = read(&folder.join(MARK))?;
    if mark != Some(remembered_mark) {
        return Err(StorageError::OtherDisk { folder: folder.to_owned(), storage: storage.name.clone() });
    }
    Ok(())
}

/// Returns the mark in `folder` as a number; `None` if it has none.
pub fn number(folder: &Path) -> Result<Option<u64>> {
    let mark = read(&folder.join(MARK))?;
    Ok(mark.map(|mark| cluster::model::digest::of(&mark) as u64))
}

/// Forgets the mark of `storage`, so that the node accepts the next disk that it finds there. Returns false if the node
/// knows no such storage.
pub fn forget(state_dir: &Path, storage: &Name) -> io::Result<bool> {
    let folder = remembered_folder(state_dir, storage);
    let entries = match fs::read_dir(&folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    for entry in entries {
        fs::remove_file(entry?.path())?;
    }
    durable::sync_folder(&folder)?;
    Ok(true)
}

fn remembered_folder(state_dir: &Path, storage: &Name) -> PathBuf {
    state_dir.join(REMEMBERED).join(storage.as_str())
}

/// Returns `None` if the file does not exist.
fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => Ok(Some(content.step(format_args!("read {}", file.display()))?)),
    }
}

/// Marks the disk of `folder`, and writes the same mark to `remembered_file`.
fn mark_and_remember(folder: &Path, remembered_file: &Path) -> Result<()> {
    // Two threads could otherwise give one folder two marks, and one of them would remember the wrong one.
    static MARKING: Mutex<()> = Mutex::new(());
    let _marking = MARKING.lock().unwrap_or_else(PoisonError::into_inner);

    // An existing mark is kept, because other storages may use the same folder.
    let mark_file = folder.join(MARK);
    let mark = match read(&mark_file)? {
        Some(mark) => mark,
        None => format!("{}\n", uuid::Uuid::new_v4()).into_bytes(),
    };
    // The mark is written to the disk first. In the other order, a crash in between would leave the node with a mark
    // that the disk lacks, and the node would refuse its own disk.
    write(&mark_file, &mark)?;
    write(remembered_file, &mark)?;
    Ok(())
}

fn write(file: &Path, mark: &[u8]) -> io::Result<()> {
    make_folder(&file.with_file_name(""), 0o700)?;
    durable::replace(file, mark)?;
    // The file's folder and the one above it may be new, so their parents are synced too.
    for parent in file.ancestors().skip(2).take(2) {
        durable::sync_folder(parent)?;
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
