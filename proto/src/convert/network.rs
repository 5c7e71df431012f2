//! Networks and addresses.

use std::sync::Arc;

use cluster::agent::{Interface, WatchedNetwork};
use cluster::{
    Access, Address, Attachment, ClientId, DhcpGrant, DhcpLease, FollowsLeases, Gateway, HardwareAddress, LeasedRoute,
    LeasedRouting, LinkOptions, NameService, Network, NetworkCommand, NetworkPlan, NetworkRole, NodePort, Pool,
    PortForward, Protocol, Subnet,
};

use super::fields::{empty_is_none, field_types, nested, number, omit_default, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, Result, maybe, required, same_variants, text};
use crate::wire::network_plan::Role;
use crate::wire::{self, network_command};

same_variants! {
    Protocol = wire::Protocol { Tcp, Udp }
}

/// Reads an address. Only its canonical form is accepted.
pub(super) fn address(field: &str, text: &str) -> Result<Address> {
    let read = text.parse().map(Address);
    read.map_err(|_| ConvertError::invalid(field, format!("{text:?} is not an IP address")))
}

/// Reads an address that may be left out.
pub(super) fn maybe_address(field: &str, text: &str) -> Result<Option<Address>> {
    if text.is_empty() { Ok(None) } else { address(field, text).map(Some) }
}

pub(super) fn hardware(field: &str, bytes: &[u8]) -> Result<HardwareAddress> {
    bytes.try_into().map(HardwareAddress).map_err(|_| ConvertError::invalid(field, "must have 6 bytes"))
}

pub(super) fn subnet(field: &str, text: &str) -> Result<Subnet> {
    text.parse().map_err(|bad| ConvertError::invalid(field, format!("{text:?} {bad}")))
}

pub(super) fn parsed<T: std::str::FromStr<Err = &'static str>>(field: &str, text: &str) -> Result<T> {
    text.parse().map_err(|problem| ConvertError::invalid(field, format!("{text:?} {problem}")))
}

/// 0 means that none is set.
pub(super) fn mtu(said: u32) -> Option<u32> {
    Some(said).filter(|mtu| *mtu != 0)
}

fn shown(address: Option<Address>) -> String {
    address.map_or_else(String::new, |address| address.to_string())
}

same_fields! {
    Attachment = wire::Attachment {
        network, address with empty_is_none, hardware with empty_is_none, options with omit_default
    }
    LinkOptions = wire::LinkOptions { interface, gateway, client_id, name_servers }
    Interface = wire::Interface {
        network, bridge, address, prefix, gateway with empty_is_none, hardware, vlan with number,
        names with omit_default, strict, options with omit_default, routing with omit_default
    }
    DhcpLease = wire::DhcpLease { container, epoch, network, hardware, client_id, since: since_unix_ms, grant }
    DhcpGrant = wire::DhcpGrant {
        address, server with empty_is_none, renew_after: renew_after_ns, rebind_after: rebind_after_ns,
        length: length_ns, next_hop with empty_is_none, names with omit_default, routing with omit_default,
        router with empty_is_none
    }
    FollowsLeases = wire::FollowsLeases { gateway, name_servers }
    LeasedRouting = wire::LeasedRouting { mtu with empty_is_none, routes }
    LeasedRoute = wire::LeasedRoute { to, via with empty_is_none }
    NodePort = wire::NodePort { protocol, port }
    PortForward = wire::PortForward { from, to }
    NameService = wire::NameService { servers, search }
    Network = wire::Network { name, plan, registered, newest with empty_is_none, follows with omit_default }
    WatchedNetwork = wire::WatchedNetwork { name, subnet, mtu with empty_is_none, bridge with empty_is_none, vlan with number }
}

// A `u16` is read as a port number, unless its field says `with number`.
field_types! {
    u16 as u32: |number| u32::from(*number), |sent| port("", sent);
    Address as String: |address| address.to_string(), |sent| address("", &sent);
    Subnet as String: |subnet| subnet.to_string(), |sent| subnet("", &sent);
    Gateway as String: |gateway| gateway.to_string(), |sent| parsed("", &sent);
    ClientId as prost::bytes::Bytes: |id| id.0.to_vec().into(), |sent| Ok(ClientId(sent[..].into()));

}

nested! { NetworkPlan = wire::NetworkPlan }

/// Reads a port number. `apply` checks whether it may be used.
pub(super) fn port(field: &str, number: u32) -> Result<u16> {
    u16::try_from(number).map_err(|_| ConvertError::invalid(field, format!("{number} is above 65535")))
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
        let Access { bridge, gateway, pool: Pool { first, last }, names, strict, vlan, dhcp } = access;
        let (pool_first, pool_last) = (first.to_string(), last.to_string());
        let (bridge, gateway) = (text(bridge), shown(*gateway));
        wire::NetworkAccess {
            bridge,
            gateway,
            pool_first,
            pool_last,
            names: omit_default::write(names),
            strict: *strict,
            vlan: u32::from(*vlan),
            dhcp: *dhcp,
        }
    }
}

impl TryFrom<wire::NetworkAccess> for Access {
    type Error = ConvertError;

    fn try_from(said: wire::NetworkAccess) -> Result<Access> {
        let (first, last) = (address("pool_first", &said.pool_first)?, address("pool_last", &said.pool_last)?);
        let gateway = maybe_address("gateway", &said.gateway)?;
        let names = maybe("names", said.names)?.unwrap_or_default();
        Ok(Access {
            bridge: said.bridge.into(),
            gateway,
            pool: Pool { first, last },
            names,
            strict: said.strict,
            vlan: port("vlan", said.vlan)?,
            dhcp: said.dhcp,
        })
    }
}

/// Reads a list of addresses.
pub(super) fn addresses(field: &str, said: &[String]) -> Result<Arc<[Address]>> {
    said.iter().enumerate().map(|(place, text)| address(&format!("{field}[{place}]"), text)).collect()
}

same_oneof! {
    NetworkCommand = network_command::Command in wire::NetworkCommand.command {
        SetNameService { network, names } in network_command::SetNameService,
        StoreLease { lease, former } in network_command::StoreLease,
        ForgetLease { container, address } in network_command::ForgetLease,
        Update { network, plan } in network_command::Update,
    }
}
