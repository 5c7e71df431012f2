//! Records on disk: which incarnations were latched and which have ended.
//! In: notes that the guard's loop writes to a pipe. Out: one small file per incarnation, synced, and then a bit in
//! the slot.
//! A process of its own, the scribe, does the writing, because a disk may hang and the guard must not. It also prints
//! the guard's log, because a reader of the log may hang as well.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pipe::PipeFlags;
use rustix::process::Signal;

use crate::slot::{LatchReason, Slot, entries, entry};
use crate::switch::make_private_folder;
use crate::sys::{self, Fork};

/// Number of records that a start leaves; older ones are removed.
const KEPT: usize = 64;

/// The record of one incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub incarnation: u64,
    /// The boot in which the incarnation ran.
    pub boot_id: String,
    pub reason: LatchReason,
    /// Nothing of policy `stop` was left.
    pub ended: bool,
}

/// Messages of the guard's loop to the scribe. Each has four words, so that a write to the pipe is never torn.
#[derive(Clone, Copy)]
pub(crate) enum Note {
    Latched { incarnation: u64, reason: u64, late_ns: u64 },
    Dead { incarnation: u64, after_ns: u64 },
    Overdue { incarnation: u64, needed: u64 },
    Rehearsed { after_ns: u64, in_time: bool, left: u64 },
    NamespaceReady { incarnation: u64, policy: u64 },
    NamespaceLost { incarnation: u64, policy: u64 },
    TermsTaken { lease_ms: u64, kill_ms: u64 },
    AgentSilent { pid: u64, silence_ns: u64 },
    Paused { incarnation: u64 },
    Thawed { incarnation: u64, after_ns: u64 },
    PauseTooLong { after_ns: u64 },
}

impl Note {
    fn words(self) -> [u64; 4] {
        match self {
            Note::Latched { incarnation, reason, late_ns } => [1, incarnation, reason, late_ns],
            Note::Dead { incarnation, after_ns } => [2, incarnation, after_ns, 0],
            Note::Overdue { incarnation, needed } => [3, incarnation, needed, 0],
            Note::NamespaceReady { incarnation, policy } => [4, incarnation, policy, 0],
            Note::NamespaceLost { incarnation, policy } => [5, incarnation, policy, 0],
            Note::TermsTaken { lease_ms, kill_ms } => [6, lease_ms, kill_ms, 0],
            Note::AgentSilent { pid, silence_ns } => [7, pid, silence_ns, 0],
            Note::Rehearsed { after_ns, in_time, left } => [8, after_ns, in_time.into(), left],
            Note::Paused { incarnation } => [9, incarnation, 0, 0],
            Note::Thawed { incarnation, after_ns } => [10, incarnation, after_ns, 0],
            Note::PauseTooLong { after_ns } => [11, after_ns, 0, 0],
        }
    }

    fn from_words(words: [u64; 4]) -> Option<Note> {
        let [kind, first, second, third] = words;
        Some(match kind {
            1 => Note::Latched { incarnation: first, reason: second, late_ns: third },
            2 => Note::Dead { incarnation: first, after_ns: second },
            3 => Note::Overdue { incarnation: first, needed: second },
            4 => Note::NamespaceReady { incarnation: first, policy: second },
            5 => Note::NamespaceLost { incarnation: first, policy: second },
            6 => Note::TermsTaken { lease_ms: first, kill_ms: second },
            7 => Note::AgentSilent { pid: first, silence_ns: second },
            8 => Note::Rehearsed { after_ns: first, in_time: second != 0, left: third },
            9 => Note::Paused { incarnation: first },
            10 => Note::Thawed { incarnation: first, after_ns: second },
            11 => Note::PauseTooLong { after_ns: first },
            _ => return None,
        })
    }

    fn line(self) -> String {
        let milliseconds = |ns: u64| ns as f64 / 1e6;
        let policy = |number: u64| if number == 0 { "stop" } else { "keep" };
        match self {
            Note::Latched { incarnation, reason, late_ns } => format!(
                "WARN incarnation {incarnation}: running -> latched ({}), {:.2} ms after it was due",
                LatchReason::from_number(reason).map_or("unknown", LatchReason::word),
                milliseconds(late_ns)
            ),
            Note::Dead { incarnation, after_ns } => {
                format!(
                    "INFO incarnation {incarnation}: latched -> ended, {:.2} ms after the latch",
                    milliseconds(after_ns)
                )
            }
            Note::Overdue { incarnation, needed } => {
                format!(
                    "ERROR incarnation {incarnation}: not ended within K and no reboot allowed; this node is not F1 before \
                     {needed} rehearsals in a row were in time"
                )
            }
            Note::Rehearsed { after_ns, in_time, left } => {
                let level = if in_time { "INFO" } else { "WARN" };
                let what = match (in_time, left) {
                    (true, 0) => "this node is F1 again".to_owned(),
                    (true, left) => format!("{left} more make this node F1 again"),
                    (false, left) => format!("that took longer than K; {left} in a row make this node F1 again"),
                };
                format!("{level} rehearsed a kill: done {:.2} ms after it was due; {what}", milliseconds(after_ns))
            }
            Note::NamespaceReady { incarnation, policy: number } => {
                format!("INFO incarnation {incarnation}: namespace for {} workloads is ready", policy(number))
            }
            Note::NamespaceLost { incarnation, policy: number } => {
                format!("ERROR incarnation {incarnation}: namespace for {} workloads is lost", policy(number))
            }
            Note::Paused { incarnation } => format!("WARN incarnation {incarnation}: its pause workloads are frozen"),
            Note::Thawed { incarnation, after_ns } => {
                format!(
                    "INFO incarnation {incarnation}: pause workloads run again after {:.0} ms",
                    milliseconds(after_ns)
                )
            }
            Note::PauseTooLong { after_ns } => {
                format!("ERROR pause workloads are killed: they were frozen for {:.0} ms", milliseconds(after_ns))
            }
            Note::TermsTaken { lease_ms, kill_ms } => format!("INFO terms in force: L {lease_ms} ms, K {kill_ms} ms"),
            Note::AgentSilent { pid, silence_ns } => {
                format!("WARN agent {pid} has not ticked for {:.0} ms", milliseconds(silence_ns))
            }
        }
    }
}

