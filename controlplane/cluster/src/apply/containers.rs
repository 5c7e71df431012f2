//! Creates, starts, stops, moves and deletes containers, and assigns them to nodes.
//! Rule: a container is assigned only if no node may run it, and always under a new epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use planted::planted;

use super::failures::Retry;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::{RefusalText, reworded};
use crate::event::Event;
use crate::model::container::{
    AfterStop, Assignment, Container, ContainerSpec, Desired, OnQuorumLoss, Order, Placement, Unplaced,
};
use crate::model::decision::{Decision, Trigger};
use crate::model::ids::{ContainerId, Epoch, Incarnation, Name, NodeId};
use crate::model::live::MoveMethod;
use crate::model::names::Names as _;
use crate::model::reason::{Reason, Wording, Words as _};
use crate::model::rejection::Rejection;
use crate::model::time::WallTime;
use crate::query::moves;
use crate::query::placement::{self, Unplaceable};

impl Step<'_> {
    pub(super) fn create_container(
        &mut self,
        spec: &Arc<ContainerSpec>,
        annotations: &Arc<BTreeMap<String, String>>,
        desired: Desired,
    ) -> Outcome {
        if desired == Desired::Deleted {
            return Err(invalid(
                "desired",
                reworded!("a new container can be running or stopped", was "a container begins running or stopped"),
            ));
        }
        self.check_spec(spec, annotations, None)?;
        if let Some(holder) = self.state.container_named(&spec.name) {
            let holder = holder.id.to_string().into();
            return Err(Rejected::NameTaken { kind: Kind::Container, name: spec.name.as_str().into(), holder });
        }
        self.has_port_left(&spec.storage)?;
        let addresses = self.addresses_for(&spec.networks)?;
        self.note_given(&spec.networks, &addresses);
        let id = self.state.new_container_id();
        self.redefines |= !spec.backup.is_drill;
        let reason = if desired == Desired::Running { Unplaced::New } else { Unplaced::Stopped };
        self.state.put_container(Container {
            id,
            spec: Arc::clone(spec),
            begun_as: None,
            annotations: Arc::clone(annotations),
            desired,
            placement: Placement::Unplaced { since: self.index, reason },
            epoch: Epoch(0),
            home: None,
            restarts: Arc::default(),
            start_failures: Arc::default(),
            displacements: 0,
            decision: None,
            created: self.index,
            addresses,
            failure_history: None,
            snapshots: Arc::default(),
            job: None,
            hardware: Arc::default(),
            revised: crate::Revision(0),
            node_history: None,
            oom_kills: None,
            deleted_by: None,
            last_migration: None,
            checks_hold: None,
            volume: Default::default(),
            former_templates: Arc::default(),
        });
        self.events.push(Event::ContainerCreated { container: id, name: spec.name.clone() });
        Ok(Done::Container(id))
    }

    /// Checks everything that is stored of a container.
    pub(super) fn check_spec(
        &self,
        spec: &ContainerSpec,
        annotations: &BTreeMap<String, String>,
        returning: Option<ContainerId>,
    ) -> Result<(), Rejected> {
        valid::spec(self.state, spec)?;
        super::services::memberships(self.state, spec)?;
        super::disks::uses(self.state, spec)?;
        super::catalogue_and_folders::uses(self.state, spec)?;
        self.check_interfaces(spec)?;
        self.check_hardware(spec)?;
        valid::annotations(annotations)?;
        self.state.template(&spec.template).ok_or_else(|| not_found(Kind::Template, &spec.template))?;
        self.state.storage(&spec.storage).ok_or_else(|| not_found(Kind::Storage, &spec.storage))?;
        self.check_size(spec, returning)?;
        self.check_policy_on_lun(spec)?;
        self.check_member(spec)
    }

    pub(super) fn set_desired(&mut self, id: ContainerId, desired: Desired) -> Outcome {
        let mut container = self.container(id)?;
        if container.desired == Desired::Deleted && desired != Desired::Deleted {
            return Err(wrong_state(format!("{} is being deleted", container.spec.name)));
        }
        self.allows_jobs(&container, desired)?;
        if desired == Desired::Deleted {
            self.begin_deletion(&mut container)?;
        }
        // It is stopped already and waits for its data.
        if desired == Desired::Stopped && container.is_unborn() {
            return Ok(Done::Container(id));
        }
        let wanted_anew = container.desired != desired;
        container.desired = desired;
        if wanted_anew {
            container = container.with_kills_acknowledged();
            let name = container.spec.name.clone();
            self.events.push(Event::ContainerDesired { container: id, name, desired });
        }
        let changed = self.call_off(&mut container) || wanted_anew;
        match desired {
            Desired::Running => self.start(container, changed),
            Desired::Stopped | Desired::Deleted => self.stop(container, changed),
        }
        Ok(Done::Container(id))
    }

    /// A start by an operator gives new budgets and forgets where it failed. An epoch that is being closed is closed
    /// first.
    pub(super) fn start(&mut self, mut container: Container, changed: bool) {
        let reason = match &mut container.placement {
            Placement::Assigned(assignment) => {
                if let Order::Stop { then: then @ AfterStop::Rest } = &mut assignment.order {
                    *then = AfterStop::Restart;
                }
                None
            }
            Placement::Unplaced { reason: Unplaced::New, .. } if !changed => None,
            // It returns to its node when the cluster resumes.
            Placement::Unplaced { reason: Unplaced::Moving { .. }, .. }
                if !changed && self.state.shutdown().is_some() =>
            {
                None
            }
            Placement::Unplaced { .. } => Some(Unplaced::New),
        };
        match reason {
            Some(reason) => {
                let container =
                    container.forgiven().with_failure_history(|failure_history| failure_history.hold = None);
                self.unplace(container, reason);
            }
            None => self.put(container),
        }
    }

    fn stop(&mut self, mut container: Container, changed: bool) {
        if self.stops_later(&container) {
            return self.put(container);
        }
        match &mut container.placement {
            Placement::Unplaced { .. } if changed => self.unplace(container, Unplaced::Stopped),
            Placement::Unplaced { .. } => {}
            Placement::Assigned(assignment) => {
                let is_live = assignment.leaving().is_some();
                match &assignment.order {
                    Order::Run | Order::Stop { .. } | Order::Job => {
                        assignment.order = Order::Stop { then: AfterStop::Rest }
                    }
                    // On its way to a closed epoch or a receipt. The request takes effect then.
                    Order::Handoff { .. } if !is_live => {}
                    Order::Blocked { .. } | Order::AwaitingReceipt { .. } => {}
                    Order::Prepare { .. } | Order::Handoff { .. } => {
                        assignment.order = Order::Stop { then: AfterStop::Rest };
                        let (name, epoch) = (container.spec.name.clone(), assignment.epoch);
                        let reason = Reason::IsToStop.into();
                        self.events.push(Event::HandoverAborted { container: container.id, name, epoch, reason });
                    }
                }
                self.put(container);
            }
        }
    }

    pub(super) fn restart_container(&mut self, id: ContainerId) -> Outcome {
        let mut container = self.container(id)?.with_kills_acknowledged();
        wanted_running(&container)?;
        let Placement::Assigned(assignment) = &mut container.placement else {
            self.start(container, true);
            return Ok(Done::Container(id));
        };
        match &assignment.order {
            Order::Stop { .. } => return Ok(Done::Container(id)),
            Order::Run => {
                assignment.order = Order::Stop { then: AfterStop::Restart };
                self.fits_as_changed(&container)?;
            }
            Order::Prepare { .. }
            | Order::Handoff { .. }
            | Order::Blocked { .. }
            | Order::AwaitingReceipt { .. }
            | Order::Job => {
                return Err(busy(&container.spec.name, &assignment.order));
            }
        }
        self.put(container);
        Ok(Done::Container(id))
    }

    pub(super) fn move_container(&mut self, id: ContainerId, target: Option<NodeId>) -> Outcome {
        self.relocate(id, target, Trigger::Moved { by_request: true })
    }

    /// Moves it off its node, or to its first one. The `trigger` says who asked, and with it whether its home changes.
    pub(super) fn relocate(&mut self, id: ContainerId, target: Option<NodeId>, trigger: Trigger) -> Outcome {
        self.relocate_by(id, target, trigger, None)
    }

    /// The same, by the method that an operator insists on.
    pub(super) fn relocate_by(
        &mut self,
        id: ContainerId,
        target: Option<NodeId>,
        trigger: Trigger,
        method: Option<MoveMethod>,
    ) -> Outcome {
        let mut container = self.container(id)?;
        wanted_running(&container)?;
        // The machine with its local storage has another id if it has joined again. Only an operator knows which.
        if self.has_new_rules() && target.is_some() && container.home.is_some_and(|home| self.state.was_removed(home)) {
            container.home = target;
        }
        let from = container.assignment().map(|assignment| assignment.node);
        self.moves_alone(&container)?;
        has_addresses(&container)?;
        if let Some(assignment) = container.assignment() {
            if assignment.order != Order::Run {
                return Err(busy(&container.spec.name, &assignment.order));
            }
            if target == Some(assignment.node) {
                // Below that level the text is part of the state hash.
                let node = if self.has_new_rules() {
                    self.state.node_name(assignment.node)
                } else {
                    assignment.node.to_string()
                };
                return Err(wrong_state(format!("{} is on {node} already", container.spec.name)));
            }
        }
        let mut decision = self.decide_move(&container, from, target, trigger)?;
        let tries_live = || moves::method(self.state, &container, None).is_live();
        if target.is_none() && method.map_or_else(tries_live, |method| method != MoveMethod::Restart) {
            decision = moves::prefer_receiver(self.state, &container, decision, &BTreeSet::new());
        }
        let node = decision.chosen.expect("a move is decided only with a target");
        let incarnation = self.current_incarnation(node)?;
        let handover_method = self.handover_method(&container, node, &decision.trigger, method)?;
        if from.is_some() {
            self.prepare(container, node, incarnation, decision, handover_method);
        } else {
            self.assign(container, node, incarnation, decision);
        }
        Ok(Done::Container(id))
    }

    fn decide_move(
        &self,
        container: &Container,
        from: Option<NodeId>,
        target: Option<NodeId>,
        trigger: Trigger,
    ) -> Result<Decision, Rejected> {
        if let Some(target) = target {
            self.node(target)?;
            return placement::decide_for(self.state, container, trigger, target)
                .map_err(|rejection| infeasible(container.id, target, &rejection));
        }
        let decision = placement::decide(self.state, container, trigger, from, &BTreeSet::new());
        match Unplaceable::of(&decision) {
            None => Ok(decision),
            Some(nowhere) => {
                let name = &container.spec.name;
                let words = |wording| format!("no other node may take {name}: {}", nowhere.rejections.words(wording));
                Err(wrong_state(RefusalText::worded(words)))
            }
        }
    }

    pub(super) fn annotate_container(
        &mut self,
        id: ContainerId,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Outcome {
        let mut container = self.container(id)?;
        let mut annotations = BTreeMap::clone(&container.annotations);
        for (key, value) in changes {
            match value {
                Some(value) => annotations.insert(key.clone(), value.clone()),
                None => annotations.remove(key),
            };
        }
        valid::annotations(&annotations)?;
        if annotations != *container.annotations {
            container.annotations = Arc::new(annotations);
            self.events.push(Event::ContainerAnnotated { container: id, name: container.spec.name.clone() });
            self.put(container);
        }
        Ok(Done::Container(id))
    }

    /// The assignment stays as it is: its epoch keeps the policy it was started under *(7, a4)*.
    pub(super) fn set_on_quorum_loss(&mut self, id: ContainerId, on_quorum_loss: OnQuorumLoss) -> Outcome {
        let mut spec = ContainerSpec::clone(&self.container(id)?.spec);
        if std::mem::replace(&mut spec.on_quorum_loss, on_quorum_loss) != on_quorum_loss {
            self.check_member(&spec)?;
            self.check_policy_on_lun(&spec)?;
            self.put_policy(id, on_quorum_loss);
            self.share_policy(&spec);
        }
        Ok(Done::Container(id))
    }

    pub(super) fn put_policy(&mut self, id: ContainerId, on_quorum_loss: OnQuorumLoss) {
        if let Some(mut container) = self.container(id).ok().filter(|it| it.spec.on_quorum_loss != on_quorum_loss) {
            Arc::make_mut(&mut container.spec).on_quorum_loss = on_quorum_loss;
            if planted!("policy-of-the-running-epoch")
                && let Placement::Assigned(assignment) = &mut container.placement
            {
                assignment.on_quorum_loss = on_quorum_loss;
            }
            let name = container.spec.name.clone();
            self.events.push(Event::ContainerPolicyChanged { container: id, name, on_quorum_loss });
            self.put(container);
        }
    }

    pub(super) fn assign_container(
        &mut self,
        id: ContainerId,
        after: Epoch,
        node: NodeId,
        incarnation: Incarnation,
        decision: &Decision,
    ) -> Outcome {
        let container = self.container(id)?;
        if after != container.epoch {
            return Err(Rejected::StaleEpoch { container: id, given: after, current: container.epoch });
        }
        if container.job.is_none() {
            wanted_running(&container)?;
        }
        match &container.placement {
            Placement::Unplaced { reason: Unplaced::Held { .. }, .. } if !container.wants_place() => {
                return Err(wrong_state(
                    reworded!("{} is held; run `quoratectl container unhold {0}` first", was "{} is held; unhold it", container.spec.name),
                ));
            }
            Placement::Unplaced { .. } => {}
            Placement::Assigned(assignment) => {
                return Err(wrong_state(format!("{} is assigned to {}", container.spec.name, assignment.node)));
            }
        }
        self.check_target(&container, node, incarnation, decision)?;
        self.assign(container, node, incarnation, decision.clone());
        Ok(Done::Container(id))
    }

    pub(super) fn record_unplaceable(&mut self, id: ContainerId, decision: &Decision) -> Outcome {
        let mut container = self.container(id)?;
        if decision.container != id || decision.chosen.is_some() {
            return Err(invalid("decision", "it is about another container or has a place"));
        }
        if !container.wants_place() {
            return Err(wrong_state(format!("{} does not wait for a place", container.spec.name)));
        }
        let nowhere = Unplaceable { container: id, rejections: Arc::clone(&decision.rejections) };
        let (name, reason) = (container.spec.name.clone(), nowhere.summary().into());
        self.events.push(Event::ContainerUnplaceable { container: id, name, reason });
        container.decision = Some(self.index);
        self.state.put_decision(self.index, decision.clone());
        self.put(container);
        Ok(Done::Container(id))
    }

    pub(super) fn hold_container(&mut self, id: ContainerId, after: Epoch, reason: &Arc<str>) -> Outcome {
        let container = self.container(id)?;
        valid::reason(reason)?;
        if after != container.epoch {
            return Err(Rejected::StaleEpoch { container: id, given: after, current: container.epoch });
        }
        self.not_at_work(&container)?;
        if !container.wants_place() {
            return Err(wrong_state(format!("{} does not wait for a place", container.spec.name)));
        }
        self.hold(container, Reason::Operator { text: Arc::clone(reason) }, Retry::Never);
        Ok(Done::Container(id))
    }

    /// Checks every new assignment, whoever decided it: the node's incarnation is current, the node passes the rules,
    /// and it is the one that the decision names.
    pub(super) fn check_target(
        &self,
        container: &Container,
        node: NodeId,
        incarnation: Incarnation,
        decision: &Decision,
    ) -> Result<(), Rejected> {
        if decision.container != container.id || decision.chosen != Some(node) {
            return Err(invalid("decision", "it is about another container or another node"));
        }
        has_addresses(container)?;
        let current = self.current_incarnation(node)?;
        if incarnation != current {
            return Err(Rejected::StaleIncarnation { node, given: incarnation, current });
        }
        placement::feasible(self.state, container, node).map_err(|rejection| infeasible(container.id, node, &rejection))
    }

    /// Returns the node's current incarnation, which may get an assignment. Errs for every node while one may still run
    /// containers of an earlier generation *(a5)*.
    pub(super) fn current_incarnation(&self, node: NodeId) -> Result<Incarnation, Rejected> {
        if let Some(awaited) = self.state.awaited_from_before() {
            return Err(wrong_state(format!("{} may serve an earlier generation of the cluster", awaited.name)));
        }
        let node = self.node(node)?;
        node.up().ok_or_else(|| wrong_state(format!("{} is {}", node.name, node.health)))
    }

    /// Assigns it to `node` under the next epoch. The caller has checked everything.
    pub(super) fn assign(
        &mut self,
        mut container: Container,
        node: NodeId,
        incarnation: Incarnation,
        decision: Decision,
    ) {
        let deliberate = matches!(decision.trigger, Trigger::Created | Trigger::Moved { by_request: true });
        // The node of a job says nothing about where the container should run.
        // A rescue on a local storage leaves files there, however it ends.
        let binds = container.is_in_rescue()
            && self.state.storage(&container.spec.storage).is_some_and(|it| it.kind.is_local());
        if deliberate || container.home.is_none() && (container.job.is_none() || binds) {
            container.home = Some(node);
        }
        container.decision = Some(self.index);
        let trigger = decision.trigger.clone();
        self.state.put_decision(self.index, decision);
        self.hand_to(container, node, incarnation, trigger);
    }

    /// The only place where an assignment is made.
    pub(super) fn hand_to(
        &mut self,
        mut container: Container,
        node: NodeId,
        incarnation: Incarnation,
        trigger: Trigger,
    ) {
        let mut epoch = container.epoch.next();
        if planted!("epoch-stays-with-the-node")
            && self.state.status(container.id).is_some_and(|status| status.node == node)
        {
            epoch = container.epoch;
        }
        let was_held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
        if container.failure_history().not_before != WallTime(0) {
            container = container.with_failure_history(|failure_history| {
                failure_history.not_before = WallTime(0);
                failure_history.on_trial = was_held;
            });
        }
        container = self.with_arrival(container, node, &trigger);
        container.volume = self.volume_at_assignment(&container);
        container.epoch = epoch;
        // Its ports lead nowhere while there is work on its volume, or while that is being cancelled.
        let quiet = container.job.is_some() && !container.spec.ports.is_empty();
        container.begun_as =
            quiet.then(|| Arc::new(ContainerSpec { ports: Arc::default(), ..(*container.spec).clone() }));
        // A job always ends with its lease.
        let on_quorum_loss = if container.job.is_some() { OnQuorumLoss::Stop } else { container.spec.on_quorum_loss };
        container.placement = Placement::Assigned(Assignment {
            node,
            incarnation,
            epoch,
            on_quorum_loss,
            order: if container.job.is_some() { Order::Job } else { Order::Run },
            since: self.index,
            live: None,
            last_pause: None,
            recheck: crate::Revision(0),
            outdated_interfaces: Arc::default(),
        });
        let (id, name) = (container.id, container.spec.name.clone());
        self.follow_member(&container, node, &trigger);
        self.begin_mirrors(id, &container.spec, node);
        self.events.push(Event::ContainerAssigned { container: id, name, node, epoch, trigger });
        self.put(container);
    }

    /// No node may run it from here on. Its desired state decides what follows.
    pub(super) fn unplace(&mut self, mut container: Container, reason: Unplaced) {
        let (id, name) = (container.id, container.spec.name.clone());
        if let Some(hold) = &container.failure_history().hold
            && container.desired == Desired::Running
            && let Some(failure) = reason.failure(self.state)
        {
            let reason = Reason::FailedOnHold { cause: failure.into(), hold: Arc::clone(hold) };
            return self.hold(container, reason, Retry::Never);
        }
        let reason = match container.desired {
            Desired::Running => reason,
            Desired::Stopped | Desired::Deleted => Unplaced::Stopped,
        };
        let (deleted, member) = (container.desired == Desired::Deleted, container.spec.group.clone());
        container.begun_as = None;
        container.placement = Placement::Unplaced { since: self.index, reason };
        self.put(container);
        if deleted {
            let by = self.keep_deleted(id);
            self.state.drop_container(id);
            self.events.push(Event::ContainerDeleted { container: id, name, by });
            member.into_iter().for_each(|member| self.note_lost_member(&member.group));
        }
    }
}

