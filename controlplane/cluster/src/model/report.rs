//! What a node reports about itself and its surroundings while it serves. Kept apart from `Node` because it changes
//! more often, and replaced as a whole.
//! `apply` limits every field. Agents round values, because every small change would become an entry of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, Epoch, Incarnation, MemberId, Name, Revision};
use super::inventory::Inventory;
use super::live::LiveReport;
use super::machine::Machine;
use super::network::Address;
use super::time::Span;
use crate::level::Level;
use crate::model::digest::{StableHash, Stream};

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
pub struct NodeReport {
    /// Findings about each storage that the node watches, as far as it has looked.
    #[level(SYSTEM, inside)]
    pub storages: Arc<BTreeMap<Name, StorageFinding>>,
    #[level(SYSTEM)]
    pub templates: Inventory,
    #[added(4)]
    #[level(SYSTEM, inside)]
    pub machine: Arc<Machine>,
    /// Why each network that the node watches cannot be used there; empty where it can.
    #[added(3)]
    #[level(SYSTEM)]
    pub networks: Arc<BTreeMap<Name, Arc<str>>>,
    #[added(26)]
    #[level(PORTS_AND_USERS)]
    pub forwarding: Forwarding,
    /// State of each address of members that have several, once it has been stable for a while.
    #[added(27)]
    #[level(PORTS_AND_USERS)]
    pub paths: Arc<BTreeMap<Arc<str>, PathFinding>>,
    /// Feature level of its agent; 0 if the agent did not say, which means [`SYSTEM`](crate::level::SYSTEM) or below.
    #[added(28)]
    #[level(PORTS_AND_USERS)]
    pub feature_level: u32,
    /// It can run containers with the privileges of a system.
    #[hashed_by(hash_runs_systems)]
    #[level(PRIVILEGES)]
    pub runs_systems: bool,
    /// Networks that have been missing or down for long. Containers that need them are moved. Older agents do not
    /// report this, and older members never store it, because they could not read why a container was moved.
    #[added(29)]
    #[level(NETWORK_LOSS)]
    pub networks_lost: Arc<BTreeSet<Name>>,
    #[added(140)]
    #[level(MIGRATION, inside)]
    pub live: Arc<LiveReport>,
    /// Why the device of each shared disk cannot be used there; empty where it can.
    #[added(200)]
    #[level(DISKS)]
    pub devices: Arc<BTreeMap<Name, Arc<str>>>,
    /// Its addresses in the networks of the cluster and on their bridges; ascending, at most
    /// [`NodeReport::ADDRESSES_MAX`].
    #[serde(default)]
    #[added(230)]
    #[level(FILTERS)]
    pub addresses: Arc<[Address]>,
    /// Starts that take long or have needed a repair lately; at most [`NodeReport::STARTS_MAX`].
    #[serde(default)]
    #[added(240)]
    #[level(LATE_WRITES)]
    pub starts: Arc<BTreeMap<ContainerId, StartFinding>>,
    /// Version of its agent; empty before 0.2.0. The facts of a node have that of its registration, which outlasts an upgrade.
    #[serde(default)]
    #[added(241)]
    #[level(LATE_WRITES)]
    pub agent_version: Arc<str>,
    /// Its guard can freeze containers.
    #[serde(default)]
    #[added(242)]
    #[level(PAUSES)]
    pub can_pause: bool,
    /// Its agent has a program for `cluster update`.
    #[serde(default)]
    #[added(243)]
    #[level(UPDATES)]
    pub has_update_program: bool,
    #[serde(default)]
    #[added(244)]
    #[level(EXTERNALS)]
    pub folders: Arc<super::catalogue_and_folders::FolderFaults>,
    /// The [`Watch::recheck`](crate::agent::Watch::recheck) after which all checks of storages, networks and folders began.
    #[serde(default)]
    #[added(245)]
    #[level(READINESS)]
    pub rechecked: Revision,
    /// A name of an interface that a system has left down for a while; for at most [`NodeReport::STARTS_MAX`] systems.
    #[serde(default)]
    #[added(246)]
    #[level(MOVING_IN)]
    pub interfaces_down: Arc<BTreeMap<ContainerId, Arc<str>>>,
    /// The epochs with a volume that has stalled for [`NodeReport::STALL`]; at most [`NodeReport::STALLS_MAX`].
    #[serde(default)]
    #[added(247)]
    #[level(SAFE_ACTIONS)]
    pub stalls: Arc<BTreeMap<ContainerId, Epoch>>,
    /// Whether a test frame has passed through the bridge of each network. A network is absent if none could be sent.
    #[serde(default)]
    #[added(248)]
    #[level(SITE)]
    pub test_frames: Arc<BTreeMap<Name, bool>>,
    /// An address that a system has lacked for a while; for at most [`NodeReport::STARTS_MAX`] systems.
    #[serde(default)]
    #[added(249)]
    #[level(SITE)]
    pub addresses_missing: Arc<BTreeMap<ContainerId, Address>>,
    #[serde(default)]
    #[added(250)]
    #[level(TUNNELS)]
    pub tunnel: Arc<super::tunnel::TunnelReport>,
    /// The epochs of programs whose volume is an image on a storage of kind directory; at most
    /// [`NodeReport::IMAGES_MAX`].
    #[serde(default)]
    #[added(251)]
    #[level(V0_7)]
    pub images: Arc<BTreeMap<ContainerId, Epoch>>,
}

