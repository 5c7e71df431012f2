//! Gives frozen containers back to their node when it registers again.
//! Rule: an epoch goes on only if no later one was assigned, and no other node has used its files.

use std::sync::Arc;

use super::Step;
use crate::command::Registration;
use crate::event::Event;
use crate::level::READINESS;
use crate::model::container::{
    Assignment, Container, ContainerSpec, Desired, LastPause, OnQuorumLoss, Order, Placement, Unplaced,
};
use crate::model::decision::Trigger;
use crate::model::fence::{FenceCause, Proof};
use crate::model::ids::{ContainerId, Incarnation};
use crate::model::node::{Health, Node};
use crate::model::node_history::FrozenEpoch;
use crate::model::reason::Reason;
use crate::model::time::Span;
use crate::query::groups::runs_on;
use crate::query::late_writes::exposure;

impl Step<'_> {
    /// Gives the new incarnation the frozen containers whose epoch is still open on the node. A fencing that somebody
    /// wanted for more than silence frees them all.
    pub(super) fn adopt_paused(&mut self, node: &Node, registration: &Registration) {
        if !matches!(node.health, Health::Up { .. } | Health::Fencing { cause: FenceCause::Silence, .. }) {
            return;
        }
        let took = Span::millis(registration.paused_for.as_millis());
        for (id, epoch) in registration.paused.iter() {
            let Ok(mut container) = self.container(*id) else { continue };
            let Placement::Assigned(held) = &mut container.placement else { continue };
            let is_open = (held.node, held.incarnation, held.epoch) == (node.id, registration.ends, *epoch);
            let may_run_on = matches!(held.order, Order::Run | Order::Prepare { .. } | Order::Stop { .. });
            let lacks_key = self.state.lun(&container.spec.storage).is_some_and(|it| it.live_key_of(node.id).is_none());
            if !is_open || !may_run_on || lacks_key || held.on_quorum_loss != OnQuorumLoss::Pause {
                continue;
            }
            held.incarnation = Incarnation(self.index.0);
            held.last_pause = Some(LastPause { ended: self.state.clock(), took });
            let (order, name) = (held.order.clone(), container.spec.name.clone());
            if !matches!(order, Order::Stop { .. }) {
                self.events.push(Event::ContainerThawed { container: *id, name, node: node.id, took });
            }
            match order {
                Order::Prepare { .. } => self.back_to_run(container, Reason::SourceHadNoLease.into()),
                _ => self.put(container),
            }
        }
    }

    /// Returns the assignments that may go on although `proof` ends them. A fence hands block devices and shared disks to
    /// other nodes, so containers with those are left out.
    pub(super) fn frozen_on(&self, node: &Node, proof: &Proof) -> Vec<(ContainerId, FrozenEpoch)> {
        let may_be_frozen = self.state.has_level(READINESS)
            && matches!(node.health, Health::Up { .. } | Health::Fencing { cause: FenceCause::Silence, .. })
            && matches!(proof, Proof::LeaseOver { .. } | Proof::Guard);
        let frozen = |container: &Arc<Container>| {
            exposure(self.state, container).is_none().then_some(())?;
            let held = container.assignment().filter(|it| it.incarnation == node.health.incarnation())?;
            let name = container.spec_in_force().name.clone();
            let is_as_defined = begun_as(container, &name) == container.begun_as
                && held.on_quorum_loss == container.spec.on_quorum_loss;
            let rests = held.order == Order::Run && !held.stage().is_arriving() && is_as_defined;
            let keeps_files =
                container.spec.disks.is_empty() && !self.state.storage(&container.spec.storage)?.kind.has_devices();
            let is_wanted = container.desired == Desired::Running && container.job.is_none();
            (held.on_quorum_loss == OnQuorumLoss::Pause && rests && keeps_files && is_wanted)
                .then(|| (container.id, FrozenEpoch { assignment: held.clone(), name }))
        };
        self.state.claims(node.id).filter(|_| may_be_frozen).filter_map(|(container, _)| frozen(container)).collect()
    }

    pub(super) fn note_frozen(&mut self, frozen: Vec<(ContainerId, FrozenEpoch)>) {
        for (id, held) in frozen {
            let Ok(container) = self.container(id) else { continue };
            self.put(container.with_node_history(|history| history.frozen = Some(held)));
        }
    }

    /// Another node is about to use the files of a container, so its frozen processes must not go on.
    pub(super) fn forget_frozen(&mut self, id: ContainerId) {
        if let Some(container) = self.container(id).ok().filter(|it| it.node_history().frozen.is_some()) {
            self.put(container.with_node_history(|history| history.frozen = None));
        }
    }

    /// Gives a fenced node the frozen containers back that no other node has taken.
    pub(super) fn adopt_untaken(&mut self, node: &Node, registration: &Registration) {
        if !self.takes_back(node) || self.state.is_going_off() {
            return;
        }
        let took = Span::millis(registration.paused_for.as_millis());
        for (id, epoch) in registration.paused.iter() {
            let Ok(mut container) = self.container(*id) else { continue };
            let Some(FrozenEpoch { assignment: held, name }) = container.node_history().frozen.clone() else {
                continue;
            };
            let is_same = (held.node, held.incarnation, held.epoch) == (node.id, registration.ends, *epoch);
            if !is_same || container.epoch != *epoch || !self.waits_for(&container, node) {
                continue;
            }
            let (incarnation, last_pause) =
                (Incarnation(self.index.0), Some(LastPause { ended: self.state.clock(), took }));
            container.placement = Placement::Assigned(Assignment { incarnation, last_pause, ..held });
            container.begun_as = begun_as(&container, &name);
            container.displacements = container.displacements.saturating_sub(1);
            self.follow_member(&container, node.id, &Trigger::Retry);
            self.events.push(Event::ContainerThawed {
                container: *id,
                name: container.spec.name.clone(),
                node: node.id,
                took,
            });
            self.put(container);
        }
    }

    /// Whether only the loss of `node` keeps `container` from running there.
    fn waits_for(&self, container: &Container, node: &Node) -> bool {
        let is_displaced = match &container.placement {
            Placement::Unplaced { reason: Unplaced::Displaced { .. } | Unplaced::AwaitsNode { .. }, .. } => true,
            Placement::Unplaced { reason: Unplaced::Held { .. }, .. } => container.failure_history().hold.is_some(),
            _ => false,
        };
        is_displaced
            && self.state.shared_group_of(container).is_none_or(|group| {
                let members = self.state.group_members(&group.name).filter_map(|member| runs_on(member));
                members.chain(group.node).all(|other| other == node.id)
            })
    }
}

/// Returns the spec of an epoch that differs from the definition only by its `name`; `None` if that is the same.
fn begun_as(container: &Container, name: &crate::Name) -> Option<Arc<ContainerSpec>> {
    (*name != container.spec.name).then(|| Arc::new(ContainerSpec { name: name.clone(), ..(*container.spec).clone() }))
}
