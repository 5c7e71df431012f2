//! Networks and addresses.

use std::sync::Arc;

use cluster::agent::{Interface, WatchedNetwork};
use cluster::{
    Access, Address, Attachment, HardwareAddress, NameService, Network, NetworkPlan, NetworkRole, NodePort, Pool,
    PortForward, Protocol, Revision, Subnet,
};

use super::{ConvertError, Result, choice, maybe, name, part, required, same_variants, text};
use crate::wire;
use crate::wire::network_plan::Role;

same_variants! {
    Protocol = wire::Protocol { Tcp, Udp }
}

/// Reads an address. Only its canonical form is accepted.
pub(super) fn address(field: &str, text: &str) -> Result<Address> {
    let read = text.parse().map(Address);
    read.map_err(|_| ConvertError::invalid(field, format!("{text:?} is no IP address")))
}

/// Reads an address that may be left out.
pub(super) fn maybe_address(field: &str, text: &str) -> Result<Option<Address>> {
    if text.is_empty() { Ok(None) } else { address(field, text).map(Some) }
}

pub(super) fn subnet(field: &str, text: &str) -> Result<Subnet> {
    text.parse().map_err(|bad| ConvertError::invalid(field, format!("{text:?} {bad}")))
}

/// 0 means that none is set.
pub(super) fn mtu(said: u32) -> Option<u32> {
    Some(said).filter(|mtu| *mtu != 0)
}

fn shown(address: Option<Address>) -> String {
    address.map_or_else(String::new, |address| address.to_string())
}

impl From<&Attachment> for wire::Attachment {
    fn from(attachment: &Attachment) -> wire::Attachment {
        let Attachment { network, address } = attachment;
        wire::Attachment { network: network.to_string(), address: shown(*address) }
    }
}

impl TryFrom<wire::Attachment> for Attachment {
    type Error = ConvertError;

    fn try_from(said: wire::Attachment) -> Result<Attachment> {
        Ok(Attachment { network: name("network", &said.network)?, address: maybe_address("address", &said.address)? })
    }
}

/// Reads a port number. `apply` checks whether it may be used.
pub(super) fn port(field: &str, number: u32) -> Result<u16> {
    u16::try_from(number).map_err(|_| ConvertError::invalid(field, format!("{number} is above 65535")))
}

impl From<&NodePort> for wire::NodePort {
    fn from(at: &NodePort) -> wire::NodePort {
        let NodePort { port, protocol } = *at;
        wire::NodePort { port: port.into(), protocol: wire::Protocol::from(protocol).into() }
    }
}

impl TryFrom<wire::NodePort> for NodePort {
    type Error = ConvertError;

    fn try_from(at: wire::NodePort) -> Result<NodePort> {
        let protocol = choice::<wire::Protocol, _>("protocol", at.protocol)?;
        Ok(NodePort { port: port("port", at.port)?, protocol })
    }
}

impl From<&PortForward> for wire::PortForward {
    fn from(forward: &PortForward) -> wire::PortForward {
        let PortForward { from, to } = forward;
        wire::PortForward { from: Some(from.into()), to: (*to).into() }
    }
}

impl TryFrom<wire::PortForward> for PortForward {
    type Error = ConvertError;

    fn try_from(forward: wire::PortForward) -> Result<PortForward> {
        Ok(PortForward { from: part("from", forward.from)?, to: port("to", forward.to)? })
    }
}

impl From<&NetworkPlan> for wire::NetworkPlan {
    fn from(plan: &NetworkPlan) -> wire::NetworkPlan {
        let NetworkPlan { subnet, mtu, role } = plan;
        let role = match role {
            NetworkRole::Public(access) => Role::Public(access.into()),
            NetworkRole::Private => Role::Private(wire::Nothing {}),
        };
        wire::NetworkPlan { subnet: subnet.to_string(), mtu: mtu.unwrap_or_default(), role: Some(role) }
    }
}

impl TryFrom<wire::NetworkPlan> for NetworkPlan {
    type Error = ConvertError;

    fn try_from(plan: wire::NetworkPlan) -> Result<NetworkPlan> {
        let role = match required("role", plan.role)? {
            Role::Public(access) => NetworkRole::Public(access.try_into()?),
            Role::Private(_) => NetworkRole::Private,
        };
        Ok(NetworkPlan { subnet: subnet("subnet", &plan.subnet)?, mtu: mtu(plan.mtu), role })
    }
}

