//! Writes each event that this member applies to its log, once.
//! A task of its own does that, so that a slow log holds up no entry.

use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cluster::{Revision, State};
use proto::program_output::loggable;
use proto::v1;
use tracing::{debug, info};

use crate::events::Events;
use crate::runtime::Handle;
use crate::stderr;

/// Least time between two rounds. Under load it saves a wake-up for each entry.
const PAUSE: Duration = Duration::from_millis(50);
/// Number of revisions whose events are logged with one write.
const TOGETHER: usize = 256;

/// Logs until the member ends. `file` keeps the last revision that was logged. Without it, `committed` takes its place.
pub async fn run(handle: Handle, file: PathBuf, committed: Revision) {
    let Ok(mut log) = tokio::task::spawn_blocking(move || EventLog::open(&file, committed)).await else { return };
    // The tip moves after the view, so both the events and their state are there by then.
    let mut tip = handle.events.tip();
    loop {
        tip.mark_unchanged();
        let state = handle.view().state.clone();
        if let Some(state) = state.filter(|state| state.revision() > log.logged) {
            let events = Arc::clone(&handle.events);
            let write = move || {
                log.write(&events, &state, log_event);
                log
            };
            let Ok(done) = tokio::task::spawn_blocking(write).await else { return };
            log = done;
            tokio::time::sleep(PAUSE).await;
        }
        if tip.changed().await.is_err() {
            return;
        }
    }
}

struct EventLog {
    /// The last revision whose events are logged. A start replays those before it.
    logged: Revision,
    /// Keeps `logged` across a restart. The log's own commit index cannot, because it is saved late.
    file: Option<File>,
}

impl EventLog {
    fn open(path: &Path, committed: Revision) -> EventLog {
        let saved = fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        // A missing folder or a full disk only makes the next start repeat some lines.
        let _ = path.parent().map(|folder| fs::DirBuilder::new().recursive(true).mode(0o700).create(folder));
        let file = File::options().create(true).truncate(false).write(true).open(path).ok();
        EventLog { logged: saved.map_or(committed, Revision), file }
    }

    /// Hands the events up to the revision of `state` that are not logged yet to `log`.
    fn write(&mut self, events: &Events, state: &State, mut log: impl FnMut(&v1::Event)) {
        let part = events.kept_from(Revision(self.logged.0 + 1), usize::MAX);
        let through = part.through.min(state.revision());
        // Saved events were applied by another process, which has logged them.
        let batches: Vec<_> = part.batches.iter().filter(|it| it.revision <= through && it.saved.is_empty()).collect();
        for batches in batches.chunks(TOGETHER) {
            let lines = batches.iter().flat_map(|batch| batch.lines());
            stderr::in_one_write(|| lines.for_each(|line| log(&line.shown(state))));
        }
        self.logged = self.logged.max(through);
        if let Some(file) = self.file.as_ref().filter(|_| !batches.is_empty())
            && let Err(error) = file.write_all_at(format!("{:020}\n", self.logged.0).as_bytes(), 0)
        {
            debug!(%error, "cannot note the last event that was logged");
        }
    }
}

fn log_event(event: &v1::Event) {
    fn given(field: &str) -> Option<&str> {
        (!field.is_empty()).then_some(field)
    }
    // A member that catches up logs an event later than it happened.
    let time = UNIX_EPOCH + Duration::from_millis(event.time_unix_ms.unsigned_abs());
    info!(
        kind = event.kind,
        node = given(&event.node),
        container = given(&event.container),
        epoch = (event.epoch > 0).then_some(event.epoch),
        actor = given(&event.actor),
        revision = event.revision,
        time = %humantime::format_rfc3339_millis(time),
        "{}",
        loggable(&event.text)
    );
}

#[cfg(test)]
mod tests {
    use cluster::{Bootstrap, ClusterId, Command, Entry, Event, WallTime};

    use super::*;
    use crate::events::Batch;

    /// Applies entries 2 to `last`, each with one event, as a member does at its start.
    fn replayed(last: u64) -> (Events, State) {
        let bootstrap = Bootstrap { cluster: ClusterId(1), settings: Default::default(), members: Vec::new() };
        let (mut state, events) = (State::bootstrap(bootstrap), Events::new(Revision(1), 100));
        for revision in (2..=last).map(Revision) {
            let entry = Entry { at: WallTime(1), request: None, actor: None, command: Command::Settle };
            cluster::apply(&mut state, revision, &entry);
            let happened = [Event::BrakeReleased].into();
            events.extend([Batch { revision, at: entry.at, actor: None, events: happened, saved: Box::default() }]);
        }
        (events, state)
    }

    fn logged(log: &mut EventLog, (events, state): (Events, State)) -> Vec<u64> {
        let mut revisions = Vec::new();
        log.write(&events, &state, |event| revisions.push(event.revision));
        revisions
    }

    #[test]
    fn each_event_is_logged_once_across_restarts() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = |committed| EventLog::open(&folder.path().join("new/logged"), Revision(committed));
        let mut log = open(2);
        assert_eq!(logged(&mut log, replayed(4)), [3, 4], "an older version has applied the second");
        assert_eq!(logged(&mut log, replayed(5)), [5]);
        assert_eq!(logged(&mut open(2), replayed(6)), [6], "the commit index on the disk lags");
        assert_eq!(logged(&mut open(7), replayed(7)), [7], "it was committed, but not logged");
    }

    #[test]
    fn event_waits_for_the_state_that_has_its_names() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut log = EventLog::open(&folder.path().join("logged"), Revision(1));
        assert_eq!(logged(&mut log, (replayed(3).0, replayed(2).1)), [2]);
        assert_eq!(logged(&mut log, replayed(3)), [3]);
    }
}
