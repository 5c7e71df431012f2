//! Storages for volumes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{Name, Revision};
use super::network::Subnet;
use super::time::Span;
use crate::level::Level;
use crate::model::digest::{StableHash, Stream};

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(name, registered)]
pub struct Storage {
    pub name: Name,
    #[level(inside)]
    pub kind: StorageKind,
    pub registered: Revision,
    /// A mark that the first node wrote there. A node that finds another mark looks at another folder, for example
    /// because the share is not mounted. Empty before that, and for local storages.
    #[hashed_by(hash_mark)]
    #[level(SYSTEM)]
    pub mark: Arc<str>,
    #[serde(default)]
    #[added(41)]
    #[level(DISK_FAULTS, inside)]
    pub settings: StorageSettings,
}

/// The settings of a storage that can change. `None` stands for the default, and in a change for no change.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(sync_rate, verify_every, replace_after, allows_overcommit, refuses_hazards)]
pub struct StorageSettings {
    /// Bytes a second for each sync and verification.
    pub sync_rate: Option<u64>,
    /// Zero turns the schedule off.
    pub verify_every: Option<Span>,
    /// It counts in place of the time with which the storage was registered.
    pub replace_after: Option<Span>,
    pub allows_overcommit: Option<bool>,
    /// A node on which a power cut can lose synced data gets no copies. Mirrors of older versions only raise an alarm.
    pub refuses_hazards: bool,
    /// The traffic of its mirrors is to go through the tunnel. Each mirror follows in its turn.
    #[serde(default)]
    #[added(6)]
    #[level(TUNNELS)]
    pub encrypts: Option<bool>,
    /// The subnets that carry the tunnel, the preferred one first. In a change, an empty list removes them.
    #[serde(default)]
    #[added(7)]
    #[level(TUNNELS)]
    pub networks: Option<Arc<[Subnet]>>,
    /// An admin knows that the array aborts all writes of a key before it confirms its preempt.
    #[serde(default)]
    #[added(8)]
    #[level(V0_7)]
    pub aborts_writes: Option<bool>,
    /// An admin lets its containers fail over although late writes could damage their files.
    #[serde(default)]
    #[added(9)]
    #[level(V0_7)]
    pub accepts_late_writes: Option<bool>,
}

impl StorageSettings {
    /// Two syncs at this rate leave most of an SSD, and of 10 Gbit/s, to the containers.
    pub const SYNC_RATE: u64 = 200 << 20;
    pub const VERIFY_EVERY: Span = Span::seconds(30 * 24 * 60 * 60);

    pub fn changed_by(&self, change: &StorageSettings) -> StorageSettings {
        let networks = change.networks.as_ref().or(self.networks.as_ref());
        StorageSettings {
            sync_rate: change.sync_rate.or(self.sync_rate),
            verify_every: change.verify_every.or(self.verify_every),
            replace_after: change.replace_after.or(self.replace_after),
            allows_overcommit: change.allows_overcommit.or(self.allows_overcommit),
            refuses_hazards: self.refuses_hazards,
            encrypts: change.encrypts.or(self.encrypts),
            networks: networks.filter(|networks| !networks.is_empty()).cloned(),
            aborts_writes: change.aborts_writes.or(self.aborts_writes),
            accepts_late_writes: change.accepts_late_writes.or(self.accepts_late_writes),
        }
    }
}

impl Storage {
    /// Returns a storage without a mark and without settings.
    pub fn new(name: Name, kind: StorageKind, registered: Revision) -> Storage {
        Storage { name, kind, registered, mark: Arc::default(), settings: StorageSettings::default() }
    }

    pub fn sync_rate(&self) -> u64 {
        self.settings.sync_rate.unwrap_or(StorageSettings::SYNC_RATE)
    }

    pub fn verify_every(&self) -> Option<Span> {
        Some(self.settings.verify_every.unwrap_or(StorageSettings::VERIFY_EVERY)).filter(|it| *it != Span::ZERO)
    }

    /// Returns `None` unless it is a mirror.
    pub fn replace_after(&self) -> Option<Span> {
        let StorageKind::Mirror { replace_after, .. } = self.kind else { return None };
        Some(self.settings.replace_after.unwrap_or(replace_after))
    }

    pub fn encrypts(&self) -> bool {
        self.settings.encrypts == Some(true)
    }

    pub fn accepts_late_writes(&self) -> bool {
        self.settings.accepts_late_writes == Some(true)
    }

    pub fn networks(&self) -> &[Subnet] {
        self.settings.networks.as_deref().unwrap_or_default()
    }

    pub fn refuses_overcommit(&self) -> bool {
        self.settings.allows_overcommit == Some(false)
    }
}

