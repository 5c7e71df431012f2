//! All writes to the state. Each function changes one object and keeps the indexes and the hash up to date. Only
//! `apply` calls them, and they check no rules.

mod container_hash;
mod backups;
mod notifications;
mod rebalancing_and_updates;
mod catalogue_and_folders;
mod mirrors;

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::OrdMap;
use planted::planted;

use self::container_hash::ContainerHashFields;
use crate::model::access::{Account, Authorities, JoinToken};
use crate::model::container::{AntiAffinity, Container, Order, Status};
use crate::model::decision::Decision;
use crate::model::digest::{Header, StateHash, Table};
use crate::model::disk::Disk;
use crate::model::group::Group;
use crate::model::ids::{ContainerId, MemberId, Name, NodeId, RequestId, Revision, SecretHash};
use crate::model::member::{Member, Membership};
use crate::model::network::Network;
use crate::model::node::{Health, Node};
use crate::model::report::KeptReport;
use crate::model::resources::Resources;
use crate::model::service::Service;
use crate::model::settings::Settings;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::model::time::WallTime;
use crate::state::sessions::Remembered;
use crate::state::{Brake, Claim, DECISIONS, Derived, GroupCount, PersistentState, State};

impl State {
    /// Advances the state to `revision`. The clock never goes back.
    pub(crate) fn advance(&mut self, revision: Revision, at: WallTime) {
        let clock = self.persistent.clock.max(at);
        let hash = &mut self.derived.hash;
        hash.replace(Table::Header, &Header::Revision, &self.persistent.revision, &revision);
        hash.replace(Table::Header, &Header::Clock, &self.persistent.clock, &clock);
        self.persistent.revision = revision;
        self.persistent.clock = clock;
    }

    pub(crate) fn new_member_id(&mut self) -> MemberId {
        if planted!("burnt-id-given-again")
            && let Some(free) = (1..self.persistent.next_member).map(MemberId).find(|id| self.member(*id).is_none())
        {
            return free;
        }
        MemberId(next(&mut self.persistent.next_member, Header::NextMember, &mut self.derived.hash))
    }

    pub(crate) fn new_node_id(&mut self) -> NodeId {
        NodeId(next(&mut self.persistent.next_node, Header::NextNode, &mut self.derived.hash))
    }

    pub(crate) fn new_container_id(&mut self) -> ContainerId {
        ContainerId(next(&mut self.persistent.next_container, Header::NextContainer, &mut self.derived.hash))
    }

    pub(crate) fn set_membership(&mut self, membership: Membership) {
        self.derived.hash.replace(Table::Header, &Header::Membership, &self.persistent.membership, &membership);
        self.persistent.membership = membership;
    }

    pub(crate) fn set_settings(&mut self, settings: Settings) {
        let settings = Arc::new(settings);
        self.derived.hash.replace(Table::Header, &Header::Settings, &self.persistent.settings, &settings);
        self.persistent.settings = settings;
    }

    pub(crate) fn set_feature_level(&mut self, level: u32) {
        if self.persistent.feature_level != 0 {
            self.derived.hash.remove(Table::Header, &Header::FeatureLevel, &self.persistent.feature_level);
        }
        self.derived.hash.add(Table::Header, &Header::FeatureLevel, &level);
        self.persistent.feature_level = level;
    }

    pub(crate) fn set_brake(&mut self, brake: Brake) {
        self.derived.hash.replace(Table::Header, &Header::Brake, &self.persistent.brake, &brake);
        self.persistent.brake = brake;
    }

    pub(crate) fn put_member(&mut self, member: Member) {
        let (id, member) = (member.id, Arc::new(member));
        self.derived.hash.add(Table::Member, &id, &member);
        if let Some(old) = self.persistent.members.insert(id, member) {
            self.derived.hash.remove(Table::Member, &id, &old);
        }
    }

    pub(crate) fn drop_member(&mut self, id: MemberId) {
        if let Some(old) = self.persistent.members.remove(&id) {
            self.derived.hash.remove(Table::Member, &id, &old);
        }
    }

