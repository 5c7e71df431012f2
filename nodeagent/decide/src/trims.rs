//! Decides when the free space of a mirrored volume goes back to the disks. Each hole in a copy costs both disks a
//! flush, so small free extents are kept until a disk gets short.

use cluster::query::volumes::space::floor;
use cluster::{Moment, Span};

use crate::gauges::Disks;

/// Pause after a pass. Files that live shorter than this use the same blocks again and again.
const PAUSE: Span = Span::seconds(60);
const PAUSE_WHILE_SHORT: Span = Span::seconds(5);
/// The pause is also this multiple of the time that the last pass has taken, up to `PAUSE_MAX`.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MAX: Span = Span::seconds(600);
/// A pass is due when so many bytes have been freed since the last one of its kind.
const LARGE_AFTER_BYTES: u64 = 16 << 20;
const ALL_AFTER_BYTES: u64 = 1 << 20;

/// The free extents that a pass gives back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extents {
    /// Those of 1 MiB or more.
    Large,
    All,
}

/// One walk over the allocated ranges of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pass {
    pub extents: Extents,
    /// The offset up to which it has come.
    pub position: u64,
    began: Moment,
}

/// Follows the *slack* of one mounted volume: the bytes that its copy takes beyond those that its files use.
#[derive(Debug, Default)]
pub struct Trims {
    /// The slack at the last look. Cached pages and preallocated files make it negative.
    slack: Option<i64>,
    /// The highest slack that has not been given back.
    kept: u64,
    /// The rise of the slack since the last pass over large extents, and since that over all.
    freed_large: u64,
    freed_all: u64,
    /// An earlier mount may have left free extents.
    has_had_pass: bool,
    pass: Option<Pass>,
    /// When the last pass ended or the first look was, and the least pause after it.
    last_end: (Moment, Span),
}

impl Trims {
    /// Takes the bytes that the file system uses, and begins a pass if one is due.
    pub fn look(&mut self, now: Moment, used: u64, disks: &Disks) {
        let Some(allocated) = disks.allocated else { return };
        let slack = allocated.cast_signed() - used.cast_signed();
        match self.slack.replace(slack) {
            Some(before) => {
                let freed = (slack - before).max(0).cast_unsigned();
                self.freed_large += freed;
                self.freed_all += freed;
            }
            None => {
                self.freed_all = slack.max(0).cast_unsigned();
                self.last_end = (now, Span::ZERO);
            }
        }
        self.kept = self.kept.max(slack.max(0).cast_unsigned());

        let is_short = self.is_short(disks);
        let (ended, least_pause) = self.last_end;
        // Somebody frees space on a full disk. That must not wait for the slow pass over small extents.
        let is_in_large_pass = self.pass.is_some_and(|pass| pass.extents == Extents::Large);
        let is_urgent = is_short && self.freed_large >= LARGE_AFTER_BYTES && now.since(ended) >= PAUSE_WHILE_SHORT;
        if is_urgent && !is_in_large_pass {
            return self.begin(now, Extents::Large);
        }

        let pause = least_pause.max(if is_short { PAUSE_WHILE_SHORT } else { PAUSE });
        if self.pass.is_some() || now.since(ended) < pause {
            return;
        }
        if self.freed_large >= LARGE_AFTER_BYTES || !self.has_had_pass {
            self.begin(now, Extents::Large);
        } else if is_short && self.freed_all >= ALL_AFTER_BYTES {
            self.begin(now, Extents::All);
        }
    }

    /// Whether either disk is close to its alarm, or the slack is a large part of its free space.
    fn is_short(&self, disks: &Disks) -> bool {
        let floor = floor(disks.bytes_total);
        let spare = disks.bytes_free.saturating_sub(floor).min(disks.peer_spare.unwrap_or(u64::MAX));
        spare < floor * 3 / 2 + 2 * self.kept
    }

    /// Begins a pass without its pause if much has been freed, because the volume is about to be unmounted.
    pub fn hurry(&mut self, now: Moment) {
        if self.freed_large >= LARGE_AFTER_BYTES {
            self.begin(now, Extents::Large);
        }
    }

    fn begin(&mut self, now: Moment, extents: Extents) {
        self.freed_large = 0;
        if extents == Extents::All {
            self.freed_all = 0;
        }
        self.has_had_pass = true;
        self.pass = Some(Pass { extents, position: 0, began: now });
    }

