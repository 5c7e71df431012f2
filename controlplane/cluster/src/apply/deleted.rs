//! Keeps deleted containers until their files are discarded, and brings them back.
//! Rule: a container comes back under its id and its last epoch, so every claim and fence on its files still holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, mirror_work, not_found, wrong_state};
use crate::event::RepairNews;
use crate::level::{REPAIRS, V0_7, WAYS_BACK};
use crate::model::backup::Subject;
use crate::model::container::{Container, ContainerSpec, Desired, Placement, Unplaced};
use crate::model::disk::DiskUse;
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::mirror::{CopyState, Mirror};
use crate::model::network::{Address, Attachment};
use crate::model::repairs::{DELETED_MAX, DeletedContainer};
use crate::model::storage::{Storage, StorageKind};
use crate::model::template::Template;
use crate::state::State;

/// Maximum length of a template's name to which a number can be added.
const STEM_MAX: usize = 50;

/// Returns a shared disk or folder that `deleted` would come back without, as `disk NAME`.
pub fn lost_mount(state: &State, deleted: &DeletedContainer) -> Option<String> {
    let spec = &deleted.container.spec;
    let disk = spec.disks.iter().find(|it| !gets_disk_back(state, deleted, spec, it));
    let folder = spec.folders.iter().find(|it| state.externals().mounted(it).is_none());
    disk.map(|it| format!("disk {}", it.disk)).or(folder.map(|it| format!("folder {}", it.folder)))
}

