//! Live migrations: chooses the method of a handover, and applies what the nodes report about the container's memory.
//! Rules: the source runs on after a failure as long as it has not killed the container. Saved memory is given only to
//! the epoch that follows without anything having run in between.

use std::sync::Arc;

use planted::planted;

use super::{Outcome, Rejected, Step, valid, wrong_state};
use crate::command::RefusalText;
use crate::event::{Event, PlannedEvent};
use crate::level::REHEARSALS;
use crate::model::container::{Assignment, Container, Order, Placement, Unplaced};
use crate::model::decision::Trigger;
use crate::model::ids::{ContainerId, Incarnation, Name, NodeId, Revision};
use crate::model::live::{FailedMigration, Live, LiveStage, MoveMethod, Moves, Receiver};
use crate::model::names::Names as _;
use crate::model::node::{Intent, Node};
use crate::model::reason::{Reason, Wording, Words as _};
use crate::model::time::Span;
use crate::query::moves::{self, Method};
use crate::query::placement;

/// The method of a handover that is about to begin.
pub(super) enum HandoverMethod {
    Live {
        pause: Span,
        or_restart: bool,
    },
    Rehearsal,
    /// With the reason, if a user may have expected a live migration.
    Restart(Option<Arc<Reason>>),
}

impl Step<'_> {
    pub(super) fn move_by(&mut self, id: ContainerId, target: Option<NodeId>, method: MoveMethod) -> Outcome {
        self.relocate_by(id, target, Trigger::Moved { by_request: true }, Some(method))
    }

    /// Chooses the method of a handover. Errs if an operator's move could only restart what must move live. The planner
    /// looks at the spec by itself, because a drain may be told to overrule it.
    pub(super) fn handover_method(
        &self,
        container: &Container,
        target: NodeId,
        trigger: &Trigger,
        asked: Option<MoveMethod>,
    ) -> Result<HandoverMethod, Rejected> {
        let name = &container.spec.name;
        let Some(held) = container.assignment() else {
            let problem = || not_live(name, &Reason::NotRunning, "");
            let is_live = asked.is_some_and(|method| method != MoveMethod::Restart);
            return if is_live { Err(problem()) } else { Ok(HandoverMethod::Restart(None)) };
        };
        if held.stage().is_arriving() {
            // The restore hangs with the storage.
            if matches!(trigger, Trigger::StorageLost { .. }) {
                return Ok(HandoverMethod::Restart(None));
            }
            return Err(wrong_state(format!("{name} is being resumed after a move; try again afterwards")));
        }
        // A failover on request is to prove that the container starts there.
        if asked == Some(MoveMethod::Restart) || *trigger == Trigger::FailoverAsked {
            return Ok(HandoverMethod::Restart(None));
        }
        if asked == Some(MoveMethod::Rehearsal) {
            return self.rehearsal(container, held.node, target);
        }
        let by_request = *trigger == Trigger::Moved { by_request: true };
        let insists = asked.is_some() || by_request && container.spec.moves == Moves::LiveOnly;
        let method = if insists { moves::method_on_request } else { moves::method };
        match method(self.state, container, Some(target)) {
            // After a failure the planner decides anew, by the options that its drain has then.
            Method::Live { pause } => Ok(HandoverMethod::Live { pause, or_restart: by_request && !insists }),
            Method::Restart { reason } if insists => Err(not_live(name, &reason, "; `--restart` moves it by restart")),
            Method::Restart { reason } => {
                let is_able = self.state.node_report(held.node).is_some_and(|kept| kept.report.live.works);
                Ok(HandoverMethod::Restart((is_able && self.state.settings().prefer_live).then_some(reason)))
            }
        }
    }

    fn rehearsal(&self, container: &Container, source: NodeId, target: NodeId) -> Result<HandoverMethod, Rejected> {
        let name = &container.spec.name;
        if let Method::Restart { reason } = moves::method_on_request(self.state, container, Some(target)) {
            return Err(not_live(name, &reason, ""));
        }
        // An older agent would really move it.
        if self.state.node_report(source).is_none_or(|kept| kept.report.feature_level < REHEARSALS) {
            let source = self.state.node_name(source);
            return Err(wrong_state(format!("the agent of {source} is too old for a rehearsal; upgrade it")));
        }
        Ok(HandoverMethod::Rehearsal)
    }

    /// Notes the method in a handover that has just begun.
    pub(super) fn set_handover_method(
        &mut self,
        container: &mut Container,
        to: NodeId,
        handover_method: HandoverMethod,
    ) {
        let (id, name, epoch) = (container.id, container.spec.name.clone(), container.epoch);
        match handover_method {
            HandoverMethod::Live { pause, or_restart } => {
                let stage = LiveStage::Leaving { attempt: self.index, or_restart, receiver: None };
                change_live(container, |live| live.stage = stage);
                self.events.push(Event::LiveMoveBegun { container: id, name, epoch, to, pause });
            }
            HandoverMethod::Rehearsal => {
                let stage = LiveStage::Leaving { attempt: self.index, or_restart: false, receiver: None };
                change_live(container, |live| (live.stage, live.rehearses) = (stage, true));
                self.events.push(Event::Planned(PlannedEvent::RehearsalBegun { container: id, name, to }));
            }
            HandoverMethod::Restart(Some(reason)) => {
                self.events.push(Event::MovesByRestart { container: id, name, epoch, reason });
            }
            HandoverMethod::Restart(None) => {}
        }
    }

    /// The target is ready to take the memory. After a restart of its agent it names another receiver.
    pub(super) fn receiving(&mut self, mut container: Container, attempt: Revision, at: &Receiver) {
        if container.assignment().and_then(Assignment::leaving) != Some(attempt) || valid::receiver(at).is_err() {
            return;
        }
        change_live(&mut container, |live| {
            if let LiveStage::Leaving { receiver, .. } = &mut live.stage {
                *receiver = Some(at.clone());
            }
        });
        self.put(container.clone());
        self.prepared(container);
    }

    /// The attempt has failed, and the container runs on its source. A refusal would be the same at the next attempt.
    pub(super) fn not_live(&mut self, mut container: Container, attempt: Revision, reason: &Arc<str>, refused: bool) {
        let Some(LiveStage::Leaving { attempt: current, or_restart, .. }) =
            container.assignment().map(Assignment::stage)
        else {
            return;
        };
        if *current != attempt && !planted!("failure-of-an-old-attempt-believed") {
            return;
        }
        let (restarts, fault) = (refused && *or_restart, valid::tidied(reason));
        let reason = Arc::new(Reason::Reported { text: Arc::clone(&fault) });
        let failed_migration = self.failed_migration(&container, &reason, refused);
        change_live(&mut container, |live| {
            (live.stage, live.failed_migration) = (LiveStage::Idle, Some(failed_migration))
        });
        if restarts {
            let (id, name, epoch) = (container.id, container.spec.name.clone(), container.epoch);
            self.events.push(Event::MovesByRestart { container: id, name, epoch, reason });
            return self.put(container);
        }
        self.back_to_run(container, Reason::MigrationFailed { fault }.into());
    }

    /// The target has had the memory, and the container runs on its source. Earlier failures no longer count.
    pub(super) fn rehearsed(&mut self, mut container: Container, attempt: Revision, took: Span) {
        let Placement::Assigned(held) = &mut container.placement else { return };
        let Order::Handoff { target, .. } = held.order else { return };
        if held.leaving() != Some(attempt) && !planted!("failure-of-an-old-attempt-believed") {
            return;
        }
        (held.order, held.live) = (Order::Run, None);
        let (id, name) = (container.id, container.spec.name.clone());
        self.events.push(Event::Planned(PlannedEvent::Rehearsed { container: id, name, to: target, took }));
        self.put(container);
    }

    /// Returns the record of one more failure.
    pub(super) fn failed_migration(&self, container: &Container, reason: &Reason, refused: bool) -> FailedMigration {
        let at = self.state.clock();
        let before = container.assignment().and_then(|held| held.live.as_ref()?.failed_migration.as_ref());
        let count = before.filter(|before| before.counts(at)).map_or(0, |before| before.count).saturating_add(1);
        FailedMigration {
            at,
            reason: self.state.storable(reason),
            count: if refused { count.max(FailedMigration::TRIES) } else { count },
        }
    }

    /// The source has killed the container after the target had confirmed its memory.
    pub(super) fn hand_over_live(&mut self, container: Container, attempt: Revision) {
        let Some(held) = container.assignment().cloned() else { return };
        let Order::Handoff { target, target_incarnation, .. } = held.order else { return };
        let (id, source) = (container.id, (held.node, held.incarnation));
        if let Some(why) = self.cannot_take(&container, target, target_incarnation) {
            if !self.go_back(container.clone(), attempt, source, &why) {
                self.memory_lost(&container, why);
                self.unplace(container, Unplaced::Moving { from: held.node });
            }
            return;
        }
        self.hand_over(container, held.node, target, target_incarnation);
        let failed_migration = held.live.and_then(|live| live.failed_migration.clone());
        self.give_memory(id, LiveStage::Arriving { attempt, way_back: Some(source) }, failed_migration);
    }

    /// The epoch that was to resume the memory is closed, and nothing has run. The source may try once.
    pub(super) fn not_resumed(&mut self, container: Container, on: NodeId, reason: &Arc<str>) {
        let reason = Reason::NotResumed { node: self.state.node_name(on), fault: valid::tidied(reason) };
        if let Some(LiveStage::Arriving { attempt, way_back: Some(source) }) =
            container.assignment().map(Assignment::stage)
            && self.go_back(container.clone(), *attempt, *source, &reason)
        {
            return;
        }
        self.memory_lost(&container, reason);
        self.unplace(container, Unplaced::Moving { from: on });
    }

    /// Gives the next epoch and the memory to the source. False, and nothing is changed, if it cannot take them.
    fn go_back(
        &mut self,
        mut container: Container,
        attempt: Revision,
        (source, incarnation): (NodeId, Incarnation),
        reason: &Reason,
    ) -> bool {
        let Some(node) = self.state.node(source).filter(|node| node.up() == Some(incarnation)) else { return false };
        // A drain must not cost the container its memory. Every other rule counts.
        let mut supposed = self.state.clone();
        if !matches!(node.intent, Intent::Maintenance { .. }) {
            supposed.put_node(Node { intent: Intent::Schedulable, ..Node::clone(node) });
        }
        let is_changed = container.begun_as.is_some();
        if is_changed || placement::feasible(&supposed, &container, source).is_err() {
            return false;
        }
        let failed_migration = Some(self.failed_migration(&container, reason, false));
        let (id, name, epoch) = (container.id, container.spec.name.clone(), container.epoch);
        let reason = Reason::GoesBack { cause: reason.clone().into(), node: self.state.node_name(source) }.into();
        self.events.push(Event::HandoverAborted { container: id, name, epoch, reason });
        if container.home == container.assignment().map(|held| held.node) {
            container.home = Some(source);
        }
        self.hand_to(container, source, incarnation, Trigger::Retry);
        self.give_memory(id, LiveStage::Arriving { attempt, way_back: None }, failed_migration);
        true
    }

    fn give_memory(&mut self, id: ContainerId, stage: LiveStage, failed_migration: Option<FailedMigration>) {
        let Ok(mut container) = self.container(id) else { return };
        change_live(&mut container, |live| (live.stage, live.failed_migration) = (stage, failed_migration));
        self.put(container);
    }

    /// Ends a live migration whose container is reported to run. Failures are forgotten, unless it has only come back.
    pub(super) fn arrived(&mut self, id: ContainerId) {
        let Ok(mut container) = self.container(id) else { return };
        let Some(held) = container.assignment() else { return };
        let LiveStage::Arriving { way_back, .. } = *held.stage() else { return };
        let (name, node, epoch) = (container.spec.name.clone(), held.node, held.epoch);
        self.events.push(Event::MemoryResumed { container: id, name, node, epoch });
        if planted!("memory-used-twice") {
            return;
        }
        change_live(&mut container, |live| {
            live.stage = LiveStage::Idle;
            live.failed_migration = live.failed_migration.take().filter(|_| way_back.is_none());
        });
        self.put(if way_back.is_some() { self.with_success(container) } else { container });
    }

    /// Tells users that a live migration, if one was under way, ends in a start without the memory.
    pub(super) fn memory_lost(&mut self, container: &Container, reason: Reason) {
        let Some(held) = container.assignment() else { return };
        if *held.stage() != LiveStage::Idle && !matches!(held.order, Order::Prepare { .. }) {
            let (name, epoch) = (container.spec.name.clone(), held.epoch);
            self.events.push(Event::MemoryLost { container: container.id, name, epoch, reason: reason.into() });
        }
    }
}

fn not_live(name: &Name, reason: &Reason, remedy: &str) -> Rejected {
    wrong_state(RefusalText::worded(|wording| {
        let verb = if wording == Wording::Old { "move" } else { "migrate" };
        format!("{name} cannot {verb} live: {}{remedy}", reason.words(wording))
    }))
}

/// Ends a stage that no longer fits the order. Every container is stored through this, so whatever changes an order also
/// ends the live migration.
pub(super) fn settle_stage(container: &mut Container) {
    let is_over = container.assignment().is_some_and(|held| !held.stage_fits());
    if is_over {
        change_live(container, |live| live.stage = LiveStage::Idle);
    }
}

pub(super) fn change_live(container: &mut Container, change: impl FnOnce(&mut Live)) {
    let Placement::Assigned(assignment) = &mut container.placement else { return };
    let mut live = assignment.live.as_deref().cloned().unwrap_or_default();
    change(&mut live);
    live.rehearses &= matches!(live.stage, LiveStage::Leaving { .. });
    assignment.live = (live != Live::default()).then(|| Arc::new(live));
}
