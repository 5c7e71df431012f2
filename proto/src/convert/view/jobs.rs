//! Shows snapshots and work on volumes.

use cluster::{Container, Replaced, Snapshot, State, Tell as _};

use crate::v1;

pub(super) fn snapshot(state: &State, snapshot: &Snapshot) -> v1::Snapshot {
    let Snapshot { name, epoch: _, taken, templates: _, bytes, is_smeared, replaced } = snapshot;
    v1::Snapshot {
        name: name.to_string(),
        taken_unix_ms: state.unix_ms(*taken),
        bytes: *bytes,
        smeared: *is_smeared,
        replaced: replaced.as_ref().map(|it| replaced_files(state, it)),
    }
}

pub fn replaced_files(state: &State, Replaced { expires, is_confirmed, path }: &Replaced) -> v1::ReplacedFiles {
    v1::ReplacedFiles { expires_unix_ms: state.unix_ms(*expires), unconfirmed: !is_confirmed, path: path.to_string() }
}

/// Returns the work that must be done before it can be started.
pub(super) fn told(state: &State, container: &Container) -> String {
    container.job.as_ref().map_or_else(String::new, |job| job.told(state).to_string())
}
