//! The thread that copies records from the write-ahead ring to the log. `Disk` decides which slots may be reused.
//!
//! The thread waits until half the ring is to be copied and writes that with one sync. Between the steps of a removal
//! it copies what has become due. After a crash the next start copies the rest from the ring. The first error ends the
//! thread: the next call of `Disk` returns it, and the store accepts nothing more.
//!
//! An engine may hang: sled waits forever if one of its own threads met an I/O error. So callers give up after a while,
//! and the thread keeps the lock on the folder: nobody else may write there as long as it might.

use super::Lock;
use super::disk::Log;
use record::StoreError;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Seconds that the log may take for its last write. Half a ring is 4 MiB; if a disk needs a minute for that, the next
/// start copies the rest.
const PATIENCE_S: u64 = if cfg!(test) { 10 } else { 60 };
/// The same while the member is stopping.
const LEAVING_S: u64 = 5;
/// Unit in which waiting is counted, so that a process that was suspended meanwhile has waited for one more unit, not
/// for all.
const STEP: Duration = Duration::from_secs(1);

pub(super) struct LogWriter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Box<dyn Log>>>,
    /// Number of records that are written together.
    feed_at: usize,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Numbered records to write, in order.
    queue: Vec<(u64, Vec<u8>)>,
    /// Number of a record that somebody waits for, so it is written now. A flag would not do: set during a write, it
    /// would still be set for the next caller, who would then wake nobody.
    wanted: u64,
    /// Records below this number are removed once the queue is written; 0 for none.
    remove_below: u64,
    /// The last record that is durable in the log.
    durable: u64,
    /// Error that ended the thread, until it was returned.
    error: Option<StoreError>,
    stop: bool,
    /// A caller gave up waiting; later ones do not wait at all.
    hangs: bool,
    /// The thread has ended.
    over: bool,
}

impl LogWriter {
    /// Starts the thread for a log that is durable up to record `durable`. The thread holds `lock` until it ends.
    pub fn start(log: Box<dyn Log>, durable: u64, feed_at: usize, lock: Arc<Lock>) -> Result<Self, StoreError> {
        let shared = Arc::new(Shared { state: Mutex::new(State { durable, ..State::default() }), ..Shared::default() });
        let theirs = shared.clone();
        let thread = Builder::new()
            .name("store-feeder".into())
            .spawn(move || {
                let _lock = lock;
                theirs.run(log, feed_at)
            })
            .map_err(|source| StoreError::io("start a thread for", "log", source))?;
        Ok(Self { shared, thread: Some(thread), feed_at })
    }

    /// Stops the thread and returns the log. Queued records stay in the ring. Errs if the thread hangs.
    pub fn stop(mut self) -> Result<Box<dyn Log>, StoreError> {
        self.halt(PATIENCE_S)
    }

    /// Queues a record. Errs, and queues nothing, if an earlier one could not be written.
    pub fn feed(&self, number: u64, record: Vec<u8>) -> Result<(), StoreError> {
        let mut state = self.shared.healthy()?;
        state.queue.push((number, record));
        if state.queue.len() == self.feed_at {
            self.shared.changed.notify_all();
        }
        Ok(())
    }

    /// Errs if an earlier record could not be written.
    pub fn check(&self) -> Result<(), StoreError> {
        self.shared.healthy().map(drop)
    }

    /// The last record that is durable in the log.
    pub fn durable(&self) -> u64 {
        self.shared.lock().durable
    }

    /// Waits until the log is durable up to record `number`, which must have been queued. Errs with `Timeout` if there
    /// is no progress for a minute.
    pub fn wait_for(&self, number: u64) -> Result<(), StoreError> {
        let mut state = self.shared.healthy()?;
        state.wanted = state.wanted.max(number);
        self.shared.changed.notify_all();
        let mut state = self.shared.wait(state, PATIENCE_S, |it| it.durable >= number || it.error.is_some());
        if state.durable >= number {
            return Ok(());
        }
        state.check()?;
        Err(hangs("write", PATIENCE_S))
    }

