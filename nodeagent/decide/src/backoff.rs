//! Calculates how long to wait before the next try. The wait doubles with each try that fails quickly.

use cluster::Span;

/// A session shorter than this counts as failed, because the same cause will probably end the next session too.
const SHORT: Span = Span::millis(1_000);

/// Holds the length of the next wait.
#[derive(Clone, Copy, Debug)]
pub struct Backoff(Span);

impl Backoff {
    /// The shortest and the longest wait. The longest stays below one second, so that a node finds a new leader in time.
    pub const FIRST: Span = Span::millis(50);
    pub const LAST: Span = Span::millis(800);

    /// Returns the wait before the next try.
    pub fn again(&mut self) -> Span {
        let wait = self.0;
        let doubled = Span(wait.0 * 2);
        self.0 = doubled.min(Backoff::LAST);
        wait
    }

    /// Returns the wait before the next session. `lasted` is the length of the last one.
    pub fn after_session(&mut self, lasted: Span) -> Span {
        if lasted < SHORT {
            return self.again();
        }
        *self = Backoff::default();
        Span(0)
    }
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff(Backoff::FIRST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_that_end_at_once_are_reopened_ever_more_slowly() {
        let mut backoff = Backoff::default();
        let rests: Vec<u64> = (0..6).map(|_| backoff.after_session(Span::millis(3)).as_millis()).collect();
        assert_eq!(rests, [50, 100, 200, 400, 800, 800]);
    }

    #[test]
    fn session_that_lasted_is_sought_again_at_once_and_forgives_what_was_before() {
        let mut backoff = Backoff::default();
        backoff.after_session(Span(0));
        backoff.after_session(Span(0));
        assert_eq!(backoff.after_session(SHORT), Span(0));
        assert_eq!(backoff.after_session(Span(0)), Backoff::FIRST);
    }
}
