//! The log in sled, with what it takes to make it durable. sled's `flush` never calls fdatasync, so this module syncs
//! the file through a handle of its own. sled panics on damage, so it is opened on a separate thread. sled never syncs
//! values larger than its segments, so values stay at or below 4 KiB and `blobs/` must stay empty.

use super::disk::Log;
use super::durable::{exists, io, open_file, remove_file, sync_folder};
use super::timeout::within;
use ::sled::{Batch, Config, Db, Tree};
use record::{Assembler, Damage, Found, StoreError, piece_key, pieces};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::RangeBounds;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

const TREE: &str = "wal";
/// Cache size. The log is read once, at the start; later sled needs only its newest pages.
const CACHE_BYTES: u64 = 32 << 20;
/// Maximum number of keys removed in one batch, up to the end of a record. Appends wait for each batch.
const REMOVE_KEYS_MAX: usize = 512;
/// Time to wait for sled's own lock. The data folder is locked, so only this process can hold it: sled's threads
/// release it a moment after they are dropped.
const LET_GO_LIMIT: Duration = Duration::from_secs(2);
const LET_GO_LOOK: Duration = Duration::from_millis(2);

pub(super) struct SledLog {
    folder: PathBuf,
    db: Db,
    tree: Tree,
    /// Handle on sled's file for fdatasync. sled locks the file with flock(2), which is not released when a second
    /// handle is closed.
    db_file: File,
}

impl SledLog {
    /// Creates a log with one record, durable including its folders.
    pub fn create(folder: &Path, number: u64, record: &[u8]) -> Result<Self, StoreError> {
        let mut log = Self::open_any(folder)?;
        log.append(&[(number, record.to_vec())])?;
        log.db_file.sync_all().map_err(io("sync", &db_path(folder)))?;
        for entry in fs::read_dir(folder).map_err(io("list", folder))? {
            let path = entry.map_err(io("list", folder))?.path();
            File::open(&path).and_then(|file| file.sync_all()).map_err(io("sync", &path))?;
        }
        sync_folder(folder)?;
        Ok(log)
    }

    /// Opens an existing log. Checks that the file exists, because sled would create an empty one.
    pub fn open(folder: &Path) -> Result<Self, StoreError> {
        let db = db_path(folder);
        if !exists(&db)? || fs::metadata(&db).map_err(io("read the metadata of", &db))?.len() == 0 {
            return Err(Damage::Missing { part: "log" }.into());
        }
        Self::open_any(folder)
    }

    fn open_any(folder: &Path) -> Result<Self, StoreError> {
        remove_unfinished(folder)?;
        let path = folder.to_owned();
        let (db, tree) = with_timeout("open", folder, move || {
            let config = Config::new().path(path).cache_capacity(CACHE_BYTES).flush_every_ms(None);
            let until = Instant::now() + LET_GO_LIMIT;
            let db = loop {
                match config.open() {
                    Err(::sled::Error::Io(error)) if is_held(&error) && Instant::now() < until => {
                        thread::sleep(LET_GO_LOOK);
                    }
                    outcome => break outcome?,
                }
            };
            let tree = db.open_tree(TREE)?;
            Ok((db, tree))
        })?;
        let db_file = open_file(&db_path(folder))?;
        let log = Self { folder: folder.to_owned(), db, tree, db_file };
        log.check_blobs()?;
        Ok(log)
    }

    /// Turns our fdatasync off, to test what it is for.
    #[cfg(test)]
    pub fn sync_elsewhere(&mut self, elsewhere: File) {
        self.db_file = elsewhere;
    }

    /// Folder of values that sled does not sync.
    fn check_blobs(&self) -> Result<(), StoreError> {
        let blobs = self.folder.join("blobs");
        let mut listing = fs::read_dir(&blobs).map_err(io("list", &blobs))?;
        if listing.next().is_none() {
            return Ok(());
        }
        Err(Damage::Engine { why: format!("{} is not empty", blobs.display()) }.into())
    }

    fn flush(&self) -> Result<(), StoreError> {
        catch_panics(&self.folder, "flush", || self.db.flush())?;
        self.db_file.sync_data().map_err(|source| io("sync", &db_path(&self.folder))(source))
    }

