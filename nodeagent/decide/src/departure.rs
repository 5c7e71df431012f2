//! The source's side of a live migration: has the container frozen and its memory sent, then kills it or lets it run
//! on.
//! The kill is the point of no return. It needs the target's confirmation, an order that still stands, and a lease.
//! An attempt is begun once, even across restarts of the agent: a target must never hold memory that has run on.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{DesiredItem, Wanted};
use cluster::command::Reported;
use cluster::{End, Incarnation, LiveOrder, Moment, Revision, Span};
use planted::planted;

use crate::actual::{Key, Phase};
use crate::agent::Agent;
use crate::interface::Effect;
use crate::journal::Journal;

const STORAGE_LOST: &str = "its node has lost the storage";

#[derive(Clone, Debug)]
pub(crate) struct Departures {
    /// The newest revision that an earlier agent has acted on. It may have begun any attempt up to that.
    inherited: (Incarnation, Revision),
    all: BTreeMap<Key, Departure>,
}

#[derive(Clone, Copy, Debug)]
struct Departure {
    attempt: Revision,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Waits until this record is on disk, and with it the revision of the order.
    Noting(u64),
    /// Since this moment.
    Sending(Moment),
    /// It hangs with its storage. The failure is being reported, and the driver has yet to answer.
    GivenUp,
    /// The container runs on, and that is being reported.
    RunsOn,
}

impl Departures {
    pub fn after(journal: &Journal) -> Departures {
        Departures { inherited: (journal.incarnation, journal.revision), all: BTreeMap::new() }
    }

    /// Whether the container may be frozen now.
    pub fn is_paused(&self, key: Key) -> bool {
        self.all.get(&key).is_some_and(|departure| matches!(departure.step, Step::Sending(_) | Step::GivenUp))
    }
}

impl Agent {
    /// Takes the next step of a live migration, if `item` asks for one.
    pub(crate) fn move_live(&mut self, now: Moment, item: &DesiredItem) {
        let key @ (container, epoch) = (item.container, item.epoch);
        let order = self.desired.spec(item.spec).and_then(|spec| spec.live.as_deref());
        let Some(LiveOrder::Send { attempt, receiver, pause_max, pre_copy_max, .. }) = order.cloned() else { return };
        if !self.actual.get(key).is_some_and(|work| work.phase == Phase::Running) {
            return;
        }
        let (incarnation, seen) = self.departures.inherited;
        let noting = Departure { attempt, step: Step::Noting(self.written) };
        let departure = *self.departures.all.entry(key).or_insert(noting);
        let Step::Noting(record) = departure.step else { return };
        if incarnation == self.journal.incarnation && attempt <= seen {
            return self.stay(now, key, attempt, "the agent of its node was restarted".into(), false);
        }
        if self.durable >= record && self.may_start(now) && !self.is_paused(key) {
            self.departures.all.insert(key, Departure { attempt, step: Step::Sending(now) });
            self.out.push(Effect::Depart { container, epoch, attempt, receiver, pause_max, pre_copy_max });
        }
    }

    /// The container is frozen, and the target has confirmed its memory.
    pub(crate) fn sent(&mut self, now: Moment, key @ (container, epoch): Key, attempt: Revision) {
        let runs = self.actual.get(key).is_some_and(|work| work.phase == Phase::Running);
        let is_given_up = self.departures.all.get(&key).is_some_and(|departure| departure.step == Step::GivenUp);
        let rehearses = self.rehearses(key, attempt).filter(|_| runs && !is_given_up);
        if rehearses == Some(false) && self.may_start(now) {
            if planted!("runs-on-after-it-was-sent") {
                self.out.push(Effect::Resume { container, epoch });
            }
            self.departures.all.remove(&key);
            return self.stop(now, key, End::HandedOver { attempt }, Span::ZERO);
        }
        self.out.push(Effect::Resume { container, epoch });
        match self.departures.all.get(&key).map(|departure| departure.step) {
            Some(Step::Sending(since)) if rehearses == Some(true) => {
                let took = Span::millis(now.since(since).as_millis());
                self.run_on(now, key, attempt, Reported::Rehearsed { attempt, took });
            }
            Some(Step::GivenUp) => self.stay(now, key, attempt, STORAGE_LOST.into(), false),
            _ => self.stay(now, key, attempt, "its node had no lease when the memory was sent".into(), false),
        }
    }

    /// Gives up the attempts that hang with a lost storage, so that the leader can move their containers by restart.
    pub(crate) fn give_up_hung_departures(&mut self, now: Moment) {
        let sending = self.departures.all.iter().filter(|(_, it)| matches!(it.step, Step::Sending(_)));
        for (key, attempt) in sending.map(|(key, it)| (*key, it.attempt)).collect::<Vec<_>>() {
            let spec = self.desired.item(key.0).and_then(|item| self.desired.spec(item.spec));
            if spec.is_some_and(|spec| self.outages.hangs(spec)) {
                self.stay(now, key, attempt, STORAGE_LOST.into(), false);
                self.departures.all.insert(key, Departure { attempt, step: Step::GivenUp });
            }
        }
    }

    /// Reports that the attempt has failed and the container runs on.
    pub(crate) fn stay(&mut self, now: Moment, key: Key, attempt: Revision, reason: Arc<str>, refused: bool) {
        self.say(format!("{} {} cannot migrate live: {reason}", key.0, key.1));
        self.run_on(now, key, attempt, Reported::NotLive { attempt, reason, refused });
    }

    fn run_on(&mut self, now: Moment, key: Key, attempt: Revision, report: Reported) {
        self.departures.all.insert(key, Departure { attempt, step: Step::RunsOn });
        if let Some(work) = self.actual.get(key).filter(|work| work.phase == Phase::Running) {
            self.reports.say_aside(now, key, work.policy, report);
        }
    }

    /// Forgets attempts that are no longer ordered. One that is being sent stays until the driver has answered.
    pub(crate) fn forget_departures(&mut self) {
        let is_over = |key: Key, it: &Departure| match it.step {
            Step::Sending(_) | Step::GivenUp => self.actual.get(key).is_none(),
            Step::Noting(_) | Step::RunsOn => self.rehearses(key, it.attempt).is_none(),
        };
        let all = self.departures.all.iter();
        let over: Vec<Key> = all.filter(|(key, it)| is_over(**key, it)).map(|(key, _)| *key).collect();
        for key in over {
            self.departures.all.remove(&key);
            self.reports.retract_aside(key);
        }
    }

    /// Returns whether the attempt is only a rehearsal; `None` if it is no longer ordered.
    fn rehearses(&self, (container, epoch): Key, attempt: Revision) -> Option<bool> {
        let item = self.desired.item(container).filter(|item| item.epoch == epoch && item.wanted == Wanted::Run);
        match self.desired.spec(item?.spec)?.live.as_deref()? {
            LiveOrder::Send { attempt: ordered, rehearses, .. } if *ordered == attempt => Some(*rehearses),
            _ => None,
        }
    }

    pub(crate) fn is_departing(&self, key: Key) -> bool {
        self.departures.all.contains_key(&key)
    }
}
