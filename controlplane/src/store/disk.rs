//! Implements `RaftDisk` with a log, the write-ahead ring and a folder of snapshots, in an order of writes that all
//! engines share.
//!
//! A group is durable once its slot in the ring is: one sync. A background thread copies it to the log later, and a
//! slot is not reused before that. `record::ring` explains why this is enough.

use super::Lock;
use super::log_writer::LogWriter;
use super::ring_file::{RingFile, SHAPE};
use super::snapshot::Snapshots;
use super::timeout::within;
use record::{Found, Group, Ledger, Loaded, RaftDisk, SnapshotFolder, SnapshotMeta, Stats, StoreError, Tip, replay};
use std::sync::Arc;
use std::time::Instant;

/// A log of numbered records.
pub(super) trait Log: Send {
    /// Returns all records in order.
    fn records(&mut self) -> Result<Vec<Found>, StoreError>;

    /// Removes everything after the first `kept` records. The last of these has the number `last`.
    fn cut(&mut self, kept: usize, last: u64) -> Result<(), StoreError>;

    /// Appends numbered records with one sync. They are durable when this returns.
    fn append(&mut self, records: &[(u64, Vec<u8>)]) -> Result<(), StoreError>;

    /// Makes everything durable that `records` returned.
    fn sync(&mut self) -> Result<(), StoreError>;

    /// Removes some records below `first_kept`, oldest first. Returns false when none is left. The caller repeats this,
    /// so that other work can come in between.
    fn remove_below(&mut self, first_kept: u64) -> Result<bool, StoreError>;

    /// Closes the log cleanly.
    fn close(&mut self) -> Result<(), StoreError>;
}

pub(super) struct Disk {
    /// The log until `load`, which hands it to the background thread.
    log: Option<Box<dyn Log>>,
    ring_file: RingFile,
    snapshots: Snapshots,
    /// `None` before `load` has found the store in order, and after `close`.
    open: Option<Open>,
    stats: Stats,
    /// Keeps the folder locked while anything can write to it. This is the last field, so it is dropped after the
    /// engine.
    lock: Arc<Lock>,
}

/// A store that accepts writes.
struct Open {
    ledger: Ledger,
    log_writer: LogWriter,
}

impl Disk {
    pub fn new(log: Box<dyn Log>, ring_file: RingFile, snapshots: Snapshots, lock: Arc<Lock>) -> Self {
        Self { log: Some(log), ring_file, snapshots, open: None, stats: Stats::default(), lock }
    }

    fn opened(&mut self) -> Result<&mut Open, StoreError> {
        self.open.as_mut().ok_or(StoreError::NotLoaded)
    }

    /// Runs `work` unless an earlier error has poisoned the disk. Every error except a refusal poisons it.
    fn with<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.opened()?.ledger.check_usable()?;
        let result = work(self);
        self.opened()?.ledger.watch(result)
    }

    fn write(&mut self, tip: &Tip, record: Vec<u8>) -> Result<(), StoreError> {
        let Open { ledger, log_writer } = self.open.as_mut().ok_or(StoreError::NotLoaded)?;
        if !ledger.carries(&record) {
            // The ring must not get ahead of a group that it cannot restore.
            log_writer.feed(tip.number, record)?;
            log_writer.wait_for(tip.number)?;
            return self.ring_file.write(ledger, tip, &[]);
        }
        log_writer.check()?;
        let awaited = ledger.must_be_logged(tip.number);
        if log_writer.durable() < awaited {
            self.stats.waits_for_log += 1;
            log_writer.wait_for(awaited)?;
        }
        self.ring_file.write(ledger, tip, &record)?;
        log_writer.feed(tip.number, record)
    }

    /// Waits until the log has all groups, then records other changes in the newest slot.
    fn rewrite_slot(&mut self, clean: bool) -> Result<(), StoreError> {
        let Open { ledger, log_writer } = self.open.as_mut().ok_or(StoreError::NotLoaded)?;
        log_writer.wait_for(ledger.tip().number)?;
        self.ring_file.rewrite(ledger, clean)
    }
}

