//! The replicated state at one revision. It is held in persistent maps, so that a copy is cheap. Only `apply` writes
//! it. Indexes are rebuilt after a restart and never stored. The leader's suspicions are not part of it.

mod persistent;
pub mod sessions;
mod results;
mod writers;
pub mod shareable;

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use planted::planted;

use crate::model::access::{Account, Authorities, JoinToken};
use crate::model::backup::{Backups, Coverage, Subject};
use crate::model::container::{Container, ContainerSpec, Order, Status};
use crate::model::decision::Decision;
use crate::model::digest::StateHash;
use crate::model::disk::Disk;
use crate::model::ids::{
    ClusterId, ContainerId, Generation, Incarnation, MemberId, Name, NodeId, Revision, SecretHash, VolumeId,
};
use crate::model::inventory::TemplateSight;
use crate::model::member::{Member, Membership};
use crate::model::names::Names;
use crate::model::network::{Address, Network};
use crate::model::node::Node;
use crate::model::notification::Notifications;
use crate::model::reason::{Reason, StoredReason};
use crate::model::rebalancing::Rebalancing;
use crate::model::report::KeptReport;
use crate::model::resources::Resources;
use crate::model::service::Service;
use crate::model::settings::Settings;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::model::time::WallTime;
use crate::model::update::Updates;
use crate::state::sessions::Sessions;

pub use self::persistent::{Brake, PersistentState};

/// Number of decisions kept for `why`. For older ones `why` says that they are gone.
pub const DECISIONS: usize = 20_000;

#[derive(Clone, Debug)]
pub struct State {
    pub(crate) persistent: PersistentState,
    pub(crate) derived: Derived,
}

crate::shareable!(State { persistent, derived });

/// Indexes that follow from `PersistentState`, so that queries need not look at every object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Derived {
    pub container_names: OrdMap<Name, ContainerId>,
    pub node_names: OrdMap<Name, NodeId>,
    /// Every container that a node may run or reserves room for.
    pub by_node: OrdMap<NodeId, OrdMap<ContainerId, Claim>>,
    /// The sum of these claims.
    pub used: OrdMap<NodeId, Resources>,
    /// Containers that wait for a place ([`Container::wants_place`]), highest priority first, then by id.
    pub unplaced: OrdSet<(Reverse<u16>, ContainerId)>,
    /// Containers that are being handed over.
    pub handovers: OrdSet<ContainerId>,
    /// Containers whose node was told to stop them.
    pub stopping: OrdSet<ContainerId>,
    /// Containers whose probes are suspended.
    pub checks_held: OrdSet<ContainerId>,
    /// Containers without a place, by the node that they were displaced from.
    pub displaced: OrdSet<(NodeId, ContainerId)>,
    /// Nodes whose fencing is open.
    pub fencing: OrdSet<NodeId>,
    /// Nodes whose drain or reboot has a time limit that is still to be acted on.
    pub timed: OrdSet<NodeId>,
    /// The members of each resource group.
    pub group_members: OrdSet<(Name, ContainerId)>,
    /// Groups that should return to their home.
    pub failing_back: OrdSet<Name>,
    /// Number of containers that use it.
    pub template_uses: OrdMap<Name, u64>,
    pub storage_uses: OrdMap<Name, u64>,
    pub network_uses: OrdMap<Name, u64>,
    /// For each anti-affinity group and node, how many of its containers the node runs or is about to run. Containers
    /// with a job do not run and do not count.
    pub anti_affinity: OrdMap<(Name, NodeId), GroupCount>,
    /// The account of each token.
    pub accounts_by_token: OrdMap<SecretHash, Name>,
    /// The owner of each address.
    pub addresses: OrdMap<Address, ContainerId>,
    /// The members of each service.
    pub service_members: OrdSet<(Name, ContainerId)>,
    /// The members of each shared disk, by their spec or by that of their current epoch.
    pub disk_members: OrdSet<(Name, ContainerId)>,
    /// Containers whose area or snapshot is being read, each with the new container that begins as a copy.
    pub copied: OrdSet<(ContainerId, ContainerId)>,
    /// The mirrors that have a copy on each node, or are about to.
    pub copies: OrdSet<(NodeId, Name, VolumeId)>,
    pub hash: StateHash,
}

/// The containers of one anti-affinity group on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCount {
    pub containers: u32,
    /// How many of them insist on a node of their own.
    pub strictly: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The node may run it.
    Owner,
    /// The node reserves room for it, as the target of a handover.
    Target,
}

