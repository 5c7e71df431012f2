//! Handles containers that fail: each is restarted on its node, then moved to another, then held, each within a
//! budget.
//! Rule: what a node did to the container costs it nothing, and every step makes an event that says what comes next.
//! See docs/guides/health-checks.md.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::node_history::Failed;
use super::{Done, Outcome, Step, valid, wrong_state};
use crate::command::{HealthChange, reworded};
use crate::event::Event;
use crate::model::container::{
    Assignment, Class, Container, Desired, Exit, Order, Placement, RestartCondition, Unplaced,
};
use crate::model::decision::Trigger;
use crate::model::failures::{
    CARRIER_NODES, CARRIER_WITHIN, FAILOVERS_USUAL, Failover, HELD_RETRY, LOST_UNNOTICED, REBOOT_FAILS_WITHIN,
};
use crate::model::health::HealthPolicy;
use crate::model::ids::{ContainerId, NodeId};
use crate::model::names::Names;
use crate::model::reason::{Reason, StoredReason};
use crate::model::time::WallTime;
use crate::query::failures::{failovers_used, has_failed_on, is_free, unused_failover};
use crate::query::groups::is_optional;
use crate::query::placement::{self, Unplaceable};
use crate::state::Claim;

/// Whether a held container is tried again by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// Every [`HELD_RETRY`], unless its priority is 0.
    Later,
    Never,
}

