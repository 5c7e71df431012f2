//! The thread that writes to the disk and waits for syncs. Writes that queue up meanwhile are merged into one sync. An
//! error stops the member: a failed sync must never be repeated, because the kernel may have dropped the data.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use cluster::Span;
use cluster::query::validation;
use prometheus_client::metrics::histogram::Histogram;
use record::{Group, RaftDisk, SnapshotMeta, Stats, StoreError};
use replica::{Input, Write};

use super::snapshots::{Arrivals, Staging};

pub enum Job {
    Write(Write),
    /// Make the staged snapshot of this member's own state the current one.
    Adopt(SnapshotMeta),
    Compact {
        through: u64,
    },
    /// Mark the store as closed cleanly, then end the thread.
    Close,
}

/// Measurements of the store, shared with `/metrics`.
#[derive(Clone)]
pub struct StoreMeter {
    /// Seconds from the start of an append until it is durable.
    pub append_seconds: Histogram,
    pub stats: Arc<Mutex<Stats>>,
    recent: Arc<Mutex<VecDeque<Span>>>,
}

/// Number of appends that [`StoreMeter::recent`] is made of.
const RECENT: usize = 1_000;

impl Default for StoreMeter {
    /// Buckets from 100 µs to 3 s: syncs of an SSD fall into the first ones, a stalled disk into the last.
    fn default() -> StoreMeter {
        let buckets = [0.000_1, 0.000_3, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];
        StoreMeter { append_seconds: Histogram::new(buckets), stats: Arc::default(), recent: Arc::default() }
    }
}

impl StoreMeter {
    fn appended(&self, took: Duration) {
        self.append_seconds.observe(took.as_secs_f64());
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == RECENT {
            recent.pop_front();
        }
        recent.push_back(Span(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX)));
    }

    /// Returns the number of the last appends, and the time that 99 of 100 of them did not exceed.
    pub fn recent(&self) -> (usize, Span) {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let times: Vec<Span> = recent.iter().copied().collect();
        drop(recent);
        (times.len(), validation::p99(&times).unwrap_or_default())
    }
}

pub struct DiskThread {
    disk: Box<dyn RaftDisk>,
    arrivals: Arrivals,
    staging: Staging,
    meter: StoreMeter,
    tell: Box<dyn Fn(Input) + Send>,
}

impl DiskThread {
    pub fn new(
        disk: Box<dyn RaftDisk>,
        arrivals: Arrivals,
        staging: Staging,
        meter: StoreMeter,
        tell: impl Fn(Input) + Send + 'static,
    ) -> DiskThread {
        DiskThread { disk, arrivals, staging, meter, tell: Box::new(tell) }
    }

    /// Starts the thread. It runs until `Close` or the first error, which it passes to `failed`.
    pub fn start(mut self, failed: impl FnOnce(StoreError) + Send + 'static) -> (Sender<Job>, thread::JoinHandle<()>) {
        let (jobs, queue) = channel();
        let run = move || {
            // Report the error before closing the disk: the storage engine may take long for that, or hang.
            if let Err(error) = self.run(&queue) {
                failed(error);
            }
        };
        let thread =
            thread::Builder::new().name("disk".into()).spawn(run).expect("a thread can be started at start-up");
        (jobs, thread)
    }

    fn run(&mut self, queue: &Receiver<Job>) -> Result<(), StoreError> {
        while let Ok(first) = queue.recv() {
            let mut jobs: VecDeque<Job> = std::iter::once(first).chain(queue.try_iter()).collect();
            while let Some(job) = jobs.pop_front() {
                match job {
                    Job::Write(write) => self.write(write, &mut jobs)?,
                    Job::Adopt(meta) => self.adopt(&meta)?,
                    Job::Compact { through } => self.disk.compact(through)?,
                    Job::Close => return self.disk.close(),
                }
            }
            *self.meter.stats.lock().unwrap_or_else(PoisonError::into_inner) = self.disk.stats();
        }
        self.disk.close()
    }

    /// Writes `first` and all writes directly behind it with one sync.
    fn write(&mut self, first: Write, rest: &mut VecDeque<Job>) -> Result<(), StoreError> {
        if let Some(meta) = &first.snapshot {
            self.take_in(meta)?;
        }
        let (mut number, mut group) = (first.number, first.group);
        while let Some(Job::Write(next)) = rest.pop_front_if(|job| is_plain_write(job)) {
            number = next.number;
            group.absorb(next.group);
        }
        self.append(&group)?;
        (self.tell)(Input::Persisted { number });
        Ok(())
    }

    fn append(&mut self, group: &Group) -> Result<(), StoreError> {
        self.disk.append_group(group)?;
        self.meter.appended(self.disk.stats().append_time_last);
        Ok(())
    }

    /// Makes a snapshot received from the leader the current one. The next group starts the log behind it.
    fn take_in(&mut self, meta: &SnapshotMeta) -> Result<(), StoreError> {
        let staging = self.staging.lock().unwrap_or_else(PoisonError::into_inner);
        let body = self.arrivals.take(meta).ok_or(record::Refused::NotStaged { index: meta.index })?;
        self.disk.save_snapshot(meta, &body)?;
        drop(staging);
        Ok(())
    }

    /// Makes a snapshot of the own state the current one, unless the leader has sent a newer one meanwhile.
    fn adopt(&mut self, meta: &SnapshotMeta) -> Result<(), StoreError> {
        let outcome = match self.disk.adopt_snapshot(meta) {
            Ok(()) => Input::SnapshotSaved { meta: meta.clone() },
            Err(StoreError::Refused(_)) => Input::SnapshotFailed,
            Err(error) => return Err(error),
        };
        (self.tell)(outcome);
        Ok(())
    }
}

fn is_plain_write(job: &Job) -> bool {
    matches!(job, Job::Write(write) if write.snapshot.is_none())
}