impl Claim {
    /// Returns the spec that the node goes by: its owner continues with the spec of the current epoch.
    pub fn spec(self, container: &Container) -> &Arc<ContainerSpec> {
        match self {
            Claim::Owner => container.spec_in_force(),
            Claim::Target => &container.spec,
        }
    }
}

/// What a new cluster starts from.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    pub cluster: ClusterId,
    pub settings: Settings,
    /// The voters, with ids from 1 in this order.
    pub members: Vec<Member>,
}

impl State {
    /// Returns the state beneath log index 1 of a new cluster.
    pub fn bootstrap(bootstrap: Bootstrap) -> State {
        let Bootstrap { cluster, settings, members } = bootstrap;
        let voters: Arc<[MemberId]> = members.iter().map(|member| member.id).collect();
        State::restore(PersistentState {
            cluster,
            generation: Generation::numbered(1),
            revision: Revision(1),
            clock: WallTime(0),
            feature_level: crate::level::NEWEST,
            next_member: voters.iter().map(|id| id.0 + 1).max().unwrap_or(1),
            next_node: 1,
            next_container: 1,
            membership: Membership { voters, ..Membership::default() },
            members: members.into_iter().map(|member| (member.id, Arc::new(member))).collect(),
            nodes: OrdMap::new(),
            node_reports: OrdMap::new(),
            containers: OrdMap::new(),
            statuses: OrdMap::new(),
            deleted: OrdMap::new(),
            leases: OrdMap::new(),
            templates: OrdMap::new(),
            storages: OrdMap::new(),
            networks: OrdMap::new(),
            groups: OrdMap::new(),
            services: OrdMap::new(),
            disks: OrdMap::new(),
            backups: Backups::default(),
            notifications: Notifications::default(),
            rebalancing: Rebalancing::default(),
            externals: crate::Externals::default(),
            power: crate::Power::default(),
            site: crate::Site::default(),
            updates: Updates::default(),
            mirrors: OrdMap::new(),
            luns: OrdMap::new(),
            accounts: OrdMap::new(),
            join_tokens: OrdMap::new(),
            authorities: Arc::default(),
            oidc: None,
            settings: Arc::new(settings),
            brake: Brake::Off,
            decisions: OrdMap::new(),
            sessions: Sessions::default(),
        })
    }

    /// Returns the state of a snapshot, with new indexes.
    pub fn restore(persistent: PersistentState) -> State {
        let derived = Derived::of(&persistent);
        State { persistent, derived }
    }

    /// Returns everything that a snapshot must hold.
    pub fn persistent(&self) -> &PersistentState {
        &self.persistent
    }

    pub fn cluster(&self) -> ClusterId {
        self.persistent.cluster
    }

    pub fn generation(&self) -> Generation {
        self.persistent.generation
    }

    pub fn revision(&self) -> Revision {
        self.persistent.revision
    }

    pub fn clock(&self) -> WallTime {
        self.persistent.clock
    }

    pub fn site(&self) -> crate::Site {
        self.persistent.site
    }

    /// Returns the date of one of the cluster's times, for people and for schedules. 0 stays 0, which means never.
    pub fn date(&self, time: WallTime) -> WallTime {
        WallTime(time.0.saturating_sub(self.site().clock_ahead_ms).max(time.0.min(1)))
    }

    /// Returns the cluster's time of a past date.
    pub fn time_of(&self, date: WallTime) -> WallTime {
        WallTime(date.0.saturating_add(self.site().clock_ahead_ms)).min(self.clock().max(date))
    }

    /// Returns [`State::date`] as the API has it.
    pub fn unix_ms(&self, time: WallTime) -> i64 {
        i64::try_from(self.date(time).0).unwrap_or(i64::MAX)
    }

    /// Returns the state hash, which covers everything in `persistent` and is the same on every member at the same revision.
    pub fn hash(&self) -> StateHash {
        self.derived.hash
    }

    /// Whether the rules of `level` hold. The log says from which entry on they do, so that members of two versions
    /// decide alike, and an old log is applied as it was.
    pub fn has_level(&self, level: u32) -> bool {
        self.persistent.feature_level >= level
    }

    /// Returns `reason` in the form that all members store alike, for the state or for a command.
    pub fn storable(&self, reason: &Reason) -> StoredReason {
        StoredReason::at_level(self.persistent.feature_level, reason)
    }

    pub fn settings(&self) -> &Settings {
        &self.persistent.settings
    }

    pub fn brake(&self) -> Brake {
        self.persistent.brake
    }

