//! Output of containers, in their volumes: read on request, and cut before it fills the storage.
//! Shape: `output.log`, which `quorate-console`, or else the container's first program, keeps open, and
//! `output.log.1`, the part that was last cut off its front. In: volumes. Out: bytes in their order, each once,
//! even if the log is cut meanwhile. Only the node that runs a container cuts its log; other nodes that see the
//! storage only read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use rustix::fs::{FallocateFlags, OFlags, fallocate};

use super::{Volume, log_times};
use crate::storage::LOG;

/// Bytes after which a log is cut.
const LENGTH_MAX: u64 = 8 << 20;
/// Pieces are cut off in multiples of this, which is a multiple of the block size of every file system.
const GRAIN: u64 = 1 << 20;
/// A log that has not changed for this long needs no new mark. It allows for the clock of a file server.
const QUIET: Duration = Duration::from_secs(60);
const PIECE_BYTES: u64 = 64 << 10;

/// The logs that this agent has looked at. Clones share them.
#[derive(Clone, Default)]
pub struct Logs(Arc<Mutex<BTreeMap<PathBuf, Cut>>>);

/// Position of the first byte of `output.log`, counted from the first byte that was there when the log was first
/// looked at. Locked while bytes are moved or read.
type Cut = Arc<Mutex<u64>>;

/// A log that is being read.
pub struct Reader {
    folder: PathBuf,
    cut: Cut,
    position: u64,
}

impl Logs {
    /// Opens the log of a volume at its last `tail` lines, or at the first byte that is kept. A missing log is
    /// empty.
    pub fn read(&self, volume: &Volume, tail: Option<u32>) -> io::Result<Reader> {
        let folder = volume.notes();
        let cut = self.cut_of(&folder)?;
        let position = {
            let mut cut = lock(&cut);
            let older = length(&older(&folder))?;
            // Another node may have cut it while it ran the container.
            *cut = (*cut).max(older);
            match tail {
                None => *cut - older,
                Some(lines) => {
                    let (kept, wanted) = (length(&folder.join(LOG))?, u64::from(lines));
                    match last_lines(&folder.join(LOG), kept, wanted)? {
                        (start, 0) => *cut + start,
                        (_, missing) => *cut - older + last_lines(&self::older(&folder), older, missing)?.0,
                    }
                }
            }
        };
        Ok(Reader { folder, cut, position })
    }

    /// Cuts the log of a container that runs here, if it is too long. On most file systems no output is lost. Where a
    /// file's front cannot be cut off, output written at that very moment is.
    pub fn shorten(&self, volume: &Volume) -> io::Result<()> {
        let folder = volume.notes();
        let path = folder.join(LOG);
        if let Ok(found) = fs::symlink_metadata(&path)
            && found.len() > 0
            && found.modified()?.elapsed().unwrap_or_default() < QUIET
        {
            // Without a mark, `--since` prints more than it was asked for.
            let _ = log_times::note(&folder, log_times::unix_ms(SystemTime::now()), found.len(), 0);
        }
        if length(&path)? <= LENGTH_MAX {
            return Ok(());
        }
        let cut = self.cut_of(&folder)?;
        let mut cut = lock(&cut);
        let mut log = open(&path, OFlags::RDWR)?;
        let length = log.metadata()?.len();
        // The kernel takes no piece off that reaches the end.
        let mut piece = length.saturating_sub(1) / GRAIN * GRAIN;
        let fresh = folder.join(format!("{LOG}.new"));
        let mut copy = open(&fresh, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        log.seek(SeekFrom::Start(piece.saturating_sub(LENGTH_MAX)))?;
        io::copy(&mut (&log).take(piece.min(LENGTH_MAX)), &mut copy)?;
        // The piece is copied before it is cut off. If the agent stops in between, it is there twice.
        fs::rename(&fresh, older(&folder))?;
        if fallocate(&log, FallocateFlags::COLLAPSE_RANGE, 0, piece).is_err() {
            piece += io::copy(&mut log, &mut copy)?;
            log.set_len(0)?;
        }
        *cut += piece;
        log_times::note(&folder, log_times::unix_ms(SystemTime::now()), length.saturating_sub(piece), piece)
    }

    fn cut_of(&self, folder: &Path) -> io::Result<Cut> {
        // Measured before the lock is taken, so that a storage that hangs holds up only its own logs.
        let older = length(&older(folder))?;
        let mut all = lock(&self.0);
        if let Some(cut) = all.get(folder) {
            return Ok(Arc::clone(cut));
        }
        let cut = Arc::new(Mutex::new(older));
        // Positions of logs that are being read are kept. Others begin anew next time.
        all.retain(|_, cut| Arc::strong_count(cut) > 1);
        all.insert(folder.to_owned(), Arc::clone(&cut));
        Ok(cut)
    }
}

impl Reader {
    /// Skips the output that is known to be older than `age`.
    pub fn skip_older(&mut self, age: Duration) {
        let (cut, time) = (lock(&self.cut), SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH));
        let at_rest = fs::symlink_metadata(self.folder.join(LOG))
            .ok()
            .filter(|it| it.modified().is_ok_and(|at| at + QUIET < time));
        let length =
            at_rest.map(|it| it.len() as i64).or_else(|| log_times::length_at(&self.folder, log_times::unix_ms(time)));
        self.position = self.position.max(length.map_or(0, |length| cut.saturating_add_signed(length)));
    }

