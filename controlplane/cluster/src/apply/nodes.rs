//! Registers nodes, changes their role and intent, and removes them.
//! Rule: a registration ends the incarnation that it names, and only if that one is proven to be over *(3, a6, b10)*.

use std::collections::BTreeMap;
use std::sync::Arc;

use planted::planted;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::command::{IntentOrder, Registration, reworded};
use crate::event::Event;
use crate::model::fence::{FencingClass, Proof, ReceiptScope};
use crate::model::ids::{Incarnation, Name, NodeId, SecretHash};
use crate::model::lease::LeaseTerms;
use crate::model::node::{Health, Intent, Node, RegisteredBy, Role};
use crate::model::planned_work::Drain;

impl Step<'_> {
    pub(super) fn join_node(
        &mut self,
        name: &Name,
        role: Role,
        labels: &BTreeMap<String, String>,
        failure_domain: &Arc<str>,
        secret: SecretHash,
        is_never_paused: bool,
    ) -> Outcome {
        valid::labels(labels)?;
        valid::failure_domain(failure_domain)?;
        if let Some(holder) = self.state.node_named(name) {
            let holder = holder.id.to_string().into();
            return Err(Rejected::NameTaken { kind: Kind::Node, name: name.as_str().into(), holder });
        }
        let id = self.state.new_node_id();
        self.state.put_node(Node {
            id,
            name: name.clone(),
            role,
            intent: Intent::Schedulable,
            health: Health::Joined,
            secret,
            labels: Arc::new(labels.clone()),
            failure_domain: Arc::clone(failure_domain),
            facts: None,
            joined: self.index,
            registered_by: RegisteredBy::default(),
            work: Default::default(),
            is_never_paused,
        });
        self.events.push(Event::NodeJoined { node: id, name: name.clone(), role });
        Ok(Done::Node(id))
    }

    pub(super) fn register_node(&mut self, registration: &Registration) -> Outcome {
        let Registration { node: id, ends, boot, empty, facts, run, paused, paused_for: _ } = registration;
        let node = self.node(*id)?;
        let current = node.health.incarnation();
        let by = RegisteredBy::new(*run, *ends);
        let repeated = node.registered_by.is(by) && matches!(node.health, Health::Up { boot: of, .. } if of == *boot);
        if repeated && !planted!("registration-ends-anything") {
            // The answer was lost, or the request arrives late. It gets the same answer and has no effect. The facts in
            // it may be outdated.
            return Ok(Done::Registered(current));
        }
        if *ends != current && !planted!("registration-ends-anything") {
            return Err(Rejected::StaleIncarnation { node: *id, given: *ends, current });
        }
        valid::facts(facts)?;
        let same_boot = node.health.boot() == Some(*boot);
        let proves_empty = (*empty && same_boot) || (!same_boot && planted!("another-boot-is-empty"));
        match &node.health {
            Health::Joined => {}
            Health::Up { .. } | Health::Fencing { .. } if proves_empty => self.fence(&node, Proof::Empty),
            Health::Up { .. } | Health::Fencing { .. }
                if same_boot && !paused.is_empty() && self.state.is_ended_by(&node, &Proof::Guard) =>
            {
                self.adopt_paused(&node, registration);
                self.fence(&node, Proof::Guard);
                self.adopt_kept(*id, current);
            }
            Health::Up { .. } | Health::Fencing { .. } => {
                return Err(Rejected::NotFenced { node: *id, old: current });
            }
            // Fenced for `stop` containers only. The kept containers are over, or still run and belong to this
            // incarnation from here on. After a reboot that is not known: it may be another machine.
            Health::Fenced { receipt } if receipt.proof.scope() == ReceiptScope::Stop => {
                if proves_empty && self.awaits_receipt(*id, current) {
                    self.fence(&node, Proof::Empty);
                } else {
                    // An agent registers only after its node has written what its ended containers left, and a reboot
                    // has dropped that.
                    self.release_ended(*id, |_, _| true);
                    if same_boot {
                        self.adopt_kept(*id, current);
                        self.adopt_untaken(&node, registration);
                    }
                }
            }
            Health::Fenced { .. } => {}
        }
        let mut node = self.node(*id)?;
        let incarnation = Incarnation(self.index.0);
        let was_lost = was_lost(&node.health) && node.work.reboot_until.is_none();
        let is_power_on = !same_boot && current != Incarnation(0) && !self.is_reboot_awaited(*id);
        self.end_work_by_registration(&mut node);
        if self.state.settings().rejoin_cordoned && was_lost && node.intent == Intent::Schedulable {
            node.intent = Intent::Cordoned;
            self.events.push(intent_changed(&node));
        }
        node.health = Health::Up { incarnation, boot: *boot };
        // At a first registration only a class without proof is worth an event.
        let class_is_news = match &node.facts {
            Some(before) => before.class != facts.class,
            None => !facts.class.lease_proves_end(),
        };
        node.facts = Some(Arc::new(facts.clone()));
        node.registered_by = by;
        let name = node.name.clone();
        let class = class_is_news.then(|| self.class_changed(&node));
        self.state.put_node(node);
        self.settle_terms();
        self.events.push(Event::NodeRegistered { node: *id, name, incarnation, boot: *boot });
        self.events.extend(class);
        if is_power_on {
            self.note_boot(*id);
        }
        Ok(Done::Registered(incarnation))
    }

    /// Records the fencing class of the current incarnation. Once its fencing has begun the class may only fall: later
    /// evidence says nothing about an end that may be overdue.
    pub(super) fn note_node_class(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        class: FencingClass,
        reason: &Arc<str>,
    ) -> Outcome {
        valid::reason(reason)?;
        let mut node = self.node(id)?;
        let (before, current) = (node.reported_class(), node.health.incarnation());
        if incarnation != current || matches!(node.health, Health::Joined | Health::Fenced { .. }) {
            return Err(Rejected::StaleIncarnation { node: id, given: incarnation, current });
        }
        if matches!(node.health, Health::Fencing { .. }) && class >= before {
            return Err(wrong_state(format!("{} is being fenced; its class can only fall now", node.name)));
        }
        let Some(facts) = node.facts.as_mut().filter(|facts| facts.class != class) else { return Ok(Done::Node(id)) };
        let facts = Arc::make_mut(facts);
        (facts.class, facts.class_reason) = (class, Arc::clone(reason));
        self.events.push(self.class_changed(&node));
        self.say_who_is_awaited(&node);
        self.state.put_node(node);
        Ok(Done::Node(id))
    }

    pub(super) fn set_never_paused(&mut self, ids: &[NodeId], is_never_paused: bool) -> Outcome {
        ids.iter().try_for_each(|id| self.node(*id).map(drop))?;
        for id in ids {
            let before = self.node(*id)?;
            let node = Node { is_never_paused, ..before.clone() };
            if self.state.fencing_class(&node) != self.state.fencing_class(&before) {
                self.events.push(self.class_changed(&node));
                self.say_who_is_awaited(&node);
            }
            if node != before {
                self.state.put_node(node);
            }
        }
        Ok(Done::Nothing)
    }

    fn class_changed(&self, node: &Node) -> Event {
        let (class, reason) = (self.state.fencing_class(node), self.state.class_reason(node));
        Event::NodeClassChanged { node: node.id, name: node.name.clone(), class, reason }
    }

    pub(super) fn set_node_role(&mut self, id: NodeId, role: Role) -> Outcome {
        let mut node = self.node(id)?;
        if node.role != role {
            node.role = role;
            self.events.push(Event::NodeRoleChanged { node: id, name: node.name.clone(), role });
            self.state.put_node(node);
        }
        Ok(Done::Node(id))
    }

    pub(super) fn set_node_intent(&mut self, id: NodeId, order: IntentOrder) -> Outcome {
        let mut node = self.node(id)?;
        let since = self.index;
        let intent = match (order, node.intent) {
            (IntentOrder::Cordon, Intent::Maintenance { .. }) => {
                return Err(wrong_state(
                    reworded!("{} is in maintenance and takes no containers anyway", was "{} is in maintenance and takes nothing anyway", node.name),
                ));
            }
            (IntentOrder::Cordon, _) => Intent::Cordoned,
            (IntentOrder::Uncordon, Intent::Schedulable | Intent::Cordoned) => Intent::Schedulable,
            (IntentOrder::Uncordon, intent) => {
                return Err(wrong_state(
                    reworded!("{} is {intent}, not cordoned; use `quoratectl node return {0}`", was "{} is {intent}, not cordoned; return it instead", node.name),
                ));
            }
            (IntentOrder::Drain, intent @ Intent::Draining { .. }) => intent,
            (IntentOrder::Drain, _) => Intent::Draining { since },
            (IntentOrder::Maintenance, intent @ Intent::Maintenance { .. }) => intent,
            (IntentOrder::Maintenance, _)
                if planted!("drain-done-at-handoff")
                    && self.state.claims(id).all(|(it, _)| {
                        it.assignment().is_some_and(|held| matches!(held.order, crate::Order::Handoff { .. }))
                    }) =>
            {
                Intent::Maintenance { since }
            }
            (IntentOrder::Maintenance, _) if self.state.claim_count(id) > 0 => {
                let problem =
                    format!("{} still has {} containers; drain it first", node.name, self.state.claim_count(id));
                return Err(wrong_state(problem));
            }
            (IntentOrder::Maintenance, _) => Intent::Maintenance { since },
            (IntentOrder::Return, Intent::Cordoned) => {
                return Err(wrong_state(format!("{} is only cordoned; uncordon it instead", node.name)));
            }
            (IntentOrder::Return, _) => Intent::Schedulable,
        };
        if order == IntentOrder::Return && node.work.reboot_until.is_some() {
            self.give_up_reboot(&mut node);
        }
        if intent == Intent::Schedulable {
            self.forget_leaving(|it| it == id);
        }
        if intent != node.intent {
            node.intent = intent;
            // Cordoning pauses a drain. Every other change of the intent ends it.
            let paused = node.work.drain.filter(|_| intent == Intent::Cordoned);
            node.work.drain = paused.map(|drain| Drain { afterwards: None, ..drain });
            self.events.push(intent_changed(&node));
            self.touched.insert(id);
            let is_back = self.has_new_rules() && intent == Intent::Schedulable && node.up().is_some();
            self.state.put_node(node);
            if is_back {
                self.recall_left_behind(id);
            }
        }
        Ok(Done::Node(id))
    }

    pub(super) fn acknowledge_terms(&mut self, id: NodeId, incarnation: Incarnation, terms: LeaseTerms) -> Outcome {
        let mut node = self.node(id)?;
        let current = node.health.incarnation();
        if incarnation != current || matches!(node.health, Health::Joined | Health::Fenced { .. }) {
            return Err(Rejected::StaleIncarnation { node: id, given: incarnation, current });
        }
        if !self.state.settings().legal(terms) {
            return Err(invalid("terms", "these are not the cluster's terms, nor any that are being left"));
        }
        if let Some(facts) = node.facts.as_mut().filter(|facts| facts.terms != terms) {
            Arc::make_mut(facts).terms = terms;
            self.state.put_node(node);
            self.settle_terms();
        }
        Ok(Done::Node(id))
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> Outcome {
        let mut node = self.node(id)?;
        if matches!(node.health, Health::Up { .. } | Health::Fencing { .. }) {
            let problem = format!("{} is {}; let it leave, or confirm that it is down", node.name, node.health);
            return Err(wrong_state(problem));
        }
        let claims = self.state.claim_count(id);
        if claims > 0 && !planted!("removed-with-its-containers") {
            let by = format!("{claims} containers that may still run there; confirm that it is down").into();
            return Err(Rejected::InUse { kind: Kind::Node, what: node.name.as_str().into(), by });
        }
        self.has_no_only_copy(id)?;
        if node.work.reboot_until.is_some() {
            self.give_up_reboot(&mut node);
        }
        self.state.drop_node(id);
        self.settle_terms();
        self.events.push(Event::NodeRemoved { node: id, name: node.name });
        Ok(Done::Node(id))
    }
}

/// Whether its last incarnation ended without a request.
fn was_lost(health: &Health) -> bool {
    matches!(health, Health::Fenced { receipt } if receipt.proof != Proof::Left)
}

pub(super) fn intent_changed(node: &Node) -> Event {
    Event::NodeIntentChanged { node: node.id, name: node.name.clone(), intent: node.intent }
}
