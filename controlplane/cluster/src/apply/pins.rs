//! Pins backups, so that neither retention nor `backup forget` removes them.

use std::sync::Arc;

use super::{Rejected, Step, invalid, valid, wrong_state};
use crate::event::BackupNews;
use crate::model::backup::{BackupTarget, Work};
use crate::model::ids::Name;

/// Maximum number of pins of a target, and maximum length of a note. Both are part of the replicated state.
const PINS_MAX: usize = 1_000;
const NOTE_MAX: usize = 200;
/// Length of the whole id of a backup.
const ID_LENGTH: usize = 64;

impl Step<'_> {
    pub(super) fn pin(&mut self, name: &Name, backup: &str, note: Option<&Arc<str>>) -> Result<(), Rejected> {
        valid::backup_id(backup)?;
        let mut target = BackupTarget::clone(self.target(name)?);
        let pins = Arc::make_mut(&mut target.pins);
        let done = match note {
            Some(note) => {
                self.check_pin(name, backup, note)?;
                if pins.len() >= PINS_MAX && !pins.contains_key(backup) {
                    return Err(wrong_state(format!("{name} has {PINS_MAX} pinned backups; unpin one first")));
                }
                pins.insert(backup.to_owned(), note.to_string());
                "is pinned"
            }
            None => {
                let Some(whole) = pins.keys().find(|id| id.starts_with(backup)).cloned() else {
                    return Err(wrong_state(format!("backup {backup:.8} on {name} is not pinned")));
                };
                pins.remove(&whole);
                "is no longer pinned"
            }
        };
        self.state.put_target(target);
        self.tell_of_target(name, BackupNews::TargetChanged, format!("backup {backup:.8} on {name} {done}"));
        Ok(())
    }

    fn check_pin(&self, name: &Name, backup: &str, note: &str) -> Result<(), Rejected> {
        if backup.len() != ID_LENGTH {
            return Err(invalid("backup", format!("a pin needs all {ID_LENGTH} digits of the id")));
        }
        if note.chars().count() > NOTE_MAX || note.contains(char::is_control) {
            return Err(invalid("note", format!("it must be one line of at most {NOTE_MAX} characters")));
        }
        // A node that has its order knows nothing of a later pin.
        for run in self.state.backups().runs.values() {
            let Work::Tidy { target, forget } = &run.work else { continue };
            if target == name && (run.attempt.is_some() || forget.iter().any(|id| backup.starts_with(&**id))) {
                return Err(wrong_state(format!(
                    "the maintenance of {name} may be removing that backup; try again when it has ended, or after \
                     `quoratectl operation cancel run-{}`",
                    run.number
                )));
            }
        }
        Ok(())
    }

    /// Errs if one of `ids` is the beginning of the id of a pinned backup.
    pub(super) fn check_unpinned(&self, target: &Name, ids: &[Box<str>]) -> Result<(), Rejected> {
        let is_named = |pinned: &&String| ids.iter().any(|id| pinned.starts_with(&**id));
        let Some(pinned) = self.target(target)?.pins.keys().find(is_named) else { return Ok(()) };
        Err(wrong_state(format!("backup {pinned:.8} is pinned; `quoratectl backup unpin {pinned:.8}` releases it")))
    }
}
