//! The settings that an agent needs to connect a container to one of its networks.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::dhcp::LeasedRouting;
use super::ids::Name;
use super::link_options::{Gateway, LinkOptions};
use super::network::{Address, HardwareAddress, NameService};
use crate::model::digest::StableHash;

/// One address of a container, with its interface.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Interface {
    pub network: Name,
    pub bridge: Arc<str>,
    pub address: Address,
    /// Length of the network prefix in bits.
    pub prefix: u8,
    /// The gateway of the network. `options` may choose another.
    pub gateway: Option<Address>,
    pub hardware: HardwareAddress,
    #[added(8)]
    pub names: NameService,
    /// Its network is [strict](crate::Access::strict).
    #[added(230)]
    pub strict: bool,
    /// Unless this is 0, the node makes `bridge` for that VLAN: see [`vlan_bridge`](crate::vlan_bridge).
    #[added(231)]
    pub vlan: u16,
    #[added(232)]
    pub options: LinkOptions,
    #[added(233)]
    pub routing: LeasedRouting,
}

impl Interface {
    /// Whether a container that was started with `these` has no reason to restart for `those`. Some DHCP servers rotate
    /// their DNS servers, so the order of those does not count.
    pub fn are_alike(these: &[Interface], those: &[Interface]) -> bool {
        let essence = |it: &Interface| {
            let gateway = match it.options.gateway {
                Gateway::OfNetwork => it.gateway,
                Gateway::Own(gateway) => Some(gateway),
                Gateway::None => None,
            };
            let servers: BTreeSet<Address> = it.names.servers.iter().copied().collect();
            (Arc::clone(&it.bridge), it.address, it.prefix, gateway, servers, it.strict)
        };
        these.iter().map(essence).eq(those.iter().map(essence))
    }
}
