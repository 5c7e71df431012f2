//! The spec of a container: everything that its owner asks for.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::added;
use crate::level::Level;
use crate::model::backup::BackupSpec;
use crate::model::catalogue_and_folders::FolderUse;
use crate::model::digest::{StableHash, Stream};
use crate::model::disk::DiskUse;
use crate::model::failures::{Budget, Limit};
use crate::model::group::GroupMember;
use crate::model::health::HealthPolicy;
use crate::model::ids::{Name, NodeId};
use crate::model::live::Moves;
use crate::model::network::Attachment;
use crate::model::port::PortForward;
use crate::model::privileges::Privileges;
use crate::model::reason::Reason;
use crate::model::resources::Resources;
use crate::model::service::MemberOf;
use crate::model::time::Span;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(
    name,
    template,
    storage,
    command,
    environment,
    resources,
    class,
    priority,
    possible_owners,
    preferred_owners,
    stop_grace
)]
pub struct ContainerSpec {
    /// Unique among existing containers.
    pub name: Name,
    pub template: Name,
    /// The storage of its volume.
    pub storage: Name,
    /// Argument vector; empty for the template's init.
    pub command: Arc<[Box<str>]>,
    pub environment: Arc<BTreeMap<String, String>>,
    pub resources: Resources,
    pub class: Class,
    /// 0 to 1000, higher first. 0 means that no failover starts it.
    pub priority: u16,
    /// The only nodes that may run it; empty for all nodes.
    pub possible_owners: Arc<[NodeId]>,
    /// Tiers of nodes, best first; nodes of a tier are equal.
    pub preferred_owners: Arc<[Arc<[NodeId]>]>,
    #[level(inside, agent = FIRST)]
    pub restart: RestartPolicy,
    #[level(inside, agent = FIRST)]
    pub on_quorum_loss: OnQuorumLoss,
    /// Time from the stop signal to the kill.
    pub stop_grace: Span,
    /// Application templates over `template`, the lowest first; none twice.
    #[added(15)]
    #[level(SYSTEM, agent = SYSTEM)]
    pub application_templates: Arc<[Name]>,
    /// Networks in which it has addresses. Without any it has only its loopback.
    #[added(25)]
    #[level(SYSTEM, inside, agent = SYSTEM)]
    pub networks: Arc<[Attachment]>,
    /// Published ports of its node; no node port twice.
    #[added(26)]
    #[level(PORTS_AND_USERS, agent = PORTS_AND_USERS)]
    pub ports: Arc<[PortForward]>,
    /// Budget for moves to another node after its node could not keep it running. The loss of a node costs nothing.
    #[hashed_by(hash_failover)]
    #[level(by = of_failovers, agent = FIRST)]
    pub failover: Budget,
    /// Its probes. Changes take effect at once, for the current epoch too.
    #[added(31)]
    #[level(SYSTEM, inside, agent = FIRST)]
    pub health: HealthPolicy,
    /// Its share of a busy disk, relative to other containers: 1 to [`IO_WEIGHT_MAX`]; 0 for the kernel's default.
    #[added(41)]
    #[level(PORTS_AND_USERS, agent = PORTS_AND_USERS)]
    pub io_weight: u16,
    /// Its root is an unprivileged user on the node.
    #[added(42)]
    #[level(PORTS_AND_USERS, agent = PORTS_AND_USERS)]
    pub user_namespace: bool,
    /// The rights of its root. `System` includes a user namespace.
    #[added(130)]
    #[level(PRIVILEGES, agent = PRIVILEGES)]
    pub privileges: Privileges,
    /// It may mount file systems in user space. Only with the privileges of a system.
    #[added(131)]
    #[level(PRIVILEGES, agent = PRIVILEGES)]
    pub fuse: bool,
    /// Size of its volume, on a storage that limits areas; 0 for the storage's default. Grows with the next epoch
    /// and never shrinks.
    #[added(43)]
    #[level(PORTS_AND_USERS, agent = PORTS_AND_USERS)]
    pub disk_bytes: u64,
    /// Maximum number of processes and threads: [`PIDS_MAX_LOWEST`] to [`PIDS_MAX_HIGHEST`]; 0 for
    /// [`PIDS_MAX_DEFAULT`].
    #[added(44)]
    #[level(TEMPLATE_REPLICATION, agent = TEMPLATE_REPLICATION)]
    pub pids_max: u32,
    /// Its anti-affinity groups; none twice, at most [`APART_MAX`]. Used by the control plane only.
    #[added(46)]
    #[level(CAPACITY, agent = FIRST)]
    pub apart: Arc<[AntiAffinity]>,
    /// The balanced services that it is a member of; none twice. Changes take effect at once.
    #[added(170)]
    #[level(BALANCE, agent = BALANCE)]
    pub services: Arc<[MemberOf]>,
    /// Lines for `authorized_keys` of its root, at most [`SSH_KEYS_MAX`]. Written at its first start only.
    #[added(47)]
    #[level(ACCESS, agent = ACCESS)]
    pub ssh_keys: Arc<[Box<str>]>,
    /// The planned moves that it allows. Used by the control plane only.
    #[added(140)]
    #[level(MIGRATION, inside, agent = FIRST)]
    pub moves: Moves,
    /// Longest pause of a live migration; zero takes that of the cluster. Used by the control plane only.
    #[added(220)]
    #[level(REHEARSALS, agent = FIRST)]
    pub pause_max: Span,
    /// Its resource group. Changes take effect at once.
    #[added(150)]
    #[level(GROUPS, agent = GROUPS)]
    pub group: Option<Arc<GroupMember>>,
    /// The shared disks that it is a member of; none twice.
    #[added(200)]
    #[level(DISKS, agent = DISKS)]
    pub disks: Arc<[DiskUse]>,
    /// Its wishes for backups and snapshots. Changes take effect at once.
    #[added(250)]
    #[level(BACKUPS, inside, agent = FIRST)]
    pub backup: BackupSpec,
    /// Folders of the nodes that it mounts.
    #[added(251)]
    #[level(EXTERNALS, agent = EXTERNALS)]
    pub folders: Arc<[FolderUse]>,
    /// It cannot be deleted. Changes take effect at once.
    #[added(252)]
    #[level(REPAIRS, agent = FIRST)]
    pub is_protected: bool,
    /// `USER` or `USER:GROUP` of its command; empty for root.
    #[added(253)]
    #[level(REPAIRS, agent = REPAIRS)]
    pub user: Arc<str>,
    /// The signal that asks its command to end; 0 for SIGTERM.
    #[added(254)]
    #[level(REPAIRS, agent = REPAIRS)]
    pub stop_signal: u32,
}

