//! A disk with a volatile cache, which qemu reaches by NBD. It can lose the writes since its last flush, hang, fail one
//! sector and change one block. It counts its flushes, and can take time for each. Like most SATA disks it has no FUA.
//! Source: the specification of the NBD project, with the old handshake.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::shell;
use crate::sim::random::Chance;

pub const BYTES: u64 = 1 << 30;
/// In place of a file system: the disk has none.
pub const RAW: &str = "raw";
const BLOCK_BYTES: usize = 4096;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const EIO: u32 = 5;

pub struct FaultyDisk {
    file: File,
    socket: PathBuf,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The writes since the last flush. The file has them already, so a power cut undoes them.
    cached: Vec<Cached>,
    is_connected: bool,
    hangs: bool,
    /// The next flush that has something to write never ends.
    holds_flushes: bool,
    /// The number of writes that came before that flush.
    held_at: Option<usize>,
    awaits_bitmap: bool,
    has_seen_bitmap: bool,
    /// It cannot be read until it is written.
    bad_byte: Option<u64>,
    /// The writes that the last power cut has dropped.
    dropped: usize,
    /// The time that a flush takes if something was written since the last one, and the number of such flushes.
    flush_time: Duration,
    flushes: u64,
    is_dirty: bool,
}

struct Cached {
    offset: u64,
    old: Vec<u8>,
    new: Vec<u8>,
}

impl State {
    fn holds_next_flush(&self) -> bool {
        let has_data = || self.cached.iter().any(|write| write.new.len() >= 16 * BLOCK_BYTES);
        self.holds_flushes && !self.cached.is_empty() || self.has_seen_bitmap && has_data()
    }
}

impl Cached {
    /// Whether it looks like a page of DRBD's bitmap in the middle of a sync.
    fn clears_bits(&self) -> bool {
        self.new.len() == BLOCK_BYTES
            && self.new.iter().zip(&self.old).all(|(new, old)| new & !old == 0)
            && self.new.chunks(32).any(|part| part == [u8::MAX; 32])
    }
}