    pub(crate) fn put_account(&mut self, account: Account) {
        let account = Arc::new(account);
        if let Some(old) = self.persistent.accounts.insert(account.name.clone(), Arc::clone(&account)) {
            self.derived.leave_account(&old);
        }
        self.derived.enter_account(&account);
    }

    pub(crate) fn drop_account(&mut self, name: &Name) {
        if let Some(old) = self.persistent.accounts.remove(name) {
            self.derived.leave_account(&old);
        }
    }

    pub(crate) fn put_join_token(&mut self, token: JoinToken) {
        let (secret, token) = (token.secret, Arc::new(token));
        self.derived.hash.add(Table::JoinToken, &secret, &token);
        if let Some(old) = self.persistent.join_tokens.insert(secret, token) {
            self.derived.hash.remove(Table::JoinToken, &secret, &old);
        }
    }

    pub(crate) fn drop_join_token(&mut self, secret: SecretHash) {
        if let Some(old) = self.persistent.join_tokens.remove(&secret) {
            self.derived.hash.remove(Table::JoinToken, &secret, &old);
        }
    }

    pub(crate) fn set_oidc(&mut self, oidc: Option<crate::Oidc>) {
        oidc.iter().for_each(|new| self.derived.hash.add(Table::Oidc, &(), new));
        if let Some(old) = std::mem::replace(&mut self.persistent.oidc, oidc.map(Arc::new)) {
            self.derived.hash.remove(Table::Oidc, &(), &old);
        }
    }

    pub(crate) fn set_authorities(&mut self, authorities: Authorities) {
        let old = std::mem::replace(&mut self.persistent.authorities, Arc::new(authorities));
        if *old != Authorities::default() {
            self.derived.hash.remove(Table::Authorities, &(), &old);
        }
        if *self.persistent.authorities != Authorities::default() {
            self.derived.hash.add(Table::Authorities, &(), &self.persistent.authorities);
        }
    }

    pub(crate) fn put_node(&mut self, node: Node) {
        let node = Arc::new(node);
        if let Some(old) = self.persistent.nodes.insert(node.id, Arc::clone(&node)) {
            self.derived.leave_node(&old);
        }
        self.derived.enter_node(&node);
    }

    /// Removes the node and its last report.
    pub(crate) fn drop_node(&mut self, id: NodeId) {
        if let Some(old) = self.persistent.nodes.remove(&id) {
            self.derived.leave_node(&old);
        }
        if let Some(old) = self.persistent.node_reports.remove(&id) {
            self.derived.hash.remove(Table::NodeReport, &id, &old);
        }
    }

    pub(crate) fn put_node_report(&mut self, id: NodeId, kept: KeptReport) {
        let kept = Arc::new(kept);
        self.derived.hash.add(Table::NodeReport, &id, &kept);
        if let Some(old) = self.persistent.node_reports.insert(id, kept) {
            self.derived.hash.remove(Table::NodeReport, &id, &old);
        }
    }

    pub(crate) fn put_container(&mut self, container: Container) {
        let container = Arc::new(container);
        match self.persistent.containers.insert(container.id, Arc::clone(&container)) {
            Some(old) => self.derived.change_container(&old, &container),
            None => self.derived.enter_container(&container),
        }
    }

    /// Removes the container and its status.
    pub(crate) fn drop_container(&mut self, id: ContainerId) {
        if let Some(old) = self.persistent.containers.remove(&id) {
            self.derived.leave_container(&old);
        }
        self.drop_coverage(crate::Subject::Container(id));
        self.drop_mirrors(id.into(), |_| true);
        if let Some(old) = self.persistent.statuses.remove(&id) {
            self.derived.hash.remove(Table::Status, &id, &old);
        }
    }

    pub(crate) fn set_deleted(&mut self, id: ContainerId, deleted: Option<crate::DeletedContainer>) {
        backups::set(&mut self.persistent.deleted, (Table::Deleted, &mut self.derived.hash), id, deleted);
    }

    pub(crate) fn put_status(&mut self, id: ContainerId, status: Status) {
        let status = Arc::new(status);
        self.derived.hash.add(Table::Status, &id, &status);
        if let Some(old) = self.persistent.statuses.insert(id, status) {
            self.derived.hash.remove(Table::Status, &id, &old);
        }
    }

