//! Holds back appends without entries, by which a leader announces a new commit index. The next append with entries
//! carries that index too, so under load a follower gets one message for each write instead of two. To Raft this is a
//! network that delays or loses a message. Messages to one member keep their order.

use std::collections::BTreeMap;

use cluster::{MemberId, Moment, Span};
use replica::RaftMessage;

/// Longest time that a notice waits. A client on the same network sends its next write sooner.
const HELD_MAX: Span = Span(5_000_000);

#[derive(Default)]
pub(super) struct CommitNotices {
    /// By receiver.
    held: BTreeMap<MemberId, Box<RaftMessage>>,
    /// The time to send all that are held then. It stays when they are replaced, so that no write needs a new timer.
    due: Option<Moment>,
}

impl CommitNotices {
    /// Returns the messages to send now, in order, in the place of `message`.
    pub fn pass(&mut self, message: Box<RaftMessage>, now: Moment) -> impl Iterator<Item = Box<RaftMessage>> + use<> {
        let earlier = self.held.remove(&message.to).filter(|held| !message.repeats(held));
        if message.is_append() && message.entries.is_empty() {
            self.due.get_or_insert(now + HELD_MAX);
            self.held.insert(message.to, message);
            return earlier.into_iter().chain(None);
        }
        earlier.into_iter().chain(Some(message))
    }

    /// Makes all notices due that are held at the end of this turn.
    pub fn hurry(&mut self) {
        self.due = Some(Moment::default());
    }

    /// Returns the time at which the next notice is to be sent.
    pub fn due(&self) -> Option<Moment> {
        self.due
    }

    pub fn take_due(&mut self, now: Moment) -> impl Iterator<Item = Box<RaftMessage>> + use<> {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due { std::mem::take(&mut self.held) } else { BTreeMap::new() }.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Moment = Moment(5);

    fn append(to: u64, index: u64, commit: u64, entries: usize) -> Box<RaftMessage> {
        let entries = vec![record::Entry::default(); entries];
        Box::new(RaftMessage { kind: 3, to: MemberId(to), term: 1, index, commit, entries, ..RaftMessage::default() })
    }

    #[test]
    fn next_append_replaces_the_notice_of_its_receiver_only() {
        let mut notices = CommitNotices::default();
        assert_eq!(notices.pass(append(2, 7, 7, 0), START).chain(notices.pass(append(3, 7, 7, 0), START)).count(), 0);
        assert!(notices.pass(append(2, 7, 7, 1), START).eq([append(2, 7, 7, 1)]));
        assert_eq!(notices.take_due(START).count(), 0);
        assert!(notices.take_due(START + HELD_MAX).eq([append(3, 7, 7, 0)]));
        assert_eq!(notices.due(), None);
    }

    #[test]
    fn newer_notices_do_not_put_off_the_time() {
        let mut notices = CommitNotices::default();
        assert_eq!(notices.pass(append(2, 7, 6, 0), START).count(), 0);
        assert_eq!(notices.pass(append(2, 7, 7, 0), START + Span(10)).count(), 0);
        assert!(notices.take_due(START + HELD_MAX).eq([append(2, 7, 7, 0)]));
    }

    #[test]
    fn hurry_holds_for_one_turn() {
        let mut notices = CommitNotices::default();
        notices.hurry();
        assert_eq!(notices.pass(append(2, 7, 7, 0), START).count(), 0);
        assert!(notices.take_due(START).eq([append(2, 7, 7, 0)]));
        assert_eq!(notices.pass(append(2, 8, 8, 0), START).chain(notices.take_due(START)).count(), 0);
    }

    #[test]
    fn other_messages_follow_the_notice() {
        let notice = || append(2, 7, 7, 0);
        let heartbeat = Box::new(RaftMessage { kind: 8, ..*notice() });
        let of_next_term = Box::new(RaftMessage { term: 2, ..*append(2, 7, 7, 1) });
        for other in [heartbeat, of_next_term, append(2, 3, 7, 1)] {
            let mut notices = CommitNotices::default();
            assert_eq!(notices.pass(notice(), START).count(), 0);
            assert!(notices.pass(other.clone(), START).eq([notice(), other]));
        }
    }
}
