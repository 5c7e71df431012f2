//! Time as plain values. The crates without I/O are told the time and read no clock.

use std::fmt;
use std::ops::{Add, Mul, Sub};

use serde::{Deserialize, Serialize};

use crate::digest::StableHash;

/// A reading of one machine's lease clock (`CLOCK_BOOTTIME`), in nanoseconds. Not comparable between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Moment(pub u64);

/// A length of time, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Span(pub u64);

/// Milliseconds since 1970 by the leader's wall clock. In the state it never goes back. For display and for budgets of
/// minutes; leases and fencing never use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WallTime(pub u64);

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

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_millis() {
            millis if millis >= 10_000 => write!(f, "{}.{} s", millis / 1_000, millis % 1_000 / 100),
            millis if millis >= 1_000 => write!(f, "{}.{:02} s", millis / 1_000, millis % 1_000 / 10),
            millis => write!(f, "{millis} ms"),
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
