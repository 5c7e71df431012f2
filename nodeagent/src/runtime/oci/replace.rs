//! Replaces a file of a system so that neither a full volume nor a power cut loses it.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, fsync, openat, renameat, statat, unlinkat};

const DRAFT: &str = ".quorate-new";

pub(super) fn replace(folder: &OwnedFd, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    let Err(error) = rename_draft(folder, name, mode, bytes) else { return Ok(()) };
    let _ = unlinkat(folder, DRAFT, AtFlags::empty());
    // With its old file, the system would take an address that is no longer its own.
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    if is_full && overwrite(folder, name, bytes).is_ok() { Ok(()) } else { Err(error) }
}

fn rename_draft(folder: &OwnedFd, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    // A power cut may have left one.
    let _ = unlinkat(folder, DRAFT, AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(folder, DRAFT, flags, Mode::from_raw_mode(mode))?);
    // The umask of the agent is no matter of the container.
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    renameat(folder, DRAFT, folder, name)?;
    Ok(fsync(folder)?)
}

/// Writes into the first block of the file, which is written whole or not at all. Errs if that is too small.
fn overwrite(folder: &OwnedFd, name: &str, bytes: &[u8]) -> io::Result<()> {
    let status = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let room = (status.st_blocks as usize * 512).min(status.st_blksize as usize);
    if FileType::from_raw_mode(status.st_mode) != FileType::RegularFile || bytes.len() > room {
        return Err(ErrorKind::StorageFull.into());
    }
    let mut file =
        File::from(openat(folder, name, OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_with_room_is_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let folder = File::open(directory.path()).expect("it opens").into();
        replace(&folder, "file", 0o644, b"address 10.0.0.60").expect("it is written");
        rustix::fs::symlinkat("file", &folder, "link").expect("a link");
        overwrite(&folder, "file", b"address 10.0.0.7").expect("it fits");
        assert!(overwrite(&folder, "file", &vec![0; 1 << 20]).is_err() && overwrite(&folder, "link", b"").is_err());
        assert_eq!(std::fs::read(directory.path().join("file")).expect("it is read"), b"address 10.0.0.7");
    }
}