    pub fn membership(&self) -> &Membership {
        &self.persistent.membership
    }

    /// By id, ascending.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.persistent.members.values()
    }

    pub fn member(&self, id: MemberId) -> Option<&Arc<Member>> {
        self.persistent.members.get(&id)
    }

    /// By name, ascending.
    pub fn accounts(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.persistent.accounts.values()
    }

    pub fn account(&self, name: &Name) -> Option<&Arc<Account>> {
        self.persistent.accounts.get(name)
    }

    /// Returns the account that has a token with this hash, whether or not the token has expired.
    pub fn account_with(&self, token: SecretHash) -> Option<&Arc<Account>> {
        self.derived.accounts_by_token.get(&token).and_then(|name| self.account(name))
    }

    /// Returns the account of the person with this subject at the OIDC provider.
    pub fn account_of(&self, subject: &str) -> Option<&Arc<Account>> {
        self.accounts().find(|account| account.person.as_ref().is_some_and(|person| *person.subject == *subject))
    }

    pub fn oidc(&self) -> Option<&Arc<crate::Oidc>> {
        self.persistent.oidc.as_ref()
    }

    pub fn join_tokens(&self) -> impl Iterator<Item = &Arc<JoinToken>> {
        self.persistent.join_tokens.values()
    }

    pub fn join_token(&self, secret: SecretHash) -> Option<&Arc<JoinToken>> {
        self.persistent.join_tokens.get(&secret)
    }

    pub fn authorities(&self) -> &Arc<Authorities> {
        &self.persistent.authorities
    }

    /// By id, ascending.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.persistent.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.persistent.nodes.get(&id)
    }

    pub fn node_named(&self, name: &Name) -> Option<&Arc<Node>> {
        self.derived.node_names.get(name).and_then(|id| self.node(*id))
    }

    pub fn node_count(&self) -> usize {
        self.persistent.nodes.len()
    }

    /// Returns the node's last report.
    pub fn node_report(&self, id: NodeId) -> Option<&Arc<KeptReport>> {
        self.persistent.node_reports.get(&id)
    }

    /// Returns the version of the agent that runs on the node, or last did. `None` if the node was never seen.
    pub fn agent_version<'s>(&'s self, node: &'s Node) -> Option<&'s str> {
        let is_current = |kept: &&Arc<KeptReport>| node.up().is_none_or(|incarnation| incarnation == kept.incarnation);
        let reported = self.node_report(node.id).filter(is_current).map(|kept| &*kept.report.agent_version);
        reported.filter(|version| !version.is_empty()).or(Some(&node.facts.as_ref()?.version))
    }

    /// Returns nodes whose fencing is open, by id.
    pub fn fencing(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.derived.fencing.iter().filter_map(|id| self.node(*id))
    }

    /// Returns this state with its clock at `now`. The clock of a quiet cluster is that of its last entry.
    pub fn at(&self, now: WallTime) -> State {
        let mut state = self.clone();
        state.advance(self.revision(), now);
        state
    }

    /// Whether the planner may find something to do as time passes, without any further entry.
    pub fn has_timers(&self) -> bool {
        !self.derived.timed.is_empty()
            || !self.derived.checks_held.is_empty()
            || !self.derived.failing_back.is_empty()
            || self.mirrors().any(|it| !it.is_whole())
            || self.is_going_off()
            || self.rebalancing().pass.is_some()
            || self.node_update().is_some_and(|it| it.step == crate::UpdateStep::Returning)
    }

    /// After a recovery without the logs of a majority: returns the first node that may still serve an earlier
    /// generation. While there is one, no container is placed, because that node may run any of them *(8, a5)*.
    pub fn awaited_from_before(&self) -> Option<&Arc<Node>> {
        self.fencing().find(|node| node.may_serve_elsewhere() && !planted!("recovered-places-at-once"))
    }

    /// By id, ascending.
    pub fn containers(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.persistent.containers.values()
    }

    /// By id, ascending, above `after`; for pages.
    pub fn containers_after(&self, after: ContainerId) -> impl Iterator<Item = &Arc<Container>> {
        self.persistent.containers.range((std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded)).map(|(_, c)| c)
    }

    pub fn container(&self, id: ContainerId) -> Option<&Arc<Container>> {
        self.persistent.containers.get(&id)
    }

    pub fn container_named(&self, name: &Name) -> Option<&Arc<Container>> {
        self.derived.container_names.get(name).and_then(|id| self.container(*id))
    }

    pub fn deleted(&self) -> &OrdMap<ContainerId, Arc<crate::DeletedContainer>> {
        &self.persistent.deleted
    }

    pub fn leases(&self) -> &OrdMap<crate::Address, Arc<crate::DhcpLease>> {
        &self.persistent.leases
    }

    pub fn container_count(&self) -> usize {
        self.persistent.containers.len()
    }

    pub fn status(&self, id: ContainerId) -> Option<&Arc<Status>> {
        self.persistent.statuses.get(&id)
    }

    /// Returns the containers that `node` owns or reserves room for, by id.
    pub fn claims(&self, node: NodeId) -> impl Iterator<Item = (&Arc<Container>, Claim)> {
        let claims = self.derived.by_node.get(&node);
        claims.into_iter().flatten().filter_map(|(id, claim)| Some((self.container(*id)?, *claim)))
    }

    /// Returns, for each container on `node` that awaits a receipt, the incarnation under which it may still run.
    pub fn awaited(&self, node: NodeId) -> impl Iterator<Item = Incarnation> {
        let held = self.claims(node).filter_map(|(container, _)| container.assignment());
        held.filter(|held| matches!(held.order, Order::AwaitingReceipt { .. })).map(|held| held.incarnation)
    }

    pub fn claim_count(&self, node: NodeId) -> usize {
        self.derived.by_node.get(&node).map_or(0, OrdMap::len)
    }

    /// Returns the sum of the claims on `node`.
    pub fn used(&self, node: NodeId) -> Resources {
        self.derived.used.get(&node).copied().unwrap_or_default()
    }

    /// Returns the containers that wait for a place, in the order in which they should get one. Held containers do not
    /// wait, nor do those whose policy keeps them down after the loss of their node.
    pub fn unplaced(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.derived.unplaced.iter().filter_map(|(_, id)| self.container(*id))
    }

    /// Returns the containers that are being handed over, by id.
    pub fn handovers(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.derived.handovers.iter().filter_map(|id| self.container(*id))
    }

    /// Returns the containers whose node was told to stop them, by id.
    pub fn stopping(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.derived.stopping.iter().filter_map(|id| self.container(*id))
    }

    /// Returns the containers that have had no place since the loss of `node`, by id.
    pub fn displaced_from(&self, node: NodeId) -> impl Iterator<Item = &Arc<Container>> {
        let all = (node, ContainerId(0))..=(node, ContainerId(u64::MAX));
        self.derived.displaced.range(all).filter_map(|(_, id)| self.container(*id))
    }

    /// Returns the containers whose files are on a local storage of `node`, by id.
    pub fn stored_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Container>> {
        let is_local = |it: &Container| self.storage(&it.spec.storage).is_some_and(|storage| storage.kind.is_local());
        self.containers().filter(move |it| it.home == Some(node) && is_local(it))
    }

    /// Whether `node` was a node of this cluster once. Specs may go on naming it as an owner.
    pub fn was_removed(&self, node: NodeId) -> bool {
        (1..self.persistent.next_node).contains(&node.0) && self.node(node).is_none()
    }

    /// Returns whether `container` may run on `node` or has room reserved there.
    pub fn claim(&self, node: NodeId, container: ContainerId) -> Option<Claim> {
        self.derived.by_node.get(&node)?.get(&container).copied()
    }

    pub fn template(&self, name: &Name) -> Option<&Arc<Template>> {
        self.persistent.templates.get(name)
    }

    pub fn templates(&self) -> impl Iterator<Item = &Arc<Template>> {
        self.persistent.templates.values()
    }

    /// Returns whether `node` finds the template's files on any storage, as its current incarnation reported.
    pub fn sight(&self, node: &Node, template: &Template) -> TemplateSight {
        let kept = self.node_report(node.id).filter(|kept| node.up() == Some(kept.incarnation));
        let on = |storage: &Arc<Storage>| kept.map(|kept| kept.report.templates.sight(template, storage));
        self.storages()
            .map(|storage| on(storage).unwrap_or(TemplateSight::Unknown))
            .min()
            .unwrap_or(TemplateSight::Unknown)
    }

    pub fn storage(&self, name: &Name) -> Option<&Arc<Storage>> {
        self.persistent.storages.get(name)
    }

    pub fn storages(&self) -> impl Iterator<Item = &Arc<Storage>> {
        self.persistent.storages.values()
    }

    /// Returns how many containers have their volume there.
    pub fn storage_uses(&self, name: &Name) -> u64 {
        self.derived.storage_uses.get(name).copied().unwrap_or(0)
    }

    pub fn network(&self, name: &Name) -> Option<&Arc<Network>> {
        self.persistent.networks.get(name)
    }

    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.persistent.networks.values()
    }

    /// Returns how many container interfaces are in the network.
    pub fn network_uses(&self, name: &Name) -> u64 {
        self.derived.network_uses.get(name).copied().unwrap_or(0)
    }

    pub fn service(&self, name: &Name) -> Option<&Arc<Service>> {
        self.persistent.services.get(name)
    }

    /// By name, ascending.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.persistent.services.values()
    }

    /// Returns the containers that name the service, by id.
    pub fn service_members(&self, name: &Name) -> impl Iterator<Item = &Arc<Container>> + use<'_> {
        let all = (name.clone(), ContainerId(0))..=(name.clone(), ContainerId(u64::MAX));
        self.derived.service_members.range(all).filter_map(|(_, id)| self.container(*id))
    }

    pub fn disk(&self, name: &Name) -> Option<&Arc<Disk>> {
        self.persistent.disks.get(name)
    }

    /// By name, ascending.
    pub fn disks(&self) -> impl Iterator<Item = &Arc<Disk>> {
        self.persistent.disks.values()
    }

    /// Returns the containers that name the shared disk or were started with it, by id.
    pub fn disk_members(&self, name: &Name) -> impl Iterator<Item = &Arc<Container>> + use<'_> {
        let all = (name.clone(), ContainerId(0))..=(name.clone(), ContainerId(u64::MAX));
        self.derived.disk_members.range(all).filter_map(|(_, id)| self.container(*id))
    }

    pub fn notifications(&self) -> &Notifications {
        &self.persistent.notifications
    }

    pub fn externals(&self) -> &crate::Externals {
        &self.persistent.externals
    }

    pub fn rebalancing(&self) -> &Rebalancing {
        &self.persistent.rebalancing
    }

    pub fn updates(&self) -> &Updates {
        &self.persistent.updates
    }

    /// Returns the node that is being updated.
    pub fn node_update(&self) -> Option<&Arc<crate::NodeUpdate>> {
        self.updates().current.as_ref().filter(|update| update.status.is_active())?;
        self.updates().nodes.values().find(|it| it.step.is_under_way())
    }

    pub fn backups(&self) -> &Backups {
        &self.persistent.backups
    }

    pub fn coverage(&self, target: &Name, subject: Subject) -> Option<&Coverage> {
        self.persistent.backups.coverage.get(&(target.clone(), subject)).map(|coverage| &**coverage)
    }

    /// Returns the container with this address.
    pub fn owner(&self, address: Address) -> Option<&Arc<Container>> {
        self.derived.addresses.get(&address).and_then(|id| self.container(*id))
    }

    /// Returns how many containers of an anti-affinity group `node` has.
    pub fn group_count(&self, group: &Name, node: NodeId) -> GroupCount {
        self.derived.anti_affinity.get(&(group.clone(), node)).copied().unwrap_or_default()
    }

    /// Returns the nodes that have any container of the group, by id.
    pub fn group_counts(&self, group: &Name) -> impl Iterator<Item = (NodeId, GroupCount)> {
        let all = (group.clone(), NodeId(0))..=(group.clone(), NodeId(u64::MAX));
        self.derived.anti_affinity.range(all).map(|((_, node), count)| (*node, *count))
    }

    /// Returns the containers that are being created as copies of `source`, by id.
    pub fn copies_of(&self, source: ContainerId) -> impl Iterator<Item = &Arc<Container>> {
        let copies = self.derived.copied.range((source, ContainerId(0))..=(source, ContainerId(u64::MAX)));
        copies.filter_map(|(_, copy)| self.container(*copy))
    }

    /// Returns the decision of `revision`, while it is kept.
    pub fn decision(&self, revision: Revision) -> Option<&Arc<Decision>> {
        self.persistent.decisions.get(&revision)
    }

    pub fn sessions(&self) -> &Sessions {
        &self.persistent.sessions
    }
}

/// The names in this state. A removed object appears as `@` with its id, as in references.
impl Names for State {
    fn node_name(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| format!("@{id}"), |node| node.name.to_string())
    }

    fn member_name(&self, id: MemberId) -> String {
        self.member(id).map_or_else(|| format!("@{id}"), |member| member.name.to_string())
    }

    fn container_name(&self, id: ContainerId) -> String {
        self.container(id).map_or_else(|| format!("@{id}"), |container| container.spec.name.to_string())
    }
}
