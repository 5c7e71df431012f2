//! Events of the catalogue, of folders, and of the names and leased addresses of containers.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name};
use crate::model::network::Address;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ExternalsEvent {
    CatalogueSet { url: Arc<str> },
    FolderRegistered { name: Name },
    FolderRemoved { name: Name },
    Renamed { container: ContainerId, name: Name, former: Name },
    Leased { container: ContainerId, name: Name, network: Name, address: Address, former: Option<Address> },
    DefaultNetworkSet { name: Option<Name> },
    NameServiceSet { network: Name },
    FolderChanged { name: Name, accepts_late_writes: bool },
}

use ExternalsEvent::*;

impl ExternalsEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            CatalogueSet { .. } => "catalogue-set",
            FolderRegistered { .. } => "folder-registered",
            FolderChanged { .. } => "folder-changed",
            FolderRemoved { .. } => "folder-removed",
            Renamed { .. } => "container-renamed",
            Leased { .. } => "address-leased",
            DefaultNetworkSet { .. } => "default-network-set",
            NameServiceSet { .. } => "name-servers-set",
        }
    }

    pub(super) fn container(&self) -> Option<ContainerId> {
        match self {
            Renamed { container, .. } | Leased { container, .. } => Some(*container),
            CatalogueSet { .. }
            | FolderRegistered { .. }
            | FolderChanged { .. }
            | FolderRemoved { .. }
            | NameServiceSet { .. }
            | DefaultNetworkSet { .. } => None,
        }
    }
}

impl fmt::Display for ExternalsEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CatalogueSet { url } if url.is_empty() => f.write_str("the catalogue of templates was removed"),
            CatalogueSet { url } => write!(f, "the catalogue of templates is {url}"),
            FolderRegistered { name } => write!(f, "folder {name} registered"),
            FolderChanged { name, accepts_late_writes: true } => write!(f, "late writes to folder {name} are accepted"),
            FolderChanged { name, .. } => write!(f, "late writes to folder {name} are no longer accepted"),
            FolderRemoved { name } => write!(f, "folder {name} removed"),
            DefaultNetworkSet { name: Some(name) } => write!(f, "the default network is {name}"),
            DefaultNetworkSet { name: None } => f.write_str("no network is the default any more"),
            NameServiceSet { network } => {
                write!(f, "network {network} has other DNS servers or another search domain")
            }
            Renamed { name, former, .. } => write!(f, "{former} renamed to {name}"),
            Leased { name, network, address, former: None, .. } => {
                write!(f, "{name} got {address} in {network} by DHCP")
            }
            Leased { name, network, address, former: Some(former), .. } => {
                write!(
                    f,
                    "DHCP in {network} took {former} from {name} and gave it {address}; it is restarted if it runs"
                )
            }
        }
    }
}