    /// Removes the records below `first_kept` once the later ones are durable.
    pub fn remove_below(&self, first_kept: u64) -> Result<(), StoreError> {
        self.shared.healthy()?.remove_below = first_kept;
        self.shared.changed.notify_all();
        Ok(())
    }

    fn halt(&mut self, patience_s: u64) -> Result<Box<dyn Log>, StoreError> {
        let thread = self.thread.take().ok_or(StoreError::NotLoaded)?;
        let mut state = self.shared.lock();
        state.stop = true;
        self.shared.changed.notify_all();
        if !self.shared.wait(state, patience_s, |_| false).over {
            return Err(hangs("stop writing", patience_s));
        }
        thread.join().map_err(|_| not_written())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn healthy(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let mut state = self.lock();
        state.check()?;
        if state.hangs { Err(not_written()) } else { Ok(state) }
    }

    /// Waits until `done` holds, the thread has ended, or there was no progress for `patience_s` seconds.
    fn wait<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        patience_s: u64,
        done: impl Fn(&State) -> bool,
    ) -> MutexGuard<'a, State> {
        let (mut durable, mut steps) = (state.durable, 0);
        while !done(&state) && !state.over && !state.hangs {
            let (next, waited) = self.changed.wait_timeout(state, STEP).unwrap_or_else(PoisonError::into_inner);
            state = next;
            steps = if state.durable == durable { steps + u64::from(waited.timed_out()) } else { 0 };
            durable = state.durable;
            state.hangs = steps >= patience_s;
        }
        state
    }

    /// Runs until the thread is stopped or meets an error.
    fn run(&self, mut log: Box<dyn Log>, feed_at: usize) -> Box<dyn Log> {
        let _over = Over(self);
        loop {
            let mut state = self.lock();
            while !state.stop && !state.is_due(feed_at) {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            if state.stop {
                return log;
            }
            let (records, remove_below) = (mem::take(&mut state.queue), state.remove_below);
            drop(state);
            let worked = self.work(log.as_mut(), records, remove_below);
            let mut state = self.lock();
            match worked {
                // A further removal may have been requested meanwhile.
                Ok(false) if state.remove_below == remove_below => state.remove_below = 0,
                Ok(_) => {}
                Err(error) => {
                    state.error = Some(error);
                    drop(state);
                    return log;
                }
            }
        }
    }

    /// Writes `records` and removes one batch. Returns whether there is more to remove.
    fn work(&self, log: &mut dyn Log, records: Vec<(u64, Vec<u8>)>, remove_below: u64) -> Result<bool, StoreError> {
        if let Some((last, _)) = records.last() {
            log.append(&records)?;
            self.lock().durable = *last;
            self.changed.notify_all();
        }
        Ok(remove_below > 0 && log.remove_below(remove_below)?)
    }
}

/// Marks the end of the thread, however it ends, so that nobody waits for it.
struct Over<'a>(&'a Shared);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.lock().over = true;
        self.0.changed.notify_all();
    }
}

impl State {
    fn check(&mut self) -> Result<(), StoreError> {
        match self.error.take() {
            Some(error) => Err(error),
            None if self.over => Err(not_written()),
            None => Ok(()),
        }
    }

    fn is_due(&self, feed_at: usize) -> bool {
        self.queue.len() >= feed_at || self.remove_below > 0 || self.wanted > self.durable && !self.queue.is_empty()
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        // Wait until the log and the engine's locks are released, for a limited time.
        if let Err(error @ StoreError::Timeout { .. }) = self.halt(LEAVING_S) {
            tracing::error!(%error, "the disk or the storage engine hangs");
        }
    }
}

fn hangs(operation: &'static str, limit_s: u64) -> StoreError {
    StoreError::Timeout { operation, object: "log".to_owned(), limit_s }
}

fn not_written() -> StoreError {
    StoreError::Poisoned { first: "writing to the log has ended".to_owned() }
}
