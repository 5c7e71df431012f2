//! The progress of runs, which only the leader knows.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::leader::Subject;
use proto::v1;

use crate::hindrances::Hindrances;

/// Bytes that are done, and bytes in all, by run.
#[derive(Default)]
pub struct RunProgress(Mutex<BTreeMap<u64, (u64, u64)>>);

impl RunProgress {
    pub fn set_progress(&self, run: u64, bytes: u64, bytes_total: u64) {
        self.known().insert(run, (bytes, bytes_total));
    }

    pub fn forget(&self, run: u64) {
        self.known().remove(&run);
    }

    /// Adds the progress of `run`, and why it waits.
    pub fn complete(&self, hindrances: &Hindrances, mut run: v1::Run) -> v1::Run {
        if matches!(run.state(), v1::RunState::Waiting | v1::RunState::Running) {
            run.text = hindrances.all().get(&Subject::Run(run.number)).map_or(run.text, |it| it.reason.clone());
        }
        if run.state() == v1::RunState::Running {
            (run.bytes, run.bytes_total) = self.known().get(&run.number).copied().unwrap_or_default();
        }
        run
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