    /// Reads the next bytes; none if there are no more yet. What was cut off twice before it was read is left out.
    pub fn next(&mut self, piece: &mut [u8]) -> io::Result<usize> {
        let cut = lock(&self.cut);
        let (path, start) = match self.position < *cut {
            true => {
                let older = older(&self.folder);
                let start = *cut - length(&older)?.min(*cut);
                (older, start)
            }
            false => (self.folder.join(LOG), *cut),
        };
        self.position = self.position.max(start);
        let read = match open(&path, OFlags::RDONLY) {
            Ok(log) => log.read_at(piece, self.position - start)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        self.position += read as u64;
        Ok(read)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn older(folder: &Path) -> PathBuf {
    folder.join(format!("{LOG}.1"))
}

/// Opens a log and refuses a link in its place.
fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    guard::nfs::open(path, flags | OFlags::NOFOLLOW, 0o666)
}

fn length(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(found.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Finds where the last `lines` lines of a log of that `length` begin, and how many it lacks.
fn last_lines(path: &Path, length: u64, lines: u64) -> io::Result<(u64, u64)> {
    if lines == 0 || length == 0 {
        return Ok((length, lines));
    }
    let log = open(path, OFlags::RDONLY)?;
    let mut piece = vec![0; PIECE_BYTES as usize];
    let (mut end, mut found) = (length, 0);
    while end > 0 {
        let start = end.saturating_sub(PIECE_BYTES);
        let piece = &mut piece[..(end - start) as usize];
        log.read_exact_at(piece, start)?;
        for (at, _) in piece.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let behind = start + at as u64 + 1;
            // The end of the last line begins no new one.
            if behind < length {
                found += 1;
                if found == lines {
                    return Ok((behind, 0));
                }
            }
        }
        end = start;
    }
    Ok((0, lines - found - 1))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::storage::OWN;

    struct Fixture(tempfile::TempDir, Logs);

    impl Fixture {
        fn new() -> Fixture {
            let fixture = Fixture(tempfile::tempdir().expect("temporary folder"), Logs::default());
            fs::create_dir(fixture.0.path().join(OWN)).expect("folder");
            fixture
        }

        /// The log as the first program of a container has it open.
        fn log(&self) -> File {
            let path = self.0.path().join(OWN).join(LOG);
            File::options().append(true).create(true).open(path).expect("a log")
        }

        fn text(&self, tail: Option<u32>) -> String {
            rest(&mut self.1.read(&Volume::of_folder(self.0.path()), tail).expect("a log"))
        }
    }

    fn rest(reader: &mut Reader) -> String {
        let (mut text, mut piece) = (Vec::new(), [0; 1_000]);
        loop {
            match reader.next(&mut piece).expect("read") {
                0 => return String::from_utf8(text).expect("UTF-8"),
                length => text.extend_from_slice(&piece[..length]),
            }
        }
    }

    #[test]
    fn the_last_lines_are_found_and_what_was_never_written_is_empty() {
        let fixture = Fixture::new();
        assert_eq!((fixture.text(None), fixture.text(Some(3))), (String::new(), String::new()));
        fixture.log().write_all(b"one\ntwo\n\nfour\nfi").expect("write");
        for (tail, text) in [(0, ""), (1, "fi"), (2, "four\nfi"), (3, "\nfour\nfi"), (5, "one\ntwo\n\nfour\nfi")] {
            assert_eq!(fixture.text(Some(tail)), text, "{tail} lines");
        }
        assert_eq!(fixture.text(Some(99)), fixture.text(None));
    }

    #[test]
    fn a_log_is_cut_without_loss_and_readers_go_on() {
        let fixture = Fixture::new();
        let mut log = fixture.log();
        let line = |number: u64| format!("{number:0>99}\n");
        let mut next = 0;
        let mut say = |lines: u64| {
            let text: String = (next..next + lines).map(line).collect();
            next += lines;
            log.write_all(text.as_bytes()).expect("write");
            text
        };
        let first = say(20_000);
        let mut reader = fixture.1.read(&Volume::of_folder(fixture.0.path()), Some(1)).expect("a log");
        assert_eq!(rest(&mut reader), line(19_999));
        fixture.1.shorten(&Volume::of_folder(fixture.0.path())).expect("short enough");
        assert_eq!(fixture.text(None), first);
        let mut all = first;
        for _ in 0..3 {
            let mut said = say(84_000);
            fixture.1.shorten(&Volume::of_folder(fixture.0.path())).expect("cut");
            said += &say(10);
            assert!(length(&fixture.0.path().join(OWN).join(LOG)).expect("there") <= 2 * GRAIN);
            assert!(rest(&mut reader) == said, "a reader misses something, or hears it twice");
            assert_eq!(fixture.text(Some(2)), said[said.len() - 200..]);
            all += &said;
            let kept = fixture.text(None);
            assert!(all.ends_with(&kept) && kept.len() as u64 >= LENGTH_MAX);
        }
        let later = Logs::default().read(&Volume::of_folder(fixture.0.path()), Some(80_000)).expect("a log").position;
        assert!(later < LENGTH_MAX, "lines of the piece that was cut off are found: {later}");
    }
}
