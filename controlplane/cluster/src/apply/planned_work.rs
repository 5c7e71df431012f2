//! Begins drains and reboots, and acts on their time limits.
//! Rule: a container waits for a rebooting node only after its epoch there has ended, and never beyond the time limit.

use planted::planted;

use super::nodes::intent_changed;
use super::{Done, Outcome, Rejected, Step, invalid, wrong_state};
use crate::command::{IntentOrder, WorkCommand};
use crate::event::{Event, PlannedEvent};
use crate::level::AVAILABILITY;
use crate::model::container::{Container, Order, Unplaced};
use crate::model::ids::{ContainerId, Epoch, NodeId};
use crate::model::node::{Intent, Node};
use crate::model::planned_work::{AtDeadline, Drain, DrainOptions, REPORT_AWAITED, WORK_MAX};
use crate::model::time::{Span, WallTime};

impl Step<'_> {
    pub(super) fn planned_work(&mut self, command: &WorkCommand) -> Outcome {
        match *command {
            WorkCommand::Drain { node, options } => self.begin_drain(node, options, None),
            WorkCommand::DrainForShutdown { node } => match self.node(node)?.intent {
                intent @ (Intent::Schedulable | Intent::Cordoned) => {
                    self.begin_drain(node, DrainOptions::default(), Some(intent))
                }
                // An operator's drain or maintenance outlasts the shutdown.
                Intent::Draining { .. } | Intent::Maintenance { .. } => Ok(Done::Node(node)),
            },
            WorkCommand::ExpectReboot { node, within } => self.expect_reboot(node, within),
            WorkCommand::Expire { node } => self.expire(node),
            WorkCommand::Evict { container, epoch } => self.evict(container, epoch),
        }
    }

    pub(super) fn begin_drain(&mut self, id: NodeId, options: DrainOptions, afterwards: Option<Intent>) -> Outcome {
        match options.within {
            Some(within) => time_limit("within_ms", within)?,
            None if options.at_deadline != AtDeadline::Pause => {
                return Err(invalid("at_deadline", "needs a deadline; give the time until then"));
            }
            None => {}
        }
        self.set_node_intent(id, IntentOrder::Drain)?;
        let (mut node, containers) = (self.node(id)?, self.state.claim_count(id) as u32);
        node.work.drain = Some(Drain { options, begun: self.state.clock(), containers, overdue: false, afterwards });
        self.state.put_node(node);
        self.events.push(Event::Planned(PlannedEvent::DrainBegun { node: id, containers }));
        Ok(Done::Node(id))
    }

    pub(super) fn expect_reboot(&mut self, id: NodeId, within: Span) -> Outcome {
        time_limit("back_within_ms", within)?;
        let node = self.node(id)?;
        // A reboot that is under way may be given more time.
        if node.up().is_none() && node.work.reboot_until.is_none() {
            return Err(wrong_state(format!("{} is {}; only a node that is up can reboot", node.name, node.health)));
        }
        self.await_node(node, within);
        self.events.push(Event::Planned(PlannedEvent::RebootExpected { node: id, within }));
        Ok(Done::Node(id))
    }

    /// Writes `node` with the time for which its containers wait for it.
    pub(super) fn await_node(&mut self, mut node: Node, within: Span) {
        let (id, until) = (node.id, self.state.clock().after(within));
        node.work.reboot_until = Some(until);
        self.state.put_node(node);
        for container in self.awaiting(id) {
            self.unplace(container, Unplaced::AwaitsNode { node: id, until });
        }
    }

    fn expire(&mut self, id: NodeId) -> Outcome {
        let (mut node, now) = (self.node(id)?, self.state.clock());
        let reboot_is_late = node.work.reboot_until.is_some_and(|until| until <= now);
        let drain_is_late = node.drain_deadline().is_some_and(|deadline| deadline <= now);
        if !reboot_is_late && !drain_is_late {
            return Err(wrong_state(format!("no time limit of {} has passed", node.name)));
        }
        if reboot_is_late {
            self.events.push(Event::Planned(PlannedEvent::RebootOverdue { node: id }));
            self.give_up_reboot(&mut node);
        }
        if let Some(drain) = node.work.drain.as_mut().filter(|_| drain_is_late) {
            drain.overdue = true;
            let (left, then) = (self.state.claim_count(id) as u32, drain.options.at_deadline);
            self.state.put_node(node);
            if left > 0 {
                self.events.push(Event::Planned(PlannedEvent::DrainOverdue { node: id, left, then }));
                if then == AtDeadline::Pause {
                    self.set_node_intent(id, IntentOrder::Cordon)?;
                }
            }
        }
        Ok(Done::Node(id))
    }

    fn evict(&mut self, id: ContainerId, epoch: Epoch) -> Outcome {
        let (container, held) = self.assigned(id, epoch)?;
        let node = self.node(held.node)?;
        let stops = node.work.drain.is_some_and(|drain| drain.has_come_to(AtDeadline::Stop));
        if !stops || !matches!(node.intent, Intent::Draining { .. }) || held.order != Order::Run {
            return Err(wrong_state(format!("no drain stops {} now", container.spec.name)));
        }
        self.order_stop(container, "the drain has reached its deadline".into());
        Ok(Done::Container(id))
    }

    /// Its node has ended it, or is proven to run it no more. It waits for the node if that reboots.
    pub(super) fn lose_place(&mut self, mut container: Container, from: NodeId) {
        match self.state.node(from).and_then(|node| node.work.reboot_until) {
            Some(until) => {
                // A planned reboot is no loss.
                container.displacements = container.displacements.saturating_sub(1);
                self.unplace(container, Unplaced::AwaitsNode { node: from, until });
            }
            // It is treated like those that the shutdown has stopped.
            None if self.state.shutdown().is_some() && !container.stays_with_its_node() => {
                self.unplace(container, Unplaced::Moving { from })
            }
            None => self.unplace(container, Unplaced::Displaced { from }),
        }
    }

    /// Whether the containers that `node` has lost start there again when it is back.
    pub(super) fn takes_back(&self, node: &Node) -> bool {
        self.has_new_rules()
            && !self.state.settings().rejoin_cordoned
            && matches!(node.intent, Intent::Schedulable | Intent::Cordoned)
            && !planted!("cold-start-piles-up")
    }

    /// Lets a container start on the node that has lost it and is back, whatever its class.
    pub(super) fn await_return(&mut self, container: Container, node: NodeId) {
        let has_left = self.group_has_left(&container, node);
        // A node that is about to reboot is awaited for as long as that reboot is.
        let reboot =
            self.state.node(node).and_then(|it| it.work.reboot_until).filter(|_| self.state.has_level(AVAILABILITY));
        let until = reboot.unwrap_or(self.state.clock().after(REPORT_AWAITED));
        self.unplace(
            container,
            if has_left { Unplaced::Displaced { from: node } } else { Unplaced::AwaitsNode { node, until } },
        );
    }

    pub(super) fn group_has_left(&self, member: &Container, node: NodeId) -> bool {
        self.state.shared_group_of(member).is_some_and(|group| group.node != Some(node))
    }

    /// Lets the containers that no failover starts return to `node`, which takes containers again.
    pub(super) fn recall_left_behind(&mut self, node: NodeId) {
        for container in self.state.displaced_from(node).filter(|it| !it.fails_over()).cloned().collect::<Vec<_>>() {
            self.await_return(Container::clone(&container), node);
        }
    }

    /// Ends the wait for `node`: for its containers it is lost.
    pub(super) fn give_up_reboot(&mut self, node: &mut Node) {
        node.work.reboot_until = None;
        self.forget_reboot(node.id);
        self.state.put_node(node.clone());
        for mut container in self.awaiting(node.id) {
            container.displacements += 1;
            let until = WallTime(u64::MAX);
            let reason = match planted!("reboot-waits-for-ever") {
                true => Unplaced::AwaitsNode { node: node.id, until },
                false => Unplaced::Displaced { from: node.id },
            };
            self.unplace(container, reason);
        }
    }

    /// Ends the reboot of `node` and the drain of its shutdown, and calls its containers back. The caller writes the node.
    pub(super) fn end_work_by_registration(&mut self, node: &mut Node) {
        self.call_back_from_reboot(node);
        if let Some(intent) = node.work.drain.and_then(|drain| drain.afterwards) {
            (node.intent, node.work.drain) = (intent, None);
            self.events.push(intent_changed(node));
        }
        if self.takes_back(node) {
            for container in self.state.displaced_from(node.id).cloned().collect::<Vec<_>>() {
                self.await_return(Container::clone(&container), node.id);
            }
        }
    }

    /// Ends the reboot of `node`, and lets the containers that wait for it start there. The caller writes the node.
    pub(super) fn call_back_from_reboot(&mut self, node: &mut Node) {
        if node.work.reboot_until.take().is_some() {
            self.forget_reboot(node.id);
            self.state.put_node(node.clone());
            let until = self.state.clock().after(REPORT_AWAITED);
            for container in self.awaiting(node.id) {
                let reason = match self.has_new_rules() && self.group_has_left(&container, node.id) {
                    true => Unplaced::Moving { from: node.id },
                    false => Unplaced::AwaitsNode { node: node.id, until },
                };
                self.unplace(container, reason);
            }
        }
    }

    fn awaiting(&self, node: NodeId) -> Vec<Container> {
        let waiting = self.state.unplaced().filter(|it| it.awaited_node().is_some_and(|(awaited, _)| awaited == node));
        waiting.map(|container| Container::clone(container)).collect()
    }
}

pub(super) fn time_limit(field: &'static str, span: Span) -> Result<(), Rejected> {
    if span == Span::ZERO || span > WORK_MAX {
        Err(invalid(field, "must be above 0 and at most 7 days"))
    } else {
        Ok(())
    }
}
