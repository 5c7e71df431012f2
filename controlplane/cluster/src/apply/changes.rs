//! Changes of a container's spec. The control plane uses the new spec at once. A node uses it from the next epoch on,
//! and until then the spec that the current epoch was started with.
//! Rule: the program of an epoch never changes, and its resources only by a command of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::containers::busy;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::command::{ChangeOfSpec, RefusalText, reworded};
use crate::event::{Event, ExternalsEvent};
use crate::model::container::{AfterStop, Container, ContainerSpec, Desired, Order, Placement};
use crate::model::decision::Trigger;
use crate::model::failures::BudgetSettings;
use crate::model::ids::{ContainerId, Epoch, Name, NodeId, Revision};
use crate::model::names::Names as _;
use crate::model::reason::{Wording, Words as _};
use crate::model::resources::Resources;
use crate::query::placement::{self, Unplaceable};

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
        self.check_spec(spec, annotations, None)?;
        if there.spec.networks != spec.networks && !self.state.has_level(crate::level::NETWORK_CHANGES) {
            let problem = reworded!("the networks of a container cannot change, because it keeps its addresses until it is deleted; create another container", was "its addresses are its own until it is deleted; create another container");
            return Err(invalid("networks", problem));
        }
        if there.spec.storage != spec.storage && there.epoch > Epoch(0) {
            let problem = reworded!("its volume is on {}; first take them along with `quoratectl container move {} --storage {}`", was "its files lie on {}; first take them along with `quoratectl container move {} --storage {}`",
                there.spec.storage, spec.name, spec.storage
            );
            return Err(invalid("storage", problem));
        }
        let mut container = changed(&there, spec, annotations, &self.state.settings().budgets)?;
        container.former_templates = self.former_templates(&there, spec);
        let taken = self.reattach(&there, &mut container)?;
        let waits = container.awaits_start();
        // A member that waits for its turn to stop must not be stopped before.
        let may_restart = container.desired == Desired::Running || !self.has_new_rules();
        if waits && may_restart && change == ChangeOfSpec::ByRestart {
            self.restart_as_changed(&mut container)?;
        }
        if container == *there {
            return Ok(Done::Container(id));
        }
        self.note_given(&taken.0, &taken.1);
        let name = spec.name.clone();
        if there.spec != container.spec {
            let fields = there.spec.differences(spec).join(", ").into();
            self.events.push(Event::ContainerChanged { container: id, name: name.clone(), waits, fields });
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

    pub(super) fn rename_container(&mut self, id: ContainerId, name: &Name) -> Outcome {
        let there = self.container(id)?;
        let former = there.spec.name.clone();
        match self.state.container_named(name) {
            Some(holder) if holder.id == id => return Ok(Done::Container(id)),
            Some(holder) => {
                let (name, holder) = (name.as_str().into(), holder.id.to_string().into());
                return Err(Rejected::NameTaken { kind: Kind::Container, name, holder });
            }
            None if there.desired == Desired::Deleted => return Err(wrong_state(format!("{former} is being deleted"))),
            None => self.not_at_work(&there)?,
        }
        let budgets = &self.state.settings().budgets;
        let spec = Arc::new(ContainerSpec { name: name.clone(), ..(*there.spec).clone() });
        let mut all = vec![changed(&there, &spec, &there.annotations, budgets)?];
        let members = there.spec.group.iter().flat_map(|member| self.state.group_members(&member.group));
        for member in members.filter(|member| member.id != id) {
            let mut spec = (*member.spec).clone();
            if let Some(part) = spec.group.as_mut() {
                if part.after.names().contains(&name) {
                    return Err(invalid(
                        "name",
                        format!("{} starts after {name} already; change that first", spec.name),
                    ));
                }
                Arc::make_mut(part).after.rename(&former, name);
            }
            all.push(changed(member, &Arc::new(spec), &member.annotations, budgets)?);
        }
        all.into_iter().for_each(|container| self.put(container));
        self.events.push(Event::Externals(ExternalsEvent::Renamed { container: id, name: name.clone(), former }));
        Ok(Done::Container(id))
    }

    /// Changes CPU and memory, also of the current epoch. Its node must have room for them.
    pub(super) fn set_resources(&mut self, id: ContainerId, resources: Resources) -> Outcome {
        let mut container = self.container(id)?;
        valid::resources(resources)?;
        let name = container.spec.name.clone();
        if let Some(held) = container.assignment().cloned() {
            if held.is_handover() {
                return Err(busy(&name, &held.order));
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
        let fields = format!("resources ({resources})").into();
        self.events.push(Event::ContainerChanged { container: id, name, waits, fields });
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
            let problem = reworded!(
                "{node} has capacity for {left}; `quoratectl container move` finds another node",
                was "{node} has room for {left}; `quoratectl container move` finds another node"
            );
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
            order => Err(busy(&container.spec.name, order)),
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
                let name = &container.spec.name;
                let words = |wording| match (wording, nowhere.rejections.words(wording)) {
                    (Wording::Old, why) => {
                        format!("no node would take {name} as it is to be now: {why}; it runs on as it is")
                    }
                    (_, why) => {
                        format!("no node could run {name} with this spec: {why}. The running container is unchanged")
                    }
                };
                Err(wrong_state(RefusalText::worded(words)))
            }
        }
    }
}

/// Errs if `container` has changed after the revision `seen`, or has come or gone since.
pub(super) fn is_unchanged(
    state: &crate::State,
    container: Option<&Arc<Container>>,
    seen: Option<Revision>,
) -> Result<(), Rejected> {
    let problem = match (container, seen) {
        (_, None) | (None, Some(Revision(0))) => return Ok(()),
        (None, Some(_)) => "the container does not exist".to_owned(),
        (_, Some(seen)) if seen > state.revision() && state.has_level(crate::level::READINESS) => {
            format!("the cluster has not reached revision {}; read the container again", seen.0)
        }
        (Some(there), Some(seen)) if there.created.max(there.revised) <= seen => return Ok(()),
        (Some(there), Some(Revision(0))) => format!("{} exists already", there.spec.name),
        (Some(there), Some(seen)) => {
            format!(
                "{} has changed at revision {}, after {}",
                there.spec.name,
                there.created.max(there.revised).0,
                seen.0
            )
        }
    };
    Err(Rejected::Conflict { problem: problem.into() })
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
        return Err(busy(&spec.name, &assignment.order));
    }
    // These failures were those of the old spec.
    container.start_failures = Arc::default();
    if container.failure_history().start_retries > 0 {
        container = container.with_failure_history(|failure_history| failure_history.start_retries = 0);
    }
    Ok(container)
}
