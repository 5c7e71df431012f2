//! The source's side of a live migration. The driver freezes the container and sends its memory. This module then
//! decides whether the container is killed or runs on. The kill is the point of no return. It needs the target's
//! confirmation, an order that still stands, and a lease. Each attempt begins at most once, even across restarts of the
//! agent. Otherwise the target could hold memory that is outdated, because the container has run on since it was sent.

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

/// The live migrations of which this node is the source. An attempt is identified by a revision.
#[derive(Clone, Debug)]
pub(crate) struct Departures {
    /// The incarnation that the journal had when this agent started.
    inherited_incarnation: Incarnation,
    /// The newest revision that an earlier agent has acted on. It may have begun any attempt up to that.
    inherited_revision: Revision,
    by_epoch: BTreeMap<Key, Departure>,
}

#[derive(Clone, Copy, Debug)]
struct Departure {
    attempt: Revision,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The attempt waits until the journal is on disk up to `record`. The revision of the order is then on disk too.
    AwaitingJournal { record: u64 },
    /// The driver was told to send the memory.
    Sending { since: Moment },
    /// The attempt hangs because its storage is lost. The failure is being reported, and the driver has not answered.
    GivenUp,
    /// The container runs on, and that is being reported.
    RunsOn,
}

/// The reason for which the leader has ordered an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The container is to go on at the target.
    Move,
    /// The memory is sent only as a trial, and the container runs on here.
    Rehearsal,
}

impl Departures {
    /// Returns the state of a new agent that has found `journal`.
    pub fn after(journal: &Journal) -> Departures {
        Departures {
            inherited_incarnation: journal.incarnation,
            inherited_revision: journal.revision,
            by_epoch: BTreeMap::new(),
        }
    }

    /// Whether a live migration may have frozen the container.
    pub fn is_paused(&self, key: Key) -> bool {
        matches!(self.step(key), Some(Step::Sending { .. } | Step::GivenUp))
    }

    fn step(&self, key: Key) -> Option<Step> {
        self.by_epoch.get(&key).map(|departure| departure.step)
    }

    fn set_step(&mut self, key: Key, attempt: Revision, step: Step) {
        self.by_epoch.insert(key, Departure { attempt, step });
    }
}

impl Agent {
    /// Begins to send the memory of a container, if `item` asks for that and the attempt may begin.
    pub(crate) fn advance_departure(&mut self, now: Moment, item: &DesiredItem) {
        let DesiredItem { container, epoch, .. } = *item;
        let key = (container, epoch);
        let Some(spec) = self.desired.spec(item.spec) else { return };
        let order = spec.live.as_deref().cloned();
        let Some(LiveOrder::Send { attempt, receiver, pause_max, pre_copy_max, .. }) = order else { return };
        if !self.actual.is_running(key) {
            return;
        }
        if !self.is_departing(key) {
            self.departures.set_step(key, attempt, Step::AwaitingJournal { record: self.written });
        }
        let Some(Step::AwaitingJournal { record }) = self.departures.step(key) else { return };

        // An earlier agent may have sent memory for this attempt, and the container has run on since. If the attempt
        // went on, the target could resume that outdated memory.
        let may_have_begun_before = self.departures.inherited_incarnation == self.journal.incarnation
            && attempt <= self.departures.inherited_revision;
        if may_have_begun_before {
            self.fail_attempt(now, key, attempt, "the agent of its node was restarted");
            return;
        }
        // Wait until the revision of the order is on disk, because the next agent needs it for the check above.
        if self.durable < record {
            return;
        }
        if !self.may_start(now) || self.is_paused(key) {
            return;
        }
        self.departures.set_step(key, attempt, Step::Sending { since: now });
        self.out.push(Effect::Depart { container, epoch, attempt, receiver, pause_max, pre_copy_max });
    }