fn gets_disk_back(state: &State, deleted: &DeletedContainer, spec: &ContainerSpec, part: &DiskUse) -> bool {
    let alone = ContainerSpec { disks: [part.clone()].into(), ..spec.clone() };
    let is_same = state.disk(&part.disk).is_some_and(|disk| disk.id.0 < deleted.next_id);
    is_same && super::disks::uses(state, &alone).is_ok()
}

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
        let origin_on = |target: &Name| {
            let coverage = state.coverage(target, Subject::Container(id)).filter(|it| !it.origin.is_empty())?;
            state.has_level(V0_7).then(|| (target.to_string(), coverage.origin.to_string()))
        };
        let deleted = DeletedContainer {
            origins: Arc::new(state.persistent.backups.targets.keys().filter_map(origin_on).collect()),
            at: state.clock(),
            revision: self.index,
            digests: container.spec.templates().map(digest).collect(),
            next_id: state.persistent.next_container,
            mirror: state.mirror(id.into(), &container.spec.storage).cloned(),
            discarded_on: Arc::default(),
            removed_templates: Vec::new(),
            removed_storage: None,
            container,
        };
        state.set_deleted(id, Some(deleted));
        by
    }

    /// Lets the deleted containers that need `template` keep its record.
    pub(super) fn keep_template_for_deleted(&mut self, template: &Arc<Template>) {
        for deleted in self.state.deleted().clone().values() {
            let has_namesake = deleted.removed_templates.iter().any(|it| it.name == template.name);
            if !has_namesake && deleted.container.all_templates().any(|name| *name == template.name) {
                let mut deleted = DeletedContainer::clone(deleted);
                deleted.removed_templates.push(Arc::clone(template));
                self.state.set_deleted(deleted.container.id, Some(deleted));
            }
        }
    }

    /// Notes where the deleted containers of a storage that is removed have their files.
    pub(super) fn keep_storage_for_deleted(&mut self, storage: &Arc<Storage>) {
        for deleted in self.state.deleted().clone().values().filter(|it| it.container.spec.storage == storage.name) {
            let kept = DeletedContainer { removed_storage: Some(Arc::clone(storage)), ..(**deleted).clone() };
            self.state.set_deleted(deleted.container.id, self.state.has_level(WAYS_BACK).then_some(kept));
        }
    }

    /// A storage that gets the name of a removed one has its deleted containers only if it is at the same place.
    pub(super) fn return_deleted_to(&mut self, storage: &Storage) {
        for deleted in self.state.deleted().clone().values() {
            let Some(removed) = deleted.removed_storage.as_ref().filter(|it| it.name == storage.name) else { continue };
            let is_same = (removed.kind.word(), removed.kind.folder()) == (storage.kind.word(), storage.kind.folder());
            let kept = is_same.then(|| DeletedContainer { removed_storage: None, ..(**deleted).clone() });
            self.state.set_deleted(deleted.container.id, kept);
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
        let own = self.state.storage(&deleted.container.spec.storage).or(deleted.removed_storage.as_ref());
        let Some(own) = own else { return true };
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
        // The checks below need its templates. A refusal must leave none of them registered.
        let (state, events) = (self.state.clone(), self.events.len());
        let deleted = self.register_templates_of(&deleted);
        let outcome = deleted.and_then(|deleted| self.bring_back(&deleted, name));
        if outcome.is_err() {
            *self.state = state;
            self.events.truncate(events);
        }
        outcome
    }

    /// Registers its removed templates again, and returns it with the names that they have now.
    fn register_templates_of(&mut self, deleted: &DeletedContainer) -> Result<DeletedContainer, Rejected> {
        let mut names = BTreeMap::new();
        for removed in &deleted.removed_templates {
            let stem = &removed.name.as_str()[..removed.name.as_str().len().min(STEM_MAX)];
            let numbered = (2..).filter_map(|number| Name::new(&format!("{stem}-{number}")).ok());
            let fits = |name: &Name| {
                let is_same = |it: &Arc<Template>| (&it.digest, &it.path) == (&removed.digest, &removed.path);
                self.state.template(name).is_none_or(is_same)
            };
            let name = [removed.name.clone()].into_iter().chain(numbered).find(fits).expect("the names are endless");
            if self.state.template(&name).is_none() {
                self.register_template(Template { name: name.clone(), registered: self.index, ..(**removed).clone() })?;
            }
            names.insert(removed.name.clone(), name);
        }
        let renamed = |name: &Name| names.get(name).unwrap_or(name).clone();
        let mut container = Container::clone(&deleted.container);
        let spec = Arc::make_mut(&mut container.spec);
        spec.template = renamed(&spec.template);
        spec.application_templates = spec.application_templates.iter().map(renamed).collect();
        for snapshot in Arc::make_mut(&mut container.snapshots) {
            snapshot.templates = snapshot.templates.iter().map(renamed).collect();
        }
        Ok(DeletedContainer { container: Arc::new(container), ..deleted.clone() })
    }

    fn bring_back(&mut self, deleted: &DeletedContainer, name: &Name) -> Outcome {
        self.check_files(deleted)?;
        let id = deleted.container.id;
        let (before, mut lost) = (&deleted.container, Vec::new());
        let mut spec = ContainerSpec { name: name.clone(), ..(*before.spec).clone() };
        let links = self.reclaim_links(before, &mut spec, &mut lost);
        self.leave_what_is_gone(deleted, &mut spec, &mut lost);
        self.check_spec(&spec, &before.annotations, Some(id))?;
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
        for (target, origin) in deleted.origins.iter() {
            if let Ok(target) = Name::new(target) {
                self.change_coverage(&target, Subject::Container(id), |it| it.origin = origin.as_str().into());
            }
        }
        self.redefines = true;
        let without = if lost.is_empty() { String::new() } else { format!(", without {}", lost.join(", ")) };
        let was_namesake = |it: &&Arc<DeletedContainer>| it.container.spec.name == before.spec.name;
        let namesake = self.state.deleted().values().rfind(was_namesake).filter(|_| self.state.has_level(WAYS_BACK));
        let other = namesake.map(|it| format!("; {} is another deleted {}", it.container.id, before.spec.name));
        let text = format!("{name} ({id}) is back{without}{}", other.unwrap_or_default());
        self.tell_of_repair(RepairNews::Undeleted, Some(id), &text);
        Ok(Done::Container(id))
    }

    /// Errs unless its files, and the templates beneath them, are as it has left them.
    fn check_files(&self, deleted: &DeletedContainer) -> Result<(), Rejected> {
        let (state, spec) = (&*self.state, &deleted.container.spec);
        let is_lost = |(name, digest): &(&Name, &Arc<str>)| state.template(name).is_none_or(|it| it.digest != **digest);
        let problem = if !deleted.discarded_on.is_empty() {
            "one of its copies was discarded".to_owned()
        } else if let Some(storage) = &deleted.removed_storage {
            let place = storage.kind.device().unwrap_or(storage.kind.folder());
            format!("its storage was removed; add {} again, of kind {} at {place}", storage.name, storage.kind.word())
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
            let may_be_gateway = wish.address.is_some() && self.state.has_level(crate::level::SITE);
            let is_free = |address: Address| {
                self.may_have(network, address).is_ok() && (may_be_gateway || access.gateway != Some(address))
            };
            if let Some(address) = link.address.take_if(|it| !is_free(*it)) {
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
        let disks =
            whole.disks.iter().filter(|it| keeps(gets_disk_back(state, deleted, &whole, it), Kind::Disk, &it.disk));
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
