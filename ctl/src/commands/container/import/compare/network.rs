//! Compares interfaces, addresses, default routes and DNS servers.

use std::collections::BTreeSet;

use ::template::system_scan::Scan;
use cluster::Subnet;

use super::super::guest;
use super::super::links::{Link, default_route, holds};
use super::super::original::Weight::{Breaks, Changes, Minor, Unknown};
use super::super::original::{Address, Addressing, Interface, shortened};
use super::Comparison;

impl Comparison<'_> {
    pub fn interfaces(&mut self, interfaces: &[Interface], disconnected: &[Interface]) {
        for interface in disconnected {
            self.add(Changes, format!("interface: {}", interface.name), "--no-network leaves it out");
        }
        for (origin, interface) in interfaces.iter().enumerate() {
            let links: Vec<&Link<'_>> = self.plan.links.iter().filter(|link| link.origin == Some(origin)).collect();
            self.addressing(interface, &links);
            self.wiring(interface, &links);
        }
        if interfaces.is_empty() {
            if self.plan.spec.networks.is_empty() && !self.has_settings && disconnected.is_empty() {
                self.add(Unknown, "interfaces: unknown", "it gets no network; --network gives it one");
            }
            return;
        }
        self.default_route(interfaces, true);
        self.default_route(interfaces, false);
    }

    fn addressing(&mut self, interface: &Interface, links: &[&Link<'_>]) {
        let Addressing { addresses, has_automatic_ipv6, .. } = &interface.addressing;
        addresses.iter().for_each(|address| self.fixed_address(interface, address, links));
        if interface.addressing.is_dynamic() {
            self.dynamic_address(interface, links);
        }
        if *has_automatic_ipv6 {
            let after = if links.iter().any(|link| !link.is_ipv4()) {
                "it gets only the address of its IPv6 network"
            } else if links.iter().any(|link| link.network.strict) {
                "a strict network drops such addresses; give it one in an IPv6 network"
            } else {
                "Quorate neither assigns nor knows such an address; it has one only if its own network settings ask"
            };
            self.add(Changes, format!("{}: automatic IPv6", interface.name), after);
        }
    }

    fn fixed_address(&mut self, interface: &Interface, address: &Address, links: &[&Link<'_>]) {
        let before = format!("{}: {address}", interface.name);
        let is_replacement = |link: &&Link<'_>| {
            link.is_ipv4() == address.ip.is_ipv4()
                && self.plan.options.networks.iter().any(|it| it.network == link.network.name)
        };
        if let Some(Link { network, .. }) = links.iter().find(|link| link.has(address)) {
            if address.prefix.is_some_and(|prefix| !network.subnet.ends_with(&format!("/{prefix}"))) {
                self.add(
                    Changes,
                    before,
                    format!("it gets the prefix of network {}, {}", network.name, network.subnet),
                );
            }
        } else if links.iter().any(is_replacement) || self.target.networks.iter().any(|it| holds(it, address.ip)) {
            self.add(Changes, before, "--network replaces it");
        } else {
            let command = network_add(interface, Some(address), links);
            self.add(Breaks, before, format!("no network has this address; add one with `{command}`"));
        }
    }

    fn dynamic_address(&mut self, interface: &Interface, links: &[&Link<'_>]) {
        let Interface { name, addressing, mac, .. } = interface;
        let before = format!("{name}: {}", if addressing.asks_dhcp { "address from DHCP" } else { "unknown address" });
        let Some(link) =
            links.iter().find(|link| link.is_ipv4() && !addressing.addresses.iter().any(|it| link.has(it)))
        else {
            let command = network_add(interface, None, links);
            return self.add(
                Breaks,
                before,
                format!("no network fits; name one with --network, or add one with `{command}`"),
            );
        };
        let (network, attachment) = (&link.network.name, &link.attachment);
        let change = if !attachment.address.is_empty() {
            return self.add(Minor, before, "--network replaces it");
        } else if !link.network.dhcp {
            format!("it gets one from the pool of {network}")
        } else if !addressing.asks_dhcp {
            "it gets one from DHCP".to_owned()
        } else if mac.is_empty() || links.iter().all(|link| link.attachment.mac != *mac) {
            "the address may change, because it gets another MAC address".to_owned()
        } else if addressing.client_id.is_none() && attachment.client_id.is_empty() {
            "the address may change, because the source does not contain its client id".to_owned()
        } else {
            return;
        };
        self.add(Changes, before, format!("{change}; --network {network}=ADDRESS keeps the old one"));
    }

    fn wiring(&mut self, interface: &Interface, links: &[&Link<'_>]) {
        let Interface { name, bridge, vlan, mac, mtu, is_routed: _, addressing, files: _, hooks: _ } = interface;
        let Some(first) = links.first() else {
            let mac = if mac.is_empty() { String::new() } else { format!(" with MAC address {mac}") };
            return self.add(Breaks, format!("interface {name}{mac}"), "it is left out, because it has no network");
        };
        if !mac.is_empty() && first.attachment.mac != *mac {
            self.add(Minor, format!("{name}: MAC address {mac}"), "--network replaces it");
        }
        let mut names = BTreeSet::new();
        for link in links.iter().filter(|link| names.insert(&link.attachment.interface)) {
            let (network, new_name) = (link.network, &link.attachment.interface);
            if new_name != name {
                self.add(
                    Breaks,
                    format!("interface name: {name}"),
                    format!(
                        "network {} is on {new_name}; change firewall rules and settings that name {name}",
                        network.name
                    ),
                );
            }
            if network.vlan != *vlan && (*vlan != 0 || !bridge.is_empty()) {
                let [before, after] = [*vlan, network.vlan]
                    .map(|tag| if tag == 0 { "no VLAN tag".to_owned() } else { format!("VLAN tag {tag}") });
                self.add(Breaks, format!("{name}: {before}"), format!("network {} has {after}", network.name));
            }
            if !bridge.is_empty() && network.bridge != *bridge {
                // The same subnet is good evidence of the same wire.
                let weight = if addressing.addresses.iter().any(|it| link.has(it)) { Minor } else { Changes };
                self.add(
                    weight,
                    format!("{name}: bridge {bridge}"),
                    format!("it joins network {} on bridge {}", network.name, network.bridge),
                );
            }
            if *mtu != 0 && network.mtu != *mtu {
                self.add(Changes, format!("{name}: MTU {mtu}"), format!("it gets that of bridge {}", network.bridge));
            }
        }
    }

    fn default_route(&mut self, interfaces: &[Interface], is_ipv4: bool) {
        let links = &self.plan.links;
        let route = default_route(links, is_ipv4).map(|(place, gateway)| (&links[place], gateway));
        let (mut lost, mut is_kept) = (Vec::new(), false);
        for (origin, Interface { name, addressing, is_routed, .. }) in interfaces.iter().enumerate() {
            let planned = route.filter(|(link, _)| link.origin == Some(origin));
            for gateway in addressing.gateways.iter().filter(|it| it.is_ipv4() == is_ipv4) {
                if planned.is_some_and(|(_, it)| it == *gateway) {
                    is_kept = true;
                } else {
                    lost.push((Breaks, format!("via {gateway} on {name}")));
                }
            }
            if addressing.gateway(is_ipv4).is_some() {
                continue;
            }
            let has_gateway =
                |link: &Link<'_>| link.origin == Some(origin) && link.is_ipv4() && !link.network.gateway.is_empty();
            if *is_routed && addressing.has_fixed(is_ipv4) {
                lost.push((Changes, format!("through the old host on {name}")));
            } else if is_ipv4 && addressing.asks_dhcp && planned.is_some_and(|(link, _)| link.network.dhcp) {
                is_kept = true;
            } else if is_ipv4 && addressing.asks_dhcp && links.iter().any(has_gateway) {
                lost.push((Changes, format!("from DHCP on {name}")));
            }
        }
        if lost.is_empty() && !is_kept && route.is_some() {
            lost.push((Changes, "none in its settings".to_owned()));
        }
        let after = route.map_or("it gets no gateway".to_owned(), |(link, gateway)| {
            format!("it goes via {gateway} on {}", link.attachment.interface)
        });
        for (weight, before) in lost {
            self.add(weight, format!("default route of IPv{}: {before}", if is_ipv4 { 4 } else { 6 }), &after);
        }
    }

    pub fn hooks(&mut self, Interface { name, hooks, .. }: &Interface) {
        if !hooks.is_empty() && self.plan.links.iter().all(|link| link.attachment.interface != *name) {
            let after = format!("they no longer run, because it has no {name}; move them to another interface");
            self.add(Breaks, format!("hooks of {name}: {}", shortened(&hooks.join(", "))), after);
        }
    }

    /// Proxmox and vzctl write the container's name behind its address.
    pub fn hosts(&mut self, interface: &Interface, files: &Scan) {
        let links = &self.plan.links;
        for address in interface.addressing.addresses.iter().filter(|it| !links.iter().any(|link| link.has(it))) {
            for line in files.texts.get("etc/hosts").into_iter().flat_map(|text| text.lines()) {
                let words: Vec<&str> = line.split_whitespace().collect();
                if words.first().is_some_and(|first| first.parse() == Ok(address.ip)) {
                    let after = "the line stays, but the container no longer has that address; correct it inside";
                    self.add(Changes, format!("/etc/hosts: {}", shortened(&words.join(" "))), after);
                }
            }
        }
    }

    pub fn name_servers(&mut self, before: &[String]) {
        let links = &self.plan.links;
        let own: Vec<&String> = links.iter().flat_map(|link| &link.attachment.name_servers).collect();
        let servers = if own.is_empty() { links.iter().flat_map(|it| &it.network.name_servers).collect() } else { own };
        let fallback = if links.iter().any(Link::asks_dhcp) { "those from DHCP" } else { "those of the node, if any" };
        self.resolver_list(
            ("DNS servers", "`--network NETWORK,name-server=ADDRESS` gives it its own"),
            before,
            servers,
            fallback,
        );
    }

    /// The agent keeps the list in the system's resolv.conf, unless a network, DHCP or the node's file has one.
    pub fn search_domains(&mut self, before: &[String], files: &Scan) {
        let (links, own) = (&self.plan.links, guest::search_list(&files.texts));
        let mut domains: Vec<&String> =
            links.iter().map(|link| &link.network.search_domain).filter(|it| !it.is_empty()).collect();
        let otherwise = if own.is_empty() { "none" } else { "keeps its own" };
        let fallback = if links.iter().any(Link::asks_dhcp) {
            format!("those from DHCP, if any, and otherwise {otherwise}")
        } else if links.iter().all(|link| link.network.name_servers.is_empty()) {
            format!("those of the node, if any, and otherwise {otherwise}")
        } else {
            if domains.is_empty() {
                domains.extend(&own);
            }
            "none".to_owned()
        };
        self.resolver_list(
            ("search domains", "`quoratectl network set` has --search-domain"),
            before,
            domains,
            &fallback,
        );
    }

    /// `fallback` says what the container gets if `after` is empty.
    fn resolver_list(
        &mut self,
        (name, remedy): (&str, &str),
        before: &[String],
        mut after: Vec<&String>,
        fallback: &str,
    ) {
        let mut distinct = BTreeSet::new();
        after.retain(|it| distinct.insert(*it));
        if !before.is_empty() && distinct != BTreeSet::from_iter(before) {
            let list = after.into_iter().cloned().collect::<Vec<_>>().join(" ");
            let list = if list.is_empty() { fallback } else { &list };
            self.add(Changes, format!("{name}: {}", before.join(" ")), format!("it gets {list}; {remedy}"));
        }
    }

    pub fn changed_files(&mut self, interfaces: &[Interface], files: &Scan) {
        let mut paths = BTreeSet::from_iter(files.texts.keys().filter(|path| *path == "etc/resolv.conf"));
        for link in &self.plan.links {
            paths.extend(interfaces.iter().filter(|it| it.name == link.attachment.interface).flat_map(|it| &it.files));
        }
        if !paths.is_empty() {
            let paths: Vec<String> = paths.iter().map(|path| format!("/{path}")).collect();
            let after = "Quorate replaces or overrides only their addresses, gateways, DHCP clients and DNS servers, \
                         and keeps each changed file in /etc/quorate/original";
            self.add(Minor, format!("files: {}", paths.join(", ")), after);
        }
    }
}

/// Returns the command that adds the network for `address`, or else for DHCP. What is unknown is in capitals.
fn network_add(interface: &Interface, address: Option<&Address>, links: &[&Link<'_>]) -> String {
    let (bridge, vlan) =
        links.first().map_or((&interface.bridge, interface.vlan), |it| (&it.network.bridge, it.network.vlan));
    // People paste this command, so nothing of the archive may mean something to a shell.
    let is_plain =
        !bridge.is_empty() && bridge.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let bridge = if is_plain { bridge } else { "BRIDGE" };
    let tag = if vlan == 0 { String::new() } else { format!(" --vlan {vlan}") };
    let (stem, addresses) = match address {
        None => (format!("{bridge} {}", tag.replace("--vlan", "")), "--dhcp".to_owned()),
        Some(Address { ip, prefix: None }) => {
            (ip.to_string(), format!("--subnet SUBNET --gateway GATEWAY --pool {ip}-{ip}"))
        }
        Some(Address { ip, prefix: Some(prefix) }) => {
            let subnet = Subnet::around(cluster::Address(*ip), *prefix);
            let gateway = interface.addressing.gateway(ip.is_ipv4()).map(|it| format!(" --gateway {it}"));
            // No other address is known to be free.
            let pool = subnet.hosts().map(|_| format!(" --pool {ip}-{ip}"));
            (
                subnet.base().to_string(),
                format!("--subnet {subnet}{}{}", gateway.unwrap_or_default(), pool.unwrap_or_default()),
            )
        }
    };
    let words: Vec<&str> = stem.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
    format!("quoratectl network add net-{} --bridge {bridge}{tag} {addresses}", words.join("-").to_lowercase())
}
