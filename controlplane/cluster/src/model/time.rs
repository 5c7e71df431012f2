//! Time as plain values. The crates without I/O are told the time and read no clock.

use std::fmt;
use std::ops::{Add, Mul, Sub};

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;

/// A reading of one machine's lease clock (`CLOCK_BOOTTIME`), in nanoseconds. Not comparable between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Moment(pub u64);

/// A length of time, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Span(pub u64);

/// Milliseconds since 1970. The state has the *cluster's time*, which never goes back and measures budgets and the lives
/// of tokens. [`State::date`](crate::State::date) turns it into a date. Leases and fencing use neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WallTime(pub u64);

/// A reading of a wall clock, with the moment of the own lease clock at which it was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    pub time: WallTime,
    pub taken: Moment,
}

impl ClockReading {
    /// Returns what the clock shows at `now`, unless somebody has set it.
    pub fn at(self, now: Moment) -> WallTime {
        self.time + now.since(self.taken)
    }
}

impl Span {
    pub const ZERO: Span = Span(0);

    pub const fn millis(millis: u64) -> Span {
        Span(millis.saturating_mul(1_000_000))
    }

    pub const fn seconds(seconds: u64) -> Span {
        Span::millis(seconds.saturating_mul(1_000))
    }

    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000_000
    }

    pub const fn saturating_sub(self, other: Span) -> Span {
        Span(self.0.saturating_sub(other.0))
    }

    /// Returns `self` × `numerator` ∕ `denominator`, rounded up, because a wait must not become shorter.
    pub const fn scaled_up(self, numerator: u64, denominator: u64) -> Span {
        let product = self.0 as u128 * numerator as u128;
        Span(product.div_ceil(denominator as u128) as u64)
    }
}

impl Moment {
    /// Returns how long ago `earlier` was; zero if it lies in the future.
    pub const fn since(self, earlier: Moment) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Span> for Moment {
    type Output = Moment;
    fn add(self, span: Span) -> Moment {
        Moment(self.0.saturating_add(span.0))
    }
}

impl Sub<Span> for Moment {
    type Output = Moment;
    fn sub(self, span: Span) -> Moment {
        Moment(self.0.saturating_sub(span.0))
    }
}

impl Add for Span {
    type Output = Span;
    fn add(self, other: Span) -> Span {
        Span(self.0.saturating_add(other.0))
    }
}

impl Mul<u64> for Span {
    type Output = Span;
    fn mul(self, times: u64) -> Span {
        Span(self.0.saturating_mul(times))
    }
}

/// Writes `250 ms`, `3.25 s`, `15.2 s`, `20 min` or `1 h 30 min`.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_millis() {
            millis @ ..1_000 => write!(f, "{millis} ms"),
            millis @ ..10_000 => write!(f, "{} s", (millis / 10) as f64 / 100.0),
            millis @ ..60_000 => write!(f, "{} s", (millis / 100) as f64 / 10.0),
            millis => {
                let seconds = millis / 1_000;
                let parts = [
                    (seconds / 86_400, "d"),
                    (seconds / 3_600 % 24, "h"),
                    (seconds / 60 % 60, "min"),
                    (seconds % 60, "s"),
                ];
                let parts = parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count} {unit}"));
                f.write_str(&parts.collect::<Vec<_>>().join(" "))
            }
        }
    }
}

impl WallTime {
    /// Returns how long ago `earlier` was; zero if it lies in the future.
    pub const fn since(self, earlier: WallTime) -> Span {
        Span::millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Span> for WallTime {
    type Output = WallTime;
    fn add(self, span: Span) -> WallTime {
        WallTime(self.0.saturating_add(span.as_millis()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::reason::{Wording, Words as _};

    #[test]
    fn times_are_shown_in_fitting_units_and_stored_in_seconds() {
        for (millis, shown, stored) in [
            (250, "250 ms", "250 ms"),
            (3_000, "3 s", "3.00 s"),
            (3_259, "3.25 s", "3.25 s"),
            (59_999, "59.9 s", "59.9 s"),
            (90_000, "1 min 30 s", "90.0 s"),
            (1_200_000, "20 min", "1200.0 s"),
            (90_000_000, "1 d 1 h", "90000.0 s"),
        ] {
            assert_eq!(Span::millis(millis).to_string(), shown);
            assert_eq!(Span::millis(millis).words(Wording::Old), stored);
        }
    }
}
