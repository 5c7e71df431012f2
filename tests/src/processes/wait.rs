//! Waits for real processes, which tell a test nothing by themselves. Other packages include this file as a module.
#![allow(clippy::disallowed_methods, reason = "tests sleep only through this module")]
#![allow(dead_code, reason = "each package that includes this file uses a part of it")]

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// Deadline for everything that a test waits for. It usually takes milliseconds, but the machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Pauses for a condition that takes a call or a process to check.
pub const PAUSES: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_millis(100);
/// Pauses for a condition that is cheap to check, and may hold only for a moment.
pub const SHORT_PAUSES: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_millis(2);

/// Asks until `answer` returns something, and returns `None` after `patience`. The pause grows during a long wait,
/// because each question takes processor time from the programs under test.
pub fn poll<T>(
    patience: Duration,
    pauses: RangeInclusive<Duration>,
    mut answer: impl FnMut() -> Option<T>,
) -> Option<T> {
    let began = Instant::now();
    loop {
        let answer = answer();
        if answer.is_some() || began.elapsed() >= patience {
            return answer;
        }
        std::thread::sleep((began.elapsed() / 10).clamp(*pauses.start(), *pauses.end()));
    }
}

/// Asks until `answer` returns something. Panics with `what` at the deadline.
#[track_caller]
pub fn until<T>(what: &str, answer: impl FnMut() -> Option<T>) -> T {
    let Some(answer) = poll(PATIENCE, PAUSES, answer) else { panic!("waited in vain: {what}") };
    answer
}

/// Asks until `holds` returns true. Panics with `what` at the deadline.
#[track_caller]
pub fn until_so(what: &str, mut holds: impl FnMut() -> bool) {
    until(what, || holds().then_some(()));
}

/// Like [`until_so`], with [`SHORT_PAUSES`] and a deadline of its own.
#[track_caller]
pub fn closely(patience: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    assert!(poll(patience, SHORT_PAUSES, || holds().then_some(())).is_some(), "waited in vain: {what}");
}

/// Lets a fault or a timer of the product last, or gives a harm that must not happen the time to do so.
pub fn hold(seconds: u64) {
    std::thread::sleep(Duration::from_secs(seconds));
}
