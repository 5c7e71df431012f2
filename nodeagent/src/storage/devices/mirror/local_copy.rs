//! The agent's state of one copy on this node. Its notes are saved in the run folder, so they outlive the agent and last
//! as long as the copy's device does.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use cluster::{CopyState, CopyTaskResult, CopyUsage, Generation, MirrorAsk};
use decide::mirror::{Device, Keeper, Notes, Turn};
use serde::{Deserialize, Serialize};

use super::{Id, LOG_TARGET, attach, copy_directory};
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::driver::Storages;

/// Interval at which the time left of a sync is reported.
const ESTIMATE_EVERY: Duration = Duration::from_secs(15);

pub(super) struct LocalCopy {
    pub id: Id,
    pub keeper: Keeper,
    /// The notes as they were last written to the run folder.
    pub saved_notes: Option<Notes>,
    /// Whether a thread is running a step or an exclusive task on the copy. Nothing else begins meanwhile.
    pub is_busy: bool,
    pub frozen_since: Option<Instant>,
    /// The keeper's result at the monitor's last look: the copy's state, its next step, and its request to the leader.
    pub turn: Turn,
    /// The version of the order at that look.
    pub turn_version: u64,
    /// The error of its last step; empty if that step succeeded.
    pub last_fault: String,
    /// The size of its device while either node has it as primary, and otherwise 0.
    pub device_bytes: u64,
    pub usage: CopyUsage,
    /// When the time left in `usage` was last set.
    estimated_at: Instant,
    /// The last task that was begun.
    pub task: Option<BegunTask>,
}

pub(super) struct BegunTask {
    pub number: u64,
    /// `None` while it runs.
    pub result: Option<Arc<CopyTaskResult>>,
}

/// The content of the file `notes` in the directory of a copy.
#[derive(Serialize, Deserialize)]
struct Saved {
    id: Id,
    generation: Generation,
    #[serde(alias = "notes_without_flushes")]
    notes: Notes,
}

impl Saved {
    fn text(&self) -> serde_json::Result<String> {
        let text = serde_json::to_string(self)?;
        // An agent of version 0.4.0 would turn write-through off, which is unsafe for a volume that is mounted without
        // flushes. That agent leaves a device alone if it cannot parse its notes. So these notes are stored under a key
        // that it does not know.
        if self.notes.skips_flushes {
            return Ok(text.replacen(r#""notes":"#, r#""notes_without_flushes":"#, 1));
        }
        Ok(text)
    }
}

impl LocalCopy {
    /// Returns a copy that has no notes yet.
    pub fn new(id: Id) -> LocalCopy {
        LocalCopy {
            id,
            keeper: Keeper::new(Notes::default()),
            saved_notes: None,
            is_busy: false,
            frozen_since: None,
            turn: Turn::default(),
            turn_version: 0,
            last_fault: String::new(),
            device_bytes: 0,
            usage: CopyUsage::default(),
            estimated_at: Instant::now(),
            task: None,
        }
    }

    /// Writes the keeper's notes to the run folder, if they have changed.
    pub fn save_notes(&mut self, storages: &Storages, port: u32) -> io::Result<()> {
        if self.saved_notes.as_ref() == Some(&self.keeper.notes) {
            return Ok(());
        }
        let directory = copy_directory(storages, port);
        make_folder(&directory, 0o700)?;
        let saved = Saved { id: self.id.clone(), generation: storages.generation, notes: self.keeper.notes.clone() };
        // Write and rename, so that the next agent never finds half a file. With unreadable notes it would treat the
        // device as foreign.
        fs::write(directory.join("notes.new"), saved.text()?)?;
        fs::rename(directory.join("notes.new"), directory.join("notes"))?;
        self.saved_notes = Some(saved.notes);
        Ok(())
    }

    /// Updates `usage.seconds_left` from DRBD's estimate for the running sync, if an update is due. Resets it when no
    /// sync runs.
    pub fn update_time_left(&mut self, device: Option<&Device>) {
        let (Some(device), CopyState::Syncing(_)) = (device, &self.turn.state) else {
            self.usage.seconds_left = 0;
            self.estimated_at = Instant::now();
            return;
        };
        // The first estimate comes sooner, but not at once: it means little until the sync has run for a while.
        let interval = if self.usage.seconds_left == 0 { ESTIMATE_EVERY / 3 } else { ESTIMATE_EVERY };
        if self.estimated_at.elapsed() >= interval {
            self.usage.seconds_left = device.seconds_left;
            self.estimated_at = Instant::now();
        }
    }

    /// Whether its writes are frozen until the log records this copy as the only current one.
    pub fn waits_for_log(&self) -> bool {
        self.frozen_since.is_some() && self.turn.ask == Some(MirrorAsk::Alone)
    }

    /// Whether a DRBD device with this copy's number, if one exists, was created by something else. The agent saves
    /// `born` before it attaches a device, so a device without a saved `born` is not the agent's.
    pub fn is_foreign(&self) -> bool {
        self.saved_notes.as_ref().is_none_or(|notes| notes.born == 0)
    }

    /// Whether the last task that was begun has this number.
    pub fn has_begun_task(&self, number: u64) -> bool {
        self.task.as_ref().is_some_and(|task| task.number == number)
    }
}

/// Returns the copies that earlier agents have left in the run folder, by port.
pub(super) fn adopt_all(storages: &Storages) -> BTreeMap<u32, LocalCopy> {
    let mut copies = BTreeMap::new();
    let Ok(entries) = fs::read_dir(storages.run_dir.join("mirrors")) else { return copies };
    for entry in entries.flatten() {
        let Some(copy) = adopt(storages, &entry.path()) else { continue };
        let Ok(port) = entry.file_name().to_string_lossy().parse() else { continue };
        copies.insert(port, copy);
    }
    copies
}

/// Returns the copy of `directory`, or `None` if its notes cannot be read.
fn adopt(storages: &Storages, directory: &Path) -> Option<LocalCopy> {
    let text = fs::read(directory.join("notes")).ok()?;
    let saved: Saved = serde_json::from_slice(&text).ok()?;
    if let Err(error) = missing_is_fine(attach::forget_host_name(directory)) {
        tracing::warn!(target: LOG_TARGET, %error, "this copy will not sync after a change of the host name");
    }

    let mut notes = saved.notes.clone();
    // The log of another generation may not know that this copy has fallen behind.
    if saved.generation != storages.generation {
        notes.is_proven = false;
    }
    Some(LocalCopy { keeper: Keeper::new(notes), saved_notes: Some(saved.notes), ..LocalCopy::new(saved.id) })
}

#[cfg(test)]
mod tests {
    use cluster::{Name, VolumeId};

    use super::*;

    #[test]
    fn notes_of_a_mount_without_flushes_lack_the_key_that_older_agents_need() {
        for skips_flushes in [false, true] {
            let id = (VolumeId(1), Name::new("notes").expect("a name"));
            let notes = Notes { skips_flushes, ..Notes::default() };
            let text = Saved { id, generation: Generation::numbered(1), notes: notes.clone() }.text().expect("JSON");
            assert_eq!(serde_json::from_str::<Saved>(&text).expect("its own format").notes, notes);
            let keys: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(keys.get("notes").is_none(), skips_flushes);
        }
    }
}
