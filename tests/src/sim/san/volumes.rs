//! Mounts, writes and releases the volumes of one node, as its agent and its containers do. A mount writes on after its
//! epoch, as a kernel does with what it has cached.

use cluster::agent::Grant;
use cluster::query::volumes::san;
use cluster::{ContainerId, End, Epoch, Lun, Observed, Order, Reported, UsePurpose, UseStage, VolumeId};

use super::World;
use super::array::{Label, Stalled, Write};
use crate::sim::single_log::id_of;

pub struct Mount {
    pub epoch: Epoch,
    pub grant: Grant,
    key: u64,
    pub has_failed: bool,
}

impl World {
    /// Sends the queued writes, if there is a path.
    pub(super) fn send_writes(&mut self, node: usize) {
        let paths = self.kernels[node].usable_paths();
        if paths.is_empty() {
            return;
        }
        for write in std::mem::take(&mut self.kernels[node].queue) {
            let path = *self.chance.pick(&paths);
            match self.lun.keys[node][path] {
                Some(_) if self.tick < super::FAULTS && self.chance.one_in(self.stall_every) => {
                    let lands_at = self.tick + self.chance.within(1..=super::STALL_MAX);
                    self.lun.stalled.push(Stalled { write, node, path, lands_at });
                }
                Some(_) => self.lun.land(write),
                None => {
                    self.kernels[node].paths[path].was_refused = true;
                    let mounts = self.agents[node].mounts.values_mut();
                    mounts.filter(|it| it.grant.ticket == write.ticket).for_each(|it| it.has_failed = true);
                }
            }
        }
    }

    pub(super) fn run_volumes(&mut self, node: usize) {
        for volume in self.agents[node].mounts.keys().copied().collect::<Vec<_>>() {
            self.use_mount(node, volume);
        }
        self.send_writes(node);
        let agent = &mut self.agents[node];
        let Some(order) = agent.order.clone().filter(|_| agent.silent_since.is_none()) else { return };
        for grant in &order.grants {
            match agent.mounts.get(&grant.volume).filter(|mount| mount.grant.ticket == grant.ticket) {
                Some(_) => agent.uses.adopt(grant),
                None if !agent.uses.knows(grant) => agent.uses.end(grant.volume, grant.ticket, UseStage::Released),
                None => {}
            }
        }
        for (volume, epoch) in agent.requests.clone() {
            self.follow_request(node, volume, epoch);
        }
        for container in self.log.state.containers().map(|it| it.id).collect::<Vec<_>>() {
            self.follow_assignment(node, container);
        }
        let orphan =
            self.log.state.luns().flat_map(|lun| san::orphans(&self.log.state, lun)).next().map(|it| it.volume);
        if let Some(orphan) = orphan.filter(|_| self.chance.one_in(300)) {
            self.ask(node, orphan, None);
        }
    }

    /// Returns the epoch in which the container is to run on that node.
    pub(super) fn epoch_on(&self, node: usize, volume: VolumeId) -> Option<Epoch> {
        let held = self.log.state.container(ContainerId(volume.0))?.assignment()?;
        let is_own = held.node == id_of(node) && Some(held.incarnation) == self.log.incarnation(node);
        (is_own && !matches!(held.order, Order::Stop { .. } | Order::Handoff { .. })).then_some(held.epoch)
    }

    fn follow_assignment(&mut self, node: usize, container: ContainerId) {
        let Some(held) = self.log.state.container(container).and_then(|it| it.assignment()).cloned() else { return };
        if matches!(held.order, Order::Prepare { target, ready: false, .. } if target == id_of(node)) {
            self.log.report_on(container, node, held.epoch, Reported::Prepared);
        }
        let volume = container.into();
        if held.node != id_of(node) || self.agents[node].mounts.contains_key(&volume) {
            return;
        }
        match self.epoch_on(node, volume) {
            Some(epoch) => self.ask(node, volume, Some(epoch)),
            None => self.close(node, volume, held.epoch, End::Stopped),
        }
    }

    fn close(&mut self, node: usize, volume: VolumeId, epoch: Epoch, end: End) {
        self.log.report_on(ContainerId(volume.0), node, epoch, Reported::Observed(Observed::Closed { end }));
    }

    /// Asks for a volume, to mount it in `epoch` or else to discard it.
    fn ask(&mut self, node: usize, volume: VolumeId, epoch: Option<Epoch>) {
        let agent = &mut self.agents[node];
        if agent.uses.get_mut(volume).is_none() {
            let purpose = if epoch.is_some() { UsePurpose::Mount } else { UsePurpose::Discard };
            let bytes = self.chance.within(1..=3) * Lun::EXTENT_BYTES - Lun::DEFINITION_BYTES;
            agent.uses.ask(volume, self.chance.draw(), purpose, bytes);
            agent.requests.insert(volume, epoch);
        }
    }

