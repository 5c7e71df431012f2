//! Tracks what runs on this node: every epoch of every container, and how far it has come. An epoch leaves the list only when
//! its closing is on disk. `reconcile` compares the list with what is wanted.

use std::collections::BTreeMap;

use cluster::{ContainerId, End, Epoch, Incarnation, Moment, OnQuorumLoss, Span};

use crate::journal::Begun;

/// Identifies one epoch of one container.
pub type Key = (ContainerId, Epoch);

/// One epoch of one container on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    pub incarnation: Incarnation,
    pub policy: OnQuorumLoss,
    pub stop_grace: Span,
    pub phase: Phase,
}

/// The state of an epoch. It only moves down this list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The intent to start the epoch is being written, as the journal record `intent`. The driver has no order yet.
    Beginning {
        intent: u64,
    },
    /// The driver was told to start it.
    Starting,
    Running,
    /// The intent to stop it is being written, as the journal record `intent`, so that the next agent goes on stopping
    /// it. The driver was not yet told to stop it.
    Halting {
        intent: u64,
    },
    /// The driver was told to stop it. There is no way back *(handover)*. `end` is the reason to report, and `repeat_at`
    /// the time at which a failed stop is repeated.
    Stopping {
        end: End,
        repeat_at: Option<Moment>,
    },
    /// Nothing of it is left. Its closing is being written, as the journal record `record`.
    Closing {
        end: End,
        record: u64,
    },
}

#[derive(Clone, Debug, Default)]
pub struct Actual {
    works: BTreeMap<Key, Work>,
}

impl Actual {
    /// Returns the epochs in ascending order of container and epoch.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &Work)> {
        self.works.iter().map(|(key, work)| (*key, work))
    }

    pub fn get(&self, key: Key) -> Option<&Work> {
        self.works.get(&key)
    }

    pub fn get_mut(&mut self, key: Key) -> Option<&mut Work> {
        self.works.get_mut(&key)
    }

    pub fn insert(&mut self, key: Key, work: Work) {
        self.works.insert(key, work);
    }

    pub fn remove(&mut self, key: Key) -> Option<Work> {
        self.works.remove(&key)
    }

    pub fn is_empty(&self) -> bool {
        self.works.is_empty()
    }

    pub fn contains(&self, key: Key) -> bool {
        self.works.contains_key(&key)
    }

    pub fn is_running(&self, key: Key) -> bool {
        self.get(key).is_some_and(|work| work.phase == Phase::Running)
    }

    pub fn has_policy(&self, key: Key, policy: OnQuorumLoss) -> bool {
        self.get(key).is_some_and(|work| work.policy == policy)
    }

    /// Returns the stop grace of an epoch, or zero if it is not here.
    pub fn stop_grace(&self, key: Key) -> Span {
        self.get(key).map_or(Span::ZERO, |work| work.stop_grace)
    }

    /// Sets the phase of an epoch, if it is here.
    pub fn set_phase(&mut self, key: Key, phase: Phase) {
        if let Some(work) = self.get_mut(key) {
            work.phase = phase;
        }
    }

    /// Whether any epoch of `container` is here, including those that are ending.
    pub fn has(&self, container: ContainerId) -> bool {
        let all_epochs = (container, Epoch(0))..=(container, Epoch(u64::MAX));
        self.works.range(all_epochs).next().is_some()
    }

    /// Returns the keys of the epochs that `is_selected` accepts, in ascending order.
    pub fn keys_where(&self, is_selected: impl Fn(Key, &Work) -> bool) -> Vec<Key> {
        self.iter().filter(|(key, work)| is_selected(*key, work)).map(|(key, _)| key).collect()
    }
}

impl Work {
    /// Whether it runs or will run, and nobody has ordered its end.
    pub fn is_living(&self) -> bool {
        matches!(self.phase, Phase::Beginning { .. } | Phase::Starting | Phase::Running)
    }

    /// Whether the epoch is not closing, and the driver has no order to stop it yet.
    pub fn has_no_stop_order(&self) -> bool {
        self.is_living() || matches!(self.phase, Phase::Halting { .. })
    }

    /// Returns the time at which its failed stop is to be repeated.
    pub fn next_stop_retry(&self) -> Option<Moment> {
        match self.phase {
            Phase::Stopping { repeat_at, .. } => repeat_at,
            _ => None,
        }
    }
}

impl Begun {
    /// Returns the entry of [`Actual`] for this begun epoch.
    pub(crate) fn work(self, phase: Phase) -> Work {
        Work { incarnation: self.incarnation, policy: self.policy, stop_grace: self.stop_grace, phase }
    }
}