/// Returns the order of an assignment when nothing else is in progress.
pub(crate) fn order_for(container: &Container) -> Order {
    match container.desired {
        _ if container.job.is_some() => Order::Job,
        Desired::Running => Order::Run,
        Desired::Stopped | Desired::Deleted => Order::Stop { then: AfterStop::Rest },
    }
}

fn has_addresses(container: &Container) -> Result<(), Rejected> {
    let Some(network) = container.awaits_lease() else { return Ok(()) };
    Err(wrong_state(format!("{} waits for an address from the DHCP server of {network}", container.spec.name)))
}

fn wanted_running(container: &Container) -> Result<(), Rejected> {
    let name = &container.spec.name;
    match container.desired {
        Desired::Running => Ok(()),
        Desired::Stopped => Err(wrong_state(
            reworded!("{name} is stopped; start it first", was "{name} is wanted stopped; start it first"),
        )),
        Desired::Deleted => {
            Err(wrong_state(reworded!("{name} is being deleted", was "{name} is wanted deleted; start it first")))
        }
    }
}

/// Returns the refusal of a change that must wait until the container has carried out `order`.
pub(super) fn busy(name: &Name, order: &Order) -> Rejected {
    wrong_state(RefusalText::worded(|wording| format!("{name} is {}; try again afterwards", doing(order, wording))))
}

pub(super) fn doing(order: &Order, wording: Wording) -> &'static str {
    match order {
        Order::Run => "running",
        Order::Stop { .. } => "being stopped",
        Order::Prepare { .. } | Order::Handoff { .. } => "being handed over",
        Order::Blocked { .. } => "blocked in a handover",
        Order::AwaitingReceipt { .. } => "waiting for proof that its machine is off",
        Order::Job if wording == Wording::Old => "not running, for there is work on its private area",
        Order::Job => "not running, because a job works on its volume",
    }
}

pub(super) fn infeasible(container: ContainerId, node: NodeId, rejection: &Rejection) -> Rejected {
    Rejected::Infeasible { container, node, reason: RefusalText::worded(|wording| rejection.words(wording)) }
}
