//! Feature levels: what each version brought, and the lowest level that reads something.
//!
//! An entry of the log and a snapshot name the lowest level that reads all they hold, so that members of two versions work together until
//! something new is really used. Each stored field has its level in an attribute, and each variant in `model/levels/`.
//! One without a level does not compile.
//! This module does not know the levels of members and agents: members say them in their hellos, agents in their reports.

use std::sync::Arc;

use imbl::OrdMap;

pub(crate) use cluster_derive::Level;

/// The level of everything that the first version stored.
pub const FIRST: u32 = 1;
/// Templates know their size and how they are run; agents take orders for single actions.
pub const TEMPLATES: u32 = 2;
/// A generation has an id beside its number, and the fencing of a node may begin by a recovery.
pub const RECOVERY: u32 = 3;
/// System containers on nodes: nodes report what they find; application templates are laid over that of an OS.
pub const SYSTEM: u32 = 4;
/// Containers have published ports, users of their own, disk weights, and file systems with a size. Networks
/// name DNS servers, members have several addresses. Agents report their level.
pub const PORTS_AND_USERS: u32 = 5;
/// A network that is lost on one node moves what needs it, as a storage does. Agents report networks that have been away for long.
pub const NETWORK_LOSS: u32 = 6;
/// Templates know the image they came from, and are copied to where they will be needed. Containers have a limit of
/// processes; systems have a console and a boot probe. A container that only one node may run is tried there again.
pub const TEMPLATE_REPLICATION: u32 = 7;
/// Classes and the cluster have budgets for containers that set none. Failures within the minute before a storage or network
/// was known to be lost cost a container nothing, unless it is never to be started again.
pub const BUDGETS: u32 = 8;
/// Room is kept for the loss of nodes.
pub const CAPACITY: u32 = 9;
/// New containers have defaults for memory and CPU. A container that no node can start is tried ever more rarely.
pub const DEFAULTS: u32 = 10;

/// Containers have privileges, and nodes report whether they run those of a system.
pub const PRIVILEGES: u32 = 11;

/// Connections are encrypted, accounts have roles, and machines join by token. Entries name who asked for them.
/// Containers may reboot and power off from inside.
pub const ACCESS: u32 = 10;

/// Containers move live, and their spec says which planned moves they allow.
pub const MIGRATION: u32 = 11;
/// Drains have options and a deadline. Containers wait for a node that reboots.
pub const DRAINS: u32 = 11;
/// Containers belong to resource groups. Agents report when a member is ready.
pub const GROUPS: u32 = 11;
/// Balanced services: addresses that many containers answer at.
pub const BALANCE: u32 = 11;

/// Shared disks: file systems that several containers may hold, one at a time.
pub const DISKS: u32 = 12;
/// Networks may be strict. Nodes report their addresses, which systems may not claim.
pub const FILTERS: u32 = 12;
/// Containers with users of their own move live. Live migrations can be rehearsed, and a container can limit its pause.
pub const REHEARSALS: u32 = 12;

/// Nodes report whether storages refuse late writes, what starts wait for, and which file systems they have repaired. A
/// container that is being resumed after a live migration can leave a node that has lost its storage. Agents report their version.
pub const LATE_WRITES: u32 = 13;
/// The state names the level whose rules `apply` follows: see [`State::has_level`]. Containers return to a node that comes
/// back, requests have fingerprints, and refusals are hashed by their code.
pub const RULES: u32 = 13;

/// Backups, with their targets and runs. Running containers have snapshots, and files of another cluster can be adopted.
pub const BACKUPS: u32 = 14;
/// Storages of the kinds mirror and rbd. Containers move between storages.
pub const VOLUMES: u32 = 14;
/// Notification targets, incidents and their messages.
pub const NOTIFICATIONS: u32 = 14;

/// Containers pause while their node has no lease, and its next incarnation adopts them.
pub const PAUSES: u32 = 15;
/// The cluster repairs placement and evens out load.
pub const REBALANCE: u32 = 15;
/// Live migrations copy memory while the container runs.
pub const PRE_COPY: u32 = 15;
/// The cluster updates its nodes, one after another.
pub const UPDATES: u32 = 15;
/// The cluster has a catalogue of templates and folders of the nodes. Files are uploaded, and containers imported from
/// other products.
pub const EXTERNALS: u32 = 15;
/// Networks have a VLAN or addresses from DHCP. Containers choose MAC addresses, and change their networks.
pub const NETWORK_CHANGES: u32 = 15;
/// Containers are renamed and know the revision of their last change. Results say whether anything changed.
pub const REVISIONS: u32 = 15;

