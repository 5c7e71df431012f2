//! Keeps the newest report about each epoch until the leader has it. A report is repeated at growing intervals until a desired
//! set shows its effect or a newer report replaces it, because it can be lost with any leader. Repeated reports do no harm.

use std::collections::BTreeMap;

use cluster::command::{Report, Reported};
use cluster::{ContainerId, Epoch, Moment, Observed, OnQuorumLoss, Revision, Span};

use crate::actual::Key;

/// When to send a message again that may have been lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeat {
    pub due: Moment,
    pause: Span,
}

impl Repeat {
    /// The first interval: the longest that a lost report can delay a recovery.
    const FIRST: Span = Span::millis(1_000);
    /// The longest interval: often enough to correct a leader that was restored from a backup.
    const LAST: Span = Span::seconds(60);
    /// The interval while a handover waits. It may have been cancelled and ordered again, which looks the same from here.
    const AWAITED: Span = Span::seconds(2);

    pub fn at_once(now: Moment) -> Repeat {
        Repeat { due: now, pause: Repeat::FIRST }
    }

    pub fn said(&mut self, now: Moment) {
        self.said_up_to(now, Repeat::LAST);
    }

    fn said_up_to(&mut self, now: Moment, longest: Span) {
        self.due = now + self.pause;
        self.pause = (self.pause * 2).min(longest);
    }
}

#[derive(Clone, Debug)]
struct PendingReport {
    what: Reported,
    policy: OnQuorumLoss,
    repeat: Repeat,
    /// The newest revision that was known when it was first sent.
    said: Option<Revision>,
}

#[derive(Clone, Debug, Default)]
pub struct Reports {
    words: BTreeMap<Key, PendingReport>,
    /// Reports of failed live migrations, which must not replace the report that the epoch runs.
    asides: BTreeMap<Key, PendingReport>,
}

impl Reports {
    /// Sets the report of an epoch. The same report again changes nothing. An epoch closes once; what was reported then may say
    /// more than the journal has kept.
    pub fn say(&mut self, now: Moment, (container, epoch): Key, policy: OnQuorumLoss, what: Reported) {
        let word = PendingReport { what, policy, repeat: Repeat::at_once(now), said: None };
        match self.words.get(&(container, epoch)) {
            Some(phase) if phase.what == word.what || phase.is_closing() && word.is_closing() => {}
            _ => drop(self.words.insert((container, epoch), word)),
        }
    }

    /// Sets a second report of an epoch, which stands until it is retracted.
    pub fn say_aside(&mut self, now: Moment, key: Key, policy: OnQuorumLoss, what: Reported) {
        self.asides.insert(key, PendingReport { what, policy, repeat: Repeat::at_once(now), said: None });
    }

    pub fn retract_aside(&mut self, key: Key) {
        self.asides.remove(&key);
    }

    pub fn retract(&mut self, key: Key) {
        self.words.remove(&key);
    }

    /// Drops reports of closed epochs if a desired set of `revision`, accepted after they were sent, no longer names the epoch.
    /// `asks` tells whether it does.
    pub fn settle(&mut self, revision: Revision, asks: impl Fn(ContainerId, Epoch) -> bool) {
        self.words.retain(|(container, epoch), word| {
            !word.is_closing() || asks(*container, *epoch) || word.said.is_none_or(|said| revision <= said)
        });
    }

    /// Drops the reports of the last incarnation, which its fencing proof covers. Epochs of policy `stop` end with it.
    pub fn begin_anew(&mut self, now: Moment) {
        self.words.retain(|_, word| word.policy != OnQuorumLoss::Stop);
        self.asides.clear();
        self.repeat_all(now);
    }

    /// Makes all reports due, because the leader has changed.
    pub fn repeat_all(&mut self, now: Moment) {
        for word in self.words.values_mut().chain(self.asides.values_mut()) {
            word.repeat = Repeat::at_once(now);
            word.said = None;
        }
    }

    /// Returns the reports that are due, by container and epoch. Leaves out closings while `hold_closings` is true.
    pub fn take_due(&mut self, now: Moment, seen: Revision, hold_closings: bool) -> Vec<Report> {
        let all = self.words.iter_mut().chain(&mut self.asides);
        let due = all.filter(|(_, word)| word.repeat.due <= now && !(hold_closings && word.is_closing()));
        due.map(|((container, epoch), word)| {
            word.repeat.said_up_to(now, if word.is_awaited() { Repeat::AWAITED } else { Repeat::LAST });
            word.said.get_or_insert(seen);
            Report { container: *container, epoch: *epoch, what: word.what.clone() }
        })
        .collect()
    }

    pub fn next_due(&self, hold_closings: bool) -> Option<Moment> {
        let waiting =
            self.words.values().chain(self.asides.values()).filter(|word| !(hold_closings && word.is_closing()));
        waiting.map(|word| word.repeat.due).min()
    }
}

impl PendingReport {
    fn is_awaited(&self) -> bool {
        !matches!(
            self.what,
            Reported::Observed(_) | Reported::Unready { .. } | Reported::Ready | Reported::Rechecked { .. }
        )
    }

    fn is_closing(&self) -> bool {
        matches!(self.what, Reported::Observed(Observed::Closed { .. }))
    }
}
