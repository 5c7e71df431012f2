//! Networks and the addresses of containers. A network has a subnet of its own, and is removed only if no container
//! uses it.
//! Rule: an address belongs to one container at a time.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, objects, valid};
use crate::command::reworded;
use crate::event::{Event, ExternalsEvent};
use crate::level::SITE;
use crate::model::ids::{ContainerId, Name};
use crate::model::network::{
    ATTACHMENTS_MAX, Access, Address, Attachment, NAME_SERVERS_MAX, NameService, Network, NetworkCommand, NetworkPlan,
    NetworkRole, Pool, Subnet, is_domain,
};

/// The minimum for IPv6, and the kernel's maximum.
const MTU: RangeInclusive<u32> = 1_280..=65_535;

impl Step<'_> {
    pub(super) fn register_network(&mut self, name: &Name, plan: &Arc<NetworkPlan>) -> Outcome {
        sound(plan, self.state.has_level(crate::level::MOVING_IN))?;
        if let Some(network) = self.state.network(name) {
            let holder = network.plan.subnet.to_string().into();
            return Err(Rejected::NameTaken { kind: Kind::Network, name: name.as_str().into(), holder });
        }
        self.check_overlap(name, plan.subnet)?;
        // Each node reports on every network.
        if self.state.networks().count() >= valid::ITEMS_MAX {
            return Err(invalid(
                "network",
                format!("there are {} already; remove one that is not used", valid::ITEMS_MAX),
            ));
        }
        let (registered, plan) = (self.index, Arc::clone(plan));
        self.state.put_network(Network {
            name: name.clone(),
            plan,
            registered,
            newest: None,
            follows: Default::default(),
        });
        self.events.push(Event::NetworkRegistered { name: name.clone() });
        Ok(Done::Nothing)
    }

    pub(super) fn check_overlap(&self, name: &Name, subnet: Subnet) -> Result<(), Rejected> {
        match self.state.networks().find(|other| other.name != *name && other.plan.subnet.overlaps(subnet)) {
            Some(other) => {
                let problem = format!("{subnet} overlaps {}, which is network {}", other.plan.subnet, other.name);
                Err(invalid("subnet", problem))
            }
            None => self.check_former_addresses(name, subnet),
        }
    }

    /// Errs if a container still runs with an address in `subnet` from another network, which has been renumbered since.
    fn check_former_addresses(&self, name: &Name, subnet: Subnet) -> Result<(), Rejected> {
        for container in self.state.containers() {
            let mut interfaces = container.outdated_interfaces().into_iter().flat_map(|all| all.iter());
            if let Some(it) = interfaces.find(|it| it.network != *name && subnet.contains(it.address)) {
                let problem =
                    format!("{} still runs with the address {}; restart it first", container.spec.name, it.address);
                return Err(invalid("subnet", problem));
            }
        }
        Ok(())
    }

    pub(super) fn change_network(&mut self, command: &NetworkCommand) -> Outcome {
        match command {
            NetworkCommand::SetNameService { network, names } => self.set_name_service(network, names),
            NetworkCommand::Update { network, plan } => self.update_network(network, plan),
            NetworkCommand::StoreLease { lease, former } => self.store_lease(lease, *former),
            NetworkCommand::ForgetLease { container, address } => {
                if self.state.leases().get(address).is_some_and(|lease| lease.container == *container) {
                    self.state.set_lease(*address, None);
                }
                Ok(Done::Nothing)
            }
        }
    }

    fn set_name_service(&mut self, name: &Name, names: &NameService) -> Outcome {
        let network = self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?;
        let private = || invalid("network", format!("{name} is private, so it has no DNS servers"));
        let access = network.plan.access().ok_or_else(private)?;
        name_service(names)?;
        if access.names != *names {
            let role = NetworkRole::Public(Access { names: names.clone(), ..access.clone() });
            let plan = Arc::new(NetworkPlan { role, ..*network.plan });
            if self.state.has_level(SITE) {
                self.replace_plan(name, &plan)?;
            } else {
                self.state.put_network(Network { plan, ..Network::clone(network) });
            }
            self.events.push(Event::Externals(ExternalsEvent::NameServiceSet { network: name.clone() }));
        }
        Ok(Done::Nothing)
    }

    pub(super) fn remove_network(&mut self, name: &Name) -> Outcome {
        self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?;
        objects::unused(Kind::Network, name, self.state.derived.network_uses.get(name))?;
        let uses = |service: &&Arc<crate::Service>| service.spec.addresses.iter().any(|it| it.network == *name);
        if let Some(service) = self.state.services().find(uses) {
            let by = format!("service {}", service.name).into();
            return Err(Rejected::InUse { kind: Kind::Network, what: name.as_str().into(), by });
        }
        if self.state.externals().default_network.as_ref() == Some(name) {
            self.change_externals(&crate::ExternalsCommand::SetDefaultNetwork { name: None })?;
        }
        self.state.drop_network(name);
        self.events.push(Event::NetworkRemoved { name: name.clone() });
        Ok(Done::Nothing)
    }

    /// Returns the addresses of a new container or service, one in each of its networks. Changes nothing; [`Step::note_given`]
    /// does.
    pub(super) fn addresses_for(&self, attachments: &[Attachment]) -> Result<Arc<[Address]>, Rejected> {
        check_count(attachments)?;
        let mut given = BTreeSet::new();
        for attachment in attachments {
            let (network, _) = self.access_of(attachment)?;
            let Some(address) = attachment.address else { continue };
            if !self.state.has_level(SITE) {
                is_no_gateway(network, address)?;
            }
            self.may_have(network, address)?;
            if !given.insert(address) {
                return Err(invalid("networks", format!("{address} is named twice")));
            }
        }
        let mut addresses = Vec::with_capacity(attachments.len());
        for attachment in attachments {
            let address = match attachment.address {
                Some(address) => address,
                None => self.out_of_pool(self.access_of(attachment)?, &given)?,
            };
            given.insert(address);
            addresses.push(address);
        }
        Ok(addresses.into())
    }

    /// The next search in each pool begins behind the addresses given out.
    pub(super) fn note_given(&mut self, attachments: &[Attachment], addresses: &[Address]) {
        for (attachment, address) in attachments.iter().zip(addresses) {
            if let (None, Some(network)) = (attachment.address, self.state.network(&attachment.network))
                && *address != Address::PENDING
            {
                let network = Network { newest: Some(*address), ..Network::clone(network) };
                self.state.put_network(network);
            }
        }
    }

    pub(super) fn access_of(&self, attachment: &Attachment) -> Result<(&Network, &Access), Rejected> {
        let name = &attachment.network;
        let network = self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?;
        let access = network.plan.access();
        let access = access.ok_or_else(|| invalid("networks", reworded!("{name} is a private network, which takes no containers; name a public one", was "{name} is private: containers keep out")))?;
        Ok((network, access))
    }

    pub(super) fn may_have(&self, network: &Network, address: Address) -> Result<(), Rejected> {
        let subnet = network.plan.subnet;
        if !subnet.usable().contains(address) {
            let name = &network.name;
            let problem = reworded!(
                "{address} is not an address of {name} ({subnet})",
                was "{address} is no address of {name} ({subnet})"
            );
            return Err(invalid("networks", problem));
        }
        if let Some(service) = self.state.services().find(|it| it.addresses.iter().any(|it| it.address == address)) {
            let (what, by) = (address.to_string().into(), format!("service {}", service.name).into());
            return Err(Rejected::InUse { kind: Kind::Address, what, by });
        }
        match self.state.owner(address) {
            Some(owner) => {
                let (what, by) = (address.to_string().into(), format!("container {}", owner.spec.name).into());
                Err(Rejected::InUse { kind: Kind::Address, what, by })
            }
            None => Ok(()),
        }
    }

    fn out_of_pool(
        &self,
        (network, access): (&Network, &Access),
        given: &BTreeSet<Address>,
    ) -> Result<Address, Rejected> {
        let Access { gateway, pool, dhcp, .. } = *access;
        if dhcp {
            return Ok(Address::PENDING);
        }
        let mut taken = self.state.derived.addresses.clone();
        // Only whether an address is taken matters here, not by which container.
        let services = self.state.services().flat_map(|service| &service.addresses).map(|it| it.address);
        taken.extend(given.iter().copied().chain(gateway).chain(services).map(|address| (address, ContainerId(0))));
        let within = |pool: Pool| taken.range(pool.first..=pool.last).map(|(address, _)| *address);
        pool.free(network.newest, within).ok_or_else(|| {
            let name = &network.name;
            let remedy = match self.state.has_level(SITE) {
                true => format!("enlarge it with `quoratectl network set {name} --pool FIRST-LAST`"),
                false => "delete containers, or name one outside".to_owned(),
            };
            invalid("networks", format!("every address of {name}'s pool {pool} is taken; {remedy}"))
        })
    }
}

