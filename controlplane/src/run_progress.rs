//! The progress of runs, which only the leader knows.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::leader::Subject;
use proto::v1;

use crate::hindrances::Hindrances;

/// Bytes that are done, and bytes in all or 0 if that is unknown, by run.
#[derive(Default)]
pub struct RunProgress(Mutex<BTreeMap<u64, (u64, u64)>>);

impl RunProgress {
    /// A total that is reached says nothing about the rest: it was an estimate, or restic still uploads what it has read.
    pub fn set_progress(&self, run: u64, bytes: u64, bytes_total: u64) {
        self.known().insert(run, (bytes, if bytes < bytes_total { bytes_total } else { 0 }));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_under_way_is_never_complete() {
        let total_after = |bytes, bytes_total| {
            let progress = RunProgress::default();
            progress.set_progress(1, bytes, bytes_total);
            let run = v1::Run { number: 1, state: v1::RunState::Running.into(), ..Default::default() };
            progress.complete(&Hindrances::default(), run).bytes_total
        };
        assert_eq!([total_after(9, 10), total_after(10, 10), total_after(11, 10)], [10, 0, 0]);
    }
}
