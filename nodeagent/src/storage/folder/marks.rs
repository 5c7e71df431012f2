//! Marks of shared storages, which tell a storage from the empty folder that it is mounted on.
//! Shape: `<storage>/.quorate/mark`, an id and a line for people, written by the first node that uses the storage.
//! In: a storage. Out: its mark, or that this is another folder. The cluster keeps the first mark that it hears of,
//! and nodes write nothing to a folder with another mark or none.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::{OWN, StorageError};

const FOR_PEOPLE: &str = "Quorate knows this storage by the line above. Never copy it to another one.";
/// Longest file that can be a mark.
const LENGTH_MAX: u64 = 512;

/// Checks that the folder at `path` has the mark `known`. Always succeeds while the cluster knows no mark, as for a local
/// storage.
pub fn check(path: &Path, known: &str) -> Result<(), StorageError> {
    if known.is_empty() {
        return Ok(());
    }
    match read(path).step("read its mark")? {
        Some(mark) if mark == known => Ok(()),
        Some(_) => Err(StorageError::OtherMark),
        None => Err(StorageError::NotMounted),
    }
}

/// Reads the mark of the storage at `path`, and makes one if there is none. Two nodes that do this at the same time
/// get the same mark.
pub fn read_or_make(path: &Path) -> io::Result<String> {
    if let Some(mark) = read(path)? {
        return Ok(mark);
    }
    let folder = path.join(OWN);
    make_folder(&folder, 0o700)?;
    let mark = uuid::Uuid::new_v4().to_string();
    // The file appears complete or not at all.
    let fresh = folder.join(format!("mark.{mark}"));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o644).open(&fresh)?;
    write!(file, "{mark}\n{FOR_PEOPLE}\n")?;
    file.sync_all()?;
    let linked = match fs::hard_link(&fresh, file_of(path)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    };
    fs::remove_file(&fresh)?;
    linked?;
    fs::File::open(&folder)?.sync_all()?;
    read(path)?.ok_or_else(|| io::Error::other("the mark that was just written is missing"))
}

fn file_of(path: &Path) -> PathBuf {
    path.join(OWN).join("mark")
}

/// Reads the mark. `None` if there is none.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    let file = OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits() as i32).open(file_of(path));
    let mut text = String::new();
    match file {
        Ok(file) => file.take(LENGTH_MAX).read_to_string(&mut text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mark = text.lines().next().unwrap_or_default();
    match uuid::Uuid::try_parse(mark) {
        Ok(_) => Ok(Some(mark.to_owned())),
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the file .quorate/mark there holds no mark")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_mark_is_made_once_and_whoever_looks_elsewhere_is_told() {
        let (share, beneath) = (tempfile::tempdir().expect("folder"), tempfile::tempdir().expect("folder"));
        let path: Arc<Path> = share.path().into();
        let makers = [(); 8].map(|()| Arc::clone(&path)).map(|path| std::thread::spawn(move || read_or_make(&path)));
        let marks = makers.map(|maker| maker.join().expect("no panic").expect("made"));
        assert!(marks.iter().all(|mark| *mark == marks[0]), "{marks:?}");
        assert_eq!(fs::read_dir(share.path().join(OWN)).expect("read").count(), 1);

        assert!(check(share.path(), &marks[0]).is_ok());
        assert!(check(beneath.path(), "").is_ok(), "nobody has used it yet");
        let missing = check(beneath.path(), &marks[0]).expect_err("not mounted");
        assert!(matches!(missing, StorageError::NotMounted), "{missing}");
        assert_eq!(fs::read_dir(beneath.path()).expect("read").count(), 0, "nothing is written there");
        let other = read_or_make(beneath.path()).expect("made");
        assert_ne!(other, marks[0]);
        assert!(check(beneath.path(), &marks[0]).is_err());
    }

    #[test]
    fn what_is_no_mark_is_not_taken_for_one() {
        let share = tempfile::tempdir().expect("folder");
        fs::create_dir(share.path().join(OWN)).expect("folder");
        fs::write(file_of(share.path()), "hello").expect("write");
        assert!(read_or_make(share.path()).is_err() && check(share.path(), "x").is_err());
        assert_eq!(fs::read_to_string(file_of(share.path())).expect("read"), "hello");
    }
}
