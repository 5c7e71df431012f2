//! The files that a member sees of each shared disk: `state`, the pipe `ask`, and an empty folder at the disk's path.
//! All are mounted read-only. So nothing in the container can redirect what the agent writes, and a member without the
//! disk cannot write to its path by mistake.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use cluster::agent::WantedDisk;
use cluster::{DiskAsk, Name};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};

use crate::host::files::{make_folder, write_readable};

/// Mount point of the folders with `state` and `ask` in a container.
pub const INSIDE: &str = "/run/quorate/disks";
/// Runtimes look for mounts as the container's root, who has no access to the run folder.
const OPEN: &str = "/run/quorate-disks";

/// The name depends on the run folder, because several agents may share a machine.
pub(super) fn folder(run_dir: &Path, leaf: &str) -> PathBuf {
    Path::new(OPEN).join(format!("{leaf}-{:08x}", guard::cgroup::fold(run_dir.as_os_str().as_encoded_bytes())))
}

/// The files of one workload.
pub struct Shown(PathBuf);

impl Shown {
    pub fn of(run_dir: &Path, leaf: &str) -> Shown {
        Shown(folder(run_dir, leaf))
    }

    /// Returns the folder that is mounted at [`INSIDE`].
    pub fn states(&self) -> PathBuf {
        self.0.join("states")
    }

    /// Returns the folder that is mounted at the path of `disk`.
    pub fn empty(&self, disk: &Name) -> PathBuf {
        self.0.join("empty").join(disk.as_str())
    }

    /// Makes the files of `disk`. Only `root`, the node's uid of the container's root, may ask.
    pub fn make(&self, disk: &WantedDisk, root: u32) -> io::Result<()> {
        let name = &disk.part.disk;
        make_folder(&self.0, 0o711)?;
        make_folder(&self.empty(name), 0o755)?;
        make_folder(&self.states().join(name.as_str()), 0o755)?;
        let ask = self.file(name, "ask");
        crate::host::files::missing_is_fine(fs::remove_file(&ask))?;
        mknodat(CWD, &ask, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
        chown(&ask, Some(root), Some(root))?;
        self.show(
            name,
            &disk.holder.as_ref().map_or("free".to_owned(), |(holder, number)| format!("{holder} {number}")),
        )
    }

    /// Replaces the line in `state`. Readers see the old line or the new one.
    pub fn show(&self, disk: &Name, line: &str) -> io::Result<()> {
        let fresh = self.0.join(format!("{disk}.state"));
        write_readable(&fresh, format!("{line}\n").as_bytes())?;
        fs::rename(fresh, self.file(disk, "state"))
    }

    /// Opens `ask`. Until then, writers wait.
    pub fn listen(&self, disk: &Name) -> io::Result<Asks> {
        // Opened for writing too, so that the pipe never ends.
        let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(Asks(rustix::fs::open(self.file(disk, "ask"), flags, Mode::empty())?.into()))
    }

    fn file(&self, disk: &Name, name: &str) -> PathBuf {
        self.states().join(disk.as_str()).join(name)
    }
}

/// The reading end of `ask`.
pub struct Asks(File);

impl Asks {
    /// Returns the last request since the call before. Does not wait.
    pub fn newest(&mut self) -> Option<DiskAsk> {
        let mut bytes = [0; 4_096];
        let length = self.0.read(&mut bytes).ok()?;
        last_ask(&String::from_utf8_lossy(&bytes[..length]))
    }
}

fn last_ask(text: &str) -> Option<DiskAsk> {
    let known = [("hold", DiskAsk::Hold), ("free", DiskAsk::Free), ("take", DiskAsk::Take)];
    let ask = |word: &str| known.iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, ask)| *ask);
    text.split_whitespace().rev().find_map(ask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_known_word_counts_however_it_is_written() {
        assert_eq!(last_ask("hold\nfree\n"), Some(DiskAsk::Free));
        assert_eq!(last_ask("TAKE\r\nplease\r\n"), Some(DiskAsk::Take));
        assert_eq!(last_ask("taken"), None);
    }
}
