//! The part of the state that snapshots hold. Everything else is derived from it.

use std::sync::Arc;

use imbl::OrdMap;

use crate::level::Level;
use crate::model::access::{Account, Authorities, JoinToken};
use crate::model::backup::Backups;
use crate::model::container::{Container, Status};
use crate::model::decision::Decision;
use crate::model::digest::StableHash;
use crate::model::disk::Disk;
use crate::model::group::Group;
use crate::model::ids::{ClusterId, ContainerId, Generation, MemberId, Name, NodeId, Revision, SecretHash, VolumeId};
use crate::model::member::{Member, Membership};
use crate::model::mirror::Mirror;
use crate::model::network::Network;
use crate::model::node::Node;
use crate::model::notification::Notifications;
use crate::model::rebalancing::Rebalancing;
use crate::model::report::KeptReport;
use crate::model::service::Service;
use crate::model::settings::Settings;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::model::time::WallTime;
use crate::model::update::Updates;
use crate::state::sessions::Sessions;

/// The content of a snapshot: everything that cannot be derived.
#[derive(Clone, Debug, PartialEq, Eq, Level)]
#[first_level(cluster, revision, clock, next_member, next_node, next_container, membership, brake, sessions)]
pub struct PersistentState {
    pub cluster: ClusterId,
    #[level(by = of_generation)]
    pub generation: Generation,
    pub revision: Revision,
    /// The latest time of any entry. Never goes back.
    pub clock: WallTime,
    /// The level whose rules `apply` follows; 0 in a cluster whose level was never raised.
    #[level(by = itself)]
    pub feature_level: u32,
    pub next_member: u64,
    pub next_node: u64,
    pub next_container: u64,
    pub membership: Membership,
    #[level(inside)]
    pub members: OrdMap<MemberId, Arc<Member>>,
    #[level(inside)]
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    /// The last report of each node that has sent one.
    #[level(SYSTEM, inside)]
    pub node_reports: OrdMap<NodeId, Arc<KeptReport>>,
    #[level(inside)]
    pub containers: OrdMap<ContainerId, Arc<Container>>,
    #[level(inside)]
    pub statuses: OrdMap<ContainerId, Arc<Status>>,
    #[level(REPAIRS)]
    pub deleted: OrdMap<ContainerId, Arc<crate::DeletedContainer>>,
    #[level(MOVING_IN, inside)]
    pub leases: OrdMap<crate::Address, Arc<crate::DhcpLease>>,
    #[level(inside)]
    pub templates: OrdMap<Name, Arc<Template>>,
    #[level(inside)]
    pub storages: OrdMap<Name, Arc<Storage>>,
    #[level(SYSTEM, inside)]
    pub networks: OrdMap<Name, Arc<Network>>,
    #[level(GROUPS)]
    pub groups: OrdMap<Name, Arc<Group>>,
    #[level(BALANCE)]
    pub services: OrdMap<Name, Arc<Service>>,
    #[level(DISKS)]
    pub disks: OrdMap<Name, Arc<Disk>>,
    #[level(BACKUPS, inside)]
    pub backups: Backups,
    #[level(NOTIFICATIONS)]
    pub notifications: Notifications,
    #[level(REBALANCE)]
    pub rebalancing: Rebalancing,
    #[level(inside)]
    pub externals: crate::Externals,
    #[level(SHUTDOWN)]
    pub power: crate::Power,
    #[level(SITE)]
    pub site: crate::Site,
    #[level(UPDATES)]
    pub updates: Updates,
    /// By volume and storage.
    #[level(VOLUMES)]
    pub mirrors: OrdMap<(VolumeId, Name), Arc<Mirror>>,
    /// One for each storage of kind san.
    #[level(SAN)]
    pub luns: OrdMap<Name, Arc<crate::Lun>>,
    #[level(ACCESS)]
    pub accounts: OrdMap<Name, Arc<Account>>,
    #[level(ACCESS)]
    pub join_tokens: OrdMap<SecretHash, Arc<JoinToken>>,
    #[level(ACCESS)]
    pub authorities: Arc<Authorities>,
    /// While it is `None`, no account belongs to a person.
    #[level(OIDC)]
    pub oidc: Option<Arc<crate::Oidc>>,
    #[level(inside)]
    pub settings: Arc<Settings>,
    pub brake: Brake,
    /// Keyed by the revision that recorded it, at most [`DECISIONS`].
    #[level(inside)]
    pub decisions: OrdMap<Revision, Arc<Decision>>,
    pub sessions: Sessions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum Brake {
    #[default]
    Off,
    /// No fencing on time alone is proposed.
    On { since: Revision, silent: u32, of: u32 },
}