/// Pause between two tries to write a record.
const AGAIN: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };

/// The guard's end of the pipe.
pub(crate) struct LogPipe {
    pub pid: i32,
    /// `None` in children.
    pipe: Option<OwnedFd>,
}

impl LogPipe {
    /// Forks the scribe. It ends with the guard, or when the pipe closes, and closes `watchdog`, which only the guard
    /// may hold.
    pub(crate) fn start(slot: &Slot, state_dir: &Path, watchdog: Option<RawFd>) -> io::Result<LogPipe> {
        let (reader, writer) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
        // SAFETY: the guard has one thread.
        match unsafe { sys::fork_into(0, None) }? {
            Fork::Parent { pid, .. } => {
                // Only the guard's end does not block: the scribe waits for notes, the guard never waits for the
                // scribe.
                rustix::fs::fcntl_setfl(&writer, rustix::fs::OFlags::NONBLOCK)?;
                Ok(LogPipe { pid, pipe: Some(writer) })
            }
            Fork::Child => {
                drop(writer);
                sys::let_go_of(watchdog);
                let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
                let _ = rustix::thread::set_name(c"quorate-scribe");
                log_pipe(slot, state_dir, reader.into());
                std::process::exit(0);
            }
        }
    }

    /// Sends a note without waiting. False if the pipe is full or the scribe is gone; then it has to be sent again
    /// later.
    pub(crate) fn note(&self, note: Note) -> bool {
        let mut bytes = [0u8; 32];
        for (place, word) in bytes.as_chunks_mut().0.iter_mut().zip(note.words()) {
            *place = word.to_le_bytes();
        }
        self.pipe.as_ref().is_some_and(|pipe| matches!(rustix::io::write(pipe, &bytes), Ok(32)))
    }

    /// Closes the pipe in a child, so that the scribe sees the end of the pipe when the guard ends.
    pub(crate) fn let_go(&mut self) {
        self.pipe = None;
    }
}

/// Records that are not on disk yet. Without them an incarnation never ends for the cluster, so each is tried until
/// it can be written: the disk may be full, or the folder may have been removed.
struct PendingRecords {
    incarnation: u64,
    line: String,
    /// Bit that is set in the slot once the record is written.
    bit: u64,
    failed: bool,
}

fn log_pipe(slot: &Slot, state_dir: &Path, mut notes: fs::File) {
    let boot_id = sys::boot_id();
    let mut bytes = [0u8; 32];
    let mut pending: Vec<PendingRecords> = Vec::new();
    loop {
        let mut told = None;
        if pending.is_empty() || comes_soon(&notes) {
            if notes.read_exact(&mut bytes).is_err() {
                return;
            }
            let mut words = [0u64; 4];
            for (word, place) in words.iter_mut().zip(bytes.as_chunks().0) {
                *word = u64::from_le_bytes(*place);
            }
            let Some(note) = Note::from_words(words) else { continue };
            let line = match note {
                Note::Latched { incarnation, reason, .. } => {
                    let reason = LatchReason::from_number(reason).unwrap_or(LatchReason::Agent);
                    Some((incarnation, 1, format!("latched {} {boot_id}\n", reason.word())))
                }
                Note::Dead { incarnation, .. } => Some((incarnation, 2, "ended stop\n".to_owned())),
                _ => None,
            };
            pending.extend(line.map(|(incarnation, bit, line)| PendingRecords {
                incarnation,
                line,
                bit,
                failed: false,
            }));
            told = Some(note);
        }
        pending.retain_mut(|record| !record.is_written(slot, state_dir));
        // Printing comes last, because the reader of the log may hang.
        if let Some(note) = told {
            crate::say!("quorate-guard: {}", note.line());
        }
    }
}

/// Whether another note, or the end of the pipe, comes before the next try is due.
fn comes_soon(notes: &fs::File) -> bool {
    poll(&mut [PollFd::new(notes, PollFlags::IN)], Some(&AGAIN)) != Ok(0)
}

