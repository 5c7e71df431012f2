//! Decides whether containers of policy `pause` are thawed or killed. The guard freezes them when their incarnation
//! ends. The next registration lists those that were running with no operation under way. A container is thawed only
//! when the new incarnation has a lease and its desired set includes the container. All others are killed while frozen.
//! `docs/internals/design/leases.md` has the rules.

use std::sync::Arc;

use cluster::agent::{DesiredItem, Wanted};
use cluster::{End, Incarnation, Moment, OnQuorumLoss, Proof, Span};
use planted::planted;

use crate::actual::{Key, Phase, Work};
use crate::agent::Agent;
use crate::interface::{Effect, PauseState};
use crate::journal::Life;

/// Remembers the orders about `pause` containers, because each is given once for an incarnation.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    /// The last incarnation for which `Effect::KillPaused` was ordered.
    killed: Incarnation,
    /// The last incarnation for which `Effect::Thaw` was ordered.
    thawed: Incarnation,
}

impl Agent {
    /// Whether containers of policy `pause` may be frozen now. They count as frozen unless the guard's slot shows that
    /// they run under the current incarnation.
    pub(crate) fn are_paused(&self) -> bool {
        let Some(guard) = self.guard else { return true };
        let has_ended = self.journal.life != Life::Current || guard.latched;
        has_ended || guard.pause != PauseState::Runs(self.journal.incarnation)
    }

    /// Whether this epoch is of policy `pause` and may be frozen now.
    pub(crate) fn is_paused(&self, key: Key) -> bool {
        self.actual.has_policy(key, OnQuorumLoss::Pause) && self.are_paused()
    }

    /// Whether a frozen container is still assigned to this node and is to stop. It is thawed first, so that it gets its
    /// grace.
    pub(crate) fn awaits_thaw(&self, key: Key) -> bool {
        if !self.is_paused(key) || !self.actual.is_running(key) {
            return false;
        }
        self.desired.item_of_epoch(key).is_some_and(|item| item.wanted == Wanted::Stop)
    }

    /// Returns the policy under which `item` starts here.
    pub(crate) fn policy_for(&self, item: &DesiredItem) -> OnQuorumLoss {
        let guard_can_pause = self.guard.is_some_and(|guard| guard.can_pause);
        match item.on_quorum_loss {
            // A guard that cannot freeze the container must kill it, or it would run on after the lease.
            OnQuorumLoss::Pause if !guard_can_pause => OnQuorumLoss::Stop,
            policy => policy,
        }
    }

    /// Kills the `pause` containers that had an operation under way when their incarnation ended: see `is_settled`.
    /// They cannot go on after a thaw, because the programs that carried out the operation are dead.
    pub(crate) fn kill_unsettled_pauses(&mut self, now: Moment) {
        let unsettled =
            self.actual.keys_where(|key, work| work.policy == OnQuorumLoss::Pause && !self.is_settled(key, work));
        let incarnation = self.journal.incarnation;
        if unsettled.is_empty() || self.pauses.killed == incarnation {
            return;
        }
        self.pauses.killed = incarnation;
        self.kill_where(now, |key, _| unsettled.contains(&key));
        // The stops above may queue behind an order that hangs in the frozen container. `KillPaused` does not queue.
        self.out.push(Effect::KillPaused { incarnation, spared: self.running_pauses() });
    }

    /// Whether the container simply runs: no start, stop, live migration or step with a shared disk is under way.
    fn is_settled(&self, key: Key, work: &Work) -> bool {
        work.phase == Phase::Running && !self.departures.is_paused(key) && self.disks.are_at_rest(key)
    }

    /// Ends the epochs of policy `pause` if the guard has killed them. The agent does not wait for their `Exited`
    /// events, because the process that would report them may hang.
    pub(crate) fn end_pauses_killed_by_guard(&mut self, now: Moment) {
        let none_is_left = self.guard.is_some_and(|guard| guard.alive && guard.pause == PauseState::Nothing);
        if !none_is_left || self.actual.is_empty() {
            return;
        }
        for &key in self.running_pauses().iter() {
            self.kill(now, key, End::Stopped);
        }
    }

    /// Returns the frozen epochs that the next incarnation asks to adopt, and for how long they have been frozen.
    pub(crate) fn pauses_to_adopt(&self, now: Moment) -> (Arc<[Key]>, Span) {
        // The cluster takes a registration with frozen epochs as the guard's proof of the end *(p2)*. So the journal
        // must have that proof, from this boot.
        let has_guard_proof = self.is_same_boot() && self.journal.life == Life::Over(Some(Proof::Guard));
        let epochs = self.running_pauses();
        if has_guard_proof
            && !epochs.is_empty()
            && let Some(guard) = self.guard
            && let PauseState::Frozen { since } = guard.pause
        {
            return (epochs, now.since(since));
        }
        (Arc::default(), Span::ZERO)
    }

    /// Orders the guard to let `pause` containers run under this incarnation. The caller has already ordered the kill of
    /// those that the desired set omits.
    pub(crate) fn thaw(&mut self, now: Moment) {
        let incarnation = self.journal.incarnation;
        let Some(guard) = self.guard else { return };
        let was_ordered = guard.thaw_wanted >= incarnation || self.pauses.thawed == incarnation;
        if !guard.can_pause || was_ordered {
            return;
        }
        // Without a lease, the cluster may be starting these containers elsewhere *(p3)*.
        if !self.may_start(now) {
            return;
        }

        // Only epochs that still count as running are spared. The others may have a successor on another node.
        let spared = if planted!("thaw-without-adoption") {
            self.actual.keys_where(|_, work| work.policy == OnQuorumLoss::Pause).into()
        } else {
            self.running_pauses()
        };
        // A new `pause` container needs the thaw too, because it cannot start before that.
        if spared.is_empty() && !self.wants_pause_container() {
            return;
        }
        self.pauses.thawed = incarnation;
        self.out.push(Effect::Thaw { incarnation, spared });
    }

    /// Whether the desired set has a container of policy `pause` that is not to stop.
    fn wants_pause_container(&self) -> bool {
        self.desired.items().any(|item| item.on_quorum_loss == OnQuorumLoss::Pause && item.wanted != Wanted::Stop)
    }

    /// Returns the epochs of policy `pause` in the phase `Running`, whether they are frozen or not.
    fn running_pauses(&self) -> Arc<[Key]> {
        self.actual.keys_where(|_, work| work.policy == OnQuorumLoss::Pause && work.phase == Phase::Running).into()
    }
}
