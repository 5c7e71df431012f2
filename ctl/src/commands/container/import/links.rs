//! Connects the interfaces of the original to the cluster's networks, with their names, addresses and default routes.

use std::net::IpAddr;

use proto::v1;

use super::openvz::VENET;
use super::original::{Address, Interface};
use crate::commands::network::contains;

/// The bridges that the products set up themselves. Any other may lead to a DMZ, so its network is never guessed.
const DEFAULT_BRIDGES: [&str; 4] = ["", "vmbr0", "incusbr0", "lxdbr0"];

pub struct Link<'a> {
    /// Index of the original's interface; `None` for one that an option adds.
    pub origin: Option<usize>,
    pub network: &'a v1::Network,
    /// It always names its interface.
    pub attachment: v1::NetworkAttachment,
}

/// Returns the links in the order of the interfaces, or `None` if an option names an unknown network.
pub fn connect<'a>(
    interfaces: &[Interface],
    options: &[v1::NetworkAttachment],
    networks: &'a [v1::Network],
) -> Option<Vec<Link<'a>>> {
    let mut links: Vec<Link<'a>> = Vec::new();
    for option in options {
        let network = networks.iter().find(|it| it.name == option.network)?;
        let origin = origin_of(option, network, interfaces, &links);
        let mut attachment = option.clone();
        let mut addresses = origin.iter().flat_map(|origin| &interfaces[*origin].addressing.addresses);
        let is_free = |address: &Address| !links.iter().any(|link| link.has(address));
        if option.address.is_empty()
            && let Some(address) = addresses.find(|it| holds(network, it.ip) && is_free(it))
        {
            attachment.address = address.ip.to_string();
        }
        links.push(Link { origin, network, attachment });
    }
    for (origin, interface) in interfaces.iter().enumerate() {
        complete(origin, interface, networks, &mut links);
    }
    links.sort_by_key(|link| (link.origin.is_none(), link.origin, !link.is_ipv4()));
    for place in 0..links.len() {
        identify(place, interfaces, &mut links);
    }
    for is_ipv4 in [true, false] {
        keep_default_route(is_ipv4, interfaces, &mut links);
    }
    Some(links)
}

/// Returns the attachments without the names that they would get anyway, which older clusters refuse.
pub fn attachments(links: &[Link<'_>]) -> Vec<v1::NetworkAttachment> {
    let mut attachments: Vec<_> = links.iter().map(|link| link.attachment.clone()).collect();
    if attachments.iter().enumerate().all(|(place, it)| it.interface == format!("eth{place}")) {
        attachments.iter_mut().for_each(|it| it.interface.clear());
    }
    attachments
}

/// Returns the index of the link that has the default route of a family, and its gateway.
pub fn default_route(links: &[Link<'_>], is_ipv4: bool) -> Option<(usize, IpAddr)> {
    let family = || links.iter().enumerate().filter(|(_, link)| link.is_ipv4() == is_ipv4);
    let own = family().map(|(place, link)| (place, &link.attachment.gateway));
    let usual = family()
        .filter(|(_, link)| link.attachment.gateway.is_empty())
        .map(|(place, link)| (place, &link.network.gateway));
    own.chain(usual).find_map(|(place, gateway)| Some((place, gateway.parse().ok()?)))
}

pub fn holds(network: &v1::Network, ip: IpAddr) -> bool {
    contains(network, &ip.to_string())
}

impl Link<'_> {
    pub fn is_ipv4(&self) -> bool {
        is_ipv4(self.network)
    }

    pub fn has(&self, address: &Address) -> bool {
        self.attachment.address.parse() == Ok(address.ip)
    }

    pub fn asks_dhcp(&self) -> bool {
        self.network.dhcp && self.attachment.address.is_empty()
    }

    fn is_on_wire_of(&self, network: &v1::Network) -> bool {
        (&self.network.bridge, self.network.vlan) == (&network.bridge, network.vlan)
    }
}

fn is_ipv4(network: &v1::Network) -> bool {
    !network.subnet.contains(':')
}

/// An option stands for the interface that it names, else for the next one, else for one with an address there.
fn origin_of(
    option: &v1::NetworkAttachment,
    network: &v1::Network,
    interfaces: &[Interface],
    earlier: &[Link<'_>],
) -> Option<usize> {
    let is_open = |address: &Address| holds(network, address.ip) && !earlier.iter().any(|link| link.has(address));
    interfaces
        .iter()
        .position(|it| it.name == option.interface)
        .or_else(|| (0..interfaces.len()).find(|origin| earlier.iter().all(|link| link.origin != Some(*origin))))
        .or_else(|| interfaces.iter().position(|it| it.addressing.addresses.iter().any(is_open)))
}

/// Adds links for the address families of an interface that no option has replaced.
fn complete<'a>(origin: usize, interface: &Interface, networks: &'a [v1::Network], links: &mut Vec<Link<'a>>) {
    let origin = Some(origin);
    let replaced: Vec<bool> = links.iter().filter(|link| link.origin == origin).map(Link::is_ipv4).collect();
    let link = |network: &'a v1::Network, address| Link {
        origin,
        network,
        attachment: v1::NetworkAttachment { network: network.name.clone(), address, ..Default::default() },
    };
    for address in &interface.addressing.addresses {
        if !replaced.contains(&address.ip.is_ipv4()) && !links.iter().any(|link| link.has(address)) {
            links.extend(networks.iter().find(|it| holds(it, address.ip)).map(|it| link(it, address.ip.to_string())));
        }
    }
    if interface.addressing.is_dynamic() && !replaced.contains(&true) {
        let sibling = links.iter().find(|link| link.origin == origin);
        links.extend(dynamic_network(interface, sibling, networks).map(|network| link(network, String::new())));
    }
}

