//! Writes the network configuration of a system at each start. The kernel has its addresses before it boots, but its
//! network manager would replace them by older ones or ask DHCP.
//! Only addresses, gateways, DHCP clients and DNS servers change, and only for the interfaces and address families in
//! which the container has an address. A copy also loses all further addresses of its original. Each module serves one manager, and does nothing in a system without it.

mod files;
mod family;
mod ini;
mod yaml;
mod resolver;
mod ifupdown;
mod networkd;
mod netplan;
mod network_manager;
mod sysconfig;
mod netifrc;
mod openwrt;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cluster::agent::Interface;
use serde::{Deserialize, Serialize};

use self::family::Family;
use self::files::Files;
use super::{identity, names};
use crate::network::layout::{Card, Route, cards};

/// This file in /etc says that the settings of an import have not been replaced yet.
const PENDING: &str = ".quorate-imported";
/// Its content in a copy of another system, which also loses the further addresses of its original.
const OF_COPY: &str = "copy\n";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Addresses {
    #[serde(default)]
    cards: Vec<Card>,
    /// MAC addresses by the name of the interface.
    #[serde(default)]
    macs: BTreeMap<String, String>,
    /// Versions before 0.5 know only these. During an upgrade an agent may start the program of another version.
    links: Vec<Link>,
    /// Content of resolv.conf.
    resolver: String,
    /// This is the first start after an import, so files without the mark are changed too.
    #[serde(default)]
    takes_over: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Link {
    name: String,
    address: IpAddr,
    prefix: u8,
    /// Only the link with the default route of its family has one.
    gateway: Option<IpAddr>,
}

impl Addresses {
    pub fn of(interfaces: &[Interface]) -> Addresses {
        let cards = cards(interfaces);
        let links: Vec<Link> = cards.iter().filter_map(Link::of).collect();
        let mac = |link: &Link| {
            let interface = interfaces.iter().find(|interface| interface.address.0 == link.address)?;
            Some((link.name.clone(), interface.hardware.0.map(|byte| format!("{byte:02x}")).join(":")))
        };
        let macs = links.iter().filter_map(mac).collect();
        let resolver = String::from_utf8_lossy(&names::resolver(interfaces)).into_owned();
        Addresses { cards, macs, links, resolver, takes_over: false }
    }

    pub fn taking_over(self, takes_over: bool) -> Addresses {
        Addresses { takes_over, ..self }
    }

    /// Writes all files that it can, and returns the first error.
    pub fn write(&self, root: &Path, layers: &[PathBuf], is_new_copy: bool) -> io::Result<()> {
        let pending = identity::read(root, &format!("etc/{PENDING}"), 16);
        let is_copy = is_new_copy || pending.as_deref() == Some(OF_COPY);
        let takes_over = self.takes_over || is_copy || pending.is_some();
        let outcome = self.write_to(Files::new(root, layers, takes_over), is_copy);
        if !takes_over {
            outcome
        } else if outcome.is_err() || self.cards.is_empty() && self.links.is_empty() {
            outcome.and(identity::write(root, "etc", PENDING, 0o644, if is_copy { OF_COPY } else { "" }))
        } else {
            identity::remove(root, "etc", PENDING)
        }
    }

    fn write_to(&self, files: Files<'_>, is_copy: bool) -> io::Result<()> {
        let mut cards: Vec<Card> =
            if self.cards.is_empty() { self.links.iter().map(Link::card).collect() } else { self.cards.clone() };
        if is_copy {
            cards.iter_mut().for_each(|card| card.drops_other_addresses = true);
            networkd::Networks::read(&files, &cards, &self.macs).drop_addresses();
        }
        let servers = resolver::values(&self.resolver, "nameserver");
        resolver::write(&files, &self.resolver);

        // An interface that the system has set up in one manager gets no new file for another, which would compete.
        let networkd = networkd::Networks::read(&files, &cards, &self.macs);
        let open_to_netplan: Vec<&Card> = cards.iter().filter(|card| !networkd.precedes_netplan(card)).collect();
        let in_netplan = netplan::write(&files, &open_to_netplan, &self.macs, &servers);
        let in_sysconfig = sysconfig::write(&files, &cards);
        let profiles = network_manager::Profiles::read(&files, &cards, &self.macs);
        let mut claimed = [&in_netplan[..], &in_sysconfig, &profiles.claimed(), &networkd.claimed()].concat();
        claimed.extend(ifupdown::write(&files, &cards, &claimed, &servers));
        networkd.write(&claimed, &in_netplan, &servers);
        profiles.write(&claimed, &in_netplan, &in_sysconfig);
        netifrc::write(&files, &cards);
        openwrt::write(&files, &cards);
        files.finish()
    }
}

impl Link {
    fn of(card: &Card) -> Option<Link> {
        let &(address, prefix) = card.addresses.first()?;
        Some(Link { name: card.name.clone(), address, prefix, gateway: Family::of(address).gateway(card) })
    }

    fn card(&self) -> Card {
        let route = self.gateway.map(|via| Route { to: Family::of(via).unspecified(), prefix: 0, via: Some(via) });
        Card {
            name: self.name.clone(),
            addresses: vec![(self.address, self.prefix)],
            routes: route.into_iter().collect(),
            ..Card::default()
        }
    }
}
