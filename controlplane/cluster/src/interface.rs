//! The settings that an agent needs to connect a container to one of its networks.

use std::sync::Arc;

use crate::digest::StableHash;
use crate::model::container::{AddressedLink, Container, ContainerSpec};
use crate::model::dhcp::LeasedRouting;
use crate::model::ids::Name;
use crate::model::link_options::LinkOptions;
use crate::model::network::{Address, HardwareAddress, NameService};
use crate::state::State;

/// One address of a container, with its interface.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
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
    /// Returns the interfaces of `container` under `spec`, which is its own or that of its epoch; `None` if a network is no
    /// longer registered.
    pub fn all_of(state: &State, container: &Container, spec: &ContainerSpec) -> Option<Arc<[Interface]>> {
        let interface = |AddressedLink { network, address, hardware, options }| {
            let plan = &state.network(&network)?.plan;
            let access = plan.access()?;
            let grant = state.leases().get(&address).filter(|it| it.container == container.id).map(|it| &it.grant);
            Some(Interface {
                network,
                bridge: access.bridge_of_containers(),
                address,
                prefix: plan.subnet.prefix(),
                gateway: access.gateway,
                hardware,
                names: grant.map_or_else(|| access.names.clone(), |grant| grant.names_with(&access.names)),
                strict: access.strict,
                vlan: access.vlan,
                options,
                routing: grant.map(|grant| grant.routing.clone()).unwrap_or_default(),
            })
        };
        container.links(state.cluster(), spec).into_iter().map(interface).collect()
    }
}
