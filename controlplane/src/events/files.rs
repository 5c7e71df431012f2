//! Keeps events in files before a snapshot lets the log forget their entries. Each file is a `ListEventsReply` of the
//! API, so later versions read it. Its name `FIRST-LAST` gives the revisions of which it has every event.
//! A file that cannot be written or read costs events, and never the member.

use std::fs::{self, DirBuilder};
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

use cluster::{Revision, State};
use prost::Message as _;
use proto::v1;
use tracing::warn;

use super::Events;
use crate::private_file;

pub(super) struct Files {
    folder: PathBuf,
    /// The first revision that is not saved.
    next: Revision,
}

impl Events {
    /// Returns the events up to `applied` that `folder` has.
    pub fn open(folder: PathBuf, applied: Revision, kept: usize) -> Events {
        let events = Events::new(applied, kept);
        for (complete, path) in newest_first(&folder) {
            match fs::read(&path).and_then(|bytes| Ok(v1::ListEventsReply::decode(&*bytes)?)) {
                // The revision stands last, so a file that was cut short lacks it.
                Ok(saved) if saved.revision == *complete.end() => events.add_earlier(saved.events, &complete),
                read => warn!(file = %path.display(), error = ?read.err(), "these events cannot be read"),
            }
        }
        *events.files() = Some(Files { folder, next: Revision(applied.0 + 1) });
        events
    }

    /// Writes the events that are not saved yet, with the names in `state`, and removes files that are no longer needed.
    pub fn save(&self, state: &State) {
        let Some(files) = &mut *self.files() else { return };
        let (before, part) = (self.oldest(), self.kept_from(files.next, usize::MAX));
        let complete = files.next.max(before).max(self.oldest()).0..=part.through.0;
        let events = part.batches.iter().flat_map(|batch| batch.lines()).map(|line| line.shown(state)).collect();
        if part.through >= files.next && write(&files.folder, events, &complete) {
            files.next = Revision(part.through.0 + 1);
        }
        let first = self.kept_from(Revision(0), 1).through.min(self.oldest());
        for (_, path) in newest_first(&files.folder).into_iter().filter(|(it, _)| *it.end() < first.0) {
            let _ = fs::remove_file(path);
        }
    }

    /// Adds and saves the events that another member has of the revisions in `complete`, and before.
    pub fn fill_gap(&self, events: Vec<v1::Event>, complete: RangeInclusive<u64>) {
        if let Some(files) = &*self.files()
            && write(&files.folder, events.clone(), &complete)
        {
            let is_within = |it: &RangeInclusive<u64>| {
                *it != complete && complete.contains(it.start()) && complete.contains(it.end())
            };
            for (_, path) in newest_first(&files.folder).into_iter().filter(|(it, _)| is_within(it)) {
                let _ = fs::remove_file(path);
            }
        }
        self.add_earlier(events, &complete);
    }

    fn files(&self) -> MutexGuard<'_, Option<Files>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn write(folder: &Path, events: Vec<v1::Event>, complete: &RangeInclusive<u64>) -> bool {
    let path = folder.join(format!("{}-{}", complete.start(), complete.end()));
    let content = v1::ListEventsReply { events, revision: *complete.end(), ..Default::default() }.encode_to_vec();
    // The write reports a folder that is missing.
    let _ = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    private_file::replace_if_room(&path, &content)
        .inspect_err(|error| warn!(%error, "the events are not saved, so a restart loses them"))
        .is_ok()
}

fn newest_first(folder: &Path) -> Vec<(RangeInclusive<u64>, PathBuf)> {
    let named = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (first, last) = name.split_once('-')?;
        Some((first.parse().ok()?..=last.parse().ok()?, entry.path()))
    };
    let mut files: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().filter_map(named).collect();
    files.sort_by_key(|(complete, _): &(RangeInclusive<u64>, _)| std::cmp::Reverse(*complete.end()));
    files
}
