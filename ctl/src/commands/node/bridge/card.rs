//! Describes a network card from the JSON output of `ip`, and compares it with the bridge that has taken its place.

use std::fmt;
use std::net::IpAddr;

use serde::Deserialize;

use crate::errors::CliError;

/// An entry of `ip -json -details address`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Card {
    #[serde(rename = "ifname")]
    pub name: String,
    #[serde(rename = "ifindex")]
    pub index: u32,
    #[serde(rename = "address")]
    pub mac: String,
    pub mtu: u32,
    pub link_type: String,
    /// The bridge or bond that it is a port of.
    pub master: Option<String>,
    /// The interface below it, as for a VLAN.
    pub link: Option<String>,
    linkinfo: Details,
    addr_info: Vec<Address>,
    /// Without those that follow from its addresses.
    pub routes: Vec<Route>,
    /// Those of the whole machine.
    pub name_servers: Vec<IpAddr>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Details {
    info_kind: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Address {
    pub local: IpAddr,
    prefixlen: u8,
    scope: String,
    /// It comes from DHCP or a router advertisement.
    #[serde(default)]
    pub dynamic: bool,
    #[serde(default)]
    temporary: bool,
    #[serde(default)]
    mngtmpaddr: bool,
    #[serde(default)]
    deprecated: bool,
    #[serde(default)]
    tentative: bool,
}

/// An entry of `ip -json route show table all`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Route {
    pub dst: String,
    pub gateway: Option<IpAddr>,
    pub metric: Option<u32>,
    /// Absent for the main table.
    pub table: Option<String>,
    pub flags: Vec<String>,
    dev: String,
    pub protocol: String,
    prefsrc: Option<IpAddr>,
}

/// Returns all interfaces, from the two outputs of `ip` and the text of `resolv.conf`.
pub fn parse(addresses: &str, routes: &str, resolver: &str) -> serde_json::Result<Vec<Card>> {
    let (mut cards, routes): (Vec<Card>, Vec<Route>) =
        (serde_json::from_str(addresses)?, serde_json::from_str(routes)?);
    let servers = resolver.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok());
    let mut servers: Vec<IpAddr> = servers.filter(|server: &IpAddr| !server.is_loopback()).collect();
    servers.dedup();
    for card in &mut cards {
        card.routes = routes.iter().filter(|it| it.dev == card.name && it.protocol != "kernel").cloned().collect();
        card.name_servers.clone_from(&servers);
        // The kernel takes an address with an endless lease for a static one.
        for address in &mut card.addr_info {
            let is_leased = card.routes.iter().any(|it| it.protocol == "dhcp" && it.prefsrc == Some(address.local));
            address.dynamic |= is_leased || address.mngtmpaddr;
        }
    }
    Ok(cards)
}

/// Returns the interface with this name; without one, that of the default route, or the only one with an address.
pub fn choose<'a>(cards: &'a [Card], name: Option<&str>) -> Result<&'a Card, CliError> {
    let next = "name the interface with --card; `ip address` lists them";
    if let Some(name) = name {
        let named = cards.iter().find(|card| card.name == name);
        return named.ok_or_else(|| CliError::missing(format!("this machine has no interface {name}"), next));
    }
    let is_default = |route: &Route| route.dst == "default" && route.table.is_none();
    let mut candidates: Vec<&Card> = cards.iter().filter(|card| card.routes.iter().any(is_default)).collect();
    if candidates.is_empty() {
        let others = cards.iter().filter(|card| card.name != cluster::TUNNEL_INTERFACE);
        candidates = others.filter(|card| card.addresses().next().is_some()).collect();
    }
    match candidates[..] {
        [card] => Ok(card),
        [] => Err(CliError::refused("no interface of this machine has an address", next)),
        _ => {
            let names: Vec<&str> = candidates.iter().map(|card| card.name.as_str()).collect();
            Err(CliError::refused(format!("several interfaces could be meant: {}", names.join(", ")), next))
        }
    }
}

impl Card {
    /// Returns `bond`, `vlan`, `bridge` and the like; nothing for a plain card.
    pub fn kind(&self) -> Option<&str> {
        self.linkinfo.info_kind.as_deref()
    }

    /// Returns the addresses by which other machines can know this one.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        let is_passing = |it: &Address| it.temporary || it.tentative || (it.dynamic && it.deprecated);
        self.addr_info.iter().filter(move |it| matches!(&*it.scope, "global" | "site") && !is_passing(it))
    }

    pub fn has_address(&self, address: &Address) -> bool {
        self.addresses().any(|own| (own.local, own.prefixlen) == (address.local, address.prefixlen))
    }

    pub fn has_route(&self, route: &Route) -> bool {
        self.routes.iter().any(|own| (&own.dst, own.gateway, &own.table) == (&route.dst, route.gateway, &route.table))
    }

    /// Returns what `before` had and this interface lacks, in words.
    pub fn lacks(&self, before: &Card) -> Vec<String> {
        // Some methods derive an IPv6 address from the interface's name. The cluster uses IPv4 where there is any.
        let has_ipv4 = before.addresses().any(|it| it.local.is_ipv4());
        let is_replaced = |old: &Address| {
            has_ipv4
                && old.automatic_prefix().is_some()
                && self.addresses().any(|new| new.automatic_prefix() == old.automatic_prefix())
        };
        let addresses = before.addresses().filter(|it| !self.has_address(it) && !is_replaced(it));
        let routes = before.routes.iter().filter(|it| !self.has_route(it));
        let servers = before.name_servers.iter().filter(|it| !self.name_servers.contains(it));
        let mut lacking: Vec<String> = addresses.map(|it| format!("the address {it}")).collect();
        lacking.extend(routes.map(|it| format!("the route {it}")));
        lacking.extend(servers.map(|it| format!("the DNS server {it}")));
        lacking.extend((self.mac != before.mac).then(|| format!("the MAC address {}", before.mac)));
        lacking.extend((self.mtu != before.mtu).then(|| format!("the MTU {}", before.mtu)));
        lacking
    }
}

impl Address {
    fn automatic_prefix(&self) -> Option<u128> {
        match self.local {
            IpAddr::V6(address) if self.dynamic => Some(address.to_bits() >> 64),
            _ => None,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.local, self.prefixlen)
    }
}

impl Route {
    pub fn is_static(&self) -> bool {
        matches!(&*self.protocol, "" | "boot" | "static")
    }

    pub fn is_ipv6(&self) -> bool {
        self.dst.contains(':') || self.gateway.is_some_and(|it| it.is_ipv6())
    }

    pub fn is_on_link(&self) -> bool {
        self.flags.iter().any(|flag| flag == "onlink")
    }

    /// Returns the destination as a subnet, also for the default route.
    pub fn subnet(&self) -> &str {
        match &*self.dst {
            "default" if self.is_ipv6() => "::/0",
            "default" => "0.0.0.0/0",
            subnet => subnet,
        }
    }
}

/// Writes the arguments of `ip route add`.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.dst)?;
        self.gateway.iter().try_for_each(|it| write!(f, " via {it}"))?;
        self.metric.iter().try_for_each(|it| write!(f, " metric {it}"))?;
        self.table.iter().try_for_each(|it| write!(f, " table {it}"))?;
        f.write_str(if self.is_on_link() { " onlink" } else { "" })
    }
}