    fn follow_request(&mut self, node: usize, volume: VolumeId, epoch: Option<Epoch>) {
        let is_outdated = epoch != self.epoch_on(node, volume) || epoch.is_none() && self.chance.one_in(100);
        let (agent, kernel) = (&mut self.agents[node], &self.kernels[node]);
        let (Some(order), Some(ticket)) = (&agent.order, agent.uses.get_mut(volume).map(|it| it.ticket)) else {
            return;
        };
        if is_outdated {
            agent.requests.remove(&volume);
            return agent.uses.end(volume, ticket, UseStage::Released);
        }
        // The labels are written through the gate, so the array must take the writes of this node.
        let paths = kernel.usable_paths();
        let can_write = !paths.is_empty() && paths.iter().all(|path| self.lun.keys[node][*path].is_some());
        let Some(key) = order.key.filter(|key| order.is_live && kernel.is_open(*key) && can_write) else { return };
        let Some(grant) = agent.uses.grant(volume, order).cloned() else { return };
        agent.requests.remove(&volume);
        self.take_extents(&grant);

        let agent = &mut self.agents[node];
        let Some(epoch) = epoch else {
            self.lun.labels.retain(|extent, _| !grant.extents.contains(extent));
            agent.uses.end(volume, ticket, UseStage::Discarded);
            return self.note(node, || format!("discards {grant:?}"));
        };
        if grant.extents.is_empty() {
            agent.uses.end(volume, ticket, UseStage::Released);
            return self.close(node, volume, epoch, End::StartFailed { reason: "the LUN is full".into() });
        }
        agent.uses.get_mut(volume).into_iter().for_each(|it| it.labelled = grant.extents.len() as u32);
        agent.mounts.insert(volume, Mount { epoch, grant: grant.clone(), key, has_failed: false });
        self.log.report_on(ContainerId(volume.0), node, epoch, Reported::Observed(Observed::Running));
        self.note(node, || format!("mounts {grant:?} under {key:#x}"));
    }

    /// Labels the extents of a grant, and checks that they are exactly those which the labels give to its volume.
    fn take_extents(&mut self, grant: &Grant) {
        for (extent, label) in &self.lun.labels {
            let place = grant.extents.iter().position(|own| own == extent);
            let is_own = label.serial == grant.serial || label.volume == grant.volume;
            if place != is_own.then_some(label.place) || is_own && label.serial != grant.serial {
                self.broken.get_or_insert(("LabelsAgree", format!("extent {extent} has {label:?}, against {grant:?}")));
            }
        }
        for (place, extent) in grant.extents.iter().enumerate() {
            self.lun.labels.insert(*extent, Label { serial: grant.serial, place, volume: grant.volume });
            self.lun.mounted_by.insert(*extent, grant.ticket);
        }
    }

    fn use_mount(&mut self, node: usize, volume: VolumeId) {
        let epoch = self.epoch_on(node, volume);
        let (agent, kernel) = (&mut self.agents[node], &mut self.kernels[node]);
        let Some(mount) = agent.mounts.get_mut(&volume) else { return };
        let ticket = mount.grant.ticket;
        if kernel.is_open(mount.key) && kernel.queue.len() < 20 && self.chance.one_in(2) {
            kernel.queue.push(Write { extent: *self.chance.pick(&mount.grant.extents), ticket });
        }
        let Some(order) = agent.order.as_ref().filter(|_| agent.silent_since.is_none()) else { return };
        mount.has_failed |= !order.grants.iter().any(|grant| grant.ticket == ticket && !grant.is_recalled);
        if epoch == Some(mount.epoch) && !mount.has_failed || !self.chance.one_in(self.delays[2]) {
            return;
        }

        // An unmount waits for its writes. Those behind a gate that was shut have failed, wherever they are.
        let is_shut = agent.report.as_ref().is_some_and(|report| report.key != Some(mount.key));
        let mut writes = kernel.queue.iter().chain(self.lun.stalled.iter().map(|it| &it.write));
        if !is_shut && writes.any(|write| write.ticket == ticket) {
            return;
        }
        let (epoch, has_failed) = (mount.epoch, epoch == Some(mount.epoch));
        agent.mounts.remove(&volume);
        agent.uses.end(volume, ticket, UseStage::Released);
        if has_failed {
            self.close(node, volume, epoch, End::Unhealthy { reason: "its volume has failed".into() });
        }
        self.note(node, || format!("releases {volume}"));
    }
}