    pub(crate) fn put_template(&mut self, template: Template) {
        let (name, template) = (template.name.clone(), Arc::new(template));
        self.derived.hash.add(Table::Template, &name, &template);
        if let Some(old) = self.persistent.templates.insert(name.clone(), template) {
            self.derived.hash.remove(Table::Template, &name, &old);
        }
    }

    pub(crate) fn drop_template(&mut self, name: &Name) {
        if let Some(old) = self.persistent.templates.remove(name) {
            self.derived.hash.remove(Table::Template, name, &old);
        }
    }

    pub(crate) fn put_storage(&mut self, storage: Storage) {
        let (name, storage) = (storage.name.clone(), Arc::new(storage));
        self.derived.hash.add(Table::Storage, &name, &storage);
        if let Some(old) = self.persistent.storages.insert(name.clone(), storage) {
            self.derived.hash.remove(Table::Storage, &name, &old);
        }
    }

    pub(crate) fn drop_storage(&mut self, name: &Name) {
        if let Some(old) = self.persistent.storages.remove(name) {
            self.derived.hash.remove(Table::Storage, name, &old);
        }
        backups::set(&mut self.persistent.luns, (Table::Lun, &mut self.derived.hash), name.clone(), None);
    }

    pub(crate) fn put_lun(&mut self, lun: crate::Lun) {
        backups::set(&mut self.persistent.luns, (Table::Lun, &mut self.derived.hash), lun.storage.clone(), Some(lun));
    }

    pub(crate) fn put_network(&mut self, network: Network) {
        let (name, network) = (network.name.clone(), Arc::new(network));
        self.derived.hash.add(Table::Network, &name, &network);
        if let Some(old) = self.persistent.networks.insert(name.clone(), network) {
            self.derived.hash.remove(Table::Network, &name, &old);
        }
    }

    pub(crate) fn drop_network(&mut self, name: &Name) {
        if let Some(old) = self.persistent.networks.remove(name) {
            self.derived.hash.remove(Table::Network, name, &old);
        }
    }

    pub(crate) fn put_group(&mut self, group: Group) {
        self.drop_group(&group.name);
        self.derived.enter_group(&group);
        self.persistent.groups.insert(group.name.clone(), Arc::new(group));
    }

    pub(crate) fn drop_group(&mut self, name: &Name) {
        if let Some(old) = self.persistent.groups.remove(name) {
            self.derived.hash.remove(Table::Group, name, &old);
            self.derived.failing_back.remove(name);
        }
    }

    pub(crate) fn put_service(&mut self, service: Service) {
        let (name, service) = (service.name.clone(), Arc::new(service));
        self.derived.hash.add(Table::Service, &name, &service);
        if let Some(old) = self.persistent.services.insert(name.clone(), service) {
            self.derived.hash.remove(Table::Service, &name, &old);
        }
    }

    pub(crate) fn drop_service(&mut self, name: &Name) {
        if let Some(old) = self.persistent.services.remove(name) {
            self.derived.hash.remove(Table::Service, name, &old);
        }
    }

    pub(crate) fn put_disk(&mut self, disk: Disk) {
        backups::set(&mut self.persistent.disks, (Table::Disk, &mut self.derived.hash), disk.name.clone(), Some(disk));
    }

    pub(crate) fn drop_disk(&mut self, name: &Name) {
        if let Some(old) = self.persistent.disks.remove(name) {
            self.derived.hash.remove(Table::Disk, name, &old);
            self.drop_mirrors(old.id.into(), |_| true);
        }
    }

    /// Keeps the decision of `revision`. The oldest one is removed when there are too many.
    pub(crate) fn put_decision(&mut self, revision: Revision, decision: Decision) {
        let decision = Arc::new(decision);
        self.derived.hash.add(Table::Decision, &revision, &decision);
        if let Some(old) = self.persistent.decisions.insert(revision, decision) {
            self.derived.hash.remove(Table::Decision, &revision, &old);
        }
        if self.persistent.decisions.len() > DECISIONS
            && let Some((oldest, decision)) = self.persistent.decisions.get_min().cloned()
        {
            self.persistent.decisions.remove(&oldest);
            self.derived.hash.remove(Table::Decision, &oldest, &decision);
        }
    }

