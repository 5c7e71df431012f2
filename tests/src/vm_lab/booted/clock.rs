//! Slows the clocks of emulated machines. To its programs a machine then seems that much faster, so the default leases
//! and systemd's time limits hold while three machines share two processors. All times here are those of the machines.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::vm_lab::vm::has_kvm;
use crate::vm_lab::{PATIENCE, shell, within};

/// Real seconds in one second of the machines. KVM's clocks cannot be slowed, and need not be.
static SLOWDOWN: LazyLock<u32> = LazyLock::new(|| match std::env::var("QUORATE_SLOWDOWN") {
    _ if has_kvm() => 1,
    Ok(text) => text.parse().ok().filter(|factor| *factor > 0).expect("QUORATE_SLOWDOWN is a whole number from 1"),
    Err(_) => 2,
});

/// Returns the real time in which `span` passes on the machines.
pub fn real(span: Duration) -> Duration {
    span * *SLOWDOWN
}

pub fn between(earlier: Instant, later: Instant) -> Duration {
    later.saturating_duration_since(earlier) / *SLOWDOWN
}

/// Lets a fault last, or gives a harm that must not happen the time to do so.
pub fn hold(seconds: u64) {
    sleep(real(Duration::from_secs(seconds)));
}

/// Like [`within`], but asks seldom, because each command takes processor time from the machines.
#[track_caller]
pub fn until<T>(what: &str, mut answer: impl FnMut() -> Option<T>) -> T {
    within(real(PATIENCE), what, || {
        answer().or_else(|| {
            hold(1);
            None
        })
    })
}

/// Returns the library that slows qemu's timers, and makes it in `folder` for the first machine.
pub(in crate::vm_lab) fn library(folder: &Path) -> Option<PathBuf> {
    let script =
        r#"[ -e clock.so ] || cc -O2 -shared -fPIC -DSLOWDOWN="$1" -DSINCE="$EPOCHSECONDS" -x c -o clock.so - <<<"$2""#;
    (*SLOWDOWN > 1).then(|| {
        shell(folder, script, &[SLOWDOWN.to_string().as_ref(), include_str!("clock.c").as_ref()]);
        folder.join("clock.so")
    })
}

/// A machine reads the real time stamp counter (TSC). This option makes its kernel believe in a higher frequency.
pub(in crate::vm_lab) fn kernel_option() -> String {
    static TSC_KHZ: LazyLock<u128> = LazyLock::new(|| {
        let (began, first) = (Instant::now(), read_tsc());
        sleep(Duration::from_millis(500));
        u128::from(read_tsc() - first) * 1_000_000 / began.elapsed().as_nanos()
    });
    format!("tsc_early_khz={}", *TSC_KHZ * u128::from(*SLOWDOWN))
}

fn read_tsc() -> u64 {
    cfg_select! {
        // SAFETY: every x86-64 processor has this instruction, and it touches no memory.
        target_arch = "x86_64" => unsafe { std::arch::x86_64::_rdtsc() },
        _ => unreachable!("`lacks` refuses other architectures"),
    }
}
