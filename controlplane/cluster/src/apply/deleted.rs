//! Keeps deleted containers until their files are discarded, and brings them back.
//! Rule: a container comes back under its id and its last epoch, so every claim and fence on its files still holds.

use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, mirror_work, not_found, wrong_state};
use crate::event::RepairNews;
use crate::level::REPAIRS;
use crate::model::container::{Container, ContainerSpec, Desired, Placement, Unplaced};
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::mirror::{CopyState, Mirror};
use crate::model::network::{Address, Attachment};
use crate::model::repairs::{DELETED_MAX, DeletedContainer};
use crate::model::storage::{Storage, StorageKind};

impl Step<'_> {
    /// Errs if the container is protected. Otherwise notes who deletes it, if it has files that can be brought back.
    pub(super) fn begin_deletion(&self, container: &mut Container) -> Result<(), Rejected> {
        if container.desired == Desired::Deleted || container.is_unborn() || container.spec.backup.is_drill {
            return Ok(());
        }
        if container.spec.is_protected {
            return Err(wrong_state(format!(
                "{0} is protected against deletion; `quoratectl container set {0} --protected=false` ends that",
                container.spec.name
            )));
        }
        if self.state.has_level(REPAIRS) && container.epoch > Epoch(0) {
            container.deleted_by = Some(self.actor.cloned().unwrap_or_default());
        }
        Ok(())
    }

    /// Keeps a container that is about to be removed from the state. Returns the account that has deleted it.
    pub(super) fn keep_deleted(&mut self, id: ContainerId) -> Arc<str> {
        let state = &mut *self.state;
        let Some((by, container)) = state.container(id).and_then(|it| Some((it.deleted_by.clone()?, Arc::clone(it))))
        else {
            return Arc::default();
        };
        if state.deleted().len() >= DELETED_MAX
            && let Some(oldest) = state.deleted().values().min_by_key(|it| it.revision)
        {
            state.set_deleted(oldest.container.id, None);
        }
        let digest = |name| state.template(name).map(|it| Arc::clone(&it.digest)).unwrap_or_default();
        let deleted = DeletedContainer {
            at: state.clock(),
            revision: self.index,
            digests: container.spec.templates().map(digest).collect(),
            next_id: state.persistent.next_container,
            mirror: state.mirror(id.into(), &container.spec.storage).cloned(),
            discarded_on: Arc::default(),
            container,
        };
        state.set_deleted(id, Some(deleted));
        by
    }

    /// A storage that gets the name later may be another one.
    pub(super) fn forget_deleted_on(&mut self, storage: &Name) {
        for deleted in self.state.deleted().clone().values().filter(|it| it.container.spec.storage == *storage) {
            self.state.set_deleted(deleted.container.id, None);
        }
    }

    pub(super) fn discard_deleted(&mut self, storage: &Name, node: Option<NodeId>, ids: &[ContainerId]) -> Outcome {
        let storage = self.state.storage(storage).cloned().ok_or_else(|| not_found(Kind::Storage, storage))?;
        if let Some(alive) = ids.iter().find_map(|id| self.state.container(*id)) {
            return Err(wrong_state(format!("{} belongs to container {}", alive.id, alive.spec.name)));
        }
        for &id in ids {
            let deleted = self.state.deleted().get(&id).cloned();
            let name =
                deleted.as_ref().map_or_else(|| id.to_string(), |it| format!("{} ({id})", it.container.spec.name));
            self.tell_of_repair(
                RepairNews::Discarded,
                Some(id),
                &format!("the files of {name} on storage {} are discarded", storage.name),
            );
            let Some(deleted) = deleted.filter(|it| self.has_its_files(it, &storage, node)) else { continue };
            let others = deleted.discarded_on.iter().copied().filter(|it| Some(*it) != node);
            let discarded_on: Arc<[NodeId]> = others.chain(node).collect();
            // The copy on the other node keeps its name.
            let mut nodes = deleted.mirror.iter().flat_map(|mirror| &mirror.copies).map(|copy| copy.node);
            let is_left = nodes.any(|it| !discarded_on.contains(&it) && self.state.node(it).is_some());
            self.state.set_deleted(id, is_left.then(|| DeletedContainer { discarded_on, ..(*deleted).clone() }));
        }
        Ok(Done::Nothing)
    }

    /// Whether the files with its id that `node` has on `storage` may be its last ones. A move leaves older ones behind.
    fn has_its_files(&self, deleted: &DeletedContainer, storage: &Storage, node: Option<NodeId>) -> bool {
        let Some(own) = self.state.storage(&deleted.container.spec.storage) else { return true };
        if let Some(mirror) = &deleted.mirror {
            return own.name == storage.name && node.is_some_and(|node| mirror.copy_on(node).is_some());
        }
        let is_twin = own.kind.folder() == storage.kind.folder() || !own.mark.is_empty() && own.mark == storage.mark;
        let home = deleted.container.home.filter(|home| own.kind.is_local() && self.state.node(*home).is_some());
        (own.name == storage.name || is_twin) && home.zip(node).is_none_or(|(home, node)| home == node)
    }

    pub(super) fn undelete(&mut self, id: ContainerId, name: &Name) -> Outcome {
        let deleted = self.state.deleted().get(&id).cloned().ok_or_else(|| not_found(Kind::Container, id))?;
        if let Some(holder) = self.state.container_named(name) {
            let (name, holder) = (name.as_str().into(), holder.id.to_string().into());
            return Err(Rejected::NameTaken { kind: Kind::Container, name, holder });
        }
        self.check_files(&deleted)?;
        let (before, mut lost) = (&deleted.container, Vec::new());
        let mut spec = ContainerSpec { name: name.clone(), ..(*before.spec).clone() };
        let links = self.reclaim_links(before, &mut spec, &mut lost);
        self.leave_what_is_gone(&deleted, &mut spec, &mut lost);
        self.check_spec(&spec, &before.annotations)?;
        self.has_port_left(&spec.storage)?;
        let addresses = self.addresses_for(&links)?;

        self.note_given(&links, &addresses);
        self.state.set_deleted(id, None);
        self.state.put_container(Container {
            spec: Arc::new(spec),
            desired: Desired::Stopped,
            placement: Placement::Unplaced { since: self.index, reason: Unplaced::Stopped },
            addresses,
            hardware: links.iter().filter_map(|link| link.hardware).collect(),
            revised: self.index,
            node_history: None,
            deleted_by: None,
            ..Container::clone(before)
        });
        deleted.mirror.iter().for_each(|mirror| self.revive_mirror(Mirror::clone(mirror)));
        self.redefines = true;
        let without = if lost.is_empty() { String::new() } else { format!(", without {}", lost.join(", ")) };
        self.tell_of_repair(RepairNews::Undeleted, Some(id), &format!("{name} ({id}) is back{without}"));
        Ok(Done::Container(id))
    }

    /// Errs unless its files, and the templates beneath them, are as it has left them.
    fn check_files(&self, deleted: &DeletedContainer) -> Result<(), Rejected> {
        let (state, spec) = (&*self.state, &deleted.container.spec);
        let is_lost = |(name, digest): &(&Name, &Arc<str>)| state.template(name).is_none_or(|it| it.digest != **digest);
        let problem = if !deleted.discarded_on.is_empty() {
            "one of its copies was discarded".to_owned()
        } else if deleted.mirror.as_ref().is_some_and(|it| it.current().all(|copy| state.node(copy.node).is_none())) {
            "the nodes with its files were removed".to_owned()
        } else if state.move_of(deleted.container.id).is_some() {
            "its move to another storage is still being ended; try again in a moment".to_owned()
        } else if let Some((name, digest)) = spec.templates().zip(deleted.digests.iter()).find(is_lost) {
            format!("its volume is based on template {name} {digest}; import that again under this name")
        } else {
            return Ok(());
        };
        Err(wrong_state(format!("{} cannot come back: {problem}", spec.name)))
    }

    /// Returns its interfaces, with the addresses that they had where those are still free. Takes the others from `spec`.
    fn reclaim_links(&self, before: &Container, spec: &mut ContainerSpec, lost: &mut Vec<String>) -> Vec<Attachment> {
        let (mut networks, mut links) = (Vec::new(), Vec::new());
        let had = before.spec.networks.iter().cloned().zip(before.links(self.state.cluster(), &before.spec));
        // Without a network that is gone, unnamed interfaces would move up, and join or leave the named ones.
        let chosen = || before.spec.networks.iter().map(|it| &*it.options.interface);
        let lacks_network = before.spec.networks.iter().any(|it| self.access_of(it).is_err());
        let names = (lacks_network && chosen().any(|name| !name.is_empty())).then(|| crate::interface_names(chosen()));
        for (place, (mut wish, link)) in had.enumerate() {
            let Ok((network, access)) = self.access_of(&wish) else {
                lost.push(format!("network {}", wish.network));
                continue;
            };
            if let Some(names) = &names {
                wish.options.interface = names[place].as_str().into();
            }
            if self.check_client_id(spec, &wish).is_err() {
                lost.push(format!("its client id {}", std::mem::take(&mut wish.options.client_id)));
            }
            // A lease has been released meanwhile, so DHCP is asked again.
            let address =
                Some(link.address).filter(|it| *it != Address::PENDING && (wish.address.is_some() || !access.dhcp));
            let mut link =
                Attachment { network: link.network, address, hardware: Some(link.hardware), options: link.options };
            if let Some(address) = link.address.take_if(|it| self.may_have(network, access, *it).is_err()) {
                lost.push(format!("its address {address}"));
                wish.address = None;
            }
            let alone = ContainerSpec { networks: [link.clone()].into(), ..spec.clone() };
            if let Err(Rejected::InUse { what, .. }) = self.check_hardware(&alone) {
                lost.push(format!("its MAC address {what}"));
                let other =
                    crate::HardwareAddress::of(self.state.cluster(), before.id, place + before.spec.networks.len());
                (wish.hardware, link.hardware) = (None, Some(other));
            }
            networks.push(wish);
            links.push(link);
        }
        if links.is_empty() {
            spec.ports = Arc::default();
        }
        spec.networks = networks.into();
        links
    }

    /// Takes from `spec` the group, services, shared disks and folders that are gone, or no longer accept it.
    fn leave_what_is_gone(&self, deleted: &DeletedContainer, spec: &mut ContainerSpec, lost: &mut Vec<String>) {
        let (state, whole) = (&*self.state, spec.clone());
        let mut keeps = |fits: bool, kind: Kind, name: &Name| {
            lost.extend((!fits).then(|| format!("{kind} {name}")));
            fits
        };
        let services = whole.services.iter().filter(|&part| {
            let alone = ContainerSpec { services: [part.clone()].into(), ..whole.clone() };
            keeps(super::services::memberships(state, &alone).is_ok(), Kind::Service, &part.service)
        });
        spec.services = services.cloned().collect();
        let disks = whole.disks.iter().filter(|&part| {
            let alone = ContainerSpec { disks: [part.clone()].into(), ..whole.clone() };
            let is_same = state.disk(&part.disk).is_some_and(|disk| disk.id.0 < deleted.next_id);
            keeps(is_same && super::disks::uses(state, &alone).is_ok(), Kind::Disk, &part.disk)
        });
        spec.disks = disks.cloned().collect();
        let folders =
            whole.folders.iter().filter(|it| keeps(state.externals().mounted(it).is_some(), Kind::Folder, &it.folder));
        spec.folders = folders.cloned().collect();
        let fits = self.check_member(spec).is_ok();
        spec.group.take_if(|member| !keeps(fits, Kind::Group, &member.group));
    }

    /// Its nodes have taken their devices down, so the copies prove themselves as after a reboot of both.
    fn revive_mirror(&mut self, mut mirror: Mirror) {
        mirror_work::interrupt(&mut mirror);
        for copy in &mut mirror.copies {
            if matches!(std::mem::take(&mut copy.state), CopyState::Syncing(_)) {
                mirror.work.verification.request();
            }
        }
        // Dropped copies may have been discarded meanwhile.
        mirror.dropped.iter_mut().for_each(|copy| copy.is_complete = false);
        (mirror.version, mirror.behind_since, mirror.swap) = (mirror.version + 1, self.state.clock(), None);
        if self.state.mirrors().any(|other| other.port == mirror.port)
            && let Some(&StorageKind::Mirror { first_port, .. }) =
                self.state.storage(&mirror.storage).map(|it| &it.kind)
        {
            mirror.port = self.free_port(first_port);
        }
        self.state.put_mirror(mirror);
    }
}
