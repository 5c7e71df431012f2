//! Decides the fate of containers of policy `pause`, which the guard freezes when their incarnation ends. The next
//! registration names those that were simply running. Only a desired set of the new incarnation thaws them, and only
//! together with a lease; all others are killed as they are. `docs/internals/design/leases.md` has the rules.

use std::sync::Arc;

use cluster::agent::{DesiredItem, Wanted};
use cluster::{End, Incarnation, Moment, OnQuorumLoss, Proof, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::interface::{Effect, PauseState};
use crate::journal::Life;

/// The last incarnations for which each effect was ordered.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    killed: Incarnation,
    thawed: Incarnation,
}

impl Agent {
    /// Whether containers of policy `pause` may be frozen now.
    pub(crate) fn are_paused(&self) -> bool {
        let runs = PauseState::Runs(self.journal.incarnation);
        self.journal.life != Life::Current || self.guard.is_none_or(|guard| guard.latched || guard.pause != runs)
    }

    pub(crate) fn is_paused(&self, key: Key) -> bool {
        self.actual.get(key).is_some_and(|work| work.policy == OnQuorumLoss::Pause) && self.are_paused()
    }

    /// Whether a paused container is still assigned to this node. If it is to stop, it is thawed first and gets its grace.
    pub(crate) fn awaits_thaw(&self, key @ (container, epoch): Key) -> bool {
        self.is_paused(key)
            && self.actual.get(key).is_some_and(|work| work.phase == Phase::Running)
            && self.desired.item(container).is_some_and(|item| item.epoch == epoch && item.wanted == Wanted::Stop)
    }

    /// Returns the policy under which `item` starts here.
    pub(crate) fn policy_for(&self, item: &DesiredItem) -> OnQuorumLoss {
        match item.on_quorum_loss {
            OnQuorumLoss::Pause if !self.guard.is_some_and(|guard| guard.can_pause) => OnQuorumLoss::Stop,
            policy => policy,
        }
    }

    /// Kills the frozen containers that were in the middle of something: the programs that worked for them are dead.
    pub(crate) fn kill_unsettled(&mut self, now: Moment) {
        let is_settled = |key, work: &Work| {
            work.phase == Phase::Running && !self.departures.is_paused(key) && self.disks.are_at_rest(key)
        };
        let unsettled =
            self.actual.keys_where(|key, work| work.policy == OnQuorumLoss::Pause && !is_settled(key, work));
        let incarnation = self.journal.incarnation;
        if unsettled.is_empty() || std::mem::replace(&mut self.pauses.killed, incarnation) == incarnation {
            return;
        }
        self.stop_all(now, |key, _| unsettled.contains(&key));
        self.out.push(Effect::KillPaused { incarnation, spared: self.running_pauses() });
    }

    /// Closes the epochs that the guard has killed. Their starter may hang before it tells of their end.
    pub(crate) fn close_killed(&mut self, now: Moment) {
        if self.guard.is_some_and(|guard| guard.alive && guard.pause == PauseState::Nothing) && !self.actual.is_empty()
        {
            for key in self.running_pauses().iter() {
                self.kill(now, *key, End::Stopped);
            }
        }
    }

    /// Returns the epochs to name in a registration, and for how long they have been frozen.
    pub(crate) fn paused(&self, now: Moment) -> (Arc<[Key]>, Span) {
        let is_recorded = self.is_same_boot() && self.journal.life == Life::Over(Some(Proof::Guard));
        let paused = self.running_pauses();
        match self.guard.map(|guard| guard.pause) {
            Some(PauseState::Frozen { since }) if is_recorded && !paused.is_empty() => (paused, now.since(since)),
            _ => Default::default(),
        }
    }

    /// Orders the thaw once the incarnation has a lease, and everything that it does not want is being killed.
    pub(crate) fn thaw(&mut self, now: Moment) {
        let incarnation = self.journal.incarnation;
        let is_due = self.guard.is_some_and(|guard| guard.can_pause && guard.thaw_wanted < incarnation);
        if !is_due || self.pauses.thawed == incarnation || !self.may_start(now) {
            return;
        }
        let spared = match planted!("thaw-without-adoption") {
            true => self.actual.keys_where(|_, work| work.policy == OnQuorumLoss::Pause).into(),
            false => self.running_pauses(),
        };
        let pauses = |item: &DesiredItem| item.on_quorum_loss == OnQuorumLoss::Pause && item.wanted != Wanted::Stop;
        if !spared.is_empty() || self.desired.items().any(pauses) {
            self.pauses.thawed = incarnation;
            self.out.push(Effect::Thaw { incarnation, spared });
        }
    }

    fn running_pauses(&self) -> Arc<[Key]> {
        self.actual.keys_where(|_, work| work.policy == OnQuorumLoss::Pause && work.phase == Phase::Running).into()
    }
}
