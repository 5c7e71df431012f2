//! Notes in a volume as which container it was last started. Snapshots, clones and archives take the notes along, so a
//! start can tell a container that has come back from a copy under another name.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Volume;
use crate::host::files::{make_folder, write_readable};

/// The folder of the notes, within the agent's folder.
pub const FOLDER: &str = "etc";
/// Empty file that says that the files for the first start of a system were written.
pub const MARK: &str = "started";
/// File with [`Started`]. Earlier agents did not write it.
pub const NOTE: &str = "started-as.json";
/// File with the name of the init of a container that was imported with its whole root file system.
pub const INIT: &str = "init";
/// The machine id in the note of such a container, until its first start.
pub const MOVED_IN: u128 = 0;
/// The same for a clone of it, which gets a machine id and host keys of its own.
pub const COPY_OF_MOVED_IN: u128 = 1;
/// The machine id in the note of a container that was restored in the place of the saved one, until its first start.
pub const RESTORED: u128 = 2;
/// The same for a copy of it. Like every other id, it leaves the decision to the name.
const COPY_OF_RESTORED: u128 = 3;
/// The same for one that was restored as a copy. It gets host keys and a machine id of its own under any name.
pub const COPIED: u128 = 4;
/// The files in [`FOLDER`] that belong to the container. The last two are those of a program.
pub const FILES: [&str; 5] = [MARK, NOTE, INIT, "hosts", "hostname"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Started {
    pub name: String,
    /// Differs between a container and one that was imported under its name.
    pub machine_id: u128,
    /// SSH keys of its definition, which the files were given. The system may have removed them since.
    pub ssh_keys: Vec<String>,
}

pub(crate) fn folder(volume: &Volume) -> PathBuf {
    volume.notes().join(FOLDER)
}

pub(crate) fn read(volume: &Volume) -> Option<Started> {
    serde_json::from_slice(&fs::read(folder(volume).join(NOTE)).ok()?).ok()
}

pub(crate) fn is_marked(volume: &Volume) -> bool {
    folder(volume).join(MARK).exists()
}

/// Notes a start. Writes nothing if the note would stay the same. `is_system` sets the mark.
pub(crate) fn note(volume: &Volume, mut started: Started, is_system: bool) -> io::Result<()> {
    let (folder, before, is_first) = (folder(volume), read(volume), is_system && !is_marked(volume));
    if !is_system {
        // A program is given no keys, so its files still have the earlier ones.
        started.ssh_keys.extend(before.iter().flat_map(|before| before.ssh_keys.clone()));
    }
    started.ssh_keys.sort();
    started.ssh_keys.dedup();
    if !is_first && before.as_ref() == Some(&started) {
        return Ok(());
    }
    make_folder(&folder, 0o755)?;
    write_readable(&folder.join(NOTE), &serde_json::to_vec(&started)?)?;
    if is_first { write_readable(&folder.join(MARK), &[]) } else { Ok(()) }
}

/// Changes the notes in `folder` of a clone, if its original has moved in or was restored, and has not started since.
pub fn note_copy(folder: &Path) -> io::Result<()> {
    replace_id(folder, |id| match id {
        MOVED_IN => COPY_OF_MOVED_IN,
        RESTORED => COPY_OF_RESTORED,
        id => id,
    })
}

/// Changes the notes in `folder`, so that the next start keeps host keys and machine id under any name.
pub fn note_restored(folder: &Path) -> io::Result<()> {
    replace_id(folder, |id| if id <= COPIED { id } else { RESTORED })
}

/// Changes the notes in `folder`, so that the next start renews host keys and machine id under any name.
pub fn note_copied(folder: &Path) -> io::Result<()> {
    replace_id(folder, |id| if [MOVED_IN, COPY_OF_MOVED_IN].contains(&id) { COPY_OF_MOVED_IN } else { COPIED })
}

fn replace_id(folder: &Path, new: impl Fn(u128) -> u128) -> io::Result<()> {
    let before = fs::read(folder.join(NOTE)).ok().and_then(|bytes| serde_json::from_slice::<Started>(&bytes).ok());
    let Some(before) = before.filter(|it| new(it.machine_id) != it.machine_id) else { return Ok(()) };
    // The note may be a link to that of a snapshot.
    fs::remove_file(folder.join(NOTE))?;
    fs::write(folder.join(NOTE), serde_json::to_vec(&Started { machine_id: new(before.machine_id), ..before })?)?;
    fs::File::open(folder.join(NOTE))?.sync_all()?;
    fs::File::open(folder)?.sync_all()
}