impl From<&Access> for wire::NetworkAccess {
    fn from(access: &Access) -> wire::NetworkAccess {
        let Access { bridge, gateway, pool: Pool { first, last }, names, strict } = access;
        let (pool_first, pool_last) = (first.to_string(), last.to_string());
        let (bridge, gateway) = (text(bridge), shown(*gateway));
        wire::NetworkAccess { bridge, gateway, pool_first, pool_last, names: name_service(names), strict: *strict }
    }
}

impl TryFrom<wire::NetworkAccess> for Access {
    type Error = ConvertError;

    fn try_from(said: wire::NetworkAccess) -> Result<Access> {
        let (first, last) = (address("pool_first", &said.pool_first)?, address("pool_last", &said.pool_last)?);
        let gateway = maybe_address("gateway", &said.gateway)?;
        let names = maybe("names", said.names)?.unwrap_or_default();
        Ok(Access { bridge: said.bridge.into(), gateway, pool: Pool { first, last }, names, strict: said.strict })
    }
}

/// `None` if nothing is set.
fn name_service(names: &NameService) -> Option<wire::NameService> {
    let NameService { servers, search } = names;
    let said =
        || wire::NameService { servers: servers.iter().map(ToString::to_string).collect(), search: text(search) };
    (*names != NameService::default()).then(said)
}

/// Reads a list of addresses.
pub(super) fn addresses(field: &str, said: &[String]) -> Result<Arc<[Address]>> {
    said.iter().enumerate().map(|(place, text)| address(&format!("{field}[{place}]"), text)).collect()
}

impl TryFrom<wire::NameService> for NameService {
    type Error = ConvertError;

    fn try_from(said: wire::NameService) -> Result<NameService> {
        Ok(NameService { servers: addresses("servers", &said.servers)?, search: said.search.into() })
    }
}

impl From<&Network> for wire::Network {
    fn from(network: &Network) -> wire::Network {
        let Network { name, plan, registered, newest } = network;
        wire::Network {
            name: name.to_string(),
            plan: Some((&**plan).into()),
            registered: registered.0,
            newest: shown(*newest),
        }
    }
}

impl TryFrom<wire::Network> for Network {
    type Error = ConvertError;

    fn try_from(network: wire::Network) -> Result<Network> {
        Ok(Network {
            name: name("name", &network.name)?,
            plan: Arc::new(part("plan", network.plan)?),
            registered: Revision(network.registered),
            newest: maybe_address("newest", &network.newest)?,
        })
    }
}

impl From<&WatchedNetwork> for wire::WatchedNetwork {
    fn from(network: &WatchedNetwork) -> wire::WatchedNetwork {
        let WatchedNetwork { name, subnet, mtu, bridge } = network;
        wire::WatchedNetwork {
            name: name.to_string(),
            bridge: bridge.as_ref().map(text).unwrap_or_default(),
            subnet: subnet.to_string(),
            mtu: mtu.unwrap_or_default(),
        }
    }
}

impl TryFrom<wire::WatchedNetwork> for WatchedNetwork {
    type Error = ConvertError;

    fn try_from(network: wire::WatchedNetwork) -> Result<WatchedNetwork> {
        Ok(WatchedNetwork {
            name: name("name", &network.name)?,
            subnet: subnet("subnet", &network.subnet)?,
            mtu: mtu(network.mtu),
            bridge: Some(network.bridge).filter(|bridge| !bridge.is_empty()).map(Into::into),
        })
    }
}

impl From<&Interface> for wire::Interface {
    fn from(interface: &Interface) -> wire::Interface {
        let Interface { network, bridge, address, prefix, gateway, hardware, names, strict } = interface;
        wire::Interface {
            network: network.to_string(),
            bridge: text(bridge),
            address: address.to_string(),
            prefix: u32::from(*prefix),
            gateway: shown(*gateway),
            hardware: hardware.0.to_vec().into(),
            names: name_service(names),
            strict: *strict,
        }
    }
}

impl TryFrom<wire::Interface> for Interface {
    type Error = ConvertError;

    fn try_from(said: wire::Interface) -> Result<Interface> {
        let hardware: [u8; 6] =
            said.hardware.as_ref().try_into().map_err(|_| ConvertError::invalid("hardware", "has not six bytes"))?;
        Ok(Interface {
            network: name("network", &said.network)?,
            bridge: said.bridge.into(),
            address: address("address", &said.address)?,
            prefix: u8::try_from(said.prefix).map_err(|_| ConvertError::invalid("prefix", "is above 128"))?,
            gateway: maybe_address("gateway", &said.gateway)?,
            hardware: HardwareAddress(hardware),
            names: maybe("names", said.names)?.unwrap_or_default(),
            strict: said.strict,
        })
    }
}