impl FaultyDisk {
    /// Makes the disk at `path` with that file system, and serves it.
    pub fn new(path: &Path, file_system: &str) -> Arc<FaultyDisk> {
        let file = File::create_new(path).and_then(|file| file.set_len(BYTES).map(|()| file)).expect("a file");
        if file_system != RAW {
            // ext4 would otherwise clear its tables during the first minutes of a test, and flush for that.
            let options = if file_system == "ext4" { "-E lazy_itable_init=0" } else { "" };
            shell(Path::new("/"), &format!(r#"mkfs.{file_system} -q {options} "$1""#), &[path.as_os_str()]);
        }
        let socket = path.with_extension("sock");
        let listener = UnixListener::bind(&socket).expect("a socket");
        let disk = Arc::new(FaultyDisk { file, socket, state: Mutex::default(), changed: Condvar::new() });
        let served = Arc::clone(&disk);
        std::thread::spawn(move || {
            for (seed, stream) in (1..).zip(listener.incoming().flatten()) {
                served.state().is_connected = true;
                // It ends with an error when qemu is killed.
                let _ = served.serve(&stream);
                served.lose_power(&mut Chance::new(seed, "cache"));
            }
        });
        disk
    }

    /// Returns the value of qemu's option `-drive`.
    pub fn drive(&self) -> String {
        format!("if=virtio,format=raw,werror=report,rerror=report,file=nbd:unix:{}", self.socket.display())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }

    fn serve(&self, mut stream: &UnixStream) -> io::Result<()> {
        let (magic, can_flush) = (0x4202_8186_1253_u64, 5_u32);
        stream.write_all(
            &[b"NBDMAGIC", &magic.to_be_bytes()[..], &BYTES.to_be_bytes(), &can_flush.to_be_bytes(), &[0; 124]]
                .concat(),
        )?;
        let (mut reader, mut head) = (BufReader::new(stream), [0; 28]);
        loop {
            reader.read_exact(&mut head)?;
            let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
            let (command, offset) = (number(&head[6..8]) as u16, number(&head[16..24]));
            let mut data = vec![0; number(&head[24..]) as usize];
            if command == WRITE {
                reader.read_exact(&mut data)?;
            }
            if let Some((error, data)) = self.answer(command, offset, data)? {
                stream
                    .write_all(&[&0x6744_6698_u32.to_be_bytes(), &error.to_be_bytes(), &head[8..16], &data].concat())?;
            }
        }
    }

    /// Returns the error and the data of the reply; `None` for a flush that is held.
    fn answer(&self, command: u16, offset: u64, mut data: Vec<u8>) -> io::Result<Option<(u32, Vec<u8>)>> {
        let mut state = self.changed.wait_while(self.state(), |state| state.hangs).expect("nobody panics with it");
        let is_bad = state.bad_byte.is_some_and(|bad| (offset..offset + data.len() as u64).contains(&bad));
        match command {
            READ if is_bad => return Ok(Some((EIO, Vec::new()))),
            READ => return self.file.read_exact_at(&mut data, offset).map(|()| Some((0, data))),
            WRITE => {
                let mut old = vec![0; data.len()];
                self.file.read_exact_at(&mut old, offset).and_then(|()| self.file.write_all_at(&data, offset))?;
                state.cached.extend((old != data).then_some(Cached { offset, old, new: data }));
                state.has_seen_bitmap |= state.awaits_bitmap && state.cached.last().is_some_and(Cached::clears_bits);
                state.bad_byte.take_if(|_| is_bad);
                state.is_dirty = true;
            }
            FLUSH if state.holds_next_flush() => {
                state.held_at = state.held_at.or(Some(state.cached.len()));
                return Ok(None);
            }
            FLUSH => {
                if std::mem::take(&mut state.is_dirty) {
                    #[expect(clippy::disallowed_methods, reason = "the time of a flush is what this disk simulates")]
                    std::thread::sleep(state.flush_time);
                    state.flushes += 1;
                }
                state.cached.clear();
            }
            _ => return Err(io::ErrorKind::Unsupported.into()),
        }
        Ok(Some((0, Vec::new())))
    }

    /// Keeps a random half of the writes that a held flush was about, never the first, and none of the later ones.
    fn lose_power(&self, chance: &mut Chance) {
        let mut state = self.state();
        let State { cached, held_at, bad_byte, awaits_bitmap, .. } = std::mem::take(&mut *state);
        let put = |data: &[u8], offset| self.file.write_all_at(data, offset).expect("its file takes it");
        cached.iter().rev().for_each(|write| put(&write.old, write.offset));
        let before_flush = cached.iter().take(held_at.unwrap_or(0));
        let kept: Vec<_> = match awaits_bitmap {
            true => before_flush.filter(|write| write.clears_bits()).collect(),
            false => before_flush.skip(1).filter(|_| chance.one_in(2)).collect(),
        };
        kept.iter().for_each(|write| put(&write.new, write.offset));
        (state.dropped, state.bad_byte) = (cached.len() - kept.len(), bad_byte);
        self.changed.notify_all();
    }

    /// Makes each flush that has something to write take this long, until the power is cut. The disk does nothing else
    /// meanwhile.
    pub fn charge_for_flushes(&self, time: Duration) {
        self.state().flush_time = time;
    }

    /// Returns the number of flushes that have written something since the power came on.
    pub fn flushes(&self) -> u64 {
        self.state().flushes
    }

    /// Lets no flush end until the power is cut, so that the cut meets a cache with writes in it.
    pub fn hold_flushes(&self) {
        self.state().holds_flushes = true;
    }

    /// Holds the first flush of data after a sync has written its bitmap. The power cut then keeps only the bitmap.
    pub fn let_a_bitmap_overtake(&self) {
        self.state().awaits_bitmap = true;
    }

    pub fn holds_a_flush(&self) -> bool {
        self.state().held_at.is_some()
    }

    /// Returns the number of writes that were lost with the power. Its machine must be off.
    pub fn dropped(&self) -> usize {
        self.changed.wait_while(self.state(), |state| state.is_connected).expect("nobody panics with it").dropped
    }

    pub fn hang(&self, hangs: bool) {
        self.state().hangs = hangs;
        self.changed.notify_all();
    }

    /// Returns the offset of the only block that begins with `mark`.
    #[track_caller]
    fn find(&self, mark: &str) -> u64 {
        let mut start = vec![0; mark.len()];
        let has_mark = |offset: &u64| self.file.read_exact_at(&mut start, *offset).is_ok() && start == mark.as_bytes();
        let found: Vec<u64> = (0..BYTES).step_by(BLOCK_BYTES).filter(has_mark).collect();
        assert_eq!(found.len(), 1, "blocks that begin with {mark}");
        found[0]
    }

    /// Makes the first sector of the block that begins with `mark` unreadable.
    pub fn fail_sector(&self, mark: &str) {
        let offset = self.find(mark);
        self.state().bad_byte = Some(offset);
    }

    /// Writes `text` over the beginning of that block.
    pub fn change_block(&self, mark: &str, text: &str) {
        self.file.write_all_at(text.as_bytes(), self.find(mark)).expect("its file takes it");
    }
}
