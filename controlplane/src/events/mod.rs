//! The events of recent revisions, in order, for clients that watch. The oldest are dropped first. After a snapshot
//! from the leader is installed, all earlier events are gone, because this member never saw the entries in between.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{ContainerId, Event, Revision, Span, Trigger, WallTime};
use tokio::sync::watch;

/// Maximum number of events kept: 30 MB at about 300 bytes each.
pub const KEPT: usize = 100_000;
/// Maximum number of changes by accounts that are searched for the last one of a container.
const SEARCHED: usize = 10_000;

/// Events of one revision.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    pub revision: Revision,
    /// Wall clock of the leader that proposed the entry.
    pub at: WallTime,
    /// The account that asked for the change, if somebody did.
    pub actor: Option<Arc<str>>,
    pub events: Box<[Event]>,
}

/// Events below `oldest` are no longer kept. The client lists the objects and watches from the revision of that list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("events before revision {} are gone", oldest.0)]
pub struct Compacted {
    pub oldest: Revision,
}

/// A part of the requested events.
pub struct Part {
    pub batches: Vec<Arc<Batch>>,
    /// Last revision that this part covers; the next part begins after it.
    pub through: Revision,
}

pub struct Events {
    ring: Mutex<Ring>,
    tip: watch::Sender<Revision>,
    kept: usize,
}

struct Ring {
    batches: VecDeque<Arc<Batch>>,
    /// All events at or above this revision are kept.
    oldest: Revision,
    tip: Revision,
    count: usize,
    tally: Tally,
}

/// Counters since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub fencing_begun: u64,
    pub fenced: u64,
    pub placed: u64,
    pub unplaceable: u64,
    /// Placements because the previous node was fenced.
    pub failovers: u64,
}

impl Tally {
    fn count(&mut self, event: &Event) {
        match event {
            Event::FencingBegun { .. } => self.fencing_begun += 1,
            Event::NodeFenced { .. } => self.fenced += 1,
            Event::ContainerUnplaceable { .. } => self.unplaceable += 1,
            Event::ContainerAssigned { trigger, .. } => {
                self.placed += 1;
                self.failovers += u64::from(matches!(trigger, Trigger::Failover { .. }));
            }
            _ => {}
        }
    }
}

impl Events {
    /// Creates an empty history that begins after `applied`.
    pub fn new(applied: Revision, kept: usize) -> Events {
        let oldest = Revision(applied.0 + 1);
        let ring = Ring { batches: VecDeque::new(), oldest, tip: applied, count: 0, tally: Tally::default() };
        Events { ring: Mutex::new(ring), tip: watch::Sender::new(applied), kept }
    }

    /// Adds the events of applied entries, in order. Entries without events count too: they move the tip.
    pub fn extend(&self, applied: impl IntoIterator<Item = Batch>) {
        let mut ring = self.ring();
        for batch in applied {
            ring.tip = batch.revision;
            if batch.events.is_empty() {
                continue;
            }
            ring.count += batch.events.len();
            batch.events.iter().for_each(|event| ring.tally.count(event));
            ring.batches.push_back(Arc::new(batch));
            while ring.count > self.kept
                && let Some(gone) = ring.batches.pop_front()
            {
                ring.count -= gone.events.len();
                ring.oldest = Revision(gone.revision.0 + 1);
            }
        }
        let tip = ring.tip;
        drop(ring);
        self.tip.send_replace(tip);
    }

    /// Drops all events, because the state jumped to `revision`.
    pub fn forget_before(&self, revision: Revision) {
        let mut ring = self.ring();
        let (oldest, tally) = (Revision(revision.0 + 1), ring.tally);
        *ring = Ring { batches: VecDeque::new(), oldest, tip: revision, count: 0, tally };
        drop(ring);
        self.tip.send_replace(revision);
    }

    /// Returns the last event about `container` that somebody asked for, with the batch that it is in.
    pub fn last_asked(&self, container: ContainerId) -> Option<(Arc<Batch>, usize)> {
        let ring = self.ring();
        let asked = ring.batches.iter().rev().filter(|batch| batch.actor.is_some());
        let found = |batch: &Arc<Batch>| {
            let place = batch.events.iter().position(|event| event.container() == Some(container))?;
            Some((Arc::clone(batch), place))
        };
        asked.take(SEARCHED).find_map(found)
    }

    /// Returns the events from `revision` on, of at most `batches_max` revisions.
    pub fn from(&self, revision: Revision, batches_max: usize) -> Result<Part, Compacted> {
        let ring = self.ring();
        if revision < ring.oldest {
            return Err(Compacted { oldest: ring.oldest });
        }
        let first = ring.batches.partition_point(|batch| batch.revision < revision);
        let batches: Vec<Arc<Batch>> = ring.batches.iter().skip(first).take(batches_max).cloned().collect();
        let all = first + batches.len() == ring.batches.len();
        let through = if all { ring.tip } else { batches.last().map_or(ring.tip, |batch| batch.revision) };
        Ok(Part { batches, through: through.max(Revision(revision.0.saturating_sub(1))) })
    }

    /// Returns all events that are kept.
    pub fn all(&self) -> Vec<Arc<Batch>> {
        self.ring().batches.iter().cloned().collect()
    }

    /// Returns the events of the last `span` before `now`.
    pub fn since(&self, now: WallTime, span: Span) -> Vec<Arc<Batch>> {
        let ring = self.ring();
        let recent = ring.batches.iter().rev().take_while(|batch| now.since(batch.at) < span).count();
        ring.batches.range(ring.batches.len() - recent..).cloned().collect()
    }

    pub fn oldest(&self) -> Revision {
        self.ring().oldest
    }

    pub fn tally(&self) -> Tally {
        self.ring().tally
    }

    /// Returns the last applied revision as a value that can be watched.
    pub fn tip(&self) -> watch::Receiver<Revision> {
        self.tip.subscribe()
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(revision: u64, events: usize) -> Batch {
        let events = vec![Event::BrakeReleased; events].into();
        Batch { revision: Revision(revision), at: WallTime(revision), actor: None, events }
    }

    fn seen(part: &Part) -> Vec<u64> {
        part.batches.iter().map(|batch| batch.revision.0).collect()
    }

    #[test]
    fn reading_on_behind_each_part_sees_everything_once() {
        let events = Events::new(Revision(10), 100);
        events.extend((11..=30).map(|revision| entry(revision, usize::from(revision % 3 == 0))));
        let (mut next, mut all) = (Revision(11), Vec::new());
        while next <= Revision(30) {
            let part = events.from(next, 2).expect("nothing is gone");
            all.extend(seen(&part));
            next = Revision(part.through.0 + 1);
        }
        assert_eq!(all, [12, 15, 18, 21, 24, 27, 30]);
        let ahead = events.from(Revision(40), 2).expect("the future is not gone");
        assert_eq!((seen(&ahead), ahead.through), (vec![], Revision(39)));
    }

    #[test]
    fn what_was_dropped_is_said_to_be_gone() {
        let events = Events::new(Revision(0), 4);
        events.extend([entry(1, 2), entry(2, 1), entry(3, 2)]);
        assert_eq!(events.from(Revision(1), 9).err(), Some(Compacted { oldest: Revision(2) }));
        assert_eq!(seen(&events.from(Revision(2), 9).expect("kept")), [2, 3]);
        events.forget_before(Revision(50));
        assert_eq!(events.from(Revision(3), 9).err(), Some(Compacted { oldest: Revision(51) }));
        assert_eq!(*events.tip().borrow(), Revision(50));
    }
}
