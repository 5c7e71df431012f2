//! Storages for private areas.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{Name, Revision};
use super::time::Span;
use crate::digest::{StableHash, Stream};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    pub name: Name,
    pub kind: StorageKind,
    pub registered: Revision,
    /// A mark that the first node wrote there. A node that finds another mark looks at another folder, for example
    /// because the share is not mounted. Empty before that, and for local storages.
    pub mark: Arc<str>,
}

/// A storage without a mark keeps the hash from before there were marks.
impl StableHash for Storage {
    fn feed(&self, stream: &mut Stream) {
        let Storage { name, kind, registered, mark } = self;
        (name, kind, registered).feed(stream);
        if !mark.is_empty() {
            ("mark", mark).feed(stream);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageKind {
    /// A shared file system that every node sees at the same absolute path.
    Directory { path: Arc<str> },
    /// A folder on each node's own disk, at the same absolute path. Its data is on one node only.
    Local { path: Arc<str> },
    /// A shared file system at the same absolute path on every node. Each private area is a file system of its own, in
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
        }
    }
}

impl StorageKind {
    /// Returns its folder, which has the same path on every node and holds its templates.
    pub fn folder(&self) -> &str {
        use StorageKind::*;
        let (Directory { path } | Local { path } | Loop { path, .. } | Mirror { path, .. } | Rbd { path, .. }) = self;
        path
    }

    /// Whether all nodes see the same files in its folder.
    pub fn has_shared_folder(&self) -> bool {
        matches!(self, StorageKind::Directory { .. } | StorageKind::Loop { .. })
    }

    /// Whether every container on it gets a file system of its own, with a size.
    pub fn has_sizes(&self) -> bool {
        matches!(self, StorageKind::Loop { .. }) || self.has_devices()
    }

    /// Whether everything of a container lies in a block device, which only one node at a time can open.
    pub fn has_devices(&self) -> bool {
        matches!(self, StorageKind::Mirror { .. } | StorageKind::Rbd { .. })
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
        }
    }
}
