//! Things outside the cluster that an admin has named: the catalogue of templates, folders of the nodes, and the default
//! network.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::Name;
use crate::level::Level;
use crate::model::digest::StableHash;

/// Maximum number of folders of the cluster. Every node checks and reports each.
pub const FOLDERS_MAX: usize = 64;
/// Maximum number of folders of a container.
pub const FOLDER_USES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level)]
pub struct Externals {
    /// URL of a simplestreams server; empty for none.
    #[level(EXTERNALS)]
    pub catalogue: Arc<str>,
    /// Ordered by name.
    #[level(EXTERNALS)]
    pub folders: Arc<[Folder]>,
    /// The network that clients offer to a new container.
    #[added(3)]
    #[level(SHUTDOWN)]
    pub default_network: Option<Name>,
}

/// A folder that nodes have at the same path, such as a mounted NAS share.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Folder {
    pub name: Name,
    pub path: Arc<str>,
    /// The path itself or a folder above it. A node on which nothing is mounted there lacks the folder.
    pub mount_point: Arc<str>,
    pub read_only: bool,
    /// An admin lets the containers that write there fail over although late writes could damage the files.
    #[serde(default)]
    #[added(5)]
    pub accepts_late_writes: bool,
}

/// A container's mount of a folder.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct FolderUse {
    pub folder: Name,
    /// Mount point in the container.
    pub path: Arc<str>,
    pub read_only: bool,
}

/// Why a node cannot use each folder; empty where it can.
pub type FolderFaults = BTreeMap<Name, Arc<str>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalsCommand {
    /// An empty URL removes the catalogue.
    SetCatalogue {
        url: Arc<str>,
    },
    RegisterFolder(Folder),
    RemoveFolder {
        name: Name,
    },
    ConfigureFolder {
        name: Name,
        accepts_late_writes: bool,
    },
    SetDefaultNetwork {
        name: Option<Name>,
    },
}

impl Externals {
    pub fn folder(&self, name: &Name) -> Option<&Folder> {
        self.folders.iter().find(|folder| folder.name == *name)
    }

    /// Returns the folder of `mount`, which is read-only if either says so.
    pub fn mounted(&self, mount: &FolderUse) -> Option<Folder> {
        let folder = self.folder(&mount.folder)?;
        Some(Folder { read_only: folder.read_only || mount.read_only, ..folder.clone() })
    }
}
