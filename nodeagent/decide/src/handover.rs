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

/// Preparations by container and the epoch that is handed over.
#[derive(Clone, Debug, Default)]
pub(crate) struct Preparations {
    /// Each with its part in a live migration. Another attempt needs another preparation.
    ordered: BTreeMap<Key, Option<Arc<LiveOrder>>>,
}

impl Agent {
    pub(crate) fn prepare(&mut self, now: Moment, item: &DesiredItem) {
        let key = (item.container, item.epoch);
        let Some(spec) = self.desired.spec(item.spec).cloned() else { return };
        if self.preparations.ordered.get(&key).is_some_and(|live| *live != spec.live)
            && !planted!("memory-of-a-failed-attempt-used")
        {
            self.drop_preparation(key, false);
        }
        if self.preparations.ordered.contains_key(&key) || !self.may_start(now) {
            return;
        }
        self.preparations.ordered.insert(key, spec.live.clone());
        self.out.push(Effect::Prepare { container: key.0, epoch: key.1, spec });
    }

    pub(crate) fn prepared(&mut self, now: Moment, key: Key, what: Happened) {
        if !self.preparations.ordered.contains_key(&key) {
            return;
        }
        let word = match what {
            Happened::CannotPrepare { reason } => Reported::CannotPrepare { reason },
            Happened::Receiving { attempt, receiver } => Reported::Receiving { attempt, receiver },
            Happened::NotLive { attempt, reason, refused } => Reported::NotLive { attempt, reason, refused },
            _ => Reported::Prepared,
        };
        let policy = self.desired.item(key.0).map(|item| item.on_quorum_loss).unwrap_or_default();
        self.reports.say(now, key, policy, word);
    }

    /// Undoes preparations for handovers that were cancelled. A start of the next epoch uses them up instead.
    pub(crate) fn drop_stale_preparations(&mut self) {
        let wanted = |key: &Key, wants: fn(Wanted) -> bool| {
            self.desired.item(key.0).is_some_and(|item| wants(item.wanted) && item.epoch >= key.1)
        };
        let stale: Vec<(Key, bool)> = self
            .preparations
            .ordered
            .keys()
            .filter(|key| {
                !self.desired.item(key.0).is_some_and(|item| item.wanted == Wanted::Prepare && item.epoch == key.1)
            })
            .map(|key| (*key, wanted(key, |wanted| wanted == Wanted::Run)))
            .collect();
        for (key, used) in stale {
            self.drop_preparation(key, used);
        }
    }

    pub(crate) fn drop_preparations(&mut self) {
        for key in self.preparations.ordered.clone().into_keys() {
            self.drop_preparation(key, false);
        }
    }

    fn drop_preparation(&mut self, key: Key, used: bool) {
        self.preparations.ordered.remove(&key);
        self.reports.retract(key);
        if !used {
            self.out.push(Effect::Unprepare { container: key.0, epoch: key.1 });
        }
    }
}
