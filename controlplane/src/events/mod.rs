//! The events of recent revisions, in order. The oldest are dropped first. A start gets those after the last snapshot
//! from the log, and earlier ones from `files`. A snapshot from the leader leaves a gap, until `catch_up` has filled it.

mod files;
mod old_records;
pub(crate) mod operations;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{ContainerId, Event, NodeId, Revision, Span, State, Trigger, WallTime};
use proto::convert::view;
use proto::v1;
use tokio::sync::watch;

/// Maximum number of events kept: 30 MB at about 300 bytes each.
pub const KEPT: usize = 100_000;
/// Maximum number of changes by accounts that are searched for the last one of a container.
const SEARCHED: usize = 10_000;

/// Events of one revision.
#[derive(Debug)]
pub struct Batch {
    pub revision: Revision,
    /// Wall clock of the leader that proposed the entry.
    pub at: WallTime,
    /// The account that asked for the change, if somebody did.
    pub actor: Option<Arc<str>>,
    pub events: Box<[Event]>,
    /// Takes the place of `events` for a revision that this process has not applied.
    pub saved: Box<[v1::Event]>,
}

/// One event of a batch.
#[derive(Clone, Copy)]
pub struct Line<'b> {
    pub batch: &'b Batch,
    place: usize,
}

impl Batch {
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = Line<'_>> + ExactSizeIterator {
        (0..self.events.len() + self.saved.len()).map(|place| Line { batch: self, place })
    }
}

impl<'b> Line<'b> {
    fn read<T>(self, applied: impl FnOnce(&'b Event) -> T, saved: impl FnOnce(&'b v1::Event) -> T) -> T {
        self.batch.events.get(self.place).map_or_else(|| saved(&self.batch.saved[self.place]), applied)
    }

    pub fn kind(self) -> &'b str {
        self.read(|event| event.kind(), |event| event.kind.as_str())
    }

    pub fn detail(self) -> &'b str {
        self.read(|event| event.detail(), |event| event.detail.as_str())
    }

    pub fn container(self) -> Option<ContainerId> {
        self.read(Event::container, |event| event.container_id.get(1..)?.parse().ok().map(ContainerId))
    }

    pub fn node(self) -> Option<NodeId> {
        self.read(Event::node, |event| event.node_id.get(1..)?.parse().ok().map(NodeId))
    }

    pub fn shown(self, state: &State) -> v1::Event {
        let applied = |event| {
            let shown = view::event(state, self.batch.revision, self.place as u32, self.batch.at, event);
            match &self.batch.actor {
                Some(actor) if shown.actor.is_empty() => v1::Event { actor: actor.to_string(), ..shown },
                _ => shown,
            }
        };
        self.read(applied, Clone::clone)
    }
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
    files: Mutex<Option<files::Files>>,
}

struct Ring {
    batches: VecDeque<Arc<Batch>>,
    /// All events at or above this revision are kept.
    oldest: Revision,
    tip: Revision,
    count: usize,
    tally: Tally,
}

