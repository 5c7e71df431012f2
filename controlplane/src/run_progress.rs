//! The progress of runs and the reasons why others wait, which only the leader knows.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use proto::v1;

#[derive(Default)]
pub struct RunProgress(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Bytes that are done, and bytes in all, by run.
    progress: BTreeMap<u64, (u64, u64)>,
    waits: BTreeMap<u64, String>,
}

impl RunProgress {
    pub fn set_progress(&self, run: u64, bytes: u64, bytes_total: u64) {
        self.known().progress.insert(run, (bytes, bytes_total));
    }

    pub fn forget(&self, run: u64) {
        self.known().progress.remove(&run);
    }

    pub fn set_waits(&self, waits: BTreeMap<u64, String>) {
        self.known().waits = waits;
    }

    /// Adds what is known to `run`.
    pub fn complete(&self, mut run: v1::Run) -> v1::Run {
        let known = self.known();
        match run.state() {
            v1::RunState::Waiting => run.text = known.waits.get(&run.number).cloned().unwrap_or(run.text),
            v1::RunState::Running => {
                (run.bytes, run.bytes_total) = known.progress.get(&run.number).copied().unwrap_or_default()
            }
            _ => {}
        }
        run
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