/// Returns the network for an interface without a fixed address. `sibling` is another link of that interface.
fn dynamic_network<'a>(
    interface: &Interface,
    sibling: Option<&Link<'_>>,
    networks: &'a [v1::Network],
) -> Option<&'a v1::Network> {
    let is_on_wire = |it: &v1::Network| {
        sibling.map_or(it.bridge == interface.bridge && it.vlan == interface.vlan, |link| link.is_on_wire_of(it))
    };
    let on_wire = networks.iter().filter(|it| is_ipv4(it) && is_on_wire(it)).max_by_key(|it| it.dhcp);
    let may_guess = interface.vlan != 0 || DEFAULT_BRIDGES.contains(&interface.bridge.as_str());
    match networks.iter().filter(|it| it.vlan == interface.vlan && it.dhcp).collect::<Vec<_>>()[..] {
        [only] if may_guess => on_wire.or(Some(only)),
        _ => on_wire,
    }
}

/// Gives a link the name of its interface, its MAC address and its client id.
fn identify(place: usize, interfaces: &[Interface], links: &mut [Link<'_>]) {
    let (origin, network) = (links[place].origin, links[place].network);
    let interface = origin.map(|origin| &interfaces[origin]);
    let siblings = || links[..place].iter().filter(|it| origin.is_some() && it.origin == origin);
    let own = interface.filter(|_| siblings().next().is_none());
    let is_unused = |name: &String| {
        links.iter().filter(|it| own.is_none() || it.origin != origin).all(|it| it.attachment.interface != *name)
    };
    let shared = siblings().find(|it| it.is_on_wire_of(network)).map(|it| it.attachment.interface.clone());
    let mut numbered = (0..=links.len() + interfaces.len()).map(|number| format!("eth{number}"));
    let name = shared
        .or(own.map(|it| it.name.clone()).filter(|name| can_stay(name) && is_unused(name)))
        .or_else(|| numbered.find(|name| is_unused(name) && interfaces.iter().all(|it| it.name != *name)));
    let client_id = interface.filter(|_| links[place].asks_dhcp()).and_then(|it| it.addressing.client_id.clone());
    let attachment = &mut links[place].attachment;
    // Another MAC address is meant to get another lease.
    let client_id =
        client_id.filter(|_| attachment.mac.is_empty() || interface.is_some_and(|it| it.mac == attachment.mac));
    let mac = own.map(|it| it.mac.clone());
    for (field, value) in
        [(&mut attachment.interface, name), (&mut attachment.mac, mac), (&mut attachment.client_id, client_id)]
    {
        if field.is_empty() {
            *field = value.unwrap_or_default();
        }
    }
}

/// The system's settings for venet0 route everything to the link, which would break an Ethernet of that name.
fn can_stay(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_plain && (1..=15).contains(&name.len()) && name != VENET
}

fn keep_default_route(is_ipv4: bool, interfaces: &[Interface], links: &mut [Link<'_>]) {
    if links.iter().any(|link| link.is_ipv4() == is_ipv4 && !link.attachment.gateway.is_empty()) {
        return;
    }
    let is_as_before = |link: &Link<'_>| {
        interfaces.iter().flat_map(|it| &it.addressing.addresses).any(|it| it.prefix.is_some() && link.has(it))
    };
    let route = interfaces.iter().enumerate().find_map(|(origin, it)| Some((origin, it.addressing.gateway(is_ipv4)?)));
    if let Some((origin, gateway)) = route {
        let own = || {
            (0..links.len()).filter(|place| links[*place].origin == Some(origin) && links[*place].is_ipv4() == is_ipv4)
        };
        let place = own()
            .find(|place| holds(links[*place].network, gateway))
            .or(own().find(|place| is_as_before(&links[*place])));
        if let Some(place) = place.filter(|place| default_route(links, is_ipv4) != Some((*place, gateway))) {
            links[place].attachment.gateway = gateway.to_string();
        }
    } else if is_ipv4 {
        // A fixed address without a gateway gave no default route. With IPv6, routers may have announced one.
        while let Some((place, _)) = default_route(links, true).filter(|(place, _)| is_as_before(&links[*place])) {
            links[place].attachment.gateway = "none".to_owned();
        }
    }
}
