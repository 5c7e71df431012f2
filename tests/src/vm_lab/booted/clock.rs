//! The common clock of emulated machines. It runs slower while any of them computes or waits for a processor, and in real
//! time while all rest. So the default leases and systemd's time limits hold, and waiting takes no longer than it must.
#![expect(clippy::disallowed_methods, reason = "the clock of the machines advances in steps of real time")]

use std::fs;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{LazyLock, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use rustix::mm::{MapFlags, ProtFlags, mmap};
use rustix::time::{ClockId, clock_gettime};

use crate::vm_lab::vm::has_kvm;
use crate::vm_lab::{shell, within};

/// Real time after which a wait for booted machines fails.
pub const PATIENCE: Duration = Duration::from_secs(600);
/// An emulated machine reads the real time stamp counter, so its kernel must take the time from elsewhere.
pub(in crate::vm_lab) const KERNEL_OPTION: &str = "tsc=unstable tsc_early_khz=2000000";
/// Interval at which the speed of the clock is chosen.
const STEP: Duration = Duration::from_millis(20);
/// Emulation makes programs at least this many times slower.
const SLOWDOWN: i64 = 10;

static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);

/// In nanoseconds, shared with `clock.c`. The clock shows the lesser of `real + fast` and `real / slowdown + slow`. That
/// needs no lock, and stays slow if the thread that keeps it gets no processor.
#[repr(C)]
struct Offsets {
    fast: AtomicI64,
    slow: AtomicI64,
    /// From the clock to Unix time.
    wall: AtomicI64,
}

struct Clock {
    slowdown: i64,
    file: OwnedFd,
    offsets: &'static Offsets,
    /// The process ids of qemu.
    machines: Mutex<Vec<u32>>,
    /// What the clock showed at each step.
    readings: Mutex<Vec<(Instant, Duration)>>,
}

/// Returns the time that passed on the machines between two moments.
pub fn between(earlier: Instant, later: Instant) -> Duration {
    let readings = CLOCK.readings.lock().expect("nobody panics with it");
    let at = |moment| readings[readings.partition_point(|(at, _)| *at <= moment).saturating_sub(1)].1;
    at(later).saturating_sub(at(earlier))
}

/// Returns the real time in which `time` passes on machines that are busy.
pub fn when_busy(time: Duration) -> Duration {
    time * CLOCK.slowdown as u32
}

/// Lets a fault last for seconds of the machines, or gives a harm that must not happen the time to do so.
pub fn hold(seconds: u64) {
    let began = Instant::now();
    while between(began, Instant::now()).as_secs() < seconds {
        sleep(STEP);
    }
}

/// Like [`within`], but asks seldom, because each command takes processor time from the machines.
#[track_caller]
pub fn until<T>(what: &str, mut answer: impl FnMut() -> Option<T>) -> T {
    within(PATIENCE, what, || {
        answer().or_else(|| {
            sleep(Duration::from_secs(3));
            None
        })
    })
}

/// Returns the library that gives qemu this clock, and makes it in `folder` for the first machine.
pub(in crate::vm_lab) fn library(folder: &Path) -> Option<PathBuf> {
    let (slowdown, step) = (CLOCK.slowdown, STEP.as_nanos());
    let file = format!("/proc/{}/fd/{}", std::process::id(), CLOCK.file.as_raw_fd());
    let constants = format!(r#"-DSLOWDOWN={slowdown} -DSTEP={step} -DOFFSETS='"{file}"'"#);
    (slowdown > 1).then(|| {
        let script = format!(r#"[ -e clock.so ] || cc -O2 -shared -fPIC {constants} -x c -o clock.so - <<<"$1""#);
        shell(folder, &script, &[include_str!("clock.c").as_ref()]);
        folder.join("clock.so")
    })
}

/// Slows the clock whenever that process is busy.
pub(in crate::vm_lab) fn watch(qemu: u32) {
    CLOCK.machines.lock().expect("nobody panics with it").push(qemu);
}

impl Clock {
    fn start() -> Clock {
        let slowdown = match std::env::var("QUORATE_SLOWDOWN") {
            // KVM's clocks cannot be slowed, and need not be.
            _ if has_kvm() => 1,
            Ok(text) => text.parse().ok().filter(|factor| *factor > 0).expect("QUORATE_SLOWDOWN is a number from 1"),
            Err(_) => SLOWDOWN,
        };
        let (file, bytes) = (memfd_create("clock", MemfdFlags::CLOEXEC).expect("a file"), size_of::<Offsets>());
        ftruncate(&file, bytes as u64).expect("memory");
        // SAFETY: the mapping is new, large enough and never removed, and zeroes are valid atomics.
        let offsets = unsafe {
            let memory =
                mmap(std::ptr::null_mut(), bytes, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, &file, 0);
            &*memory.expect("a mapping").cast::<Offsets>()
        };
        offsets.wall.store(nanos(ClockId::Realtime) - nanos(ClockId::Monotonic) / slowdown, SeqCst);
        let clock = Clock { slowdown, file, offsets, machines: Mutex::default(), readings: Mutex::default() };
        clock.step();
        std::thread::spawn(|| {
            loop {
                sleep(STEP);
                CLOCK.step();
            }
        });
        clock
    }

    fn step(&self) {
        let mut is_busy = false;
        let mut machines = self.machines.lock().expect("nobody panics with it");
        machines.retain(|qemu| wants_processor(*qemu).inspect(|wants| is_busy |= wants).is_some());
        let (Offsets { fast, slow, .. }, real) = (self.offsets, nanos(ClockId::Monotonic));
        let now = (real + fast.load(SeqCst)).min(real / self.slowdown + slow.load(SeqCst));
        if !is_busy {
            fast.store(now - real, SeqCst);
            slow.fetch_max(now + STEP.as_nanos() as i64 - real / self.slowdown, SeqCst);
        }
        self.readings.lock().expect("nobody panics with it").push((Instant::now(), Duration::from_nanos(now as u64)));
    }
}

/// Returns whether a thread of a process runs, could run or waits for the disk. Returns `None` if the process has ended.
fn wants_processor(process: u32) -> Option<bool> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten();
    let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    Some(states.any(|state| state.split_once(") ").is_some_and(|(_, rest)| rest.starts_with(['R', 'D']))))
}

fn nanos(clock: ClockId) -> i64 {
    let time = clock_gettime(clock);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}
