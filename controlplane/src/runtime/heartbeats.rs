//! Collects heartbeats for the replica's thread. One at a time they would wake the thread and then the stream that
//! carries the answer; with ten thousand per second that is most of their cost. So the thread takes them together: the
//! first after a pause at once, the following ones at intervals.

use std::sync::{Arc, Mutex, PoisonError};

use cluster::{Moment, Span};
use replica::Input;

/// Interval at which heartbeats are taken while they keep coming. A lease counts from when its heartbeat was sent, so
/// this shortens even the shortest lease only by a thousandth.
const EVERY: Span = Span(1_500_000);

/// Heartbeats that wait to be taken.
#[derive(Default)]
pub struct Beats(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    beats: Vec<Input>,
    /// The replica's thread has been woken, or will look by itself.
    expected: bool,
}

impl Beats {
    /// Adds a heartbeat. Returns whether the replica's thread must be woken.
    pub fn put(&self, beat: Input) -> bool {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.beats.push(beat);
        !std::mem::replace(&mut waiting.expected, true)
    }
}

/// Decides when the replica's thread takes the heartbeats.
pub struct HeartbeatReader {
    beats: Arc<Beats>,
    last: Moment,
    due: Option<Moment>,
    /// Buffer of the previous round, used again.
    spare: Vec<Input>,
}

impl HeartbeatReader {
    pub fn new(beats: Arc<Beats>) -> HeartbeatReader {
        HeartbeatReader { beats, last: Moment(0), due: None, spare: Vec::new() }
    }

    /// Notes that heartbeats wait.
    pub fn called(&mut self, now: Moment) {
        self.due = self.due.or(Some(now.max(self.last + EVERY)));
    }

    /// Returns when to take heartbeats without being woken.
    pub fn due(&self) -> Option<Moment> {
        self.due
    }

    /// Takes all waiting heartbeats if they are due. While they keep coming, no wake-up is needed.
    pub fn take(&mut self, now: Moment) -> std::vec::Drain<'_, Input> {
        if self.due.is_some_and(|due| due <= now) {
            let mut waiting = self.beats.0.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::swap(&mut waiting.beats, &mut self.spare);
            waiting.expected = self.spare.len() > 1;
            self.last = now;
            self.due = waiting.expected.then_some(now + EVERY);
        }
        self.spare.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use cluster::MemberId;

    use super::*;

    fn beat(number: u64) -> Input {
        Input::PeerUnreachable { peer: MemberId(number) }
    }

    fn taken(pulse: &mut HeartbeatReader, now: Moment) -> Vec<u64> {
        let number = |input| match input {
            Input::PeerUnreachable { peer } => peer.0,
            other => panic!("{other:?}"),
        };
        pulse.take(now).map(number).collect()
    }

    #[test]
    fn first_after_a_silence_is_taken_at_once_and_those_behind_it_together() {
        let beats = Arc::new(Beats::default());
        let mut pulse = HeartbeatReader::new(Arc::clone(&beats));
        let start = Moment(1_000_000_000);
        assert!(taken(&mut pulse, start).is_empty() && pulse.due().is_none());
        assert!(beats.put(beat(1)), "it has to be called");
        pulse.called(start);
        assert_eq!(taken(&mut pulse, start), [1]);
        assert!(pulse.due().is_none() && beats.put(beat(2)), "a single one is no reason to look again");
        pulse.called(start);
        let next = pulse.due().expect("it waits for company");
        assert!((3..5).all(|number| !beats.put(beat(number))), "nobody has to call");
        assert!(taken(&mut pulse, next - Span(1)).is_empty(), "not yet");
        assert_eq!(taken(&mut pulse, next), [2, 3, 4]);
        assert_eq!(pulse.due(), Some(next + EVERY), "it looks again by itself");
        assert!(taken(&mut pulse, next + EVERY).is_empty() && pulse.due().is_none(), "silence");
        assert!(beats.put(beat(5)));
        pulse.called(next + EVERY);
        assert_eq!(pulse.due(), Some(next + EVERY + EVERY), "so soon after the last look they wait for company");
        assert_eq!(taken(&mut pulse, next + EVERY + EVERY), [5]);
    }
}