    pub fn pass(&self) -> Option<Pass> {
        self.pass
    }

    /// Returns the allocated bytes of the copy that no file uses. New writes cannot count on those.
    pub fn kept(&self) -> u64 {
        self.kept
    }

    /// Notes that the pass has given `bytes` back. `position` is `None` at its end.
    pub fn advance(&mut self, now: Moment, position: Option<u64>, bytes: u64) {
        self.kept = self.kept.saturating_sub(bytes);
        self.slack = self.slack.map(|slack| slack - bytes.cast_signed());
        let Some(pass) = self.pass.take() else { return };
        if let Some(position) = position {
            self.pass = Some(Pass { position, ..pass });
            return;
        }
        if pass.extents == Extents::All {
            self.kept = 0;
        }
        self.last_end = (now, Span(now.since(pass.began).0 * PAUSE_FACTOR).min(PAUSE_MAX));
    }

    /// Ends a pass that has failed. It is repeated after the pause.
    pub fn fail(&mut self, now: Moment) {
        self.pass = None;
        self.has_had_pass = false;
        self.freed_all = self.freed_all.max(ALL_AFTER_BYTES);
        self.last_end = (now, Span::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn at(second: u64) -> Moment {
        Moment(0) + Span::seconds(second)
    }

    /// Looks at a copy of 500 MiB on a disk of 100 GiB, and finishes the pass that is due.
    fn look(trims: &mut Trims, second: u64, used_mib: u64, free_mib: u64) -> Option<Extents> {
        let disks =
            Disks { bytes_total: 100 << 30, bytes_free: free_mib * MIB, allocated: Some(500 * MIB), peer_spare: None };
        trims.look(at(second), used_mib * MIB, &disks);
        let extents = trims.pass().map(|pass| pass.extents);
        trims.advance(at(second), None, 0);
        extents
    }

    #[test]
    fn large_extents_go_back_once_a_minute_and_only_after_deletions() {
        let mut trims = Trims::default();
        let looks = [(0, 500), (60, 500), (200, 495), (210, 400), (220, 300), (270, 300), (900, 300)];
        let passes = looks.map(|(second, used)| look(&mut trims, second, used, 50_000));
        let large = Some(Extents::Large);
        assert_eq!(passes, [None, large, None, large, None, large, None]);
    }

    #[test]
    fn small_extents_go_back_when_a_disk_gets_short() {
        let mut trims = Trims::default();
        let looks = [(0, 500, 50_000), (60, 490, 50_000), (200, 490, 50_000), (201, 490, 5_000), (300, 490, 5_000)];
        let passes = looks.map(|(second, used, free)| look(&mut trims, second, used, free));
        assert_eq!(passes, [None, Some(Extents::Large), None, Some(Extents::All), None]);
    }

    #[test]
    fn large_deletion_on_a_short_disk_interrupts_the_pass_over_small_extents() {
        let mut trims = Trims::default();
        [0, 60].into_iter().for_each(|second| _ = look(&mut trims, second, 490, 50_000));
        let short = Disks { bytes_total: 100 << 30, bytes_free: 0, allocated: Some(500 * MIB), peer_spare: None };
        trims.look(at(70), 490 * MIB, &short);
        assert_eq!(trims.pass().map(|pass| pass.extents), Some(Extents::All));
        assert_eq!([80, 90].map(|second| look(&mut trims, second, 300, 0)), [Extents::Large, Extents::All].map(Some));
    }

    #[test]
    fn kept_space_counts_until_it_is_given_back() {
        let mut trims = Trims::default();
        look(&mut trims, 0, 500, 50_000);
        look(&mut trims, 1, 400, 50_000);
        // New files may lie elsewhere in the copy, so they do not lessen it.
        look(&mut trims, 2, 480, 50_000);
        assert_eq!(trims.kept(), 100 * MIB);
        trims.hurry(at(3));
        trims.advance(at(3), Some(MIB), 30 * MIB);
        assert_eq!((trims.kept(), trims.pass().map(|pass| pass.position)), (70 * MIB, Some(MIB)));
    }

    #[test]
    fn pass_that_has_failed_is_repeated() {
        let mut trims = Trims::default();
        [0, 60].into_iter().for_each(|second| _ = look(&mut trims, second, 500, 50_000));
        trims.fail(at(61));
        assert_eq!([70, 121].map(|second| look(&mut trims, second, 500, 50_000)), [None, Some(Extents::Large)]);
    }
}
