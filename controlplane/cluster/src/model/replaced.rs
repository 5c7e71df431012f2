//! Files that a restore has replaced. They stay as a snapshot that expires.
//! Rule: the snapshot is recorded before the restore begins, because nodes remove every snapshot that is not recorded.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::Container;
use super::ids::Name;
use super::job::{Job, Snapshot};
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// Time for which replaced files stay. A mistake of Friday can be undone on Monday.
pub const REPLACED_KEPT_FOR: Span = Span::seconds(3 * 24 * 60 * 60);
/// Maximum number of replaced versions of one volume or path, so that a script that restores all day fills no disk.
pub const REPLACED_MAX: usize = 4;

/// Marks a snapshot that holds what a restore has replaced.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Replaced {
    pub expires: WallTime,
    /// The restore has ended well. Otherwise the snapshot exists only if the restore came far enough to replace files.
    pub is_confirmed: bool,
    /// The only file or directory that it holds; empty for the whole volume.
    pub path: Arc<str>,
}

impl Replaced {
    pub fn awaited(now: WallTime, path: &str) -> Replaced {
        Replaced { expires: now + REPLACED_KEPT_FOR, is_confirmed: false, path: path.into() }
    }

    /// Returns `before-restore-N`, with the lowest N from `number` on that is free.
    pub fn name(number: u64, is_taken: impl Fn(&Name) -> bool) -> Name {
        let name = |number| Name::new(&format!("before-restore-{number}")).expect("it is short, and has no odd letter");
        (number..).map(name).find(|name| !is_taken(name)).expect("only a few names are taken")
    }

    /// Returns the name of the directory beside a path in which the restore `run` works.
    pub fn folder(run: u64) -> String {
        format!(".quorate-restore-{run}")
    }

    /// Confirms the one at `place` of `all`, which has the oldest first. If that makes too many of its path, the middle
    /// ones expire: the oldest may be the only one from before a series of attempts.
    pub fn confirm(mut all: Vec<&mut Replaced>, place: usize, now: WallTime) {
        (all[place].is_confirmed, all[place].expires) = (true, now + REPLACED_KEPT_FOR);
        let path = Arc::clone(&all[place].path);
        all.retain(|it| it.is_confirmed && it.path == path && it.expires > now);
        let surplus = all.len().saturating_sub(REPLACED_MAX);
        for replaced in all.into_iter().skip(1).take(surplus) {
            replaced.expires = now;
        }
    }
}

impl Snapshot {
    /// Returns its path, if it does not hold the whole volume.
    pub fn only_path(&self) -> Option<&Arc<str>> {
        self.replaced.as_ref().map(|it| &it.path).filter(|path| !path.is_empty())
    }
}

impl Job {
    /// Whether it gives other files to a container that exists.
    pub fn replaces_files(&self) -> bool {
        matches!(self, Job::Restore { .. } | Job::Retrieve { is_new: false, .. })
    }
}

impl Container {
    /// Returns the snapshot in which its job keeps the files that it replaces.
    pub fn snapshot_of_job(&self) -> Option<&Snapshot> {
        self.job.as_ref().filter(|job| job.replaces_files())?;
        self.snapshots.iter().rfind(|it| it.replaced.is_some() && it.only_path().is_none())
    }
}