impl RaftDisk for Disk {
    fn load(&mut self) -> Result<Option<Loaded>, StoreError> {
        if let Some(Open { log_writer, .. }) = self.open.take() {
            self.log = Some(log_writer.stop()?);
        }
        let mut log = self.log.take().ok_or(StoreError::NotLoaded)?;
        let ring = self.ring_file.read()?;
        let snapshot = self.snapshots.newest()?;
        let mut replayed = replay(self.snapshots.identity(), log.records()?, &ring, snapshot.as_ref())?;
        let unfinished = replayed.unfinished.then(|| (replayed.kept, replayed.last_kept()));
        let redo: Vec<_> = replayed.redo.iter().map(|(number, record)| (*number, record.to_vec())).collect();
        let lock = self.lock.clone();
        let log = within("mend", "log", move || {
            let _lock = lock;
            if let Some((kept, last)) = unfinished {
                log.cut(kept, last)?;
            }
            if !redo.is_empty() {
                log.append(&redo)?;
            }
            // Data left by a killed process may be in the page cache only, and must be durable from now on.
            log.sync().map(|()| log)
        })?;
        self.snapshots.tidy(snapshot.as_ref())?;
        let mut ledger = Ledger::resume(&mut replayed, SHAPE);
        self.ring_file.rewrite(&mut ledger, false)?;
        let log_writer = LogWriter::start(log, ledger.tip().number, SHAPE.feed_at(), self.lock.clone())?;
        self.open = Some(Open { ledger, log_writer });
        if let Some(group) = &replayed.install {
            self.append_group(group)?;
        }
        Ok(Some(replayed.loaded))
    }

    fn append_group(&mut self, group: &Group) -> Result<u64, StoreError> {
        let start = Instant::now();
        let mut record = Vec::new();
        let tip = self.opened()?.ledger.prepare(group, &mut record)?;
        let bytes = record.len() as u64;
        self.with(|disk| disk.write(&tip, record))?;
        self.opened()?.ledger.advance(tip, group, bytes);
        self.stats.appended(group, bytes, start.elapsed());
        Ok(tip.number)
    }

    fn snapshots(&self) -> Box<dyn SnapshotFolder> {
        Box::new(self.snapshots.clone())
    }

    fn adopt_snapshot(&mut self, meta: &SnapshotMeta) -> Result<(), StoreError> {
        self.opened()?.ledger.check_snapshot(meta)?;
        self.with(|disk| {
            disk.snapshots.adopt(meta)?;
            disk.opened()?.ledger.saved(meta);
            disk.rewrite_slot(false)?;
            disk.snapshots.tidy(Some(meta))
        })
    }

    fn compact(&mut self, through_index: u64) -> Result<(), StoreError> {
        let Open { ledger, log_writer } = self.open.as_mut().ok_or(StoreError::NotLoaded)?;
        let count = ledger.removable(through_index)?;
        if count == 0 {
            return Ok(());
        }
        let asked = log_writer.remove_below(ledger.first_number() + count as u64);
        ledger.watch(asked)?;
        ledger.removed(count);
        Ok(())
    }

    fn close(&mut self) -> Result<(), StoreError> {
        self.with(|disk| {
            let tip = disk.opened()?.ledger.tip().number;
            disk.opened()?.log_writer.wait_for(tip)
        })?;
        let Some(Open { mut ledger, log_writer }) = self.open.take() else { return Err(StoreError::NotLoaded) };
        let (mut log, lock) = (log_writer.stop()?, self.lock.clone());
        within("close", "log", move || {
            let _lock = lock;
            log.close()
        })?;
        self.ring_file.rewrite(&mut ledger, true)
    }

    fn stats(&self) -> Stats {
        let Some(Open { ledger, log_writer }) = &self.open else { return self.stats };
        let (groups_kept, bytes_kept) = ledger.live();
        let (snapshot_index, poisoned) = (ledger.snapshot().index, ledger.poisoned());
        let groups_behind = ledger.tip().number.saturating_sub(log_writer.durable());
        Stats { groups_kept, bytes_kept, groups_behind, snapshot_index, poisoned, ..self.stats }
    }
}
