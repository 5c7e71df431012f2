//! Shows snapshots and work on volumes.

use cluster::{Container, Replaced, Snapshot, State, Tell as _};

use crate::v1;

pub(super) fn snapshot(snapshot: &Snapshot) -> v1::Snapshot {
    let Snapshot { name, epoch: _, taken, templates: _, bytes, is_smeared, replaced } = snapshot;
    let taken_unix_ms = i64::try_from(taken.0).unwrap_or(i64::MAX);
    v1::Snapshot {
        name: name.to_string(),
        taken_unix_ms,
        bytes: *bytes,
        smeared: *is_smeared,
        replaced: replaced.as_ref().map(Into::into),
    }
}

impl From<&Replaced> for v1::ReplacedFiles {
    fn from(Replaced { expires, is_confirmed, path }: &Replaced) -> v1::ReplacedFiles {
        let expires_unix_ms = i64::try_from(expires.0).unwrap_or(i64::MAX);
        v1::ReplacedFiles { expires_unix_ms, unconfirmed: !is_confirmed, path: path.to_string() }
    }
}

/// Returns the work that must be done before it can be started.
pub(super) fn told(state: &State, container: &Container) -> String {
    container.job.as_ref().map_or_else(String::new, |job| job.told(state).to_string())
}
