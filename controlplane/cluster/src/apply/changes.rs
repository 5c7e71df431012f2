//! Changes of a container's spec. The control plane uses the new spec at once. A node uses it from the next epoch on,
//! and until then the spec that the current epoch was started with.
//! Rule: the program of an epoch never changes, and its resources only by a command of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::containers::doing;
use super::{Done, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::command::ChangeOfSpec;
use crate::event::Event;
use crate::model::container::{AfterStop, Container, ContainerSpec, Desired, Order, Placement};
use crate::model::decision::Trigger;
use crate::model::failures::BudgetSettings;
use crate::model::ids::{ContainerId, Epoch, NodeId};
use crate::model::resources::Resources;
use crate::names::Names as _;
use crate::placement::{self, Unplaceable};

impl Step<'_> {
    pub(super) fn apply_container(
        &mut self,
        spec: &Arc<ContainerSpec>,
        annotations: &Arc<BTreeMap<String, String>>,
        desired: Desired,
        change: ChangeOfSpec,
    ) -> Outcome {
        let Some(there) = self.state.container_named(&spec.name).cloned() else {
            return self.create_container(spec, annotations, desired);
        };
        let id = there.id;
        if there.desired == Desired::Deleted {
            return Err(wrong_state(format!("{} is being deleted; try again when it is gone", spec.name)));
        }
        if there.spec != *spec {
            self.not_at_work(&there)?;
        }
        self.check_spec(spec, annotations)?;
        if there.spec.networks != spec.networks {
            let problem = "its addresses are its own until it is deleted; create another container";
            return Err(invalid("networks", problem));
        }
        if there.spec.storage != spec.storage && there.epoch > Epoch(0) {
            let problem = format!(
                "its files lie on {}; first take them along with `quoratectl container move {} --storage {}`",
                there.spec.storage, spec.name, spec.storage
            );
            return Err(invalid("storage", problem));
        }
        let mut container = changed(&there, spec, annotations, &self.state.settings().budgets)?;
        let waits = container.awaits_start();
        // A member that waits for its turn to stop must not be stopped before.
        let may_restart = container.desired == Desired::Running || !self.has_new_rules();
        if waits && may_restart && change == ChangeOfSpec::ByRestart {
            self.restart_as_changed(&mut container)?;
        }
        if container == *there {
            return Ok(Done::Container(id));
        }
        let name = spec.name.clone();
        if there.spec != container.spec {
            self.events.push(Event::ContainerChanged { container: id, name: name.clone(), waits });
        }
        if there.annotations != container.annotations {
            self.events.push(Event::ContainerAnnotated { container: id, name });
        }
        self.put(container);
        if there.spec.group.as_ref().map(|it| &it.group) != spec.group.as_ref().map(|it| &it.group) {
            self.note_new_member(id);
            there.spec.group.iter().for_each(|member| self.note_lost_member(&member.group));
        }
        self.share_policy(spec);
        Ok(Done::Container(id))
    }

    /// Changes CPU and memory, also of the current epoch. Its node must have room for them.
    pub(super) fn set_resources(&mut self, id: ContainerId, resources: Resources) -> Outcome {
        let mut container = self.container(id)?;
        valid::resources(resources)?;
        let name = container.spec.name.clone();
        if let Some(held) = container.assignment().cloned() {
            if held.is_handover() {
                let doing = doing(&held.order);
                return Err(wrong_state(format!("{name} is {doing}; try again afterwards")));
            }
            self.has_room(held.node, container.spec_in_force().resources, resources)?;
        }
        if container.spec.resources == resources && container.spec_in_force().resources == resources {
            return Ok(Done::Container(id));
        }
        Arc::make_mut(&mut container.spec).resources = resources;
        if let Some(begun_as) = &mut container.begun_as {
            Arc::make_mut(begun_as).resources = resources;
        }
        // Perhaps nothing else waits for a start.
        let spec = Arc::clone(&container.spec);
        container.begun_as = container.begun_as.filter(|begun_as| !begun_as.runs_like(&spec));
        let waits = container.awaits_start();
        self.events.push(Event::ContainerChanged { container: id, name, waits });
        self.put(container);
        Ok(Done::Container(id))
    }

    /// Errs if a container on `node` needs more than is left there when its resources change from `before` to `after`.
    fn has_room(&self, node: NodeId, before: Resources, after: Resources) -> Result<(), Rejected> {
        let capacity = self.node(node)?.capacity();
        let cpu_millis = self.state.settings().cpu_promised(capacity.cpu_millis);
        let left = Resources { cpu_millis, ..capacity }.minus(self.state.used(node).minus(before));
        let lacks_memory = after.memory_bytes > before.memory_bytes.max(left.memory_bytes);
        if lacks_memory || after.cpu_millis > before.cpu_millis.max(left.cpu_millis) {
            let node = self.state.node_name(node);
            let problem = format!("{node} has room for {left}; `quoratectl container move` finds another node");
            return Err(wrong_state(problem));
        }
        Ok(())
    }

    fn restart_as_changed(&self, container: &mut Container) -> Result<(), Rejected> {
        let Placement::Assigned(assignment) = &mut container.placement else { return Ok(()) };
        match &assignment.order {
            Order::Stop { .. } => Ok(()),
            Order::Run => {
                assignment.order = Order::Stop { then: AfterStop::Restart };
                self.fits_as_changed(container)
            }
            order => {
                let doing = doing(order);
                Err(wrong_state(format!("{} is {doing}; try again afterwards", container.spec.name)))
            }
        }
    }

    /// A restart with a new spec is refused if no node could run the container then.
    pub(super) fn fits_as_changed(&self, container: &Container) -> Result<(), Rejected> {
        if container.begun_as.is_none() {
            return Ok(());
        }
        let decision = placement::decide(self.state, container, Trigger::Restart, None, &BTreeSet::new());
        match Unplaceable::of(&decision) {
            None => Ok(()),
            Some(nowhere) => {
                let (name, why) = (&container.spec.name, nowhere.summary());
                Err(wrong_state(format!("no node would take {name} as it is to be now: {why}; it runs on as it is")))
            }
        }
    }
}

/// Returns `there` with the new spec. Errs while a handover is being prepared.
fn changed(
    there: &Container,
    spec: &Arc<ContainerSpec>,
    annotations: &Arc<BTreeMap<String, String>>,
    budgets: &BudgetSettings,
) -> Result<Container, Rejected> {
    let mut container = there.clone();
    if *there.annotations != **annotations {
        container.annotations = Arc::clone(annotations);
    }
    if there.spec == *spec {
        return Ok(container);
    }
    container.spec = Arc::clone(spec);
    let allowed = budgets.restarts(spec).max.map_or(usize::MAX, |max| max as usize);
    let newest = there.restarts.len().saturating_sub(allowed);
    container.restarts = there.restarts[newest..].into();
    // Changes that need no start apply to the current epoch as well.
    let begun_as = there.spec_in_force().governed_as(spec);
    container.begun_as = (there.assignment().is_some() && begun_as != **spec).then(|| Arc::new(begun_as));
    if there.spec.runs_like(spec) {
        return Ok(container);
    }
    if let Some(assignment) = there.assignment().filter(|assignment| assignment.is_handover()) {
        let doing = doing(&assignment.order);
        return Err(wrong_state(format!("{} is {doing}; try again afterwards", spec.name)));
    }
    // These failures were those of the old spec.
    container.start_failures = Arc::default();
    if container.failure_history().start_retries > 0 {
        container = container.with_failure_history(|failure_history| failure_history.start_retries = 0);
    }
    Ok(container)
}