/// The cluster shuts down and resumes, and copies of mirrors leave and are sealed. A network can be the default.
pub const SHUTDOWN: u32 = 16;

/// Agents report the readiness of every container, and check again on request. Containers remember the nodes that have
/// failed them, and a paused one that no other node has taken is thawed.
pub const READINESS: u32 = 16;

/// Records of backups are compared with the repository, and every change of a definition makes a manifest due.
/// Containers exclude paths from backups, and targets can be read-only.
pub const BACKUP_RECORDS: u32 = 16;

/// Syncs of mirrors queue, copies are verified and report their room, and storages have settings.
pub const DISK_FAULTS: u32 = 16;

/// Containers are rescued, protected and undeleted, and have a user and a stop signal. OOM kills and calls are recorded.
pub const REPAIRS: u32 = 16;
/// Leases of DHCP are stored. Interfaces have names, several addresses and gateways of their own. Networks may be a /32,
/// have a gateway outside, and change their DNS servers. Nodes report interfaces that are down.
pub const MOVING_IN: u32 = 16;

/// Nodes report stalled volumes and their platform. Containers remember how their last live migration ended, can
/// always move by restart, and can have their health checks suspended.
pub const SAFE_ACTIONS: u32 = 17;

/// The cluster's own restrictions yield to a container that would otherwise stay down, and a shutdown knows of updates.
pub const AVAILABILITY: u32 = 17;

/// Restores keep what they replace, and protection refuses them. Backups are pinned. Deleted containers outlive their
/// templates and storages, and the copies of mirrors follow their disk.
pub const WAYS_BACK: u32 = 17;

/// Dates are corrected, members get other addresses, and networks change while in use. Nodes test their bridges with a
/// frame, and report addresses that systems lack.
pub const SITE: u32 = 17;

/// Reasons are stored and hashed as data, not as sentences.
pub const REASONS: u32 = 18;

/// The traffic of mirrors is encrypted, on a link that the storage names. Nodes report a next kernel without DRBD 8.4.
pub const TUNNELS: u32 = 18;

/// People log in by OIDC, and their tokens end with their sessions.
pub const OIDC: u32 = 18;

/// Storages of kind san, with the keys and extents of their LUNs.
pub const SAN: u32 = 18;

/// Sessions of request ids that are in use outlast newer ones.
pub const SESSION_USE: u32 = 18;

/// Every leader obeys the field mask of a request.
pub const MASKS: u32 = 18;

/// A move between storages on Ceph is refused until their pools are known.
pub const KNOWN_POOLS: u32 = 18;

/// Release 0.7.0. The cluster knows which containers have a volume, and which copies of templates are damaged.
pub const V0_7: u32 = 19;

/// The highest level that this build reads.
pub const NEWEST: u32 = V0_7;

/// The level of the last release. Members and agents below it are refused, because they would half understand their orders.
pub const FLOOR: u32 = 18;

/// The way forward for a program below [`FLOOR`].
pub const BELOW_FLOOR: &str = "is older than 0.6.0, and cannot work with this version. Upgrade all machines to 0.6.0 \
                               first, or shut the cluster down and replace all programs";

/// A value that is stored or sent.
pub trait Level {
    /// Returns the lowest feature level that reads all of this value.
    fn level(&self) -> u32;
}

impl<T: Level + ?Sized> Level for Arc<T> {
    fn level(&self) -> u32 {
        (**self).level()
    }
}

impl<T: Level> Level for Option<T> {
    fn level(&self) -> u32 {
        self.as_ref().map_or(FIRST, T::level)
    }
}

impl<T: Level> Level for [T] {
    fn level(&self) -> u32 {
        self.iter().map(T::level).fold(FIRST, u32::max)
    }
}

impl<K: Ord + Clone, V: Level + Clone> Level for OrdMap<K, V> {
    fn level(&self) -> u32 {
        self.values().map(V::level).fold(FIRST, u32::max)
    }
}

impl<K: Ord, V: Level> Level for std::collections::BTreeMap<K, V> {
    fn level(&self) -> u32 {
        self.values().map(V::level).fold(FIRST, u32::max)
    }
}

/// Returns the highest of the levels whose condition holds.
pub(crate) fn newest<const N: usize>(levels: [(u32, bool); N]) -> u32 {
    levels.into_iter().filter(|(_, used)| *used).fold(FIRST, |highest, (level, _)| highest.max(level))
}