    pub(crate) fn remember(&mut self, request: RequestId, remembered: Remembered) {
        let level = self.persistent.feature_level;
        self.persistent.sessions.remember(request, remembered, level, &mut self.derived.hash);
    }
}

fn next(counter: &mut u64, header: Header, hash: &mut StateHash) -> u64 {
    let id = *counter;
    hash.replace(Table::Header, &header, &id, &(id + 1));
    *counter = id + 1;
    id
}

impl Derived {
    /// Computes everything that follows from `persistent`.
    pub(crate) fn of(persistent: &PersistentState) -> Derived {
        let mut derived = Derived::beside_decisions(persistent);
        let hash = &mut derived.hash;
        persistent.decisions.iter().for_each(|(revision, decision)| hash.add(Table::Decision, revision, decision));
        derived
    }

    /// The same without the hashes of decisions, from which nothing else is derived.
    pub(crate) fn beside_decisions(persistent: &PersistentState) -> Derived {
        let mut derived = Derived::default();
        for node in persistent.nodes.values() {
            derived.enter_node(node);
        }
        for container in persistent.containers.values() {
            derived.enter_container(container);
        }
        let hash = &mut derived.hash;
        header(persistent, hash);
        persistent.members.iter().for_each(|(id, member)| hash.add(Table::Member, id, member));
        persistent.node_reports.iter().for_each(|(id, kept)| hash.add(Table::NodeReport, id, kept));
        persistent.statuses.iter().for_each(|(id, status)| hash.add(Table::Status, id, status));
        persistent.templates.iter().for_each(|(name, template)| hash.add(Table::Template, name, template));
        persistent.storages.iter().for_each(|(name, storage)| hash.add(Table::Storage, name, storage));
        persistent.networks.iter().for_each(|(name, network)| hash.add(Table::Network, name, network));
        persistent.services.iter().for_each(|(name, service)| hash.add(Table::Service, name, service));
        persistent.disks.iter().for_each(|(name, disk)| hash.add(Table::Disk, name, disk));
        persistent.deleted.iter().for_each(|(id, deleted)| hash.add(Table::Deleted, id, deleted));
        persistent.leases.iter().for_each(|(address, lease)| hash.add(Table::Lease, address, lease));
        persistent.sessions.hash_into(hash);
        backups::hash_into(&persistent.backups, hash);
        notifications::hash_into(&persistent.notifications, hash);
        rebalancing_and_updates::hash_into(persistent, hash);
        persistent.mirrors.iter().for_each(|(key, mirror)| hash.add(Table::Mirror, key, mirror));
        persistent.luns.iter().for_each(|(name, lun)| hash.add(Table::Lun, name, lun));
        persistent.join_tokens.iter().for_each(|(secret, token)| hash.add(Table::JoinToken, secret, token));
        if *persistent.authorities != Authorities::default() {
            hash.add(Table::Authorities, &(), &persistent.authorities);
        }
        persistent.oidc.iter().for_each(|oidc| hash.add(Table::Oidc, &(), oidc));
        persistent.accounts.values().for_each(|account| derived.enter_account(account));
        persistent.groups.values().for_each(|group| derived.enter_group(group));
        derived.copies.extend(persistent.mirrors.values().flat_map(|mirror| mirrors::copies_of(mirror)));
        derived
    }

    fn enter_account(&mut self, account: &Account) {
        self.hash.add(Table::Account, &account.name, account);
        self.accounts_by_token.extend(account.tokens.iter().map(|token| (token.secret, account.name.clone())));
    }

    fn leave_account(&mut self, account: &Account) {
        self.hash.remove(Table::Account, &account.name, account);
        for token in account.tokens.iter() {
            self.accounts_by_token.remove(&token.secret);
        }
    }

    fn enter_group(&mut self, group: &Group) {
        self.hash.add(Table::Group, &group.name, group);
        self.failing_back.extend(group.fails_back_to().map(|_| group.name.clone()));
    }

