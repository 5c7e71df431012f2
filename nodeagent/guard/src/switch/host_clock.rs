//! Notices that a hypervisor has paused this machine. All clocks of the kernel stop in such a pause, but the emulated
//! real-time clock follows the host. It counts whole seconds, and somebody may set it, so it can only end a lease
//! early, and proves nothing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use rustix::time::{ClockId, clock_gettime};

use crate::hypervisor;
use crate::sys::boottime_ns;

const SECOND: u64 = 1_000_000_000;
/// Unlike `/dev/rtc0`, this file leaves the device free for hwclock and chrony.
const REAL_TIME_CLOCK: &str = "/sys/class/rtc/rtc0/since_epoch";
/// A real-time clock this near to the system's wall clock may just have been set from it, as Linux does every 11 min.
const JUST_SET_NS: u64 = 3 * SECOND / 2;

pub(super) struct HostClock {
    file: File,
    last: Option<Reading>,
}

/// In nanoseconds.
#[derive(Clone, Copy)]
struct Reading {
    host: u64,
    wall: u64,
    /// The boot time before and after the host's clock was read.
    began: u64,
    ended: u64,
}

impl HostClock {
    /// Returns `None` on a physical machine, and without a real-time clock.
    pub fn open() -> Option<HostClock> {
        let file = File::open(REAL_TIME_CLOCK).ok().filter(|_| !hypervisor::name().is_empty())?;
        Some(HostClock { file, last: None })
    }

    /// Returns the length of the pause since the last call, to within a second; 0 if there was none.
    pub fn pause_ns(&mut self) -> u64 {
        let Some(now) = self.read() else { return 0 };
        self.last.replace(now).map_or(0, |last| pause_between(last, now))
    }

    fn read(&self) -> Option<Reading> {
        let (began, mut text) = (boottime_ns(), [0; 24]);
        let length = self.file.read_at(&mut text, 0).ok()?;
        let seconds: u64 = str::from_utf8(&text[..length]).ok()?.trim_end().parse().ok()?;
        let wall = clock_gettime(ClockId::Realtime);
        let wall = (wall.tv_sec as u64).saturating_mul(SECOND).saturating_add(wall.tv_nsec as u64);
        Some(Reading { host: seconds.checked_mul(SECOND)?, wall, began, ended: boottime_ns() })
    }
}

fn pause_between(last: Reading, now: Reading) -> u64 {
    let missed = now.host.saturating_sub(last.host).saturating_sub(now.ended - last.began);
    let is_rounding = missed <= SECOND;
    let was_set = now.host.abs_diff(now.wall) < JUST_SET_NS;
    if is_rounding || was_set { 0 } else { missed }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: u64 = 1_000_000;

    /// Takes the host's seconds, and the wall clock and the boot time in milliseconds.
    fn pause_ms(readings: [(u64, u64, u64); 2]) -> u64 {
        let [last, now] = readings.map(|(host, wall, boot)| Reading {
            host: host * SECOND,
            wall: wall * MILLISECOND,
            began: boot * MILLISECOND,
            ended: boot * MILLISECOND,
        });
        pause_between(last, now) / MILLISECOND
    }

    #[test]
    fn time_that_only_the_host_has_counted_is_a_pause() {
        assert_eq!(pause_ms([(100, 100_500, 7_000), (130, 100_650, 7_150)]), 29_850);
        assert_eq!(pause_ms([(7_300, 100_500, 7_000), (7_304, 100_520, 7_020)]), 3_980, "it shows local time");
    }

    #[test]
    fn a_new_second_a_stall_and_a_clock_that_is_set_are_no_pause() {
        assert_eq!(pause_ms([(7_300, 100_990, 7_000), (7_301, 101_010, 7_020)]), 0, "a new second");
        assert_eq!(pause_ms([(7_300, 100_000, 7_000), (7_330, 130_000, 37_000)]), 0, "a stall");
        assert_eq!(pause_ms([(40, 100_400, 7_000), (100, 100_550, 7_150)]), 0, "it is set forward");
        assert_eq!(pause_ms([(900, 100_400, 7_000), (100, 100_550, 7_150)]), 0, "it is set back");
    }
}