/// News of one start, which includes the mounts of shared disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct StartFinding {
    pub epoch: Epoch,
    /// The step that takes long, as words after "waits for"; empty if none.
    pub waits_for: Arc<str>,
    /// The file systems that had errors and were repaired; empty if none.
    pub repaired: Arc<str>,
}

impl NodeReport {
    /// Enough for both families on several bridges.
    pub const ADDRESSES_MAX: usize = 16;
    /// Keeps a report below 100 KiB when all containers of a node wait for the same storage.
    pub const STARTS_MAX: usize = 128;
    /// Linux resets a disk that has not answered for this long, so shorter stalls are ordinary.
    pub const STALL: Span = Span::seconds(30);
    /// Keeps a report small when all volumes of a node stall. Further ones follow when these have left.
    pub const STALLS_MAX: usize = 1_024;
    /// Keeps a report small. Further programs count as having plain files, which is the safe error.
    pub const IMAGES_MAX: usize = 1_024;

    /// Whether the node has `network`, but its firewall drops the test frame. Other packets may still pass.
    pub fn drops_test_frame(&self, network: &Name) -> bool {
        self.test_frames.get(network) == Some(&false)
    }

    /// Whether the node has checked `network`, and found no fault other than a dropped test frame.
    pub fn has_network(&self, network: &Name) -> bool {
        self.networks.get(network).is_some_and(|fault| fault.is_empty()) || self.drops_test_frame(network)
    }
}

/// Unlike `added`, this hashes the number of the field without its value.
fn hash_runs_systems(runs_systems: &bool, stream: &mut Stream) {
    if *runs_systems {
        130_u8.feed(stream);
    }
}

/// Why the node cannot forward published ports to containers, by address family; empty where it can, and where no
/// network has addresses of that family.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Forwarding {
    pub v4: Arc<str>,
    pub v6: Arc<str>,
}

impl Forwarding {
    /// Returns why the node cannot forward to `address`.
    pub fn fault(&self, address: Address) -> Option<&Arc<str>> {
        let fault = if address.0.is_ipv4() { &self.v4 } else { &self.v6 };
        Some(fault).filter(|fault| !fault.is_empty())
    }
}

/// An address of a member, as one node finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct PathFinding {
    pub member: MemberId,
    /// False if it cannot be reached while another address of the same member can.
    pub works: bool,
}