    fn enter_node(&mut self, node: &Node) {
        self.hash.add(Table::Node, &node.id, node);
        self.node_names.insert(node.name.clone(), node.id);
        self.timed.extend(node.drain_deadline().or(node.work.reboot_until).map(|_| node.id));
        if matches!(node.health, Health::Fencing { .. }) {
            self.fencing.insert(node.id);
        }
    }

    fn leave_node(&mut self, node: &Node) {
        self.hash.remove(Table::Node, &node.id, node);
        self.node_names.remove(&node.name);
        self.fencing.remove(&node.id);
        self.timed.remove(&node.id);
    }

    fn enter_container(&mut self, container: &Container) {
        self.container_names.insert(container.spec.name.clone(), container.id);
        self.group_members.extend(container.spec.group.as_ref().map(|it| (it.group.clone(), container.id)));
        for template in templates_used(container) {
            *self.template_uses.entry(template.clone()).or_default() += 1;
        }
        *self.storage_uses.entry(container.spec.storage.clone()).or_default() += 1;
        self.enter_networks(container);
        self.service_members.extend(container.spec.services.iter().map(|it| (it.service.clone(), container.id)));
        self.disk_members.extend(disks_used(container).map(|disk| (disk.clone(), container.id)));
        self.hash.add(Table::Spec, &container.id, &container.spec);
        self.hash.add(Table::Annotations, &container.id, &container.annotations);
        self.hash.add(Table::Container, &container.id, &ContainerHashFields(container));
        self.add_to_indexes(container);
    }

    fn leave_container(&mut self, container: &Container) {
        self.container_names.remove(&container.spec.name);
        if let Some(member) = &container.spec.group {
            self.group_members.remove(&(member.group.clone(), container.id));
        }
        templates_used(container).for_each(|template| one_less(&mut self.template_uses, template));
        one_less(&mut self.storage_uses, &container.spec.storage);
        self.leave_networks(container);
        for part in container.spec.services.iter() {
            self.service_members.remove(&(part.service.clone(), container.id));
        }
        for disk in disks_used(container) {
            self.disk_members.remove(&(disk.clone(), container.id));
        }
        self.hash.remove(Table::Spec, &container.id, &container.spec);
        self.hash.remove(Table::Annotations, &container.id, &container.annotations);
        self.hash.remove(Table::Container, &container.id, &ContainerHashFields(container));
        self.unstand(container);
    }

    fn change_container(&mut self, old: &Container, new: &Container) {
        if !Arc::ptr_eq(&old.spec, &new.spec) || old.begun_as != new.begun_as || old.addresses != new.addresses {
            self.leave_container(old);
            self.enter_container(new);
            return;
        }
        if !Arc::ptr_eq(&old.annotations, &new.annotations) {
            self.hash.replace(Table::Annotations, &new.id, &old.annotations, &new.annotations);
        }
        self.hash.remove(Table::Container, &old.id, &ContainerHashFields(old));
        self.hash.add(Table::Container, &new.id, &ContainerHashFields(new));
        if index_entries(old) != index_entries(new) {
            self.unstand(old);
            self.add_to_indexes(new);
        }
    }

    fn add_to_indexes(&mut self, container: &Container) {
        let IndexEntries { claims, waits, handover, stops, holds_checks, displaced, copies, runs } =
            index_entries(container);
        for (node, claim) in claims.into_iter().flatten() {
            self.by_node.entry(node).or_default().insert(container.id, claim);
            let used = self.used.entry(node).or_default();
            *used = used.plus(claim.spec(container).resources);
            for AntiAffinity { group, strictly } in container.spec.apart.iter().filter(|_| runs) {
                let count = self.anti_affinity.entry((group.clone(), node)).or_default();
                count.containers += 1;
                count.strictly += u32::from(*strictly);
            }
        }
        if waits {
            self.unplaced.insert((Reverse(container.spec.priority), container.id));
        }
        if handover {
            self.handovers.insert(container.id);
        }
        self.stopping.extend(stops.then_some(container.id));
        self.checks_held.extend(holds_checks.then_some(container.id));
        self.displaced.extend(displaced.map(|node| (node, container.id)));
        if let Some(source) = copies {
            self.copied.insert((source, container.id));
        }
    }

