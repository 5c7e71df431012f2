//! Works out the interfaces of a container from its networks and leases.

use std::sync::Arc;

use crate::model::container::{AddressedLink, Container, ContainerSpec};
use crate::model::interface::Interface;
use crate::state::State;

impl Interface {
    /// Returns the interfaces of `container` under `spec`, which is its own or that of its epoch; `None` if a network is no
    /// longer registered.
    pub fn all_of(state: &State, container: &Container, spec: &ContainerSpec) -> Option<Arc<[Interface]>> {
        let has_own_servers = spec.networks.iter().any(|it| !it.options.name_servers.is_empty());
        let interface = |AddressedLink { network: name, address, hardware, options }| {
            let network = state.network(&name)?;
            let (access, follows) = (network.plan.access()?, network.follows);
            let grant = state.leases().get(&address).filter(|it| it.container == container.id).map(|it| &it.grant);
            let router = grant.and_then(|grant| grant.router).filter(|_| follows.gateway);
            let mut names =
                grant.map_or_else(|| access.names.clone(), |grant| grant.names_with(&access.names, follows));
            if has_own_servers {
                names.servers = Arc::clone(&options.name_servers);
            }
            Some(Interface {
                network: name,
                bridge: access.bridge_of_containers(),
                address,
                prefix: network.plan.subnet.prefix(),
                gateway: router.or(access.gateway),
                hardware,
                names,
                strict: access.strict,
                vlan: access.vlan,
                options,
                routing: grant.map(|grant| grant.routing.clone()).unwrap_or_default(),
            })
        };
        container.links(state.cluster(), spec).into_iter().map(interface).collect()
    }

    /// Returns the interfaces of the current epoch of `container`.
    pub fn in_force(state: &State, container: &Container) -> Option<Arc<[Interface]>> {
        let outdated = container.outdated_interfaces().cloned();
        outdated.or_else(|| Interface::all_of(state, container, container.spec_in_force()))
    }
}
