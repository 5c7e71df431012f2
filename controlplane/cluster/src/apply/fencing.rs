//! How an incarnation ends: fencing begins, a receipt proves that it is over, and only then its containers are free.
//! Rule: a container that the receipt does not cover stays where it is. See docs/reference/guarantees.md.

use std::sync::Arc;

use planted::planted;

use super::failures::Retry;
use super::{Done, Outcome, Rejected, Step, valid, wrong_state};
use crate::command::{RefusalText, reworded};
use crate::event::Event;
use crate::model::container::{Assignment, Container, OnQuorumLoss, Order, Placement};
use crate::model::fence::{FenceCause, Proof, Receipt, ReceiptScope};
use crate::model::ids::{Incarnation, NodeId};
use crate::model::names::Names;
use crate::model::node::{Health, Node};
use crate::model::planned_work::RETURN_AWAITED;
use crate::model::reason::Reason;
use crate::query::late_writes::exposure;
use crate::state::{Brake, Claim, State};

/// With fewer voters the end of a lease must not be used: the loss of one member stops every lease *(b12)*.
const VOTERS_FOR_TIME: usize = 3;

impl Step<'_> {
    pub(super) fn begin_fencing(&mut self, id: NodeId, incarnation: Incarnation, cause: &FenceCause) -> Outcome {
        let mut node = self.node(id)?;
        let current = node.health.incarnation();
        if incarnation != current || node.health == Health::Joined {
            return Err(Rejected::StaleIncarnation { node: id, given: incarnation, current });
        }
        let Health::Up { boot, .. } = node.health else {
            return Err(wrong_state(format!("{} {incarnation} is {} already", node.name, node.health)));
        };
        match cause {
            FenceCause::Silence => self.time_may_fence()?,
            FenceCause::Operator { reason } | FenceCause::OutsideFact { evidence: reason } => valid::reason(reason)?,
            FenceCause::RebootSeen { .. } | FenceCause::StopOverdue => {}
            FenceCause::Recovered { .. } => {
                return Err(wrong_state(
                    reworded!("only a recovery can begin this", was "only a recovery begins this"),
                ));
            }
        }
        node.health = Health::Fencing { incarnation, boot, begun: self.index, cause: cause.clone() };
        let name = node.name.clone();
        self.events.push(Event::FencingBegun { node: id, name, incarnation, cause: cause.clone() });
        self.say_who_is_awaited(&node);
        self.state.put_node(node);
        self.forgive_who_ran_well(id);
        if matches!(cause, FenceCause::Silence | FenceCause::RebootSeen { .. } | FenceCause::OutsideFact { .. }) {
            self.suspect_carrier(id);
        }
        if planted!("fencing-frees") {
            self.release_covered(id, incarnation, &Proof::Guard);
        }
        Ok(Done::Node(id))
    }

    /// Forgives earlier failures of containers that have run well. Checked now and not with the receipt, because
    /// waiting for an operator is not running well.
    fn forgive_who_ran_well(&mut self, id: NodeId) {
        let now = self.state.clock();
        for (container, claim) in self.claims_on(id) {
            let status = self.state.status(container.id).filter(|status| status.epoch == container.epoch);
            let ran_well = status.is_some_and(|status| status.ran_well(now));
            if claim == Claim::Owner && ran_well && container.has_failed() {
                self.put(container.forgiven());
            }
        }
    }

    /// Says so at once if only an operator can end the fencing, so that nobody waits for a timeout.
    pub(super) fn say_who_is_awaited(&mut self, node: &Node) {
        if self.state.awaits_operator(node) {
            let (name, incarnation) = (node.name.clone(), node.health.incarnation());
            let reason = self.state.class_reason(node);
            self.events.push(Event::FencingAwaitsOperator { node: node.id, name, incarnation, reason });
        }
    }

    /// Silence alone fences a node only if the brake is off and there are enough voters to tell a lost node from a lost
    /// network.
    fn time_may_fence(&self) -> Result<(), Rejected> {
        if let Brake::On { silent, of, .. } = self.state.brake() {
            let problem = format!("the brake is on: {silent} of {of} nodes fell silent together");
            return Err(wrong_state(problem));
        }
        let membership = self.state.membership();
        let few = |voters: usize| voters < VOTERS_FOR_TIME && !planted!("small-cluster-fences");
        if few(membership.voters.len()) || (membership.is_joint() && few(membership.outgoing.len())) {
            return Err(wrong_state(
                reworded!("with fewer than {VOTERS_FOR_TIME} voters, silence alone fences no node", was "with fewer than {VOTERS_FOR_TIME} voters time alone fences nobody"),
            ));
        }
        Ok(())
    }

    pub(super) fn record_fenced(&mut self, id: NodeId, incarnation: Incarnation, proof: &Proof) -> Outcome {
        let node = self.node(id)?;
        let current = node.health.incarnation();
        match proof {
            Proof::Confirmed { method: reason, .. } | Proof::Operator { reason } => valid::reason(reason)?,
            Proof::LeaseOver { .. } | Proof::Left | Proof::Guard | Proof::Empty => {}
        }
        if incarnation != current || node.health == Health::Joined {
            return self.record_old_incarnation(&node, incarnation, proof);
        }
        let not_proof = |problem: RefusalText| Rejected::NotProof { node: id, problem };
        match &node.health {
            Health::Joined => unreachable!("answered above"),
            Health::Up { .. } if proof.needs_open_fencing() => {
                return Err(not_proof("this proof needs an open fencing; begin that first".into()));
            }
            Health::Up { .. } | Health::Fencing { .. } => {
                if !self.state.is_ended_by(&node, proof) && node.may_serve_elsewhere() {
                    let problem = reworded!("it may still serve an earlier generation; run `quorate-agent cross-over` on it, or confirm that it is down", was "it may serve an earlier generation; let it cross over, or confirm that it is down");
                    return Err(not_proof(problem));
                }
                if !self.state.is_ended_by(&node, proof) {
                    return Err(not_proof(
                        reworded!("in fencing class F0 the end of a lease proves nothing; confirm that the machine is off", was "in class F0 the end of a lease proves nothing; confirm that it is off"),
                    ));
                }
            }
            // A stronger proof, for what the first one did not cover.
            Health::Fenced { .. } => {
                if proof.scope() != ReceiptScope::Node || !self.awaits_proof(id, incarnation, proof) {
                    return Err(wrong_state(format!("{} {incarnation} is fenced already", node.name)));
                }
            }
        }
        self.fence(&node, proof.clone());
        self.settle_terms();
        Ok(Done::Node(id))
    }

    /// Further proof about an earlier incarnation. Frees only what still waits for it.
    fn record_old_incarnation(&mut self, node: &Node, incarnation: Incarnation, proof: &Proof) -> Outcome {
        let names_it = matches!(proof, Proof::Confirmed { .. } | Proof::Operator { .. });
        if !names_it || !self.awaits_receipt(node.id, incarnation) {
            let current = node.health.incarnation();
            return Err(Rejected::StaleIncarnation { node: node.id, given: incarnation, current });
        }
        let (name, proof) = (node.name.clone(), proof.clone());
        self.events.push(Event::NodeFenced { node: node.id, name, incarnation, proof: proof.clone() });
        self.release_covered(node.id, incarnation, &proof);
        Ok(Done::Node(node.id))
    }

    /// Records the receipt for the current incarnation of `node` and frees what it covers.
    pub(super) fn fence(&mut self, node: &Node, proof: Proof) {
        let incarnation = node.health.incarnation();
        let boot = node.health.boot().expect("only a node that registered is fenced");
        let receipt = Receipt { node: node.id, incarnation, boot, proof: proof.clone(), recorded: self.index };
        let fenced = Node { health: Health::Fenced { receipt: Arc::new(receipt) }, ..node.clone() };
        if node.work.reboot_until.is_none() && self.is_returning(node, &proof) {
            self.await_node(fenced, RETURN_AWAITED);
        } else {
            self.state.put_node(fenced);
        }
        let name = node.name.clone();
        self.events.push(Event::NodeFenced { node: node.id, name, incarnation, proof: proof.clone() });
        let was_silent = matches!(node.health, Health::Fencing { cause: FenceCause::Silence, .. });
        // A node that proves its own end has not crashed.
        if was_silent && matches!(proof, Proof::Guard | Proof::Empty) && self.state.has_level(crate::level::READINESS) {
            self.clear_blame(node.id);
        }
        let frozen = self.frozen_on(node, &proof);
        let has_rebooted = matches!(node.health, Health::Fencing { cause: FenceCause::RebootSeen { .. }, .. });
        if matches!(proof, Proof::LeaseOver { .. }) && !has_rebooted {
            self.hold_back_exposed(node.id, incarnation);
        }
        self.release_covered(node.id, incarnation, &proof);
        self.note_frozen(frozen);
    }

    /// Makes the containers wait whose late writes could still arrive, although their processes have ended.
    fn hold_back_exposed(&mut self, id: NodeId, incarnation: Incarnation) {
        for (container, claim) in self.claims_on(id) {
            let Some(held) = container.assignment().filter(|_| claim == Claim::Owner) else { continue };
            let has_ended = held.incarnation == incarnation && held.on_quorum_loss != OnQuorumLoss::Keep;
            if has_ended && exposure(self.state, &container).is_some() {
                self.await_receipt(container);
            }
        }
    }

    /// Frees those containers of `id` that wait only because of their late writes, and for which `is_safe` holds.
    pub(super) fn release_ended(&mut self, id: NodeId, is_safe: impl Fn(&State, &Container) -> bool) {
        for (container, claim) in self.claims_on(id) {
            let is_held_back = claim == Claim::Owner && container.assignment().is_some_and(Assignment::may_write_late);
            if is_held_back && is_safe(self.state, &container) {
                self.displace(container);
            }
        }
    }

    /// Frees the waiting containers whose late writes an admin has accepted by now, or a test has shown to be refused.
    pub(super) fn release_unexposed(&mut self) {
        for id in self.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
            self.release_ended(id, |state, container| exposure(state, container).is_none());
        }
    }

    /// Whether the incarnation ends because `node` is back, and the node may have its containers again.
    fn is_returning(&self, node: &Node, proof: &Proof) -> bool {
        let is_back = match &node.health {
            Health::Fencing { cause: FenceCause::RebootSeen { .. }, .. } => !matches!(proof, Proof::Confirmed { .. }),
            Health::Up { .. } | Health::Fencing { cause: FenceCause::Silence, .. } => {
                matches!(proof, Proof::Guard | Proof::Empty)
            }
            _ => false,
        };
        is_back && self.state.claim_count(node.id) > 0 && self.takes_back(node)
    }

    fn release_covered(&mut self, id: NodeId, incarnation: Incarnation, proof: &Proof) {
        for (container, claim) in self.claims_on(id) {
            let Some(assignment) = container.assignment() else { continue };
            match claim {
                Claim::Owner if !covers(proof, incarnation, assignment.incarnation) => {}
                Claim::Owner if proof.scope() == ReceiptScope::Node || planted!("time-frees-kept") => {
                    self.displace(container)
                }
                Claim::Owner if assignment.may_write_late() => {}
                Claim::Owner => match assignment.on_quorum_loss {
                    OnQuorumLoss::Stop | OnQuorumLoss::Pause => self.displace(container),
                    OnQuorumLoss::Keep => self.await_receipt(container),
                },
                Claim::Target => self.lose_target(container, incarnation, proof),
            }
        }
    }

    /// Whether anything on `id` may still run under this incarnation after its receipt.
    pub(super) fn awaits_receipt(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.state.awaited(id).any(|awaited| awaited == incarnation)
    }

    fn awaits_proof(&self, id: NodeId, incarnation: Incarnation, proof: &Proof) -> bool {
        self.state.awaited(id).any(|awaited| covers(proof, incarnation, awaited))
    }

    /// The machine has not rebooted, and the containers it kept still run. They now belong to the new incarnation.
    pub(super) fn adopt_kept(&mut self, id: NodeId, old: Incarnation) {
        for (mut container, _) in self.claims_on(id) {
            let order = super::containers::order_for(&container);
            if let Placement::Assigned(assignment) = &mut container.placement
                && assignment.incarnation == old
                && matches!(assignment.order, Order::AwaitingReceipt { .. })
            {
                assignment.incarnation = Incarnation(self.index.0);
                if planted!("adopted-under-another-policy") {
                    assignment.on_quorum_loss = OnQuorumLoss::Stop;
                }
                assignment.order = order;
                self.put(container);
            }
        }
    }

    fn claims_on(&self, id: NodeId) -> Vec<(Container, Claim)> {
        self.state.claims(id).map(|(container, claim)| (Container::clone(container), claim)).collect()
    }

    /// It is proven that its node no longer runs it.
    fn displace(&mut self, mut container: Container) {
        let Some(assignment) = container.assignment() else { return };
        let (from, epoch) = (assignment.node, assignment.epoch);
        container.displacements += 1;
        let name = container.spec.name.clone();
        self.events.push(Event::ContainerDisplaced { container: container.id, name, from, epoch });
        if planted!("memory-outlives-a-fence") && container.assignment().is_some_and(|held| held.stage().is_arriving())
        {
            return self.not_resumed(container, from, &"it is fenced".into());
        }
        self.memory_lost(&container, Reason::FencedDuringMove);
        match self.carrier(&container) {
            Some(reason) if container.job.is_some() => self.job_failed(container, reason),
            Some(reason) => self.hold(container, reason, Retry::Never),
            None if container.is_in_rescue() => self.job_failed(container, Reason::NodeLost),
            // It has waited for proof about an earlier incarnation.
            None if self.state.node(from).is_some_and(|node| node.up().is_some() && self.takes_back(node)) => {
                self.await_return(container, from);
            }
            None => self.lose_place(container, from),
        }
    }

    fn await_receipt(&mut self, mut container: Container) {
        let Placement::Assigned(assignment) = &mut container.placement else { return };
        assignment.order = Order::AwaitingReceipt { since: self.index };
        let (on, epoch, name) = (assignment.node, assignment.epoch, container.spec.name.clone());
        self.events.push(Event::ContainerAwaitsReceipt { container: container.id, name, on, epoch });
        self.put(container);
    }

    /// The target of a handover is lost. Before `Handoff` the source simply keeps the container; after it the source
    /// must close the epoch first.
    fn lose_target(&mut self, container: Container, lost: Incarnation, proof: &Proof) {
        let order = container.assignment().map(|assignment| &assignment.order);
        if let Some(Order::Prepare { target, target_incarnation, .. }) = order
            && *target_incarnation == lost
        {
            let node = self.state.node_name(*target);
            let reason = match proof {
                Proof::Empty => Reason::TargetRegistered { node, incarnation: lost },
                proof => Reason::TargetFenced { node, incarnation: lost, proof: proof.clone() },
            };
            self.back_to_run(container, reason.into());
        }
    }
}

/// An operator's confirmation covers everything that ran on the machine before. Every other proof covers one
/// incarnation.
fn covers(proof: &Proof, named: Incarnation, assigned: Incarnation) -> bool {
    match proof {
        Proof::Operator { .. } => assigned <= named,
        _ => assigned == named,
    }
}
