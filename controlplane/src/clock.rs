//! The clocks of this machine, read in one place. Timers only wake tasks; every decision reads the lease clock again.
#![expect(clippy::disallowed_methods, reason = "the time of the cluster begins with the wall clock")]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use cluster::{Moment, Span, State, WallTime};
use rustix::time::{ClockId, clock_gettime};

/// Two reads closer than this count as one moment. It is far below what counts as a suspend.
const SAME_MOMENT: Span = Span::millis(5);
/// Maximum number of attempts to read both clocks at one moment. A machine that deschedules this process so often in a
/// row cannot be measured.
const READS_MAX: usize = 8;

/// Reads the clock that measures every lease and every wait: `CLOCK_BOOTTIME`, which counts time spent suspended.
pub fn lease_clock() -> Moment {
    read(ClockId::Boottime)
}

/// Reads the clock that stands still while the machine is suspended. Compared with the lease clock it shows whether
/// this process slept.
pub fn monotonic() -> Moment {
    read(ClockId::Monotonic)
}

/// Reads both clocks at one moment, so that being descheduled between two reads does not look like a suspend.
pub fn lease_and_monotonic() -> (Moment, Moment) {
    let mut before = lease_clock();
    for _ in 0..READS_MAX {
        let awake = monotonic();
        let after = lease_clock();
        if after.since(before) <= SAME_MOMENT {
            return (after, awake);
        }
        before = after;
    }
    (before, monotonic())
}

/// Milliseconds by which the cluster's clock is ahead of the lease clock; 0 until the replica has ticked.
static CLUSTER_OFFSET_MS: AtomicU64 = AtomicU64::new(0);

/// Notes the cluster's time at a tick of this process's replica.
pub fn set_cluster_time(time: WallTime, at: Moment) {
    CLUSTER_OFFSET_MS.store(time.0.saturating_sub(Span(at.0).as_millis()), Ordering::Relaxed);
}

/// Reads the clock that stamps the entries of the log. It is the only one to compare with a time in `state`: it never
/// goes back, so it may be ahead of the date.
pub fn cluster_time(state: &State) -> WallTime {
    let time = match CLUSTER_OFFSET_MS.load(Ordering::Relaxed) {
        0 => wall() + Span::millis(state.site().clock_ahead_ms),
        offset => WallTime(offset) + Span(lease_clock().0),
    };
    time.max(state.clock())
}

/// Returns the present date by the clocks of most members. Events and usage have such dates.
pub fn date(state: &State) -> WallTime {
    state.date(cluster_time(state))
}

/// Reads this machine's wall clock, for times that never meet one of the state.
pub fn wall() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

fn read(clock: ClockId) -> Moment {
    let time = clock_gettime(clock);
    let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    Moment(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_clock_is_never_behind_the_one_that_sleeps() {
        let monotonic = monotonic();
        assert!(lease_clock() >= monotonic);
        let (lease, awake) = lease_and_monotonic();
        assert!(lease >= awake && awake >= monotonic);
        assert!(wall() > WallTime(1_600_000_000_000));
    }
}
