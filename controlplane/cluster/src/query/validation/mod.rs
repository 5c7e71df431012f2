//! Judges measurements of a cluster, or of a machine that will join one: within the limit or not, and what to do.
//! In: measurements and the state. Out: one [`Check`] for each. Everything is said here, so that `quoratectl validate`
//! and `quoratectl validate --local` agree.

mod clocks;
mod machine;
mod services;
mod disks;
mod storages;
mod cluster_wide;

pub use clocks::{ClockSample, clock_of_new_member, clocks, local_clock};
pub use cluster_wide::{platforms, templates, versions, voters};
pub use disks::disks;
pub use machine::{
    Link, absent_node, address_conflict, connection, kernel, lxcfs, node_class, port, round_trip, runtimes, storage,
    sync, unmeasured, unwritable,
};
pub use services::services;
pub use storages::shared_storage;

use crate::model::digest::StableHash;
use crate::model::time::Span;

/// One check of one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What was checked. Never changes.
    pub id: &'static str,
    /// A member, a node, or a storage on a node.
    pub subject: String,
    pub verdict: Verdict,
    /// What was found, or why nothing was.
    pub measured: String,
    pub limit: String,
    /// What to do; empty if nothing.
    pub remedy: String,
}

/// Worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum Verdict {
    /// To be changed before anything important runs.
    Fail,
    /// It works, but less well or less safely than it could.
    Warn,
    /// It could not be measured.
    Skipped,
    Ok,
}

impl Check {
    pub(crate) fn new(id: &'static str, subject: &str, limit: impl Into<String>) -> Check {
        Check {
            id,
            subject: subject.to_owned(),
            verdict: Verdict::Ok,
            measured: String::new(),
            limit: limit.into(),
            remedy: String::new(),
        }
    }

    pub(crate) fn good(self, measured: impl Into<String>) -> Check {
        Check { measured: measured.into(), ..self }
    }

    pub(crate) fn bad(self, verdict: Verdict, measured: impl Into<String>, remedy: impl Into<String>) -> Check {
        Check { verdict, measured: measured.into(), remedy: remedy.into(), ..self }
    }
}

/// Two limits of a time.
struct Limits {
    warn: Span,
    fail: Span,
}

impl Limits {
    fn verdict(&self, time: Span) -> Verdict {
        match time {
            time if time > self.fail => Verdict::Fail,
            time if time > self.warn => Verdict::Warn,
            _ => Verdict::Ok,
        }
    }

    fn text(&self) -> String {
        format!("{}; fails above {}", self.warn, self.fail)
    }

    /// Judges `time`. The remedy is for times above a limit.
    fn judge(&self, check: Check, time: Span, measured: String, remedy: &str) -> Check {
        match self.verdict(time) {
            Verdict::Ok => check.good(measured),
            verdict => check.bad(verdict, measured, remedy),
        }
    }
}

/// Returns the time that 99 of 100 do not exceed; of fewer than 100 the longest. `None` without any.
pub fn p99(times: &[Span]) -> Option<Span> {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.get((sorted.len() * 99).div_ceil(100).checked_sub(1)?).copied()
}

/// Formats a time with two digits at least: `0.31 ms`, `12 ms`, `1.2 s`.
fn precise(time: Span) -> String {
    match time.0 / 1_000 {
        micros if micros < 10_000 => format!("{}.{:02} ms", micros / 1_000, micros % 1_000 / 10),
        _ => time.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_of_few_is_the_worst_of_them() {
        let times = |count: u64| (1..=count).rev().map(Span::millis).collect::<Vec<_>>();
        assert_eq!(p99(&[]), None);
        assert_eq!(p99(&times(1)), Some(Span::millis(1)));
        assert_eq!(p99(&times(50)), Some(Span::millis(50)));
        assert_eq!(p99(&times(100)), Some(Span::millis(99)));
        assert_eq!(p99(&times(1_000)), Some(Span::millis(990)));
    }

    #[test]
    fn short_times_keep_their_digits() {
        let shown = [310, 9_999, 12_345, 1_200_000].map(|micros| precise(Span(micros * 1_000)));
        assert_eq!(shown, ["0.31 ms", "9.99 ms", "12 ms", "1.2 s"]);
    }

    #[test]
    fn limits_are_reached_by_what_exceeds_them() {
        let limits = Limits { warn: Span::millis(10), fail: Span::millis(150) };
        let verdicts = [10, 11, 150, 151].map(|millis| limits.verdict(Span::millis(millis)));
        assert_eq!(verdicts, [Verdict::Ok, Verdict::Warn, Verdict::Warn, Verdict::Fail]);
    }
}
