//! Takes an update through its steps, with the drain and the reboot that belong to them. `crate::query::updates` says when.
//! Rule: at most one node is under way, and every end of an update gives that node its intent back.

use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use super::nodes::intent_changed;
use super::planned_work::time_limit;
use super::{Done, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::event::{Event, PlannedEvent};
use crate::level::{AVAILABILITY, READINESS};
use crate::model::container::{Container, Placement, Unplaced};
use crate::model::ids::{ContainerId, NodeId, Revision};
use crate::model::node::{Intent, Node};
use crate::model::planned_work::DrainOptions;
use crate::model::reason::StoredReason;
use crate::model::update::{NodeUpdate, Update, UpdateCommand, UpdateOptions, UpdateStatus, UpdateStep};
use crate::query::updates::{awaits_retry, container_fault, dependencies, held_on, is_in_repair, unproven, watched};
use crate::state::Claim;

impl Step<'_> {
    pub(super) fn update(&mut self, command: &UpdateCommand) -> Outcome {
        let current = self.state.updates().current.as_deref().filter(|it| it.status.is_open()).cloned();
        let update = || current.clone().ok_or_else(|| wrong_state("no update is under way"));
        match command {
            UpdateCommand::Begin { nodes, options } => self.begin_update(nodes, *options)?,
            UpdateCommand::Advance { node, entered, to, output } => {
                let (update, from) = (update()?, self.step_of(*node, *entered, output)?);
                self.advance_update(update, from, *to)?;
            }
            UpdateCommand::Fail { node, entered, fault, output } => {
                valid::stored_reason(fault)?;
                let (update, mut failed) = (update()?, self.step_of(*node, *entered, output)?);
                if let Ok(mut node) = self.node(*node)
                    && failed.step == UpdateStep::Rebooting
                    && node.work.reboot_until.is_some()
                {
                    self.give_up_reboot(&mut node);
                }
                self.restore_intent(&mut failed);
                self.enter(failed, UpdateStep::Failed);
                self.events.push(Event::Planned(PlannedEvent::UpdateFailed { node: *node, fault: fault.clone() }));
                let (status, since) = (UpdateStatus::Failed, self.state.clock());
                self.state.set_update(Update { status, since, fault: fault.clone(), ..update });
            }
            UpdateCommand::Pause => match update()? {
                Update { status: UpdateStatus::Failed, .. } => return Err(wrong_state("the update has failed")),
                update => self.set_status(update, UpdateStatus::Paused, "is paused after the present node"),
            },
            UpdateCommand::Resume => self.resume_update(update()?)?,
            UpdateCommand::Abort => {
                let update = update()?;
                if let Some(mut present) = self.state.node_update().map(|it| NodeUpdate::clone(it)) {
                    self.end_reboot(&present);
                    self.restore_intent(&mut present);
                    self.state.set_node_update(present.node, Some(present));
                }
                self.set_status(update, UpdateStatus::Aborted, "is aborted");
            }
        }
        Ok(Done::Nothing)
    }

    pub(super) fn is_updating(&self) -> bool {
        self.state.updates().current.as_ref().is_some_and(|update| update.status.is_active())
    }

    fn begin_update(&mut self, named: &[NodeId], options: UpdateOptions) -> Result<(), Rejected> {
        time_limit("step_max_ms", options.step_max)?;
        if self.is_updating() {
            return Err(wrong_state("an update is under way; see `quoratectl cluster update --status`"));
        }
        self.is_not_rebalancing()?;
        let nodes: Vec<Node> = match named {
            [] => self.state.nodes().filter(|node| !is_in_repair(node)).map(|node| Node::clone(node)).collect(),
            named => named.iter().map(|id| self.node(*id)).collect::<Result<_, _>>()?,
        };
        if nodes.is_empty() {
            return Err(wrong_state("there is no node to update"));
        }
        nodes.iter().try_for_each(|node| self.can_be_updated(node))?;
        let earlier = self.state.updates().nodes.clone();
        earlier.keys().for_each(|node| self.state.set_node_update(*node, None));
        for Node { id: node, .. } in nodes {
            // Containers that a failed drain moved away still belong on this node.
            let had = earlier.get(&node).filter(|it| it.step == UpdateStep::Failed).map(|it| it.had.clone());
            let (step, entered, had) = (UpdateStep::Waiting, self.index, had.unwrap_or_default());
            let (output, boot, intent, usable) = Default::default();
            self.state
                .set_node_update(node, Some(NodeUpdate { node, step, entered, output, boot, intent, had, usable }));
        }
        let (begun, now, status) = (self.index, self.state.clock(), UpdateStatus::Running);
        let (fault, unwell) = (StoredReason::default(), self.unwell());
        self.state.set_update(Update { begun, begun_at: now, options, status, since: now, fault, unwell });
        let text = match self.state.updates().nodes.len() {
            1 => "of 1 node has begun".to_owned(),
            count => format!("of {count} nodes has begun"),
        };
        let warning = crate::query::updates::majority_warning(self.state).filter(|_| self.state.has_level(READINESS));
        let text = warning.into_iter().fold(text, |text, warning| format!("{text}; {warning}"));
        self.events.push(Event::Planned(PlannedEvent::UpdateChanged { text: text.into() }));
        Ok(())
    }

    fn is_not_rebalancing(&self) -> Result<(), Rejected> {
        self.state.rebalancing().pass.map_or(Ok(()), |_| Err(wrong_state("rebalancing is under way; update after it")))
    }

    fn can_be_updated(&self, node: &Node) -> Result<(), Rejected> {
        let (name, has_program) =
            (&node.name, self.state.node_report(node.id).is_some_and(|it| it.report.has_update_program));
        Err(wrong_state(match node.intent {
            _ if node.up().is_none() => {
                format!("{name} is {}; put it in maintenance, or name the nodes to update", node.health)
            }
            _ if !has_program => format!("{name} has no update program; start its agent with `--update-program`"),
            Intent::Draining { .. } => format!("{name} is draining; return it, or put it in maintenance"),
            _ => return Ok(()),
        }))
    }

    fn unwell(&self) -> Arc<[ContainerId]> {
        let is_done = |node| self.state.updates().nodes.get(&node).is_some_and(|it| it.step == UpdateStep::Done);
        // A container that fails again and again has no known fault for most of the time.
        let relapses = |it: &Container| {
            self.state.has_level(READINESS)
                && it.failure_history().failures > 0
                && unproven(self.state, it, self.state.clock()).is_some()
        };
        // An operator who resumes has accepted the failures on nodes that are not updated again.
        let is_unwell = |it: &&Arc<Container>| {
            container_fault(self.state, it).is_some()
                || relapses(it)
                || it.node_history().failures.iter().any(|it| is_done(it.node))
        };
        self.state.containers().filter(is_unwell).map(|it| it.id).collect()
    }

    /// Returns the part of `node` with `output`, if the update takes steps and the node is still in that step.
    fn step_of(&self, node: NodeId, entered: Revision, output: &Option<Arc<str>>) -> Result<NodeUpdate, Rejected> {
        if output.as_ref().is_some_and(|output| output.len() > NodeUpdate::OUTPUT_MAX) {
            return Err(invalid("output", "is too long"));
        }
        let found = self.state.updates().nodes.get(&node).filter(|it| it.entered == entered && self.is_updating());
        let found = found.filter(|it| self.state.node_update().is_none_or(|present| present.node == it.node));
        let found = NodeUpdate::clone(found.ok_or_else(|| wrong_state("the update is at another step"))?);
        Ok(NodeUpdate { output: output.clone().unwrap_or(found.output), ..found })
    }

    fn advance_update(&mut self, update: Update, mut part: NodeUpdate, to: UpdateStep) -> Result<(), Rejected> {
        if (part.step, to) == (UpdateStep::Waiting, UpdateStep::Done)
            && self.state.has_level(READINESS)
            && self.state.node(part.node).is_some_and(|node| is_in_repair(node))
        {
            let text = "is left out, because it is down for maintenance".into();
            self.events.push(Event::Planned(PlannedEvent::UpdateStep { node: part.node, text }));
            self.state.set_node_update(part.node, None);
            self.end_step(update);
            return Ok(());
        }
        let is_removed = self.state.node(part.node).is_none() && to == UpdateStep::Done;
        if !part.step.leads_to(to) && !is_removed || to == UpdateStep::Program && update.status != UpdateStatus::Running
        {
            return Err(wrong_state("the update is at another step"));
        }
        match to {
            UpdateStep::Draining => {
                let node = self.node(part.node)?;
                let owned = self.state.claims(node.id).filter(|(_, claim)| *claim == Claim::Owner).map(|(it, _)| it.id);
                // A shutdown may have stopped them while the program ran.
                let has_left = |it: &Container| match it.placement {
                    Placement::Unplaced { reason: Unplaced::Moving { from }, .. } => from == node.id,
                    _ => false,
                };
                let is_shut_down = self.state.shutdown().is_some() && self.state.has_level(AVAILABILITY);
                let stopped = self.state.unplaced().filter(|it| is_shut_down && has_left(it)).map(|it| it.id);
                let had: BTreeSet<_> = owned.chain(stopped).chain(part.had.iter().copied()).collect();
                if matches!(node.intent, Intent::Schedulable | Intent::Cordoned) {
                    self.begin_drain(node.id, DrainOptions::default(), None)?;
                    (part.intent, part.had) = (Some(node.intent), had.into_iter().collect());
                }
                part.boot = node.health.boot();
            }
            UpdateStep::Program if self.state.has_level(READINESS) => {
                let works =
                    dependencies(self.state, part.node).filter(|(_, fault)| fault.is_some_and(|it| it.is_empty()));
                // What a failed attempt has broken must work again too.
                let usable: BTreeSet<_> = works.map(|(what, _)| what).chain(part.usable.iter().cloned()).collect();
                part.usable = usable.into_iter().collect();
                // The containers that it has failed must return, and show that it works now.
                let has_failed = |it: &&Arc<Container>| {
                    it.node_history().failures.iter().any(|it| it.node == part.node && it.at >= update.begun_at)
                };
                let had: BTreeSet<_> = self
                    .state
                    .containers()
                    .filter(has_failed)
                    .map(|it| it.id)
                    .chain(part.had.iter().copied())
                    .collect();
                part.had = had.into_iter().collect();
                self.forget_failures_of(part.node);
            }
            UpdateStep::Settling => {
                self.end_reboot(&part);
                self.restore_intent(&mut part);
                self.recheck_containers(part.node);
                self.retry_held(&update, part.node);
            }
            UpdateStep::Done => {
                part.usable = Arc::default();
                self.restore_intent(&mut part);
            }
            UpdateStep::Rebooting => drop(self.expect_reboot(part.node, update.options.step_max)?),
            _ => self.restore_intent(&mut part),
        }
        let text = to.to_string().into();
        self.events.push(Event::Planned(PlannedEvent::UpdateStep { node: part.node, text }));
        self.enter(part, to);
        self.end_step(update);
        Ok(())
    }

    /// Stops expecting the reboot of a node that is up: it has rebooted earlier, or gets no order any more. An agent announces
    /// a reboot that is under way by itself.
    fn end_reboot(&mut self, part: &NodeUpdate) {
        let is_expected = part.step == UpdateStep::Rebooting && self.state.has_level(READINESS);
        if let Ok(mut node) = self.node(part.node)
            && is_expected
            && node.up().is_some()
            && node.work.reboot_until.is_some()
            && !planted!("update-expects-a-past-reboot")
        {
            self.call_back_from_reboot(&mut node);
            self.state.put_node(node);
        }
    }

    fn recheck_containers(&mut self, node: NodeId) {
        let owned = self
            .state
            .claims(node)
            .filter(|(_, claim)| *claim == Claim::Owner && !planted!("update-trusts-old-probes"));
        let probed = owned.filter(|(it, _)| crate::query::readiness::has_probes(self.state, it));
        for container in probed.map(|(it, _)| Container::clone(it)).collect::<Vec<_>>() {
            let container = self.recheck(container);
            self.put(container);
        }
    }

    /// Brings the next attempt forward for the containers that are held on `node`, which the update may have repaired.
    fn retry_held(&mut self, update: &Update, node: NodeId) {
        if !self.state.has_level(READINESS) {
            return;
        }
        let held = watched(self.state, update).filter(|it| it.wants_place() && held_on(self.state, it) == Some(node));
        let now = self.state.clock();
        for container in held.map(|it| Container::clone(it)).collect::<Vec<_>>() {
            self.put(container.with_failure_history(|history| history.not_before = now));
        }
    }

    fn end_step(&mut self, update: Update) {
        let update = Update { since: self.state.clock(), ..update };
        if self.state.updates().nodes.values().all(|it| it.step == UpdateStep::Done) {
            self.set_status(update, UpdateStatus::Done, "is done");
        } else {
            self.state.set_update(update);
        }
    }

    fn resume_update(&mut self, mut update: Update) -> Result<(), Rejected> {
        self.is_not_rebalancing()?;
        if let Some(failed) = self.state.updates().nodes.values().find(|it| it.step == UpdateStep::Failed) {
            self.enter(NodeUpdate::clone(failed), UpdateStep::Waiting);
        }
        if self.state.node_update().is_none() && update.status != UpdateStatus::Running {
            // What has become unwell on the node that is tried again must get well with it.
            let is_victim = |id: &ContainerId| {
                self.state.has_level(READINESS)
                    && awaits_retry(self.state, &update, *id)
                    && update.unwell.binary_search(id).is_err()
            };
            let unwell = self.unwell().iter().copied().filter(|id| !is_victim(id)).collect();
            (update.since, update.unwell) = (self.state.clock(), unwell);
        }
        self.set_status(Update { fault: StoredReason::default(), ..update }, UpdateStatus::Running, "goes on");
        Ok(())
    }

    fn enter(&mut self, part: NodeUpdate, step: UpdateStep) {
        self.state.set_node_update(part.node, Some(NodeUpdate { step, entered: self.index, ..part }));
    }

    fn set_status(&mut self, update: Update, status: UpdateStatus, text: &str) {
        if update.status != status {
            self.events.push(Event::Planned(PlannedEvent::UpdateChanged { text: text.into() }));
        }
        self.state.set_update(Update { status, ..update });
    }

    /// Ends the drain of the update, unless an operator has. A reboot that is expected stays so.
    fn restore_intent(&mut self, part: &mut NodeUpdate) {
        let draining = self.node(part.node).ok().filter(|node| matches!(node.intent, Intent::Draining { .. }));
        if let Some((mut node, intent)) = draining.zip(part.intent.take()) {
            (node.intent, node.work.drain) = (intent, None);
            self.events.push(intent_changed(&node));
            let is_back = intent == Intent::Schedulable && node.up().is_some();
            self.state.put_node(node);
            if is_back {
                self.recall_left_behind(part.node);
            }
        }
    }
}