/// A storage without a mark keeps the hash from before there were marks.
/// Unlike `added`, this puts a word before the value, and no number.
pub(super) fn hash_mark(mark: &Arc<str>, stream: &mut Stream) {
    if !mark.is_empty() {
        ("mark", mark).feed(stream);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageKind {
    /// A shared file system that every node sees at the same absolute path.
    Directory { path: Arc<str> },
    /// A folder on each node's own disk, at the same absolute path. Its data is on one node only.
    Local { path: Arc<str> },
    /// A shared file system at the same absolute path on every node. Each volume is a file system of its own, in
    /// one file.
    Loop {
        path: Arc<str>,
        /// Size of an area whose container sets none.
        bytes: u64,
        /// Areas have multi-mount protection, which costs most of a minute after an end without a clean unmount.
        protected: bool,
    },
    /// Each volume is a file on two nodes, which DRBD keeps equal.
    Mirror {
        /// A folder on each node's own disk, for its copies and for templates.
        path: Arc<str>,
        bytes: u64,
        first_port: u32,
        /// Time after which a copy whose node is away, or whose disk has failed, is made anew on another node.
        replace_after: Span,
    },
    /// Each volume is an image in a pool of Ceph.
    Rbd {
        /// A folder on each node's own disk, for templates.
        path: Arc<str>,
        bytes: u64,
        pool: Arc<str>,
        /// The user of Ceph, without `client.`.
        user: Arc<str>,
        /// The path of Ceph's configuration on every node.
        config: Arc<str>,
    },
    /// Each volume is some extents of one LUN, which every node sees.
    San {
        /// A folder on each node's own disk, for templates.
        path: Arc<str>,
        bytes: u64,
        /// The path of the LUN in /dev on every node.
        device: Arc<str>,
    },
}

/// The first kind keeps the hash from when it was the only one, so older state hashes stay valid.
impl StableHash for StorageKind {
    fn feed(&self, stream: &mut Stream) {
        match self {
            StorageKind::Directory { path } => path.feed(stream),
            StorageKind::Local { path } => (self.word(), path).feed(stream),
            StorageKind::Loop { path, bytes, protected } => (self.word(), path, bytes, protected).feed(stream),
            StorageKind::Mirror { path, bytes, first_port, replace_after } => {
                (self.word(), path, bytes, first_port, replace_after).feed(stream)
            }
            StorageKind::Rbd { path, bytes, pool, user, config } => {
                (self.word(), path, bytes, pool, user, config).feed(stream)
            }
            StorageKind::San { path, bytes, device } => (self.word(), path, bytes, device).feed(stream),
        }
    }
}

impl StorageKind {
    /// Returns its folder, which has the same path on every node and holds its templates.
    pub fn folder(&self) -> &str {
        use StorageKind::*;
        let (Directory { path }
        | Local { path }
        | Loop { path, .. }
        | Mirror { path, .. }
        | Rbd { path, .. }
        | San { path, .. }) = self;
        path
    }

    /// Whether all nodes see the same files in its folder.
    pub fn has_shared_folder(&self) -> bool {
        matches!(self, StorageKind::Directory { .. } | StorageKind::Loop { .. })
    }

    /// Whether a volume on it can be plain files that all nodes reach.
    pub fn shares_plain_files(&self) -> bool {
        matches!(self, StorageKind::Directory { .. })
    }

    /// Whether every container on it gets a file system of its own, with a size.
    pub fn has_sizes(&self) -> bool {
        matches!(self, StorageKind::Loop { .. }) || self.has_devices()
    }

    /// Whether everything of a container lies in a block device, which only one node at a time can open.
    pub fn has_devices(&self) -> bool {
        self.volume_bytes().is_some()
    }

    /// Returns the size of a block device whose container sets none; `None` for a kind without block devices.
    pub fn volume_bytes(&self) -> Option<u64> {
        match self {
            StorageKind::Mirror { bytes, .. } | StorageKind::Rbd { bytes, .. } | StorageKind::San { bytes, .. } => {
                Some(*bytes)
            }
            StorageKind::Directory { .. } | StorageKind::Local { .. } | StorageKind::Loop { .. } => None,
        }
    }

    /// Returns the time without an answer after which a node has lost it.
    pub fn hangs_after(&self) -> Span {
        Span::seconds(match self {
            // Ceph takes half a minute to replace a dead OSD.
            StorageKind::Rbd { .. } => 60,
            // With their defaults, open-iscsi and multipathd take 15 s to give up a path.
            StorageKind::San { .. } => 30,
            _ => 10,
        })
    }

    /// Returns the path of the LUN; `None` unless the kind is san.
    pub fn device(&self) -> Option<&str> {
        if let StorageKind::San { device, .. } = self { Some(device) } else { None }
    }

    pub fn is_rbd(&self) -> bool {
        matches!(self, StorageKind::Rbd { .. })
    }

    pub fn is_san(&self) -> bool {
        matches!(self, StorageKind::San { .. })
    }

    pub fn is_mirror(&self) -> bool {
        matches!(self, StorageKind::Mirror { .. })
    }

    /// Whether its data is on one node only.
    pub fn is_local(&self) -> bool {
        matches!(self, StorageKind::Local { .. })
    }

    /// Returns the kind in one word, as on the command line.
    pub fn word(&self) -> &'static str {
        match self {
            StorageKind::Directory { .. } => "directory",
            StorageKind::Local { .. } => "local",
            StorageKind::Loop { .. } => "loop",
            StorageKind::Mirror { .. } => "mirror",
            StorageKind::Rbd { .. } => "rbd",
            StorageKind::San { .. } => "san",
        }
    }
}
