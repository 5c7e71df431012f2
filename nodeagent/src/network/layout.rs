//! Works out the interfaces and routes of a container from its networks. The kernel and the network manager of a system
//! both get this layout.

use std::net::IpAddr;

use cluster::agent::Interface;
use cluster::{Address, Gateway, Subnet, interface_names};
use serde::{Deserialize, Serialize};

use super::plug::End;

/// An interface inside a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub name: String,
    /// Each address has the length of its prefix.
    pub addresses: Vec<(IpAddr, u8)>,
    /// They are added in this order.
    pub routes: Vec<Route>,
    /// `None` takes that of the bridge.
    pub mtu: Option<u32>,
    /// It is in an IPv6 network without a gateway, so only routers can give it a default route.
    pub takes_router_routes: bool,
    /// The system is a copy, so every other fixed address in its files is that of its original.
    #[serde(skip)]
    pub drops_other_addresses: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub to: IpAddr,
    pub prefix: u8,
    /// `None` for a destination on the link.
    pub via: Option<IpAddr>,
}

pub fn cards(interfaces: &[Interface]) -> Vec<Card> {
    let ends: Vec<End> = interfaces.iter().map(End::from).collect();
    cables(&ends).into_iter().map(|(_, card)| card).collect()
}

/// Returns the name of the interface of each end.
pub(super) fn names(ends: &[End]) -> Vec<String> {
    interface_names(ends.iter().map(|end| &*end.options.interface))
}

/// Returns each interface with the first of its ends.
pub(super) fn cables(ends: &[End]) -> Vec<(&End, Card)> {
    let mut cables: Vec<(&End, Card)> = Vec::new();
    for (end, name) in ends.iter().zip(names(ends)) {
        let place = cables.iter().position(|(_, card)| card.name == name).unwrap_or_else(|| {
            cables.push((end, Card { name, ..Card::default() }));
            cables.len() - 1
        });
        let gateway = default_gateway(ends, end.address.is_ipv4()).filter(|(owner, _)| std::ptr::eq(*owner, end));
        let subnet_of = |end: &End| Subnet::around(Address(end.address), end.prefix);
        let subnet = subnet_of(end);
        let leased = end.routing.routes.iter().filter(|route| ends.iter().all(|it| subnet_of(it) != route.to));
        let leased = leased.flat_map(|route| routes(subnet, route.to, route.via.map(|via| via.0)));
        for route in gateway.into_iter().flat_map(|(_, gateway)| default_routes(subnet, gateway)).chain(leased) {
            // Two networks may have the same gateway on their links, but any other destination gets one route.
            let rivals = if route.via.is_none() { &cables[place..=place] } else { &cables[..] };
            if rivals.iter().flat_map(|(_, card)| &card.routes).all(|it| (it.to, it.prefix) != (route.to, route.prefix))
            {
                cables[place].1.routes.push(route);
            }
        }
        let card = &mut cables[place].1;
        card.addresses.push((end.address, end.prefix));
        card.mtu = card.mtu.or(end.routing.mtu);
        card.takes_router_routes |=
            end.address.is_ipv6() && end.gateway.is_none() && end.options.gateway == Gateway::OfNetwork;
    }
    cables
}

/// Returns the end that has the default route of a family, and its gateway.
fn default_gateway(ends: &[End], is_v4: bool) -> Option<(&End, IpAddr)> {
    let offers = ends.iter().filter(|end| end.address.is_ipv4() == is_v4).filter_map(|end| match end.options.gateway {
        Gateway::Own(gateway) => Some((end, gateway.0)),
        Gateway::OfNetwork => Some((end, end.gateway?)),
        Gateway::None => None,
    });
    // A container that is the gateway of one network needs the gateway of another.
    let offers = offers.filter(|(_, gateway)| ends.iter().all(|end| end.address != *gateway));
    offers.min_by_key(|(end, _)| end.options.gateway == Gateway::OfNetwork)
}

/// Returns the routes by which an interface in `subnet` reaches everything through `gateway`.
pub(super) fn default_routes(subnet: Subnet, gateway: IpAddr) -> Vec<Route> {
    routes(subnet, Subnet::around(Address(gateway), 0), Some(gateway))
}

/// The kernel takes a gateway only if it has a route to it on the link.
fn routes(subnet: Subnet, to: Subnet, via: Option<IpAddr>) -> Vec<Route> {
    let route = |to: Subnet, via| Route { to: to.base().0, prefix: to.prefix(), via };
    let is_link_local = matches!(via, Some(IpAddr::V6(via)) if via.is_unicast_link_local());
    let outside = via.map(Address).filter(|via| !subnet.contains(*via) && !is_link_local);
    outside.map(|via| route(Subnet::around(via, 128), None)).into_iter().chain([route(to, via)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each network is an address with its prefix, the network's gateway, the chosen interface and the chosen gateway.
    fn layout(networks: &[[&str; 4]]) -> Vec<String> {
        let end = |[address, gateway, interface, own]: &[&str; 4]| {
            let (address, prefix) = address.split_once('/').expect("it has a prefix");
            // An agent of an earlier version writes no more than this.
            let mut end: End = serde_json::from_value(serde_json::json!({
                "host": "", "alias": "", "group": 0, "bridge": "br0", "hardware": [2, 0, 0, 0, 0, 1],
                "address": address, "prefix": prefix.parse::<u8>().ok(), "gateway": gateway.parse::<IpAddr>().ok(),
            }))
            .expect("it is an end");
            (end.options.interface, end.options.gateway) = ((*interface).into(), own.parse().expect("a gateway"));
            end
        };
        let line = |(_, card): (&End, Card)| {
            let via = |route: &Route| route.via.map_or("link".to_owned(), |via| via.to_string());
            let routes = card.routes.iter().map(|route| format!(" {}/{}>{}", route.to, route.prefix, via(route)));
            format!("{}*{}{}", card.name, card.addresses.len(), routes.collect::<String>())
        };
        cables(&networks.iter().map(end).collect::<Vec<_>>()).into_iter().map(line).collect()
    }

    #[test]
    fn rented_server_has_both_families_on_one_interface() {
        let networks = [
            ["203.0.113.7/32", "198.51.100.1", "", ""],
            ["2001:db8::7/64", "fe80::1", "eth0", ""],
            ["10.0.0.5/24", "10.0.0.1", "", ""],
        ];
        assert_eq!(layout(&networks), ["eth0*2 198.51.100.1/32>link 0.0.0.0/0>198.51.100.1 ::/0>fe80::1", "eth1*1"]);
    }

    #[test]
    fn chosen_gateway_comes_before_those_of_networks() {
        let with = |first, second| {
            layout(&[["10.0.0.5/24", "10.0.0.1", "lan", first], ["10.1.0.5/24", "10.1.0.1", "", second]])
        };
        assert_eq!(with("", ""), ["lan*1 0.0.0.0/0>10.0.0.1", "eth0*1"]);
        assert_eq!(with("", "10.1.0.2"), ["lan*1", "eth0*1 0.0.0.0/0>10.1.0.2"]);
        assert_eq!(with("none", ""), ["lan*1", "eth0*1 0.0.0.0/0>10.1.0.1"]);
        assert_eq!(with("none", "none"), ["lan*1", "eth0*1"]);
    }
}