    /// Takes the driver's event that the container is frozen and the target has confirmed its memory. Kills the
    /// container if it is still to move, and otherwise lets it run on.
    pub(crate) fn take_memory_sent(&mut self, now: Moment, key: Key, attempt: Revision) {
        let (container, epoch) = key;
        let step = self.departures.step(key);
        // An attempt that was reported as failed must not succeed after all, whatever the desired set still says.
        let may_succeed = self.actual.is_running(key) && step != Some(Step::GivenUp);
        let purpose = if may_succeed { self.ordered_purpose(key, attempt) } else { None };

        // The kill is the point of no return. It gets no grace, because that would thaw the container, and whatever
        // it did then would be missing from the memory at the target.
        if purpose == Some(Purpose::Move) && self.may_start(now) {
            if planted!("runs-on-after-it-was-sent") {
                self.out.push(Effect::Resume { container, epoch });
            }
            self.departures.by_epoch.remove(&key);
            self.stop(now, key, End::HandedOver { attempt }, Span::ZERO);
            return;
        }

        self.out.push(Effect::Resume { container, epoch });
        match step {
            Some(Step::Sending { since }) if purpose == Some(Purpose::Rehearsal) => {
                let took = Span::millis(now.since(since).as_millis());
                self.report_runs_on(now, key, attempt, Reported::Rehearsed { attempt, took });
            }
            Some(Step::GivenUp) => self.fail_attempt(now, key, attempt, STORAGE_LOST),
            _ => self.fail_attempt(now, key, attempt, "its node had no lease when the memory was sent"),
        }
    }

    /// Gives up the attempts that hang with a lost storage, so that the leader can move their containers by restart.
    pub(crate) fn give_up_hung_departures(&mut self, now: Moment) {
        let mut hung = Vec::new();
        for (&key, departure) in &self.departures.by_epoch {
            if matches!(departure.step, Step::Sending { .. }) && self.has_lost_storage(key) {
                hung.push((key, departure.attempt));
            }
        }
        for (key, attempt) in hung {
            self.fail_attempt(now, key, attempt, STORAGE_LOST);
            // The driver has not answered, so the container may still be frozen.
            self.departures.set_step(key, attempt, Step::GivenUp);
        }
    }

    fn has_lost_storage(&self, (container, _): Key) -> bool {
        let Some(item) = self.desired.item(container) else { return false };
        let Some(spec) = self.desired.spec(item.spec) else { return false };
        self.outages.has_lost_storage_of(spec)
    }

    /// Reports that the attempt has failed, but that another attempt may succeed.
    fn fail_attempt(&mut self, now: Moment, key: Key, attempt: Revision, reason: &str) {
        let refused = false;
        self.report_not_live(now, key, attempt, reason.into(), refused);
    }

    /// Reports that the attempt has failed and the container runs on. With `refused`, another attempt would fail alike.
    pub(crate) fn report_not_live(
        &mut self,
        now: Moment,
        key: Key,
        attempt: Revision,
        reason: Arc<str>,
        refused: bool,
    ) {
        let (container, epoch) = key;
        self.say_about((container, epoch), format!("cannot migrate live: {reason}"));
        self.report_runs_on(now, key, attempt, Reported::NotLive { attempt, reason, refused });
    }

    /// Ends the attempt, and sends `report` about it unless the container has ended meanwhile.
    fn report_runs_on(&mut self, now: Moment, key: Key, attempt: Revision, report: Reported) {
        self.departures.set_step(key, attempt, Step::RunsOn);
        if let Some(work) = self.actual.get(key)
            && work.phase == Phase::Running
        {
            self.reports.report_migration(now, key, work.policy, report);
        }
    }

    /// Forgets the attempts that are over, and their reports.
    pub(crate) fn forget_departures(&mut self) {
        let mut finished = Vec::new();
        for (&key, departure) in &self.departures.by_epoch {
            let is_finished = match departure.step {
                // The driver still works on these, so they stay until it has answered or the epoch is gone.
                Step::Sending { .. } | Step::GivenUp => !self.actual.contains(key),
                Step::AwaitingJournal { .. } | Step::RunsOn => self.ordered_purpose(key, departure.attempt).is_none(),
            };
            if is_finished {
                finished.push(key);
            }
        }
        for key in finished {
            self.departures.by_epoch.remove(&key);
            self.reports.retract_migration(key);
        }
    }

    /// Returns the purpose of the attempt, or `None` if the desired set no longer orders it.
    fn ordered_purpose(&self, key: Key, attempt: Revision) -> Option<Purpose> {
        let spec = self.desired.spec_if_wanted(key, Wanted::Run)?;
        let Some(LiveOrder::Send { attempt: ordered, rehearses, .. }) = spec.live.as_deref() else { return None };
        if *ordered != attempt {
            return None;
        }
        Some(if *rehearses { Purpose::Rehearsal } else { Purpose::Move })
    }

    /// Whether this node is the source of an attempt to migrate this epoch live.
    pub(crate) fn is_departing(&self, key: Key) -> bool {
        self.departures.by_epoch.contains_key(&key)
    }
}
