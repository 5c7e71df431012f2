//! Judges clocks. Leases rest on the rate of `CLOCK_BOOTTIME`, which may differ between machines by half a percent.
//! Wall clocks serve people, logs and certificates, so a wrong one is a warning.

use super::machine::round_trip;
use super::{Check, Verdict, precise};
use crate::model::time::{Moment, Span, WallTime};

const OFFSET_MAX: Span = Span::seconds(1);
/// Largest offset of a new member. It is below the hour by which a wrong time zone shifts a clock.
const MEMBER_OFFSET_MAX_MS: u64 = 30 * 60_000;
const RATE_WARN_PPM: u64 = 1_000;
/// What lease terms allow, see [`LeaseTerms::drift_ppm`](crate::LeaseTerms::drift_ppm).
const RATE_FAIL_PPM: u64 = 5_000;
/// Shortest time over which a rate says anything.
const RATE_OVER: Span = Span::seconds(1);

/// One question for another machine's clocks, and the answer.
#[derive(Clone, Copy, Debug)]
pub struct ClockSample {
    /// By the own lease clock.
    pub asked: Moment,
    pub answered: Moment,
    /// Own wall clock when the answer came.
    pub wall: WallTime,
    /// Readings of the other machine.
    pub their_clock: Moment,
    pub their_wall: WallTime,
}

impl ClockSample {
    fn round_trip(&self) -> Span {
        self.answered.since(self.asked)
    }

    /// Own time at which the other clock was read, uncertain by half of the round trip.
    fn middle(&self) -> u64 {
        self.asked.0 + self.round_trip().0 / 2
    }
}

/// Judges the clocks of `subject` and its connection, from samples in the order in which they were taken. `us` is the
/// member that asked.
pub fn clocks(subject: &str, us: &str, samples: &[ClockSample]) -> Vec<Check> {
    let trips: Vec<Span> = samples.iter().map(ClockSample::round_trip).collect();
    vec![offset(subject, us, samples), rate(subject, us, samples), round_trip(&format!("{us} – {subject}"), &trips)]
}

/// Errs, saying by how much, if the wall clock of a new member is far from the cluster's date. In a small cluster it
/// would soon be part of a majority.
pub fn clock_of_new_member(own: WallTime, leader: WallTime) -> Result<(), String> {
    let apart = own.0.abs_diff(leader.0);
    if apart <= MEMBER_OFFSET_MAX_MS {
        return Ok(());
    }
    let amount = match apart / 60_000 {
        minutes @ ..120 => format!("{minutes} minutes"),
        minutes @ ..2_880 => format!("{} hours", minutes / 60),
        minutes => format!("{} days", minutes / 1_440),
    };
    Err(format!("{amount} {}", if own > leader { "ahead of" } else { "behind" }))
}

fn quickest(samples: &[ClockSample]) -> Option<&ClockSample> {
    samples.iter().min_by_key(|sample| sample.round_trip())
}

fn offset(subject: &str, us: &str, samples: &[ClockSample]) -> Check {
    let check = Check::new("clock-offset", subject, OFFSET_MAX.to_string());
    let Some(best) = quickest(samples) else { return check.bad(Verdict::Skipped, "no answer in time", "") };
    let uncertain = Span(best.round_trip().0 / 2 + 1_000_000);
    let ours = best.wall.0.saturating_sub(best.round_trip().0 / 2_000_000);
    let apart = Span::millis(ours.abs_diff(best.their_wall.0));
    let side = if best.their_wall.0 >= ours { "ahead of" } else { "behind" };
    let measured = match apart <= uncertain {
        true => format!("the same as {us}, within {uncertain}"),
        false => format!("{apart} {side} {us}"),
    };
    match apart.saturating_sub(uncertain) > OFFSET_MAX {
        true => check.bad(Verdict::Warn, measured, "set the clocks by NTP on all machines, for example with chrony"),
        false => check.good(measured),
    }
}

fn rate(subject: &str, us: &str, samples: &[ClockSample]) -> Check {
    let check = Check::new("clock-rate", subject, "0.1 %; fails above 0.5 %");
    let fifth = samples.len().div_ceil(5);
    let ends = (quickest(&samples[..fifth]), quickest(&samples[samples.len() - fifth..]));
    let (Some(first), Some(last)) = ends else { return check.bad(Verdict::Skipped, "no answer in time", "") };
    let ours = last.middle().saturating_sub(first.middle());
    if ours < RATE_OVER.0 {
        return check.bad(Verdict::Skipped, "too few answers in time", "repeat with a longer --timeout");
    }
    let theirs = last.their_clock.since(first.their_clock).0;
    let ppm = |time: u64| u64::try_from(u128::from(time) * 1_000_000 / u128::from(ours)).unwrap_or(u64::MAX);
    let deviation = ppm(ours.abs_diff(theirs));
    let uncertain = ppm((first.round_trip().0 + last.round_trip().0) / 2);
    let side = if theirs >= ours { "faster" } else { "slower" };
    let over = Span(ours);
    let measured = format!("{} {side} than {us} over {over}, ± {}", percent(deviation), percent(uncertain));
    let remedy = "leases rest on this clock: give the machine another clock source, or stop what changes its rate";
    match () {
        () if deviation.saturating_sub(uncertain) > RATE_FAIL_PPM => check.bad(Verdict::Fail, measured, remedy),
        () if deviation.saturating_sub(uncertain) > RATE_WARN_PPM => check.bad(Verdict::Warn, measured, remedy),
        () if deviation + uncertain > RATE_FAIL_PPM => {
            check.bad(Verdict::Skipped, format!("{measured}: the connection is too slow to tell"), "")
        }
        () => check.good(measured),
    }
}