impl PendingRecords {
    fn is_written(&mut self, slot: &Slot, state_dir: &Path) -> bool {
        let PendingRecords { incarnation, line, bit, failed } = self;
        if let Err(error) = append(state_dir, *incarnation, line) {
            if !std::mem::replace(failed, true) {
                crate::say!(
                    "quorate-guard: ERROR incarnation {incarnation}: its record cannot be written yet, trying again: {error}"
                );
            }
            return false;
        }
        for at in entries().filter(|at| slot.read(at + entry::INCARNATION) == *incarnation) {
            slot.word(at + entry::RECORDED).fetch_or(*bit, Ordering::AcqRel);
        }
        true
    }
}

fn file_of(state_dir: &Path, incarnation: u64) -> PathBuf {
    state_dir.join(format!("incarnation-{incarnation}"))
}

/// Adds a line unless the file has it. Returns when the line and the name of the file are on disk.
fn append(state_dir: &Path, incarnation: u64, line: &str) -> io::Result<()> {
    if !state_dir.exists() {
        make_private_folder(state_dir)?;
        state_dir.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())?;
    }
    let mut file = fs::File::options().read(true).append(true).create(true).open(file_of(state_dir, incarnation))?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    // Text that is no record is ignored.
    let text = String::from_utf8_lossy(&text);
    if !text.ends_with('\n') && !text.is_empty() {
        // An earlier write was cut off. Its line is ended here, so that the new one stands alone.
        file.write_all(b"\n")?;
    }
    if !text.lines().any(|present| present == line.trim_end()) {
        file.write_all(line.as_bytes())?;
    }
    file.sync_all()?;
    fs::File::open(state_dir)?.sync_all()
}

/// Reads all records in `state_dir`, by rising incarnation. Damaged and foreign files are left out, for they prove
/// nothing. A missing folder counts as empty.
pub fn read(state_dir: &Path) -> io::Result<Vec<Record>> {
    let entries = match fs::read_dir(state_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut records = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let number =
            name.to_str().and_then(|name| name.strip_prefix("incarnation-")).and_then(|text| text.parse().ok());
        if let Some(incarnation) = number {
            records.extend(parse(incarnation, &String::from_utf8_lossy(&fs::read(entry.path())?)));
        }
    }
    records.sort_by_key(|record| record.incarnation);
    Ok(records)
}

fn parse(incarnation: u64, text: &str) -> Option<Record> {
    // Only whole lines count. The line end is written last.
    let whole = &text[..text.rfind('\n').map_or(0, |end| end + 1)];
    let mut latched = whole.lines().filter_map(|line| {
        let (reason, boot_id) = line.strip_prefix("latched ")?.split_once(' ')?;
        let reason = (1..=3).filter_map(LatchReason::from_number).find(|known| known.word() == reason)?;
        Some((reason, boot_id.to_owned()))
    });
    let (reason, boot_id) = latched.next()?;
    Some(Record { incarnation, boot_id, reason, ended: whole.lines().any(|line| line == "ended stop") })
}

/// Removes all records but the newest [`KEPT`].
pub(crate) fn prune(state_dir: &Path) -> io::Result<()> {
    let records = read(state_dir)?;
    for old in records.iter().rev().skip(KEPT) {
        fs::remove_file(file_of(state_dir, old.incarnation))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_and_torn_lines_are_no_proof() {
        let folder = tempfile::tempdir().expect("temporary folder");
        append(folder.path(), 7, "latched deadline boot-a\n").expect("append");
        append(folder.path(), 7, "latched deadline boot-a\n").expect("append");
        append(folder.path(), 9, "latched agent boot-a\n").expect("append");
        append(folder.path(), 9, "ended stop\n").expect("append");
        let torn = file_of(folder.path(), 8);
        fs::write(&torn, "latched agent boot-a\nended stop").expect("write");
        fs::write(folder.path().join("incarnation-x"), "ended stop\n").expect("write");
        let records = read(folder.path()).expect("read");
        assert_eq!(
            records.iter().map(|record| (record.incarnation, record.reason, record.ended)).collect::<Vec<_>>(),
            [(7, LatchReason::Deadline, false), (8, LatchReason::Agent, false), (9, LatchReason::Agent, true)]
        );
        append(folder.path(), 8, "ended stop\n").expect("append");
        assert!(read(folder.path()).expect("read")[1].ended);
        assert_eq!(fs::read_to_string(file_of(folder.path(), 7)).expect("read").lines().count(), 1);
    }

    #[test]
    fn only_old_records_are_pruned() {
        let folder = tempfile::tempdir().expect("temporary folder");
        for incarnation in 1..=KEPT as u64 + 2 {
            fs::write(file_of(folder.path(), incarnation), "latched agent b\n").expect("write");
        }
        prune(folder.path()).expect("prune");
        let left = read(folder.path()).expect("read");
        assert_eq!((left.len(), left[0].incarnation), (KEPT, 3));
    }
}