    /// Removes the first records of `range` in one atomic batch. Returns false if there were none, and then earlier
    /// removals are durable. Only whole records are removed, because the rest of one would look like damage.
    fn remove_some(&self, range: impl RangeBounds<[u8; 12]>) -> Result<bool, StoreError> {
        let removed = catch_panics(&self.folder, "compact", || {
            let (mut batch, mut removed, mut newest) = (Batch::default(), 0, None);
            for key in self.tree.range(range).keys() {
                let key = key?;
                let number = key.get(..8).map(<[u8]>::to_vec);
                if removed >= REMOVE_KEYS_MAX && number != newest {
                    break;
                }
                batch.remove(key);
                (removed, newest) = (removed + 1, number);
            }
            self.tree.apply_batch(batch)?;
            Ok(removed > 0)
        })?;
        if !removed {
            self.flush()?;
            self.check_blobs()?;
        }
        Ok(removed)
    }
}

impl Log for SledLog {
    fn records(&mut self) -> Result<Vec<Found>, StoreError> {
        let tree = self.tree.clone();
        with_timeout("read", &self.folder, move || {
            let (mut assembler, mut found) = (Assembler::default(), Vec::new());
            for piece in tree.iter() {
                let (key, value) = piece?;
                found.extend(assembler.push(&key, &value));
            }
            found.extend(assembler.take());
            Ok(found)
        })
    }

    fn cut(&mut self, _kept: usize, last: u64) -> Result<(), StoreError> {
        while self.remove_some(piece_key(last + 1, 0)..)? {}
        Ok(())
    }

    fn append(&mut self, records: &[(u64, Vec<u8>)]) -> Result<(), StoreError> {
        catch_panics(&self.folder, "append to", || {
            let mut batch = Batch::default();
            for (key, piece) in records.iter().flat_map(|(number, record)| pieces(*number, record)) {
                batch.insert(&key, piece);
            }
            self.tree.apply_batch(batch)
        })?;
        self.flush()
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.flush()
    }

    fn remove_below(&mut self, first_kept: u64) -> Result<bool, StoreError> {
        self.remove_some(..piece_key(first_kept, 0))
    }

    fn close(&mut self) -> Result<(), StoreError> {
        self.flush()
    }
}

/// Removes unfinished snapshot files of sled. sled writes such a file aside and renames it. If that is interrupted, the
/// next `open` takes the partial file for a finished one and reports corruption. Removing it is safe, because the
/// previous file is kept until the rename.
fn remove_unfinished(folder: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(folder).map_err(io("list", folder))? {
        let path = entry.map_err(io("list", folder))?.path();
        if path.extension().is_some_and(|suffix| suffix == "generating") {
            remove_file(&path)?;
        }
    }
    Ok(())
}

fn db_path(folder: &Path) -> PathBuf {
    folder.join("db")
}

/// Runs `work` on a thread of its own, because sled panics on damage and might hang.
fn with_timeout<T: Send + 'static>(
    operation: &'static str,
    folder: &Path,
    work: impl FnOnce() -> ::sled::Result<T> + Send + 'static,
) -> Result<T, StoreError> {
    let place = folder.to_owned();
    within(operation, &folder.display().to_string(), move || catch_panics(&place, operation, work))
}

/// Runs `work` and converts sled's errors and panics.
fn catch_panics<T>(
    folder: &Path,
    operation: &'static str,
    work: impl FnOnce() -> ::sled::Result<T>,
) -> Result<T, StoreError> {
    let why = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(::sled::Error::Io(source))) if !tells_of_damage(&source) => return Err(io(operation, folder)(source)),
        Ok(Err(error)) => error.to_string(),
        Err(panic) => match (panic.downcast_ref::<String>(), panic.downcast_ref::<&str>()) {
            (Some(text), _) => format!("panic: {text}"),
            (None, Some(text)) => format!("panic: {text}"),
            (None, None) => "panic".to_owned(),
        },
    };
    Err(Damage::Engine { why: format!("{operation}: {why}") }.into())
}

/// Whether an I/O error means that sled's files are damaged. Errors of the kernel (no space, no permission, broken
/// device, held lock) say nothing about the stored data. sled repeats earlier errors without their number.
fn tells_of_damage(error: &std::io::Error) -> bool {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData => true,
        ErrorKind::Other => error.raw_os_error().is_none() && !is_held(error),
        _ => false,
    }
}

/// Whether the error says that another handle holds sled's lock.
fn is_held(error: &std::io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}
