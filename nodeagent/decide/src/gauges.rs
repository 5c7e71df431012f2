//! Judges a mounted volume once a second: how much its file system may still take, and whether its device stalls.

use std::collections::VecDeque;

use cluster::query::volumes::space::floor;
use cluster::{Moment, Span};

/// The *floor* is the room that is to stay free on a disk. Each volume may use this much of it, so that its container
/// can start and make small writes. `LAST_GRACE_BYTES` applies when the floor is nearly used up.
const GRACE_BYTES: u64 = 8 << 20;
const LAST_GRACE_BYTES: u64 = 256 << 10;
/// Age of the peer's figure for its free room when it arrives here, after a check, a report and an entry of the log.
const REPORT_AGE: Span = Span::seconds(8);
/// Requests that have taken this long on average count as a stall.
const SLOW_MS: u64 = 1_000;

/// The disks beneath a mirrored volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disks {
    pub bytes_total: u64,
    pub bytes_free: u64,
    /// The room above the floor on the peer's disk, as last reported.
    pub peer_spare: Option<u64>,
    /// The room that this node's copy takes; `None` where compression may hide it.
    pub allocated: Option<u64>,
}

/// Limits a file system, so that its writers get ENOSPC before a copy does.
#[derive(Debug, Default)]
pub struct Allowance {
    /// The bytes that the file system may have in use.
    ceiling: Option<u64>,
    /// The bytes that the file system had in use at each call of `look` within the last [`REPORT_AGE`], oldest first.
    history: VecDeque<(Moment, u64)>,
}

impl Allowance {
    /// Returns the bytes that the file system may add to `used`.
    pub fn look(&mut self, now: Moment, used: u64, disks: &Disks) -> u64 {
        self.history.retain(|(at, _)| now.since(*at) <= REPORT_AGE);
        self.history.push_back((now, used));

        // The floor is the room that is to stay free on a disk.
        let floor = floor(disks.bytes_total);
        let spare = self.spare_bytes(used, disks, floor);
        let grace = if disks.bytes_free > floor / 4 { GRACE_BYTES } else { LAST_GRACE_BYTES };
        let mut ceiling = used + spare + grace;
        // Without spare room the ceiling must not rise, or the writer would get the grace again at every look.
        if spare == 0
            && let Some(ceiling_before) = self.ceiling
        {
            ceiling = ceiling.min(ceiling_before);
        }
        self.ceiling = Some(ceiling);
        ceiling.saturating_sub(used)
    }

    /// Returns the room above the floor that the disks of both copies still have.
    fn spare_bytes(&self, used: u64, disks: &Disks, floor: u64) -> u64 {
        // Count cached pages and preallocated files as taken. They reach the disks later, when the write can no longer
        // be refused.
        let unwritten = used.saturating_sub(disks.allocated.unwrap_or(used));
        let own_spare = disks.bytes_free.saturating_sub(floor + unwritten);
        let Some(reported_peer_spare) = disks.peer_spare else { return own_spare };

        // The peer's figure is some seconds old, so it lacks the latest writes.
        let (_, used_at_report) = self.history[0];
        let unreported = used.saturating_sub(used_at_report);
        let peer_spare = reported_peer_spare.saturating_sub(unreported.max(unwritten));
        own_spare.min(peer_spare)
    }
}

/// The counters of a block device. Source: the kernel's Documentation/block/stat.rst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    pub completed: u64,
    /// The total time that the completed requests have taken.
    pub waited_ms: u64,
    pub in_flight: u64,
    /// The time during which at least one request was in flight.
    pub busy_ms: u64,
    /// The sectors that were written or discarded.
    pub changed: u64,
}

impl Requests {
    /// Whether a request has hung ever since the counters `before` were read, which was `span` ago.
    pub fn hangs(&self, before: &Requests, span: Span) -> bool {
        let had_requests_at_both_looks = before.in_flight > 0 && self.in_flight > 0;
        if !had_requests_at_both_looks {
            return false;
        }
        if self.completed <= before.completed {
            return true;
        }

        // On Ceph other requests may complete while one hangs. The device is then busy all the time, although the
        // completed requests account for little of that time.
        let span_ms = span.as_millis();
        let was_always_busy = self.busy_ms.saturating_sub(before.busy_ms) >= span_ms * 9 / 10;
        let were_others_quick = self.waited_since(before) < span_ms / 2;
        was_always_busy && were_others_quick
    }

    /// Whether a request has hung, or those that completed were slow.
    pub fn has_stalled(&self, before: &Requests, span: Span) -> bool {
        let completed = self.completed.saturating_sub(before.completed);
        let were_slow = completed > 0 && self.waited_since(before) / completed >= SLOW_MS;
        self.hangs(before, span) || were_slow
    }

    fn waited_since(&self, before: &Requests) -> u64 {
        self.waited_ms.saturating_sub(before.waited_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disks(free_mib: u64) -> Disks {
        Disks { bytes_total: 1024 * MIB, bytes_free: free_mib * MIB, ..Disks::default() }
    }

    #[test]
    fn writer_gets_the_grace_once_and_everything_again_when_there_is_room() {
        let mut allowance = Allowance::default();
        let mut look = |used, free| allowance.look(Moment(0), used * MIB, &disks(free)) / MIB;
        assert_eq!([look(0, 356), look(100, 256), look(105, 251), look(108, 248)], [108, 8, 3, 0]);
        assert_eq!(look(108, 456), 208);
        assert_eq!(look(108, 200), 8, "a neighbour has taken the room");
        assert_eq!(Allowance::default().look(Moment(0), 0, &disks(10)), LAST_GRACE_BYTES);
    }

    #[test]
    fn preallocated_files_and_writes_that_the_peer_has_not_reported_count() {
        let preallocated = Disks { allocated: Some(0), ..disks(356) };
        assert_eq!(Allowance::default().look(Moment(0), 60 * MIB, &preallocated) / MIB, 48);
        let (mut allowance, small_peer) = (Allowance::default(), Disks { peer_spare: Some(50 * MIB), ..disks(900) });
        let mut look = |second, used| allowance.look(Moment(0) + Span::seconds(second), used * MIB, &small_peer) / MIB;
        assert_eq!([look(0, 0), look(1, 40), look(2, 58)], [58, 18, 0]);
    }

    #[test]
    fn hanging_request_is_told_from_a_busy_or_idle_device() {
        let before = Requests { in_flight: 1, ..Requests::default() };
        let stalls = |completed, waited_ms, in_flight, busy_ms| {
            Requests { completed, waited_ms, in_flight, busy_ms, changed: 0 }.has_stalled(&before, Span::seconds(1))
        };
        assert!(stalls(0, 0, 1, 0) && stalls(30, 90, 1, 1_000) && stalls(1, 20_000, 0, 400));
        assert!(!stalls(500, 4_000, 4, 1_000) && !stalls(30, 90, 1, 100) && !stalls(1, 5, 0, 5));
    }

    #[test]
    fn slow_device_stalls_but_does_not_hang() {
        let (before, second) = (Requests { in_flight: 64, ..Requests::default() }, Span::seconds(1));
        let slow = Requests { completed: 20, waited_ms: 64_000, busy_ms: 1_000, ..before };
        assert!(slow.has_stalled(&before, second) && !slow.hangs(&before, second));
        assert!(before.hangs(&before, second));
    }
}