/// Maximum number of SSH keys of a container. More people than this have a directory service.
pub const SSH_KEYS_MAX: usize = 64;

/// An anti-affinity group. Containers that name the same group run on different nodes, and in different failure
/// domains, where possible.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct AntiAffinity {
    pub group: Name,
    /// It waits for a free node rather than share one with another container of the group.
    pub strictly: bool,
}

/// Maximum number of anti-affinity groups of a container. Each costs a lookup per node, and more groups help no one.
pub const APART_MAX: usize = 16;

/// Highest weight that cgroups of version 2 accept.
pub const IO_WEIGHT_MAX: u16 = 10_000;

/// With fewer processes the runtime cannot start a container.
pub const PIDS_MAX_LOWEST: u32 = 64;

/// The kernel's limit.
pub const PIDS_MAX_HIGHEST: u32 = 4_194_304;

/// Enough for most containers, and a stop to fork bombs.
pub const PIDS_MAX_DEFAULT: u32 = 4_096;

/// The usual budget is hashed like one that is left out, as before the two were told apart.
fn hash_failover(failover: &Budget, stream: &mut Stream) {
    let failovers = failover.or_usual(Limit::FAILOVERS);
    if failovers != Limit::FAILOVERS {
        (30_u8, failovers).feed(stream);
    }
    added(45, &failover.insists_on(Limit::FAILOVERS), stream);
}

impl ContainerSpec {
    /// Priority of a container that names none.
    pub const PRIORITY: u16 = 500;
    /// Stop grace of a container that names none: enough for most databases to close their files.
    pub const STOP_GRACE: Span = Span::seconds(30);

    /// Returns a container that has what it must have, and the default of everything else.
    pub fn new(name: Name, template: Name, storage: Name, resources: Resources) -> ContainerSpec {
        ContainerSpec {
            name,
            template,
            storage,
            command: Arc::default(),
            environment: Arc::default(),
            resources,
            class: Class::default(),
            priority: ContainerSpec::PRIORITY,
            possible_owners: Arc::default(),
            preferred_owners: Arc::default(),
            restart: RestartPolicy::default(),
            on_quorum_loss: OnQuorumLoss::default(),
            stop_grace: ContainerSpec::STOP_GRACE,
            application_templates: Arc::default(),
            networks: Arc::default(),
            failover: Budget::default(),
            health: HealthPolicy::default(),
            ports: Arc::default(),
            io_weight: 0,
            user_namespace: false,
            privileges: Privileges::default(),
            fuse: false,
            disk_bytes: 0,
            pids_max: 0,
            apart: Arc::default(),
            services: Arc::default(),
            disks: Arc::default(),
            ssh_keys: Arc::default(),
            moves: Moves::default(),
            pause_max: Span::ZERO,
            group: None,
            backup: BackupSpec::default(),
            folders: Arc::default(),
            is_protected: false,
            user: Arc::default(),
            stop_signal: 0,
        }
    }