impl Step<'_> {
    /// Its first process ended without a request.
    pub(super) fn ended(&mut self, mut container: Container, on: NodeId, exit: Exit) {
        let started = self.state.status(container.id).map(|status| status.started);
        match exit {
            Exit::PoweredOff => {
                container.desired = Desired::Stopped;
                return self.unplace(container, Unplaced::Stopped);
            }
            Exit::Rebooted if !started.is_some_and(|at| at.is_within(REBOOT_FAILS_WITHIN, self.state.clock())) => {
                return self.unplace(container, Unplaced::Moving { from: on });
            }
            _ => {}
        }
        let wanted = match container.spec.restart.condition {
            RestartCondition::Always => true,
            RestartCondition::OnFailure => !exit.is_success(),
            RestartCondition::Never => false,
        };
        let end = Reason::Ended { node: self.state.node_name(on), exit };
        if !wanted {
            return self.hold(container, Reason::NoRestartWanted { cause: end.into() }, Retry::Never);
        }
        self.failed(container, on, end, Unplaced::Ended { on, exit });
    }

    /// Its node stopped it because its probes failed. The restart condition does not apply, because the probes were set
    /// on purpose.
    pub(super) fn unhealthy(&mut self, container: Container, on: NodeId, reason: &Arc<str>) {
        let what = Reason::Unhealthy { node: self.state.node_name(on), fault: Arc::clone(reason) };
        self.failed(container, on, what, Unplaced::Unhealthy { on, reason: Arc::clone(reason) });
    }

    pub(super) fn set_health(&mut self, id: ContainerId, change: &HealthChange) -> Outcome {
        let mut container = self.container(id)?;
        let HealthChange { probes, grace, failures } = change;
        let before = &container.spec.health;
        let health = HealthPolicy {
            probes: probes.clone().unwrap_or_else(|| Arc::clone(&before.probes)),
            grace: grace.or(before.grace),
            failures: failures.or(before.failures),
        };
        valid::health(&health)?;
        if health != *before {
            let name = container.spec.name.clone();
            let probes: Vec<String> = health.probes.iter().map(|probe| probe.what.to_string()).collect();
            Arc::make_mut(&mut container.spec).health = health;
            self.events.push(Event::ContainerHealthChanged { container: id, name, probes: probes.join(", ").into() });
            self.put(container);
        }
        Ok(Done::Container(id))
    }

    /// Counts one failure. `what` describes it for operators, and `reason` is why it waits for a restart.
    fn failed(&mut self, mut container: Container, on: NodeId, what: Reason, reason: Unplaced) {
        if container.failure_history().hold.is_some() {
            return self.unplace(container, reason);
        }
        if container.failure_history().on_trial {
            return self.hold(container, Reason::FailedOnTrial { cause: what.into() }, Retry::Later);
        }
        let (allowed, now) = (self.state.settings().budgets.restarts(&container.spec), self.state.clock());
        let recent = container.restarts.iter().copied().filter(|at| at.is_within(allowed.period, now));
        let recent: Vec<WallTime> = recent.chain([now]).collect();
        let (restart, of) = (recent.len() as u32, allowed.max.unwrap_or(u32::MAX));
        if restart > of {
            let spent = Reason::RestartsSpent { cause: what.into(), restarts: of, period: allowed.period };
            return self.give_up(container, on, spent);
        }
        container.restarts = recent.into();
        let container = container.with_failure_history(|failure_history| {
            failure_history.failures += 1;
            failure_history.not_before = now.after(failure_history.backoff());
        });
        let delay = container.failure_history().backoff();
        let (id, name) = (container.id, container.spec.name.clone());
        self.events.push(Event::ContainerBacksOff { container: id, name, on, delay, restart, of });
        self.unplace(container, reason);
    }

    /// `on` cannot keep it running. It moves to another node, if there is one and the budget for failovers allows it.
    fn give_up(&mut self, container: Container, on: NodeId, spent: Reason) {
        if !container.fails_over() {
            let why = Reason::NoFailoverWanted { cause: spent.into() };
            // A container of class `none` is bound to its node, and a later attempt might place it elsewhere.
            let retry = if container.spec.class == Class::None { Retry::Never } else { Retry::Later };
            return self.hold(container, why, retry);
        }
        let trigger = Trigger::GivenUp { on };
        let seeking = Unplaced::GivenUp { on, reason: StoredReason::default() };
        let request =
            Container { placement: Placement::Unplaced { reason: seeking, since: self.index }, ..container.clone() };
        let group = self.state.shared_group_of(&container);
        if let Some(group) = group.filter(|_| is_optional(&container)) {
            let why = Reason::GroupStays { cause: spent.into(), group: group.name.clone() };
            return self.hold(container, why, Retry::Later);
        }
        let together = group.and_then(|group| self.decide_for_group(group, trigger.clone(), |node| node != on));
        let alone = || placement::decide(self.state, &request, trigger, Some(on), &BTreeSet::new());
        let decision = together.unwrap_or_else(alone);
        let (allowed, used) = failovers_used(self.state, &container);
        let max = allowed.max.unwrap_or((used + decision.feasible).clamp(1, FAILOVERS_USUAL));
        if used >= max && !is_free(&container, on) {
            let why = Reason::FailoversSpent { cause: spent.into(), failovers: max, period: allowed.period };
            return self.hold(container, why, Retry::Later);
        }
        if let Some(nowhere) = Unplaceable::of(&decision) {
            let why = Reason::NoOtherNode { cause: spent.into(), rejections: nowhere.rejections };
            return self.hold(container, why, Retry::Later);
        }
        self.spend_failover(container, on, spent);
    }

    fn spend_failover(&mut self, container: Container, on: NodeId, spent: Reason) {
        let (period, now) = (failovers_used(self.state, &container).0.period, self.state.clock());
        let made = container.failure_history().failovers.iter().filter(|made| made.at.is_within(period, now));
        let mut made: Vec<Failover> = made.copied().collect();
        made.extend((!is_free(&container, on)).then_some(Failover { from: on, at: now }));
        let mut container = container.with_failure_history(|failure_history| {
            failure_history.failovers = made;
            failure_history.failures = 0;
        });
        container.restarts = Arc::default();
        let container = self.with_node_failure(container, on, &spent, Failed::ToKeepRunning);
        let (id, name, reason) = (container.id, container.spec.name.clone(), self.state.storable(&spent));
        self.events.push(Event::ContainerGivenUp { container: id, name, on, reason: spent.into() });
        self.unplace(container, Unplaced::GivenUp { on, reason });
    }

    /// Holds it, until an operator or the next attempt starts it.
    pub(super) fn hold(&mut self, container: Container, reason: Reason, retry: Retry) {
        let again = retry == Retry::Later && container.spec.priority > 0 && container.failure_history().hold.is_none();
        let not_before = if again { self.state.clock().after(HELD_RETRY) } else { WallTime(0) };
        let container = container.with_failure_history(|failure_history| {
            failure_history.not_before = not_before;
            failure_history.on_trial = false;
        });
        // No node has done better, so the nodes are not the cause.
        let container = container.with_node_history(|history| history.failures.clear());
        let (id, name) = (container.id, container.spec.name.clone());
        let stored = self.state.storable(&reason);
        self.events.push(Event::ContainerHeld { container: id, name, reason: reason.into() });
        self.unplace(container, Unplaced::Held { reason: stored });
    }

    /// Gives a held container the failover that it has left.
    pub(super) fn try_again(&mut self, id: ContainerId) -> Outcome {
        let container = self.container(id)?;
        let Some(on) = unused_failover(self.state, &container) else { return self.forget_start_failures(id) };
        let container = container.with_failure_history(|failure_history| failure_history.not_before = WallTime(0));
        self.spend_failover(container, on, Reason::HeldForAnotherNode);
        Ok(Done::Container(id))
    }

    /// Nodes that failed are better than none, and the cause may have passed.
    fn forget_start_failures(&mut self, id: ContainerId) -> Outcome {
        let container = self.container(id)?;
        if container.start_failures.is_empty() || container.job.is_some() || !container.wants_place() {
            let name = &container.spec.name;
            return Err(wrong_state(format!("{name} does not wait because of a node that could not start it")));
        }
        self.put(Container { start_failures: Arc::default(), ..container });
        Ok(Done::Container(id))
    }

    /// The same, and the next wait is longer.
    pub(super) fn retry_start(&mut self, id: ContainerId) -> Outcome {
        let done = self.forget_start_failures(id)?;
        let container = self.container(id)?;
        self.put(container.with_failure_history(|failure_history| failure_history.start_retries += 1));
        Ok(done)
    }

    /// Its node had lost something that it needs. It is treated as if the node itself had been lost, and failures from
    /// before this was known do not count.
    pub(super) fn excuse(&mut self, id: ContainerId, node: NodeId) -> Outcome {
        let container = self.container(id)?;
        let leaves = |held: &Assignment| held.node == node && matches!(held.order, Order::Handoff { .. });
        if !has_failed_on(self.state, &container, node) && !container.assignment().is_some_and(leaves) {
            let (name, node) = (&container.spec.name, self.state.node_name(node));
            return Err(wrong_state(format!("{name} neither leaves {node} nor has it failed there lately")));
        }
        let (before, now) = (container.clone(), self.state.clock());
        let unnoticed = |at: WallTime| at.is_within(LOST_UNNOTICED, now);
        // Failures since it was moved happened elsewhere.
        let is_there = container.assignment().is_none_or(|held| held.node == node);
        let restarts = container.restarts.iter().copied().filter(|at| !is_there || !unnoticed(*at));
        let restarts: Arc<[WallTime]> = restarts.collect();
        let starts = container.start_failures.iter().filter(|it| it.node != node || !unnoticed(it.at));
        let start_failures = starts.cloned().collect();
        let excused = (container.restarts.len() - restarts.len()) as u32;
        let container = container.with_failure_history(|failure_history| {
            failure_history.failures = failure_history.failures.saturating_sub(excused);
            failure_history.failovers.retain(|made| made.from != node || !unnoticed(made.at));
            failure_history.start_retries = 0;
            failure_history.not_before = WallTime(0);
        });
        let container = Container { restarts, start_failures, ..container }
            .with_node_history(|history| history.failures.retain(|it| it.node != node || !unnoticed(it.at)));
        // The move has an event of its own.
        if container != before {
            let name = container.spec.name.clone();
            self.events.push(Event::ContainerExcused { container: id, name, on: node });
        }
        let container = Container { displacements: container.displacements + 1, ..container };
        match container.assignment() {
            None => self.unplace(container, Unplaced::Displaced { from: node }),
            Some(_) => self.put(container),
        }
        Ok(Done::Container(id))
    }

    pub(super) fn reset_budget(&mut self, id: ContainerId) -> Outcome {
        let container =
            self.container(id)?.with_kills_acknowledged().with_node_history(|history| history.failures.clear());
        let (had_failed, name) = (container.has_failed(), container.spec.name.clone());
        self.events.push(Event::ContainerBudgetReset { container: id, name });
        // A container that ended as it should has nothing to be forgiven and does not run again.
        match had_failed {
            true => self.resume(container.forgiven()),
            false => self.put(container.forgiven()),
        }
        Ok(Done::Container(id))
    }

    pub(super) fn hold_on_request(&mut self, id: ContainerId, reason: &Arc<str>) -> Outcome {
        let container = self.container(id)?;
        valid::reason(reason)?;
        if container.desired != Desired::Running {
            let (name, desired) = (&container.spec.name, container.desired);
            return Err(wrong_state(
                reworded!("{name} is {desired}, so nothing starts it; a hold has no effect", was "{name} is wanted {desired}: nothing starts it anyway"),
            ));
        }
        let (name, hold) = (container.spec.name.clone(), Arc::clone(reason));
        let container = container.with_failure_history(|failure_history| failure_history.hold = Some(hold));
        self.events.push(Event::ContainerOnHold { container: id, name, reason: Arc::clone(reason) });
        match &container.placement {
            Placement::Unplaced { .. } => {
                self.hold(container, Reason::Operator { text: Arc::clone(reason) }, Retry::Never)
            }
            Placement::Assigned(_) => self.put(container),
        }
        Ok(Done::Container(id))
    }

    pub(super) fn unhold(&mut self, id: ContainerId) -> Outcome {
        let container = self.container(id)?;
        let held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
        if !held && container.failure_history().hold.is_none() {
            return Err(wrong_state(format!("{} is not held", container.spec.name)));
        }
        let name = container.spec.name.clone();
        let container = container.forgiven().with_failure_history(|failure_history| failure_history.hold = None);
        self.events.push(Event::ContainerUnheld { container: id, name });
        self.resume(container);
        Ok(Done::Container(id))
    }

    /// Ends its wait after its failures are forgiven.
    fn resume(&mut self, container: Container) {
        let held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
        if held && container.failure_history().hold.is_none() {
            self.unplace(container, Unplaced::New);
        } else {
            self.put(container);
        }
    }

    pub(super) fn fail_over(&mut self, id: ContainerId, target: Option<NodeId>) -> Outcome {
        self.relocate(id, target, Trigger::FailoverAsked)
    }

    /// `lost` has fallen silent. If only one container was started there lately, that container may be the cause.
    pub(super) fn suspect_carrier(&mut self, lost: NodeId) {
        let now = self.state.clock();
        let owned = self.state.claims(lost).filter(|(_, claim)| *claim == Claim::Owner);
        // A container whose start was never reported does not count either way.
        let began = owned.filter_map(|(container, _)| {
            let status = self.state.status(container.id).filter(|status| status.epoch == container.epoch)?;
            Some((Arc::clone(container), status.started.is_within(CARRIER_WITHIN, now)))
        });
        let (recent, settled): (Vec<_>, Vec<_>) = began.partition(|(_, is_recent)| *is_recent);
        let [recent, settled] = [recent, settled].map(|all| all.into_iter().map(|(it, _)| it).collect::<Vec<_>>());
        for container in settled.iter().filter(|container| !container.failure_history().lost_nodes.is_empty()) {
            self.put(
                Container::clone(container).with_failure_history(|failure_history| failure_history.lost_nodes.clear()),
            );
        }
        if let [only] = &recent[..]
            && !only.failure_history().lost_nodes.contains(&lost)
        {
            self.put(
                Container::clone(only).with_failure_history(|failure_history| failure_history.lost_nodes.push(lost)),
            );
        }
    }

    /// No container of `lost` has caused its loss.
    pub(super) fn clear_blame(&mut self, lost: NodeId) {
        let blamed = self
            .state
            .claims(lost)
            .filter(|(it, claim)| *claim == Claim::Owner && it.failure_history().lost_nodes.contains(&lost));
        for container in blamed.map(|(it, _)| Container::clone(it)).collect::<Vec<_>>() {
            self.put(container.with_failure_history(|history| history.lost_nodes.retain(|node| *node != lost)));
        }
    }

    /// Returns why `container` is not started on yet another node: the nodes where it was started were lost.
    pub(super) fn carrier(&self, container: &Container) -> Option<Reason> {
        let lost = &container.failure_history().lost_nodes;
        if lost.len() < CARRIER_NODES || !self.state.settings().carrier_guard {
            return None;
        }
        Some(Reason::NodesLostWithIt { nodes: lost.iter().map(|node| self.state.node_name(*node)).collect() })
    }
}
