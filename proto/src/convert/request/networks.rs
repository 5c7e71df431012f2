//! Requests about networks, addresses and published ports. `apply` checks whether an address is free.

use std::sync::Arc;

use cluster::{
    Access, Attachment, Command, LinkOptions, NameService, NetworkCommand, NetworkPlan, NetworkRole, NodePort, Pool,
    PortForward, Protocol, State,
};

use super::{network, unset_or};
use crate::convert::network::{address, addresses, maybe_address, mtu, parsed, port, subnet};
use crate::convert::{ConvertError, Result, name};
use crate::v1;

pub(super) fn register(state: &State, network: v1::Network, replaces: bool) -> Result<Command> {
    let role = match v1::NetworkRole::try_from(network.role) {
        Ok(v1::NetworkRole::Unspecified | v1::NetworkRole::Public) => NetworkRole::Public(access(&network)?),
        Ok(v1::NetworkRole::Private) => {
            let ours = [
                ("bridge", &network.bridge),
                ("gateway", &network.gateway),
                ("pool", &network.pool),
                ("search_domain", &network.search_domain),
            ];
            let servers = network.name_servers.first().map(|server| ("name_servers", server));
            let given = ours.into_iter().chain(servers).find(|(_, said)| !said.is_empty()).map(|(field, _)| field);
            if let Some(field) = given
                .or(network.strict.then_some("strict"))
                .or(network.dhcp.then_some("dhcp"))
                .or((network.vlan > 0).then_some("vlan"))
            {
                return Err(ConvertError::invalid(
                    field,
                    "cannot be given for a private network, which has no containers",
                ));
            }
            NetworkRole::Private
        }
        Err(_) => return Err(ConvertError::invalid("role", format!("value {} is not known here", network.role))),
    };
    let plan = NetworkPlan { subnet: subnet("subnet", &network.subnet)?, mtu: mtu(network.mtu), role };
    let (name, plan) = (name("name", &network.name)?, Arc::new(plan));
    if !replaces || state.network(&name).is_none() {
        return Ok(Command::RegisterNetwork { name, plan });
    }
    Ok(Command::Network(NetworkCommand::Update { network: name, plan }))
}

pub(super) fn set_name_servers(state: &State, request: &v1::SetNameServersRequest) -> Result<Command> {
    let network = network(state, "network", &request.network)?.name.clone();
    let servers = addresses("name_servers", &request.name_servers)?;
    let names = NameService { servers, search: request.search_domain.as_str().into() };
    Ok(Command::Network(NetworkCommand::SetNameService { network, names }))
}

fn access(network: &v1::Network) -> Result<Access> {
    let v1::Network { bridge, gateway, pool, name_servers: servers, search_domain, .. } = network;
    let subnet = subnet("subnet", &network.subnet)?;
    let pool = match pool.split_once('-') {
        _ if network.dhcp && !pool.is_empty() => {
            return Err(ConvertError::invalid("pool", "cannot be given together with dhcp"));
        }
        None if network.dhcp || pool.is_empty() && subnet.hosts().is_none() => subnet.usable(),
        Some((first, last)) => Pool { first: address("pool", first)?, last: address("pool", last)? },
        None => {
            let hint = "give the first and the last address that containers may get, as 10.78.1.1-10.78.1.250";
            return Err(ConvertError::invalid("pool", format!("{pool:?} is not a range of addresses")).hint(hint));
        }
    };
    let names = NameService { servers: addresses("name_servers", servers)?, search: search_domain.as_str().into() };
    Ok(Access {
        bridge: bridge.as_str().into(),
        gateway: maybe_address("gateway", gateway)?,
        pool,
        names,
        strict: network.strict,
        vlan: port("vlan", network.vlan)?,
        dhcp: network.dhcp,
    })
}

pub(in crate::convert) fn attachments(state: &State, said: &[v1::NetworkAttachment]) -> Result<Arc<[Attachment]>> {
    let attachment = |(place, it): (usize, &v1::NetworkAttachment)| {
        let network = network(state, &format!("networks[{place}].network"), &it.network)?.name.clone();
        let address = maybe_address(&format!("networks[{place}].address"), &it.address)?;
        let hardware = Some(it.mac.trim()).filter(|mac| !mac.is_empty()).map(str::parse).transpose();
        let hardware = hardware.map_err(|problem| {
            ConvertError::invalid(format!("networks[{place}].mac"), format!("{:?} {problem}", it.mac))
        })?;
        let options = LinkOptions {
            interface: it.interface.trim().into(),
            gateway: parsed(&format!("networks[{place}].gateway"), &it.gateway)?,
            client_id: parsed(&format!("networks[{place}].client_id"), &it.client_id)?,
            name_servers: addresses(&format!("networks[{place}].name_servers"), &it.name_servers)?,
        };
        Ok(Attachment { network, address, hardware, options })
    };
    said.iter().enumerate().map(attachment).collect()
}

pub(in crate::convert) fn forwards(said: &[v1::PortForward]) -> Result<Arc<[PortForward]>> {
    let forward = |(place, it): (usize, &v1::PortForward)| {
        let field = |name: &str| format!("ports[{place}].{name}");
        let given = |name: &str, number: u32| match number {
            0 => Err(ConvertError::invalid(field(name), "must be 1 to 65535")),
            number => port(&field(name), number),
        };
        let protocol = unset_or::<v1::PortProtocol, _>(&field("protocol"), it.protocol, Protocol::Tcp)?;
        let from = NodePort { port: given("node_port", it.node_port)?, protocol };
        Ok(PortForward { from, to: given("container_port", it.container_port)? })
    };
    said.iter().enumerate().map(forward).collect()
}
