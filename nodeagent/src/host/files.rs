//! Creates folders and files whose modes do not depend on the umask of the agent.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::fs::OFlags;

/// Creates a folder, and its parents if they are missing, with exactly `mode`. The umask of the agent must not count: some of
/// these folders are the root of a container. A folder that exists keeps its mode.
pub(crate) fn make_folder(path: &Path, mode: u32) -> io::Result<()> {
    let make = || match fs::DirBuilder::new().mode(mode).create(path) {
        // Some shares cannot change modes, so this is only done if the mode is wrong.
        Ok(()) if path.metadata()?.permissions().mode() & 0o777 == mode => Ok(()),
        Ok(()) => fs::set_permissions(path, fs::Permissions::from_mode(mode)),
        Err(_) if path.is_dir() => Ok(()),
        Err(error) => Err(error),
    };
    match make() {
        // The second try is the last: /proc, and a folder that was removed, give this error although the parent is there.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let parent = path.parent().filter(|parent| !parent.is_empty()).ok_or(error)?;
            make_folder(parent, mode).and_then(|()| make())
        }
        made => made,
    }
}

/// Writes a file that everybody in a container may read. The umask of the agent does not count.
pub(crate) fn write_readable(path: &Path, content: &[u8]) -> io::Result<()> {
    guard::nfs::open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, 0o644)?.write_all(content)?;
    match path.metadata()?.permissions().mode() & 0o777 {
        0o644 => Ok(()),
        _ => fs::set_permissions(path, fs::Permissions::from_mode(0o644)),
    }
}

/// Takes a removal of something that is not there for a success.
pub fn missing_is_fine(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_that_cannot_be_made_beneath_one_that_exists_is_an_error() {
        assert_eq!(make_folder(Path::new("/proc/none/own"), 0o700).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn modes_do_not_depend_on_the_umask() {
        let share = tempfile::tempdir().expect("temporary folder");
        let mode = |path: &Path| path.metadata().expect("there").permissions().mode() & 0o7777;
        std::thread::scope(|scope| {
            let made = scope.spawn(|| {
                // SAFETY: from here on the umask is this thread's alone; it shares no file descriptors that it closes.
                unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::FS) }
                    .expect("a umask of its own");
                rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
                make_folder(&share.path().join("a/b"), 0o755).expect("made");
                write_readable(&share.path().join("hosts"), b"x").expect("written");
            });
            made.join().expect("no panic");
        });
        let modes = ["a", "a/b", "hosts"].map(|path| mode(&share.path().join(path)));
        assert_eq!(modes, [0o755, 0o755, 0o644]);
        fs::set_permissions(share.path().join("a"), fs::Permissions::from_mode(0o700)).expect("closed");
        make_folder(&share.path().join("a"), 0o755).expect("there");
        assert_eq!(mode(&share.path().join("a")), 0o700, "what a container changed stays");
        assert!(make_folder(&share.path().join("hosts/x"), 0o755).is_err(), "below a file");
    }
}