    /// Returns this spec with everything of `other` that only the control plane uses, which takes effect at once. All
    /// other fields wait for the next epoch.
    pub fn governed_as(&self, other: &ContainerSpec) -> ContainerSpec {
        ContainerSpec {
            class: other.class,
            priority: other.priority,
            possible_owners: Arc::clone(&other.possible_owners),
            preferred_owners: Arc::clone(&other.preferred_owners),
            restart: other.restart,
            failover: other.failover,
            health: other.health.clone(),
            apart: Arc::clone(&other.apart),
            moves: other.moves,
            pause_max: other.pause_max,
            group: other.group.clone(),
            backup: other.backup.clone(),
            is_protected: other.is_protected,
            services: Arc::clone(&other.services),
            // Of no use after the first start, so a change asks for no restart.
            ssh_keys: Arc::clone(&other.ssh_keys),
            // The assignment keeps the policy of its epoch.
            on_quorum_loss: other.on_quorum_loss,
            ..self.clone()
        }
    }

    /// Returns its part in `service`, if it is a member.
    pub fn member_of(&self, service: &Name) -> Option<&MemberOf> {
        self.services.iter().find(|part| part.service == *service)
    }

    /// Returns its part in the shared disk `name`, if it is a member.
    pub fn disk(&self, name: &Name) -> Option<&DiskUse> {
        self.disks.iter().find(|part| part.disk == *name)
    }

    /// Whether a node would do the same with both specs.
    pub fn runs_like(&self, other: &ContainerSpec) -> bool {
        self.governed_as(other) == *other
    }

    /// Returns the names of the fields in which `other` differs. Their values may be secret.
    pub fn differences(&self, other: &ContainerSpec) -> Vec<String> {
        macro_rules! differing {
            ($($field:ident)+) => {{
                let ContainerSpec { $($field),+ } = self;
                [$((*$field != other.$field).then_some(stringify!($field))),+]
            }};
        }
        let fields = differing!(
            name template storage command environment resources class priority possible_owners preferred_owners restart
            on_quorum_loss stop_grace application_templates networks failover health ports io_weight user_namespace
            privileges fuse disk_bytes pids_max apart services disks ssh_keys moves pause_max group backup folders
            is_protected user stop_signal
        );
        let words = |field: &str| match field {
            "resources" => format!("resources ({})", other.resources),
            "is_protected" => format!("protection ({})", if other.is_protected { "on" } else { "off" }),
            field => field.trim_end_matches("_bytes").replace('_', " "),
        };
        fields.into_iter().flatten().map(words).collect()
    }

    /// Errs if `path` lies on one of its shared disks or folders, which a rescue does not mount.
    pub fn check_path_at_rest(&self, path: &str) -> Result<(), Reason> {
        let parts = |path| str::split(path, '/').filter(|part| !["", "."].contains(part)).collect::<Vec<_>>();

        match self.mount_points().find(|point| parts(path).starts_with(&parts(point))) {
            Some(point) => Err(Reason::MountedOnlyWhileRunning { path: point.into(), container: self.name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns a mount point at or below `path`.
    pub fn mount_point_within(&self, path: &str) -> Option<&str> {
        self.mount_points().find(|point| Path::new(point).starts_with(path))
    }

    /// Returns its disks that an exclusion covers as a whole. Backups leave out only paths inside a disk.
    pub fn excluded_disks(&self) -> impl Iterator<Item = &DiskUse> {
        let folders = || self.backup.exclude.iter().map(|it| it.trim_end_matches(['/', '*']));
        self.disks.iter().filter(move |disk| folders().any(|folder| Path::new(&*disk.path).starts_with(folder)))
    }

    /// Whether its SSH keys are written to its files.
    pub fn gets_ssh_keys(&self) -> bool {
        self.command.is_empty() || self.privileges == Privileges::System
    }

    /// Returns the paths of its shared disks and folders, without devices.
    pub fn mount_points(&self) -> impl Iterator<Item = &str> {
        self.disks
            .iter()
            .map(|it| &*it.path)
            .chain(self.folders.iter().map(|it| &*it.path))
            .filter(|it| !it.starts_with("/dev/"))
    }

    /// Returns all its templates, the lowest first.
    pub fn templates(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.template).chain(self.application_templates.iter())
    }
}

/// How the failure plan counts a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// Counted in the failure plan.
    #[default]
    Guaranteed,
    /// Restarted if there is room.
    BestEffort,
    /// Never restarted elsewhere.
    None,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnQuorumLoss {
    /// It ends with the lease. Time proves this (fencing class F1).
    #[default]
    Stop,
    /// It keeps running. Only a stronger fence or an operator's confirmation moves it.
    Keep,
    /// It is frozen with the end of the lease, which time proves as for `Stop`. It runs on if its node registers again
    /// before it was given to another.
    Pause,
}

/// What happens after a container ended by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Level, Serialize, Deserialize)]
#[first_level(condition)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Budget for restarts on the same node.
    #[level(by = of_restarts)]
    pub budget: Budget,
}

/// A policy without a budget keeps the hash from before there were other defaults.
impl StableHash for RestartPolicy {
    fn feed(&self, stream: &mut Stream) {
        let RestartPolicy { condition, budget } = self;
        let Limit { max, period } = budget.or_usual(Limit::RESTARTS);
        (condition, max.unwrap_or_default(), period).feed(stream);
        added(4, &budget.insists_on(Limit::RESTARTS), stream);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartCondition {
    #[default]
    Always,
    OnFailure,
    Never,
}
