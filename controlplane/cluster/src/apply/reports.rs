//! Applies the reports of nodes about their containers. Reports about another node, incarnation or epoch change
//! nothing.
//! Rule: only a closed epoch or a receipt frees an assignment, and within an epoch the status only moves forward.

use std::sync::Arc;

use planted::planted;

use super::failures::Retry;
use super::node_history::Failed;
use super::{Done, Outcome, Rejected, Step, invalid};
use crate::command::{Report, Reported};
use crate::event::Event;
use crate::model::container::{
    AfterStop, Container, Desired, End, Exit, Observed, Order, StartFailure, Status, Unplaced,
};
use crate::model::failures::FORGIVEN_AFTER;
use crate::model::ids::{ContainerId, Epoch, Incarnation, NodeId};
use crate::model::names::Names;
use crate::model::reason::Reason;
use crate::model::time::Span;

impl Step<'_> {
    pub(super) fn report_status(&mut self, node: NodeId, incarnation: Incarnation, reports: &[Report]) -> Outcome {
        self.node(node)?;
        for report in reports {
            self.refuse_the_future(node, report)?;
        }
        for Report { container: id, epoch, what } in reports {
            let Ok(container) = self.container(*id) else { continue };
            match what {
                Reported::Observed(observed) if owns(&container, node, incarnation, *epoch) => {
                    self.observe(container, observed);
                }
                Reported::Unready { fault, ready_for } if owns(&container, node, incarnation, *epoch) => {
                    self.unready(container, fault, *ready_for);
                }
                // A live migration needs a receiver too.
                Reported::Prepared if container.assignment().is_some_and(|held| held.leaving().is_some()) => {}
                Reported::Ready | Reported::Rechecked { .. } if owns(&container, node, incarnation, *epoch) => {
                    self.probes_passed(container, what);
                }
                Reported::Prepared if is_target(&container, node, incarnation, *epoch) => self.prepared(container),
                Reported::Receiving { attempt, receiver } if is_target(&container, node, incarnation, *epoch) => {
                    self.receiving(container, *attempt, receiver);
                }
                Reported::NotLive { attempt, reason, refused }
                    if owns(&container, node, incarnation, *epoch)
                        || is_target(&container, node, incarnation, *epoch) =>
                {
                    self.not_live(container, *attempt, reason, *refused);
                }
                Reported::Rehearsed { attempt, took } if owns(&container, node, incarnation, *epoch) => {
                    self.rehearsed(container, *attempt, *took);
                }
                Reported::CannotPrepare { reason } if is_target(&container, node, incarnation, *epoch) => {
                    let reason = Reason::Reported { text: Arc::clone(reason) };
                    let container = self.penalised(container, node, &reason);
                    self.back_to_run(container, reason.into());
                }
                _ => {}
            }
        }
        Ok(Done::Node(node))
    }

    /// Refuses a report about an epoch that was never assigned. The node is wrong, or speaks to the wrong cluster.
    fn refuse_the_future(&self, node: NodeId, report: &Report) -> Result<(), Rejected> {
        let ContainerId(number) = report.container;
        if number >= self.state.persistent.next_container {
            let problem = format!("{node} reports on {}, which was never created", report.container);
            return Err(invalid("reports.container", problem));
        }
        match self.state.container(report.container) {
            Some(container) if report.epoch > container.epoch => {
                let (id, given, current) = (report.container, report.epoch, container.epoch);
                let problem = format!("{node} reports on {id} {given}, which lies in the future of {current}");
                Err(invalid("reports.epoch", problem))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn observe(&mut self, mut container: Container, observed: &Observed) {
        let Some(assignment) = container.assignment().cloned() else { return };
        let (id, node, epoch) = (container.id, assignment.node, assignment.epoch);
        let before = self.state.status(id).filter(|status| status.node == node && status.epoch == epoch);
        if *observed == Observed::Running
            && let Some(status) = before.filter(|status| status.unready.is_some())
        {
            let status = Status { unready: None, ready_since: self.state.clock(), ..Status::clone(status) };
            self.state.put_status(id, status);
            return self.events.push(Event::ContainerReady { container: id, name: container.spec.name.clone(), node });
        }
        if before.is_some_and(|status| status.observed >= *observed) {
            return;
        }
        let now = self.state.clock();
        let ran_well = before.is_some_and(|status| status.ran_well(now));
        let started = before.map_or(now, |status| status.started);
        let (observed_now, since) = (observed.clone(), self.index);
        let (unready, ready_since) = Default::default();
        let status = Status { node, epoch, observed: observed_now, since, started, unready, ready_since };
        self.state.put_status(id, status);
        let volume = self.volume_after(&container, observed);
        if volume != container.volume {
            container.volume = volume;
            self.put(container.clone());
        }
        let name = container.spec.name.clone();
        match observed {
            // The container does not run. Its state shows that the job has begun, and its end shows the result.
            Observed::Starting | Observed::Running if assignment.order == Order::Job => {}
            Observed::Starting => self.events.push(Event::ContainerStarting { container: id, name, node, epoch }),
            Observed::Running => {
                self.events.push(Event::ContainerRunning { container: id, name, node, epoch });
                self.note_running(&container);
                if !container.start_failures.is_empty() || container.failure_history().start_retries > 0 {
                    let container = container.with_failure_history(|failure_history| failure_history.start_retries = 0);
                    self.put(Container { start_failures: Arc::default(), ..container });
                }
                self.arrived(id);
            }
            Observed::Stopping => {
                self.events.push(Event::ContainerStopping { container: id, name, node, epoch });
                if ran_well && (container.has_failed() || container.node_history().planned.is_some()) {
                    self.put(container.forgiven());
                }
            }
            Observed::Closed { end } => {
                let end_event = end.clone();
                self.events.push(Event::ContainerClosed { container: id, name, node, epoch, end: end_event });
                self.close(if ran_well { container.forgiven() } else { container }, node, end);
            }
        }
    }

    /// Its probes fail, which costs nothing yet. If it was healthy for long before, its budgets are renewed.
    fn unready(&mut self, container: Container, fault: &Arc<str>, ready_for: Span) {
        let id = container.id;
        let runs = |status: &&Arc<Status>| status.epoch == container.epoch && status.observed >= Observed::Running;
        // The report that it runs may have been lost.
        if self.state.status(id).filter(runs).is_none() {
            self.observe(container, &Observed::Running);
        }
        let is_ready = |status: &&Arc<Status>| status.observed == Observed::Running && status.unready.is_none();
        let (Ok(container), Some(status)) = (self.container(id), self.state.status(id).filter(is_ready)) else {
            return;
        };
        let forgives = ready_for >= FORGIVEN_AFTER && status.ran_well(self.state.clock());
        let (name, node) = (container.spec.name.clone(), status.node);
        let status = Status { unready: Some(Arc::clone(fault)), ..Status::clone(status) };
        self.state.put_status(id, status);
        self.events.push(Event::ContainerUnready { container: id, name, node, fault: Arc::clone(fault) });
        if forgives && (container.has_failed() || container.node_history().planned.is_some()) {
            self.put(container.forgiven());
        }
    }

    /// The epoch is closed, so no node runs it. What was in progress decides what follows.
    fn close(&mut self, container: Container, from: NodeId, end: &End) {
        let order = container.assignment().map(|assignment| assignment.order.clone());
        if order == Some(Order::Job) {
            return self.job_over(container, from, end);
        }
        if container.desired != Desired::Running {
            return self.unplace(container, Unplaced::Stopped);
        }
        let leaving = container.assignment().and_then(|assignment| assignment.leaving());
        // Nobody has asked for it to stop or to change its node.
        if container.assignment().is_some_and(|held| held.rehearses()) {
            if *end == End::Stopped {
                self.memory_lost(
                    &container,
                    Reason::ClosedDuringMove { node: self.state.node_name(from), end: end.clone() },
                );
            }
            return self.close_unasked(container, from, end);
        }
        match end {
            End::HandedOver { attempt } if leaving == Some(*attempt) => {
                return self.hand_over_live(container, *attempt);
            }
            End::NotResumed { reason } if order == Some(Order::Run) => {
                return self.not_resumed(container, from, reason);
            }
            End::Exited(_) if planted!("memory-used-twice") && order == Some(Order::Run) => {
                return self.not_resumed(container, from, &"it has ended".into());
            }
            End::Stopped
                if planted!("memory-of-a-failed-attempt-used")
                    && container.assignment().is_some_and(|held| held.live.is_some())
                    && matches!(order, Some(Order::Handoff { .. })) =>
            {
                let attempt = container.decision.unwrap_or_default();
                return self.hand_over_live(container, attempt);
            }
            // It was resumed, and has ended before that was reported.
            End::Exited(_) | End::Unhealthy { .. } if leaving.is_none() => {}
            _ => self.memory_lost(
                &container,
                Reason::ClosedDuringMove { node: self.state.node_name(from), end: end.clone() },
            ),
        }
        match order {
            Some(Order::Handoff { .. }) if self.state.is_going_off() => {
                let (name, epoch, reason) =
                    (container.spec.name.clone(), container.epoch, Reason::ClusterGoesOff.into());
                self.events.push(Event::HandoverAborted { container: container.id, name, epoch, reason });
                self.unplace(container, Unplaced::Moving { from });
            }
            Some(Order::Handoff { target, target_incarnation, .. }) => {
                self.hand_over(container, from, target, target_incarnation);
            }
            Some(Order::Stop { then: AfterStop::Restart | AfterStop::Rest } | Order::Blocked { .. }) => {
                self.unplace(container, Unplaced::Moving { from });
            }
            _ => self.close_unasked(container, from, end),
        }
    }

    /// It ended without a request.
    fn close_unasked(&mut self, mut container: Container, on: NodeId, end: &End) {
        let order = container.assignment().map(|assignment| &assignment.order);
        if let Some(Order::Prepare { .. } | Order::Handoff { .. }) = order {
            let (name, epoch) = (container.spec.name.clone(), container.epoch);
            let reason = Reason::EndedOnSource.into();
            self.events.push(Event::HandoverAborted { container: container.id, name, epoch, reason });
        }
        match end {
            // Its node stopped everything, for example for a shutdown. For the container this is the loss of its node.
            End::Stopped | End::HandedOver { .. } => {
                container.displacements += 1;
                self.lose_place(container, on);
            }
            End::Exited(Exit::OutOfMemory) if self.state.has_level(crate::level::REPAIRS) => {
                let count = container.oom_kills_of_epoch().max(1);
                let container = self.with_oom_kills(container, count);
                self.ended(container, on, Exit::OutOfMemory);
            }
            End::Exited(exit) => self.ended(container, on, *exit),
            // Reported about an epoch that was to run the container, not a job.
            End::Done { .. } => self.ended(container, on, Exit::Unknown),
            End::Unhealthy { reason } => self.unhealthy(container, on, reason),
            End::VolumeMissing { reason } => self.await_volume(container, on, reason),
            End::StartFailed { reason }
            | End::Refused { reason }
            | End::Failed { reason }
            | End::NotResumed { reason } => {
                self.note_failed_start(&container, reason);
                let reported = Reason::Reported { text: Arc::clone(reason) };
                let container = self.with_node_failure(container, on, &reported, Failed::ToStart);
                let container = self.penalised(container, on, &reported);
                if container.start_failures.len() >= StartFailure::KEPT {
                    let failures = container.start_failures.iter();
                    let nodes: Vec<String> = failures.map(|failure| self.state.node_name(failure.node)).collect();
                    let why = Reason::StartFailedEverywhere { nodes: nodes.join(", "), fault: Arc::clone(reason) };
                    self.hold(container, why, Retry::Later);
                } else {
                    self.unplace(container, Unplaced::StartFailed { on, reason: Arc::clone(reason) });
                }
            }
        }
    }

    /// Returns `container` with the failed start on `node` noted. Older ones that no longer count are dropped.
    pub(super) fn penalised(&self, container: Container, node: NodeId, reason: &Reason) -> Container {
        let at = self.state.clock();
        let earlier = container.start_failures.iter().filter(|failure| failure.node != node && failure.counts(at));
        let latest = StartFailure { node, at, reason: self.state.storable(reason) };
        let all: Vec<StartFailure> = earlier.cloned().chain([latest]).collect();
        let start_failures = all[all.len().saturating_sub(StartFailure::KEPT)..].into();
        Container { start_failures, ..container }
    }
}

fn owns(container: &Container, node: NodeId, incarnation: Incarnation, epoch: Epoch) -> bool {
    container.assignment().is_some_and(|assignment| {
        assignment.node == node
            && (assignment.incarnation == incarnation && assignment.epoch == epoch || planted!("stale-report-believed"))
    })
}

/// Whether `node` is the target of a handover.
fn is_target(container: &Container, node: NodeId, incarnation: Incarnation, epoch: Epoch) -> bool {
    container.assignment().is_some_and(|assignment| match assignment.order {
        Order::Prepare { target, target_incarnation, .. } => {
            target == node && target_incarnation == incarnation && assignment.epoch == epoch
        }
        _ => false,
    })
}
