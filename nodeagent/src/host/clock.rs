//! The clocks and the boot id of this machine. No other code of the agent reads them.
//! `CLOCK_BOOTTIME` continues while the machine sleeps, so a lease cannot outlive a suspend.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use cluster::{BootId, Moment, Span};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Current time of the lease clock.
pub fn now() -> Moment {
    let time = clock_gettime(ClockId::Boottime);
    Moment(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// The wall clock, for people alone.
pub fn wall_unix_ms() -> i64 {
    let time = clock_gettime(ClockId::Realtime);
    time.tv_sec * 1_000 + time.tv_nsec / 1_000_000
}

/// Time to sleep until `at`; zero if that has passed. Timers only wake a task, which then has to read `now` again.
pub fn until(at: Moment) -> Duration {
    duration(at.since(now()))
}

/// Returns the next multiple of `every`, counted from a moment that all callers share. Routine checks wait for it, so
/// that one wake-up serves them all.
pub fn next_round(every: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let rounds = ORIGIN.elapsed().as_nanos() / every.as_nanos() + 1;
    *ORIGIN + Duration::from_nanos((rounds * every.as_nanos()) as u64)
}

pub fn duration(span: Span) -> Duration {
    Duration::from_nanos(span.0)
}

/// Boot id of the kernel.
pub fn boot_id() -> io::Result<BootId> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    parse_boot_id(text.trim()).ok_or_else(|| io::Error::other(format!("the kernel's boot id {text:?} is not a UUID")))
}

/// Reads a UUID with or without dashes. `None` for anything else.
pub fn parse_boot_id(text: &str) -> Option<BootId> {
    uuid::Uuid::parse_str(text).ok().map(|uuid| BootId(uuid.as_u128()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_clock_is_the_guards_clock() {
        let before = guard::boottime_ns();
        let ours = now().0;
        assert!(before <= ours && ours <= guard::boottime_ns());
    }

    #[test]
    fn boot_is_named_alike_by_kernel_and_parser() {
        assert_eq!(boot_id().expect("boot id"), boot_id().expect("boot id"));
        assert_eq!(parse_boot_id("00000000-0000-0000-0000-0000000000ff"), Some(BootId(255)));
        assert_eq!(parse_boot_id("boot"), None);
    }
}
