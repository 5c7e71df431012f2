//! Shows networks, and the addresses of containers.

use std::net::SocketAddr;

use cluster::{Address, Container, Member, Network, State, Subnet};

use crate::v1;

pub fn network(state: &State, network: &Network) -> v1::Network {
    let (plan, access) = (&network.plan, network.plan.access());
    let role = if access.is_some() { v1::NetworkRole::Public } else { v1::NetworkRole::Private };
    let gateway = access.and_then(|access| access.gateway);
    let looked = state.nodes().filter(|node| node.up().is_some()).filter_map(|node| {
        let fault = state.node_report(node.id)?.report.networks.get(&network.name)?;
        Some(v1::NetworkFinding { node: node.name.to_string(), fault: fault.to_string() })
    });
    let mut findings: Vec<_> = looked.collect();
    findings.sort_unstable_by(|one, other| one.node.cmp(&other.node));
    v1::Network {
        name: network.name.to_string(),
        subnet: plan.subnet.to_string(),
        bridge: access.map_or_else(String::new, |access| access.bridge.to_string()),
        gateway: gateway.map_or_else(String::new, |gateway| gateway.to_string()),
        pool: access.filter(|access| !access.dhcp).map_or_else(String::new, |access| access.pool.to_string()),
        role: role.into(),
        mtu: plan.mtu.unwrap_or_default(),
        name_servers: access.iter().flat_map(|it| it.names.servers.iter()).map(ToString::to_string).collect(),
        search_domain: access.map_or_else(String::new, |access| access.names.search.to_string()),
        strict: access.is_some_and(|access| access.strict),
        vlan: access.map_or(0, |access| access.vlan.into()),
        dhcp: access.is_some_and(|access| access.dhcp),
        registered_revision: network.registered.0,
        addresses: state.network_uses(&network.name),
        findings,
        is_default: state.externals().default_network.as_ref() == Some(&network.name),
        members: state.members().filter(|member| is_in(member, plan.subnet)).map(|it| it.name.to_string()).collect(),
    }
}

/// Returns the containers and services that differ in their addresses between two states, or need a restart `after`.
pub fn affected(before: &State, after: &State, network: &cluster::Name) -> Vec<v1::AffectedObject> {
    fn texts(addresses: impl Iterator<Item = Address>) -> Vec<String> {
        addresses.filter(|it| *it != Address::PENDING).map(|it| it.to_string()).collect()
    }
    let users = after.containers().filter(|it| it.spec.networks.iter().any(|it| it.network == *network));
    let containers = users.filter_map(|new| {
        Some(v1::AffectedObject {
            container: new.spec.name.to_string(),
            addresses: texts(before.container(new.id)?.addresses.iter().copied()),
            new_addresses: texts(new.addresses.iter().copied()),
            needs_restart: new.outdated_interfaces().is_some(),
            ..v1::AffectedObject::default()
        })
    });
    let services = after.services().filter_map(|new| {
        Some(v1::AffectedObject {
            service: new.name.to_string(),
            addresses: texts(before.service(&new.name)?.addresses.iter().map(|it| it.address)),
            new_addresses: texts(new.addresses.iter().map(|it| it.address)),
            ..v1::AffectedObject::default()
        })
    });
    containers.chain(services).filter(|it| it.needs_restart || it.addresses != it.new_addresses).collect()
}

/// Whether one of its addresses is in the subnet. A host name says nothing about that.
fn is_in(member: &Member, subnet: Subnet) -> bool {
    let addresses = cluster::addresses(&member.peer_address).filter_map(|it| it.parse::<SocketAddr>().ok());
    addresses.map(|address| Address(address.ip())).any(|address| subnet.contains(address))
}

/// Returns the addresses of `container`, one in each of its networks.
pub(super) fn addresses(state: &State, container: &Container) -> Vec<v1::ContainerAddress> {
    let names = cluster::interface_names(container.spec.networks.iter().map(|it| &*it.options.interface));
    let shown = |(link, interface): (cluster::AddressedLink, String)| {
        let lease = state.leases().get(&link.address).filter(|lease| lease.container == container.id);
        v1::ContainerAddress {
            network: link.network.to_string(),
            address: if link.address == Address::PENDING { String::new() } else { link.address.to_string() },
            hardware: link.hardware.to_string(),
            interface,
            lease_server: lease.and_then(|it| it.grant.server).map(|it| it.to_string()).unwrap_or_default(),
            lease_ends_unix_ms: lease.map_or(0, |lease| state.date(lease.ends()).0),
        }
    };
    container.links(state.cluster(), &container.spec).into_iter().zip(names).map(shown).collect()
}

pub(in crate::convert) fn attachments(spec: &cluster::ContainerSpec) -> Vec<v1::NetworkAttachment> {
    let shown = |it: &cluster::Attachment| v1::NetworkAttachment {
        network: it.network.to_string(),
        address: it.address.map_or_else(String::new, |address| address.to_string()),
        mac: it.hardware.map_or_else(String::new, |hardware| hardware.to_string()),
        interface: it.options.interface.to_string(),
        gateway: it.options.gateway.to_string(),
        client_id: it.options.client_id.to_string(),
        name_servers: it.options.name_servers.iter().map(ToString::to_string).collect(),
    };
    spec.networks.iter().map(shown).collect()
}

pub(in crate::convert) fn forwards(spec: &cluster::ContainerSpec) -> Vec<v1::PortForward> {
    let shown = |it: &cluster::PortForward| v1::PortForward {
        node_port: it.from.port.into(),
        container_port: it.to.into(),
        protocol: v1::PortProtocol::from(it.from.protocol).into(),
    };
    spec.ports.iter().map(shown).collect()
}
