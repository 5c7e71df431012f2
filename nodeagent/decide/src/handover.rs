//! The target's side of a handover: gets resources, template and storage ready, and leaves the volume alone *(10)*.
//! Reports the result once for each epoch. The source only stops the container, unless the move is live (`departure`).

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{DesiredItem, Wanted};
use cluster::command::Reported;
use cluster::{LiveOrder, Moment};
use planted::planted;

use crate::actual::Key;
use crate::agent::Agent;
use crate::interface::{Effect, Happened};

/// The preparations that were ordered from the driver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Preparations {
    /// Keyed by the container and the epoch that is handed over. The value is this node's part in a live migration.
    ordered: BTreeMap<Key, Option<Arc<LiveOrder>>>,
}

impl Agent {
    /// Orders the preparation that `item` asks for, unless it is already ordered.
    pub(crate) fn prepare(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        let Some(spec) = self.desired.spec(item.spec).cloned() else { return };

        // The preparation for an earlier attempt may hold outdated memory, because the container has run on at its
        // source. Resuming from that memory would undo what the container has done since.
        let is_for_other_attempt = self.preparations.ordered.get(&key).is_some_and(|live| *live != spec.live);
        if is_for_other_attempt && !planted!("memory-of-a-failed-attempt-used") {
            self.undo_preparation(key);
        }

        if self.preparations.ordered.contains_key(&key) || !self.may_start(now) {
            return;
        }
        self.preparations.ordered.insert(key, spec.live.clone());
        self.out.push(Effect::Prepare { container: item.container, epoch: item.epoch, spec });
    }

    /// Passes the result of a preparation on to the leader, unless the preparation was dropped meanwhile.
    pub(crate) fn report_preparation(&mut self, now: Moment, key: Key, result: Happened) {
        if !self.preparations.ordered.contains_key(&key) {
            return;
        }
        let report = match result {
            Happened::CannotPrepare { reason } => Reported::CannotPrepare { reason },
            Happened::Receiving { attempt, receiver } => Reported::Receiving { attempt, receiver },
            Happened::NotLive { attempt, reason, refused } => Reported::NotLive { attempt, reason, refused },
            _ => Reported::Prepared,
        };
        let (container, _) = key;
        let policy = self.desired.item(container).map(|item| item.on_quorum_loss).unwrap_or_default();
        self.reports.report_state(now, key, policy, report);
    }

    /// Drops the preparations that the desired set no longer asks for.
    pub(crate) fn drop_stale_preparations(&mut self) {
        let stale: Vec<Key> =
            self.preparations.ordered.keys().copied().filter(|key| !self.is_preparation_wanted(*key)).collect();
        for key in stale {
            // If the handover went through, the start of the container uses what was prepared, so that must stay.
            let (container, epoch) = key;
            let item = self.desired.item(container);
            let starts_here = item.is_some_and(|item| item.wanted == Wanted::Run && item.epoch >= epoch);
            if starts_here {
                self.forget_preparation(key);
            } else {
                self.undo_preparation(key);
            }
        }
    }

    fn is_preparation_wanted(&self, key: Key) -> bool {
        self.desired.item_of_epoch(key).is_some_and(|item| item.wanted == Wanted::Prepare)
    }

    pub(crate) fn undo_all_preparations(&mut self) {
        let keys: Vec<Key> = self.preparations.ordered.keys().copied().collect();
        for key in keys {
            self.undo_preparation(key);
        }
    }

    /// Forgets a preparation, and has the driver release what it holds.
    fn undo_preparation(&mut self, key: Key) {
        self.forget_preparation(key);
        let (container, epoch) = key;
        self.out.push(Effect::Unprepare { container, epoch });
    }

    fn forget_preparation(&mut self, key: Key) {
        self.preparations.ordered.remove(&key);
        self.reports.retract(key);
    }
}
