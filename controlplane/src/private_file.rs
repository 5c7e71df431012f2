//! Replaces files that only their owner may read.
//! In: a path and its new content. Out: a durable file, or the step that failed. Then the old file may still be there.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The step that failed.
#[derive(Debug)]
pub struct NotReplaced {
    pub operation: &'static str,
    pub path: String,
    pub source: io::Error,
}

/// Writes the file beside the old one first, so that a power cut leaves either of them whole.
pub fn replace(path: &Path, content: &[u8]) -> Result<(), NotReplaced> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    let fresh = Path::new(&fresh);
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(fresh)
        .map_err(failed("create", fresh))?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(failed("write", fresh))?;
    fs::rename(fresh, path).map_err(failed("replace", path))?;
    let folder = path.parent().unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed("sync", folder))
}

/// Does the same for a file that the member can do without. It leaves the last room of the disk to the log.
pub fn replace_if_room(path: &Path, content: &[u8]) -> io::Result<()> {
    const SPARED_BYTES: u64 = 48 << 20;
    let room = rustix::fs::statvfs(path.parent().unwrap_or(Path::new(".")))?;
    if room.f_bavail.saturating_mul(room.f_frsize) < SPARED_BYTES + content.len() as u64 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    replace(path, content).map_err(|failed| {
        let _ = fs::remove_file(path.with_added_extension("new"));
        failed.source
    })
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> NotReplaced + use<> {
    let path = path.display().to_string();
    move |source| NotReplaced { operation, path, source }
}