/// Judges the clock of this machine alone, by what the kernel knows of it. `steered_ppm` is by how much the kernel makes
/// the clock faster or slower than its source; `off` is the largest possible error of the wall clock, `None` if nothing
/// sets it.
pub fn local_clock(subject: &str, steered_ppm: i64, off: Option<Span>) -> [Check; 2] {
    let offset = Check::new("clock-offset", subject, OFFSET_MAX.to_string());
    let remedy = "set the clock by NTP, for example with chrony";
    let offset = match off {
        None => offset.bad(Verdict::Warn, "nothing sets the clock", remedy),
        Some(off) if off > OFFSET_MAX => offset.bad(Verdict::Warn, format!("wrong by up to {off}"), remedy),
        Some(off) => offset.good(format!("set by NTP, wrong by at most {}", precise(off))),
    };
    let rate = Check::new("clock-rate", subject, "0.1 %; fails above 0.5 %");
    let side = if steered_ppm >= 0 { "faster" } else { "slower" };
    let ppm = steered_ppm.unsigned_abs();
    let measured = format!("made {} {side} than its source", percent(ppm));
    let remedy = "leases rest on this clock: stop what changes its rate (`adjtimex --print` shows tick and frequency)";
    let rate = match ppm {
        ppm if ppm > RATE_FAIL_PPM => rate.bad(Verdict::Fail, measured, remedy),
        ppm if ppm > RATE_WARN_PPM => rate.bad(Verdict::Warn, measured, remedy),
        _ => rate.good(measured),
    };
    [offset, rate]
}

/// Formats parts per million: `0.0123 %`.
fn percent(ppm: u64) -> String {
    format!("{}.{:04} %", ppm / 10_000, ppm % 10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Eleven samples in ten seconds, with a clock that is `ppm` too fast and `ahead` milliseconds ahead.
    fn samples(round_trip: Span, ppm: i64, ahead: i64) -> Vec<ClockSample> {
        let sample = |second: u64| {
            let asked = Moment(100 * SECOND + second * SECOND);
            let read = second * SECOND + round_trip.0 / 2;
            let theirs = read.saturating_add_signed(read as i64 * ppm / 1_000_000);
            let wall = |time: u64| 1_700_000_000_000 + time / 1_000_000;
            ClockSample {
                asked,
                answered: asked + round_trip,
                wall: WallTime(wall(second * SECOND + round_trip.0)),
                their_clock: Moment(7 * SECOND + theirs),
                their_wall: WallTime(wall(read).saturating_add_signed(ahead)),
            }
        };
        (0..=10).map(sample).collect()
    }

    fn judged(round_trip: Span, ppm: i64, ahead: i64) -> [(Verdict, String); 3] {
        let checks = clocks("n1", "m1", &samples(round_trip, ppm, ahead));
        <[Check; 3]>::try_from(checks).expect("three").map(|check| (check.verdict, check.measured))
    }

    #[test]
    fn clocks_that_agree_are_good() {
        let [offset, rate, trip] = judged(Span::millis(1), 20, 0);
        assert_eq!(offset, (Verdict::Ok, "the same as m1, within 1 ms".to_owned()));
        assert_eq!(rate, (Verdict::Ok, "0.0020 % faster than m1 over 8 s, ± 0.0125 %".to_owned()));
        assert_eq!(trip, (Verdict::Ok, "1.00 ms, the longest of 11".to_owned()));
    }

    #[test]
    fn clocks_that_run_apart_endanger_leases() {
        let verdicts = [900, 1_500, -4_900, 6_000].map(|ppm| judged(Span::millis(1), ppm, 0)[1].0);
        assert_eq!(verdicts, [Verdict::Ok, Verdict::Warn, Verdict::Warn, Verdict::Fail]);
    }

    #[test]
    fn a_slow_connection_makes_no_clock_bad() {
        let [offset, rate, trip] = judged(Span::millis(60), 1_000, 30);
        assert_eq!((offset.0, rate.0, trip.0), (Verdict::Ok, Verdict::Skipped, Verdict::Warn), "{rate:?}");
    }

    #[test]
    fn wall_clocks_only_warn() {
        let [offset, ..] = judged(Span::millis(1), 0, -3_600_000);
        assert_eq!(offset, (Verdict::Warn, "1 h behind m1".to_owned()));
    }

    #[test]
    fn silence_and_single_answers_are_said() {
        let none = clocks("n1", "m1", &[]);
        assert!(none.iter().all(|check| check.verdict == Verdict::Skipped), "{none:?}");
        let one = clocks("n1", "m1", &samples(Span::millis(1), 0, 0)[..1]);
        assert_eq!([one[0].verdict, one[1].verdict, one[2].verdict], [Verdict::Ok, Verdict::Skipped, Verdict::Ok]);
    }

    #[test]
    fn one_machine_is_judged_by_its_kernel() {
        let verdicts = |ppm, off| local_clock("here", ppm, off).map(|check| check.verdict);
        assert_eq!(verdicts(-12, Some(Span::millis(3))), [Verdict::Ok, Verdict::Ok]);
        assert_eq!(verdicts(2_000, None), [Verdict::Warn, Verdict::Warn]);
        assert_eq!(verdicts(-100_000, Some(Span::seconds(2))), [Verdict::Warn, Verdict::Fail]);
    }
}