impl Ring {
    fn shorten(&mut self, kept: usize) {
        while self.count > kept
            && let Some(gone) = self.batches.pop_front()
        {
            self.count -= gone.lines().len();
            self.oldest = self.oldest.max(Revision(gone.revision.0 + 1));
        }
    }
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
        Events { ring: Mutex::new(ring), tip: watch::Sender::new(applied), kept, files: Mutex::default() }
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
            ring.shorten(self.kept);
        }
        let tip = ring.tip;
        drop(ring);
        self.tip.send_replace(tip);
    }

    /// Notes that the state has jumped to `revision`.
    pub fn skip_to(&self, revision: Revision) {
        let mut ring = self.ring();
        (ring.oldest, ring.tip) = (Revision(revision.0 + 1), revision);
        drop(ring);
        self.tip.send_replace(revision);
    }

    /// Adds earlier events, which are in order, and are all that the revisions in `complete` have had.
    fn add_earlier(&self, mut events: Vec<v1::Event>, complete: &RangeInclusive<u64>) {
        events.iter_mut().for_each(old_records::complete);
        let batch = |saved: &[v1::Event]| {
            let (revision, at) = (Revision(saved[0].revision), WallTime(saved[0].time_unix_ms.max(0) as u64));
            let actor = Some(&saved[0].actor).filter(|it| !it.is_empty()).map(|it| it.as_str().into());
            (revision, Arc::new(Batch { revision, at, actor, events: Box::default(), saved: saved.into() }))
        };
        let mut earlier: BTreeMap<_, _> =
            events.chunk_by(|one, next| one.revision == next.revision).map(batch).collect();
        let ring = &mut *self.ring();
        earlier.retain(|revision, _| *revision < ring.oldest);
        while let Some(known) = ring.batches.pop_front_if(|batch| batch.revision < ring.oldest) {
            ring.count -= known.lines().len();
            earlier.insert(known.revision, known);
        }
        for batch in earlier.into_values().rev() {
            ring.count += batch.lines().len();
            ring.batches.push_front(batch);
        }
        if complete.contains(&(ring.oldest.0 - 1)) {
            ring.oldest = Revision(*complete.start().max(&1));
        }
        ring.shorten(self.kept);
    }

    /// Whether earlier events are missing for which there is room.
    pub fn may_lack_events(&self) -> bool {
        /// The first entry of every log follows the state that its cluster was created with.
        const FIRST: Revision = Revision(2);
        let ring = self.ring();
        let has_gap = ring.batches.front().is_some_and(|it| it.revision < ring.oldest);
        has_gap || ring.oldest > FIRST && ring.count < self.kept / 2
    }

    /// Returns the last event about `container` that somebody asked for.
    pub fn last_asked(&self, state: &State, container: ContainerId) -> Option<v1::Event> {
        let ring = self.ring();
        let asked = ring.batches.iter().rev().filter(|batch| batch.actor.is_some()).take(SEARCHED);
        asked
            .flat_map(|batch| batch.lines())
            .find(|line| line.container() == Some(container) && line.detail() != "call")
            .map(|line| line.shown(state))
    }

    /// Returns the events from `revision` on, of at most `batches_max` revisions. Errs unless all of them are kept.
    pub fn from(&self, revision: Revision, batches_max: usize) -> Result<Part, Compacted> {
        let was_complete = revision >= self.oldest();
        let (part, oldest) = (self.kept_from(revision, batches_max), self.oldest());
        if was_complete && revision >= oldest { Ok(part) } else { Err(Compacted { oldest }) }
    }

    /// Returns those of them that are kept.
    pub fn kept_from(&self, revision: Revision, batches_max: usize) -> Part {
        let ring = self.ring();
        let first = ring.batches.partition_point(|batch| batch.revision < revision);
        let batches: Vec<Arc<Batch>> = ring.batches.iter().skip(first).take(batches_max).cloned().collect();
        let all = first + batches.len() == ring.batches.len();
        let through = if all { ring.tip } else { batches.last().map_or(ring.tip, |batch| batch.revision) };
        Part { batches, through: through.max(Revision(revision.0.saturating_sub(1))) }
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
        Batch { revision: Revision(revision), at: WallTime(revision), actor: None, events, saved: Box::default() }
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
    fn saved_events_come_back_once_and_a_gap_is_known_until_it_is_filled() {
        let folder = tempfile::tempdir().expect("a folder");
        let cluster =
            cluster::Bootstrap { cluster: cluster::ClusterId(1), settings: Default::default(), members: Vec::new() };
        let state = State::bootstrap(cluster);
        let open = |applied, kept| Events::open(folder.path().to_owned(), Revision(applied), kept);
        let kept = |events: &Events| (seen(&events.kept_from(Revision(0), 99)), events.oldest().0);
        let events = open(1, 100);
        for revisions in [2..=3, 4..=6] {
            events.extend(revisions.map(|revision| entry(revision, 2)));
            events.save(&state);
        }
        // The log still has the entries after the snapshot.
        let events = open(4, 100);
        events.extend((5..=7).map(|revision| entry(revision, 2)));
        assert_eq!(kept(&events), (vec![2, 3, 4, 5, 6, 7], 2));
        events.skip_to(Revision(20));
        events.extend([entry(21, 1)]);
        events.save(&state);
        std::fs::write(folder.path().join("8-20"), "damaged").expect("a file");
        let events = open(21, 100);
        assert_eq!(kept(&events), (vec![2, 3, 4, 5, 6, 7, 21], 21));
        let theirs = [7, 15].map(|revision| v1::Event { revision, ..Default::default() });
        events.fill_gap(theirs.into(), 7..=20);
        assert_eq!(kept(&open(21, 100)), (vec![2, 3, 4, 5, 6, 7, 15, 21], 2));
        assert_eq!(kept(&open(21, 2)), (vec![15, 21], 8));
    }

    #[test]
    fn what_was_dropped_is_said_to_be_gone() {
        let events = Events::new(Revision(0), 4);
        events.extend([entry(1, 2), entry(2, 1), entry(3, 2)]);
        assert_eq!(events.from(Revision(1), 9).err(), Some(Compacted { oldest: Revision(2) }));
        assert_eq!(seen(&events.from(Revision(2), 9).expect("kept")), [2, 3]);
        events.skip_to(Revision(50));
        assert_eq!(events.from(Revision(3), 9).err(), Some(Compacted { oldest: Revision(51) }));
        assert_eq!(*events.tip().borrow(), Revision(50));
    }
}