/// Only a container that asks for the address by name may be the gateway. A gateway outside the subnet is refused as
/// no address of it.
pub(super) fn is_no_gateway(network: &Network, address: Address) -> Result<(), Rejected> {
    let is_gateway = network.plan.access().is_some_and(|access| access.gateway == Some(address));
    match is_gateway && network.plan.subnet.usable().contains(address) {
        true => Err(invalid("networks", format!("{address} is the gateway of {}", network.name))),
        false => Ok(()),
    }
}

pub(super) fn check_count(attachments: &[Attachment]) -> Result<(), Rejected> {
    if attachments.len() > ATTACHMENTS_MAX {
        let problem = format!("{} networks; at most {ATTACHMENTS_MAX} are allowed", attachments.len());
        return Err(invalid("networks", problem));
    }
    Ok(())
}

/// A gateway outside the subnet is reached by a route on the link.
pub(super) fn can_be_gateway(subnet: Subnet, gateway: Address) -> bool {
    match subnet.contains(gateway) {
        true => subnet.usable().contains(gateway),
        false => gateway.is_unicast() && gateway.0.is_ipv4() == subnet.base().0.is_ipv4(),
    }
}

/// Checks a network without looking at others. Before `is_upgraded`, a gateway lies inside a subnet of four addresses or more.
pub(super) fn sound(plan: &NetworkPlan, is_upgraded: bool) -> Result<(), Rejected> {
    let (subnet, hosts) = (plan.subnet, plan.subnet.usable());
    if subnet.hosts().is_none() && !(is_upgraded && subnet.base().is_unicast()) {
        return Err(invalid(
            "subnet",
            reworded!("{subnet} is too small: it must have addresses for two machines", was "{subnet} has no room for two machines"),
        ));
    }
    if let Some(mtu) = plan.mtu.filter(|mtu| !MTU.contains(mtu)) {
        return Err(invalid("mtu", format!("{mtu} is not within {} and {}", MTU.start(), MTU.end())));
    }
    let Some(Access { bridge, gateway, pool, names, strict: _, vlan, dhcp }) = plan.access() else { return Ok(()) };
    name_service(names)?;
    let is_sound = |gateway| hosts.contains(gateway) || is_upgraded && can_be_gateway(subnet, gateway);
    if let Some(gateway) = gateway.filter(|gateway| !is_sound(*gateway)) {
        return Err(invalid(
            "gateway",
            reworded!("{gateway} is not an address of {subnet}", was "{gateway} is no address of {subnet}"),
        ));
    }
    if pool.first > pool.last {
        return Err(invalid(
            "pool",
            reworded!("the last address of {pool} comes before the first", was "{pool} ends before it begins"),
        ));
    }
    if !hosts.contains(pool.first) || !hosts.contains(pool.last) {
        return Err(invalid("pool", format!("{pool} is not within {hosts}, the addresses of {subnet}")));
    }
    // Allowed by the kernel, and never mistaken for a path.
    let sound = |byte: u8| byte.is_ascii_graphic() && !b"/:%".contains(&byte);
    if !(1..=15).contains(&bridge.len()) || !bridge.bytes().all(sound) || bridge.starts_with('.') {
        return Err(invalid(
            "bridge",
            reworded!("{bridge:?} is not an interface name; use at most 15 letters and digits", was "{bridge:?} cannot name an interface; at most 15 letters and digits do"),
        ));
    }
    if *vlan > 4_094 {
        return Err(invalid("vlan", format!("{vlan} is not between 1 and 4094")));
    }
    let name = crate::vlan_bridge(bridge, *vlan);
    if name.len() > 15 {
        return Err(invalid(
            "bridge",
            format!("the bridge of the VLAN would be {name}, which has more than 15 characters"),
        ));
    }
    if *dhcp && subnet.base().0.is_ipv6() {
        return Err(invalid("dhcp", "works for IPv4 only; give an IPv6 network a pool"));
    }
    Ok(())
}

fn name_service(NameService { servers, search }: &NameService) -> Result<(), Rejected> {
    name_servers("name_servers", servers)?;
    if !search.is_empty() && !is_domain(search) {
        return Err(invalid(
            "search_domain",
            reworded!("{search:?} is not a domain; write it as example.org", was "{search:?} is no domain; one looks like example.org"),
        ));
    }
    Ok(())
}

pub(super) fn name_servers(field: &'static str, servers: &[Address]) -> Result<(), Rejected> {
    if servers.len() > NAME_SERVERS_MAX {
        let problem = reworded!("{} DNS servers; at most {NAME_SERVERS_MAX} are allowed, because resolvers ask no more", was "{} servers; resolvers ask the first {NAME_SERVERS_MAX}", servers.len());
        return Err(invalid(field, problem));
    }
    for (place, server) in servers.iter().enumerate() {
        if !server.is_unicast() {
            return Err(invalid(
                field,
                reworded!("containers cannot reach {server}; give the address of a DNS server that they can reach", was "nobody answers containers at {server}; give an address they can reach"),
            ));
        }
        if servers[..place].contains(server) {
            return Err(invalid(field, format!("{server} is named twice")));
        }
    }
    Ok(())
}