/// The last report of a node.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(incarnation, since)]
pub struct KeptReport {
    /// The incarnation that sent the report. A report of an earlier one describes that time.
    pub incarnation: Incarnation,
    pub since: Revision,
    #[level(inside)]
    pub report: Arc<NodeReport>,
}

/// A storage as one node finds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
pub struct StorageFinding {
    /// Why no container that needs it can run here; empty if containers can.
    #[level(SYSTEM)]
    pub fault: Arc<str>,
    /// Size of its file system.
    #[level(SYSTEM)]
    pub bytes_total: u64,
    /// Free space, rounded down.
    #[level(SYSTEM)]
    pub bytes_free: u64,
    /// Time for a small write to become durable, rounded up.
    #[level(SYSTEM)]
    pub latency: Span,
    #[level(SYSTEM)]
    pub areas: AreaMethod,
    /// The mark written there ([`Storage::mark`](super::storage::Storage::mark)).
    #[hashed_by(super::storage::hash_mark)]
    #[level(SYSTEM)]
    pub mark: Arc<str>,
    /// The result of the last probe. It stays while the storage is lost.
    #[serde(default)]
    #[added(41)]
    #[level(LATE_WRITES)]
    pub late_writes: LateWrites,
    /// `None` if it is not on NFS.
    #[serde(default)]
    #[added(42)]
    #[level(LATE_WRITES)]
    pub nfs: Option<NfsMount>,
    /// The reason why a power cut can lose synced data there; empty if none is known.
    #[serde(default)]
    #[added(43)]
    #[level(DISK_FAULTS)]
    pub hazard: Arc<str>,
    /// Unused room that the file system keeps for root, rounded down. It is not in `bytes_free`.
    #[serde(default)]
    #[added(44)]
    #[level(DISK_FAULTS)]
    pub bytes_reserved: u64,
    /// Only for a mirror.
    #[serde(default)]
    #[added(45)]
    #[level(WAYS_BACK)]
    pub disk: super::mirror_disk::MirrorDisk,
    /// Only for a mirror: the release of the newest installed kernel, if that lacks DRBD 8.4.
    #[serde(default)]
    #[added(46)]
    #[level(TUNNELS)]
    pub kernel_without_drbd: Arc<str>,
}

/// Whether a storage refuses the writes of this node to an image that another node has taken over, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LateWrites {
    /// Not probed: the storage is local, or the agent is older.
    #[default]
    Unknown,
    Refused,
    /// It is a disk of this machine, which others can share only through this kernel.
    OwnDisk,
    /// It is a shared file system other than NFS.
    NotNfs,
    /// The server treats root as another user.
    RootSquashed,
    /// The agent cannot give a file to another user, or open it as that user.
    OwnersFixed,
    /// The server checks permissions when a file is opened, and not at each write.
    Unchecked,
}

impl LateWrites {
    /// Whether they are known to reach an image after another node has taken it.
    pub fn can_harm(self) -> bool {
        !matches!(self, LateWrites::Unknown | LateWrites::Refused | LateWrites::OwnDisk)
    }
}

/// The options of an NFS mount that matter for a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct NfsMount {
    /// As in the option `vers`, such as `4.2`.
    pub version: Arc<str>,
    /// Requests fail after a time, instead of waiting for the server.
    pub is_soft: bool,
}

/// How volumes are made from templates there: the best way that the file system allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AreaMethod {
    /// Not tried.
    #[default]
    Unknown,
    /// A layer over the template, which is not copied.
    Overlay,
    /// A copy of the template that shares its blocks.
    Reflink,
    Copy,
}

impl StorageFinding {
    /// The fault of a pool whose writes wait for room. Members know it by these words.
    pub const POOL_FULL: &str = "its Ceph pool is full";

    pub fn is_pool_full(&self) -> bool {
        &*self.fault == StorageFinding::POOL_FULL
    }

    pub fn is_usable(&self) -> bool {
        self.fault.is_empty()
    }
}
