//! The space that the files of a backup take. restic's own figure also counts holes and templates, and would refuse
//! restores that fit.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::link::Watcher;
use super::restic::Restic;
use super::{BackupError, DISKS, NOTES, Result};
use crate::host::files::make_folder;
use crate::storage::room::Reserve;

/// The file among the notes of a backup. Older versions restore only the notes that they know.
const FILE: &str = "sizes.json";

/// Bytes by the part of the backup, such as `upper` or `disks/data`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sizes(BTreeMap<String, u64>);

impl Sizes {
    pub fn add(&mut self, part: &Path, bytes: u64) {
        let sum = self.0.entry(part.display().to_string()).or_default();
        *sum = sum.saturating_add(bytes);
    }

    pub fn write(&self, top: &Path) -> Result<()> {
        make_folder(&top.join(NOTES), 0o755)?;
        Ok(fs::write(top.join(NOTES).join(FILE), serde_json::to_vec(self).map_err(std::io::Error::from)?)?)
    }
}

/// Errs unless the shared disk `disk` of a backup fits, or without one its container. They take `at_most` bytes. A backup
/// of 0.5.0 has no sizes and passes, so its restore ends only at the reserve.
pub fn admit(
    (restic, backup): (&Restic, &str),
    disk: Option<&str>,
    at_most: u64,
    reserve: &Reserve,
    watcher: &mut dyn Watcher,
) -> Result<()> {
    if reserve.admit(at_most).is_ok() {
        return Ok(());
    }
    let dump = restic.start(restic.command(&["dump", "--no-lock", backup, &format!("/{NOTES}/{FILE}")]), &[])?;
    let Sizes(sizes) = match dump.text(watcher) {
        Err(BackupError::Restic(_)) => Sizes::default(),
        text => serde_json::from_str(&text?).unwrap_or_default(),
    };
    let is_wanted = |part: &String| part.strip_prefix(DISKS).and_then(|rest| rest.strip_prefix('/')) == disk;
    let needed = sizes.iter().filter(|(part, _)| is_wanted(part)).map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    Ok(reserve.admit(needed)?)
}