    fn unstand(&mut self, container: &Container) {
        let IndexEntries { claims, displaced, copies, runs, .. } = index_entries(container);
        for (node, claim) in claims.into_iter().flatten() {
            if let Some(claims) = self.by_node.get_mut(&node) {
                claims.remove(&container.id);
                if claims.is_empty() {
                    self.by_node.remove(&node);
                }
            }
            if let Some(used) = self.used.get_mut(&node) {
                *used = used.minus(claim.spec(container).resources);
                if *used == Resources::default() {
                    self.used.remove(&node);
                }
            }
            for AntiAffinity { group, strictly } in container.spec.apart.iter().filter(|_| runs) {
                let key = (group.clone(), node);
                let Some(count) = self.anti_affinity.get_mut(&key) else { continue };
                count.containers -= 1;
                count.strictly -= u32::from(*strictly);
                if *count == GroupCount::default() {
                    self.anti_affinity.remove(&key);
                }
            }
        }
        self.unplaced.remove(&(Reverse(container.spec.priority), container.id));
        self.handovers.remove(&container.id);
        self.stopping.remove(&container.id);
        self.checks_held.remove(&container.id);
        if let Some(node) = displaced {
            self.displaced.remove(&(node, container.id));
        }
        if let Some(source) = copies {
            self.copied.remove(&(source, container.id));
        }
    }
}

/// The entries of a container in the indexes.
#[derive(PartialEq, Eq)]
struct IndexEntries {
    claims: [Option<(NodeId, Claim)>; 2],
    waits: bool,
    handover: bool,
    stops: bool,
    holds_checks: bool,
    displaced: Option<NodeId>,
    /// The container whose area is read for it.
    copies: Option<ContainerId>,
    /// False while there is work on its volume.
    runs: bool,
}

fn index_entries(container: &Container) -> IndexEntries {
    let assignment = container.assignment();
    IndexEntries {
        claims: [
            assignment.map(|assignment| (assignment.node, Claim::Owner)),
            assignment.and_then(|assignment| Some((assignment.target()?, Claim::Target))),
        ],
        waits: container.wants_place(),
        handover: assignment.is_some_and(|assignment| assignment.is_handover()),
        stops: assignment.is_some_and(|assignment| matches!(assignment.order, Order::Stop { .. })),
        holds_checks: container.checks_hold.is_some(),
        displaced: container.displaced_from(),
        copies: container.copies().map(|(source, _)| source),
        runs: container.job.is_none(),
    }
}

/// Returns the templates of its spec and of the spec of the current epoch. A template may come twice.
fn templates_used(container: &Container) -> impl Iterator<Item = &Name> {
    container.spec.templates().chain(container.begun_as.iter().flat_map(|begun| begun.templates()))
}

/// Returns the shared disks that a container uses.
fn disks_used(container: &Container) -> impl Iterator<Item = &Name> {
    std::iter::once(&container.spec).chain(&container.begun_as).flat_map(|spec| spec.disks.iter()).map(|it| &it.disk)
}

fn one_less(uses: &mut OrdMap<Name, u64>, name: &Name) {
    if let Some(count) = uses.get_mut(name) {
        *count -= 1;
        if *count == 0 {
            uses.remove(name);
        }
    }
}

fn header(persistent: &PersistentState, hash: &mut StateHash) {
    hash.add(Table::Header, &Header::Cluster, &persistent.cluster);
    hash.add(Table::Header, &Header::Generation, &persistent.generation);
    hash.add(Table::Header, &Header::Revision, &persistent.revision);
    hash.add(Table::Header, &Header::Clock, &persistent.clock);
    hash.add(Table::Header, &Header::NextMember, &persistent.next_member);
    hash.add(Table::Header, &Header::NextNode, &persistent.next_node);
    hash.add(Table::Header, &Header::NextContainer, &persistent.next_container);
    hash.add(Table::Header, &Header::Membership, &persistent.membership);
    hash.add(Table::Header, &Header::Settings, &persistent.settings);
    hash.add(Table::Header, &Header::Brake, &persistent.brake);
    if persistent.feature_level != 0 {
        hash.add(Table::Header, &Header::FeatureLevel, &persistent.feature_level);
    }
}
